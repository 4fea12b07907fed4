"""A group member on a cluster that fails in the middle of an operation."""

import contextlib
from functools import partial
from unittest.mock import Mock

import pytest
from confluent_kafka import Producer

import kafkalite
from kafkalite.errors import ConfigError, FencedMemberError, RecordTooLargeError
from kafkalite.network.client.kafka.member.commits import Commits
from kafkalite.network.client.kafka.member.rebalance import Rebalances
from tests.kit.lag import backlog


@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky"])
def test_failed_lookup_of_a_starting_offset_is_retried(
    cluster: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, strategy: str
) -> None:
    """The group would have this member for its owner, and nobody would read it."""
    topic = cluster.topic("t")
    topic.append(b"x")
    starts = Rebalances._new_partitions
    failures = [kafkalite.KafkaTimeoutError("no answer")]

    def fail_once(rebalances: Rebalances, partitions: object) -> object:
        if failures:
            raise failures.pop()
        return starts(rebalances, partitions)

    monkeypatch.setattr(Rebalances, "_new_partitions", fail_once)
    with cluster.consumer_group("g", topic, partition_assignment_strategy=strategy) as group:
        assert [record.value for record in group.records(until="end")] == [b"x"]
    assert not failures


def test_a_member_waits_for_a_partition_that_it_was_given_and_has_not_begun(cluster: kafkalite.Store) -> None:
    """Otherwise `until="end"` would end, and leave the partition unread."""
    with cluster.consumer_group("g", cluster.topic("t")) as group:
        assert list(group.records(until="end")) == []
        member = group._session.member
        ends = member.end_offsets()
        assert member._is_at(ends)
        member._rebalances._release(lambda _: None, [("t", 0)])  # as before the library reports the assignment
        assert not member._is_at(ends)


