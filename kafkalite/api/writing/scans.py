"""The scans of a transaction. Its commit requires that they have gained no records, and lost none to a deletion."""

from kafkalite.api.checked_reads import ScanExtent
from kafkalite.backend.operation import ScanExpectation
from kafkalite.backend.protocols import Backend
from kafkalite.backend.topic_state import TopicState
from kafkalite.config import INT64_MAX


class Scans:
    """What one transaction has scanned of one topic."""

    def __init__(self, backend: Backend, topic: TopicState, own_write_count: int = 0) -> None:
        self.own_write_count = own_write_count
        """In a task, the number of its direct writes to the topic before the first scan."""
        self._backend = backend
        self._topic = topic
        self._starts: dict[int, int] = {}
        self._ends: dict[int, int] = {}
        self._position = INT64_MAX
        self._partition_count = 0
        """The number of partitions that a scan of the whole topic has found, or 0."""

    def add(self, extent: ScanExtent) -> None:
        """Add a scan. If two of them differ, the older one decides, so that the commit has a conflict."""
        _, ranges, position, partition_count = extent
        if max(offsets.partition for offsets in ranges) >= self._topic.partition_count:
            self._backend.topics.current(self._topic)  # The scan has used another connection, which knew of more.

        for partition, start, end in ranges:
            self._starts[partition] = min(start, self._starts.get(partition, INT64_MAX))
            self._ends[partition] = min(end or 0, self._ends.get(partition, INT64_MAX))
        self._position = min(position, self._position)
        self._partition_count = min(filter(None, (self._partition_count, partition_count)), default=0)

    def is_outdated(self) -> bool:
        """Return whether a scan would now end elsewhere, or lack deleted records."""
        if not self._ends:
            return False  # The scan was refused.

        topics = self._backend.topics
        if self._partition_count and topics.current(self._topic).partition_count != self._partition_count:
            return True
        bounds = topics.bounds(self._topic, list(self._ends))
        has_moved = any(end != self._ends[partition] for partition, (_, end) in bounds.items())
        return has_moved or topics.has_deletions(self._topic, self._starts, self._position)

    def expectations(self) -> list[ScanExpectation]:
        """Return the preconditions of the commit."""
        expectations = []
        for partition, end in self._ends.items():
            log_id = self._topic.log_id(partition)
            start = self._starts[partition]
            expectations.append(ScanExpectation(self._topic, log_id, end, self._partition_count, start, self._position))
        return expectations
