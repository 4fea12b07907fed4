"""One record does not hold up the others, and its dead letter says what happened to it.

`fill` creates the topic "jobs" from a list of values for each partition. `values("began")` lists the records whose
calls have begun, and `values("repeated")` those with a delivery count above 1. A value tells the handler what to do:

    long   wait until the file "release" exists
    gil    do the same while holding the GIL
    crash  exit the worker's process
    bad    raise an error with a very long message
    never  raise DoNotRetry
"""

import os
import sys
from pathlib import Path

import pytest

import kafkalite
from kafkalite.formats.records.dead_letter import MAX_TRACEBACK_BYTES
from tests.integration.contract.kit import both_handlers, everywhere, numbers, pid_of, running
from tests.integration.workers import obstructing_handlers as handlers
from tests.integration.workers.kit import _event_directory, both_kinds, letters, run
from tests.integration.workers.worker_handlers import events, values
from tests.kit.manual_clock import until
from tests.kit.procs import KILL, Child
from tests.unit.contract.kit import blocking_only, only
from tests.unit.workers.kit import fill

__all__ = ["_event_directory"]  # fixtures
pytestmark = [blocking_only("asyncio has no `run`"), pytest.mark.needs("signals")]


def work(target: str, handler: str, is_queue: bool, *arguments: str) -> Child:
    """Start `kafkalite work`, in a process group of its own."""
    command = ["-m", "kafkalite", "work", target, f"{handlers.__name__}:{handler}", "-g", "g", "-t", "jobs"]
    if is_queue:
        command.append("--share")
    if handler == "concurrent":
        command += ["--concurrency", "50"]
    return Child([sys.executable, *command, *arguments])


@everywhere
@both_handlers
@pytest.mark.parametrize("options", [(), ("--priority",)], ids=["plain", "priority"])
def test_a_job_that_holds_the_gil_keeps_no_other_job(
    store: kafkalite.Store, target: str, tmp_path: Path, handler: str, options: tuple[str, ...]
) -> None:
    jobs = numbers(600)
    jobs[310] = b"gil"
    fill(store, jobs)

    with work(target, handler, True, "--workers", "2", "--burst", *options) as pool:
        until(lambda: len(values("began")) >= len(jobs))
        (tmp_path / "release").touch()
        pool.succeed()

    assert sorted(values("began")) == sorted(job.decode() for job in jobs)
    assert values("repeated") == []


@everywhere
@both_handlers
def test_a_worker_runs_its_recalled_jobs_once(
    store: kafkalite.Store, target: str, tmp_path: Path, handler: str
) -> None:
    fill(store, [*numbers(8), b"gil", b"x", b"y"])

    with store.share_group("g", "jobs") as observer, work(target, handler, True, "--burst") as pool:
        # "gil" has offset 8, so the group's end offset is 9 when the worker does not hold "x" and "y".
        until(lambda: "gil" in values("began") and observer.describe()[0]["end offset"] == 9)
        (tmp_path / "release").touch()
        pool.succeed()

    assert values("began")[8:] == ["gil", "x", "y"]
    assert values("repeated") == []


@everywhere
@both_kinds
@both_handlers
def test_other_jobs_run_beside_one_that_was_interrupted_twice(
    store: kafkalite.Store, target: str, is_queue: bool, handler: str
) -> None:
    if handler == "blocking" and not is_queue and target.startswith("kafka://"):
        pytest.skip("the worker that joins first can get both partitions, and keeps them until its call returns")

    jobs = fill(store, [b"long"], [])
    for count in (1, 2):
        with work(target, handler, is_queue) as pool:
            until(lambda count=count: len(values("began")) == count)
            os.killpg(pool.pid, KILL)

    workers = "2" if handler == "blocking" else "1"
    with work(target, handler, is_queue, "--workers", workers):
        until(lambda: len(values("began")) == 3)
        jobs.append(b"a", partition=1)
        until(lambda: "a" in values("began"))


@everywhere
@both_kinds
def test_a_suspect_does_not_reduce_a_worker_to_one_job(
    store: kafkalite.Store, target: str, tmp_path: Path, is_queue: bool
) -> None:
    """A suspect is a record that was in flight when its worker died twice. Here both long jobs become suspects."""
    jobs = fill(store, [b"long-1"], [b"long-2"], [])

    with work(target, "concurrent", is_queue):
        until(lambda: len(values("began")) == 2)
        os.kill(pid_of("long-1"), KILL)
        until(lambda: len(values("began")) == 4)
        _, _, second_pid = events()[-1]
        os.kill(int(second_pid), KILL)
        until(lambda: len(values("began")) >= 5)

        jobs.append_many(numbers(20), partition=2)
        until(lambda: "19" in values("began"))
        # The second suspect starts when the trial of the first is over, although that job is still running.
        until(lambda: len(values("began")) == 26)
        (tmp_path / "release").touch()


@only("file")
@both_kinds
def test_killers_delay_no_restart_and_take_no_other_record_with_them(
    store: kafkalite.Store, is_queue: bool, caplog: pytest.LogCaptureFixture
) -> None:
    store.topic("dead")
    fill(store, [b"crash-1", b"a"], [b"b", b"crash-2"], numbers(100))

    run(store, handlers.concurrent, is_queue=is_queue, attempts=5, concurrency=10)

    assert set(letters(store)) == {b"crash-1", b"crash-2"}
    restart_count = caplog.text.count("restarting it in")
    assert caplog.text.count("restarting it in 0.1 s") == restart_count  # the delay never grew
    assert restart_count > 1


@everywhere
@both_kinds
def test_a_dead_letter_has_its_cause_and_its_traceback(store: kafkalite.Store, is_queue: bool) -> None:
    store.topic("dead")
    fill(store, [b"crash", b"long"], [b"bad", b"never"])

    status = run(store, handlers.blocking, is_queue=is_queue, attempts=1, job_timeout=1, workers=2)

    letters_by_value = {letter.record.value: letter for letter in kafkalite.dead_letters(store, "dead")}
    crash_message = "worker died" if is_queue else "killed its worker"
    assert crash_message in letters_by_value[b"crash"].error
    assert "job_timeout=1 s" in letters_by_value[b"long"].error
    assert letters_by_value[b"crash"].traceback is None
    assert status.letters >= 3

    for letter in (letters_by_value[b"bad"], letters_by_value[b"never"]):
        assert "in _begin" in letter.traceback
        assert "Traceback" not in letter.error
        assert len(letter.traceback.encode()) <= MAX_TRACEBACK_BYTES


@only("file")
def test_records_that_a_local_pool_keeps_deferring_reach_a_remote_one(store: kafkalite.Store) -> None:
    jobs = fill(store, [b"first"])

    with (
        kafkalite.serve(store, port=0) as server,
        kafkalite.connect(f"kafka://{server.bootstrap}") as remote,
        running(store.share_group("g", jobs), handlers.defer, workers=2),
    ):
        until(lambda: len(values("deferred")) > 5)

        with running(remote.share_group("g", "jobs"), handlers.blocking):
            until(lambda: bool(values("began")))
            for value in numbers(10):
                jobs.append(value)
                until(lambda value=value: value.decode() in values("began"))

    # On average, each of the ten later records reached the remote pool after fewer than five deferrals.
    later_deferrals = [value for value in values("deferred") if value != "first"]
    assert len(later_deferrals) < 50
