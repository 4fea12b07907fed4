"""The topics of any Kafka cluster, through its admin API.

A topic's state is a `TopicState` like a store's, so records and settings are validated in the same way. Its
`catalog_version` is the time of the lookup, in seconds.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from confluent_kafka import IsolationLevel, KafkaError, TopicCollection, TopicPartition
from confluent_kafka.admin import (
    NewPartitions,
    NewTopic,
    OffsetSpec,
    ResourceType,
)

from kafkalite import config
from kafkalite.backend.protocols import KeyListPage, ReadBounds
from kafkalite.backend.topic_state import TopicState, TopicStates
from kafkalite.config import SETTINGS
from kafkalite.errors import (
    ConfigError,
    KafkaliteError,
    KafkaTimeoutError,
    StorePermissionError,
    UnknownPartitionError,
    UnknownTopicError,
)
from kafkalite.model import INTERNAL_TOPICS, SettingInfo
from kafkalite.network.client.connection import ClusterConnection
from kafkalite.network.client.failure import code_of, unsupported
from kafkalite.network.client.kafka.cluster import KafkaCluster, config_changes, topic_id_of
from kafkalite.network.client.kafka.settings import describe_settings
from kafkalite.network.client.offsets import EARLIEST, LATEST, NO_RECORD, bounds, offsets_for_time
from kafkalite.system import clock

METADATA_SECONDS: Final = 300
"""The age at which a producer looks for new partitions of a topic: Kafka's `metadata.max.age.ms`."""
ESTIMATED_RECORD_BYTES: Final = 128
"""Kafka does not report the size of a range of offsets, so a reverse read assumes records of this size."""


class RemoteTopicStates:
    """The states of a cluster's topics, with their ages."""

    def __init__(self, max_age_seconds: float) -> None:
        self._max_age_seconds = max_age_seconds
        self._states = TopicStates()

    def keep(self, topic: TopicState) -> TopicState:
        """Update the known state of a topic that was just looked up, and return that."""
        topic.catalog_version = int(clock.monotonic())
        return self._states.keep(topic)

    def is_old(self, topic: TopicState) -> bool:
        return clock.monotonic() - topic.catalog_version > self._max_age_seconds


