"""Polls the client library for a member, buffers the records, and handles the events.

While its buffer is full, the member does not poll, so the library's queue fills and it stops fetching. But the member
must poll for callbacks, and for other partitions if it can deliver none of its records. Then it suspends a partition.
"""

from typing import Any

from confluent_kafka import KafkaError

from kafkalite.errors import (
    ConfigError,
    CorruptRecordError,
    FencedMemberError,
    KafkaliteError,
    KafkaTimeoutError,
    StorePermissionError,
)
from kafkalite.network.client.failure import client_code, failure
from kafkalite.network.client.kafka.member.client import SERVE_SECONDS, GroupClient
from kafkalite.network.client.kafka.member.delivery import Delivery
from kafkalite.network.client.kafka.member.flow import FlowControl
from kafkalite.network.client.kafka.member.partitions import OwnedPartition, OwnedPartitions
from kafkalite.network.client.kafka.member.rebalance import Rebalances
from kafkalite.network.client.kafka.member.resets import Resets
from kafkalite.network.client.kafka.member.settings import MAX_POLL_INTERVAL_MS
from kafkalite.network.client.kafka.member.topics import SubscribedTopics
from kafkalite.network.client.kafka.reader import (
    READ_AHEAD_RECORDS,
    PartitionKey,
    by_partition,
    read_ahead,
    run_of,
)
from kafkalite.runtime.log import rarely
from kafkalite.system import clock


class Fetcher:
    """The polls of one member."""

    def __init__(
        self,
        client: GroupClient,
        topics: SubscribedTopics,
        partitions: OwnedPartitions,
        delivery: Delivery,
        flow: FlowControl,
        resets: Resets,
        rebalances: Rebalances,
    ) -> None:
        self._client = client
        self._topics = topics
        self._partitions = partitions
        self._delivery = delivery
        self._flow = flow
        self._resets = resets
        self._rebalances = rebalances
        self._polled_at = clock.monotonic()
        self._corrupt: CorruptRecordError | None = None
        """Why fetched records were dropped. No later ones may be delivered."""

    def is_overdue(self) -> bool:
        """Return whether the library must be polled, so that it can run its callbacks."""
        return clock.monotonic() - self._polled_at > SERVE_SECONDS

    def fetch(self, seconds: float, *, reads_ahead: bool = True) -> None:
        """Queue the library's fetched messages, waiting at most `seconds` for the first."""
        self._client.cluster.check_open()
        if self._corrupt is not None:
            raise self._corrupt
        if not self._resets.check_ids():
            return
        if self._delivery.buffer.is_full and not self._must_poll():
            if seconds and self._delivery.ready() is None:
                clock.sleep(seconds)
            return

        self._prepare_to_poll()
        room = 1
        if reads_ahead:
            room = max(self._delivery.max_poll_records, READ_AHEAD_RECORDS - self._delivery.buffer.total_count())
        self._poll(room, seconds)
        if self._delivery.end_first_turn():
            self._flow.apply_pauses()

        if self._resets.check_ids():
            self._delivery.skip_control_records()
        self._client.raise_reported()  # last, so that no record is lost

    def _must_poll(self) -> bool:
        """Return whether the library must be polled although the buffer is full."""
        if self._delivery.first_turn is not None or self.is_overdue():
            return True
        return self._delivery.ready() is None and any(map(self._delivery.is_starved, self._partitions))

    def _prepare_to_poll(self) -> None:
        """Make room in the buffer, and tell the library which partitions to fetch, and from where."""
        self._delivery.make_room()
        self._flow.apply_pauses()
        self._resets.reset_out_of_range(self._delivery.buffer)
        self._flow.apply_seeks()
        self._rebalances.catch_up()

    def _poll(self, max_records: int, seconds: float) -> None:
        has_messages = False
        for messages in read_ahead(self._client.poll, max_records, seconds):
            if messages:
                has_messages = True
            for key, partition_messages in by_partition(messages).items():
                self._receive(key, partition_messages)  # before the next poll, which may revoke the partition
        if not has_messages and self._topics.names:
            self._client.follow_leader(self._topics.names[0])
        self._polled_at = clock.monotonic()

    def _receive(self, key: PartitionKey, messages: list[Any]) -> None:
        """Add a partition's records to the buffer, and handle its events, which are messages with an `error()`."""
        self._resets.require_id_check(key, messages)

        partition = self._partitions.by_key.get(key)
        records = [message for message in messages if message.error() is None]
        if records and partition is not None and partition.moving_to is None:
            name, number = key
            source = self._topics.subscription.source(self._topics.states[name])
            try:
                self._delivery.buffer.add(key, run_of(source, number, records))
            except CorruptRecordError as corrupt:
                self._corrupt = corrupt
                raise

        if len(records) < len(messages):
            for message in messages:
                if message.error() is not None:
                    self._handle_event(partition, message)

    def _handle_event(self, partition: OwnedPartition | None, event: Any) -> None:
        """Record a partition's end, or keep an error for `fetch` to raise."""
        error: KafkaError = event.error()
        if error.code() == client_code("PARTITION_EOF"):
            if partition is not None and partition.moving_to is None:
                partition.reached_end = event.offset()
        elif error.code() == client_code("AUTO_OFFSET_RESET"):
            if partition is not None:
                self._resets.on_stopped(partition, error)
        elif error.code() == client_code("MAX_POLL_EXCEEDED"):
            self._on_poll_interval_exceeded()
        else:
            failed = _member_failure(error, self._client.name)
            if not isinstance(failed, KafkaTimeoutError):  # The library retries a timeout.
                self._client.report(failed)

    def _on_poll_interval_exceeded(self) -> None:
        """Report that the library has left the group. It rejoins by itself, and the in-flight records come again.

        Unless the user has chosen that limit, this is an error: the slow record could otherwise repeat forever.
        """
        config = self._client.config
        is_chosen = 0 < config.settings["max_poll_interval_ms"] <= MAX_POLL_INTERVAL_MS
        if is_chosen or config.is_worker:
            rarely.warning("group %r: this member did not poll in time, and is rejoining", config.group_id)
            return
        self._client.error = FencedMemberError(
            f"{self._client.name}: this member has not asked for records within {MAX_POLL_INTERVAL_MS} ms, which is "
            "the limit over kafka://, so its unconfirmed records are delivered again: split the work, or use a job "
            "queue"
        )


def _member_failure(error: KafkaError, what: str) -> KafkaliteError:
    """Return the error for an event of the library. A fatal one has its cause only in its text."""
    if error.code() != client_code("FATAL") and not error.fatal():
        return failure(error, what)

    text = error.str().lower()
    message = f"{what}: {error.str()}"
    if "authorization failed" in text:
        return StorePermissionError(message)
    if "instance" in text:
        return FencedMemberError(message)
    return ConfigError(message)
