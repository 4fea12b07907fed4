"""A classic group and embedded members, across restarts of the server. The differential suite has Kafka's cases."""

import itertools
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError, GroupNotEmptyError
from kafkalite.formats.codec.consumer_protocol import ConsumerProtocolAssignment
from kafkalite.local.groups.group_log import Committed
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.error_code import RefusalError
from kafkalite.network.server.groups.classic_events import (
    AssignmentProtocol,
    ClassicHeartbeat,
    ClassicJoin,
    ClassicSync,
)
from kafkalite.network.server.groups.classic_groups import ClassicGroups, new_member_id
from kafkalite.network.server.groups.consumer_groups import ConsumerGroups
from kafkalite.network.server.groups.coordinator import GroupsByProtocol
from kafkalite.network.server.groups.migration import Migration
from tests.kit.manual_clock import ManualClock
from tests.unit.local.groups.kit import filled
from tests.unit.network.server.groups.kit import serving

SESSION_MS = 10_000
TOPIC = b"\0\0\0\1\0\1t"
NULL = b"\xff" * 4
numbers = itertools.count(1)


def listed(partitions: set[int]) -> bytes:
    return TOPIC + b"".join(number.to_bytes(4) for number in (len(partitions), *sorted(partitions)))


class Server:
    """The groups of a server."""

    def __init__(self, store: kafkalite.Store) -> None:
        self._engine = engine_of(store)
        self.start()

    def start(self) -> None:
        self.groups = GroupsByProtocol(ClassicGroups(self._engine), ConsumerGroups(self._engine, 45_000))
        self.migration = Migration(self._engine, *self.groups)
        self.migration.resume()

    def restart(self) -> None:
        self.groups.consumer.close()
        self.start()

    def ask(self, event: Any) -> Any:
        return {answer.request: answer for answer in self.migration.step("g", event)}.get(event.request)


class Member:
    """A cooperative member with the classic protocol. As the leader, it assigns itself `leads_with`."""

    def __init__(self, server: Server, user_data: bytes = NULL) -> None:
        self._server = server
        self._user_data = user_data
        self.member_id = ""
        self.generation = -1
        self.partitions: set[int] = set()
        self.leads_with = {0, 1}
        self.rejoin()

    def rejoin(self) -> None:
        protocols = (AssignmentProtocol("sticky", b"\0\1" + TOPIC + NULL + listed(self.partitions)),)
        event = ClassicJoin(
            next(numbers), self.member_id, new_member_id("c"), "consumer", protocols, SESSION_MS, must_know_id=False
        )
        joined = self._server.ask(event)
        self.member_id = joined.member_id
        self.generation = joined.generation
        assignments = {self.member_id: b"\0\1" + listed(self.leads_with) + self._user_data} if joined.members else {}
        synced = self._server.ask(ClassicSync(next(numbers), self.member_id, self.generation, assignments))
        self.partitions = {*ConsumerProtocolAssignment.read(synced.assignment).partitions.get("t", ())}

    def beat(self) -> int:
        try:
            return int(self._server.ask(ClassicHeartbeat(next(numbers), self.member_id, self.generation)).code)
        except RefusalError as error:
            return error.kafka_code

    def commit(self, partition: int, offset: int) -> ErrorCode:
        groups = self._server.groups
        sender = (self.member_id, self.generation)
        groups.check_commit("g", *sender, is_old=True)
        offsets = {TopicPartition("t", partition): Committed(offset)}
        (code,) = groups.of("g", self.member_id).commit("g", offsets, *sender).values()
        return code


@pytest.fixture
def clock() -> Iterator[ManualClock]:
    manual = ManualClock()
    with manual.installed():
        yield manual


@pytest.fixture
def store(clock: ManualClock, open_store: Callable[..., kafkalite.Store], tmp_path: Path) -> kafkalite.Store:
    opened = open_store(tmp_path / "s.klite")
    filled(opened, 3, partitions=2)
    return opened


@pytest.fixture
def server(store: kafkalite.Store) -> Iterator[Server]:
    with serving(store):
        new_server = Server(store)
        yield new_server
        new_server.groups.consumer.close()


def read(group: kafkalite.ConsumerGroup[Any, Any]) -> list[tuple[int, int]]:
    return sorted((record.partition, record.offset) for record in group.records(until="end"))


