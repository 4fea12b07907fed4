"""Integration tests that extend `tests/unit/storage/test_opening.py`."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.journal.superblock import SuperblockState
from kafkalite.system import disk
from tests.kit.procs import python
from tests.unit.storage.kit import abandon, marked_open, state_of, values
from tests.unit.storage.opening_kit import NAMES, content, filled, holds, rebuilds

__all__ = ["rebuilds"]  # fixtures


def test_a_killed_process_leaves_a_trusted_index(path: Path, rebuilds: list[Path]) -> None:
    code = """
import os, sys, kafkalite
store = kafkalite.connect(sys.argv[1])
for number in range(5):
    store.topic("t", partitions=2).append(b"%d" % number, partition=0)
os._exit(7)
"""
    with python(code, path) as child:
        assert child.wait() == 7
    assert state_of(path).state is SuperblockState.OPEN
    holds(path)
    assert rebuilds == []


# Fails (SIGBUS) as long as LMDB opens a cleanly closed index without a look at its file's size.
def test_a_truncated_index_never_kills_the_process(path: Path) -> None:
    filled(path)
    with resolve(path).index.open("r+b") as stream:
        stream.truncate(2 * disk.PAGE)
    code = """
import sys, kafkalite
with kafkalite.connect(sys.argv[1]) as store:
    assert store.check().ok
"""
    with python(code, path) as child:
        assert child.wait() == 0


def test_a_store_open_with_another_index_schema_is_refused(path: Path) -> None:
    """Each process would misread the rows that the other writes."""
    code = """
import sys, kafkalite
from kafkalite.storage.index import index
index.SCHEMA += 1
try:
    kafkalite.connect(sys.argv[1])
except kafkalite.errors.StoreVersionError as error:
    print("refused", error)
"""
    with kafkalite.connect(path) as store:
        with python(code, path) as child:
            assert "use one release" in child.wait_for("refused")
        assert store.check().ok


def as_nobody(action: Callable[[], object]) -> str:
    """What `action` gives or raises, as text, in a forked child of the user nobody."""
    read, write = os.pipe()
    pid = os.fork()
    if not pid:
        try:
            os.setgid(65534)
            os.setuid(65534)
            text = str(action())
        except BaseException as error:
            text = f"{type(error).__name__}: {error}"
        os.write(write, text.encode()[:60_000])
        os._exit(0)
    os.close(write)
    with os.fdopen(read) as stream:
        answer = stream.read()
    os.waitpid(pid, 0)
    return answer


@pytest.fixture
def public_path(path: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The path, in a directory that everybody may look into."""
    base = tmp_path_factory.getbasetemp()
    for directory in path.parents:
        if base in (directory, *directory.parents) or directory.name.startswith("pytest-"):
            directory.chmod(directory.stat().st_mode | 0o055)
    return path


def _values_of(path: Path) -> list[bytes | None]:
    with kafkalite.connect(path, read_only=True) as store:
        assert store.check().ok
        return values(store)


@pytest.mark.needs("root", "nobody")
def test_a_closed_store_is_read_without_the_permission_to_write(public_path: Path) -> None:
    filled(public_path)
    before = content(public_path)
    assert as_nobody(lambda: _values_of(public_path)) == str(NAMES)
    assert content(public_path) == before

    def append() -> None:
        with kafkalite.connect(public_path, read_only=True) as store:
            store.topic("t").append(b"x")

    assert as_nobody(append).startswith("StorePermissionError")
    assert as_nobody(lambda: kafkalite.connect(public_path).topic("t").append(b"x")).startswith("StorePermissionError")


@pytest.mark.needs("root", "nobody")
def test_a_store_that_was_not_closed_is_read_without_the_permission_to_write(public_path: Path) -> None:
    filled(public_path)
    abandon(marked_open(public_path))
    answer = as_nobody(lambda: _values_of(public_path))
    assert answer == str(_values_of(public_path))


@pytest.mark.needs("root", "nobody")
def test_a_reader_without_locks_notices_a_writer(public_path: Path) -> None:
    filled(public_path)
    opened = os.pipe()
    written = os.pipe()

    def look_twice() -> list[bytes | None]:
        with kafkalite.connect(public_path, read_only=True) as store:
            before = values(store)
            os.write(opened[1], b"x")
            os.read(written[0], 1)
            return before + values(store)

    pid = os.fork()
    if not pid:
        os.read(opened[0], 1)
        holds(public_path)
        os.write(written[1], b"x")
        os._exit(0)
    answer = as_nobody(look_twice)
    os.write(opened[1], b"x")  # had it failed before it could say so
    os.waitpid(pid, 0)
    for fd in (*opened, *written):
        os.close(fd)
    assert answer.startswith("StoreFailedError")
