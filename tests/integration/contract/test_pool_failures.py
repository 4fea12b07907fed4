"""Pools survive their own failures: in both kinds of group, with both kinds of handler, on a file and on a server."""

import contextlib
import os
import signal
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage.internal_logs import OFFSETS_LOG
from kafkalite.system import clock
from kafkalite.workers import PoolStatus, groups, pool
from kafkalite.workers.suspects import WINDOW
from tests.integration.contract.kit import both_handlers, everywhere, numbers, pid_of
from tests.integration.workers import fatal_handlers as handlers
from tests.integration.workers.kit import _event_directory, both_kinds, letters, run
from tests.integration.workers.worker_handlers import events, values
from tests.kit.manual_clock import until
from tests.kit.procs import KILL, Child, is_running
from tests.unit.contract.kit import blocking_only, only
from tests.unit.workers.kit import fill

__all__ = ["_event_directory"]  # fixtures
pytestmark = blocking_only("asyncio has no `run`")
needs_signals = pytest.mark.needs("signals")
KILLED = -KILL
Work = Callable[..., Child]


@pytest.fixture
def work(store: kafkalite.Store, target: str) -> Iterator[Work]:
    """Start `kafkalite work`, in a process group of its own."""
    store.topic("dead")
    with contextlib.ExitStack() as stack:

        def start(handler: str, is_queue: bool, *arguments: str) -> Child:
            command = ["-m", "kafkalite", "work", target, f"{handlers.__name__}:{handler}", "-g", "g", "-t", "jobs"]
            command += ["--share"] * is_queue + ["--concurrency", "3"] * (handler == "concurrent")
            return stack.enter_context(Child([sys.executable, *command, *arguments]))

        yield start


def restart(start: Callable[[], Child], limit: int) -> Child:
    """Start a pool until it is not killed. Return that one."""
    for _ in range(limit):
        if (child := start()).wait() != KILLED:
            return child
    pytest.fail(f"all {limit} pools were killed")


# max_jobs


@pytest.mark.matrix
@everywhere
@both_kinds
@both_handlers
def test_a_worker_is_replaced_after_max_jobs(store: kafkalite.Store, is_queue: bool, handler: str) -> None:
    store.topic("dead")
    fill(store, numbers(5), [b"bad", b"x", b"y"])
    options = {"max_jobs": 4, "lifespan": handlers.lifespan, "concurrency": 3 if handler == "concurrent" else 1}
    status = run(store, getattr(handlers, handler), is_queue=is_queue, attempts=2, **options)
    assert list(Counter(pid for what, _, pid in events() if what == "began").values()) == [4, 4, 1]
    assert (status.handled, status.restarts, len(values("closed")), list(letters(store))) == (7, 0, 3, [b"bad"])


@pytest.mark.matrix
@everywhere
@both_kinds
def test_a_replacement_keeps_the_end_of_a_burst(store: kafkalite.Store, is_queue: bool) -> None:
    store.topic("dead")
    jobs = fill(store, numbers(3))
    run(store, handlers.blocking, is_queue=is_queue, max_jobs=2, watch=lambda _: jobs.append(b"new"), watch_seconds=0)
    assert values("handled") == ["0", "1", "2"]


# Orphans


@pytest.mark.matrix
@everywhere
@both_kinds
@both_handlers
@pytest.mark.parametrize("job", ["gil", "hang"])
def test_an_orphan_does_not_keep_its_record(
    store: kafkalite.Store, work: Work, is_queue: bool, handler: str, job: str
) -> None:
    fill(store, [job.encode(), b"b"])
    old = work(handler, is_queue)
    orphan = pid_of(job)
    os.kill(old.pid, KILL)
    work(handler, is_queue, "--burst").succeed()
    assert set(values("handled")) == {job, "b"}
    until(lambda: not is_running(orphan))


@only("file")
def test_job_timeout_holds_in_an_orphan(store: kafkalite.Store, target: str) -> None:
    fill(store, [b"gil"])
    code = f"""if True:
        import kafkalite, {handlers.__name__} as handlers
        from kafkalite.workers import pool
        pool.ORPHAN_SECONDS = 600
        kafkalite.connect({target!r}).consumer_group("g", "jobs").run(handlers.blocking, job_timeout=2)"""
    with Child([sys.executable, "-c", code]) as old:
        orphan = pid_of("gil")
        os.kill(old.pid, KILL)
        until(lambda: not is_running(orphan))


