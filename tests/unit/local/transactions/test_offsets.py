"""Sending another consumer's offsets to a transaction, and committing or aborting a transaction explicitly."""
# ruff: noqa: PT012, SIM117  (as test_transaction)

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from kafkalite import GroupMetadata, Store, TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.errors import (
    ConfigError,
    FencedMemberError,
    InvalidGroupIdError,
    StaleMemberEpochError,
    StoreBusyError,
    TransactionStateError,
    UnknownPartitionError,
    UnknownTopicError,
)
from kafkalite.local.groups.admin import read_offsets
from kafkalite.local.groups.group_log import Committed
from tests.kit.internals import membership
from tests.unit.storage.kit import busy, values

ZERO = TopicPartition("t", 0)
ONE = TopicPartition("t", 1)


@pytest.fixture
def store(open_store: Callable[..., Store], tmp_path: Path) -> Store:
    opened = open_store(tmp_path / "store.klite")
    opened.topic("t", partitions=2).append_many([b"a", b"b"], partition=0)
    return opened


@pytest.fixture
def member(store: Store) -> Iterator[Any]:
    with store.consumer_group("g", ["t"], enable_auto_commit=False) as group:
        assert group.poll(timeout=0)
        yield membership(group)


def metadata_of(member: Any) -> GroupMetadata:
    return GroupMetadata(member.group_id, member.member_id, member.epoch)


def test_offsets_are_committed_with_the_records_or_not_at_all(store: Store, member: Any) -> None:
    with store.transaction() as tx:
        tx.send("t", b"out", partition=1)
        tx.send_offsets({ZERO: 1}, metadata_of(member), metadata={ZERO: "so far"})
        tx.send_offsets({ZERO: 2}, metadata_of(member))
        assert read_offsets(engine_of(store), "g") == {ZERO: Committed(0), ONE: Committed(0)}
    assert read_offsets(engine_of(store), "g")[ZERO] == Committed(2)
    with pytest.raises(ZeroDivisionError), store.transaction() as tx:
        tx.send_offsets({ZERO: 1}, metadata_of(member))
        raise ZeroDivisionError
    assert read_offsets(engine_of(store), "g")[ZERO] == Committed(2)


def test_offsets_alone_are_a_transaction(store: Store) -> None:
    with store.transaction() as tx:
        tx.send_offsets({ONE: 0}, GroupMetadata("alone"), metadata={ONE: "why"})
    assert read_offsets(engine_of(store), "alone") == {ONE: Committed(0, "why")}


def test_member_that_left_is_fenced(store: Store) -> None:
    with store.consumer_group("g", ["t"], enable_auto_commit=False) as group:
        group.poll(timeout=0)
        left = metadata_of(membership(group))
    with store.transaction() as tx, pytest.raises(FencedMemberError, match="no longer, a member"):
        tx.send_offsets({ZERO: 1}, left)


def test_member_leaving_before_the_commit_aborts_the_transaction(store: Store) -> None:
    with store.consumer_group("g", ["t"], enable_auto_commit=False) as group:
        group.poll(timeout=0)
        tx = store.transaction()
        tx.__enter__()
        sent = tx.send("t", b"zombie", partition=1)
        tx.send_offsets({ZERO: 1}, metadata_of(membership(group)))
    with pytest.raises(FencedMemberError):
        tx.commit()
    assert isinstance(sent.exception(0), FencedMemberError)
    assert values(store) == [b"a", b"b"]


def test_member_with_a_new_epoch_cannot_commit_offsets_of_the_old_one(store: Store) -> None:
    manual: Any = {"enable_auto_commit": False, "on_revoked": lambda *_: None}
    with store.consumer_group("g", ["t"], **manual) as first:
        first.poll(timeout=0)
        old = metadata_of(membership(first))
        with store.consumer_group("g", ["t"], **manual) as second:
            assert metadata_of(membership(first)) == old  # it is asked to give one up, and has not
            first.poll(timeout=0)
            second.poll(timeout=0)
            with store.transaction() as tx:
                with pytest.raises(StaleMemberEpochError, match="is for epoch"):
                    tx.send_offsets({ZERO: 1}, old)
                tx.send_offsets({ZERO: 1}, metadata_of(membership(first)))
    assert read_offsets(engine_of(store), "g")[ZERO] == Committed(1)


def test_membership_is_not_checked_without_a_member_id(store: Store, member: Any) -> None:
    with store.transaction() as tx:
        tx.send_offsets({ZERO: 1}, GroupMetadata(member.group_id))
    assert read_offsets(engine_of(store), "g")[ZERO] == Committed(1)


def test_invalid_offsets_are_refused_when_they_are_sent(store: Store) -> None:
    group = GroupMetadata("g")
    with store.share_group("shared", ["t"]), store.transaction() as tx:
        with pytest.raises(UnknownTopicError):
            tx.send_offsets({TopicPartition("nowhere", 0): 1}, group)
        with pytest.raises(UnknownPartitionError):
            tx.send_offsets({TopicPartition("t", 9): 1}, group)
        with pytest.raises(ConfigError, match="offset -1"):
            tx.send_offsets({ZERO: -1}, group)
        with pytest.raises(ConfigError, match="share group"):
            tx.send_offsets({ZERO: 1}, GroupMetadata("shared"))
        with pytest.raises(InvalidGroupIdError):
            tx.send_offsets({ZERO: 1}, GroupMetadata(""))
        tx.send_offsets({}, group)
    with pytest.raises(TransactionStateError, match="was committed"):
        tx.send_offsets({ZERO: 1}, group)
    assert read_offsets(engine_of(store), "g") == {}


def test_topic_deleted_before_the_commit_aborts_the_transaction(store: Store) -> None:
    store.topic("other")
    with pytest.raises(UnknownTopicError), store.transaction() as tx:
        tx.send("t", b"x", partition=1)
        tx.send_offsets({TopicPartition("other", 0): 0}, GroupMetadata("g"))
        with store.autocommit():
            store.delete_topic("other")
    assert values(store) == [b"a", b"b"]


def test_commit_inside_of_the_block_is_its_end(store: Store) -> None:
    with store.transaction() as tx:
        sent = tx.send("t", b"c", partition=0)
        tx.commit()
        assert sent.result(0).offset == 2
        with pytest.raises(TransactionStateError, match="was committed"):
            tx.send("t", b"d")
        with pytest.raises(TransactionStateError, match="was committed"):
            tx.commit()


def test_commit_that_found_the_store_busy_may_be_tried_again_with_more(store: Store) -> None:
    with store.transaction() as tx:
        first = tx.send("t", b"c", partition=0)
        with busy(store), pytest.raises(StoreBusyError):
            tx.commit(timeout=0)
        second = tx.send("t", b"d", partition=0)
        tx.commit(timeout=60)
    assert first.result(0).offset == 2
    assert second.result(0).offset == 3


def test_block_that_found_the_store_busy_is_over(store: Store) -> None:
    with store.producer(max_block_ms=0) as producer:
        with busy(store), pytest.raises(StoreBusyError):
            with producer.transaction() as tx:
                sent = tx.send("t", b"c", partition=0)
        assert isinstance(sent.exception(0), StoreBusyError)
    assert values(store) == [b"a", b"b"]


def test_block_that_raises_after_a_commit_that_found_the_store_busy_aborts(store: Store) -> None:
    with pytest.raises(StoreBusyError), store.transaction() as tx:
        sent = tx.send("t", b"c", partition=0)
        with busy(store):
            tx.commit(timeout=0)
    assert isinstance(sent.exception(0), TransactionStateError)
    assert values(store) == [b"a", b"b"]
