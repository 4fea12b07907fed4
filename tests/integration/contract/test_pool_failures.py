"""Pools survive their own failures: in both kinds of group, with both kinds of handler, on a file and on a server.

A *burst* is a pool that stops at the end of its topics. An *orphan* is a worker whose supervisor has died.

`fill` creates the topic "jobs" from a list of values for each partition. `values("began")` and `values("handled")` list
the records whose calls have begun and succeeded. A record's value tells the handler what to do:

    bad        raise an error
    gate       wait until the file "release" exists
    hang, gil  block in the first delivery; "gil" also holds the GIL and blocks signals
    bystander  take two seconds
    parent     kill the supervisor
    killer     kill the whole pool
    once-N     kill the whole pool in the first delivery
"""

import contextlib
import os
import signal
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage.internal_logs import OFFSETS_LOG
from kafkalite.system import clock
from kafkalite.workers import PoolStatus, groups
from kafkalite.workers.crash_marks import RANGE_RECORDS
from kafkalite.workers.supervisor import Supervisor
from tests.integration.contract.kit import both_handlers, everywhere, numbers, pid_of
from tests.integration.workers import fatal_handlers as handlers
from tests.integration.workers.kit import _event_directory, both_kinds, letters, run
from tests.integration.workers.worker_handlers import events, values
from tests.kit.manual_clock import until
from tests.kit.procs import KILL, Child, is_running
from tests.kit.stalls import stalled_flushes
from tests.unit.contract.kit import blocking_only, only
from tests.unit.workers.kit import fill

__all__ = ["_event_directory"]  # fixtures
pytestmark = blocking_only("asyncio has no `run`")
needs_signals = pytest.mark.needs("signals")
KILLED = -KILL
"""The exit status of a process that was killed."""
Work = Callable[..., Child]


@pytest.fixture
def work(store: kafkalite.Store, target: str) -> Iterator[Work]:
    """Start `kafkalite work`, in a process group of its own."""
    store.topic("dead")
    with contextlib.ExitStack() as stack:

        def start(handler: str, is_queue: bool, *arguments: str) -> Child:
            command = ["-m", "kafkalite", "work", target, f"{handlers.__name__}:{handler}", "-g", "g", "-t", "jobs"]
            if is_queue:
                command.append("--share")
            if handler == "concurrent":
                command += ["--concurrency", "3"]
            return stack.enter_context(Child([sys.executable, *command, *arguments]))

        yield start


def restart(start: Callable[[], Child], limit: int) -> Child:
    """Start a pool up to `limit` times, until one exits without being killed. Return that one."""
    for _ in range(limit):
        child = start()
        if child.wait() != KILLED:
            return child
    pytest.fail(f"all {limit} pools were killed")


def count_rebalances_before_the_killer() -> int:
    """Count the workers that have begun numbered records, and have given up their partition before its killer."""
    calls = [(value, pid) for event, value, pid in events() if event == "began"]
    owners = {pid for value, pid in calls if value.isdigit()}
    last_owners = {pid for value, pid in calls if value == "killer"}
    return len(owners - last_owners)


# max_jobs


@everywhere
@both_kinds
@both_handlers
def test_a_worker_is_replaced_after_max_jobs(store: kafkalite.Store, is_queue: bool, handler: str) -> None:
    store.topic("dead")
    fill(store, numbers(5), [b"bad", b"x", b"y"])
    concurrency = 3 if handler == "concurrent" else 1
    options = {"max_jobs": 4, "lifespan": handlers.lifespan, "concurrency": concurrency}

    status = run(store, getattr(handlers, handler), is_queue=is_queue, attempts=2, **options)

    # Seven good records and two attempts at the bad one are nine calls, which take three workers.
    calls_by_pid = Counter(pid for event, _, pid in events() if event == "began")
    assert list(calls_by_pid.values()) == [4, 4, 1]
    assert status.handled == 7
    assert status.restarts == 0  # a planned replacement is not a restart
    assert len(values("closed")) == 3
    assert list(letters(store)) == [b"bad"]


@everywhere
@both_kinds
def test_a_replacement_keeps_the_end_of_a_burst(store: kafkalite.Store, is_queue: bool) -> None:
    store.topic("dead")
    jobs = fill(store, numbers(3))

    run(store, handlers.blocking, is_queue=is_queue, max_jobs=2, watch=lambda _: jobs.append(b"new"), watch_seconds=0)

    assert values("handled") == ["0", "1", "2"]


# Orphans


@everywhere
@both_kinds
@both_handlers
@pytest.mark.parametrize("job", ["gil", "hang"])
def test_an_orphan_does_not_keep_its_record(
    store: kafkalite.Store, work: Work, is_queue: bool, handler: str, job: str
) -> None:
    fill(store, [job.encode(), b"b"])
    old_pool = work(handler, is_queue)
    orphan = pid_of(job)

    os.kill(old_pool.pid, KILL)
    work(handler, is_queue, "--burst").succeed()

    assert set(values("handled")) == {job, "b"}
    until(lambda: not is_running(orphan))


