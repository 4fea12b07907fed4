"""The partitions that a member owns, each with its position, its commits and the state of its fetches."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from kafkalite import model
from kafkalite.backend.protocols import Fetched
from kafkalite.backend.topic_state import TopicState
from kafkalite.network.client.kafka.reader import (
    PartitionKey,
)


@dataclass(slots=True, eq=False)
class OwnedPartition:
    """One partition, from its assignment until it is revoked or lost."""

    key: PartitionKey
    topic: TopicState
    position: int
    """The next offset, without the records that were taken and not confirmed."""

    committed: int | None
    """The offset that was last known to be committed, or at which the partition started. None after a seek."""
    seek_offset: int | None = None
    """The target of a seek, or a start without a committed offset, until an offset is committed there."""
    pending_start: int | None = None
    """A starting offset to commit. Until then the partition has no lag, and a restart at "latest" skips records."""

    moving_to: int | None = None
    """The offset to which the library has yet to move the partition. Its messages are dropped until then."""
    is_suspended: bool = False
    """Whether that move waits until the discarded records are needed."""
    is_out_of_range: bool = False
    """Whether the library has stopped the partition. It is reset once its fetched records are delivered."""
    is_paused_in_library: bool = False
    reached_end: int | None = None
    """The offset at which the library reported the partition's end, after all fetched records."""
    unchecked_from: int | None = None
    """The offset at which the last fetch began, until the topic's id is checked."""

    has_delivered: bool = False
    """Whether records were delivered since the partition was started or moved."""
    delivered: Fetched | None = None
    """The most recently delivered records, unless they were freed. They can save a seek."""

    def forget_delivered(self) -> None:
        """Make the next move of the partition fetch its records again."""
        self.has_delivered = False
        self.delivered = None

    def record_commit(self, offset: int) -> None:
        self.committed = offset
        if self.pending_start != offset:  # The commit of a start must not cancel a seek.
            self.seek_offset = None
        self.pending_start = None


class OwnedPartitions:
    """A member's partitions. Iterating yields each `OwnedPartition`."""

    def __init__(self) -> None:
        self.by_key: Mapping[PartitionKey, OwnedPartition] = {}
        """A rebalance replaces this mapping instead of changing it, so other threads may iterate over it."""
        self.paused: set[PartitionKey] = set()
        """The partitions that the application has paused. The API changes this set."""
        self.has_new_starts = False
        """Whether a `pending_start` was set since the last automatic commit."""

    def __iter__(self) -> Iterator[OwnedPartition]:
        return iter(self.by_key.values())

    def among(self, keys: Iterable[PartitionKey]) -> list[OwnedPartition]:
        """Return those of these partitions that the member owns."""
        return [self.by_key[key] for key in keys if key in self.by_key]

    def add(self, partitions: Iterable[OwnedPartition]) -> None:
        self.by_key = {**self.by_key, **{partition.key: partition for partition in partitions}}

    def remove(self, keys: Collection[PartitionKey]) -> None:
        self.by_key = {key: partition for key, partition in self.by_key.items() if key not in keys}
        self.paused.difference_update(keys)

    def record_start(self, partition: OwnedPartition) -> None:
        """Have the position of a partition without a valid offset committed soon, even if auto-commit is off."""
        partition.seek_offset = partition.pending_start = partition.position
        self.has_new_starts = True

    def owners(self) -> Mapping[PartitionKey, tuple[TopicState, int]]:
        """Return the topic and number of each current partition."""
        return _View(self.by_key, _topic_and_number)

    def positions(self) -> Mapping[PartitionKey, int]:
        """Return the position of each current partition."""
        return _View(self.by_key, _POSITION)

    def seek_offsets(self) -> dict[PartitionKey, int]:
        return {partition.key: partition.seek_offset for partition in self if partition.seek_offset is not None}

    def pending_starts(self) -> dict[PartitionKey, int]:
        return {partition.key: partition.pending_start for partition in self if partition.pending_start is not None}

    def uncommitted(self, offsets: Mapping[PartitionKey, int]) -> dict[PartitionKey, int]:
        """Return those of these offsets that are not known to be committed."""
        owned = self.by_key
        return {key: offset for key, offset in offsets.items() if key not in owned or owned[key].committed != offset}

    def record_commit(self, offsets: Mapping[PartitionKey, int]) -> None:
        for partition in self.among(offsets):
            partition.record_commit(offsets[partition.key])


class _View[V](Mapping[PartitionKey, V]):
    """One value of each partition, without a copy: the API looks up single partitions for every batch."""

    def __init__(
        self, partitions: Mapping[PartitionKey, OwnedPartition], value_of: Callable[[OwnedPartition], V]
    ) -> None:
        self._partitions = partitions
        self._value_of = value_of

    def __getitem__(self, key: PartitionKey) -> V:
        return self._value_of(self._partitions[key])

    def __iter__(self) -> Iterator[PartitionKey]:
        return iter(self._partitions)

    def __len__(self) -> int:
        return len(self._partitions)


_POSITION: Final = attrgetter("position")


def _topic_and_number(partition: OwnedPartition) -> tuple[TopicState, int]:
    _, number = partition.key
    return partition.topic, number


def public_names(keys: Iterable[PartitionKey]) -> list[model.TopicPartition]:
    """Return partitions as the API names them, sorted."""
    return sorted(model.TopicPartition(*key) for key in keys)
