"""Commits through the C module, with real kills, signals and forks."""

import contextlib
import itertools
import os
import random
import signal
import time
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import accelerator
from kafkalite.api.store import engine_of
from tests.kit import budget, procs, random_commits
from tests.unit.storage import kit

pytestmark = pytest.mark.needs("accelerator")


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
def test_processes_with_and_without_c_share_a_store_under_kills(
    path: Path, seed: int, durability: Any, budget_s: int
) -> None:
    chance = random.Random(seed)
    acknowledged = []
    with kafkalite.connect(path, durability=durability) as store, contextlib.ExitStack() as stack:
        topic = store.topic("counters", key=str, value=int, key_index=True, partitions=2)

        def start(number: int) -> procs.Child:
            environment = {"KAFKALITE_PURE_PYTHON": str(number % 2)}
            return stack.enter_context(procs.function(f"{__name__}:count_up", str(path), env=environment))

        writers = [start(number) for number in range(3)]
        for number in budget.rounds(budget_s, at_least=4):
            writers[0].wait_for("stored")
            time.sleep(chance.random() / 10)
            writers[0].kill()
            acknowledged += writers.pop(0).lines[1:]
            writers.append(start(3 + number))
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
        assert accelerator.c.counts()["commits"][0] > count * 0.9
    print("done")


def append_in_a_child(path: str) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        topic.append(b"0"), topic.append(b"1")
        if not (pid := os.fork()):
            before = accelerator.c.counts()["records"]
            topic.append(b"2"), topic.append(b"3")
            os._exit(accelerator.c.counts()["records"] != (before[0] + 1, before[1] + 1))
        assert os.waitpid(pid, 0)[1] == 0
        topic.append(b"4")
        assert kit.values(store) == [b"0", b"1", b"2", b"3", b"4"]
    print("done")


@pytest.mark.needs("signals")
def test_an_interrupted_operation_that_is_committed_again_is_stored_once(path: Path) -> None:
    with procs.function(f"{__name__}:commit_under_interrupts", str(path)) as child:
        child.wait_for("done")


@pytest.mark.needs("fork")
def test_a_forked_child_declines_until_it_has_reopened_the_store(path: Path) -> None:
    with procs.function(f"{__name__}:append_in_a_child", str(path)) as child:
        child.wait_for("done")


GEVENT = """
from gevent import monkey; monkey.patch_all()
import sys, kafkalite
with kafkalite.connect(sys.argv[1]) as store:
    for _ in range(3):
        store.topic("t").append(b"x")
print(*(kafkalite.accelerator.c.counts()[kind][0] for kind in ("records", "flushes", "commits")))
"""


def test_under_gevent_only_python_takes_locks(path: Path) -> None:
    pytest.importorskip("gevent")
    with procs.python(GEVENT, str(path)) as child:
        child.wait_for("0 0 2")


def print_leaked(path: str, calls: int) -> None:
    print(random_commits.leaked(Path(path), calls))


@pytest.mark.parametrize("calls", [20_000, pytest.param(1_000_000, marks=pytest.mark.release)])
def test_commits_leak_no_memory_or_reference(tmp_path: Path, calls: int) -> None:
    """The counts are those of the whole process, so the threads and garbage of earlier tests must not be in it."""
    with procs.function(f"{__name__}:print_leaked", tmp_path / "s.klite", calls) as child:
        (leaked,) = child.succeed(timeout=600)
    assert int(leaked) < 1000  # a leak would show once in ten calls
