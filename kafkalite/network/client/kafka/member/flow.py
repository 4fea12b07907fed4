"""Tells the client library which of a member's partitions to fetch, and from where.

At an offset that is out of range, the library sends an event and stops the partition. It then refuses seeks, until the
partition is assigned again.
"""

from collections.abc import Collection

from confluent_kafka import TopicPartition

from kafkalite.errors import (
    KafkaliteError,
)
from kafkalite.network.client.failure import client_code, code_of
from kafkalite.network.client.kafka.member.client import GroupClient
from kafkalite.network.client.kafka.member.delivery import Delivery
from kafkalite.network.client.kafka.member.partitions import OwnedPartition, OwnedPartitions
from kafkalite.network.client.kafka.reader import (
    PartitionKey,
)


class FlowControl:
    """The seeks and pauses of one member."""

    def __init__(self, client: GroupClient, partitions: OwnedPartitions, delivery: Delivery) -> None:
        self._client = client
        self._partitions = partitions
        self._delivery = delivery
        self._buffer = delivery.buffer

    def next_to_fetch(self, partition: OwnedPartition) -> int:
        """Return the offset after a partition's records that are buffered or were delivered."""
        if partition.moving_to is not None:
            return partition.moving_to

        offsets = [partition.position, partition.reached_end or 0]
        if partition.key in self._buffer:
            offsets.append(self._buffer.end_offset(partition.key))
        if partition.delivered is not None:
            offsets.append(partition.delivered.columns.offsets[-1] + 1)
        return max(offsets)

    # Seeks

    def go_to(self, partition: OwnedPartition, offset: int) -> None:
        """Continue a partition at another offset. If that is among the delivered records, nothing is fetched again."""
        delivered = partition.delivered
        if delivered is None or offset not in delivered.columns.offsets:
            self.refetch_from(partition, offset)
            return

        partition.forget_delivered()
        partition.position = offset
        self._buffer.put_back(partition.key, delivered.part(delivered.columns.offsets.index(offset), None))

    def refetch_from(self, partition: OwnedPartition, offset: int) -> None:
        """Continue a partition at an offset, and discard all that was fetched of it."""
        partition.forget_delivered()
        partition.position = offset
        self._buffer.drop(partition.key)
        partition.reached_end = None
        partition.is_suspended = False
        partition.is_out_of_range = False
        partition.moving_to = offset
        self._seek(partition)

    def apply_seeks(self) -> None:
        """Move the partitions that are waiting for that, including those that the library has stopped."""
        moving = [partition for partition in self._partitions if partition.moving_to is not None]
        stopped = [partition for partition in moving if not self._seek(partition)]
        if stopped:
            self._reassign(stopped)

    def _seek(self, partition: OwnedPartition) -> bool:
        """Move a partition unless it has to wait. Return False if the library has stopped it, or has not started it."""
        if partition.moving_to is None or partition.is_suspended or partition.is_paused_in_library:
            return True
        try:
            self._client.consumer.seek(TopicPartition(*partition.key, partition.moving_to))
            partition.moving_to = None
        except KafkaliteError as error:
            if code_of(error) == client_code("STATE"):
                return False
            if code_of(error) != client_code("UNKNOWN_PARTITION"):  # The library has just lost that partition.
                raise
        return True

    def _reassign(self, stopped: list[OwnedPartition]) -> None:
        """Restart the partitions in which the library has just refused a seek. This causes no rebalance."""
        consumer = self._client.consumer
        restarted = stopped if self._client.is_cooperative else list(self._partitions)
        starts = [TopicPartition(*partition.key, self.next_to_fetch(partition)) for partition in restarted]
        if self._client.is_cooperative:
            consumer.incremental_unassign(starts)
            consumer.incremental_assign(starts)
        else:
            consumer.assign(starts)
        for partition in stopped:
            partition.moving_to = None

    # Pauses

    def apply_pauses(self) -> None:
        """Pause and resume partitions in the library."""
        only_key = self._sole_partition()
        pausing = []
        resuming = []
        for partition in self._partitions:
            must_yield = only_key is not None and partition.key != only_key
            must_pause = must_yield or partition.is_suspended or self._has_enough_while_paused(partition)
            if must_pause and not partition.is_paused_in_library:
                pausing.append(partition)
            elif partition.is_paused_in_library and not must_pause:
                resuming.append(partition)

        self._pause(pausing)
        self._resume(resuming)

    def _sole_partition(self) -> PartitionKey | None:
        """Return the partition with the first turn, if the records of the others have delayed it for too long."""
        first_turn = self._delivery.first_turn
        if first_turn is not None and first_turn.pause_others.passed() and self._buffer.total_count():
            return first_turn.key
        return None

    def _has_enough_while_paused(self, partition: OwnedPartition) -> bool:
        """Return whether the application has paused a partition, and `max_poll_records` of it were buffered since.

        Pausing sooner would slow down a brief pause: the library drops what it has fetched, and is slow to resume.
        """
        if partition.key not in self._partitions.paused:
            return False
        return partition.is_paused_in_library or self._buffer.count(partition.key) >= self._delivery.max_poll_records

    def _pause(self, partitions: list[OwnedPartition]) -> None:
        if not partitions:
            return
        # A seek follows each pause. Without one, the library takes up to a second to notice that a partition is
        # resumed. A pause may also drop the event of a stopped partition, which a refused seek then reveals.
        for partition in partitions:
            partition.moving_to = self.next_to_fetch(partition)
            partition.is_paused_in_library = True
        self._client.consumer.pause([TopicPartition(*partition.key) for partition in partitions])

    def _resume(self, partitions: list[OwnedPartition]) -> None:
        if not partitions:
            return
        self._client.consumer.resume([TopicPartition(*partition.key) for partition in partitions])
        for partition in partitions:
            partition.is_paused_in_library = False

    def release(self, keys: Collection[PartitionKey]) -> None:
        """Forget partitions that were revoked or lost, with their fetched records."""
        released = self._partitions.among(keys)
        for partition in released:
            self._buffer.drop(partition.key)
        self._partitions.remove(keys)
        self._delivery.first_turn = None

        if not self._client.is_leaving:
            # The library would otherwise still have them paused when they come back.
            self._resume([partition for partition in released if partition.is_paused_in_library])
            self.apply_pauses()
