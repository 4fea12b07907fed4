"""The scans of a transaction. The end of each partition that it has scanned is a precondition of its commit."""

from collections.abc import Mapping

from kafkalite.backend.operation import Expectation
from kafkalite.backend.protocols import Backend
from kafkalite.backend.topic_state import TopicState


class Scans:
    """What one transaction has scanned of one topic."""

    def __init__(self, backend: Backend, topic: TopicState) -> None:
        self._backend = backend
        self._topic = topic
        self._ends: dict[int, int] = {}
        self._partition_count = 0
        """The number of partitions that a scan of the whole topic has found, or 0."""

    def add(self, ends: Mapping[int, int], partition_count: int) -> None:
        """Add a scan. If two of them differ, the older one decides, so that the commit has a conflict."""
        if max(ends) >= self._topic.partition_count:
            self._backend.topics.current(self._topic)  # The scan has used another connection, which knew of more.

        for partition, end in ends.items():
            self._ends[partition] = min(end, self._ends.get(partition, end))
        self._partition_count = min(filter(None, (self._partition_count, partition_count)), default=0)

    def is_outdated(self) -> bool:
        """Return whether a scan would now end elsewhere."""
        if not self._ends:
            return False  # The scan was refused.

        topics = self._backend.topics
        if self._partition_count and topics.current(self._topic).partition_count != self._partition_count:
            return True
        bounds = topics.bounds(self._topic, list(self._ends))
        return any(end != self._ends[partition] for partition, (_, end) in bounds.items())

    def expectations(self) -> list[Expectation]:
        """Return the preconditions of the commit."""
        return [
            Expectation(self._topic, self._topic.log_id(partition), None, end, self._partition_count)
            for partition, end in self._ends.items()
        ]
