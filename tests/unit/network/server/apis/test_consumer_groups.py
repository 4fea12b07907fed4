"""The APIs of KIP-848: the lifecycle of a consumer group member, and what administrators see of it."""

import re
from functools import partial
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite import Acl
from kafkalite.api.store import engine_of
from kafkalite.errors import NotEnoughReplicasError
from kafkalite.network.protocol.apis.api_versions import API_VERSIONS, ApiVersionsRequest
from kafkalite.network.protocol.apis.consumer_group_describe import (
    CONSUMER_GROUP_DESCRIBE,
    ConsumerGroupDescribeRequest,
)
from kafkalite.network.protocol.apis.consumer_group_heartbeat import (
    TopicPartitions,
)
from kafkalite.network.protocol.apis.delete_groups import DELETE_GROUPS, DeleteGroupsRequest
from kafkalite.network.protocol.apis.describe_groups import DESCRIBE_GROUPS, DescribeGroupsRequest
from kafkalite.network.protocol.apis.join_group import JOIN_GROUP
from kafkalite.network.protocol.apis.leave_group import LEAVE_GROUP, LeaveGroupRequest, MemberIdentity
from kafkalite.network.protocol.apis.list_groups import LIST_GROUPS, ListGroupsRequest
from kafkalite.network.protocol.apis.offset_commit import (
    OFFSET_COMMIT,
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from kafkalite.network.protocol.apis.offset_fetch import (
    OFFSET_FETCH,
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from tests.kit.wire_client import WireClient
from tests.unit.network.server.apis.groups_kit import join as join_classic
from tests.unit.network.server.apis.groups_kit import join_request, sync
from tests.unit.network.server.apis.kit import beat, join
from tests.unit.network.server.security.kit import PASSWORD, log_in

TOPIC_AUTHORIZATION_FAILED = 29


def commit(client: WireClient, member_id: str, epoch: int, offset: int) -> int:
    partitions = [OffsetCommitRequestPartition(partition_index=0, committed_offset=offset, committed_metadata=None)]
    topics = [OffsetCommitRequestTopic(name="orders", partitions=partitions)]
    request = OffsetCommitRequest(group_id="g", member_id=member_id, generation_id_or_member_epoch=epoch, topics=topics)
    code: int = client.call(OFFSET_COMMIT, request, 9).topics[0].partitions[0].error_code
    return code


def committed(client: WireClient, member_id: str, epoch: int) -> int:
    """The committed offset, or the code of an error below zero."""
    topics = [OffsetFetchRequestTopic(name="orders", partition_indexes=[0])]
    request_group = OffsetFetchRequestGroup(group_id="g", member_id=member_id, member_epoch=epoch, topics=topics)
    (group,) = client.call(OFFSET_FETCH, OffsetFetchRequest(groups=[request_group]), 9).groups
    offset: int = -group.error_code if group.error_code else group.topics[0].partitions[0].committed_offset
    return offset


@pytest.mark.parametrize("version", [0, 1])
def test_a_client_joins_commits_and_leaves(client: WireClient, store: kafkalite.Store, version: int) -> None:
    topic_id = store.topic("orders", partitions=2)._state.topic_id
    joined = join(client, "" if version == 0 else "one", version)
    (assigned,) = joined.assignment.topic_partitions
    assert joined.error_code == 0
    assert joined.member_epoch == 1
    assert joined.heartbeat_interval_ms == 5000
    assert assigned.topic_id == topic_id
    assert list(assigned.partitions) == [0, 1]
    member_id = joined.member_id
    has = [TopicPartitions(topic_id=topic_id, partitions=[0, 1])]
    assert beat(client, member_id, 1, version, topic_partitions=has).assignment == joined.assignment
    assert beat(client, member_id, 1, version).assignment is None
    assert commit(client, member_id, 1, 5) == 0
    assert committed(client, member_id, 1) == 5
    assert commit(client, member_id, 2, 6) == 113
    assert committed(client, member_id, 2) == -113
    assert beat(client, member_id, 3, version).error_code == 110
    assert beat(client, member_id, -1, version).member_epoch == -1
    assert beat(client, member_id, 1, version).error_code == 25
    assert commit(client, member_id, 1, 6) == 25


def test_heartbeats_fit_a_short_session_timeout(store: kafkalite.Store) -> None:
    with (
        kafkalite.serve(store, port=0, group_consumer_session_timeout_ms=3000) as server,
        WireClient(server.host, server.port) as client,
    ):
        assert join(client).heartbeat_interval_ms == 1000


def test_an_own_client_has_quick_heartbeats_unless_it_logs_in(server: kafkalite.Server, store: kafkalite.Store) -> None:
    with WireClient(server.host, server.port, client_id="kafkalite") as client:
        assert join(client).heartbeat_interval_ms == 1000
    store.admin.add_user("alice", PASSWORD)
    with WireClient(server.host, server.port, client_id="kafkalite") as client:
        log_in(client, "PLAIN", "alice", PASSWORD)
        assert join(client).heartbeat_interval_ms == 5000


def test_a_client_tries_again_while_nothing_can_be_written(client: WireClient, store: kafkalite.Store) -> None:
    """After any other error than this one it would end for good."""
    leadership = Mock()
    leadership.check.side_effect = NotEnoughReplicasError("two hosts are gone")
    engine_of(store).committer.leadership = leadership
    assert join(client).error_code == ErrorCode.COORDINATOR_NOT_AVAILABLE
    engine_of(store).committer.leadership = None
    assert join(client).error_code == 0


def test_administrators_see_clients_and_embedded_members(client: WireClient, store: kafkalite.Store) -> None:
    topic_id = store.topic("orders", partitions=2)._state.topic_id
    join(client)
    with store.consumer_group("g", ["orders"], group_instance_id="desk") as group:
        answer = beat(client, "one", 1)
        (kept,) = answer.assignment.topic_partitions[0].partitions
        beat(client, "one", 1, topic_partitions=[TopicPartitions(topic_id=topic_id, partitions=[kept])])

        request = ConsumerGroupDescribeRequest(group_ids=["g", "missing", ""])
        described, missing, invalid = client.call(CONSUMER_GROUP_DESCRIBE, request).groups
        assert missing.error_code == 69
        assert invalid.error_code == 24
        assert described.group_state == "Stable"
        assert described.group_epoch == 2
        assert described.assignment_epoch == 2

        shown = {
            member.member_id: (
                member.client_host,
                member.instance_id,
                [*member.assignment.topic_partitions[0].partitions],
            )
            for member in described.members
        }
        assert shown == {"one": ("/127.0.0.1", None, [kept]), group.member_id: ("/local", "desk", [1 - kept])}

        (listed,) = client.call(LIST_GROUPS, ListGroupsRequest(types_filter=["consumer"])).groups
        assert listed.group_id == "g"
        assert listed.group_state == "Stable"
        assert listed.protocol_type == "consumer"
        assert len(client.call(DESCRIBE_GROUPS, DescribeGroupsRequest(groups=["g"])).groups[0].members) == 2

        deletion = client.call(DELETE_GROUPS, DeleteGroupsRequest(groups_names=["g"]))
        assert deletion.results[0].error_code == 68


def test_a_pattern_matches_only_topics_that_the_client_may_describe(client: WireClient, store: kafkalite.Store) -> None:
    ids = {name: store.topic(name)._state.topic_id for name in ("open-1", "secret-1")}
    anonymous = partial(Acl, "User:ANONYMOUS")
    store.admin.add_acls(anonymous("READ", "TOPIC", "open-", "PREFIXED"), anonymous("READ", "GROUP", "g"))
    wishes = {"rebalance_timeout_ms": 1000, "subscribed_topic_regex": ".*-.*", "topic_partitions": []}

    def described() -> Any:
        return client.call(CONSUMER_GROUP_DESCRIBE, ConsumerGroupDescribeRequest(group_ids=["g"])).groups[0]

    def assigned(answer: Any) -> set[bytes]:
        assert answer.error_code == 0
        return {topic_partitions.topic_id for topic_partitions in answer.assignment.topic_partitions}

    assert assigned(beat(client, "one", 0, **wishes)) == {ids["open-1"]}
    assert described().members[0].subscribed_topic_names == ("open-1",)
    for name in ("open-2", "secret-2"):
        ids[name] = store.topic(name)._state.topic_id
    answer = beat(client, "one", 1)
    assert assigned(answer) == {ids["open-1"], ids["open-2"]}
    store.admin.add_acls(anonymous("DESCRIBE", "TOPIC", "secret-2"))
    answer = beat(client, "one", answer.member_epoch)
    assert assigned(answer) == {ids["open-1"], ids["open-2"], ids["secret-2"]}

    with store.consumer_group("g", [re.compile("secret-1")]):
        refused = described()
        assert refused.error_code == TOPIC_AUTHORIZATION_FAILED
        assert "secret" not in refused.error_message
        assert not refused.members
    store.admin.clear_acls()
    assert assigned(beat(client, "one", 0, **wishes)) == set(ids.values())


def test_a_group_whose_members_are_not_consumers_changes_its_type_only_when_empty(
    client: WireClient, store: kafkalite.Store
) -> None:
    store.topic("orders")
    assert join(client).error_code == 0
    assert commit(client, "one", 1, 7) == 0
    other = join_request()
    other.protocol_type = "connect"
    assert client.call(JOIN_GROUP, other).error_code == 23
    beat(client, "one", -1)
    joined = join_classic(client)
    sync(client, joined, b"all")
    assert join(client).error_code == 69
    (described,) = client.call(CONSUMER_GROUP_DESCRIBE, ConsumerGroupDescribeRequest(group_ids=["g"])).groups
    assert described.error_code == 69
    client.call(LEAVE_GROUP, LeaveGroupRequest(group_id="g", members=[MemberIdentity(member_id=joined.member_id)]))
    again = join(client)
    assert again.error_code == 0
    assert committed(client, "one", again.member_epoch) == 7


def test_clients_learn_that_there_are_consumer_groups(client: WireClient) -> None:
    request = ApiVersionsRequest(client_software_name="test", client_software_version="1")
    response = client.call(API_VERSIONS, request)
    assert {feature.name: feature.max_version_level for feature in response.finalized_features}["group.version"] == 1
