"""Integration tests that extend `tests/unit/api/test_bad_input.py`."""

import contextlib
import os
from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.errors import ForkedError
from tests.kit import procs
from tests.kit.mounts import in_mount_namespace, mount_tmpfs
from tests.kit.stored import stored_values

OpenStore = Callable[..., Store]


# Once broken: the page of `run/` stays open, and mapped for writing, while anything refers to the closed store.
def test_closed_store_holds_no_files(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "s") as store:
        store.topic("t").append(b"v")
        assert store.check().ok
    assert str(tmp_path) not in Path("/proc/self/maps").read_text()
    for link in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # closed since it was listed
            assert str(tmp_path) not in str(link.readlink())


AS_NOBODY = """
import os, pwd, sys
sys.dont_write_bytecode = True
import kafkalite
with kafkalite.connect(":memory:") as warm:  # all that is imported late: nobody may not read where Python lies
    warm.topic("t").append(b"v")
    list(warm.topic("t").read())
nobody = pwd.getpwnam("nobody")
os.setgroups([]); os.setgid(nobody.pw_gid); os.setuid(nobody.pw_uid)
path, read_only = sys.argv[1], sys.argv[2] == "True"
try:
    with kafkalite.connect(path, read_only=read_only) as store:
        print("read", [record.value for record in store.topic("t", create=False).read()])
        store.topic("t", create=False).append(b"written")
except kafkalite.KafkaliteError as error:
    print("error", type(error).__name__, error)
"""


def as_nobody(path: Path, *, read_only: bool = False) -> list[str]:
    with procs.python(AS_NOBODY, path, read_only, cwd=Path("/")) as child:
        return child.succeed()


def make_sound(path: Path) -> Path:
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"v")
        assert store.check().ok
    return path


@pytest.mark.needs("root", "nobody")
@pytest.mark.parametrize("name", ["s.klite", "s"])
def test_a_store_that_may_only_be_read_is_read_and_not_written(open_to_all: Path, name: str) -> None:
    path = make_sound(open_to_all / name)
    read_result, opened = as_nobody(path)
    assert read_result == "read [b'v']"
    assert opened.startswith("error StorePermissionError"), opened
    assert name in opened
    assert "is read-only" in opened
    read_result, refused = as_nobody(path, read_only=True)
    assert read_result == "read [b'v']"
    assert refused.startswith("error StorePermissionError"), refused
    assert "read_only" in refused or "read-only" in refused


@pytest.mark.needs("root", "nobody")
@pytest.mark.parametrize("name", ["s.klite", "s"])
def test_a_store_that_may_not_even_be_read_is_refused(open_to_all: Path, name: str) -> None:
    path = make_sound(open_to_all / name)
    (path if path.is_file() else path / "superblock").chmod(0o600)
    for read_only in (False, True):
        (refused,) = as_nobody(path, read_only=read_only)
        assert refused.startswith("error StorePermissionError"), refused
        assert name in refused


@pytest.mark.needs("root", "nobody")
@pytest.mark.parametrize("name", ["new.klite", "new"])
def test_store_is_not_created_in_an_unwritable_directory(open_to_all: Path, name: str) -> None:
    (refused,) = as_nobody(open_to_all / name)
    assert refused.startswith("error StorePermissionError"), refused
    assert "Permission denied" in refused
    assert list(open_to_all.iterdir()) == []


@pytest.mark.needs("root", "nobody")
@pytest.mark.parametrize("name", ["s.klite", "s"])
def test_a_store_that_is_open_elsewhere_is_not_read_without_permission_to_lock_it(open_to_all: Path, name: str) -> None:
    with kafkalite.connect(open_to_all / name) as store:
        store.topic("t").append(b"v")
        (refused,) = as_nobody(open_to_all / name, read_only=True)
        assert refused.startswith("error StorePermissionError"), refused
        assert "has it open" in refused
        assert store.check().ok


READ_ONLY = """
import gc, subprocess, sys
import kafkalite

where = sys.argv[1]
for name in ("s.klite", "s"):
    with kafkalite.connect(f"{where}/{name}") as store:
        store.topic("t").append(b"v")
del store
gc.collect()
subprocess.run(["mount", "-o", "remount,ro", where], check=True)
for name in ("s.klite", "s"):
    with kafkalite.connect(f"{where}/{name}", read_only=True) as store:
        print("read", [record.value for record in store.topic("t").read()], store.check().ok)
        try:
            store.topic("t").append(b"w")
        except kafkalite.errors.StorePermissionError as error:
            print("append", error)
    try:
        with kafkalite.connect(f"{where}/{name}") as store:
            store.topic("t").append(b"w")
    except kafkalite.errors.StorePermissionError as error:
        print("connect", error)
try:
    kafkalite.connect(f"{where}/new.klite")
except kafkalite.errors.StorePermissionError as error:
    print("create", error)
"""

