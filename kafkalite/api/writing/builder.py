"""The open batches of one topic, in a producer or in a transaction.

The accelerator adds a serialized plain record to an open batch in one call, which neither a thread nor a signal handler
can interrupt (`accelerator/builder.c`). It declines a record that opens or fills a batch, or that may be invalid. The
producer or the transaction then adds that itself.
"""

from collections.abc import Iterator
from types import ModuleType
from typing import Any, NamedTuple

from kafkalite.api.writing.delivery import Delivery, PendingBatch, tokens
from kafkalite.backend.encoder import TopicEncoder
from kafkalite.backend.topic_state import TopicState
from kafkalite.system import clock


class BuilderObjects(NamedTuple):
    """What the accelerator needs for each record. C reads a tuple's items faster than attributes."""

    topic: TopicState
    open: dict[int, PendingBatch]
    record_overhead: int
    delivery_type: type = Delivery
    tokens: Iterator[int] = tokens
    clock: ModuleType = clock


class BatchBuilder:
    """The batches of one topic that take more records. All handles of the topic share them."""

    __slots__ = ("__weakref__", "_sticky_partition", "encoder", "fixed", "full_bytes", "open", "scheduled", "topic")

    def __init__(self, encoder: TopicEncoder[Any, Any], full_bytes: int, record_overhead: int) -> None:
        """A batch is full at `full_bytes`. Each record counts `record_overhead` bytes more than its contents."""
        self.topic = encoder.state
        self.encoder = encoder
        self.full_bytes = full_bytes
        self.open: dict[int, PendingBatch] = {}
        """By partition, the open batch of records without a delay."""
        self.scheduled: dict[int, PendingBatch] = {}
        """By partition, the open batch of scheduled records."""
        self._sticky_partition: int | None = None
        self.fixed = BuilderObjects(self.topic, self.open, record_overhead)

    def sticky_partition(self) -> int:
        """Return the partition for records without a key, which is the same until its batch is closed (KIP-480)."""
        partition = self._sticky_partition
        if partition is None:
            partition = self.encoder.next_keyless_partition()
            self._sticky_partition = partition
        return partition

    def close_batch(self, batch: PendingBatch) -> None:
        """Give a batch no further records. Repeating this is harmless."""
        batches = self.scheduled if batch.is_scheduled else self.open
        if batches.get(batch.partition) is batch:
            del batches[batch.partition]
        if self._sticky_partition == batch.partition:
            self._sticky_partition = None

    def close_partition(self, partition: int) -> None:
        """Make a partition's next record begin a new batch."""
        self.open.pop(partition, None)
        self.scheduled.pop(partition, None)
