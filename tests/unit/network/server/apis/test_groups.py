"""The group APIs: a member's lifecycle, offsets shared with embedded members, and what administrators see."""

import importlib
from typing import Any

import pytest

import kafkalite
from kafkalite.formats.codec.consumer_protocol import ConsumerProtocolAssignment
from kafkalite.local.groups import admin
from kafkalite.mirror.group_offsets import GroupOffsetSync
from kafkalite.mirror.omissions import Omissions
from kafkalite.network.protocol.apis.delete_groups import DELETE_GROUPS, DeleteGroupsRequest
from kafkalite.network.protocol.apis.describe_groups import DESCRIBE_GROUPS, DescribeGroupsRequest
from kafkalite.network.protocol.apis.heartbeat import HEARTBEAT, HeartbeatRequest
from kafkalite.network.protocol.apis.join_group import JOIN_GROUP
from kafkalite.network.protocol.apis.leave_group import LEAVE_GROUP, LeaveGroupRequest, MemberIdentity
from kafkalite.network.protocol.apis.list_groups import LIST_GROUPS, ListGroupsRequest
from kafkalite.network.protocol.apis.offset_commit import (
    OFFSET_COMMIT,
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from kafkalite.network.protocol.apis.offset_delete import (
    OFFSET_DELETE,
    OffsetDeleteRequest,
    OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic,
)
from kafkalite.network.protocol.apis.offset_fetch import (
    OFFSET_FETCH,
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
)
from kafkalite.network.protocol.apis.sync_group import SYNC_GROUP
from kafkalite.network.server.server import Server
from tests.kit.wire_client import WireClient
from tests.unit.network.server.apis.groups_kit import join, join_request, sync

INVALID = ""
"""No group id."""


def commit(
    client: WireClient, *offsets: int, member: Any = None, topic: str = "orders", group_id: str = "g"
) -> list[int]:
    partitions = [
        OffsetCommitRequestPartition(partition_index=number, committed_offset=offset, committed_metadata="m")
        for number, offset in enumerate(offsets)
    ]
    who = {"member_id": "", "generation_id_or_member_epoch": -1}
    if member is not None:
        who = {"member_id": member.member_id, "generation_id_or_member_epoch": member.generation_id}
    request = OffsetCommitRequest(
        group_id=group_id, topics=[OffsetCommitRequestTopic(name=topic, partitions=partitions)], **who
    )
    (topic_result,) = client.call(OFFSET_COMMIT, request, 9).topics
    return [partition.error_code for partition in topic_result.partitions]


def committed(
    client: WireClient, *partitions: int, version: int = 9, group_id: str = "g"
) -> list[tuple[int, str | None]]:
    topics = [OffsetFetchRequestTopic(name="orders", partition_indexes=partitions)] if partitions else None
    request = OffsetFetchRequest(
        group_id=group_id, topics=topics, groups=[OffsetFetchRequestGroup(group_id=group_id, topics=topics)]
    )
    response = client.call(OFFSET_FETCH, request, version)
    response = response.groups[0] if version >= 8 else response
    assert response.error_code == 0
    return [
        (partition.committed_offset, partition.metadata) for topic in response.topics for partition in topic.partitions
    ]


@pytest.mark.parametrize("newest", [False, True], ids=["oldest", "newest"])
def test_a_member_joins_works_and_leaves(client: WireClient, store: kafkalite.Store, newest: bool) -> None:
    store.topic("orders", partitions=2)

    def version(api: Any) -> int:
        return api.last if newest else api.first

    joined = join(client, version(JOIN_GROUP))
    assert [(member.member_id, member.metadata) for member in joined.members] == [(joined.member_id, b"meta")]
    assert sync(client, joined, b"all", version(SYNC_GROUP)).assignment == b"all"
    beat = HeartbeatRequest(group_id="g", generation_id=joined.generation_id, member_id=joined.member_id)
    assert client.call(HEARTBEAT, beat, version(HEARTBEAT)).error_code == 0
    assert commit(client, 0, 1) == [25, 25]
    assert commit(client, 0, 1, member=joined) == [0, 0]
    leaving = LeaveGroupRequest(
        group_id="g", member_id=joined.member_id, members=[MemberIdentity(member_id=joined.member_id)]
    )
    left = client.call(LEAVE_GROUP, leaving, version(LEAVE_GROUP))
    assert left.error_code == 0
    assert [member.error_code for member in left.members] == ([0] if newest else [])
    assert client.call(HEARTBEAT, beat, version(HEARTBEAT)).error_code == 25


def test_a_second_member_makes_the_first_one_join_again(
    client: WireClient, server: Server, store: kafkalite.Store
) -> None:
    first = join(client)
    sync(client, first, b"all")
    with WireClient(server.host, server.port) as other:
        second_id = other.call(JOIN_GROUP, join_request()).member_id
        other.send(JOIN_GROUP, join_request(second_id))
        beat = HeartbeatRequest(group_id="g", generation_id=first.generation_id, member_id=first.member_id)
        while client.call(HEARTBEAT, beat).error_code != 27:
            pass
        again = client.call(JOIN_GROUP, join_request(first.member_id))
        joined = other.receive(JOIN_GROUP)
    assert again.generation_id == first.generation_id + 1
    assert joined.generation_id == again.generation_id
    assert len(again.members) == 2


def test_clients_and_embedded_members_share_offsets(client: WireClient, store: kafkalite.Store) -> None:
    topic = store.topic("orders", partitions=2)
    topic.append_many([b"a", b"b", b"c"], partition=0)
    assert commit(client, 2) == [0]
    with store.consumer_group("g", ["orders"]) as group:
        assert [record.value for record in group.records(until="end")] == [b"c"]
        assert commit(client, 0) == [25]  # the group has members now
    assert committed(client, 0, 1) == [(3, ""), (0, "")]
    assert committed(client) == [(3, ""), (0, "")]
    assert committed(client, 0, 9) == [(3, ""), (-1, "")]
    assert committed(client, 0, version=1) == [(3, "")]


def test_offset_commit_errors(client: WireClient, store: kafkalite.Store) -> None:
    store.topic("orders")
    assert commit(client, 0, 0) == [0, 3]
    assert commit(client, 0, topic="missing") == [3]
    assert commit(client, 0, group_id="a\0b") == [24]
    assert client.call(JOIN_GROUP, join_request(group_id=INVALID)).error_code == 24


def test_offsets_of_the_empty_group_id_break_no_listing(client: WireClient, store: kafkalite.Store) -> None:
    store.topic("orders").append(b"a")
    assert commit(client, 1, group_id="") == [0]
    host, port = client.socket.getpeername()[:2]
    with kafkalite.connect(f"kafka://{host}:{port}") as remote:
        for opened in (store, remote):
            assert [(group.group_id, group.partitions[0].committed) for group in opened.admin.groups()] == [("", 1)]
        assert GroupOffsetSync(store, remote, {}, Omissions(), lambda: None).committed() == {}


def test_administrators_see_all_groups(client: WireClient, store: kafkalite.Store) -> None:
    store.topic("orders").append(b"a")
    joined = join(client)
    sync(client, joined, b"all")
    with store.consumer_group("embedded", ["orders"]) as group:
        group.poll()
        listed = client.call(LIST_GROUPS, ListGroupsRequest()).groups
        assert [(listing.group_id, listing.group_state, listing.group_type) for listing in listed] == [
            ("embedded", "Stable", "consumer"), ("g", "Stable", "classic"),
        ]  # fmt: skip
        assert len(client.call(LIST_GROUPS, ListGroupsRequest(types_filter=["classic"])).groups) == 1
        assert client.call(LIST_GROUPS, ListGroupsRequest(states_filter=["Empty"])).groups == ()
        groups = ["embedded", "g", "missing"]
        embedded, classic, missing = client.call(DESCRIBE_GROUPS, DescribeGroupsRequest(groups=groups)).groups
        assert client.call(DESCRIBE_GROUPS, DescribeGroupsRequest(groups=["missing"]), 5).groups[0].error_code == 0
    assert ConsumerProtocolAssignment.read(embedded.members[0].member_assignment).partitions == {"orders": (0,)}
    assert classic.members[0].member_id == joined.member_id
    assert classic.members[0].member_assignment == b"all"
    assert missing.error_code == 69
    assert missing.group_state == "Dead"


def test_groups_and_their_offsets_are_deleted_when_they_are_empty(client: WireClient, store: kafkalite.Store) -> None:
    store.topic("orders", partitions=2)
    commit(client, 1, 2, group_id="empty")
    sync(client, join(client), b"all")

    def forget(group_id: str, *partitions: int) -> Any:
        request_partitions = [OffsetDeleteRequestPartition(partition_index=number) for number in partitions]
        topics = [OffsetDeleteRequestTopic(name="orders", partitions=request_partitions)]
        return client.call(OFFSET_DELETE, OffsetDeleteRequest(group_id=group_id, topics=topics))

    assert [partition.error_code for partition in forget("empty", 0, 7).topics[0].partitions] == [0, 3]
    assert committed(client, 0, 1, group_id="empty") == [(-1, ""), (2, "m")]
    assert [forget(group_id, 0).error_code for group_id in ("g", "missing")] == [68, 69]
    deleted = client.call(DELETE_GROUPS, DeleteGroupsRequest(groups_names=["empty", "g", "missing"])).results
    assert [result.error_code for result in deleted] == [0, 68, 69]
    assert [group.group_id for group in store.admin.groups()] == ["g"]


def test_offsets_of_a_topic_that_is_deleted_meanwhile_are_left_out(
    client: WireClient, store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("gone", "orders"):
        store.topic(name)
        assert commit(client, 3, topic=name) == [0]

    def read_offsets(*arguments: Any) -> Any:
        offsets = admin.read_offsets(*arguments)
        store.delete_topic("gone")
        return offsets

    module = importlib.import_module("kafkalite.network.server.apis.offset_fetch")
    monkeypatch.setattr(module, "read_offsets", read_offsets)
    assert committed(client) == [(3, "m")]


@pytest.mark.parametrize("offset", [-1, -2, -(2**63), 2**63 - 1])
def test_any_committed_offset_can_be_listed(client: WireClient, store: kafkalite.Store, offset: int) -> None:
    """kafkajs commits -1 or -2 to reset a group. Kafka stores them, and its clients read them as "no offset"."""
    topic = store.topic("orders")
    topic.append(b"a")
    assert commit(client, offset) == [0]
    assert committed(client, 0) == [(offset, "m")]
    ((partition,),) = [info.partitions for info in store.admin.groups()]
    assert (partition.committed, partition.lag) == ((None, None) if offset < 0 else (offset, 0))
    with store.consumer_group("g", topic) as group:
        assert [record.value for record in group.poll(timeout=60)] == [b"a"]