FULL = """
import os, sys
import kafkalite

where, name = sys.argv[1:]
with kafkalite.connect(f"{where}/{name}") as store:
    topic = store.topic("t")
    topic.append(b"first")
    with open(f"{where}/ballast", "wb", buffering=0) as ballast:
        try:
            while ballast.write(bytes(4096)):
                pass
        except OSError:
            pass
    count = 1
    try:
        while True:
            topic.append(bytes(100_000))
            count += 1
    except kafkalite.StoreFullError as error:
        print("full", error.errno, error)
    print("read", len(list(topic.read())) == count, store.check().ok)
    with store.producer(delivery_timeout_ms=50) as producer:
        error = producer.send(topic, bytes(100_000)).exception(30)
        print("send", type(error).__name__)
    os.unlink(f"{where}/ballast")
    print("again", topic.append(b"last").offset == count, store.check().ok)
"""


@in_mount_namespace
def run_on_tmpfs(code: str, where: Path, size: str, *arguments: str) -> list[str]:
    """Run `code` with the path of a new file system as its first argument, and return the lines that it prints."""
    with procs.python(code, mount_tmpfs(where / "disk", size), *arguments) as child:
        return child.succeed()


@pytest.mark.needs("root", "mount")
def test_a_store_on_a_read_only_medium_is_read_and_not_written(tmp_path: Path) -> None:
    said = run_on_tmpfs(READ_ONLY, tmp_path, "8m")
    assert [line for line in said if line.startswith("read")] == ["read [b'v'] True"] * 2
    refused = [line for line in said if not line.startswith("read")]
    assert [line.split()[0] for line in refused] == ["append", "connect", "append", "connect", "create"]
    for line in refused:
        assert str(tmp_path) in line
        assert "read-only" in line or "Read-only file system" in line or "read_only=True" in line


@pytest.mark.needs("root", "mount")
@pytest.mark.parametrize("name", ["s.klite", "s"])
def test_full_disk_refuses_appends_loses_nothing_and_recovers(tmp_path: Path, name: str) -> None:
    said = run_on_tmpfs(FULL, tmp_path, "6m", name)
    assert [line.split()[0] for line in said] == ["full", "read", "send", "again"]
    for line in said:
        if line.startswith("full"):
            assert "free space" in line
        elif line.startswith("send"):
            assert line == "send StoreFullError"
        else:
            assert line.endswith("True True")


def in_fork(work: Callable[[], object]) -> str:
    """What `work` gives, or raises, in a forked child."""
    receive, send = os.pipe()
    child = os.fork()
    if not child:
        try:
            try:
                said = repr(work())
            except BaseException as error:
                said = f"{type(error).__name__}: {error}"
            os.write(send, said.encode())
        finally:
            os._exit(0)
    os.close(send)
    with os.fdopen(receive) as pipe:
        said = pipe.read()
    os.waitpid(child, 0)
    return said


def test_in_a_forked_child_topics_work_and_iterators_and_deliveries_do_not(store: Store) -> None:
    topic = store.topic("t")
    topic.append_many([b"1"])
    records = topic.read(until=None)
    batches = topic.batches(until=None)
    next(records), next(batches)
    topic.append_many([b"2"])  # not earlier: an iterator decodes consecutive small batches at once
    producer = store.producer(linger_ms=3_600_000)
    delivery = producer.send(topic, b"the parent's")
    assert in_fork(lambda: topic.append(b"3").offset) == "2"
    assert in_fork(lambda: [record.value for record in topic.read()]) == "[b'1', b'2', b'3']"
    for use in (lambda: next(batches), lambda: next(records), lambda: delivery.result(5)):
        said = in_fork(use)
        assert said.startswith(ForkedError.__name__), said
        assert "parent" in said
    assert next(records).value == b"2"
    assert delivery.result(60).offset == 3
    producer.close()
    assert [record.value for record in topic.read()] == [b"1", b"2", b"3", b"the parent's"]


def test_in_a_forked_child_a_producer_begins_empty(store: Store) -> None:
    topic = store.topic("t")
    with store.producer(linger_ms=3_600_000) as producer:
        producer.send(topic, b"1").result()
        producer.send(topic, b"the parent's")

        def work() -> int:
            producer.send(topic, b"the child's")
            producer.flush(60)
            return len(producer._buffer.queue.waiting())

        assert in_fork(work) == "0"
        assert stored_values(topic) == [b"1", b"the child's"]
    assert [record.value for record in topic.read()] == [b"1", b"the child's", b"the parent's"]
