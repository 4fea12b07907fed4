"""Stores under `ulimit -v`."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite.config import GIB, MIB
from tests.kit.procs import python

pytestmark = pytest.mark.needs("proc")

LIMIT = """
import resource, sys
resource.setrlimit(resource.RLIMIT_AS, (int(sys.argv[2]), resource.RLIM_INFINITY))
import kafkalite
"""
LARGER_THAN_THE_LIMIT = """
count, filler = int(sys.argv[2]) * 9 // 8 >> 19, bytes(1 << 19)
with kafkalite.connect(sys.argv[1], durability="none") as store:
    topic = store.topic("t", compression_type="uncompressed")
    for number in range(count):
        topic.append(filler, key=b"%d" % number)
    assert [int(record.key) for record in topic.read() if record.value == filler] == list(range(count))
    assert len(bytearray(int(sys.argv[2]) // 4)), "the maps leave room for the application"
    assert store.check().ok
"""
MANY_STORES = """
stores = [kafkalite.connect(f"{sys.argv[1]}/{number}.klite", durability="none") for number in range(20)]
stores.append(kafkalite.connect(":memory:"))
for store in stores:
    store.topic("t").append(b"v")
assert [[record.value for record in store.topic("t").read()] for store in stores] == [[b"v"]] * 21
"""
SERVED = """
with kafkalite.connect(sys.argv[1]) as store, kafkalite.serve(store, port=0) as server:
    print("at", server.bootstrap)
    sys.stdin.readline()
"""
EXHAUSTED = """
import mmap
with kafkalite.connect(sys.argv[1], durability="none") as store:
    topic = store.topic("t", key_index=True)
    topic.append(b"", key=b"first")
    print("open")
    sys.stdin.readline()
    ballast = []
    try:
        while True:
            ballast.append(mmap.mmap(-1, 1 << 20, mmap.MAP_PRIVATE, mmap.PROT_READ))
    except OSError:
        del ballast[-4:]
    for call in (topic.end_offsets, lambda: topic.append(b"", key=b"refused")):
        try:
            call()
        except kafkalite.KafkaliteError as error:
            print(type(error).__name__, error)
    ballast.clear()
    topic.append(b"", key=b"last")
"""


def test_a_store_that_is_larger_than_the_address_space_is_written_and_read(path: Path) -> None:
    with python(LIMIT + LARGER_THAN_THE_LIMIT, path, GIB) as child:
        child.succeed()


def test_many_stores_are_open_at_once(tmp_path: Path) -> None:
    with python(LIMIT + MANY_STORES, tmp_path, GIB) as child:
        child.succeed()


def test_a_store_is_served(tmp_path: Path) -> None:
    with python(LIMIT + SERVED, tmp_path / "s", 4 * GIB) as child:
        with kafkalite.connect(f"kafka://{child.wait_for('at').split()[1]}") as remote:
            remote.topic("t").append(b"v")
            assert [record.value for record in remote.topic("t").read()] == [b"v"]
        child.say("stop")
        child.succeed()


def test_a_worker_pool_runs(tmp_path: Path) -> None:
    (tmp_path / "jobs.py").write_text("def handle(record):\n    open(record.value, 'x').close()\n")
    with kafkalite.connect(tmp_path / "s") as store:
        store.topic("t", partitions=2).append_many([b"%d.done" % number for number in range(20)])
    command = "from kafkalite.__main__ import main; sys.argv[1:] = sys.argv[1].split(); main()"
    with python(LIMIT + command, "work s jobs:handle -t t -g g -w 2 --burst", 4 * GIB, cwd=tmp_path) as child:
        child.succeed()
    assert len(list(tmp_path.glob("*.done"))) == 20


def test_a_process_that_cannot_map_the_index_says_so_and_continues_when_it_can(path: Path) -> None:
    keys = [b"%0400d" % number for number in range(30_000)]
    with python(LIMIT + EXHAUSTED, path, 512 * MIB) as child:
        child.wait_for("open")
        with kafkalite.connect(path) as store:
            store.topic("t").append_many([b""] * len(keys), keys=keys)
            child.say("continue")
            _, read, append = child.succeed()
            assert [record.key for record in store.topic("t").read()] == [b"first", *keys, b"last"]
            assert store.check().ok
    assert read.startswith("StoreFailedError")
    assert append.startswith(("StoreFullError", "StoreFailedError"))
    assert "ulimit -v" in read
    assert "ulimit -v" in append
