"""Follower replicas of a store. Function calls replace the network connection to the leader."""

import itertools
import sys
from pathlib import Path
from unittest.mock import Mock

import lmdb
import pytest

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import NO_RECORD, Append
from kafkalite.errors import NotLeaderError, OutcomeUnknownError, UnsupportedError
from kafkalite.storage import catalog_changes
from kafkalite.storage.cleaner import changed_logs
from kafkalite.storage.cleaner.log_start import remove_before
from kafkalite.storage.cleaner.segment_space import _copy_live_batches
from kafkalite.storage.index import index, key_index
from kafkalite.storage.journal import segment
from kafkalite.storage.opening.marking import new_replica_id
from kafkalite.storage.replica.follower import FollowerJournal
from kafkalite.storage.replica.leadership import write_leader
from kafkalite.storage.snapshot import Snapshot, WritableSnapshot
from kafkalite.system import disk
from tests.kit.cost import cost_of
from tests.unit.storage.kit import abandon
from tests.unit.storage.replica.follower_kit import Leader, copies

__all__ = ["copies"]  # fixtures


def contents(store: Store) -> dict[str, list[tuple[int, int, object, object]]]:
    return {
        name: [(record.partition, record.offset, record.key, record.value) for record in store.topic(name).read()]
        for name in store.topics()
    }


def test_follower_has_all_that_the_leader_commits(copies: list[Store]) -> None:
    first, second = copies
    Leader(engine_of(first), 1, FollowerJournal(engine_of(second)))

    topic = first.topic("t")
    for number in range(100):
        topic.append(bytes([number]) * 8000, key=bytes([number % 7]), partition=number % 2)  # rolls

    keyed = first.topic("keyed", cleanup_policy="compact")
    keyed.append_many([b"%d" % number for number in range(50)], keys=[b"%d" % (number % 5) for number in range(50)])
    keyed.alter(key_index=True)
    keyed.append(b"last", key=b"3")

    with first.transaction() as transaction:
        transaction.send("t", b"one", partition=0)
        transaction.send("keyed", None, key=b"1")

    first.compact()
    second.compact()
    first.topic("gone").append(b"x")
    first.delete_topic("gone")

    assert contents(first) == contents(second)
    assert second.topic("keyed").get(b"3") == first.topic("keyed").get(b"3")
    leader_positions = engine_of(first).index.positions()
    follower_positions = engine_of(second).index.positions()
    assert leader_positions.tail == follower_positions.tail
    assert leader_positions.chain == follower_positions.chain
    assert leader_positions.catalog == follower_positions.catalog
    assert leader_positions.era == 1


def test_building_a_key_index_reports_progress_for_each_batch(copies: list[Store]) -> None:
    first, second = copies
    Leader(engine_of(first), 1, FollowerJournal(engine_of(second), on_progress := Mock()))
    topic = first.topic("keyed")
    for number in range(10):
        topic.append(b"x", key=bytes([number]))
    on_progress.reset_mock()
    topic.alter(key_index=True)
    assert on_progress.call_count >= 10


def test_key_that_was_deleted_while_a_topic_had_no_index_stays_deleted(copies: list[Store]) -> None:
    first, second = copies
    Leader(engine_of(first), 1, FollowerJournal(engine_of(second)))
    topic = first.topic("keyed", key_index=True, cleanup_policy="compact", delete_retention_ms=0)
    topic.append_many([b"1", b"2"], keys=[b"gone", b"kept"])
    topic.alter(key_index=False)
    topic.append(None, key=b"gone")
    first.compact()
    topic.alter(key_index=True)
    log_id = topic._state.log_id(0)
    for store in copies:
        with engine_of(store).reading, engine_of(store).snapshot() as transaction:
            assert key_index.latest(transaction, log_id, b"gone") == NO_RECORD
            assert key_index.latest(transaction, log_id, b"kept") == 1


def test_follower_applies_a_change_of_the_catalog_without_reading_other_topics(copies: list[Store]) -> None:
    first, second = copies
    Leader(engine_of(first), 1, FollowerJournal(engine_of(second)))
    few = cost_of(lambda: first.topic("few").append(b"x"))
    for number in range(10):
        first.topic(f"other-{number}")
    assert cost_of(lambda: first.topic("many").append(b"x")).rows <= few.rows


