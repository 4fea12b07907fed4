"""Single appends, with real kills, signals and forks."""

import contextlib
import gc
import itertools
import os
import random
import signal
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.api.framework import append_atomically
from kafkalite.api.store import engine_of
from kafkalite.system import disk
from tests.kit import budget, procs
from tests.kit.manual_clock import ManualClock
from tests.unit.storage import kit


def count_up(path: str) -> None:
    """Increment counters with conditional appends, and print each acknowledgment."""
    topic = kafkalite.connect(path).topic("counters", key=str, value=int)
    print("ready", flush=True)
    for key in itertools.cycle("abcdefg"):
        last = topic.get(key)
        value, expected = (last.value + 1, last.offset) if last else (0, -1)
        with contextlib.suppress(kafkalite.OffsetConflictError):
            done = topic.append(value, key=key, headers={"pid": b"%d" % os.getpid()}, expected_key_offset=expected)
            os.write(1, f"stored {key} {value} {done.offset} {os.getpid()}\n".encode())


@pytest.mark.parametrize("durability", ["commit", "none"])
@pytest.mark.parametrize("budget_s", [0, pytest.param(5, marks=pytest.mark.full)])
def test_processes_that_append_conditionally_share_a_store_under_kills(
    path: Path, seed: int, durability: Any, budget_s: int
) -> None:
    chance = random.Random(seed)
    acknowledged = []
    with kafkalite.connect(path, durability=durability) as store, contextlib.ExitStack() as stack:
        topic = store.topic("counters", key=str, value=int, key_index=True, partitions=2)

        def start() -> procs.Child:
            return stack.enter_context(procs.function(f"{__name__}:count_up", str(path)))

        writers = [start() for _ in range(3)]
        for _ in budget.rounds(budget_s, at_least=4):
            writers[0].wait_for("stored")
            time.sleep(chance.random() / 10)
            writers[0].kill()
            acknowledged += writers.pop(0).lines[1:]
            writers.append(start())
        stack.close()
        records = list(topic.read())
        stored = {
            f"stored {record.key} {record.value} {record.offset} {int(record.headers[0][1] or 0)}" for record in records
        }
        assert stored.issuperset(acknowledged)
        for key in "abcdefg":
            values = [record.value for record in topic.read(key=key)]
            assert values == list(range(len(values)))
        assert store.check().ok


def commit_under_interrupts(path: str) -> None:
    is_armed = False

    def interrupt(*_: object) -> None:
        nonlocal is_armed
        if is_armed:  # a signal that another thread receives may arrive after the timer was stopped
            is_armed = False
            raise KeyboardInterrupt

    signal.signal(signal.SIGALRM, interrupt)
    with kafkalite.connect(path, durability="none") as store:
        store.topic("t", merge_batches=False)
        engine = engine_of(store)
        interrupts = 0
        count = 0
        while interrupts < 500:
            operation = kit.append(b"%d" % count, base_timestamp=int(time.time() * 1000))
            try:
                is_armed = True
                signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-6, 1e-4))
                engine.commit(operation)
                is_armed = False
            except KeyboardInterrupt:
                interrupts += operation.is_done
                engine.commit(operation)
            count += 1
        assert kit.values(store) == [b"%d" % number for number in range(count)]
    print("done")


def append_in_a_child(path: str) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        topic.append(b"0"), topic.append(b"1")
        if not (pid := os.fork()):
            topic.append(b"2"), topic.append(b"3")
            os._exit(0)
        assert os.waitpid(pid, 0)[1] == 0
        topic.append(b"4")
        assert kit.values(store) == [b"0", b"1", b"2", b"3", b"4"]
    print("done")


@pytest.mark.needs("signals")
def test_an_interrupted_operation_that_is_committed_again_is_stored_once(path: Path) -> None:
    with procs.function(f"{__name__}:commit_under_interrupts", str(path)) as child:
        child.wait_for("done")


@pytest.mark.needs("fork")
def test_a_forked_child_appends_between_its_parents_appends(path: Path) -> None:
    with procs.function(f"{__name__}:append_in_a_child", str(path)) as child:
        child.wait_for("done")


GEVENT = """
from gevent import monkey; monkey.patch_all()
import sys, kafkalite
with kafkalite.connect(sys.argv[1]) as store:
    for _ in range(3):
        store.topic("t").append(b"x")
    print(*(record.offset for record in store.topic("t").read()))
"""


def test_appends_work_under_gevent(path: Path) -> None:
    pytest.importorskip("gevent")
    with procs.python(GEVENT, str(path)) as child:
        child.wait_for("0 1 2")


WARM_UP_ROUNDS = 300
CALLS_PER_ROUND = 12


def fail_at(failing_point: str, fault_point: str) -> None:
    if fault_point == failing_point:
        raise kit.Killed


def commit_in_every_way(store: kafkalite.Store, topic: kafkalite.Topic[Any, Any]) -> None:
    """Make calls that succeed, that are refused, and that fail in each step."""
    offset = topic.append(b"v", key=b"k", headers={"name": b"header"}).offset
    topic.append_many([b"v", None], keys=[b"k", b"k"], expected_key_offset=offset)
    append_atomically(store, ((topic, b"k", b"v", None), (topic, b"k", None, None)))

    with contextlib.suppress(kafkalite.OffsetConflictError):
        append_atomically(store, ((topic, b"k", b"v", None), (topic, b"k", None, offset)))
    with contextlib.suppress(kafkalite.OffsetConflictError):
        topic.append(b"v", key=b"k", expected_key_offset=offset)
    with contextlib.suppress(kafkalite.errors.SerializationError):
        topic.append(b"v", headers=[("\ud800", b"v")])

    for fault_point, call in (
        ("write", lambda: topic.append(b"v", key=b"k")),
        ("index commit", lambda: topic.append_many([b"v"], keys=[b"k"])),
        ("published", store.flush),
    ):
        disk.on_fault_point = partial(fail_at, fault_point)
        with contextlib.suppress(kit.Killed):
            call()
        disk.on_fault_point = None

    topic.append(b"v", key=b"k")
    store.flush()


def print_leaked(path: str, calls: int) -> None:
    """Print by how many blocks the memory grows during about `calls` commits."""
    with ManualClock().installed(), kafkalite.connect(path, durability="none") as store:
        topic = store.topic("t", key_index=True, partitions=2)
        # Starting the first new segment imports modules, whose memory would look like a leak.
        topic.append_many([bytes(900_000)] * 2)

        def blocks_after(rounds: int) -> int:
            for _ in range(rounds):
                commit_in_every_way(store, topic)
            gc.collect()
            return sys.getallocatedblocks()

        blocks_before = blocks_after(WARM_UP_ROUNDS)
        print(blocks_after(calls // CALLS_PER_ROUND) - blocks_before)


@pytest.mark.parametrize("calls", [20_000, pytest.param(1_000_000, marks=pytest.mark.release)])
def test_commits_leak_no_memory(tmp_path: Path, calls: int) -> None:
    """The counts are those of the whole process, so the threads and garbage of earlier tests must not be in it."""
    with procs.function(f"{__name__}:print_leaked", tmp_path / "s.klite", calls) as child:
        (leaked,) = child.succeed(timeout=600)
    assert int(leaked) < 1000  # a leak would show once in ten calls
