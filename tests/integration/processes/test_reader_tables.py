"""The tables of readers, with processes that only pretend to be in other PID namespaces, and so need no privileges."""

import contextlib
import os
import signal
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.errors import StoreBusyError, StoreFailedError, StoreLocationError
from kafkalite.storage.index import database, reader_tables
from kafkalite.storage.index.reader_table import Table
from kafkalite.storage.index.reader_tables import ReaderTables
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.opening import opener
from kafkalite.system import disk, machine
from kafkalite.system.locks import Locks
from kafkalite.system.platform import native
from tests.conftest import OpenStore
from tests.integration.processes.conftest import Fork
from tests.kit import do_nothing
from tests.kit.forks import Board, ChildFailedError, Forked, until
from tests.unit.storage.kit import batch

pytestmark = pytest.mark.skipif(not disk.HAS_PID_NAMESPACES, reason="only Linux has PID namespaces")

# The cells of the board.
READY, GO = range(2)


def as_container(namespace: int, work: Callable[..., object], path: Path, *arguments: object) -> object:
    """In a child: call `work` with the store, which it opens like a process of another PID namespace."""
    patch = pytest.MonkeyPatch()
    patch.setattr(disk, "pid_namespace", lambda: namespace)
    patch.setattr(native, "pid_namespace", lambda: namespace)
    patch.setattr(native, "host_name", lambda: f"host{namespace}")
    with contextlib.closing(kafkalite.connect(path)) as store:
        return work(store, *arguments)


def start(fork: Fork, work: Callable[..., object], path: Path, board: Board, namespace: int = 1) -> Forked:
    """Run `work` as a container, until it calls `pause`."""
    board[READY] = 0
    child = fork(as_container, namespace, work, path, board)
    until(lambda: board[READY] or not child.is_running(), "the container")
    assert board[READY], child.result()
    return child


def pause(board: Board) -> None:
    board[READY] = 1
    until(lambda: board[GO], "the test")


def count(store: Store) -> int:
    return store.topic("t").end_offsets()[0]


def count_later(store: Store, board: Board) -> int:
    pause(board)
    return count(store)


def append(store: Store, times: int = 1) -> None:
    topic = store.topic("t")
    for number in range(times):
        topic.append(b"", key=b"%d" % number)


def read_twice(store: Store, board: Board) -> None:
    with engine_of(store).reading, engine_of(store).snapshot() as transaction:
        rows = list(transaction.cursor())
        pause(board)
        assert list(transaction.cursor()) == rows


def table_files(path: Path) -> list[str]:
    return sorted(file.name for file in resolve(path).run.glob("readers-*"))


@pytest.fixture
def store(open_store: OpenStore, place: Path) -> Store:
    store = open_store(place, durability="none")
    store.topic("t", key_index=True)
    return store


# The writer's steps


def test_a_snapshot_stays_intact_while_the_map_grows(store: Store, fork: Fork, place: Path, board: Board) -> None:
    reader = start(fork, read_twice, place, board)
    size_before = engine_of(store).index.map.size()

    append(store, 300)
    fork(append, store, 100).result()
    fork(as_container, 2, append, place, 100).result()

    board[GO] = 1
    reader.result()
    assert engine_of(store).index.map.size() > size_before


def test_a_snapshot_is_destroyed_without_step_2(
    store: Store, fork: Fork, place: Path, board: Board, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ReaderTables, "protect_readers", do_nothing)
    reader = start(fork, read_twice, place, board)

    append(store, 50)

    board[GO] = 1
    with pytest.raises(ChildFailedError):
        reader.result()


def test_a_commit_is_visible_at_once(store: Store, fork: Fork, place: Path, board: Board) -> None:
    reader = start(fork, count_later, place, board)

    append(store, 3)
    engine_of(store).write_index(do_nothing)  # LMDB gives an empty transaction no number.

    board[GO] = 1
    assert reader.result() == 3


def test_consecutive_commits_are_visible_at_once(store: Store, fork: Fork, place: Path, board: Board) -> None:
    reader = start(fork, count_later, place, board)
    append(store)

    append(store, 3)

    board[GO] = 1
    assert reader.result() == 4


def append_without_announcing(store: Store, number: signal.Signals) -> None:
    """Append, and get a signal between the commit and step 3."""
    announce = ReaderTables.announce
    patch = pytest.MonkeyPatch()

    def announce_after_signal(tables: ReaderTables, transaction: int) -> None:
        patch.undo()
        signal.raise_signal(number)
        announce(tables, transaction)

    patch.setattr(ReaderTables, "announce", announce_after_signal)
    append(store)