def test_a_member_leaves_although_the_group_refuses_its_last_commit(
    cluster: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with cluster.consumer_group("g", cluster.topic("t")):
        monkeypatch.setattr(Commits, "commit", Mock(side_effect=FencedMemberError("the group is changing")))
    assert "delivered again" in caplog.text


@pytest.mark.parametrize("in_transaction", [False, True])
def test_offsets_of_a_deleted_topic_are_not_committed_for_its_successor(
    cluster: kafkalite.Store, served: kafkalite.Store, in_transaction: bool
) -> None:
    served.topic("t").append(b"old")
    with cluster.consumer_group("g", "t", enable_auto_commit=False) as group:

        def read_and_replace() -> None:
            assert group.poll(timeout=60)
            served.delete_topic("t")
            served.topic("t").append_many([b"a", b"b"])
            if not in_transaction:
                group.commit()

        block = cluster.transaction(group) if in_transaction else contextlib.nullcontext()
        with pytest.raises(FencedMemberError, match="created again"), block:
            read_and_replace()
    with served.consumer_group("g", "t") as group:
        assert [record.value for record in group.records(until="end")] == [b"a", b"b"]


def test_a_deleted_topic_does_not_prevent_the_last_commit(cluster: kafkalite.Store, served: kafkalite.Store) -> None:
    for name in "ab":
        served.topic(name).append(b"x")
    with cluster.consumer_group("g", ["a", "b"]) as group:
        assert len(list(group.records(until=None, max_records=2))) == 2
        served.delete_topic("a")
    assert [(partition.topic, partition.committed) for partition in served.admin.groups("g")[0].partitions] == [
        ("b", 1)
    ]


def test_what_the_client_library_would_change_is_refused(plain: kafkalite.Store) -> None:
    topic = plain.topic("t")
    with plain.producer() as producer:
        for send in (topic.append, partial(producer.send, topic)):
            with pytest.raises(ConfigError, match="timestamp_ms=0"):
                send(b"x", timestamp_ms=0)
            with pytest.raises(ConfigError, match="NUL"):
                send(b"x", headers={"a\0b": b""})
    assert topic.end_offsets() == {0: 0}


def test_a_server_stores_those_records_unchanged(cluster: kafkalite.Store, served: kafkalite.Store) -> None:
    cluster.topic("t").append(b"x", timestamp_ms=0, headers={"a\0b": b""})
    assert [(record.timestamp_ms, record.headers) for record in served.topic("t").read()] == [(0, (("a\0b", b""),))]


def test_local_and_remote_members_share_a_group(cluster: kafkalite.Store, served: kafkalite.Store) -> None:
    topic = served.topic("t", partitions=4)
    with served.consumer_group("g", topic) as local, cluster.consumer_group("g", "t") as remote:
        while not len(local.assignment) == len(remote.assignment) == 2:
            assert local.poll(timeout=0) == remote.poll(timeout=0.01) == []
        for partition in range(4):
            topic.append(b"x", partition=partition)
        for member in (local, remote):
            assert sorted(record[:2] for record in member.records(until="end")) == member.assignment
    assert backlog(served.admin.groups("g")[0]) == 0


def test_a_server_stores_the_metadata_of_an_offset_exactly(cluster: kafkalite.Store, served: kafkalite.Store) -> None:
    first = kafkalite.TopicPartition("t", 0)
    cluster.topic("t").append(b"x")
    with cluster.consumer_group("g", "t", enable_auto_commit=False) as group:
        assert group.poll(timeout=60)
        group.commit({first: 1}, metadata={first: "checkpoint"})
    assert [store.admin.groups("g")[0].partitions[0].metadata for store in (served, cluster)] == ["checkpoint"] * 2


@pytest.mark.parametrize("settings", [{"partition_assignment_strategy": "roundrobin"}, {"group_protocol": "classic"}])
def test_a_classic_member_commits_in_a_transaction_and_explicitly(
    cluster: kafkalite.Store, served: kafkalite.Store, settings: dict[str, str]
) -> None:
    topic = cluster.topic("t")
    out = cluster.topic("out")
    topic.append_many([b"a", b"b"])
    place = kafkalite.TopicPartition("t", 0)
    with cluster.consumer_group("g", topic, enable_auto_commit=False, **settings) as group:
        with cluster.transaction(group) as transaction:
            transaction.send(out, group.poll(timeout=60, max_records=1)[0].value)
        assert group.committed() == {place: 1}
        group.commit({place: 2})
        assert group.committed() == {place: 2}
    assert [record.value for record in served.topic("out").read()] == [b"a"]


def test_confirmed_records_are_committed_while_a_loop_runs(cluster: kafkalite.Store, served: kafkalite.Store) -> None:
    served.topic("t").append_many([b"a", b"b"])
    with cluster.consumer_group("g", "t", auto_commit_interval_ms=1) as group:
        assert group.poll(timeout=60, max_records=1)
        served.topic("t").append(b"c")
        while group.committed() != {("t", 0): 1}:
            assert group.poll(timeout=60, max_records=1)


@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_a_poll_times_out_while_the_server_is_down(served: kafkalite.Store, kind: str) -> None:
    """The alternative is a `KafkaTimeoutError` after a minute."""
    served.topic("t").append(b"a")
    server = kafkalite.serve(served, port=0)
    with kafkalite.connect(f"kafka://{server.bootstrap}") as cluster:
        with server:
            group = getattr(cluster, kind)("g", "t").__enter__()
            assert group.poll(timeout=60)
            assert not group.poll(timeout=0.1)
        assert not group.poll(timeout=0.1)


def test_a_share_groups_id_is_refused(cluster: kafkalite.Store) -> None:
    topic = cluster.topic("t")
    with cluster.share_group("g", topic), pytest.raises(ConfigError):  # noqa: SIM117
        with cluster.consumer_group("g", topic) as group:
            group.poll(timeout=60)


def test_an_interrupt_inside_the_admin_client_stays_an_interrupt(
    plain: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    error = SystemError("returned a result with an exception set")
    error.__cause__ = KeyboardInterrupt()
    cluster = plain._handle.backend._cluster
    monkeypatch.setattr(type(cluster.admin).__base__, "_make_futures_v2", Mock(side_effect=error))
    with pytest.raises(KeyboardInterrupt):
        plain.topic("t")


def test_a_key_that_no_request_can_hold_is_refused(cluster: kafkalite.Store) -> None:
    with pytest.raises(RecordTooLargeError):
        cluster.topic("t", key_index=True).get(bytes(17 * 2**20))


def test_a_member_and_its_group_agree_on_the_lag_before_an_open_transaction(cluster: kafkalite.Store) -> None:
    topic = cluster.topic("t")
    bootstrap = cluster.location.removeprefix("kafka://")
    topic.append(b"read")
    with Producer({"bootstrap.servers": bootstrap, "transactional.id": "open"}) as producer:
        producer.init_transactions(60)
        producer.begin_transaction()
        producer.produce("t", b"pending")
        producer.flush(60)
        with cluster.consumer_group("g", topic) as group:
            assert len(list(group.records(until="end"))) == 1
            assert sum(group.lag().values()) == cluster.admin.groups("g")[0].lag == 1
