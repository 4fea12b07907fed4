"""A fork that bypasses Python's hooks, as uWSGI's does: the child notices it at its first call."""

import asyncio
import contextlib
import ctypes
import os
import pickle
import signal
import sys
import threading
import time
import traceback
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import aio
from kafkalite.api.store import engine_of
from kafkalite.errors import ForkedError, StoreBusyError
from kafkalite.storage import engine as engine_module
from kafkalite.system import disk, forking
from tests.integration.processes.conftest import Fork
from tests.kit import procs
from tests.kit.forks import PATIENCE_S, until
from tests.kit.ports import reserve_port


def start_in_c(work: Callable[[], object]) -> int:
    """Run `work` in a child of the C library's `fork`, and return its pid."""
    switch_interval = sys.getswitchinterval()
    sys.setswitchinterval(PATIENCE_S)  # a child would wait forever for a thread that has asked for the GIL
    time.sleep(0.05)
    pid: int = ctypes.PyDLL(None).fork()
    sys.setswitchinterval(switch_interval)
    if pid:
        return pid

    # Python lists the waiters for all locks on their own stacks, which the child's threads reuse. Then any `release`
    # may crash. Under uWSGI the parent has no thread of kafkalite's, but here it has, so the child empties that list.
    ctypes.pythonapi._PyParkingLot_AfterFork()
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.alarm(int(PATIENCE_S))
    try:
        work()
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def finish(pid: int) -> None:
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0


def values(topic: kafkalite.Topic[Any, Any]) -> list[bytes]:
    return [record.value for record in topic.read()]


def sends_in_the_background(store: kafkalite.Store, producer: kafkalite.Producer) -> None:
    delivery = producer.send("t", b"child")
    until(delivery.done, "the background thread to commit")


def delivers_on_schedule(store: kafkalite.Store, producer: kafkalite.Producer) -> None:
    store.topic("t").append(b"child", delay=0.01)
    until(lambda: len(values(store.topic("t"))) == 2, "the scheduled record")


def connects_again(store: kafkalite.Store, producer: kafkalite.Producer) -> None:
    with kafkalite.connect(store.location) as again:
        again.topic("t").append(b"child")


def forks_again(store: kafkalite.Store, producer: kafkalite.Producer) -> None:
    if not (pid := os.fork()):
        store.topic("t").append(b"child")
        os._exit(0)
    finish(pid)


def starts_in_many_threads(store: kafkalite.Store, producer: kafkalite.Producer) -> None:
    with ThreadPoolExecutor(8) as pool:
        assert len(list(pool.map(lambda _: values(store.topic("t")), range(200)))) == 200
    store.topic("t").append(b"child")


FIRST_CALLS = [sends_in_the_background, delivers_on_schedule, connects_again, forks_again, starts_in_many_threads]


@pytest.mark.parametrize("has_wiped_memory", [True, False], ids=["as is", "by pid alone"])
def test_every_first_call_reopens_the_store(fork: Fork, tmp_path: Path, has_wiped_memory: bool) -> None:
    def parent(path: Path, first_call: Callable[..., None]) -> None:
        if not has_wiped_memory:
            forking.same_process[0] = 0
            forking._wiped = None
        with kafkalite.connect(path) as store, store.producer(linger_ms=1) as producer:
            topic = store.topic("t")
            producer.send("t", b"parent").result()
            finish(start_in_c(lambda: first_call(store, producer)))
            topic.append(b"parent")
            assert values(topic) == [b"parent", b"child", b"parent"]

    for first_call in FIRST_CALLS:
        fork(parent, tmp_path / f"{first_call.__name__}.klite", first_call).result()


FIRST_LOOKUPS: list[Callable[[kafkalite.Store, kafkalite.Topic[Any, Any]], object]] = [
    lambda store, _: store.ping(),
    lambda store, _: store.flush(),
    lambda store, _: store.admin.stats(),
    lambda store, _: store.check(),
    lambda store, _: store.compact(),
    lambda store, _: store.admin.groups(),
    lambda store, _: store.admin.users(),
    lambda store, _: store.settings,
    lambda store, _: store.admin.cluster_id,
    lambda store, _: pickle.dumps(store),
    lambda store, _: store.backup(f"{store.location}.copy"),
    lambda store, _: store.share_group("s", "t").__enter__(),
    lambda store, _: store.consumer_group("g", "t").join(),
    lambda store, _: store.producer(transactional_id="x"),
    lambda _, topic: topic.end_offsets(),
    lambda _, topic: topic.scheduled_count(),
    lambda _, topic: topic.alter(retention_ms=1),
]


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_child_does_not_repeat_the_schedule_ids_of_its_parent(fork: Fork, place: Path) -> None:
    def parent() -> None:
        with kafkalite.connect(place) as store:
            schedule = partial(store.topic("t").append, b"x", deliver_at=datetime(2100, 1, 1, tzinfo=UTC))
            schedule()
            finish(start_in_c(schedule))
            schedule()
            assert len({scheduled.schedule_id for scheduled in store.topic("t").scheduled()}) == 3

    fork(parent).result()


