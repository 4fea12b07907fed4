"""When a partition's batch is due, for `ConsumerGroup.batches(max_records=, max_wait=)`.

The log is the buffer: no record is taken until its batch is due. So a crash, a rebalance or a canceled task during the
wait has nothing to put back. A long wait is noted with the committed offset, so that the group does not look stalled.
"""

from collections.abc import Hashable, Mapping
from contextlib import suppress
from typing import Any, Final

from kafkalite.backend import wait_notes
from kafkalite.backend.protocols import Member
from kafkalite.errors import KafkaliteError
from kafkalite.system.clock import Deadline

RECOUNT_SECONDS: Final = 0.02
"""How often the records are counted while a batch fills. Waking up for each of them would cost more."""
MIN_NOTED_WAIT: Final = 5.0
"""A shorter `max_wait` is not worth a commit."""
NOTE_SECONDS: Final = 1.0
"""How long a batch fills before it gets its note, and the interval of further tries."""


class BatchTimer:
    """The partitions whose records one iterator has noticed, and how long each of them may still wait."""

    def __init__(self, max_records: int, max_wait: float) -> None:
        self.max_records = max_records
        self.max_wait = max_wait
        self._deadlines: dict[Hashable, Deadline] = {}
        """The partition that has waited longest is first, so a busy one starves no other."""
        self._due_ends: dict[Hashable, int] = {}
        """Where each partition's last due batch ends. If an invalid record splits it, the rest does not wait again."""
        self._next_notes: dict[Hashable, Deadline] = {}
        """When to write the note of each waiting batch that has none yet."""
        self._noted_offsets: dict[Hashable, int] = {}

    def due_partition(self, member: Member[Any], ends: Mapping[Any, int] | None) -> Hashable:
        """Return a partition whose batch is complete or has waited for `max_wait`, or None if there is none."""
        # A partition has a deadline from when its unread records (its backlog) are first noticed, until it has none.
        backlogs = member.backlogs(ends, self.max_records)
        for partition in self._deadlines.keys() - backlogs.keys():
            del self._deadlines[partition]
        for partition in backlogs:
            if partition not in self._deadlines:
                self._deadlines[partition] = Deadline(self.max_wait)
                if self.max_wait >= MIN_NOTED_WAIT:
                    self._next_notes[partition] = Deadline(NOTE_SECONDS)
        self._write_due_notes(member)

        for partition, deadline in self._deadlines.items():
            backlog = backlogs[partition]
            position = member.positions[partition]
            # A backlog is complete if waiting would not enlarge the batch: it is full, or reaches the end of the read.
            if backlog.is_complete or deadline.passed():
                self._due_ends[partition] = position + min(backlog.size, self.max_records)
            if position < self._due_ends.get(partition, 0):
                del self._deadlines[partition]
                return partition
        return None

    def _write_due_notes(self, member: Member[Any]) -> None:
        for partition, deadline in list(self._next_notes.items()):
            if partition not in self._deadlines:
                del self._next_notes[partition]
            elif deadline.passed():
                with suppress(KafkaliteError):
                    self._write_note(member, partition)
                if self.note_at(partition, member.positions[partition]):
                    del self._next_notes[partition]
                else:
                    self._next_notes[partition] = Deadline(NOTE_SECONDS)

    def _write_note(self, member: Member[Any], partition: Hashable) -> None:
        """Add the note to a position that is committed already. This never moves an offset, or alters user metadata."""
        offset, metadata = member.committed_metadata(partition)
        has_user_metadata = bool(metadata) and not metadata.startswith(wait_notes.PREFIX)
        if offset != member.positions[partition] or has_user_metadata:
            return

        note = wait_notes.filling(self.max_wait)
        if note not in metadata:
            # librdkafka may return arbitrary bytes after the last terminator.
            other_notes = metadata[: metadata.rfind(";") + 1]
            member.commit({partition: offset}, {partition: other_notes + note}, is_explicit=True)
        self._noted_offsets[partition] = offset

    def note_at(self, partition: Hashable, offset: int) -> str:
        """Return the note that was committed with this offset, or else an empty string."""
        if self._noted_offsets.get(partition) != offset:
            return ""
        return wait_notes.filling(self.max_wait)

    def seconds_to_wait(self) -> float:
        """Return the time until `due_partition` should be called again."""
        return min([RECOUNT_SECONDS, *(deadline.left() for deadline in self._deadlines.values())])
