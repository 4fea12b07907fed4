"""Moves a member's partitions whose offsets are no longer valid: out of range, truncated, or in a replaced topic."""

import re
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from confluent_kafka import KafkaError

from kafkalite.backend import calls
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import (
    FencedMemberError,
    KafkaTimeoutError,
    OffsetOutOfRangeError,
    UnknownTopicError,
)
from kafkalite.network.client.failure import client_code, failure
from kafkalite.network.client.kafka.member.client import DELETED_ERRORS, GroupClient
from kafkalite.network.client.kafka.member.fetch_buffer import FetchBuffer
from kafkalite.network.client.kafka.member.flow import FlowControl
from kafkalite.network.client.kafka.member.partitions import OwnedPartition, OwnedPartitions
from kafkalite.network.client.kafka.member.topics import SubscribedTopics
from kafkalite.network.client.kafka.reader import (
    PartitionKey,
    is_id_check_due,
)
from kafkalite.system import clock

_TRUNCATED: Final = re.compile(r"log truncation detected .* broker end offset is (\d+)")
"""The library's event for a log that a new leader has truncated (KIP-320). Only its text has the offset."""


class Resets:
    """Finds the invalid positions of one member, and replaces them."""

    def __init__(
        self, client: GroupClient, topics: SubscribedTopics, partitions: OwnedPartitions, flow: FlowControl
    ) -> None:
        self._client = client
        self._topics = topics
        self._partitions = partitions
        self._flow = flow
        self._unchecked: set[str] = set()
        """The topics of the last fetch, until `check_ids` has succeeded. Their partitions may be revoked by now."""
        self._checked_at: float | None = None
        self._id_check = calls.Resumable()
        """Continues a comparison of topic ids in a thread if the caller runs out of time."""

    # Offsets that are out of range

    def on_stopped(self, partition: OwnedPartition, error: KafkaError) -> None:
        """Handle the event with which the library stops a partition."""
        truncation = _TRUNCATED.search(error.str())
        if truncation is None:
            partition.is_out_of_range = True
        elif self._topics.reset_policy == "error":
            self._client.error = failure(error, self._client.name)
        else:
            self._flow.refetch_from(partition, min(partition.position, int(truncation[1])))

    def reset_out_of_range(self, buffer: FetchBuffer) -> None:
        """Apply `auto_offset_reset` to the stopped partitions that have no records buffered or in flight."""
        stopped = {partition.key for partition in self._partitions if partition.is_out_of_range}
        for partition in self._partitions.among(sorted(stopped.difference(buffer, self._partitions.paused))):
            try:
                self._reset(partition)
            except KafkaTimeoutError:  # The next fetch retries.
                return
            except DELETED_ERRORS:
                self._flow.go_to(partition, partition.position)
            except OffsetOutOfRangeError as error:
                self._client.report(error)

    def _reset(self, partition: OwnedPartition) -> None:
        key = partition.key
        self._restart(self._topics.find_replaced([self._topics.states[partition.topic.name]]))
        offset = self._flow.next_to_fetch(partition)
        bounds = self._topics.visible_bounds([key])[key]
        new_offset = self._topics.valid_offset(key, offset, bounds, self._topics.reset_policy)

        partition.is_out_of_range = False
        if new_offset == offset:
            partition.moving_to = offset
            return
        self._flow.refetch_from(partition, new_offset)
        self._partitions.record_start(partition)

    # Replaced topics

    def require_id_check(self, key: PartitionKey, messages: Iterable[Any]) -> None:
        """Hold back these messages until `check_ids` has succeeded, unless the last check is recent enough."""
        name, _ = key
        if name not in self._topics.states or not is_id_check_due(self._client.cluster, self._checked_at):
            return
        first = next(filter(_is_from_log, messages), None)
        if first is None:
            return

        self._unchecked.add(name)
        partition = self._partitions.by_key.get(key)
        if partition is not None and partition.unchecked_from is None:
            partition.unchecked_from = first.offset()

    def check_ids(self) -> bool:
        """Check the topics of the last fetch, and return whether the cluster has responded in time."""
        if not self._unchecked:
            return True
        topics = {self._topics.states[name] for name in self._unchecked}
        try:
            self._restart(self._id_check.run(partial(self._topics.find_replaced, topics), is_repeatable=True))
        except KafkaTimeoutError:
            return False

        for partition in self._partitions:
            partition.unchecked_from = None
        self._unchecked.clear()
        self._checked_at = clock.monotonic()
        return True

    def refuse_replaced(self, keys: Iterable[PartitionKey]) -> None:
        """Raise `FencedMemberError` if a topic was recreated since it was read. Kafka would accept stale offsets."""
        states = self._topics.states
        read = {name: states[name] for name, _ in keys if name in states}
        self._restart(self._topics.find_replaced(read.values()))
        for name, topic in read.items():
            if states[name] is not topic:
                raise FencedMemberError(
                    f"topic {name!r} was deleted and created again since group {self._client.config.group_id!r} read "
                    "it: nothing was committed, and the group continues at the beginning of the new topic"
                )

    def _restart(self, replaced: Iterable[TopicState]) -> None:
        """Start at the beginning of topics that were created again: the library would keep its old offsets."""
        for topic in replaced:
            with suppress(UnknownTopicError):  # only deleted
                if self._topics.states[topic.name] is topic:
                    self._move_to_successor(self._topics.catalog.get(topic.name))

    def _move_to_successor(self, topic: TopicState) -> None:
        """Move the member's partitions to the log start offsets of `topic`, which has replaced one with its name."""
        owned = self._partitions.by_key
        numbers = [number for name, number in owned if name == topic.name and number < topic.partition_count]
        for number, (log_start, _) in self._topics.catalog.stable_bounds(topic, numbers).items():
            partition = owned[topic.name, number]
            partition.topic = topic
            self._flow.refetch_from(partition, log_start)
            self._partitions.record_start(partition)
            partition.committed = log_start
        self._topics.replace(topic)


def _is_from_log(message: Any) -> bool:
    """Return whether this is a record or a partition's end. Other events may mean that the cluster is unreachable."""
    return message.error() is None or bool(message.error().code() == client_code("PARTITION_EOF"))
