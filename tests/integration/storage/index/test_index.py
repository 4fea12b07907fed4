"""The index's map in several processes; extends `tests/unit/storage/index/test_index_map.py`."""

import contextlib
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import lmdb
import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage.index import index_map
from kafkalite.storage.index.database import Index
from tests.conftest import OpenStore
from tests.kit.forks import until
from tests.kit.growth import TINY
from tests.kit.procs import PATIENCE_S, python

START = f"""
import sys, threading, kafkalite
from kafkalite.storage.index import index_map
index_map.MIN_SIZE = {TINY}
index_map.GROWTH_HEADROOM = 0
"""
WAIT = """
with kafkalite.connect(sys.argv[1]) as store:
    topic = store.topic("t")
    print("open")
    sys.stdin.readline()
    if sys.argv[2] == "read":
        print("end", topic.end_offsets()[0])
    if sys.argv[2] != "close":
        topic.append(b"child", partition=0)
"""
WRITE = """
def read():
    while not done.is_set():
        topic.end_offsets()

print("ready")
sys.stdin.readline()
for turn in range(4):
    with kafkalite.connect(sys.argv[1]) as store:
        topic, done = store.topic("t"), threading.Event()
        reader = threading.Thread(target=read)
        reader.start()
        try:
            for step in range(10):
                keys = [f"{sys.argv[2]}.{turn}.{step}.{number:0200}".encode() for number in range(100)]
                topic.append_many([b""] * len(keys), keys=keys)
        finally:
            done.set()
            reader.join()
"""


@pytest.fixture(autouse=True)
def tiny(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the map start small and only double, so that it grows often."""
    monkeypatch.setattr(index_map, "MIN_SIZE", TINY)
    monkeypatch.setattr(index_map, "GROWTH_HEADROOM", 0)


@pytest.mark.parametrize("first", ["read", "append", "close"])
def test_an_index_outgrows_its_map_in_all_processes(path: Path, open_store: OpenStore, first: str) -> None:
    store = open_store(path, durability="none")
    topic = store.topic("t", partitions=2000)
    with python(START + WAIT, path, first) as child:
        child.wait_for("open")
        before = engine_of(store).index.map.size()
        for _ in range(6):
            topic.append_many([b""] * 4000, keys=[b"%d" % number for number in range(4000)])
        assert engine_of(store).index.map.used_bytes() > 2 * before
        end = topic.end_offsets()[0]
        child.say("continue")
        if first == "read":
            assert child.wait_for("end") == f"end {end}"
        child.succeed()
    assert topic.append(b"after", partition=0).offset == end + (first != "close")
    assert store.check().ok


def test_processes_open_read_and_enlarge_the_map_at_the_same_time(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t", partitions=4, key_index=True)
    with contextlib.ExitStack() as stack:
        children = [stack.enter_context(python(START + WRITE, path, name)) for name in "abc"]
        for child in children:
            child.wait_for("ready")
        for child in children:
            child.say("start")
        for child in children:
            child.succeed()
    with kafkalite.connect(path) as store:
        keys = [record.key for record in store.topic("t").read()]
        assert len(keys) == len(set(keys)) == 3 * 4 * 10 * 100
        assert 16 * TINY < engine_of(store).index.map.size() <= 4 * engine_of(store).index.map.used_bytes()
        assert store.check().ok


def is_resizing(index: Index) -> bool:
    try:
        index.env.info()
    except lmdb.InvalidParameterError:
        return True
    return False


@pytest.mark.parametrize("bound", [0, 64 << 20])
@pytest.mark.parametrize("write", ["append", "change"])
def test_a_write_that_begins_while_a_reader_enlarges_the_map_is_repeated(
    path: Path, open_store: OpenStore, monkeypatch: pytest.MonkeyPatch, write: str, bound: int
) -> None:
    """Resizing waits for LMDB calls in other threads. Here that is a copy into a pipe, which the test reads late."""
    store = open_store(path, durability="none", **({"max_store_bytes": bound} if bound else {}))
    topic = store.topic("t", key_index=True)
    engine = engine_of(store)
    topic.append_many([b""] * 500, keys=[b"%0200d" % number for number in range(500)])
    index = engine.index
    has_grown = threading.Event()
    has_failed = threading.Event()
    begin = index.begin
    enlarge_or_raise = index.enlarge_or_raise

    def begin_while_resizing(_db: None = None, _parent: None = None, write: bool = False) -> lmdb.Transaction:
        if write and not has_grown.is_set():
            engine.locks.write.release()  # as if the other process had been just before this one
            with python(START + WRITE, path, "other") as child:
                child.say("start")
                child.succeed()
            engine.locks.write.take(None)
            has_grown.set()
            until(lambda: is_resizing(index), "the reader resizes the map")
        return begin(write=write)

    def record_failure(error: lmdb.Error, *, is_write: bool = True) -> None:
        if isinstance(error, lmdb.InvalidParameterError):
            has_failed.set()
        enlarge_or_raise(error, is_write=is_write)

    monkeypatch.setattr(index, "begin", begin_while_resizing)
    monkeypatch.setattr(index, "enlarge_or_raise", record_failure)
    source, target = os.pipe()
    with os.fdopen(source, "rb") as pipe, ThreadPoolExecutor(3) as threads:
        threads.submit(index.env.copyfd, target).add_done_callback(lambda _: os.close(target))
        pipe.read(1)
        threads.submit(lambda: (has_failed.wait(PATIENCE_S), pipe.read()))
        reader = threads.submit(lambda: has_grown.wait(PATIENCE_S) and topic.end_offsets())
        if write == "append":
            topic.append_many([b""], keys=[b"last"])
        else:
            engine.locks.write.holding(None, index.write, lambda transaction: transaction.id())
        assert reader.result()
    assert has_failed.is_set()
    assert topic.end_offsets()[0] == 4500 + (write == "append")
    assert store.check().ok
