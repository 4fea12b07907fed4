"""`Engine.read` and `Engine.decide` pass a typed snapshot to a function."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.errors import ClosedError, UnknownTopicError
from kafkalite.storage.snapshot import Snapshot, WritableSnapshot

pytestmark = pytest.mark.store("memory")


def test_a_snapshot_shows_offsets_and_keys(store: kafkalite.Store) -> None:
    topic = store.topic("t", key_index=True)
    for key, value in [(b"a", b"1"), (b"b", b"2"), (b"a", b"3"), (b"b", None)]:
        topic.append(value, key=key)
    topic.delete_records({0: 1})
    engine_of(store).flush()
    log_id = engine_of(store).topic("t").log_id(0)

    def check(snapshot: Snapshot) -> None:
        assert snapshot.topics_since(0, ())[1] == ["t"]
        assert snapshot.topic("missing") is None
        assert snapshot.log_start_offset(log_id) == 1
        assert snapshot.high_watermark(log_id) == 4
        assert [row.last_offset for row in snapshot.batches(log_id, 2)] == [2, 3]
        assert [snapshot.key_offset(log_id, key) for key in (b"a", b"b", b"c")] == [2, -1, -1]
        assert [list(snapshot.key_history(log_id, key, 1, 4)) for key in (b"a", b"b", b"c")] == [[2], [1, 3], []]

    engine_of(store).read(check)


def test_refreshing_a_deleted_topic_fails(store: kafkalite.Store) -> None:
    state = engine_of(store).topic(store.topic("t").name)
    store.delete_topic("t")
    with pytest.raises(UnknownTopicError, match="was deleted"):
        engine_of(store).read(Snapshot.refresh, state)
    assert not engine_of(store).reading.is_own()  # the error released the lock


def test_only_a_writable_snapshot_sets_volatile_state(store: kafkalite.Store) -> None:
    def lock(snapshot: WritableSnapshot) -> list[Append]:
        snapshot.set_share_locks(b"key", b"locks")
        return []

    engine_of(store).decide(lock)
    assert engine_of(store).read(Snapshot.share_locks, b"key") == b"locks"
    assert engine_of(store).read(Snapshot.locked_share_partitions, b"k") == [b"key"]
    assert not engine_of(store).read(lambda snapshot: isinstance(snapshot, WritableSnapshot))


def test_a_closed_engine_refuses_to_read(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "s.klite") as store:
        engine = engine_of(store)
    with pytest.raises(ClosedError):
        engine.read(Snapshot.version)
