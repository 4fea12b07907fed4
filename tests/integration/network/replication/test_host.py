"""Integration tests that extend `tests/unit/network/replication/test_host.py`."""

import contextlib
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import ConfigError, NotLeaderError, StoreFullError
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis.alter_client_quotas import (
    ALTER_CLIENT_QUOTAS,
    AlterClientQuotasRequest,
    AlteredEntry,
    OpData,
)
from kafkalite.network.protocol.apis.create_acls import CREATE_ACLS, AclCreation, CreateAclsRequest
from kafkalite.network.protocol.apis.create_topics import CREATE_TOPICS, CreatableTopic, CreateTopicsRequest
from kafkalite.network.protocol.apis.delete_acls import DELETE_ACLS, DeleteAclsFilter, DeleteAclsRequest
from kafkalite.network.protocol.apis.describe_client_quotas import EntityData
from kafkalite.network.protocol.apis.describe_configs import (
    DESCRIBE_CONFIGS,
    DescribeConfigsRequest,
    DescribeConfigsResource,
)
from kafkalite.network.protocol.apis.describe_groups import DESCRIBE_GROUPS, DescribeGroupsRequest
from kafkalite.network.protocol.apis.describe_quorum import (
    DESCRIBE_QUORUM,
    DescribeQuorumRequest,
    PartitionData,
    TopicData,
)
from kafkalite.network.protocol.apis.incremental_alter_configs import (
    INCREMENTAL_ALTER_CONFIGS,
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from kafkalite.network.protocol.apis.init_producer_id import INIT_PRODUCER_ID, InitProducerIdRequest
from kafkalite.network.protocol.apis.list_config_resources import LIST_CONFIG_RESOURCES, ListConfigResourcesRequest
from kafkalite.network.protocol.apis.list_groups import LIST_GROUPS, ListGroupsRequest
from kafkalite.network.protocol.apis.list_transactions import LIST_TRANSACTIONS, ListTransactionsRequest
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest, MetadataRequestTopic
from kafkalite.network.protocol.apis.offset_commit import (
    OFFSET_COMMIT,
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from kafkalite.network.protocol.apis.offset_fetch import OFFSET_FETCH, OffsetFetchRequest, OffsetFetchRequestGroup
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.replication import leader
from kafkalite.network.replication import node as node_module
from kafkalite.network.replication.host import Host
from kafkalite.network.replication.status import request_cluster_status
from kafkalite.network.server.apis.describe_quorum import METADATA as METADATA_LOG
from kafkalite.network.server.configs import BROKER
from kafkalite.storage.replica.follower import FollowerJournal
from tests.integration.network.replication.kit import (
    NOT_CONTROLLER,
    NOT_ENOUGH_REPLICAS,
    NOT_LEADER_OR_FOLLOWER,
    Hosts,
    append,
    create_topic,
    needs_etcd,
)
from tests.kit.lag import backlog
from tests.kit.manual_clock import until
from tests.kit.ports import reserve_host_ports
from tests.kit.settings_script import GROUP, SET, TOPIC, Script
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import fetch, produce, sent


def claim(client: WireClient, transactional_id: str) -> int:
    """Claim a transactional id, and return the error code."""
    request = InitProducerIdRequest(transactional_id=transactional_id, transaction_timeout_ms=60_000)
    code: int = client.call(INIT_PRODUCER_ID, request).error_code
    return code


def commit_offset(client: WireClient, group_id: str) -> None:
    """Commit an offset of the topic `t` for a group without members."""
    partitions = [OffsetCommitRequestPartition(partition_index=0, committed_offset=1, committed_metadata=None)]
    topics = [OffsetCommitRequestTopic(name="t", partitions=partitions)]
    request = OffsetCommitRequest(group_id=group_id, member_id="", generation_id_or_member_epoch=-1, topics=topics)
    assert not client.call(OFFSET_COMMIT, request, 9).topics[0].partitions[0].error_code


def quorum(client: WireClient) -> tuple[int, list[tuple[int, bool]]]:
    """The leader, and of each broker whether it has all metadata."""
    topic = TopicData(topic_name=METADATA_LOG, partitions=[PartitionData(partition_index=0)])
    (partition_state,) = client.call(DESCRIBE_QUORUM, DescribeQuorumRequest(topics=[topic])).topics[0].partitions
    return partition_state.leader_id, [
        (voter.replica_id, voter.log_end_offset == partition_state.high_watermark)
        for voter in partition_state.current_voters
    ]


@needs_etcd
def test_a_store_becomes_a_cluster_that_clients_see_as_one(hosts: Hosts, tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "a") as store:
        store.topic("t").append(b"before")
    hosts.start("abc")
    until(lambda: hosts.roles() == {"a": "leader", "b": "follower", "c": "follower"})

    with hosts.leader("a") as first, hosts.client("b") as follower:
        append(first, b"after")
        until(lambda: all(is_in_sync for _, is_in_sync in quorum(follower)[1]))

        # A follower describes the whole cluster.
        metadata = follower.call(METADATA, MetadataRequest(topics=None))
        (partition,) = metadata.topics[0].partitions
        assert partition.leader_id == 1
        assert partition.leader_epoch == 1
        assert list(partition.replica_nodes) == [1, 2, 3]
        assert [(broker.node_id, broker.port) for broker in metadata.brokers] == list(
            enumerate(hosts.ports.values(), 1)
        )
        until(lambda: quorum(first) == (1, [(1, True), (2, True), (3, True)]))

        listed = follower.call(LIST_CONFIG_RESOURCES, ListConfigResourcesRequest(resource_types=[BROKER]))
        assert [resource.resource_name for resource in listed.config_resources] == ["1", "2", "3"]
        asked = DescribeConfigsResource(resource_type=BROKER, resource_name="2", configuration_keys=None)
        assert follower.call(DESCRIBE_CONFIGS, DescribeConfigsRequest(resources=[asked])).results[0].configs

        # It refuses the requests that only the leader can serve.
        produced = produce(follower, "t", sent(b"x"))
        assert produced.error_code == NOT_LEADER_OR_FOLLOWER
        topic = CreatableTopic(name="new", num_partitions=1, replication_factor=3, assignments=(), configs=())
        refused = follower.call(CREATE_TOPICS, CreateTopicsRequest(topics=[topic]))
        assert refused.topics[0].error_code == NOT_CONTROLLER
        assert fetch(follower, "t", 0).error_code == NOT_LEADER_OR_FOLLOWER
        group = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id="g", topics=None)])
        assert follower.call(OFFSET_FETCH, group).groups[0].error_code == ErrorCode.NOT_COORDINATOR

        # Only the leader lists groups and transactions.
        claim(first, "writer")
        commit_offset(first, "g")
        for client, groups, names in ((first, ["g"], ["writer"]), (follower, [], [])):
            assert [group.group_id for group in client.call(LIST_GROUPS, ListGroupsRequest()).groups] == groups
            listed = client.call(LIST_TRANSACTIONS, ListTransactionsRequest(state_filters=(), producer_id_filters=()))
            assert [transaction.transactional_id for transaction in listed.transaction_states] == names
        described = follower.call(DESCRIBE_GROUPS, DescribeGroupsRequest(groups=["g"]))
        assert described.groups[0].error_code == ErrorCode.NOT_COORDINATOR

    # A follower's store can be read locally, but not written.
    with kafkalite.connect(tmp_path / "b") as copy:
        until(lambda: [record.value for record in copy.topic("t").read()] == [b"before", b"after"])
        with pytest.raises(NotLeaderError, match=str(hosts.ports["a"])):
            copy.topic("t").append(b"x")


