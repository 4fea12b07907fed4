"""Transactions and processes: a pipeline that is killed at every step of its commits and at random, and forks.

Regardless of the kills, the output topic must equal the result of a serial run, in the same order.
"""

# ruff: noqa: SIM117  (a block in a block says what is in what)

import os
import random
import shutil
import signal
import threading
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.errors import ForkedError
from kafkalite.local.groups import heartbeat
from kafkalite.storage.cleaner.cleaner import Cleaner
from kafkalite.system import disk
from tests.integration.processes.conftest import Fork
from tests.integration.processes.kit import keep_at_once, last_step, note_beside, remove
from tests.kit import do_nothing
from tests.kit.forks import die_at, until
from tests.unit.storage.kit import values

MANUAL: dict[str, Any] = {"enable_auto_commit": False}
COUNT = 12
KILLS = 30


def fill(path: Path, partitions: int, count: int) -> None:
    with kafkalite.connect(path) as store:
        store.topic("out", partitions=partitions)
        source = store.topic("in", partitions=partitions)
        for number in range(partitions):
            source.append_many([b"%d" % value for value in range(count)], partition=number)


def pipeline(
    path: Path, *, at_a_time: int = 1, until_end: bool = True, begins: Callable[[], object] = do_nothing
) -> None:
    """Squares what it reads, in transactions of so many records; `begins()` is called once it is a member."""
    with kafkalite.connect(path) as store, store.producer(transactional_id=f"p{os.getpid()}") as producer:
        with store.consumer_group("g", ["in"], **MANUAL) as group:
            begins()
            while True:
                with producer.transaction(group) as tx:
                    records = list(group.records(until="end", max_records=at_a_time))
                    for record in records:
                        tx.send("out", b"%d" % int(record.value) ** 2, partition=record.partition)
                if not records and until_end:
                    disk.on_fault_point = None
                    return


def life(path: Path, acks: Path, step: int, at_a_time: int) -> int:
    keep_at_once_but_rounds()
    pipeline(path, at_a_time=at_a_time, begins=lambda: die_at(step, note_beside(acks)))
    return 0


def keep_at_once_but_rounds() -> None:
    """As `keep_at_once`, and nobody looks after the members or cleans, which would be steps at any time."""
    keep_at_once()
    Cleaner._run_once = lambda _: None  # type: ignore[method-assign]
    heartbeat.BackgroundThread = lambda _: Mock()  # type: ignore[assignment,misc]


def verify(path: Path, partitions: int, count: int) -> None:
    """Another process does the rest; the output equals the serial result exactly, in order."""
    pipeline(path, at_a_time=3)
    prove(path, partitions, count)


def prove(path: Path, partitions: int, count: int) -> None:
    with kafkalite.connect(path) as store:
        for number in range(partitions):
            squares = [record.value for record in store.topic("out").read(number)]
            assert squares == [b"%d" % value**2 for value in range(count)], f"partition {number}: {Counter(squares)}"
        assert store.check().ok


@pytest.mark.parametrize("at_a_time", [1, 5])
def test_killed_at_every_step_the_output_equals_the_serial_result(fork: Fork, scratch: Path, at_a_time: int) -> None:
    killed: Counter[str] = Counter()
    count = 3 if at_a_time == 1 else COUNT
    template = scratch / "template"
    fork(fill, template, 1, count).result()
    for step in range(1, 500):
        path = scratch / f"{step}"
        acks = scratch / f"acks-{step}"
        shutil.copytree(template, path)
        name = last_step(fork(life, path, acks, step, at_a_time), acks)
        fork(verify, path, 1, count).result()
        remove(path)
        if name is None:
            break
        killed[name] += 1
    print(f"faults injected: {killed.total()} ({dict(killed)}), lost: 0, repeated: 0")
    assert killed["write"] >= 3
    assert killed["index"] >= 3


@pytest.mark.full
def test_two_processes_killed_at_random_leave_each_result_exactly_once(
    fork: Fork,
    scratch: Path,
    seed: int,
) -> None:
    path = scratch / "store"
    chance = random.Random(seed)
    count = 150
    fork(fill, path, 4, count).result()
    workers = [fork(pipeline, path, at_a_time=2, until_end=False) for _ in range(2)]
    kills = 0
    while kills < KILLS:
        chosen = chance.randrange(2)
        threading.Event().wait(0.02 + chance.random() * 0.08)
        workers[chosen].kill()
        kills += 1
        workers[chosen] = fork(pipeline, path, at_a_time=2, until_end=False)
    until(lambda: threading.Event().wait(0.1) or fork(written, path).result() >= 4 * count, "the pipeline's end")
    for worker in workers:
        worker.kill()
    fork(prove, path, 4, count).result()
    print(f"kills: {kills}, results: {4 * count}, lost: 0, repeated: 0")
    assert all(worker.wait() == -signal.SIGKILL for worker in workers)


def written(path: Path) -> int:
    with kafkalite.connect(path) as store:
        return sum(store.topic("out").end_offsets().values())


def in_child(tx: Any, topic: Any, delivery: Any) -> str:
    outcomes = []
    for call in (lambda: tx.send(topic, b"x"), tx.abort, tx.__enter__, delivery.result):
        try:
            call()
        except ForkedError:
            outcomes.append("forked")
    tx.__exit__(None, None, None)
    tx.close()
    with topic._store.transaction() as mine:
        mine.send(topic, b"child")
    return ",".join(outcomes)


def test_transaction_raises_in_a_forked_child_and_its_exit_does_nothing(
    open_store: Callable[..., kafkalite.Store], tmp_path: Path, fork: Fork
) -> None:
    store = open_store(tmp_path / "store.klite")
    topic = store.topic("t")
    with store.transaction() as tx:
        delivery = tx.send(topic, b"parent")
        assert fork(in_child, tx, topic, delivery).result() == "forked,forked,forked,forked"
    assert values(store) == [b"child", b"parent"]


def take_and_die(path: Path) -> None:
    """Two records handed out and not committed, and a third in flight."""
    with kafkalite.connect(path) as store, store.consumer_group("g", ["in"], **MANUAL) as group:
        for record in group.records(until="end"):
            if record.offset == 2:
                os.kill(os.getpid(), signal.SIGKILL)


def next_offset(path: Path) -> int:
    with kafkalite.connect(path) as store, store.consumer_group("g", ["in"], **MANUAL) as group:
        records = group.poll(timeout=60, max_records=1)
        assert store.check().ok
    return records[0].offset


def test_killed_member_without_auto_commit_gets_no_offsets_committed(fork: Fork, scratch: Path) -> None:
    path = scratch / "store"
    fork(fill, path, 1, 5).result()
    with_others = fork(hold_open, path)
    assert fork(take_and_die, path).wait() == -signal.SIGKILL
    assert fork(next_offset, path).result() == 0
    with_others.kill()


def hold_open(path: Path) -> None:
    with kafkalite.connect(path):
        signal.pause()
