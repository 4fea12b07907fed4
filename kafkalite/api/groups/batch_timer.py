"""When a partition's batch is due, for `ConsumerGroup.batches(max_records=, max_wait=)`.

The log is the buffer: no record is taken until its batch is due. So a crash, a rebalance or a canceled task during the
wait has nothing to put back.
"""

from collections.abc import Hashable, Mapping
from typing import Any, Final

from kafkalite.backend import Member
from kafkalite.system.clock import Deadline

RECOUNT_SECONDS: Final = 0.02
"""How often the records are counted while a batch fills. Waking up for each of them would cost more."""


class BatchTimer:
    """The partitions whose records one iterator has noticed, and how long each of them may still wait."""

    def __init__(self, max_records: int, max_wait: float) -> None:
        self.max_records = max_records
        self._max_wait = max_wait
        self._deadlines: dict[Hashable, Deadline] = {}
        """The partition that has waited longest is first, so a busy one starves no other."""
        self._due_ends: dict[Hashable, int] = {}
        """Where each partition's last due batch ends. If an invalid record splits it, the rest does not wait again."""

    def due_partition(self, member: Member[Any], ends: Mapping[Any, int] | None) -> Hashable:
        """Return a partition whose batch is complete or has waited for `max_wait`, or None if there is none."""
        # A partition has a deadline from when its unread records (its backlog) are first noticed, until it has none.
        backlogs = member.backlogs(ends, self.max_records)
        for partition in self._deadlines.keys() - backlogs.keys():
            del self._deadlines[partition]
        for partition in backlogs:
            if partition not in self._deadlines:
                self._deadlines[partition] = Deadline(self._max_wait)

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

    def seconds_to_wait(self) -> float:
        """Return the time until `due_partition` should be called again."""
        return min([RECOUNT_SECONDS, *(deadline.left() for deadline in self._deadlines.values())])