def test_an_embedded_member_gets_only_what_a_classic_member_has_released(
    store: kafkalite.Store, server: Server
) -> None:
    classic = Member(server)
    with store.consumer_group("g", ["t"]) as group:
        records = group.poll(timeout=2)
        assert records == []
        assert group.assignment == []
        commit_code = classic.commit(1, 1)
        assert commit_code is ErrorCode.NONE, "the server has not noticed the new member"
        heartbeat_code = classic.beat()
        assert heartbeat_code == ErrorCode.REBALANCE_IN_PROGRESS

        # The classic member loses partition 1, but has not released it until it joins again.
        classic.rejoin()
        assert classic.partitions == {0}
        records = group.poll(timeout=0)
        assert records == []
        commit_code = classic.commit(1, 2)
        assert commit_code is ErrorCode.NONE

        classic.rejoin()
        heartbeat_code = classic.beat()
        assert heartbeat_code == ErrorCode.NONE
        delivered = read(group)
        assert delivered == [(1, 2)]
        commit_code = classic.commit(1, 0)
        assert commit_code is ErrorCode.ILLEGAL_GENERATION

    # The embedded member has left.
    heartbeat_code = classic.beat()
    assert heartbeat_code == ErrorCode.REBALANCE_IN_PROGRESS
    assert store.admin.groups()[0].type == "Classic"

    server.restart()
    heartbeat_code = classic.beat()
    assert heartbeat_code == ErrorCode.REBALANCE_IN_PROGRESS, "otherwise the other partition would stay unread"

    classic.rejoin()
    heartbeat_code = classic.beat()
    assert heartbeat_code == ErrorCode.NONE
    assert classic.partitions == {0, 1}


def test_a_partition_that_is_being_revoked_keeps_its_owner_in_an_upgrade(
    store: kafkalite.Store, server: Server
) -> None:
    classic = Member(server)
    classic.leads_with = {0}
    classic.rejoin()
    with store.consumer_group("g", ["t"]) as group:
        classic.beat()
        assert group.poll(timeout=2) == []
        assert classic.commit(1, 2) is ErrorCode.NONE
        classic.rejoin()
        assert read(group) == [(1, 2)]


def test_a_classic_member_that_has_died_does_not_block_an_embedded_one(
    store: kafkalite.Store, server: Server, clock: ManualClock
) -> None:
    classic = Member(server)
    with store.consumer_group("g", ["t"]) as group:
        clock.advance(SESSION_MS / 1000 + 1)
        server.migration.tick()
        server.groups.consumer.tick(may_be_late=False)
        assert len(read(group)) == 6
        assert classic.beat() == ErrorCode.UNKNOWN_MEMBER_ID
        assert classic.commit(0, 0) == ErrorCode.UNKNOWN_MEMBER_ID


def test_an_embedded_member_that_leaves_unnoticed_changes_nothing(store: kafkalite.Store, server: Server) -> None:
    classic = Member(server)
    for _ in range(2):
        with store.consumer_group("g", ["t"]) as group:
            assert group.poll(timeout=0) == []
    with pytest.raises(GroupNotEmptyError):
        store.admin.delete_group("g")
    assert classic.beat() == ErrorCode.REBALANCE_IN_PROGRESS
    classic.rejoin()
    assert classic.partitions == {0, 1}
    assert store.admin.groups()[0].type == "Classic"


def test_a_classic_member_of_a_consumer_group_outlasts_the_server(store: kafkalite.Store, server: Server) -> None:
    with store.consumer_group("g", ["t"]) as group:
        classic = Member(server)
        group.poll(timeout=0)
        classic.rejoin()
        (partition,) = classic.partitions
        server.restart()
        assert classic.commit(partition, 1) == ErrorCode.NONE
        assert classic.beat() == ErrorCode.REBALANCE_IN_PROGRESS
        classic.rejoin()
        assert classic.partitions == {partition}
        assert classic.beat() == ErrorCode.NONE


def test_classic_members_that_were_replaced_without_a_server_block_no_member(store: kafkalite.Store) -> None:
    with serving(store):
        server = Server(store)
        classic = Member(server)
    with store.consumer_group("g", ["t"]) as group:
        group.poll(timeout=0)
    with serving(store):
        server.restart()
        server.migration.tick()
        with store.consumer_group("g", ["t"]) as group:
            assert len(group.assignment) == 2
            assert classic.beat() == ErrorCode.UNKNOWN_MEMBER_ID


def test_an_assignor_with_data_of_its_own_keeps_its_group(store: kafkalite.Store, server: Server) -> None:
    classic = Member(server, user_data=b"\0\0\0\1x")
    with pytest.raises(ConfigError, match="assignor 'sticky' sends them data"), store.consumer_group("g", ["t"]):
        pass
    assert classic.beat() == ErrorCode.NONE
