"""A member of a group of a cluster, when the cluster fails at a bad moment."""

import contextlib
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.remote.member import Member


@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky"])
def test_a_partition_begins_later_if_the_cluster_did_not_say_where(
    cluster: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, strategy: str
) -> None:
    """The group would have this member for its owner, and nobody would read it."""
    topic = cluster.topic("t")
    topic.append(b"x")
    starts, failures = Member._starts, [kafkalite.KafkaTimeoutError("no answer")]

    def fail_once(member: Member, partitions: object) -> object:
        if failures:
            raise failures.pop()
        return starts(member, partitions)

    monkeypatch.setattr(Member, "_starts", fail_once)
    with cluster.consumer_group("g", topic, partition_assignment_strategy=strategy) as group:
        with pytest.raises(kafkalite.KafkaTimeoutError, match="no answer"):
            list(group.records(until="end"))
        assert [one.value for one in group.records(until="end")] == [b"x"]


def test_a_member_waits_for_a_partition_that_it_was_given_and_has_not_begun(cluster: kafkalite.Store) -> None:
    """Otherwise `until="end"` would end, and leave the partition unread."""
    with cluster.consumer_group("g", cluster.topic("t")) as group:
        assert list(group.records(until="end")) == []
        member = group._member
        assert member.is_settled
        member._give_up("revoked", [("t", 0)])  # as before the library reports the cluster's assignment
        assert not member.is_settled


def test_a_member_leaves_although_the_group_refuses_its_last_commit(
    cluster: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with cluster.consumer_group("g", cluster.topic("t")):
        monkeypatch.setattr(Member, "commit", Mock(side_effect=kafkalite.FencedMemberError("the group is changing")))
    assert "handed out again" in caplog.text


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
        with pytest.raises(kafkalite.FencedMemberError, match="created again"), block:
            read_and_replace()
    with served.consumer_group("g", "t") as group:
        assert [record.value for record in group.records(until="end")] == [b"a", b"b"]


def test_the_timestamp_that_the_client_would_replace_is_refused(cluster: kafkalite.Store) -> None:
    with pytest.raises(kafkalite.ConfigError, match="timestamp_ms=0"):
        cluster.topic("t").append(b"x", timestamp_ms=0)