@pytest.mark.matrix
@everywhere
@both_kinds
@needs_signals
def test_an_orphan_finishes_its_record_and_starts_no_other(store: kafkalite.Store, work: Work, is_queue: bool) -> None:
    fill(store, [*numbers(40), b"parent", b"x", b"y"])
    assert work("blocking", is_queue).wait() == KILLED
    until(lambda: not is_running(pid_of("parent")))
    assert values("began")[-1] == values("handled")[-1] == "parent"


# Records that kill the whole pool


@pytest.mark.matrix
@everywhere
@both_kinds
@both_handlers
@needs_signals
def test_only_the_record_that_kills_the_pool_becomes_a_dead_letter(
    store: kafkalite.Store, work: Work, is_queue: bool, handler: str
) -> None:
    given = [b"bystander", b"x"], [*numbers(40), b"killer", b"y", b"z"]
    fill(store, *given)
    arguments = "--burst", "--dead-letter", "dead", "--workers", "2" if handler == "blocking" else "1"
    restart(partial(work, handler, is_queue, *arguments), 6).succeed()
    assert list(letters(store)) == [b"killer"]
    assert set(values("handled")) == {one.decode() for some in given for one in some} - {"killer"}


@pytest.mark.full
@everywhere
@needs_signals
def test_the_killer_is_found_far_from_the_start(store: kafkalite.Store, work: Work) -> None:
    fill(store, [*numbers(2 * WINDOW + 50), b"killer", b"y"])
    restart(partial(work, "blocking", False, "--burst", "--on-error", "skip"), 6).succeed()
    assert len(set(values("handled"))) == 2 * WINDOW + 51


@pytest.mark.full
@everywhere
@needs_signals
def test_by_default_the_killer_stops_a_pool_and_the_next_one_delivers_it(store: kafkalite.Store, work: Work) -> None:
    fill(store, [b"killer"])
    last = restart(partial(work, "blocking", False, "--burst"), 4)
    assert (last.wait(), "offset 0 killed its worker 3 times" in last.complaints[-1]) == (1, True)
    assert (work("blocking", False, "--burst").wait(), values("began")) == (KILLED, ["killer"] * 4)


@pytest.mark.full
@everywhere
@both_kinds
@needs_signals
def test_kills_at_different_records_do_not_add_up(store: kafkalite.Store, work: Work, is_queue: bool) -> None:
    given = [b"a", *(b"once-%d" % number for number in range(5)), b"z"]
    fill(store, given)
    restart(partial(work, "blocking", is_queue, "--burst", "--dead-letter", "dead"), 6).succeed()
    assert (letters(store), set(values("handled"))) == ({}, {one.decode() for one in given})


@only("file")
def test_marks_do_not_cost_a_commit_for_each_record(store: kafkalite.Store) -> None:
    fill(store, numbers(WINDOW))
    run(store, handlers.blocking, is_queue=False, dead_letter=None)
    assert engine_of(store).read(lambda snapshot: snapshot.log_end_offset(OFFSETS_LOG)) < WINDOW / 10


# Bursts


@pytest.mark.matrix
@everywhere
@both_kinds
@pytest.mark.parametrize(("number", "status"), [(signal.SIGTERM, 143), (signal.SIGINT, 130)])
@needs_signals
def test_a_burst_that_a_signal_stops_has_not_succeeded(
    store: kafkalite.Store, work: Work, tmp_path: Path, is_queue: bool, number: signal.Signals, status: int
) -> None:
    fill(store, [b"gate", b"b"])
    burst = work("blocking", is_queue, "--burst")
    pid_of("gate")
    os.killpg(burst.pid, number)
    until(lambda: any("stopping" in line for line in burst.complaints))
    (tmp_path / "release").touch()
    assert (burst.wait(), values("handled")) == (status, ["gate"])