def test_copy_of_a_removed_batch_does_not_lower_the_log_end_offset(copies: list[Store]) -> None:
    """The leader's cleaner copies it, and the follower's has already deleted all rows of its log."""
    first, second = copies
    Leader(engine_of(first), 1, FollowerJournal(engine_of(second)))
    topic = first.topic("trimmed")
    for _ in range(3):
        topic.append(bytes(400_000))  # each in a segment of its own
    log_id = topic._state.log_id(0)
    with engine_of(first).reading, engine_of(first).snapshot() as transaction:
        rows = list(index.batches(transaction, log_id, 0))
    changed_logs.update(engine_of(first))
    remove_before(engine_of(first), {log_id: 3})
    second.compact()
    tail = engine_of(first).positions().tail
    _copy_live_batches(engine_of(first), {segment.number_of(rows[0].position)})
    assert engine_of(first).positions().tail > tail
    assert topic.append(b"next").offset == 3
    assert [record.value for record in second.topic("trimmed").read()] == [b"next"]


def test_unconfirmed_commit_is_never_appended_again_and_the_next_leader_decides(copies: list[Store]) -> None:
    first, second = copies
    leader = Leader(engine_of(first), 1, FollowerJournal(engine_of(second)))
    first.topic("t").append(b"confirmed", partition=1)
    leader.loses_answers = True
    with pytest.raises(OutcomeUnknownError):
        first.topic("t").append(b"unconfirmed", partition=1)
    assert [record.value for record in first.topic("t").read(1)] == [b"confirmed"]
    engine_of(first).follow()
    Leader(engine_of(second), 2, FollowerJournal(engine_of(first)))  # it has the commit, so the commit counts
    second.topic("t").append(b"after", partition=1)
    assert [record.value for record in first.topic("t").read(1)] == [b"confirmed", b"unconfirmed", b"after"]
    assert contents(first) == contents(second)


