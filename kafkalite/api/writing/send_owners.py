"""Which attempt of a worker pool has sent a record. Concurrent attempts share a producer's batches.

A failed send holds back the groups until the program takes its error (`unstored_sends`). Usually they cannot tell
whether it still will, and allow a grace period. For a record with a send owner, the end of its attempt decides.
"""

from contextvars import ContextVar
from typing import Final


class SendOwner:
    """One attempt, as its sends see it."""

    __slots__ = ("covers_failures", "has_ended")

    def __init__(self) -> None:
        self.has_ended = False
        self.covers_failures = False
        """Whether the attempt's outcome makes up for its failed sends, as a retry or a dead letter does."""

    def end(self, *, covers_failures: bool) -> None:
        """Record that the handler takes no more errors."""
        self.covers_failures = covers_failures
        self.has_ended = True  # This comes last, because other threads then rely on the first flag.

    def is_ignoring_errors(self) -> bool:
        """Return whether the attempt has succeeded, or is itself the caller that wants to store its progress."""
        if self.has_ended:
            return not self.covers_failures
        return self is context_owner.get()


context_owner: Final[ContextVar[SendOwner | None]] = ContextVar("kafkalite.send_owner", default=None)


def current_owner() -> SendOwner | None:
    """Return the owner of a record that is sent now. A task or a thread that has outlived its attempt has none."""
    owner = context_owner.get()
    if owner is None or owner.has_ended:
        return None
    return owner