@pytest.mark.matrix
@everywhere
@both_kinds
def test_a_burst_waits_for_the_records_of_another_member(store: kafkalite.Store, is_queue: bool) -> None:
    store.topic("dead")
    fill(store, [b"a"], [b"b"])
    statuses: list[PoolStatus] = []
    options: dict[str, Any] = {"is_queue": is_queue, "watch": statuses.append, "watch_seconds": 0.2}
    burst = threading.Thread(target=run, args=(store, handlers.blocking), kwargs=options)
    with (store.share_group if is_queue else store.consumer_group)("g", "jobs") as other:
        held = next(iter(other))
        burst.start()
        until(lambda: sum(one.workers[0].state != "starting" for one in statuses) > 8 or not burst.is_alive())
        assert held.value.decode() not in values("began")
    burst.join()
    assert sorted(values("handled")) == ["a", "b"]


@pytest.mark.matrix
@everywhere
@both_kinds
def test_a_burst_includes_the_scheduled_records_that_are_due(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, is_queue: bool
) -> None:
    store.topic("dead")
    jobs = fill(store, [])
    jobs.append(b"due", delay=1)
    jobs.append(b"later", delay=3600)
    ahead = SimpleNamespace(**vars(clock) | {"now_ms": lambda: clock.now_ms() + 1000})
    monkeypatch.setattr(groups, "clock", ahead)  # the record is due for the pool, but not delivered yet
    run(store, handlers.blocking, is_queue=is_queue)
    assert values("handled") == ["due"]


@pytest.mark.full
@only("served", "replicated")
def test_a_burst_ends_at_the_marker_of_a_transaction(store: kafkalite.Store, target: str) -> None:
    from confluent_kafka import Producer

    jobs = fill(store, [])
    producer = Producer({"bootstrap.servers": target.removeprefix("kafka://"), "transactional.id": "t"})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("jobs", b"a")
    producer.commit_transaction()
    until(lambda: jobs.end_offsets() == {0: 2})
    run(store, handlers.blocking, is_queue=False, dead_letter=None, watch=lambda _: jobs.append(b"new"))
    assert values("handled")[0] == "a"


@only("served")
@both_kinds
def test_a_burst_waits_for_records_after_an_open_transaction(
    store: kafkalite.Store, target: str, is_queue: bool
) -> None:
    from confluent_kafka import Producer

    jobs = fill(store, [b"a"])
    producer = Producer({"bootstrap.servers": target.removeprefix("kafka://"), "transactional.id": "t"})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("jobs", b"aborted")
    producer.flush()
    jobs.append(b"b")
    rounds = []

    def watch(status: PoolStatus) -> None:
        rounds.append(status.handled)
        if rounds.count(1) == 4 and status.handled == 1:
            producer.abort_transaction()

    run(store, handlers.blocking, is_queue=is_queue, dead_letter=None, watch=watch)
    assert values("handled") == ["a", "b"]


@only("file")
def test_a_burst_does_not_wait_for_the_records_of_a_replaced_topic(store: kafkalite.Store) -> None:
    fill(store, [b"old"] * 3)
    start = pool._Pool._start

    def replace_first(self: Any, slot: Any) -> None:
        store.delete_topic("jobs")
        fill(store, [b"a"])
        start(self, slot)

    deadline = clock.Deadline(30)

    def watch(_: PoolStatus) -> None:
        assert not deadline.passed(), "the pool waits for offsets that the new topic does not have"

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pool._Pool, "_start", replace_first)
        run(store, handlers.blocking, is_queue=True, dead_letter=None, watch=watch)
    assert values("handled") == ["a"]


# Children of a handler


@only("file")
@pytest.mark.parametrize("is_async", [False, True], ids=["blocking", "async"])
@needs_signals
def test_children_of_a_handler_handle_signals_as_usual(store: kafkalite.Store, is_async: bool) -> None:
    fill(store, [b"a"])
    handler, lifespan = handlers.start_children, None
    if is_async:
        handler, lifespan = handlers.start_children_async, handlers.with_wakeup_fd  # type: ignore[assignment]
    run(store, handler, is_queue=is_async, attempts=1, dead_letter=None, lifespan=lifespan)
    assert values("child") == ["fork:True", "spawn:True"] * (1 + is_async)
    assert values("ended") == ["-15", "-15", "-15", "-2"] * (1 + is_async)
