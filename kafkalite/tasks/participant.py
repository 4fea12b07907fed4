"""What tasks do while a transaction commits: they resolve unique keys, and make room in a full store."""

from collections.abc import Callable
from typing import Final

from kafkalite import OffsetConflictError, StoreFullError, Transaction
from kafkalite.runtime.noop import never

MAX_UNEXPLAINED_CONFLICTS: Final = 3
"""A conflict may seem not to be due to the late writes, because a key that they found absent is absent again."""


class TaskParticipant:
    """The `Participant` for all tasks of one transaction."""

    def __init__(self, make_room: Callable[[], bool] = never) -> None:
        self.make_room = make_room
        """Returns whether it has freed any space."""
        self.late_writes: list[Callable[[Transaction], object]] = []
        """These run at the commit, and see each other's records. If a key that they read changes, they run again."""
        self._part: Transaction | None = None
        self._unexplained_conflicts = 0

    def has_writes(self) -> bool:
        """Return whether there are late writes."""
        return bool(self.late_writes)

    def write(self, contribution: Transaction) -> None:
        """Run the late writes."""
        self._part = contribution
        for write in self.late_writes:
            write(contribution)

    def recover(self, refusal: StoreFullError | OffsetConflictError) -> bool:
        """Return whether room was made, or whether the conflict may be that of a late write."""
        if isinstance(refusal, StoreFullError):
            return self.make_room()
        if self._part is None:
            return False

        if not self._part.has_outdated_reads():
            self._unexplained_conflicts += 1
        return self._unexplained_conflicts < MAX_UNEXPLAINED_CONFLICTS
