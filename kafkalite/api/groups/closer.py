"""Who has closed a group member, which decides how a loop over its records ends.

Closing from another thread or task is a way to shut down, so the loop ends as it does after `stop()`. But code that
reads from a member that it has closed itself has a bug, such as an iterator that has outlived its `with` block. That
raises `ClosedError`, because ending silently would look like an empty topic.
"""

import weakref
from collections.abc import Callable

from kafkalite.errors import ClosedError, ConcurrentUseError


class Closer:
    """The first caller of a member's `close`.

    `current_caller` returns the running thread or task, or None for a caller that is part of the member's own work.

    As a context manager around a request for records, it suppresses the errors that another caller's `close` causes.
    """

    def __init__(self, group_id: str, current_caller: Callable[[], object]) -> None:
        self._group_id = group_id
        self._current_caller = current_caller
        self._closed_by: weakref.ref[object] | None = None

    def record(self) -> None:
        """Record that the current caller has started to close the member, unless another one was first."""
        caller = self._current_caller()
        if self._closed_by is None and caller is not None:
            self._closed_by = weakref.ref(caller)

    def reset(self) -> None:
        """Mark the member as open."""
        self._closed_by = None

    def is_another_caller(self) -> bool:
        """Return whether another caller has closed the member, or is closing it."""
        closed_by = self._closed_by
        if closed_by is None:
            return False
        caller = self._current_caller()
        return caller is not None and caller is not closed_by()

    def check_open(self) -> None:
        """Refuse a new request after another caller's `close`. A loop around `poll` would otherwise never end."""
        if self.is_another_caller():
            raise ClosedError(f"this member of group {self._group_id!r} is closed: get another one from the store")

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        return isinstance(error, (ClosedError, ConcurrentUseError)) and self.is_another_caller()
