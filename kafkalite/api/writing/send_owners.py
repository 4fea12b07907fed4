"""Which attempt of a worker pool has sent a record. Concurrent attempts share a producer's batches.

A failed send holds back the groups until the program takes its error (`unstored_sends`). Usually they cannot tell
whether it still will, and allow a grace period. For a record with a send owner, the end of its attempt decides.
"""

from contextvars import ContextVar
from typing import Final, Protocol


class AsyncFailure(Protocol):
    """The error of an asyncio send. It counts as taken only a few iterations of the loop after it was received."""

    def is_received(self) -> bool:
        """Return whether the program has the error."""

    def take(self) -> None:
        """Let the groups continue. Repeating this is harmless."""


class SendOwner:
    """One attempt, as its sends see it."""

    __slots__ = ("async_failures", "covers_failures", "has_ended")

    def __init__(self) -> None:
        self.has_ended = False
        self.covers_failures = False
        """Whether the attempt's outcome makes up for its failed sends, as a retry or a dead letter does."""
        self.async_failures: set[AsyncFailure] = set()
        """The errors of its asyncio sends that are not taken yet."""

    def end(self, *, covers_failures: bool) -> None:
        """Record that the handler takes no more errors."""
        self.covers_failures = covers_failures
        self.has_ended = True  # This comes last, because other threads then rely on the first flag.
        if covers_failures:
            for failure in self.async_failures.copy():
                failure.take()

    def add_async_failure(self, failure: AsyncFailure) -> None:
        """Track the error of a finished call. Another thread may end the attempt at the same time."""
        self.async_failures.add(failure)
        if self.covers_failures:
            failure.take()

    def is_ignoring_errors(self) -> bool:
        """Return whether the attempt has succeeded, or is itself the caller that wants to store its progress."""
        if any(failure.is_received() for failure in self.async_failures.copy()):
            return False  # The groups check again once that error is taken.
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
