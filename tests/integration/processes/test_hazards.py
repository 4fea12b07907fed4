"""What the surrounding program may do to descriptors, locks and system calls: see the hazards in tests/hazards.md."""

import contextlib
import mmap
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

import kafkalite
from kafkalite.errors import StoreFailedError, StoreVersionError
from kafkalite.storage.engine import open_engine
from kafkalite.storage.index import index
from kafkalite.storage.journal.place import resolve
from kafkalite.system import descriptors, disk
from kafkalite.system.access import FileAccess
from tests.integration.processes.conftest import Fork
from tests.kit import workload
from tests.kit.forks import Board, until
from tests.kit.manual_clock import ManualClock

assert sys.platform != "win32" or not TYPE_CHECKING

NOBODY = 65534


def misplaced() -> list[str]:
    """Return what descriptors 0 to 2 refer to, other than the null device."""
    return [name for name in map(disk.known_path, range(3)) if name not in ("", os.devnull)]


@pytest.mark.needs("proc")
def test_no_file_gets_a_standard_descriptor(fork: Fork, path: Path) -> None:
    """They are closed again before every step on a file."""

    def daemon() -> list[str]:
        problems = []

        def close_streams(_step: str = "") -> None:
            problems.extend(misplaced())
            if not problems:
                os.closerange(0, 3)

        os.closerange(0, 3)
        workload.use_server(path, close_streams)
        with ManualClock().installed():  # pauses the background threads
            disk.on_fault_point = disk.on_read_fault_point = close_streams
            workload.use_files(path, close_streams)
        return problems

    assert fork(daemon).result() == []


@pytest.mark.needs("proc")
def test_a_descriptor_that_another_thread_frees_at_the_last_moment_is_not_kept(fork: Fork, tmp_path: Path) -> None:
    def daemon() -> None:
        events = {"open", "mmap.__new__"}

        def free_once(event: str, _: object) -> None:
            if event in events:
                events.remove(event)
                os.close(2)

        os.closerange(0, 3)
        descriptors.fill_standard()
        sys.addaudithook(free_once)
        fd = disk.open_file(tmp_path / "file", write=True, create=True)
        os.ftruncate(fd, mmap.PAGESIZE)
        with disk.map_shared(fd, mmap.PAGESIZE):
            assert misplaced() == []
            assert events == set()

    fork(daemon).result()


def test_closing_another_descriptor_releases_no_lock(fork: Fork, path: Path, tmp_path: Path) -> None:
    board = Board()

    def read() -> None:
        with kafkalite.connect(path) as store:
            store.topic("orders").append(b"first")
            engine = open_engine(path)
            with engine.index.reading, engine.index.snapshot() as transaction:
                before = list(transaction.cursor())
                for file in filter(Path.is_file, tmp_path.rglob("*")):
                    file.read_bytes()
                board[0] = 1
                until(lambda: board[1], "the writer")
                assert list(transaction.cursor()) == before
            assert store.topic("orders").append(b"last").offset == 51

    def write() -> None:
        with kafkalite.connect(path) as store:
            for _ in range(50):
                store.topic("orders").append(b"other")

    reader = fork(read)
    until(lambda: board[0], "the reader")
    fork(write).result()
    board[1] = 1
    reader.result()


def test_a_second_copy_of_the_library_is_refused(fork: Fork, path: Path) -> None:
    def work() -> None:
        with kafkalite.connect(path) as store:
            for name in [name for name in sys.modules if name.partition(".")[0] == "kafkalite"]:
                del sys.modules[name]
            second = __import__("kafkalite")
            with pytest.raises(second.KafkaliteError, match="already open"):
                second.connect(path)
            assert store.topic("orders").append(b"tea").offset == 0
            fd = disk.open_file(resolve(path).index_lock, write=True)
            assert all(disk.is_locked(fd, byte, also_shared=True) for byte in (0, os.getpid()))

    fork(work).result()


def test_another_release_or_lock_file_cannot_join(fork: Fork, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    board = Board()

    def hold() -> None:
        with kafkalite.connect(path):
            board[0] = 1
            until(lambda: board[1], "the test")

    holder = fork(hold)
    until(lambda: board[0], "the holder")
    with monkeypatch.context() as patch:
        patch.setattr(index, "SCHEMA", index.SCHEMA + 1)
        with pytest.raises(StoreVersionError, match="use one release"):
            kafkalite.connect(path)
    resolve(path).index_lock.unlink()
    with pytest.raises(StoreFailedError, match="removed or replaced"):
        kafkalite.connect(path)
    board[1] = 1
    holder.result()


@pytest.mark.needs("proc")
def test_journal_and_index_are_mapped_read_only(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("orders").append(b"tea")
        assert list(store.topic("orders").read())
        maps = [line.split() for line in Path("/proc/self/maps").read_text().splitlines() if str(path) in line]
    place = resolve(path)
    assert {Path(mapping[-1]) for mapping in maps if "w" in mapping[1]} == {place.index_lock, place.run / "page"}


def test_the_index_does_not_get_uninitialized_memory(path: Path) -> None:
    with contextlib.closing(open_engine(path, create=True)) as engine:
        assert engine.index.env.flags()["meminit"]


@pytest.mark.needs("root")
@pytest.mark.parametrize(
    ("user", "owner", "wanted", "calls"),
    [
        (0, (0, 0), (0, 0), 0),
        (0, (0, 0), (NOBODY, 0), 1),
        (NOBODY, (NOBODY, NOBODY), (0, NOBODY), 0),
        (NOBODY, (NOBODY, NOBODY), (NOBODY, 7), 1),
        (NOBODY, (NOBODY, NOBODY), (NOBODY, 8), 0),
        (NOBODY, (0, 0), (0, 7), 0),
    ],
)
def test_an_owner_is_changed_only_if_that_is_needed_and_allowed(
    fork: Fork, tmp_path: Path, user: int, owner: tuple[int, int], wanted: tuple[int, int], calls: int
) -> None:
    def work() -> int:
        fd = disk.open_file(tmp_path / "file", write=True, create=True)
        events = []
        os.fchown(fd, *owner)
        os.setgroups([7])
        os.setgid(user)
        os.setuid(user)
        sys.addaudithook(lambda event, _: events.append(event))
        disk.grant(fd, FileAccess(0o660, *wanted))
        return events.count("os.chown")

    assert fork(work).result() == calls


@pytest.mark.needs("root")
def test_a_setgid_directory_needs_no_change_of_owner(fork: Fork, path: Path) -> None:
    def work() -> int:
        events = []
        sys.addaudithook(lambda event, _: events.append(event))
        workload.use_files(path)
        return events.count("os.chown")

    os.chown(path.parent, 0, 7)
    path.parent.chmod(0o2770)
    assert fork(work).result() == 0
