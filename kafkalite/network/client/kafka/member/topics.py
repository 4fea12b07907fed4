"""The topics that a member subscribes to, and the offsets at which their partitions start.

The member applies `auto_offset_reset` itself, because the client library would not tell what it skips.
"""

from collections.abc import Collection, Iterable

from kafkalite import model
from kafkalite.backend.protocols import Topics
from kafkalite.backend.skips import reset_offset
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import (
    UnknownTopicError,
)
from kafkalite.network.client.kafka.member.client import GroupClient
from kafkalite.network.client.kafka.reader import (
    PartitionKey,
    refuse_replaced,
)


class SubscribedTopics:
    """A member's topics. Creating this raises `UnknownTopicError`."""

    def __init__(self, client: GroupClient, catalog: Topics) -> None:
        self._client = client
        self.catalog = catalog
        self.subscription = client.config.subscription
        self.reset_policy = client.config.settings["auto_offset_reset"]
        self._is_committed = client.config.settings["isolation_level"] == "read_committed"
        self._look_up_bounds = catalog.stable_bounds if self._is_committed else catalog.bounds

        self.names: tuple[str, ...] = ()
        """The topics that the subscription selected at the last `refresh`."""
        self.states: dict[str, TopicState] = {}
        """Each topic as it was when the member began to read it, so that its id reveals a replacement."""
        self.end_ids: dict[str, bytes] = {}
        """The ids of the topics of the last `end_offsets`, unless they were replaced since."""
        self._trimmed_additions: set[PartitionKey] = set()
        """Partitions that were added, and lost records, after the group last read their topic."""
        self.refresh()
        self.original = {
            (name, number) for name, topic in self.states.items() for number in range(topic.partition_count)
        }
        """The partitions that existed when the member joined."""

    def refresh(self) -> bool:
        """Look up which topics the subscription selects, and return whether they have changed."""
        names = self.subscription.names(self.catalog.names)
        if names == self.names:
            return False
        for name in set(names) - self.states.keys():
            topic = self.catalog.get(name)
            self._trimmed_additions |= self._find_trimmed_additions(topic)
            self.states[name] = topic
        self.names = names
        return True

    def _find_trimmed_additions(self, topic: TopicState) -> set[PartitionKey]:
        """Return the partitions with removed records that follow the last one in which the group has an offset.

        Members commit where they start, so these were added later. That holds only before this member subscribes:
        afterward, the others in a new group may just have committed sooner.
        """
        if topic.partition_count == 1 or self.reset_policy == "latest":
            return set()
        numbers = range(topic.partition_count)
        trimmed = [number for number, (log_start, _) in self.catalog.bounds(topic, numbers).items() if log_start]
        if not trimmed:
            return set()

        offsets = self._client.committed_offsets([(topic.name, number) for number in numbers])
        started = [committed.partition for committed in offsets if committed.offset >= 0]
        last_started = max(started, default=topic.partition_count)
        return {(topic.name, number) for number in trimmed if number > last_started}

    # Offsets

    def start_of(self, key: PartitionKey, committed: int, bounds: tuple[int, int]) -> int:
        """Return a partition's starting offset. `committed` is negative if the group has none."""
        log_start, end = bounds
        if committed < 0 and key in self.original and key not in self._trimmed_additions:
            return end if self.reset_policy == "latest" else log_start

        offset = committed
        if committed < 0:  # All records of an added partition are new.
            name, _ = key
            offset = min(log_start, self.states[name].added_start_offset)
        if offset < log_start and self.reset_policy == "error":
            return offset  # Only reading raises for removed records, so that the user can seek past them.
        return self.valid_offset(key, offset, bounds, "earliest" if committed < 0 else self.reset_policy)

    def valid_offset(self, key: PartitionKey, offset: int, bounds: tuple[int, int], policy: str) -> int:
        """Return an offset, or its replacement if it is out of range. May raise `OffsetOutOfRangeError`."""
        log_start, end = bounds
        # An offset within an open transaction is valid too, but the high watermark takes another request.
        if offset >= log_start and (offset <= end or offset <= self.bounds(key)[1]):
            return offset
        return reset_offset(self._client.config.group_id, model.TopicPartition(*key), offset, bounds, policy)

    def visible_bounds(self, keys: Iterable[PartitionKey]) -> dict[PartitionKey, tuple[int, int]]:
        """Return each partition's log start offset, and its end according to `isolation_level`."""
        numbers: dict[str, list[int]] = {}
        for name, number in keys:
            numbers.setdefault(name, []).append(number)
        return {
            (name, number): bounds
            for name in numbers
            for number, bounds in self._look_up_bounds(self.states[name], numbers[name]).items()
        }

    def bounds(self, partition: PartitionKey) -> tuple[int, int]:
        name, number = partition
        return self.catalog.bounds(self.states[name], [number])[number]

    def current(self) -> list[TopicState]:
        """Look up the topics that the subscription selects now."""
        return [self.catalog.get(name) for name in self.subscription.names(self.catalog.names)]

    def end_offsets(self, topics: Collection[TopicState]) -> dict[PartitionKey, int]:
        """Return the end of each partition according to `isolation_level`, and set `end_ids`."""
        self.end_ids = {topic.name: topic.topic_id for topic in topics}
        by_topic = self.catalog.read_bounds(list(topics), None, self._is_committed).by_topic
        return {(name, number): end for name, bounds in by_topic.items() for number, (_, end) in bounds.items()}

    # Replaced topics

    def find_replaced(self, topics: Iterable[TopicState]) -> list[TopicState]:
        """Return those of these topics that were deleted. This may run in another thread."""
        replaced = []
        for topic in topics:
            try:
                refuse_replaced(self._client.cluster, self.catalog, topic)
            except UnknownTopicError:
                replaced.append(topic)
        return replaced

    def replace(self, topic: TopicState) -> None:
        """Record that the member now reads `topic`, instead of a deleted one with its name."""
        self.states[topic.name] = topic
        if self.end_ids.get(topic.name) != topic.topic_id:
            self.end_ids.pop(topic.name, None)

    def is_deleted(self, name: str) -> bool:
        """Return whether a topic was deleted since `end_offsets`, even if a new one has its name."""
        try:
            return self.catalog.get(name).topic_id != self.end_ids[name]
        except UnknownTopicError:
            return True