@needs_etcd
def test_settings_are_replicated_and_can_require_every_replica(hosts: Hosts) -> None:
    hosts.start("abc")
    until(lambda: hosts.roles() == {"a": "leader", "b": "follower", "c": "follower"})
    with hosts.leader("a") as leads, hosts.client("b") as follows:
        leader = Script(leads)
        follower = Script(follows)
        until(lambda: not hosts.problems())
        three, four = (leader.topic(("min.insync.replicas", count)) for count in "34")
        until(lambda: leader.produce(three, 0) == 0)
        assert leader.produce(four, 0) == 19
        assert leader.produce(four, 0, acks=1) == 0
        assert follower.alter(GROUP, "g", ("share.auto.offset.reset", SET, "latest")) == 0
        until(lambda: list(follower.overrides(GROUP, "g")) == ["share.auto.offset.reset"])
        assert follower.overrides(TOPIC, four)["min.insync.replicas"][0] == "4"


@pytest.mark.gate
@needs_etcd
def test_a_follower_forwards_changes_that_clients_send_to_any_broker(hosts: Hosts) -> None:
    operation = AlterableConfig(name="retention.ms", config_operation=0, value="1000")
    configs = AlterConfigsResource(resource_type=2, resource_name="t", configs=[operation])
    acl = AclCreation(
        resource_type=2, resource_name="t", resource_pattern_type=3, principal="User:bob", host="*", operation=3,
        permission_type=3,
    )  # fmt: skip
    every = DeleteAclsFilter(
        resource_type_filter=1, resource_name_filter=None, pattern_type_filter=1, principal_filter=None,
        host_filter=None, operation=1, permission_type=1,
    )  # fmt: skip
    quota = AlteredEntry(
        entity=[EntityData(entity_type="user", entity_name="bob")],
        ops=[OpData(key="producer_byte_rate", value=1000.0, remove=False)],
    )
    settings = IncrementalAlterConfigsRequest(resources=[configs], validate_only=False)
    requests: list[tuple[Api, Any, str]] = [
        (INCREMENTAL_ALTER_CONFIGS, settings, "responses"),
        (ALTER_CLIENT_QUOTAS, AlterClientQuotasRequest(entries=[quota], validate_only=False), "entries"),
        (CREATE_ACLS, CreateAclsRequest(creations=[acl]), "results"),  # the first one: it locks no super user out
        (DELETE_ACLS, DeleteAclsRequest(filters=[every]), "filter_results"),
    ]

    hosts.start("abc")
    until(lambda: hosts.roles() == {"a": "leader", "b": "follower", "c": "follower"})
    with hosts.leader("a") as leads:
        create_topic(leads, "t")
        append(leads, b"x")  # so the other hosts have the topic
        until(lambda: not hosts.problems())

        for api, request, results in requests:
            with hosts.client("b") as client:
                (outcome,) = getattr(client.call(api, request), results)
            assert outcome.error_code == 0

        with hosts.client("c") as client:
            new = MetadataRequest(topics=[MetadataRequestTopic(name="new")], allow_auto_topic_creation=True)
            metadata = client.call(METADATA, new)
            assert metadata.topics[0].error_code == 0


