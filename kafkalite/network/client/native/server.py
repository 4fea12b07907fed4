"""Topics and administration on a kafkalite server: the extension APIs, and Kafka's own where those are enough.

A method of `Topics` or `Admin` that is not implemented here is sent to the server as it is (`extensions.call`).
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import batched
from typing import Any, Final

from kafkalite.backend.protocols import Admin, KeyListPage, ReadBounds, Topics
from kafkalite.backend.scheduled import Row, check_row
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import KafkaliteError, StorePermissionError, UnsupportedError
from kafkalite.formats.shapes import require
from kafkalite.model import GroupInfo
from kafkalite.network.client.connection import DEFAULT_TIMEOUT, ClusterConnection
from kafkalite.network.client.dead_members import JOINING, LEAVE_SECONDS, leave_group
from kafkalite.network.client.kafka.admin import KafkaAdmin
from kafkalite.network.client.kafka.topics import RemoteTopicStates
from kafkalite.network.client.native import extensions
from kafkalite.network.client.native.access import ServerAccess
from kafkalite.network.client.offsets import bounds, list_offsets, offsets_for_time
from kafkalite.network.protocol.apis.admin import MAX_ITEMS
from kafkalite.reports import CompactReport
from kafkalite.runtime import interrupts
from kafkalite.stats import PartitionStats
from kafkalite.system import clock
from kafkalite.system.clock import Deadline

METADATA_SECONDS: Final = 5.0
"""The age at which a producer looks up a topic again. The server refuses keys that an old state has routed wrongly."""
MAX_CHANGE_SECONDS: Final = 24 * 3600.0
"""How long the server may work on a change that reads a whole topic."""
MIN_SKIPPED_OFFSETS: Final = 10_000
"""Each range of a read needs a new consumer, which costs about as much as fetching this many records."""


def _forwarded(method: Callable[..., Any], connection: ClusterConnection) -> Callable[..., Any]:
    return lambda *arguments, **keywords: extensions.call(connection, method, *arguments, keywords=keywords)


def _joined(ranges: Sequence[tuple[int, int]]) -> list[tuple[int, int]]:
    """Join ascending ranges of offsets that are less than `MIN_SKIPPED_OFFSETS` apart."""
    joined: list[tuple[int, int]] = []
    for start, end in ranges:
        if joined and start - joined[-1][1] < MIN_SKIPPED_OFFSETS:
            joined[-1] = (joined[-1][0], end)
        else:
            joined.append((start, end))
    return joined


class ServerTopics:
    """The `Topics` of a kafkalite server."""

    def __init__(self, connection: ClusterConnection) -> None:
        self._connection = connection
        self._states = RemoteTopicStates(METADATA_SECONDS)
        look_up = partial(list_offsets, connection)
        self.bounds = partial(bounds, look_up, is_committed=False)
        self.stable_bounds = partial(bounds, look_up, is_committed=True)
        self.offsets_for_time = partial(offsets_for_time, look_up)

    def __getattr__(self, name: str) -> Callable[..., Any]:
        return _forwarded(getattr(Topics, name), self._connection)

    def get(self, name: str) -> TopicState:
        return self._states.keep(extensions.call(self._connection, Topics.get, name))

    def current(self, topic: TopicState) -> TopicState:
        refreshed = extensions.refresh(self._connection, topic)
        refreshed.catalog_version = int(clock.monotonic())  # For a remote topic, the time of its last refresh.
        return topic

    def recent(self, topic: TopicState) -> TopicState:
        return self.current(topic) if self._states.is_old(topic) else topic

    def is_recent(self, topic: TopicState) -> bool:
        return not self._states.is_old(topic)

    def settings(self, topic: TopicState) -> dict[str, Any]:
        return extensions.known_settings("topic", extensions.call(self._connection, Topics.settings, topic))

    def validate(self, settings: Mapping[str, Any]) -> None:
        """The server supports every setting."""

    def create(self, name: str, partitions: int | None, settings: Mapping[str, Any]) -> TopicState:
        return self._states.keep(extensions.call(self._connection, Topics.create, name, partitions, settings))

    def choose_partitions(self, topic: TopicState, partitions: int) -> None:
        if topic.is_unchosen:
            extensions.call(self._connection, Topics.choose_partitions, topic, partitions)

    def alter(self, topic: TopicState, settings: Mapping[str, Any], partitions: int | None) -> None:
        silence = MAX_CHANGE_SECONDS if settings.get("key_index") else None
        extensions.call(self._connection, Topics.alter, topic, settings, partitions, silence=silence)

    def read_bounds(
        self, topics: Sequence[TopicState], partitions: Sequence[int] | None = None, is_committed: bool = True
    ) -> ReadBounds:
        """Ask in one request, unless there are more than `MAX_ITEMS` topics."""
        requested = partitions if partitions is not None and len(partitions) <= MAX_ITEMS else None
        pages = [
            extensions.call(self._connection, Topics.read_bounds, page, requested, is_committed)
            for page in batched(topics, MAX_ITEMS, strict=False)
        ]
        found = {name: topic_bounds for page in pages for name, topic_bounds in page.by_topic.items()}

        by_topic = {}
        for topic in topics:
            topic_bounds = found.get(topic.name, {})
            if partitions is None and len(topic_bounds) != topic.partition_count:
                self.current(topic)
            numbers = range(len(topic_bounds)) if partitions is None else partitions
            with extensions.validating(self._connection):
                require("partitions", partitions is not None or 0 < len(numbers) <= topic.partition_count)
                by_topic[topic.name] = {number: topic_bounds[number] for number in numbers}
        return ReadBounds(by_topic, min((page.position for page in pages), default=0))

    def ranges_before(
        self, topic: TopicState, starts: Mapping[int, int], timestamp_ms: int
    ) -> dict[int, list[tuple[int, int]]]:
        ranges: dict[int, list[tuple[int, int]]] = {}
        with suppress(UnsupportedError):  # An older server does not know, so its partitions are scanned.
            for page in batched(starts.items(), MAX_ITEMS, strict=False):
                ranges |= extensions.call(self._connection, Topics.ranges_before, topic, dict(page), timestamp_ms)
        return {partition: _joined(found) for partition, found in ranges.items()}

    def replacement_ends(self, topic: TopicState, starts: Mapping[int, int]) -> dict[int, int]:
        ends: dict[int, int] = {}
        partitions = list(starts.items())
        for first in range(0, len(partitions), MAX_ITEMS):
            page = dict(partitions[first : first + MAX_ITEMS])
            ends |= extensions.call(self._connection, Topics.replacement_ends, topic, page)
        return ends

    def has_deletions(self, topic: TopicState, starts: Mapping[int, int], position: int) -> bool:
        pages = map(dict, batched(starts.items(), MAX_ITEMS, strict=False))
        return any(extensions.call(self._connection, Topics.has_deletions, topic, page, position) for page in pages)

    def keys(self, topic: TopicState, prefix: bytes, start: bytes, ends: Sequence[int] = ()) -> KeyListPage:
        # A request has room for the ends of `MAX_ITEMS` partitions. Any others are listed as they are now.
        keywords = {"ends": ends[:MAX_ITEMS]} if ends else None
        page = extensions.call(self._connection, Topics.keys, topic, prefix, start, keywords=keywords)
        with extensions.validating(self._connection):
            require("order of the pages of keys", page.next_start is None or page.next_start > start)
            require("end offsets", bool(start or page.ends))
            require("log start offsets", len(page.starts) == len(page.ends))
        return page

    def scheduled(self, topic: TopicState, after: bytes) -> Sequence[Row]:
        rows = extensions.call(self._connection, Topics.scheduled, topic, after)
        with extensions.validating(self._connection):
            for key, value in rows:
                check_row(key, value)
                require("order of scheduled records", key > after)
        return rows


class ServerAdmin:
    """The `Admin` of a kafkalite server."""

    def __init__(self, connection: ClusterConnection, kafka: KafkaAdmin) -> None:
        self._connection = connection
        self._settings: dict[str, Any] | None = None
        # Kafka's own APIs are enough for these methods.
        self.cluster_id = kafka.cluster_id
        self.ping = kafka.ping
        self.group_settings = kafka.group_settings
        self.alter_group = kafka.alter_group
        self.renew_members = kafka.renew_members
        self.users = kafka.users
        self.add_user = kafka.add_user
        self.delete_user = kafka.delete_user
        self.acls = kafka.acls
        self.add_acls = kafka.add_acls
        self.delete_acls = kafka.delete_acls

    def __getattr__(self, name: str) -> Callable[..., Any]:
        return _forwarded(getattr(Admin, name), self._connection)

    def settings(self, *, may_block: bool = True) -> dict[str, Any]:
        if may_block:
            self._settings = extensions.known_settings("store", extensions.call(self._connection, Admin.settings))
        if self._settings is None:
            raise StorePermissionError(
                "this user may not see the store's settings: allow DESCRIBE_CONFIGS on the CLUSTER"
            )
        return dict(self._settings)

    def alter(self, settings: Mapping[str, Any]) -> None:
        extensions.call(self._connection, Admin.alter, settings)
        self._connection.leader = None  # its limits may have changed
        known = self._settings
        if known:
            self._settings = known | dict(settings)

    def flush(self, timeout: float | None) -> None:
        extensions.call(self._connection, Admin.flush, None, timeout=timeout)

    def compact(self, purge: bool) -> CompactReport:
        report = extensions.call(self._connection, Admin.compact, purge, silence=MAX_CHANGE_SECONDS)
        return report._replace(problems=tuple(report.problems), notes=tuple(report.notes))

    def partition_stats(self, names: Sequence[str]) -> list[PartitionStats]:
        return extensions.call(self._connection, Admin.partition_stats, names, silence=DEFAULT_TIMEOUT)

    def remote_access(self) -> ServerAccess:
        return ServerAccess(self._connection)

    # Groups

    def groups(self, group_ids: Sequence[str]) -> list[GroupInfo]:
        groups = {group.group_id: group for group in extensions.call(self._connection, Admin.groups, group_ids)}
        with extensions.validating(self._connection):
            return [groups[group_id] for group_id in group_ids or groups]  # the server describes each group once

    def remove_dead_members(self, group_id: str, member_ids: Collection[str]) -> None:
        """Leave the group for each member. If that fails, its session times out."""
        joined_ids = set(member_ids) - {JOINING}
        if not joined_ids:
            return

        # The leader coordinates every group.
        deadline = Deadline(LEAVE_SECONDS)
        with interrupts.suppress(OSError, KafkaliteError), self._connection.link(deadline) as link:
            leave_group(link, group_id, joined_ids, deadline, offers_consumer_protocol=True)
