"""Limits how long a member of a consumer group stays with one partition of a backlog.

A stage that keeps its records' partitions writes only to the one that it reads. Windows over its output take a
partition to be idle after 30 seconds without a record, so the stage must return to each one well before that.
"""

from collections.abc import Hashable
from typing import Final

from kafkalite.system import clock

ROUND_SECONDS: Final = 5.0
"""The time that the turns of all partitions share. A turn overruns its share by at most one batch."""


class TurnTimer:
    """Measures the turn of the partition that is being read."""

    def __init__(self) -> None:
        self._partition: Hashable = None
        self._started_at = 0.0

    def begin(self, partition: Hashable) -> None:
        """Start a partition's turn."""
        self._partition = partition
        self._started_at = clock.monotonic()

    def is_used_up(self, partition: Hashable, partition_count: int) -> bool:
        """Return whether a partition has had its share of a round. If it was not the last one read, its turn begins."""
        if partition != self._partition:
            self.begin(partition)
            return False
        return partition_count > 1 and clock.monotonic() - self._started_at >= ROUND_SECONDS / partition_count