@pytest.mark.parametrize("survivor", ["appends", "reads", "closes", "shrinks"])
def test_the_commit_of_a_writer_that_is_killed_in_step_3_counts(fork: Fork, place: Path, survivor: str) -> None:
    with kafkalite.connect(place) as store:
        topic = store.topic("t")
        topic.append(b"")
        assert fork(as_container, 1, append_without_announcing, place, signal.SIGKILL).wait() == -signal.SIGKILL

        if survivor == "appends":
            assert topic.append(b"").offset == 2
        elif survivor == "reads":
            until(lambda: count(store) == 2, "the commit")
        elif survivor == "shrinks":
            engine_of(store).compact_index()

    with kafkalite.connect(place) as store:
        assert count(store) == (3 if survivor == "appends" else 2)
        assert store.check().ok


def test_ctrl_c_does_not_skip_step_3(store: Store, fork: Fork, place: Path, board: Board) -> None:
    start(fork, count_later, place, board)
    append(store)

    with pytest.raises(KeyboardInterrupt):
        append_without_announcing(store, signal.SIGINT)

    tables = engine_of(store).index.tables
    assert tables is not None
    own_number, other_number = (words[committed] for words, committed, _, _ in tables.views)
    assert other_number == own_number


def test_only_a_new_container_waits_for_a_suspended_writer(
    store: Store, fork: Fork, place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = fork(as_container, 1, append_without_announcing, place, signal.SIGSTOP)
    writer.wait_stopped()
    with monkeypatch.context() as patch:
        patch.setattr(opener, "OPEN_TIMEOUT", 0.3)
        with pytest.raises(ChildFailedError, match=rf"StoreBusyError.*write lock .*{writer.pid}"):
            fork(as_container, 2, count, place).result()

    newcomer = fork(as_container, 2, count, place)
    assert fork(count, store).result() == 0
    assert fork(as_container, 1, count, place).result() == 1

    writer.resume()
    writer.result()
    assert newcomer.result() == 1
    assert count(store) == 1


# Dead and stopped readers


def test_a_dead_reader_in_a_live_container_keeps_no_pages(store: Store, fork: Fork, place: Path, board: Board) -> None:
    start(fork, count_later, place, board)
    start(fork, read_twice, place, board).kill()
    append(store, 200)
    size_before = engine_of(store).index.map.used_bytes()

    append(store, 300)

    assert engine_of(store).index.map.used_bytes() == size_before


def append_impatiently(store: Store, times: int) -> None:
    engine = engine_of(store)
    log_id = engine.topic("t").log_id(0)
    for _ in range(times):
        engine.append([Append(log_id, batch(b""))], timeout=0.05)


def copy_slowly(store: Store, board: Board) -> None:
    disk.on_fault_point = lambda _: pause(board)
    with Path(os.devnull).open("wb") as target:
        engine_of(store).index.copy(target.fileno(), Path(os.devnull))


@pytest.mark.parametrize("read", [read_twice, copy_slowly])
def test_appends_wait_for_a_reader_only_while_its_container_is_paused(
    store: Store, fork: Fork, place: Path, board: Board, monkeypatch: pytest.MonkeyPatch, read: Any
) -> None:
    monkeypatch.setattr(database, "MAX_HELD_BYTES", 1 << 20)
    reader = start(fork, read, place, board)
    append(store, 300)

    reader.stop()
    environment = engine_of(store).index
    until(lambda: any(map(environment._is_stopped, environment._readers())), "the heartbeats to be missed")
    with pytest.raises(StoreBusyError, match=rf"host1:{reader.pid} is stopped .* paused container"):
        append_impatiently(store, 200)

    reader.resume()
    append(store, 200)
    board[GO] = 1
    reader.result()


def test_a_backup_that_began_before_the_first_container_is_not_stopped(
    fork: Fork, place: Path, board: Board, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database, "MAX_HELD_BYTES", 1 << 20)
    kafkalite.connect(place, durability="none").close()
    backup = start(fork, copy_slowly, place, board)

    fork(as_container, 2, append, place, 400).result()

    board[GO] = 1
    backup.result()


# Which table a process gets


def test_a_namespace_has_one_table_and_unused_ones_are_removed(
    store: Store, fork: Fork, place: Path, board: Board
) -> None:
    children = [start(fork, count_later, place, board, namespace) for namespace in (1, 1, 2)]
    assert table_files(place) == ["readers-1-lock", "readers-2-lock"]

    for child in children:
        child.kill()
    append(store, 100)

    # The kernel gives the number of a namespace that has ended to a new one.
    assert fork(as_container, 2, count, place).result() == 100
    assert table_files(place) == ["readers-1-lock"]


@pytest.mark.usefixtures("store")
def test_each_process_without_proc_has_its_own_table(fork: Fork, place: Path, board: Board) -> None:
    for _ in range(2):
        start(fork, count_later, place, board, namespace=0)

    assert len(table_files(place)) == 2


def test_another_c_library_has_its_own_table(
    store: Store, fork: Fork, place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk, "binary_interface", lambda: "another")

    fork(append, store).result()

    assert len(table_files(place)) == 1
    assert count(store) == 1


def test_the_first_container_can_leave_and_return(fork: Fork, place: Path, board: Board) -> None:
    first = start(fork, count_later, place, board)
    with kafkalite.connect(place) as store:
        first.kill()
        append(store, 100)

        fork(as_container, 1, append, place).result()

        assert count(store) == 101


@pytest.mark.usefixtures("store")
def test_the_limit_of_containers_is_named(
    fork: Fork, place: Path, board: Board, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reader_tables, "MAX_TABLES", 2)
    start(fork, count_later, place, board)

    with pytest.raises(ChildFailedError, match="2 containers"):
        fork(as_container, 2, count, place).result()


@pytest.mark.parametrize("unknown", ["first", "second"])
def test_a_table_with_an_unknown_layout_is_not_shared(fork: Fork, place: Path, board: Board, unknown: str) -> None:
    def append_later(store: Store, board: Board) -> None:
        pause(board)
        append(store, 100)

    with pytest.MonkeyPatch.context() as patch:
        if unknown == "first":
            patch.setattr(Table, "measure", do_nothing)
        first = start(fork, append_later, place, board)

    with pytest.MonkeyPatch.context() as patch:
        if unknown == "second":
            patch.setattr(Table, "measure", do_nothing)
        with pytest.raises(StoreLocationError, match="unknown layout"):
            kafkalite.connect(place)

    board[GO] = 1
    first.result()


def test_a_strangers_links_are_not_followed(store: Store, fork: Fork, place: Path, tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.touch()
    for name in ("readers-1", "readers-1-lock"):
        (resolve(place).run / name).symlink_to(victim)

    with pytest.raises(ChildFailedError, match=r"readers-1-lock .*symbolic link"):
        fork(as_container, 1, append, place).result()
    (resolve(place).run / "readers-1-lock").unlink()
    fork(as_container, 1, append, place).result()

    assert victim.read_bytes() == b""
    assert count(store) == 1


def test_a_writer_that_cannot_open_a_table_refuses_to_write(fork: Fork, place: Path, board: Board) -> None:
    store = kafkalite.connect(place)
    append(store)
    reader = start(fork, read_twice, place, board)
    (resolve(place).run / "readers-1-lock").unlink()

    with pytest.raises(StoreFailedError, match="removed or replaced"):
        append(store)

    store.close()
    board[GO] = 1
    reader.result()
    with kafkalite.connect(place) as store:
        assert count(store) == 1


@pytest.mark.usefixtures("store")
def test_another_word_size_is_refused(fork: Fork, place: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine, "WORD_BITS", 16)

    with pytest.raises(ChildFailedError, match=r"StoreLocationError.*this 16-bit process cannot read"):
        fork(as_container, 1, count, place).result()


def test_leftovers_are_not_joined_while_a_process_has_the_file_open_with_others(
    fork: Fork, place: Path, board: Board, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A container that has mounted only the store's file shares nothing but its locks."""
    monkeypatch.setattr(opener, "EXIT_SECONDS", 0)
    start(fork, count_later, place, board).kill()

    with disk.opened(resolve(place).file, write=True) as fd:
        Locks(fd).open.share()
        with pytest.raises(StoreLocationError, match="mount the directory"):
            kafkalite.connect(place)


@pytest.mark.parametrize("bound", [-1, 64 << 20])
def test_a_copy_delays_neither_step_1_nor_a_fork(
    store: Store, fork: Fork, place: Path, board: Board, bound: int
) -> None:
    store.alter(max_store_bytes=bound)
    append(store)
    engine = engine_of(store)

    def pause_copy(name: str) -> None:
        if name == "copy index":
            pause(board)

    with pytest.MonkeyPatch.context() as patch, Path(os.devnull).open("wb") as target, ThreadPoolExecutor() as threads:
        patch.setattr(disk, "on_fault_point", pause_copy)
        copy = threads.submit(engine.index.copy, target.fileno(), Path(os.devnull))
        until(lambda: board[READY], "the copy")

        fork(as_container, 1, append, place, 150).result()
        engine.locks.write.holding(None, engine.index.catch_up)

        board[GO] = 1
        copy.result()
    assert count(store) == 151


@pytest.mark.needs("root")
def test_a_container_whose_table_the_others_could_not_open_is_refused(fork: Fork, place: Path, board: Board) -> None:
    start(fork, count_later, place, board)
    os.chown(resolve(place).index_lock, 1001, 1001)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fchown", do_nothing)
        with pytest.raises(StoreLocationError, match=r"another user.*chmod g\+s"):
            kafkalite.connect(place)

    assert table_files(place) == []