class KafkaTopics:
    """The `Topics` of a Kafka cluster."""

    def __init__(self, cluster: KafkaCluster, connection: ClusterConnection) -> None:
        self._cluster = cluster
        self._connection = connection
        self._states = RemoteTopicStates(METADATA_SECONDS)
        look_up = partial(_list_offsets, cluster)
        self.bounds = partial(bounds, look_up, is_committed=False)
        self.stable_bounds = partial(bounds, look_up, is_committed=True)
        self.offsets_for_time = partial(offsets_for_time, look_up)

    def names(self) -> list[str]:
        """Return the sorted names of all topics except Kafka's internal ones."""
        metadata = self._cluster.with_retries(self._cluster.metadata)
        return sorted(metadata.topics.keys() - set(INTERNAL_TOPICS))

    def get(self, name: str) -> TopicState:
        return self._describe(name, needs_settings=False)

    def settings(self, topic: TopicState) -> dict[str, Any]:
        return dict(_same(topic, self._describe(topic.name, needs_settings=True)).settings)

    def describe_settings(self, topic: TopicState) -> list[SettingInfo]:
        _same(topic, self._describe(topic.name, needs_settings=True))
        return describe_settings(self._cluster, self._connection, topic.name)

    def _describe(self, name: str, *, needs_settings: bool) -> TopicState:
        """Look up a topic. Unless it `needs_settings`, a user who may not see them gets the defaults."""
        try:
            description = self._cluster.request(f"topic {name!r}", "describe_topics", TopicCollection([name]))[name]
        except UnknownTopicError as error:
            raise UnknownTopicError(
                f"there is no topic {name!r} in {self._cluster.name}: check the name against store.topics(), or "
                f"create the topic with store.topic({name!r})"
            ) from error

        try:
            entries = self._cluster.configs(f"settings of topic {name!r}", ResourceType.TOPIC, name)
        except StorePermissionError:  # this user may still be allowed to read and write
            if needs_settings:
                raise
            entries = {}

        # This is the form of a topic in a store's catalog. `logs` says that the log ids are the partition numbers.
        value = {
            "id": topic_id_of(description),
            "created_ms": 0,
            "logs": [[0, len(description.partitions)]],
            "settings": known_settings("topic", {entry.name: entry.value for entry in entries.values()}),
        }
        return self._states.keep(TopicState(name, value, 0))

    def current(self, topic: TopicState) -> TopicState:
        return _same(topic, self.get(topic.name))

    def recent(self, topic: TopicState) -> TopicState:
        return self.current(topic) if self._states.is_old(topic) else topic

    def is_recent(self, topic: TopicState) -> bool:
        return not self._states.is_old(topic)

    def validate(self, settings: Mapping[str, Any]) -> None:
        if settings.get("key_index"):
            raise unsupported("key_index=", "use topic.items(), or keep the topic in a kafkalite store or server")
        for name in config.TOPIC_EXTENSIONS.intersection(settings):
            if settings[name] != SETTINGS["topic"][name].default:
                raise unsupported(f"{name}=", "keep the topic in a kafkalite store or server")

    def create(self, name: str, partitions: int | None, settings: Mapping[str, Any]) -> TopicState:
        """Create a topic, or return the one that another program has just created.

        As in a store it has one partition, and keeps its records forever, unless the caller says otherwise.
        """
        configs = _kafka_configs({"retention_ms": SETTINGS["topic"]["retention_ms"].default} | dict(settings))
        new = NewTopic(name, num_partitions=partitions or 1, replication_factor=-1, config=configs)
        try:
            self._cluster.request_once(f"creating topic {name!r}", "create_topics", [new])
        except KafkaliteError as error:
            if code_of(error) != KafkaError.TOPIC_ALREADY_EXISTS:
                raise
        return self._cluster.until(lambda: self.get(name), UnknownTopicError)

    def choose_partitions(self, topic: TopicState, partitions: int) -> None:
        """Do nothing: a cluster's topic has its partitions when it is created."""

    def alter(self, topic: TopicState, settings: Mapping[str, Any], partitions: int | None) -> None:
        """Change settings, and increase the partition count. Raises the same errors as an engine."""
        if partitions is not None:
            self._cluster.request_once(
                f"altering {topic.name!r}", "create_partitions", [NewPartitions(topic.name, partitions)]
            )
        if changes := _kafka_configs(settings):
            resource = config_changes(ResourceType.TOPIC, topic.name, changes)
            self._cluster.request_once(f"altering topic {topic.name!r}", "incremental_alter_configs", [resource])

        min_partitions = partitions or 0
        expected = config.normalized(settings)

        def is_altered() -> bool:
            current = self.current(topic)
            if current.partition_count < min_partitions:
                return False
            return all(current.settings[name] == value for name, value in expected.items())

        self._cluster.await_change(is_altered, f"the settings of topic {topic.name!r}")

    def delete(self, name: str) -> None:
        """Delete a topic; raises `UnknownTopicError`."""
        self._cluster.request_once(f"deleting topic {name!r}", "delete_topics", [name])
        self._cluster.await_change(lambda: name not in self.names(), f"topic {name!r}")

    def delete_records(self, topic: TopicState, before: Mapping[int, int]) -> None:
        """Remove the records before an offset, by partition."""
        offsets = [TopicPartition(topic.name, partition, offset) for partition, offset in before.items()]
        self._cluster.request(f"deleting records of topic {topic.name!r}", "delete_records", offsets)

    def delete_key(self, topic: TopicState, key: bytes) -> int:
        raise unsupported("delete_key()", "append a tombstone to a compacted topic, or use a kafkalite store or server")

    def read_bounds(
        self, topics: Sequence[TopicState], partitions: Sequence[int] | None = None, is_committed: bool = True
    ) -> ReadBounds:
        """Ask for one topic after the other: each partition's leader answers at its own time anyway."""
        look_up = self.stable_bounds if is_committed else self.bounds
        by_topic = {
            topic.name: look_up(topic, range(topic.partition_count) if partitions is None else partitions)
            for topic in topics
        }
        return ReadBounds(by_topic, 0)

    def settled_bounds(self, topic: TopicState) -> list[tuple[int, int]] | None:
        raise unsupported("projection()", "use a consumer group, or keep the topic in a kafkalite store or server")

    def ranges_before(
        self, topic: TopicState, starts: Mapping[int, int], timestamp_ms: int
    ) -> dict[int, list[tuple[int, int]]]:
        return {}  # Kafka finds only the first record at or after a time.

    def start_of_last(self, topic: TopicState, partition: int, end: int, max_bytes: int) -> int:
        return max(0, end - max(1, max_bytes // ESTIMATED_RECORD_BYTES))

    def replacement_ends(self, topic: TopicState, starts: Mapping[int, int]) -> dict[int, int]:
        return {}  # Kafka does not tell, but it never compacts the active segment

    def has_deletions(self, topic: TopicState, starts: Mapping[int, int], position: int) -> bool:
        return any(log_start > starts[number] for number, (log_start, _) in self.bounds(topic, list(starts)).items())

    def keys(self, topic: TopicState, prefix: bytes, start: bytes, ends: Sequence[int] = ()) -> KeyListPage:
        raise unsupported("keys()", "use topic.items(), or keep the topic in a kafkalite store or server")

    def scheduled(self, topic: TopicState, after: bytes) -> Sequence[tuple[bytes, bytes]]:
        return ()  # a cluster refuses delays

    def scheduled_count(self, topic: TopicState) -> int:
        return 0


def _list_offsets(
    cluster: KafkaCluster, topic: TopicState, partitions: Sequence[int], timestamp_ms: int, is_committed: bool
) -> dict[int, int]:
    """Return each partition's offset for a timestamp, `EARLIEST` or `LATEST`; `NO_RECORD` if no record is that late.

    With `is_committed`, a partition ends at its last stable offset.
    """
    ends = {LATEST: OffsetSpec.latest(), EARLIEST: OffsetSpec.earliest()}
    spec = ends[timestamp_ms] if timestamp_ms in ends else OffsetSpec.for_timestamp(timestamp_ms)
    isolation = IsolationLevel.READ_COMMITTED if is_committed else IsolationLevel.READ_UNCOMMITTED
    request = {TopicPartition(topic.name, number): spec for number in partitions}
    if not request:
        return {}
    what = f"offsets of topic {topic.name!r}"

    def look_up(seconds: float) -> dict[int, int]:
        results = cluster.request_once(
            what, "list_offsets", request, isolation_level=isolation, request_timeout=seconds
        )
        # When the leader changes, the library returns the offset -1001 without an error.
        if any(result.offset < NO_RECORD for result in results.values()):
            raise KafkaTimeoutError(f"{cluster.name}: {what}: a partition has no leader")
        return {topic_partition.partition: result.offset for topic_partition, result in results.items()}

    try:
        return cluster.with_retries(look_up)
    except UnknownPartitionError:  # librdkafka's cached metadata may predate partitions that were added
        cluster.request(what, "describe_topics", TopicCollection([topic.name]))
        return cluster.with_retries(look_up)


def _same(topic: TopicState, current: TopicState) -> TopicState:
    """Return the state that was just looked up. Raise `UnknownTopicError` if another topic has taken the name."""
    if current.topic_id != topic.topic_id:
        raise UnknownTopicError(f"topic {topic.name!r} was deleted and created again: get it again with store.topic()")
    return current


def _kafka_configs(settings: Mapping[str, Any]) -> dict[str, str]:
    """Convert topic settings to Kafka's names and values."""
    names = [name for name in settings if name not in config.TOPIC_EXTENSIONS]
    return {name.replace("_", "."): config.kafka_text(name, settings[name]) for name in names}


def known_settings(scope: config.Scope, entries: Mapping[str, str | None]) -> dict[str, Any]:
    """Return the cluster's settings that a store also has, including values that a store would refuse."""
    settings: dict[str, Any] = {}
    for name, row in SETTINGS[scope].items():
        text = entries.get(name.replace("_", "."))
        if text is None:
            continue
        try:
            settings[name] = row.check(text)
        except ConfigError:
            if row.type is bool:
                settings[name] = text == "true"
            elif row.type is int:
                settings[name] = int(text)
            else:
                settings[name] = text
    return settings
