"""Copying a whole store to another host."""

import contextlib
import random
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import CorruptRecordError, StoreFullError, StoreLocationError, StoreNotFoundError
from kafkalite.network.replication import copying
from kafkalite.storage.journal import segment
from kafkalite.system import disk
from tests.conftest import OpenStore
from tests.unit.network.replication.kit import Wire, transfer

SEGMENT_BYTES = segment.FIRST_SIZE


def assert_is_copy(path: Path, store: kafkalite.Store) -> None:
    with kafkalite.connect(path, create=False) as copy:
        copied, expected = (
            [(record.offset, record.value) for record in replica.topic("t").read()] for replica in (copy, store)
        )
        is_equal = copied == expected
        assert is_equal
        assert copy.check().ok
    assert not [sibling.name for sibling in path.parent.glob(f"{path.name}-*")]


@pytest.fixture
def store(tmp_path: Path, open_store: OpenStore) -> kafkalite.Store:
    """A store with one record in each of eight segments."""
    (tmp_path / "a").mkdir()
    store = open_store(f"{tmp_path}/a/store/", segment_bytes=SEGMENT_BYTES)
    for _ in range(8):
        store.topic("t").append(random.randbytes(SEGMENT_BYTES * 9 // 10))
    return store


def test_a_copy_is_sent_from_the_journal_itself(tmp_path: Path, store: kafkalite.Store) -> None:
    """A large store would not fit on the leader's disk twice, and the host would not wait until it was copied there."""
    store.topic("t").append(random.randbytes(SEGMENT_BYTES))
    store.topic("t").delete_records({0: 1})
    (tmp_path / "b" / "lost+found").mkdir(parents=True)
    seen: set[str] = set()
    transfer(store, tmp_path / "b", Wire(lambda: seen.update(entry.name for entry in (tmp_path / "a").iterdir())))
    assert seen == {"store"}
    assert (tmp_path / "b" / "lost+found").is_dir()
    assert_is_copy(tmp_path / "b", store)


def interrupt(store: kafkalite.Store, target: Path, limit: int, **options: bool) -> None:
    """The host waits for the next attempt. Any other error would discard what it has received."""
    with pytest.raises(ConnectionError, match="incomplete"):
        transfer(store, target, Wire(limit=limit), **options)


@pytest.fixture
def small_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copying, "CHUNK_BYTES", 512)


@pytest.mark.usefixtures("small_reads")
def test_a_copy_resumes_by_whole_segments(tmp_path: Path, store: kafkalite.Store) -> None:
    for _ in range(3):
        interrupt(store, tmp_path / "b", 5 * SEGMENT_BYTES // 2)
        store.topic("t").append(b"meanwhile")
    assert transfer(store, tmp_path / "b") < 5 * SEGMENT_BYTES // 2
    assert_is_copy(tmp_path / "b", store)


@pytest.mark.usefixtures("small_reads")
@pytest.mark.usefixtures("regular_first_segment")
def test_a_copy_that_breaks_between_two_segments_resumes_too(tmp_path: Path, store: kafkalite.Store) -> None:
    """A tar archive may end there."""
    transfer(store, tmp_path / "whole", wire := Wire())
    interrupt(store, tmp_path / "b", wire.sent.getvalue().index(segment.file_name(8).encode()))
    assert transfer(store, tmp_path / "b") < SEGMENT_BYTES
    assert_is_copy(tmp_path / "b", store)


def test_a_resumed_copy_has_no_segment_that_was_freed_meanwhile(tmp_path: Path, store: kafkalite.Store) -> None:
    """The next segment has a link by then, which the host lacks."""
    interrupt(store, tmp_path / "b", 6 * SEGMENT_BYTES)
    store.topic("t").delete_records({0: 3})
    store.compact()
    assert transfer(store, tmp_path / "b") < 3 * SEGMENT_BYTES
    assert not (tmp_path / "b" / segment.file_name(2)).exists()
    assert_is_copy(tmp_path / "b", store)


def test_a_copy_from_another_store_restarts(tmp_path: Path, store: kafkalite.Store, open_store: OpenStore) -> None:
    other = open_store(f"{tmp_path}/other/", segment_bytes=SEGMENT_BYTES)
    for _ in range(8):
        other.topic("t").append(random.randbytes(SEGMENT_BYTES * 9 // 10))
    interrupt(other, tmp_path / "b", 6 * SEGMENT_BYTES)
    transfer(store, tmp_path / "b")
    assert_is_copy(tmp_path / "b", store)


def test_a_damaged_part_of_a_copy_is_not_offered_again(tmp_path: Path, store: kafkalite.Store) -> None:
    interrupt(store, tmp_path / "b", 6 * SEGMENT_BYTES)
    with (tmp_path / "b-received" / segment.file_name(2)).open("r+b") as file:
        file.seek(5000)
        file.write(bytes(8))
    with pytest.raises(CorruptRecordError):
        transfer(store, tmp_path / "b")
    transfer(store, tmp_path / "b")
    assert_is_copy(tmp_path / "b", store)


@pytest.mark.parametrize(
    ("free", "leader_allows", "host_allows", "is_discarded"),
    [(0.5, True, True, True), (0.5, False, True, False), (0.5, True, False, False), (3, True, True, False)],
)
def test_the_old_store_is_discarded_only_if_that_is_needed_and_allowed(
    tmp_path: Path, store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, free: float, *, leader_allows: bool,
    host_allows: bool, is_discarded: bool,
) -> None:  # fmt: skip
    target = tmp_path / "b"
    transfer(store, target)
    target.chmod(0o750)
    (target / "lost+found").mkdir()
    with (
        monkeypatch.context() as patched,
        contextlib.suppress(ConnectionError if is_discarded or free > 2 else StoreFullError),
    ):
        patched.setattr(disk, "free_bytes", lambda _: int(free * engine_of(store).space.used_bytes()))
        transfer(store, target, Wire(limit=4 * SEGMENT_BYTES), leader_allows=leader_allows, may_discard=host_allows)
    assert any(target.glob("*.segment")) != is_discarded
    with pytest.raises(StoreNotFoundError, match="copy") if is_discarded else contextlib.nullcontext():
        kafkalite.connect(target).close()  # which would otherwise create an empty store
    transfer(store, target)
    assert_is_copy(target, store)
    assert (target / "lost+found").is_dir()


@pytest.mark.parametrize("name", ["b-received", "b-replaced", "b-damaged"])
@pytest.mark.parametrize("kind", ["file", "store"])
def test_a_copy_refuses_what_only_has_the_name_of_one(
    tmp_path: Path, open_store: OpenStore, name: str, kind: str
) -> None:
    if kind == "store":
        kafkalite.connect(tmp_path / name).close()
    else:
        (tmp_path / name).mkdir()
        (tmp_path / name / "index").write_text("my notes")
    before = set((tmp_path / name).iterdir())

    with pytest.raises(StoreLocationError, match=name):
        transfer(open_store(tmp_path / "a"), tmp_path / "b", keeps_old=True)

    assert set((tmp_path / name).iterdir()) == before


def test_a_replica_that_needs_no_copy_removes_only_an_unfinished_one(tmp_path: Path, open_store: OpenStore) -> None:
    first, second = open_store(tmp_path / "a"), open_store(tmp_path / "b")
    first.backup(tmp_path / "a-received")
    first.backup(tmp_path / "b-received")

    for replica in (first, second):
        copying.remove_unfinished(engine_of(replica))

    assert not (tmp_path / "a-received").exists()
    assert (tmp_path / "b-received" / "superblock").exists()


def test_a_users_file_stays_in_the_directory_of_a_replaced_replica(tmp_path: Path, open_store: OpenStore) -> None:
    leader = open_store(tmp_path / "a")
    transfer(leader, tmp_path / "b")
    (tmp_path / "b" / "notes").write_text("my notes")

    transfer(leader, tmp_path / "b")

    assert (tmp_path / "b" / "notes").read_text() == "my notes"
