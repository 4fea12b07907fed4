"""The index's map grows under every kind of write, and a failure to grow loses nothing."""

import contextlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import lmdb
import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import StoreFailedError, StoreFullError
from kafkalite.storage import opening
from kafkalite.storage.copy.backup import superblock_of
from kafkalite.storage.index import checkpoint, index, index_map
from kafkalite.storage.index.index import Index
from kafkalite.storage.journal.place import resolve
from kafkalite.system import disk
from tests.kit.growth import TINY, repeat_every_write

pytestmark = pytest.mark.slow

KEYS = [b"%0100d" % number for number in range(1500)]


@pytest.fixture(autouse=True)
def tiny(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_map, "MIN_SIZE", TINY)


def map_size(store: kafkalite.Store) -> int:
    return engine_of(store).index.map.size()


def keys_of(store: kafkalite.Store) -> list[bytes | None]:
    return sorted(record.key or b"" for record in store.topic("t").read())


def test_one_commit_may_be_many_times_as_large_as_the_map(path: Path) -> None:
    with kafkalite.connect(path, durability="none") as store:
        topic = store.topic("t", partitions=300, key_index=True)
        before = map_size(store)
        topic.append_many(KEYS, keys=KEYS)
        assert map_size(store) >= 4 * before
        assert keys_of(store) == KEYS
        assert store.check().ok


@pytest.mark.parametrize("is_repeated", [False, True], ids=["tiny map", "every write twice"])
def test_maintenance_and_rebuilds_survive_growth(
    tmp_path: Path, is_repeated: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_repeated:
        repeat_every_write(monkeypatch)
    with kafkalite.connect(tmp_path / "s", durability="none") as store:
        topic = store.topic("t", partitions=3, cleanup_policy="compact")
        for value in (b"old", b"new"):
            for at in range(0, len(KEYS), 500):
                topic.append_many([value] * 500, keys=KEYS[at : at + 500])
        topic.alter(key_index=True)
        store.topic("gone", partitions=50, key_index=True).append_many(KEYS[:200], keys=KEYS[:200])
        store.delete_topic("gone")
        store.compact()
        store.backup(tmp_path / "backup")
        assert store.check().ok
    disk.unlink(resolve(tmp_path / "s").index)
    for name in ("s", "backup"):
        with kafkalite.connect(tmp_path / name) as store:
            assert keys_of(store) == KEYS
            assert {getattr(store.topic("t").get(key), "value", None) for key in KEYS[::7]} == {b"new"}
            assert store.check().ok


def test_a_restored_checkpoint_grows(path: Path) -> None:
    with kafkalite.connect(path, durability="none") as store:
        engine, topic = engine_of(store), store.topic("t", key_index=True)
        topic.append(b"", key=KEYS[0])
        checkpoint.take(engine.index, engine.current_location(), lambda _: engine.flush())
        topic.append_many(KEYS[1:], keys=KEYS[1:])
        found = superblock_of(engine)
    place = resolve(path)
    assert opening._resume_from_checkpoint(place, found) is not None
    with contextlib.closing(Index(place.new_index)) as built, built.reading, built.snapshot() as transaction:
        assert len(list(index.rows(transaction, index.KEYS))) == len(KEYS)


def test_opening_keeps_the_index_length_and_trust(path: Path) -> None:
    with kafkalite.connect(path, durability="none") as store:
        store.topic("t", key_index=True).append_many(KEYS, keys=KEYS)
        era = engine_of(store).positions().era
    place = resolve(path)
    length = disk.path_size(place.index)
    for _ in range(3):
        with kafkalite.connect(path) as store:
            assert map_size(store) == length
            engine_of(store).unseal()
            assert engine_of(store).positions().era == era, "a rebuild begins a new era"
        assert disk.path_size(place.index) == length


def test_a_map_is_never_shorter_than_its_file(tmp_path: Path) -> None:
    """On Windows another process's map sets the file's length."""
    Index(tmp_path / "index", create=True).close()
    with contextlib.closing(Index(tmp_path / "index")) as opened:
        fd = disk.open_file(tmp_path / "index", write=True)
        disk.truncate(fd, 64 * TINY)
        disk.close(fd)
        opened.map.enlarge()
        assert opened.map.size() == 64 * TINY


def test_without_address_space_a_commit_fails_and_the_store_stays_usable(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with kafkalite.connect(path, durability="none") as store:
        topic = store.topic("t", key_index=True)
        topic.append(b"", key=KEYS[0])
        with monkeypatch.context() as patch:
            patch.setattr(disk, "can_map", lambda _: False)
            with pytest.raises(StoreFullError, match=r"cannot grow from \d+ to \d+ bytes.*ulimit -v"):
                topic.append_many(KEYS[1:], keys=KEYS[1:])
            assert keys_of(store) == KEYS[:1]
        topic.append_many(KEYS[1:], keys=KEYS[1:])
        assert keys_of(store) == KEYS
        assert store.check().ok


def test_lost_map_raises_and_the_store_reopens(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = kafkalite.connect(path)
    topic = store.topic("t", key_index=True)
    topic.append(b"", key=KEYS[0])
    with monkeypatch.context() as patch:
        patch.setattr(disk, "can_map", lambda _: True)
        patch.setattr(index_map.IndexMap, "size", lambda _: 1 << 59)
        for call in (lambda: topic.append_many(KEYS[1:], keys=KEYS[1:]), topic.end_offsets, store.close):
            with pytest.raises(StoreFailedError, match=r"cannot grow .* close the store and open it again"):
                call()
    with kafkalite.connect(path) as store:
        if keys_of(store) == KEYS[:1]:  # otherwise the index was rebuilt, with the write that was in flight
            store.topic("t").append_many(KEYS[1:], keys=KEYS[1:])
        assert keys_of(store) == KEYS
        assert store.check().ok


@pytest.mark.parametrize("bound", [0, 64 << 20])
def test_a_reader_leaves_the_map_alone_if_a_writer_was_faster(tmp_path: Path, bound: int) -> None:
    """`Index.copy` releases its lock between the error and the resizing, so a write transaction may be open by then."""
    with contextlib.closing(Index(tmp_path / "index", create=True)) as opened, ThreadPoolExecutor(1) as reader:
        opened.set_bound(bound)
        with opened.begin(write=True) as transaction:
            reader.submit(opened.enlarge_or_raise, lmdb.MapResizedError("earlier"), is_write=False).result()
            transaction.put(b"key", b"value")
        assert opened.row_count() == 1


@pytest.mark.parametrize("has_grown", [True, False])
def test_opening_is_repeated_if_another_process_has_enlarged_the_index_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_grown: bool
) -> None:
    """`lmdb.open` maps the file, and then begins a transaction."""
    Index(tmp_path / "index", create=True).close()
    original = lmdb.open

    def fail_once(*_: object, **__: object) -> None:
        monkeypatch.setattr(lmdb, "open", original)
        if has_grown:
            with disk.opened(tmp_path / "index", write=True) as fd:
                disk.truncate(fd, 64 * TINY)
        raise lmdb.MapResizedError("mdb_txn_begin")

    monkeypatch.setattr(lmdb, "open", fail_once)
    with contextlib.nullcontext() if has_grown else pytest.raises(StoreFailedError, match="mdb_txn_begin"):
        Index(tmp_path / "index").close()