@needs_etcd
def test_two_lost_hosts_stop_writes_and_not_reads(
    hosts: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leader, "CONFIRM_TIMEOUT", 0.5)

    def answer() -> int | None:
        with contextlib.suppress(OSError), hosts.client("a") as client:
            return produce(client, "t", sent(b"x")).error_code
        return None

    hosts.start("abc")
    until(lambda: hosts.roles() == {"a": "leader", "b": "follower", "c": "follower"})
    with hosts.leader("a") as client:
        create_topic(client, "t")
    hosts.stop("bc")
    until(lambda: answer() == NOT_ENOUGH_REPLICAS)
    assert hosts.problems().keys() >= {"b", "c"}
    with hosts.client("a") as client:
        assert (
            claim(client, "writer") == ErrorCode.COORDINATOR_NOT_AVAILABLE
        )  # a producer tries again; after others it may end
    with kafkalite.connect(tmp_path / "a") as store:
        assert store.topics() == ["t"]


@needs_etcd
def test_a_follower_takes_over_from_a_leader_that_stops_while_disconnected(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A stall ends the connections, and an overloaded leader is slow to open new ones."""
    hosts.start("abc")
    until(lambda: hosts.roles() == {"a": "leader", "b": "follower", "c": "follower"})
    until(lambda: all(len(hosts.node(host_name).record.in_sync) == 3 for host_name in "abc"))
    first = hosts.node("a").leader
    connect = leader._Peer._connect
    assert first is not None
    monkeypatch.setattr(leader._Peer, "_connect", lambda peer: peer._leader is first or connect(peer))
    for peer in first.peers:
        peer.disconnect()
    until(lambda: all(map(first._is_silent, set(first.record.in_sync) - {first.me})))
    hosts.stop("a")
    until(lambda: "leader" in hosts.roles().values())


@needs_etcd
def test_another_host_leads_if_the_disk_of_the_leader_is_full(
    hosts: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hosts.start("abc")
    until(lambda: hosts.roles() == {"a": "leader", "b": "follower", "c": "follower"})
    monkeypatch.setattr(node_module, "LEADER_TIMEOUT", 3.0)
    begin = FollowerJournal.begin

    def fail(follower: FollowerJournal, era: int) -> None:
        if follower._engine.place.path == tmp_path / "a":
            raise StoreFullError("the disk is full")
        begin(follower, era)

    monkeypatch.setattr(FollowerJournal, "begin", fail)
    node = hosts.node("a")
    assert node.leader is not None
    node.leader.stop("the index could not be written")
    until(lambda: "leader" in map(hosts.roles().get, "bc"))


@needs_etcd
def test_a_damaged_copy_is_replaced(hosts: Hosts, tmp_path: Path) -> None:
    hosts.start("abc")
    until(lambda: hosts.roles() == {"a": "leader", "b": "follower", "c": "follower"})
    with hosts.leader("a") as client:
        create_topic(client, "t")
        for number in range(10):
            append(client, b"%d" % number * 100)
        hosts.stop("c")
        (segment, *_) = (path for path in sorted((tmp_path / "c").glob("*.segment")) if b"5" * 100 in path.read_bytes())
        segment.write_bytes(segment.read_bytes().replace(b"5" * 100, b"6" * 100))
        (tmp_path / "c" / "index").unlink()
        hosts.start("c")
        until(lambda: hosts.roles().get("c") == "follower")
        append(client, b"after")
    with kafkalite.connect(tmp_path / "c") as store:
        until(lambda: store.topic("t").end_offsets() == {0: 11})
        assert store.check().ok


@needs_etcd
def test_a_copy_that_does_not_fit_is_replaced(hosts: Hosts) -> None:
    hosts.start("abc")
    until(lambda: hosts.roles() == {"a": "leader", "b": "follower", "c": "follower"})
    node = hosts.node("c")
    node._end("test", needs_copy=True)

    def is_replaced() -> bool:
        status = request_cluster_status(f"127.0.0.1:{hosts.ports['a']}")["c"]
        return status.get("role") == "follower" and status["copy"] != node.replica_id

    until(is_replaced)


@needs_etcd
def test_a_store_of_another_cluster_is_refused(hosts: Hosts, tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "b") as store:
        store.topic("precious").append(b"x")
    (tmp_path / "b").rename(tmp_path / "other")
    hosts.start("abc")
    until(lambda: not hosts.problems())
    hosts.stop("b")
    (tmp_path / "b").rename(tmp_path / "replica")
    (tmp_path / "other").rename(tmp_path / "b")
    with pytest.raises(ConfigError, match="a different store"):
        Host(tmp_path / "b", "b", hosts.peers, [hosts.etcd]).run()
    with kafkalite.connect(tmp_path / "b") as store:
        assert [record.value for record in store.topic("precious").read()] == [b"x"]


@needs_etcd
@pytest.mark.full
@pytest.mark.parametrize("name", "ac")
def test_clients_do_not_wait_for_a_host_that_is_gone(hosts: Hosts, name: str) -> None:
    """They ask every broker that they are told of for its groups."""
    hosts.start("abc")
    until(lambda: hosts.roles() == {"a": "leader", "b": "follower", "c": "follower"})
    until(lambda: all(len(hosts.node(host_name).record.in_sync) == 3 for host_name in "abc"))
    with hosts.leader("a") as first:
        create_topic(first, "t")
        commit_offset(first, "g")
    with kafkalite.connect(f"kafka://127.0.0.1:{hosts.ports[name]}") as cluster:
        topic = cluster.topic("t")
        topic.append(b"x")
        assert topic.end_offsets() == {0: 1}
        assert backlog(cluster.admin.groups("g")[0]) == 0
        hosts.stop(name)
        assert topic.end_offsets() == {0: 1}
        assert backlog(cluster.admin.groups("g")[0]) == 0
    until(lambda: len(hosts.node("b").record.in_sync) == 2)
    with hosts.client("b") as client:
        metadata = client.call(METADATA, MetadataRequest(topics=None))
    assert {broker.port for broker in metadata.brokers} == set(hosts.ports.values()) - {hosts.ports[name]}
    assert list(metadata.topics[0].partitions[0].offline_replicas) == ["abc".index(name) + 1]


def test_a_host_reopens_its_port_while_a_process_is_being_started(tmp_path: Path) -> None:
    """Until it runs its program, a child such as etcd has a copy of every socket."""
    host = Host(tmp_path / "a", "a", ",".join(f"{name}=127.0.0.1:{reserve_host_ports()}" for name in "abc"))
    with ThreadPoolExecutor(1) as thread:
        started = thread.submit(lambda: [subprocess.run(["true"], check=True) for _ in range(100)])
        while not started.done():
            host._listening().close()
    assert len(started.result()) == 100
