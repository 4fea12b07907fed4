"""Topics and administration on a kafkalite server: the extension APIs, and Kafka's own where those are enough."""

import contextlib
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from kafkalite.common.topic_state import TopicState
from kafkalite.config import describe_topic
from kafkalite.errors import StorePermissionError, UnsupportedError
from kafkalite.formats.schemas.apis.consumer_group_heartbeat import (
    CONSUMER_GROUP_HEARTBEAT,
    ConsumerGroupHeartbeatRequest,
)
from kafkalite.model import Acl, BrokerInfo, GroupInfo, SettingInfo, TopicPartition
from kafkalite.remote import extensions
from kafkalite.remote.access import ServerAccess
from kafkalite.remote.admin import KafkaAdmin
from kafkalite.remote.connection import Connection
from kafkalite.remote.offsets import EARLIEST, LATEST, NO_RECORD, list_offsets
from kafkalite.remote.topics import KafkaTopics, TopicStates
from kafkalite.stats import PartitionStats, Stats
from kafkalite.system import clock
from kafkalite.system.clock import Deadline

METADATA_SECONDS: Final = 5.0
"""The age at which a producer looks up a topic again. The server refuses keys that an old state has routed wrongly."""
LEAVE_EPOCH: Final = -1
LEAVE_SECONDS: Final = 1.0


class ServerTopics:
    """The `Topics` of a kafkalite server."""

    def __init__(self, connection: Connection, kafka: KafkaTopics) -> None:
        self._connection = connection
        self._states = TopicStates(METADATA_SECONDS)
        self._kafka = kafka

    def names(self) -> list[str]:
        try:
            return extensions.topic_names(self._connection)
        except UnsupportedError:  # an older server
            return self._kafka.names()

    def get(self, name: str) -> TopicState:
        return self._states.keep(extensions.topic(self._connection, name))

    def current(self, topic: TopicState) -> TopicState:
        extensions.refresh(self._connection, topic).epoch = int(clock.monotonic())
        return topic

    def recent(self, topic: TopicState) -> TopicState:
        return self.current(topic) if self._states.is_old(topic) else topic

    def settings(self, topic: TopicState) -> dict[str, Any]:
        return dict(extensions.refresh(self._connection, topic, all_settings=True).settings)

    def describe_settings(self, topic: TopicState) -> list[SettingInfo]:
        return describe_topic(extensions.refresh(self._connection, topic, all_settings=True).overrides)

    def validate(self, settings: Mapping[str, Any]) -> None:
        """The server supports every setting."""

    def create(self, name: str, partitions: int | None, settings: Mapping[str, Any]) -> TopicState:
        return self._states.keep(extensions.create_topic(self._connection, name, partitions, settings))

    def choose_partitions(self, topic: TopicState, partitions: int) -> None:
        if topic.is_unchosen:
            extensions.choose_partitions(self._connection, topic, partitions)

    def alter(self, topic: TopicState, settings: Mapping[str, Any], partitions: int | None) -> None:
        extensions.alter_topic(self._connection, topic, settings, partitions)

    def delete(self, name: str) -> None:
        self._kafka.delete(name)

    def delete_records(self, topic: TopicState, before: Mapping[int, int]) -> None:
        self._kafka.delete_records(topic, before)

    def bounds(self, topic: TopicState, partitions: Sequence[int]) -> Mapping[int, tuple[int, int]]:
        return self._bounds(topic, partitions, is_committed=False)

    def stable_bounds(self, topic: TopicState, partitions: Sequence[int]) -> Mapping[int, tuple[int, int]]:
        return self._bounds(topic, partitions, is_committed=True)

    def _bounds(
        self, topic: TopicState, partitions: Sequence[int], *, is_committed: bool
    ) -> dict[int, tuple[int, int]]:
        ends = list_offsets(self._connection, topic.name, partitions, LATEST, is_committed=is_committed)
        starts = list_offsets(self._connection, topic.name, partitions, EARLIEST)
        return {number: (starts[number], max(starts[number], ends[number])) for number in partitions}

    def offsets_for_time(self, topic: TopicState, partitions: Sequence[int], timestamp_ms: int) -> dict[int, int]:
        ends = list_offsets(self._connection, topic.name, partitions, LATEST)
        found = list_offsets(self._connection, topic.name, partitions, max(0, timestamp_ms))
        return {number: ends[number] if offset == NO_RECORD else offset for number, offset in found.items()}

    def scheduled(self, topic: TopicState, after: bytes) -> Sequence[tuple[bytes, bytes]]:
        return extensions.scheduled(self._connection, topic, after)

    def scheduled_count(self, topic: TopicState) -> int:
        return extensions.scheduled_count(self._connection, topic)


