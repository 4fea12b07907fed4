"""Crash marks: how a consumer group finds a record that kills the whole pool, when no supervisor is left to count that.

Before a worker starts its first record of a partition, it commits that record's offset with a `CrashMark` as the
metadata. Any later commit removes the mark. So if another pool finds one, its writer has died without making progress,
and the cause is one of the next records, up to the mark's `end`. That pool searches this range: it runs its records one
at a time, and marks each, so that the next crash counts against the right one.

A pool ignores its own marks, because its supervisor knows why each of its workers has died.
"""

import re
from collections.abc import Callable, Hashable
from typing import Final, NamedTuple

RANGE_RECORDS: Final = 1000
"""A worker that commits only at intervals also writes a mark after this many records, which limits a search."""
_FORMAT: Final = re.compile(r"kafkalite worker: start (\d+), window ends at (\d+)(?:, pool ([^;]*);)?")
"""It has a terminator, because librdkafka may return metadata with arbitrary bytes after it."""


class CrashMark(NamedTuple):
    """The metadata of an offset."""

    offset: int = -1
    crashes: int = 0
    """How many crashes count against the record at the offset, if the mark is never removed."""
    end: int = 0
    """Where the range ends."""
    pool_id: str = ""

    def __str__(self) -> str:
        return f"kafkalite worker: start {self.crashes}, window ends at {self.end}, pool {self.pool_id};"

    def covers(self, offset: int) -> bool:
        """Return whether an offset is in the range."""
        return self.offset <= offset < self.end

    @classmethod
    def parse(cls, offset: int, metadata: str) -> "CrashMark":
        """Return the mark of a committed offset, or else an empty one."""
        match = _FORMAT.match(metadata)
        if match is None:
            return cls()
        crashes, end, pool_id = match.groups(default="")
        return cls(offset, int(crashes), int(end), pool_id)


NO_MARK: Final = CrashMark()


class CrashMarks:
    """The marks of one worker, by partition."""

    def __init__(self, pool_id: str, commit: Callable[[Hashable, int, str], object], *, commits_rarely: bool) -> None:
        """`commit(partition, offset, metadata)` may fail silently, in which case one crash is not counted."""
        self._pool_id = pool_id
        self._commit = commit
        self._commits_rarely = commits_rarely
        self._searched: dict[Hashable, CrashMark] = {}
        """The marks of other pools."""
        self._written: dict[Hashable, CrashMark] = {}
        """The last marks of this worker."""
        self._pending: dict[Hashable, CrashMark] = {}
        """The marks, of any pool, whose records have had no outcome since."""
        self._notes: dict[Hashable, tuple[int, str]] = {}
        """The last notes of this worker, each with the offset of its record."""

    def load(self, partition: Hashable, mark: CrashMark) -> None:
        """Take the mark that a partition has when the worker begins it."""
        self._written.pop(partition, None)
        self._notes.pop(partition, None)
        if mark.crashes:
            self._pending[partition] = mark
        if mark.crashes and not self.is_own(mark):
            self._searched[partition] = mark

    def forget(self, partition: Hashable) -> None:
        """Forget a partition that the worker has given up."""
        for marks in (self._searched, self._written, self._pending, self._notes):
            marks.pop(partition, None)

    def is_own(self, mark: CrashMark) -> bool:
        """Return whether a worker of this pool has written a mark."""
        return mark.pool_id == self._pool_id

    def is_searching(self, partition: Hashable, offset: int) -> bool:
        """Return whether the record at this offset may have killed another pool."""
        return partition in self._searched and self._searched[partition].covers(offset)

    def is_needed(self, partition: Hashable, offset: int, crashes: int) -> bool:
        """Return whether a record with this many crashes gets a mark before it starts."""
        if crashes or partition not in self._written or self.is_searching(partition, offset):
            return True
        return self._commits_rarely and not self._written[partition].covers(offset)

    def write(self, partition: Hashable, offset: int, crashes: int, range_size: int) -> None:
        """Mark the record at a partition's position, which is about to start."""
        end = offset + range_size
        if self.is_searching(partition, offset):
            end = self._searched[partition].end

        mark = CrashMark(offset, crashes + 1, end, self._pool_id)
        self._written[partition] = self._pending[partition] = mark
        self._commit(partition, offset, str(mark))

    def is_marked(self, partition: Hashable, offset: int) -> bool:
        """Return whether a crash of the pool would count against this record."""
        return self._pending.get(partition, NO_MARK).offset == offset

    def remove(self, partition: Hashable, position: int) -> None:
        """Remove the mark of a record that has not killed the pool. `position` is the partition's new one."""
        mark = self._pending.pop(partition)
        is_finished = position > mark.offset
        # The first mark of a finished record stays until the next commit, because it stands for its whole range.
        if mark.crashes > 1 or not is_finished:
            self._commit(partition, position, "")

    def withdraw(self, partition: Hashable, position: int) -> None:
        """Remove the mark of a partition's first unfinished record, unless it tells of the crash of another pool."""
        mark = self._pending.get(partition, NO_MARK)
        if self.is_own(mark) and mark.offset >= position:
            self.remove(partition, position)

    def annotate(self, partition: Hashable, position: int, note: str) -> None:
        """Commit a note about the record at a partition's position, after that record's mark if it has one."""
        mark = str(self._pending[partition]) if self.is_marked(partition, position) else ""
        self._notes[partition] = (position, note)
        self._commit(partition, position, mark + note)

    def commit_again(self, partition: Hashable, position: int) -> None:
        """Commit a partition's position even if it has not moved, and keep the mark and the note of its record."""
        offset, note = self._notes.get(partition, (position, ""))
        self.annotate(partition, position, note if offset == position else "")