@only("file")
def test_job_timeout_holds_in_an_orphan(store: kafkalite.Store, target: str) -> None:
    fill(store, [b"gil"])
    code = f"""if True:
        import kafkalite, {handlers.__name__} as handlers
        from kafkalite.workers import supervisor
        supervisor.ORPHAN_SECONDS = 600
        kafkalite.connect({target!r}).consumer_group("g", "jobs").run(handlers.blocking, job_timeout=2)"""

    with Child([sys.executable, "-c", code]) as supervisor:
        orphan = pid_of("gil")
        os.kill(supervisor.pid, KILL)
        until(lambda: not is_running(orphan))


@pytest.mark.gate
@everywhere
@both_kinds
@needs_signals
def test_an_orphan_finishes_its_record_and_starts_no_other(store: kafkalite.Store, work: Work, is_queue: bool) -> None:
    fill(store, [*numbers(40), b"parent", b"x", b"y"])

    assert work("blocking", is_queue).wait() == KILLED
    until(lambda: not is_running(pid_of("parent")))

    assert values("began")[-1] == "parent"
    assert values("handled")[-1] == "parent"


# Records that kill the whole pool


@everywhere
@both_kinds
@both_handlers
@needs_signals
def test_only_the_record_that_kills_the_pool_becomes_a_dead_letter(
    store: kafkalite.Store, work: Work, is_queue: bool, handler: str
) -> None:
    partitions = [[b"bystander", b"x"], [*numbers(40), b"killer", b"y", b"z"]]
    fill(store, *partitions)
    workers = "2" if handler == "blocking" else "1"
    start = partial(work, handler, is_queue, "--burst", "--dead-letter", "dead", "--workers", workers)
    # With concurrency, a job gets a spare delivery after its five attempts, in which it runs alone.
    max_kills = 6 if is_queue and handler == "concurrent" else 5

    restart(start, limit=3 * max_kills).succeed()

    # A rebalance ends a consumer group's search for the killer, so each costs another kill.
    rebalances = 0 if is_queue else count_rebalances_before_the_killer()
    assert values("began").count("killer") <= max_kills + rebalances
    assert list(letters(store)) == [b"killer"]
    assert set(values("handled")) == {value.decode() for value in chain.from_iterable(partitions)} - {"killer"}


@pytest.mark.full
@everywhere
@needs_signals
def test_the_killer_is_found_far_from_the_start(store: kafkalite.Store, work: Work) -> None:
    fill(store, [*numbers(2 * RANGE_RECORDS + 50), b"killer", b"y"])
    start = partial(work, "blocking", False, "--burst", "--on-error", "skip")

    restart(start, limit=6).succeed()

    assert len(set(values("handled"))) == 2 * RANGE_RECORDS + 51  # all records except the killer


@pytest.mark.full
@everywhere
@needs_signals
def test_by_default_the_killer_stops_a_pool_and_the_next_one_delivers_it(store: kafkalite.Store, work: Work) -> None:
    fill(store, [b"killer"])
    start = partial(work, "blocking", False, "--burst")

    stopped_pool = restart(start, limit=4)
    assert stopped_pool.wait() == 1
    assert "offset 0 killed its worker 3 times" in stopped_pool.complaints[-1]

    next_pool = start()
    assert next_pool.wait() == KILLED
    assert values("began") == ["killer"] * 4


@pytest.mark.full
@everywhere
@both_kinds
@needs_signals
def test_kills_at_different_records_do_not_add_up(store: kafkalite.Store, work: Work, is_queue: bool) -> None:
    jobs = [b"a", *(b"once-%d" % number for number in range(5)), b"z"]
    fill(store, jobs)
    start = partial(work, "blocking", is_queue, "--burst", "--dead-letter", "dead")

    restart(start, limit=6).succeed()

    assert letters(store) == {}
    assert set(values("handled")) == {job.decode() for job in jobs}


@only("file")
def test_marks_do_not_cost_a_commit_for_each_record(store: kafkalite.Store) -> None:
    fill(store, numbers(RANGE_RECORDS))

    run(store, handlers.blocking, is_queue=False, dead_letter=None)

    offset_record_count = engine_of(store).read(lambda snapshot: snapshot.log_end_offset(OFFSETS_LOG))
    assert offset_record_count < RANGE_RECORDS / 10


# Bursts


@everywhere
@both_kinds
@pytest.mark.parametrize(("number", "status"), [(signal.SIGTERM, 143), (signal.SIGINT, 130)])
@needs_signals
def test_a_burst_that_a_signal_stops_has_not_succeeded(
    store: kafkalite.Store, work: Work, tmp_path: Path, is_queue: bool, number: signal.Signals, status: int
) -> None:
    fill(store, [b"gate", b"b"])
    burst = work("blocking", is_queue, "--burst")
    pid_of("gate")  # this waits until the job has begun

    os.killpg(burst.pid, number)
    until(lambda: any("stopping" in line for line in burst.complaints))
    (tmp_path / "release").touch()

    assert burst.wait() == status  # 128 plus the signal's number, as in a shell
    assert values("handled") == ["gate"]


