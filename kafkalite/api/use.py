"""Use: one call on a group. It refuses a second thread, a forked child, a closed store, and a group not entered."""

from typing import TYPE_CHECKING, Any, Final

from kafkalite.errors import ClosedError, ConcurrentUseError, ForkedError
from kafkalite.local.groups.member import Membership

if TYPE_CHECKING:
    from kafkalite.api.consumer_group import ConsumerGroup

_AFTER_CLOSING: Final = (AttributeError, KeyError, ValueError)
"""What a call meets if a signal handler closes the group under it: no member, no partition, no shared page."""


class Use:
    """One call on a group: refuses a second thread, a forked child, a closed store."""

    __slots__ = ("_group", "_joins", "_patience")

    def __init__(self, group: "ConsumerGroup[Any, Any]", *, joins: bool, patience: float) -> None:
        self._group = group
        self._joins = joins
        self._patience = patience

    def __enter__(self) -> Membership:
        group = self._group
        if group._incarnation != group._engine.incarnation:
            raise ForkedError(f"this membership of {group.group_id!r} is the parent process's: join in the child")
        if not group._engine.is_open:
            group._engine.use()
        if group._member is None and not self._joins:
            group._entered()
        if not group._thread.acquire(blocking=False) and not self._stopped():
            raise ConcurrentUseError(
                f"another thread uses this member of group {group.group_id!r}: make one for each thread"
            )
        return group._member  # type: ignore[return-value]  # None only in `join`, which does not look at it

    def _stopped(self) -> bool:
        """For `close`: stop the thread that uses the group, and return whether it ended its call in time."""
        if not self._patience:
            return False
        self._group.stop()
        return self._group._thread.acquire(timeout=self._patience)

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        group = self._group
        group._thread.release()
        if kind in _AFTER_CLOSING:
            if not group._engine.is_open:
                raise ClosedError("the store was closed meanwhile: open it again") from error
            if group._member is None and not self._joins:
                raise ClosedError(f"group {group.group_id!r} was closed meanwhile: enter it again") from error