class ServerAdmin:
    """The `Admin` of a kafkalite server."""

    def __init__(self, connection: Connection, kafka: KafkaAdmin) -> None:
        self._connection = connection
        self._kafka = kafka
        self._settings: dict[str, Any] | None = None

    def cluster_id(self) -> str:
        return self._kafka.cluster_id()

    def settings(self, *, may_block: bool = True) -> dict[str, Any]:
        if may_block:
            self._settings = extensions.store_settings(self._connection)
        if self._settings is None:
            raise StorePermissionError(
                "this user may not see the store's settings: allow DESCRIBE_CONFIGS on the CLUSTER"
            )
        return dict(self._settings)

    def alter(self, settings: Mapping[str, Any]) -> None:
        extensions.alter_store(self._connection, settings)
        self._settings = self._settings and self._settings | dict(settings)

    def flush(self, timeout: float | None) -> None:
        extensions.flush(self._connection, timeout)

    def ping(self) -> None:
        self._kafka.ping()

    def stats(self) -> Stats:
        return extensions.stats(self._connection)

    def brokers(self) -> list[BrokerInfo]:
        return extensions.brokers(self._connection) or self._kafka.brokers()

    def partition_stats(self, names: Sequence[str]) -> list[PartitionStats]:
        return extensions.partition_stats(self._connection, names)

    def remote_access(self) -> ServerAccess:
        return ServerAccess(self._connection)

    # Groups

    def groups(self, group_ids: Sequence[str]) -> list[GroupInfo]:
        return extensions.groups(self._connection, group_ids)

    def alter_offsets(self, group_id: str, offsets: Mapping[TopicPartition, int]) -> None:
        extensions.alter_offsets(self._connection, group_id, offsets)

    def group_settings(self, group_id: str) -> dict[str, Any]:
        return self._kafka.group_settings(group_id)

    def alter_group(self, group_id: str, changes: Mapping[str, Any]) -> None:
        self._kafka.alter_group(group_id, changes)

    def delete_group(self, group_id: str) -> None:
        extensions.delete_group(self._connection, group_id)

    def renew_members(self, member_ids: Collection[str]) -> None:
        self._kafka.renew_members(member_ids)

    def remove_dead_members(self, group_id: str, member_ids: Collection[str]) -> None:
        """Send the last heartbeat for each member. If that fails, its session times out."""
        deadline = Deadline(LEAVE_SECONDS)
        for member_id in member_ids:
            request = ConsumerGroupHeartbeatRequest(group_id=group_id, member_id=member_id, member_epoch=LEAVE_EPOCH)
            with contextlib.suppress(OSError), self._connection.link(deadline) as link:
                link.call(CONSUMER_GROUP_HEARTBEAT, request, deadline)

    # Users and ACLs

    def users(self) -> list[str]:
        return self._kafka.users()

    def add_user(self, name: str, password: str) -> None:
        self._kafka.add_user(name, password)

    def delete_user(self, name: str) -> None:
        self._kafka.delete_user(name)

    def acls(self) -> list[Acl]:
        return self._kafka.acls()

    def add_acls(self, acls: Sequence[Acl]) -> None:
        self._kafka.add_acls(acls)

    def delete_acls(self, acls: Sequence[Acl]) -> None:
        self._kafka.delete_acls(acls)

    def clear_acls(self) -> None:
        extensions.clear_acls(self._connection)