def test_commit_that_other_hosts_have_is_not_repeated_when_the_index_fails(
    copies: list[Store], monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = copies
    Leader(engine_of(first), 1, FollowerJournal(engine_of(second)))
    topic = first.topic("t")

    steps: list[str] = []

    def fail(step: str) -> None:
        steps.append(step)
        if steps.count("index commit") == 2:  # the follower's was the first
            raise lmdb.DiskError("full")

    monkeypatch.setattr(disk, "on_fault_point", fail)
    with pytest.raises(OutcomeUnknownError):
        topic.append(b"once", partition=1)
    monkeypatch.setattr(disk, "on_fault_point", None)
    Leader(engine_of(first), 2, FollowerJournal(engine_of(second)))
    topic.append(b"after", partition=1)
    assert [record.value for record in second.topic("t").read(1)] == [b"once", b"after"]
    assert contents(first) == contents(second)


def test_a_leader_whose_map_is_full_after_the_confirmation_stays_the_leader(
    copies: list[Store], monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = copies
    leader = Leader(engine_of(first), 1, FollowerJournal(engine_of(second)))
    topic = first.topic("keys")
    topic.append(b"early", key=b"a")
    sizes = [engine_of(store).index.map.size() for store in copies]
    is_full = itertools.cycle((True, False))

    def fail(step: str) -> None:
        if step == "index commit" and next(is_full):  # the first attempt of the follower, and of the leader
            raise lmdb.MapFullError("full")

    def decide(snapshot: WritableSnapshot) -> list[Append]:
        snapshot.set_share_member(b"member", b"kept")
        snapshot.write(key_index.KeyIndexBuilder(engine_of(first).journal, state.log_ids).finish)
        return catalog_changes._topic_change_appends(snapshot, engine_of(first), state, 0, {"key_index": True})

    state = engine_of(first).topic("keys")
    with monkeypatch.context() as patch:
        patch.setattr(disk, "on_fault_point", fail)
        engine_of(first).decide(decide)
        topic.append(b"once", key=b"b")
    assert engine_of(first).committer.leadership is leader
    assert engine_of(first).read(Snapshot.share_members, b"") == [(b"member", b"kept")]
    for store, size in zip(copies, sizes, strict=True):
        assert engine_of(store).index.map.size() >= 4 * size
        assert [record.value for record in store.topic("keys").read()] == [b"early", b"once"]
        assert getattr(store.topic("keys").get(b"a"), "value", None) == b"early"


def test_commit_that_the_next_leader_lacks_is_truncated(copies: list[Store]) -> None:
    first, second = copies
    leader = Leader(engine_of(first), 1, FollowerJournal(engine_of(second)))
    leader.followers = ()
    leader.loses_answers = True
    with pytest.raises(OutcomeUnknownError):
        first.topic("t").append_many([b"lost" * 2000] * 100, partition=1)  # in a segment of its own
    engine_of(first).follow()
    own = FollowerJournal(engine_of(first))
    assert own.end.position > own.published.position
    Leader(engine_of(second), 2, own)
    second.topic("t").append(b"after", partition=1)
    assert [record.value for record in first.topic("t").read(1)] == [b"after"]
    assert contents(first) == contents(second)


def test_failed_truncation_is_finished_by_the_next_one(copies: list[Store], monkeypatch: pytest.MonkeyPatch) -> None:
    first, second = copies
    leader = Leader(engine_of(first), 1, FollowerJournal(engine_of(second)))
    leader.followers = ()
    leader.loses_answers = True
    with pytest.raises(OutcomeUnknownError):
        first.topic("t").append_many([b"lost" * 2000] * 100, partition=1)  # in a segment of its own
    engine_of(first).follow()
    own = FollowerJournal(engine_of(first))
    with monkeypatch.context() as patch:
        patch.setattr(disk, "unlink", Mock(side_effect=OSError("the disk failed")))
        with pytest.raises(OSError, match="failed"):
            own.cut(own.published.position)
    own.cut(own.published.position)
    assert FollowerJournal(engine_of(first)).end == own.end
    last = engine_of(first).journal.segments.regions()[-1]
    assert last.number == segment.number_of(own.end.position)
    Leader(engine_of(second), 2, own)
    assert contents(first) == contents(second)


def test_an_append_that_failed_leaves_nothing_to_the_next_epoch(
    copies: list[Store], monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = copies
    follower = FollowerJournal(engine_of(second))
    leader = Leader(engine_of(first), 1, follower)
    with monkeypatch.context() as patch:
        patch.setattr(engine_of(second).journal, "flush", Mock(side_effect=OSError("the disk failed")))
        with pytest.raises(OSError, match="failed"):
            first.topic("t").append(b"unconfirmed", partition=1)
    engine_of(first).follow()
    end = follower.end
    follower.cut(end.position)
    assert FollowerJournal(engine_of(second)).end == end
    leader.followers = ()
    Leader(engine_of(second), 2, FollowerJournal(engine_of(first)))
    assert contents(first) == contents(second)


def test_a_replicated_store_stays_durable(copies: list[Store]) -> None:
    """The other hosts count on what this one has acknowledged."""
    first, second = copies
    Leader(engine_of(first), 1, FollowerJournal(engine_of(second)))
    with pytest.raises(UnsupportedError, match="replicated"):
        first.alter(durability="interval")
    first.alter(segment_bytes=1 << 20)
    assert second.settings["segment_bytes"] == 1 << 20


def test_tail_survives_a_lost_index_without_an_effect(copies: list[Store], tmp_path: Path) -> None:
    first, second = copies
    leader = Leader(engine_of(first), 1, FollowerJournal(engine_of(second)))
    for number in range(3):
        first.topic("t").append(b"%d" % number, partition=1)
    leader.loses_answers = True
    with pytest.raises(OutcomeUnknownError):
        first.topic("t").append(b"unconfirmed", partition=1)
    end = FollowerJournal(engine_of(second)).end
    second.close()
    disk.unlink(tmp_path / "b" / "index")
    with kafkalite.connect(tmp_path / "b") as again:
        assert [record.value for record in again.topic("t").read(1)] == [b"0", b"1", b"2"]
        follower = FollowerJournal(engine_of(again))
        assert follower.end == end
        assert engine_of(again).index.positions().era == 1
        follower.publish(end.position)
        assert [record.value for record in again.topic("t").read(1)][-1] == b"unconfirmed"
        assert again.check().ok
    copies[1] = first


def test_append_on_a_replica_names_the_leader(copies: list[Store]) -> None:
    _, second = copies
    with pytest.raises(NotLeaderError, match="cluster run"):
        second.topic("t").append(b"x")
    run = engine_of(second)._opened.run
    assert run is not None
    write_leader(run, "host-a:9092")
    with pytest.raises(NotLeaderError, match="host-a:9092"):
        second.topic("t").append(b"x")


def test_the_index_of_a_killed_replica_without_commits_is_rebuilt(tmp_path: Path) -> None:
    store = kafkalite.connect(f"{tmp_path}/empty/")
    engine_of(store).set_replica(new_replica_id(), 0)
    Leader(engine_of(store), 1)
    abandon(store)
    (tmp_path / "empty" / "index").unlink()
    with kafkalite.connect(tmp_path / "empty") as store:
        Leader(engine_of(store), 2)
        assert store.topic("t").append(b"first").offset == 0
        assert store.check().ok


def test_key_histories_match_after_merging_deleting_and_a_failover(copies: list[Store]) -> None:
    keys = [b"a", b"b", b"c"]
    expected = list[tuple[int, bytes]]()
    for epoch, gone in enumerate(keys, 1):
        leader, follower = copies if epoch % 2 else copies[::-1]
        engine_of(follower).follow()
        Leader(engine_of(leader), epoch, FollowerJournal(engine_of(follower)))
        topic = leader.topic("keyed", key_index=True)
        for count in (120, 5):  # the key is deleted from merged batches and from others
            leader.compact()
            expected += [
                (topic.append(b"v", key=key).offset, key) for key in itertools.islice(itertools.cycle(keys), count)
            ]
        position = leader._backend.topics.read_bounds([]).position
        assert topic.delete_key(gone) == sum(key == gone for _, key in expected)
        expected = [entry for entry in expected if entry[1] != gone]
        for store in copies:
            assert [(record.offset, record.key) for record in store.topic("keyed").read()] == expected
            by_key = [(record.offset, key) for key in keys for record in store.topic("keyed").read(key=key)]
            assert sorted(by_key) == expected
            topics = store._backend.topics
            assert topics.has_deletions(topics.get("keyed"), {0: 0}, position)
            assert not topics.has_deletions(topics.get("keyed"), {0: 0}, topics.read_bounds([]).position)
            assert store.check().ok


@pytest.mark.parametrize("is_shipped", [False, True])
def test_the_next_leader_decides_an_unconfirmed_deletion(copies: list[Store], is_shipped: bool) -> None:
    first, second = copies
    leader = Leader(engine_of(first), 1, FollowerJournal(engine_of(second)))
    first.topic("keyed", key_index=True).append_many([b"1", b"2", b"3"], keys=[b"a", b"b", b"a"])
    leader.followers = leader.followers if is_shipped else ()
    leader.loses_answers = True
    with pytest.raises(OutcomeUnknownError):
        first.topic("keyed").delete_key(b"a")
    engine_of(first).follow()
    Leader(engine_of(second), 2, FollowerJournal(engine_of(first)))
    second.topic("t").append(b"after")
    for store in copies:
        assert [record.offset for record in store.topic("keyed").read(key=b"a")] == ([] if is_shipped else [0, 2])
    assert contents(first) == contents(second)


def test_a_reader_of_a_follower_notices_that_compaction_has_overtaken_it(copies: list[Store]) -> None:
    leader, follower = copies
    engine_of(follower).follow()
    Leader(engine_of(leader), 1, FollowerJournal(engine_of(follower)))
    topic = leader.topic("prices", cleanup_policy="compact")
    topic.append(b"old", key=b"k")
    records = follower.topic("prices").read()

    topic.append(b"new", key=b"k")
    leader.compact()

    assert [record.value for record in records] == [b"new"]


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no modes")
def test_the_first_user_makes_the_follower_private_too(copies: list[Store]) -> None:
    first, second = copies
    Leader(engine_of(first), 1, FollowerJournal(engine_of(second)))
    place = engine_of(second).place
    place.path.chmod(0o755)
    place.file.chmod(0o644)

    first.admin.add_user("alice", "secret")

    assert second.admin.users() == ["alice"]
    assert place.access().mode == 0o640
