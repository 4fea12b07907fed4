"""A process that is killed while it holds one of LMDB's locks, which are semaphores on macOS."""

import ctypes
import os
import re
import signal
import time
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage.index.environment import NAME_FIELDS, TRANSACTION_FIELD
from kafkalite.storage.journal.place import resolve
from kafkalite.system import disk, processes
from tests.kit import procs

needs_semaphores = pytest.mark.skipif(not disk.LMDB_USES_SEMAPHORES, reason="LMDB uses no semaphores here")

OPEN = """
import sys, kafkalite
from kafkalite.api.store import engine_of
store = kafkalite.connect(sys.argv[1])
index = engine_of(store).index
"""
IN_A_WRITE = """
def write():
    with index.begin(write=True):
        print("ready", flush=True)
        input()
engine_of(store).locks.write.holding(None, write)
"""
DOOM = """
__import__("os").environ["MACOS_LIKE_KILL_HOLDER"] = "1"
"""
READING = """
transactions = [index.begin(), index.begin()]
"""
"""The process has a slot for one transaction, so only the second one locks the table of readers."""
PAUSE = """
__import__("logging").basicConfig()
print("ready", flush=True)
input()
"""
APPEND = """
print(store.topic("t").append(b"x").offset)
store.close()
"""
IN_A_COMMIT = f"""
with open(f"{{index.path}}-lock", "r+b", buffering=0) as file:
    store.topic("t").append(b"x")
    file.seek({TRANSACTION_FIELD.start})
    file.write((index.env.info()["last_txnid"] - 1).to_bytes(8, sys.byteorder))
    print("ready", flush=True)
    input()
"""
"""The state after LMDB has written the meta page of a commit, and before it has published the transaction's number."""


def kill_in(code: str, path: Path) -> None:
    with procs.python(OPEN + code, path) as child:
        child.wait_for("ready")
        child.kill()


def semaphore_names(path: Path) -> set[bytes]:
    """Read them in another process: closing the lock file would release the POSIX locks of this one."""
    with procs.python("import sys; print(open(sys.argv[1], 'rb').read(96).hex())", resolve(path).index_lock) as child:
        header = bytes.fromhex(*child.succeed())
    return {header[field].partition(b"\0")[0] for field in NAME_FIELDS}


def is_removed_now(semaphore: bytes) -> bool:
    return not ctypes.CDLL(None).sem_unlink(semaphore)


def append_elsewhere(path: Path) -> int:
    """Append in another process, because a wait for a semaphore cannot be interrupted."""
    with procs.python(OPEN + APPEND, path) as child:
        return int(*child.succeed())


def test_a_killed_writer_blocks_neither_others_nor_the_next_opening(path: Path) -> None:
    with kafkalite.connect(path) as store:
        kill_in(IN_A_WRITE, path)
        assert append_elsewhere(path) == 0
        assert store.topic("t").append(b"x").offset == 1
    kill_in(IN_A_WRITE, path)
    assert append_elsewhere(path) == 2


@pytest.mark.skipif("MACOS_LIKE" not in os.environ, reason="needs the emulation: .ci/macos-like")
@pytest.mark.parametrize("code", [OPEN + DOOM + READING, DOOM + OPEN], ids=["reading", "opening"])
def test_a_killed_reader_blocks_nobody_and_leaves_no_semaphore(path: Path, code: str) -> None:
    with kafkalite.connect(path) as store:
        with procs.python(code, path) as child:
            assert child.wait() == -signal.SIGKILL
        names = semaphore_names(path)
        assert append_elsewhere(path) == 0
        assert store.check().ok
        assert not any(map(is_removed_now, names))


@needs_semaphores
def test_a_writer_continues_after_a_commit_that_was_written_but_not_published(path: Path) -> None:
    with kafkalite.connect(path) as store:
        kill_in(IN_A_COMMIT, path)
        assert append_elsewhere(path) == 1
        assert store.check().ok


@needs_semaphores
def test_no_semaphore_has_a_name_while_a_store_is_open(path: Path) -> None:
    """So none can be left behind, or be shared with a process that is killed."""
    with procs.python(OPEN + PAUSE, path) as first:
        first.wait_for("ready")
        names = semaphore_names(path)
        with procs.python(OPEN + PAUSE, path) as second:
            second.wait_for("ready")
            names |= semaphore_names(path)
            assert [name[:1] for name in names] == [b"/"] * 4
            assert not any(map(is_removed_now, names))


@needs_semaphores
def test_readers_of_different_processes_take_turns_to_claim_a_slot(path: Path) -> None:
    with kafkalite.connect(path) as store, procs.python(OPEN + PAUSE + READING + APPEND, path) as child:
        child.wait_for("ready")

        def while_locked() -> None:
            child.say("")
            complaint = rf"reader lock .*process {processes.current()} "
            while not any(re.search(complaint, line) for line in child.complaints):
                assert child.is_running()
                time.sleep(0.05)

        engine_of(store).index.env._locked(while_locked)
        assert child.succeed()[-1] == "0"