@everywhere
@both_kinds
def test_a_burst_waits_for_the_records_of_another_member(store: kafkalite.Store, is_queue: bool) -> None:
    store.topic("dead")
    fill(store, [b"a"], [b"b"])
    statuses: list[PoolStatus] = []
    options: dict[str, Any] = {"is_queue": is_queue, "watch": statuses.append, "watch_seconds": 0.2}
    burst = threading.Thread(target=run, args=(store, handlers.blocking), kwargs=options)
    new_group = store.share_group if is_queue else store.consumer_group

    def reports_since_startup() -> int:
        return len([status for status in statuses if status.workers[0].state != "starting"])

    with new_group("g", "jobs") as other:
        in_flight_record = next(iter(other))
        burst.start()
        # Give the burst time to take the record or to end, neither of which it may do.
        until(lambda: reports_since_startup() > 8 or not burst.is_alive())
        assert in_flight_record.value.decode() not in values("began")
    burst.join()

    assert sorted(values("handled")) == ["a", "b"]


@pytest.mark.gate
@everywhere
@both_kinds
def test_a_burst_includes_the_scheduled_records_that_are_due(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, is_queue: bool
) -> None:
    store.topic("dead")
    jobs = fill(store, [])
    jobs.append(b"due", delay=1)
    jobs.append(b"later", delay=3600)

    # With its clock a second ahead, the pool sees a record that is due, but not delivered yet.
    fast_clock = SimpleNamespace(**vars(clock))
    fast_clock.now_ms = lambda: clock.now_ms() + 1000
    monkeypatch.setattr(groups, "clock", fast_clock)

    run(store, handlers.blocking, is_queue=is_queue)

    assert values("handled") == ["due"]


@only("file")
@both_kinds
def test_a_burst_includes_a_record_whose_flush_is_pending(store: kafkalite.Store, is_queue: bool) -> None:
    """A scheduled record is in this state just after its delivery."""
    store.topic("dead")
    jobs = fill(store, [])
    with stalled_flushes(), pytest.raises(kafkalite.errors.OutcomeUnknownError):
        jobs.append_many([b"due"])

    run(store, handlers.blocking, is_queue=is_queue)

    assert values("handled") == ["due"]


@pytest.mark.full
@only("served", "replicated")
@both_kinds
@pytest.mark.parametrize("has_later_records", [False, True])
def test_a_burst_ends_at_the_marker_of_a_transaction(
    store: kafkalite.Store, target: str, is_queue: bool, has_later_records: bool
) -> None:
    from confluent_kafka import Producer

    jobs = fill(store, [])
    producer = Producer({"bootstrap.servers": target.removeprefix("kafka://"), "transactional.id": "t"})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("jobs", b"a")
    producer.commit_transaction()
    until(lambda: jobs.end_offsets() == {0: 2})  # the record and the marker

    def watch(_: PoolStatus) -> None:
        if has_later_records:
            jobs.append(b"new")

    run(store, handlers.blocking, is_queue=is_queue, dead_letter=None, watch=watch)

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
    handled_counts = []

    def watch(status: PoolStatus) -> None:
        """Abort the transaction at the fourth report in which the pool has handled only the record before it."""
        handled_counts.append(status.handled)
        if handled_counts.count(1) == 4 and status.handled == 1:
            producer.abort_transaction()

    run(store, handlers.blocking, is_queue=is_queue, dead_letter=None, watch=watch)

    assert values("handled") == ["a", "b"]


@only("file")
def test_a_burst_does_not_wait_for_the_records_of_a_replaced_topic(store: kafkalite.Store) -> None:
    fill(store, [b"old"] * 3)
    start = Supervisor._start

    def replace_topic_and_start(self: Any, slot: Any) -> None:
        store.delete_topic("jobs")
        fill(store, [b"a"])
        start(self, slot)

    deadline = clock.Deadline(30)

    def watch(_: PoolStatus) -> None:
        assert not deadline.passed(), "the pool waits for offsets that the new topic does not have"

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Supervisor, "_start", replace_topic_and_start)
        run(store, handlers.blocking, is_queue=True, dead_letter=None, watch=watch)

    assert values("handled") == ["a"]


# Children of a handler


@only("file")
@pytest.mark.parametrize("is_async", [False, True], ids=["blocking", "async"])
@needs_signals
def test_children_of_a_handler_handle_signals_as_usual(store: kafkalite.Store, is_async: bool) -> None:
    fill(store, [b"a"])
    handler: Any
    if is_async:
        handler = handlers.start_children_async
        lifespan = handlers.with_wakeup_fd
        rounds = 2  # this handler starts the children in the event loop, and again in a thread
    else:
        handler = handlers.start_children
        lifespan = None
        rounds = 1

    run(store, handler, is_queue=is_async, attempts=1, dead_letter=None, lifespan=lifespan)

    # A forked and a spawned child each report whether they have the default signal handling.
    assert values("child") == ["fork:True", "spawn:True"] * rounds
    # Three more children are ended by SIGTERM (15), and one by SIGINT (2).
    assert values("ended") == ["-15", "-15", "-15", "-2"] * rounds
