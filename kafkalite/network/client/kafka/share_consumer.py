"""The `ShareMember` of any Kafka cluster, on confluent-kafka's `ShareConsumer` (KIP-932).

The broker chooses how many records a poll acquires, and counts every release as a delivery. So records that the API has
not asked for, or has returned, stay in a buffer until their locks expire or the member leaves. The client polls again
only after every record of the previous poll is acknowledged.

"The API" is kafkalite's `ShareGroup`, which calls this member.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import closing
from itertools import groupby, islice
from typing import Any, Final, NoReturn

import confluent_kafka
from confluent_kafka import admin as kafka

from kafkalite.backend.protocols import (
    Acknowledgement,
    AcknowledgeType,
    AcquiredBatch,
    Exchange,
    ShareConfig,
    ShareEnds,
    Topics,
)
from kafkalite.backend.skips import warn_of_removed_jobs
from kafkalite.errors import InvalidRequestError, KafkaliteError, StorePermissionError, UnsupportedError
from kafkalite.model import TopicPartition
from kafkalite.network.client.connection import SETUP_TIMEOUT, ClusterConnection
from kafkalite.network.client.failure import failure, translated, unsupported
from kafkalite.network.client.kafka.cluster import CALL_SECONDS, KafkaCluster, config_changes
from kafkalite.network.client.kafka.hanging_calls import returns_within
from kafkalite.network.client.kafka.reader import run_of
from kafkalite.network.protocol.apis.describe_share_group_offsets import (
    DESCRIBE_SHARE_GROUP_OFFSETS,
    DescribeShareGroupOffsetsRequest,
    RequestGroup,
    ResponseTopic,
)
from kafkalite.runtime import interrupts, mutex
from kafkalite.runtime.log import rarely
from kafkalite.runtime.noop import never
from kafkalite.system import clock, lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import NO_LOGS, Wait

WAIT_SECONDS: Final = 0.1
"""The longest single wait for records. After it, `stop` and a canceled task are noticed."""
CLOSE_SECONDS: Final = 30.0
"""How long a member that leaves waits for its consumer to close. This is the default of Kafka's Java client."""
OFFSETS_VERSION: Final = 1
"""The first version of DescribeShareGroupOffsets that has the lag (KIP-1226)."""
LOCK_DURATION: Final = "share.record.lock.duration.ms"
DELIVERY_LIMIT: Final = "share.delivery.count.limit"
GROUP_CONFIGS: Final = {"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
"""The settings that make a group read as it does in a store. Values that an operator has set are kept."""
TYPES: Final = {
    AcknowledgeType.ACCEPT: confluent_kafka.AcknowledgeType.ACCEPT,
    AcknowledgeType.RELEASE: confluent_kafka.AcknowledgeType.RELEASE,
    AcknowledgeType.REJECT: confluent_kafka.AcknowledgeType.REJECT,
}
_INSTEAD: Final = "or keep the queue in a kafkalite store or server"

_RecordKey = tuple[str, int, int]
"""A topic, a partition and an offset."""


@translated
class ShareConsumer(confluent_kafka.ShareConsumer):
    """The library's share consumer, which raises kafkalite's errors."""


class KafkaShareMember:
    """A `ShareMember` on a Kafka cluster. Creating one checks that the broker applies the member's limits."""

    member_id = ""
    has_time_limit = True
    has_imposed_limit = True
    """confluent-kafka cannot renew locks (KIP-1222)."""

    def __init__(
        self, cluster: KafkaCluster, connection: ClusterConnection, topics: Topics, config: ShareConfig
    ) -> None:
        if not cluster.offers_share_groups:  # 4.1 rejects about half of the member ids that the client generates
            raise UnsupportedError(
                f"share groups on {cluster.name} require Apache Kafka 4.2 or later: upgrade it, {_INSTEAD}"
            )
        if config.dead_letter is not None:
            raise unsupported("dead letter topic for share groups", f"omit dead_letter=, {_INSTEAD}")
        if config.has_priority:
            raise unsupported("priority for share groups", f"omit priority=, {_INSTEAD}")

        self._cluster = cluster
        self._connection = connection
        self._topics = topics
        self._config = config
        self._name = f"share group {config.group_id!r}"
        self._sources = {source.topic.name: source for source in config.sources}
        self._consumer: ShareConsumer | None = None
        self._lock = mutex.Lock()
        """The consumer is not thread-safe."""
        self._buffered: dict[_RecordKey, Any] = {}
        """The unacknowledged messages that the API does not hold."""
        self._delivered: dict[_RecordKey, Any] = {}
        """The unacknowledged messages that the API holds."""
        self._until_ms = 0
        """When the locks of the last poll expire."""
        self._check_limit("max_delivery_count", DELIVERY_LIMIT)
        self._lock_ms = self._check_limit("acquire_timeout_ms", LOCK_DURATION)

    # Joining

    def _group_configs(self) -> Mapping[str, Any]:
        try:
            return self._cluster.configs(self._name, kafka.ResourceType.GROUP, self._config.group_id)
        except InvalidRequestError:  # this broker has no settings per group
            return {}

    def _check_limit(self, name: str, setting: str) -> int:
        """Return a limit of the broker. Raises `UnsupportedError` if the member has another, which it cannot choose."""
        entry = self._group_configs().get(setting)
        if entry is None:  # the broker has one value for all groups
            node_id = min(self._cluster.node_ids())
            of_broker = self._cluster.configs(self._name, kafka.ResourceType.BROKER, str(node_id))
            entry = of_broker.get(f"group.{setting}")
        if entry is None:
            raise UnsupportedError(f"{self._cluster.name} does not report its group.{setting}, so {name} is unknown")

        own_limit = getattr(self._config, name)
        if own_limit not in (None, int(entry.value)):
            raise UnsupportedError(
                f"{name}={own_limit} differs from the {entry.value} that {self._cluster.name} applies "
                f"to {self._name}: pass {name}={entry.value}, or change {entry.name} on the cluster"
            )
        return int(entry.value)

    def _configure_group(self) -> None:
        """Set those of `GROUP_CONFIGS` that the group does not have yet, and wait until a broker shows them."""
        entries = self._group_configs()
        changes = {
            name: value
            for name, value in GROUP_CONFIGS.items()
            if name in entries and entries[name].source != kafka.ConfigSource.GROUP_CONFIG.value
        }
        if not changes:
            return

        resource = config_changes(kafka.ResourceType.GROUP, self._config.group_id, changes)
        try:
            self._cluster.request(self._name, "incremental_alter_configs", [resource])
        except StorePermissionError as error:
            raise StorePermissionError(
                f"{self._name} would skip existing records, and this user may not change its settings to prevent that: "
                f"allow ALTER_CONFIGS on the group, or set {GROUP_CONFIGS}"
            ) from error

        def is_visible() -> bool:
            current = self._group_configs()
            return all(current[name].value == value for name, value in changes.items())

        self._cluster.await_change(is_visible, self._name)

    def _stored_offsets(self) -> list[ResponseTopic]:
        """Return the group's progress in the member's topics. The client library has no call for that."""
        group_id = self._config.group_id
        request = DescribeShareGroupOffsetsRequest(groups=[RequestGroup(group_id=group_id, topics=None)])
        deadline = Deadline(SETUP_TIMEOUT)
        with closing(self._connection.open_coordinator(group_id, deadline)) as link:
            response = link.call(DESCRIBE_SHARE_GROUP_OFFSETS, request, deadline, OFFSETS_VERSION)
        return [topic for group in response.groups for topic in group.topics if topic.topic_name in self._sources]

    def _warn_of_removed(self) -> None:
        """Warn of the partitions in which the group has more unfinished offsets than the log has left.

        The start offset would not show that, because the stored one may be before records that are finished.
        """
        for topic in self._stored_offsets():
            lags = {entry.partition_index: entry.lag for entry in topic.partitions if entry.lag > 0}
            bounds = self._topics.bounds(self._sources[topic.topic_name].topic, list(lags))
            for number, (log_start, end) in bounds.items():
                first = end - lags[number]
                if first < log_start:
                    partition = TopicPartition(topic.topic_name, number)
                    warn_of_removed_jobs(self._config.group_id, partition, first, log_start - 1)

    def join(self) -> None:
        self._configure_group()
        # The broker skips removed records without telling its client, so look before the first fetch. A failure must
        # not prevent joining: a new cluster has no coordinator yet.
        with interrupts.suppress(OSError, KafkaliteError):
            self._warn_of_removed()

        consumer = self._cluster.client(
            ShareConsumer, group_id=self._config.group_id, share_acknowledgement_mode="explicit", max_poll_records=1
        )
        consumer.subscribe(list(self._sources))
        self._consumer = consumer

    # Exchanging

    def exchange(self, exchange: Exchange) -> None:
        with self._lock:
            consumer = self._consumer
            assert consumer is not None
            try:
                self._acknowledge(consumer, exchange)
                if exchange.max_records:
                    self._deliver(consumer, exchange)
            finally:
                if exchange.is_last:
                    self._consumer = None
                    self._close(consumer)

    def _close(self, consumer: ShareConsumer) -> None:
        """Close the consumer, or abandon it after `CLOSE_SECONDS`. The acknowledgements have been sent before.

        If its first assignment arrives while it closes, librdkafka 2.16 leaves the group, but accepts the partitions,
        and waits forever for their removal. Its `close` has no timeout, so another thread makes the call.
        """
        if not returns_within(CLOSE_SECONDS, consumer.close):
            rarely.warning(
                "%s: the Kafka client did not close within %g s, and was abandoned. "
                "Any records that it still holds are delivered again when their locks expire",
                self._name,
                CLOSE_SECONDS,
            )

    def _acknowledge(self, consumer: ShareConsumer, exchange: Exchange) -> None:
        """Send an exchange's acknowledgements, and record in it which of them were refused.

        Kafka has no RETURN, so returned records go back to the front of the buffer. A record is archived, and never
        delivered again, if it is rejected, or released after its last allowed delivery.
        """
        sent: list[tuple[TopicPartition, Acknowledgement]] = []
        archived: dict[TopicPartition, int] = {}
        returned: dict[_RecordKey, Any] = {}
        for partition, acknowledgements in exchange.acknowledgements.items():
            for span in acknowledgements:
                keys = [(*partition, offset) for offset in range(span.first, span.last + 1)]
                held = {key: self._delivered.pop(key) for key in keys if key in self._delivered}
                if span.type is AcknowledgeType.RETURN:
                    returned |= held
                    continue

                if len(held) == len(keys):
                    sent.append((partition, span))
                else:
                    exchange.refused.append((partition, span))
                for message in held.values():
                    consumer.acknowledge(message, TYPES[span.type])
                    is_exhausted = message.delivery_count() >= self._config.max_delivery_count
                    if span.type is AcknowledgeType.REJECT or (span.type is AcknowledgeType.RELEASE and is_exhausted):
                        archived[partition] = archived.get(partition, 0) + 1

        if returned:
            self._buffered = returned | self._buffered
        results = consumer.commit_sync(CALL_SECONDS) if sent else {}
        written = {(result.topic, result.partition) for result, error in results.items() if error is None}
        exchange.is_acknowledged = True
        exchange.refused += [(partition, span) for partition, span in sent if partition not in written]
        exchange.archived_count = sum(count for partition, count in archived.items() if partition in written)

    def _deliver(self, consumer: ShareConsumer, exchange: Exchange) -> None:
        """Move buffered records to the API. A record that was delivered before comes alone, as in a store."""
        expired = self._delivered  # The API holds no records when it asks for more, so it has dropped these.
        self._delivered = {}
        if self._until_ms <= clock.boot_ms():
            expired = expired | self._buffered
            self._buffered = {}
        for message in expired.values():
            consumer.acknowledge(message, TYPES[AcknowledgeType.RELEASE])
        if expired:
            consumer.commit_sync(CALL_SECONDS)  # the broker may refuse: it has released them itself

        for key in list(islice(self._buffered, exchange.max_records)):
            is_alone = self._buffered[key].delivery_count() > 1
            if not (is_alone and self._delivered):
                self._delivered[key] = self._buffered.pop(key)
            if is_alone:
                break

        for (topic, number), items in groupby(self._delivered.items(), lambda item: item[0][:2]):
            messages = [message for _, message in items]
            fetched = run_of(self._sources[topic], number, messages)
            exchange.acquired.append(
                AcquiredBatch(fetched, messages[0].delivery_count(), self._until_ms, len(messages[0]))
            )

    def wait(self, ends: ShareEnds, deadline: Deadline, is_stopping: Callable[[], bool], sleep: Wait | None) -> bool:
        lifecycle.before_waiting()
        with self._lock:
            if self._consumer is None or self._buffered:
                return True
            messages: list[Any] = list(self._consumer.poll(min(WAIT_SECONDS, deadline.left())))
            self._until_ms = clock.boot_ms() + self._lock_ms
            self._buffered = {
                (message.topic(), message.partition(), message.offset()): message
                for message in messages
                if message.error() is None
            }

        for message in messages:
            if message.error() is not None:
                raise failure(message.error(), self._name)
        if messages:
            return True
        if sleep is not None and not deadline.passed():
            sleep(NO_LOGS, never, Deadline(0))  # lets asyncio notice a canceled task
        return not deadline.passed()

    def wake(self) -> None:
        """No wait takes longer than `WAIT_SECONDS`."""

    # What the share consumer cannot do

    def check_delay(self) -> None:
        raise unsupported("delayed release or defer()", f"call release() without delay=, {_INSTEAD}")

    def renew(self, member_ids: Collection[str], timeout: float) -> None:
        raise unsupported("lock renewal, which run() needs", f"iterate over the group in each process, {_INSTEAD}")

    def acknowledge_for(self, member_id: str, exchange: Exchange, timeout: float) -> None:
        self.renew([member_id], timeout)  # raises

    def end_offsets(self) -> NoReturn:
        raise unsupported("until='end' for share groups", f"pass until=None and a timeout, {_INSTEAD}")

    def lag(self) -> NoReturn:
        raise unsupported("lag() for share groups", "use kafka-share-groups.sh --describe")

    def describe(self) -> NoReturn:
        raise unsupported("describe() for share groups", "use kafka-share-groups.sh --describe")
