"""One record does not hold up the others, and its dead letter says what happened to it."""

import os
import sys
from pathlib import Path

import pytest

import kafkalite
from kafkalite.formats.records.dead_letter import MAX_TRACEBACK_BYTES
from tests.integration.contract.kit import both_handlers, everywhere, numbers, pid_of, running
from tests.integration.workers import obstructing_handlers as handlers
from tests.integration.workers.kit import _event_directory, both_kinds, letters, run
from tests.integration.workers.worker_handlers import values
from tests.kit.manual_clock import until
from tests.kit.procs import KILL, Child
from tests.unit.contract.kit import blocking_only, only
from tests.unit.workers.kit import fill

__all__ = ["_event_directory"]  # fixtures
pytestmark = [blocking_only("asyncio has no `run`"), pytest.mark.needs("signals")]


def work(target: str, handler: str, is_queue: bool, *arguments: str) -> Child:
    command = ["-m", "kafkalite", "work", target, f"{handlers.__name__}:{handler}", "-g", "g", "-t", "jobs"]
    command += ["--share"] * is_queue + ["--concurrency", "50"] * (handler == "concurrent")
    return Child([sys.executable, *command, *arguments])


@pytest.mark.matrix
@everywhere
@both_handlers
@pytest.mark.parametrize("options", [(), ("--priority",)], ids=["plain", "priority"])
def test_a_job_that_holds_the_gil_keeps_no_other_job(
    store: kafkalite.Store, target: str, tmp_path: Path, handler: str, options: tuple[str, ...]
) -> None:
    given = numbers(600)
    given[310] = b"gil"
    fill(store, given)
    with work(target, handler, True, "--workers", "2", "--burst", *options) as pool:
        until(lambda: len(values("began")) >= len(given))
        (tmp_path / "release").touch()
        pool.succeed()
    assert (sorted(values("began")), values("repeated")) == (sorted(map(bytes.decode, given)), [])


@pytest.mark.matrix
@everywhere
@both_handlers
def test_a_worker_runs_its_recalled_jobs_once(
    store: kafkalite.Store, target: str, tmp_path: Path, handler: str
) -> None:
    fill(store, [*numbers(8), b"gil", b"x", b"y"])
    with store.share_group("g", "jobs") as observer, work(target, handler, True, "--burst") as pool:
        until(lambda: "gil" in values("began") and observer.describe()[0]["end offset"] == 9)
        (tmp_path / "release").touch()
        pool.succeed()
    assert (values("began")[8:], values("repeated")) == (["gil", "x", "y"], [])


@pytest.mark.matrix
@everywhere
@both_kinds
@both_handlers
def test_other_jobs_run_beside_one_that_was_interrupted_twice(
    store: kafkalite.Store, target: str, is_queue: bool, handler: str
) -> None:
    jobs = fill(store, [b"long"], [])
    for count in (1, 2):
        with work(target, handler, is_queue) as pool:
            until(lambda count=count: len(values("began")) == count)
            os.killpg(pool.pid, KILL)
    with work(target, handler, is_queue, "--workers", "2" if handler == "blocking" else "1"):
        until(lambda: len(values("began")) == 3)
        jobs.append(b"a", partition=1)
        until(lambda: "a" in values("began"))


@pytest.mark.matrix
@everywhere
@both_kinds
def test_a_suspect_does_not_reduce_a_worker_to_one_job(
    store: kafkalite.Store, target: str, tmp_path: Path, is_queue: bool
) -> None:
    jobs = fill(store, [b"long-1"], [b"long-2"], [])
    with work(target, "concurrent", is_queue):
        until(lambda: len(values("began")) == 2)
        os.kill(pid_of("long-1"), KILL)
        until(lambda: len(values("began")) >= 3)
        jobs.append_many(numbers(20), partition=2)
        until(lambda: "19" in values("began"))
        assert sum(one.startswith("long") for one in values("began")) == 3
        (tmp_path / "release").touch()
        until(lambda: len(values("began")) == 24)


@only("file")
@both_kinds
def test_killers_delay_no_restart_and_take_no_other_record_with_them(
    store: kafkalite.Store, is_queue: bool, caplog: pytest.LogCaptureFixture
) -> None:
    store.topic("dead")
    fill(store, [b"crash-1", b"a"], [b"b", b"crash-2"], numbers(100))
    run(store, handlers.concurrent, is_queue=is_queue, attempts=5, concurrency=10)
    assert set(letters(store)) == {b"crash-1", b"crash-2"}
    assert caplog.text.count("restarting it in") == caplog.text.count("restarting it in 0.1 s") > 1


@pytest.mark.matrix
@everywhere
@both_kinds
def test_a_dead_letter_has_its_cause_and_its_traceback(store: kafkalite.Store, is_queue: bool) -> None:
    store.topic("dead")
    fill(store, [b"crash", b"long"], [b"bad", b"never"])
    status = run(store, handlers.blocking, is_queue=is_queue, attempts=1, job_timeout=1, workers=2)
    found = {one.record.value: one for one in kafkalite.dead_letters(store, "dead")}
    assert ("worker died" if is_queue else "killed its worker") in found[b"crash"].error
    assert "job_timeout=1 s" in found[b"long"].error
    assert (found[b"crash"].traceback, status.letters >= 3) == (None, True)
    for letter in (found[b"bad"], found[b"never"]):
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
    assert sum(one != "first" for one in values("deferred")) < 50