def test_any_call_can_be_the_first(fork: Fork, tmp_path: Path) -> None:
    def parent() -> None:
        with kafkalite.connect(tmp_path / "store.klite") as store:
            topic = store.topic("t")
            for call in FIRST_LOOKUPS:
                finish(start_in_c(partial(call, store, topic)))

    fork(parent).result()


def test_an_asynchronous_store_works_in_the_child(fork: Fork, place: Path) -> None:
    async def connect() -> Any:
        topic = await (await aio.connect(place)).topic("t")
        await topic.append(b"parent")
        return topic

    def parent() -> None:
        topic = asyncio.run(connect())
        finish(start_in_c(lambda: asyncio.run(topic.append(b"child"))))
        assert values(topic._sync) == [b"parent", b"child"]

    fork(parent).result()


def test_the_parents_group_and_pending_records_stay_its_own(fork: Fork, place: Path) -> None:
    def parent() -> None:
        with kafkalite.connect(place) as store, store.producer(linger_ms=3_600_000) as producer:
            topic = store.topic("t")
            producer.send(topic, b"pending")
            with store.consumer_group("g", topic) as group:

                def child() -> None:
                    with pytest.raises(ForkedError, match="parent process"):
                        group.poll(timeout=0)
                    store.close()

                finish(start_in_c(child))
                producer.flush()
                assert [record.value for record in group.records(until="end")] == [b"pending"]
                assert list(group.members()) == [group.member_id]

    fork(parent).result()


@contextlib.contextmanager
def stopped_in(store: kafkalite.Store, where: str) -> Iterator[None]:
    """In this block, a thread that appends one record is stopped while it holds locks."""
    has_arrived = threading.Event()
    may_continue = threading.Event()

    def stop(step: object = where) -> None:
        if not isinstance(step, str) or step == where:
            disk.on_fault_point = None
            has_arrived.set()
            may_continue.wait()

    def work() -> None:
        if where == "snapshot":
            engine_of(store).read(stop)
        elif where == "opening":
            with engine_module._registry_lock():
                stop()
        else:
            disk.on_fault_point = stop
        store.topic("t").append(b"parent")

    thread = threading.Thread(target=work)
    thread.start()
    has_arrived.wait()
    try:
        yield
    finally:
        may_continue.set()
        thread.join()


@pytest.mark.parametrize("where", ["index commit", "flush", "snapshot", "opening"])
def test_a_fork_while_another_thread_holds_locks(fork: Fork, place: Path, tmp_path: Path, where: str) -> None:
    """The child neither waits for its copies of these locks, nor releases the parent's."""
    has_read = tmp_path / "has read"

    def parent() -> None:
        with kafkalite.connect(place) as store:
            topic = store.topic("t")

            def child() -> None:
                assert values(topic) == []
                if where == "index commit":
                    with pytest.raises(StoreBusyError):
                        engine_of(store).locks.write.holding(0.05, bool)
                has_read.touch()
                until(lambda: values(topic), "the parent's record")
                topic.append(b"child")
                store.close()

            with stopped_in(store, where):
                pid = start_in_c(child)
                until(has_read.exists, "the child's first call")
            finish(pid)
            topic.append(b"last")
            assert values(topic) == [b"parent", b"child", b"last"]
            assert not store.check().problems

    fork(parent).result()


APPLICATION = """
import os, threading, kafkalite
store = kafkalite.connect("jobs.klite")
jobs, producer = store.topic("jobs", value=str), store.producer()
jobs.append("at import")
store.topic("later").append(b"due", delay=0.001)
assert threading.active_count() == 1  # another thread may have the GIL at the fork

def application(environment, start_response):
    name = environment["QUERY_STRING"]
    sent = jobs.append(name) if int(name) % 2 else producer.send(jobs, name).result()
    assert next(jobs.read(0, start=sent.offset)).value == name
    start_response("200 OK", [])
    return [str(os.getpid()).encode()]
"""


@pytest.mark.full
@pytest.mark.needs("uwsgi")
@pytest.mark.parametrize("options", [["-p", "4"], ["-p", "4", "--master", "--threads", "4"], ["-p", "1"]], ids=" ".join)
def test_uwsgi_serves_a_store_that_was_opened_at_import(tmp_path: Path, options: list[str]) -> None:
    (tmp_path / "shop.py").write_text(APPLICATION)
    address = f"127.0.0.1:{reserve_port()}"
    command = [str(Path(sys.executable).with_name("uwsgi")), "--http-socket", address, "--wsgi-file", "shop.py"]

    def get(number: int) -> bytes:
        with urllib.request.urlopen(f"http://{address}/?{number}", timeout=PATIENCE_S) as response:
            return bytes(response.read())

    with procs.Child([*command, "--home", sys.prefix, *options], cwd=tmp_path) as uwsgi:
        until(lambda: any(f"spawned uWSGI worker {options[1]}" in line for line in uwsgi.complaints), "the workers")
        with ThreadPoolExecutor(8) as pool:
            assert len(set(pool.map(get, range(1200)))) > (options[1] != "1")
        with kafkalite.connect(tmp_path / "jobs.klite", read_only=True) as store:
            until(lambda: values(store.topic("later")), "a worker to deliver the scheduled record")
            stored = values(store.topic("jobs", value=str))
            assert sorted(map(int, stored[1:])) == list(range(1200))
            assert not store.check().problems
