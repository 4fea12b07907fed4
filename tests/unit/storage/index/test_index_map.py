"""The index's map grows under every kind of write, and a failure to grow loses nothing."""

import contextlib
import mmap
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import lmdb
import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import StoreFailedError, StoreFullError
from kafkalite.storage.copy.backup import superblock_of
from kafkalite.storage.index import checkpoint, index, index_map
from kafkalite.storage.index.database import Index
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.opening import rebuilding
from kafkalite.storage.rebuild_progress import RebuildProgress
from kafkalite.storage.space import Space
from kafkalite.system import disk
from tests.kit.growth import TINY, repeat_every_write

KEYS = [b"%0100d" % number for number in range(1500)]


needs_headroom = pytest.mark.skipif(disk.MAP_EXTENDS_FILE, reason="a larger map would take disk space")


@pytest.fixture(autouse=True)
def tiny(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_map, "MIN_SIZE", TINY)


@pytest.fixture
def no_headroom(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the map only double, so that it grows during many writes."""
    monkeypatch.setattr(index_map, "GROWTH_HEADROOM", 0)


@pytest.fixture
def repetitions(monkeypatch: pytest.MonkeyPatch) -> list[Path]:
    """The path of an index, for each transaction that did not fit into its map."""
    paths: list[Path] = []
    enlarge_or_raise = Index.enlarge_or_raise

    def record(self: Index, error: lmdb.Error, **options: bool) -> None:
        if isinstance(error, lmdb.MapFullError):
            paths.append(self.path)
        enlarge_or_raise(self, error, **options)

    monkeypatch.setattr(Index, "enlarge_or_raise", record)
    return paths


def map_size(store: kafkalite.Store) -> int:
    return engine_of(store).index.map.size()


def keys_of(store: kafkalite.Store) -> list[bytes | None]:
    return sorted(record.key or b"" for record in store.topic("t").read())


@pytest.mark.usefixtures("no_headroom")
def test_one_commit_may_be_many_times_as_large_as_the_map(path: Path) -> None:
    # An empty index is larger with larger pages, as on macOS.
    key_count = len(KEYS) * mmap.PAGESIZE // 4096
    keys = [b"%0100d" % number for number in range(key_count)]
    with kafkalite.connect(path, durability="none") as store:
        topic = store.topic("t", partitions=300, key_index=True)
        before = map_size(store)

        topic.append_many(keys, keys=keys)

        assert map_size(store) >= 4 * before
        assert keys_of(store) == keys
        assert store.check().ok


def schedule_records(store: kafkalite.Store) -> None:
    store.topic("t").append_many(KEYS * 3, delay=3600)


def append_keys(store: kafkalite.Store) -> None:
    store.topic("t", key_index=True).append_many(KEYS, keys=KEYS)


def build_key_index(store: kafkalite.Store) -> None:
    topic = store.topic("t")
    topic.append_many(KEYS, keys=KEYS)
    topic.alter(key_index=True)


def commit_transaction(store: kafkalite.Store) -> None:
    topic = store.topic("t", key_index=True)
    with store.transaction() as transaction:
        for key in KEYS:
            transaction.send(topic, b"", key=key)


def append_to_many_partitions(store: kafkalite.Store) -> None:
    keys = [b"%d" % number for number in range(10_000)]
    store.topic("t", partitions=5000).append_many(keys, keys=keys)


@needs_headroom
@pytest.mark.parametrize(
    "commit", [schedule_records, append_keys, build_key_index, commit_transaction, append_to_many_partitions]
)
def test_a_large_commit_is_repeated_at_most_once(
    path: Path,
    repetitions: list[Path],
    monkeypatch: pytest.MonkeyPatch,
    commit: Callable[[kafkalite.Store], None],
) -> None:
    with kafkalite.connect(path, durability="none") as store:
        repetitions.clear()

        commit(store)

        assert engine_of(store).index.map.used_bytes() > 4 * TINY
        assert len(repetitions) <= 1
        assert store.check().ok


@needs_headroom
def test_a_commit_that_needs_a_large_segment_is_not_repeated(path: Path, repetitions: list[Path]) -> None:
    with kafkalite.connect(path, durability="none") as store:
        topic = store.topic("t")
        repetitions.clear()

        topic.append_many(KEYS * 4, delay=3600)

        assert engine_of(store).index.map.used_bytes() > 4 * TINY
        assert repetitions == []


@needs_headroom
def test_a_rebuild_is_repeated_at_most_once(path: Path, repetitions: list[Path]) -> None:
    with kafkalite.connect(path, durability="none") as store:
        append_keys(store)
    disk.unlink(resolve(path).index)
    repetitions.clear()

    with kafkalite.connect(path) as store:
        assert keys_of(store) == KEYS

    assert repetitions.count(resolve(path).new_index) == 1


@pytest.mark.parametrize(
    ("name", "value"),
    [("MAP_EXTENDS_FILE", True), ("address_space_limit", lambda: 4 << 30), ("can_map", lambda size: size < 1 << 30)],
    ids=["Windows", "ulimit -v", "little address space"],
)
def test_a_map_only_doubles_where_headroom_is_not_free(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, value: object
) -> None:
    with contextlib.closing(Index(tmp_path / "index", create=True)) as opened:
        monkeypatch.setattr(disk, name, value)

        opened.map.enlarge()

        assert opened.map.size() == 2 * TINY


def test_a_bound_that_is_set_later_removes_the_headroom(path: Path) -> None:
    with kafkalite.connect(path, durability="none") as store:
        append_keys(store)

        store.alter(max_store_bytes=64 << 20)
        store.topic("t").append(b"", key=b"key")

        assert map_size(store) == disk.path_size(resolve(path).index)


def test_a_bounded_store_gets_no_headroom(path: Path) -> None:
    with kafkalite.connect(path, durability="none", max_store_bytes=64 << 20) as store:
        store.topic("t").append_many(KEYS * 4, delay=3600)

        assert map_size(store) == disk.path_size(resolve(path).index)


def test_a_map_that_grows_while_a_bounded_store_is_opened_keeps_no_headroom(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kafkalite.connect(path, max_store_bytes=64 << 20).close()
    real_init = Space.__init__

    def grow_first(self: Space, *arguments: Any) -> None:
        [opened] = [argument for argument in arguments if isinstance(argument, Index)]
        opened.map.enlarge()
        real_init(self, *arguments)

    monkeypatch.setattr(Space, "__init__", grow_first)

    with kafkalite.connect(path) as store:
        assert map_size(store) <= 2 * engine_of(store).index.map.length()


@pytest.mark.usefixtures("no_headroom")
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


@pytest.mark.usefixtures("no_headroom")
def test_a_restored_checkpoint_grows(path: Path) -> None:
    with kafkalite.connect(path, durability="none") as store:
        engine = engine_of(store)
        topic = store.topic("t", key_index=True)
        topic.append(b"", key=KEYS[0])
        checkpoint.take(engine.index, engine.current_location(), lambda _: engine.flush())
        topic.append_many(KEYS[1:], keys=KEYS[1:])
        block = superblock_of(engine)
    place = resolve(path)
    assert rebuilding._resume_from_checkpoint(place, block, RebuildProgress(path, "of a test")) is not None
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
            engine_of(store).prepare_to_write()
            assert engine_of(store).positions().era == era, "a rebuild begins a new era"
        assert disk.path_size(place.index) == length


@pytest.mark.usefixtures("no_headroom")
def test_a_map_is_never_shorter_than_its_file(tmp_path: Path) -> None:
    """On Windows another process's map sets the file's length."""
    Index(tmp_path / "index", create=True).close()
    with contextlib.closing(Index(tmp_path / "index")) as opened:
        fd = disk.open_file(tmp_path / "index", write=True)
        disk.truncate(fd, 64 * TINY)
        disk.close(fd)
        opened.map.enlarge()
        assert opened.map.size() == 64 * TINY


@pytest.mark.usefixtures("no_headroom")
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


@pytest.mark.usefixtures("no_headroom")
def test_lost_map_raises_and_the_store_reopens(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = kafkalite.connect(path)
    topic = store.topic("t", key_index=True)
    topic.append(b"", key=KEYS[0])
    with monkeypatch.context() as patch:
        patch.setattr(disk, "can_map", lambda _: True)
        patch.setattr(index_map.IndexMap, "size", lambda _: 1 << 59)
        for call in (lambda: topic.append_many(KEYS[1:], keys=KEYS[1:]), topic.end_offsets, store.close):
            with pytest.raises(StoreFailedError, match=r"cannot grow .* close the store"):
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
