"""One attempt's fault stays with that attempt: its timeout, its crash, and its context variables.

`fill` creates the topic "jobs" from a list of values for each partition. `pipeline_handlers` says what they mean.
"""

import os
import signal
import sys
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.workers import PoolStatus, supervisor, time_limits, timeouts
from tests.integration.contract.kit import everywhere, numbers, pid_of, running
from tests.integration.workers import pipeline_handlers as handlers
from tests.integration.workers.kit import _event_directory, both_kinds, letters, run
from tests.integration.workers.worker_handlers import events, values
from tests.kit.manual_clock import until
from tests.kit.procs import KILL, Child, is_running
from tests.unit.contract.kit import blocking_only, only
from tests.unit.workers.kit import fill

__all__ = ["_event_directory"]  # fixtures
pytestmark = blocking_only("asyncio has no `run`")
needs_process_list = pytest.mark.skipif(
    "MACOS_LIKE" in os.environ, reason="the emulation of macOS hides /proc, without which Linux's `ps` does not work"
)


@pytest.fixture(autouse=True)
def _topics(store: kafkalite.Store) -> None:
    store.topic("dead")
    store.topic("out")


def work(target: str, handler: str, *arguments: str) -> Child:
    """Start `kafkalite work`, in a process group of its own."""
    command = ["work", target, f"{handlers.__name__}:{handler}", "-g", "g", "-t", "jobs", "--dead-letter", "dead"]
    return Child([sys.executable, "-m", "kafkalite", *command, *arguments])


# Timeouts


@everywhere
@both_kinds
def test_a_timeout_lets_the_other_attempts_finish_before_its_retry(
    store: kafkalite.Store, tmp_path: Path, is_queue: bool
) -> None:
    fill(store, [b"gate"], [b"late"])
    began_before_release: list[str] = []

    def watch(status: PoolStatus) -> None:
        """Release the healthy job once the overdue call has returned, and the replacement is running."""
        (worker,) = status.workers
        is_replaced = "late" in values("handled") and worker.state == "running" and worker.pid != pid_of("gate")
        if is_replaced and not began_before_release:
            began_before_release.extend(values("began"))
            (tmp_path / "release").touch()

    run(store, handlers.act_with_limit, is_queue=is_queue, attempts=2, concurrency=2, watch=watch)

    (letter,) = kafkalite.dead_letters(store, "dead")
    assert sorted(began_before_release) == ["gate", "late"]
    assert sorted(values("began")) == ["gate", "late", "late"]
    assert "its time limit of 0.5 s" in letter.error
    assert "in _take_time" in (letter.traceback or "")


@everywhere
@both_kinds
def test_the_end_of_the_grace_period_costs_the_others_no_attempt(
    store: kafkalite.Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_queue: bool
) -> None:
    monkeypatch.setattr(timeouts, "GRACE_SECONDS", 0.2)
    fill(store, [b"gate"], [b"hang-1"], [])

    def watch(_: PoolStatus) -> None:
        """Have the healthy job interrupted four times, which is more than crashes may."""
        run_count = values("began").count("gate")
        if run_count > 4:
            (tmp_path / "release").touch()
        elif run_count > store.topic("jobs").end_offsets()[1]:
            store.topic("jobs").append(b"hang-%d" % run_count, partition=1)

    def is_finished() -> bool:
        return "gate" in values("handled") or b"gate" in letters(store)

    run(store, handlers.act_with_limit, is_queue=is_queue, attempts=1, concurrency=2, watch=watch, until=is_finished)

    assert values("handled") == ["gate"]


@only("file")
def test_at_most_as_many_old_workers_remain_as_there_are_workers(store: kafkalite.Store, tmp_path: Path) -> None:
    jobs = fill(store, [b"gate-1", b"late-1"])

    with running(store.share_group("g", jobs), handlers.act_with_limit, concurrency=3, retries=0):
        until(lambda: "late-1" in values("handled"))
        jobs.append_many([b"gate-2", b"late-2"])
        until(lambda: "late-2" in values("handled"))
        member_count = len(store.admin.groups("g")[0].members)

        (tmp_path / "release").touch()
        jobs.append(b"last")
        until(lambda: "last" in values("handled"))

    assert member_count == 2
    assert len({pid for _, _, pid in events()}) == 3


@only("file")
@needs_process_list
@pytest.mark.parametrize("handler", [handlers.act, handlers.act_async])
def test_a_timeout_ends_the_threads_and_subprocesses_before_the_retry(store: kafkalite.Store, handler: Any) -> None:
    fill(store, [b"spawn"])

    def watch(_: PoolStatus) -> None:
        earlier_pids = values("spawned")[:-1]
        assert not any(is_running(int(pid)) for pid in earlier_pids)

    run(store, handler, is_queue=True, attempts=2, job_timeout=1, watch=watch, watch_seconds=0)

    assert [is_running(int(pid)) for pid in values("spawned")] == [False, False]


@only("file")
@pytest.mark.needs("signals")
def test_the_stack_of_a_job_that_holds_the_gil_is_reported(store: kafkalite.Store) -> None:
    fill(store, [b"regex"])

    run(store, handlers.act, is_queue=False, attempts=1, job_timeout=0.5)

    (letter,) = kafkalite.dead_letters(store, "dead")
    assert "re.match(" in (letter.traceback or "")


@only("file")
def test_a_timeout_in_a_transaction_fails_only_its_record(store: kafkalite.Store) -> None:
    fill(store, [b"a", b"late", b"b"])

    run(store, handlers.copy, is_queue=False, attempts=1, job_timeout=1, transactional=True)

    assert [record.value for record in store.topic("out").read()] == [b"a", b"b"]
    assert list(letters(store)) == [b"late"]


@pytest.mark.gate
@only("file")
def test_a_task_of_an_attempt_that_blocks_the_loop_fails_only_that_attempt(
    store: kafkalite.Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(time_limits, "CANCEL_SECONDS", 0.2)
    fill(store, [b"gate", b"hang"])

    def watch(_: PoolStatus) -> None:
        if "hang" in values("began"):
            (tmp_path / "release").touch()

    run(store, handlers.act_in_loop, is_queue=True, attempts=1, concurrency=2, job_timeout=2, watch=watch)

    assert values("began").count("hang") == 1
    assert list(letters(store)) == [b"hang"]


@pytest.mark.gate
@only("file")
@needs_process_list
@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, a process cannot be found once its parent has exited")
def test_a_crash_in_the_grace_period_ends_the_overdue_subprocess(
    store: kafkalite.Store, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    jobs = fill(store, [b"gate", b"spawn"])

    with running(store.share_group("g", jobs), handlers.act_with_limit, concurrency=2):
        until(lambda: "finishing its other jobs" in caplog.text and bool(values("spawned")))
        os.kill(pid_of("spawn"), KILL)
        (tmp_path / "release").touch()
        until(lambda: "records in flight" in caplog.text)

        assert not is_running(int(values("spawned")[0]))


@only("file")
def test_a_coroutine_that_blocks_beyond_its_limit_and_returns_has_timed_out(store: kafkalite.Store) -> None:
    fill(store, [b"late"])

    run(store, handlers.act_without_awaiting, is_queue=True, attempts=1, job_timeout=1)

    assert "a timeout after job_timeout=1 s" in letters(store)[b"late"]


# Crashes


@only("file")
@pytest.mark.needs("signals")
def test_a_kill_right_after_stop_does_not_count(store: kafkalite.Store, target: str, tmp_path: Path) -> None:
    fill(store, [b"gate"])
    code = f"""if True:
        import os, threading, time, kafkalite, {handlers.__name__} as handlers
        from kafkalite.workers import lifetime
        lifetime.NOTICE_SECONDS = 30
        group = kafkalite.connect({target!r}).share_group("g", "jobs")
        threading.Thread(target=group.run, args=[handlers.act]).start()
        while not handlers.values("began"):
            time.sleep(0.01)
        group.stop()
        os.killpg(0, {KILL:d})"""

    with Child([sys.executable, "-c", code]) as site:
        site.wait()
    (tmp_path / "release").touch()
    run(store, handlers.act, is_queue=True, attempts=1)

    assert values("handled") == ["gate"]


@everywhere
@pytest.mark.parametrize("is_queue", [True, False], ids=["share", "consumer"])
@pytest.mark.parametrize("handler", [handlers.act, handlers.act_async])
def test_a_crash_fails_no_neighbor_even_without_retries(store: kafkalite.Store, is_queue: bool, handler: Any) -> None:
    fill(store, [b"late-1"], [b"slow", b"crash"], [b"late-2"])

    run(store, handler, is_queue=is_queue, attempts=1, concurrency=3)

    assert list(letters(store)) == [b"crash"]
    assert set(values("handled")) == {"late-1", "late-2", "slow"}


@pytest.mark.gate
@only("file")
def test_a_job_that_waits_to_run_alone_survives_the_crash_of_another(
    store: kafkalite.Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "MAX_RESERVED_SECONDS", 0.5)
    jobs = fill(store, [b"waiting"])
    pids: set[int | None] = set()

    with store.share_group("g", jobs) as other:
        other.poll(timeout=0)
        jobs.append(b"gate")

        def watch(status: PoolStatus) -> None:
            """Use up the first job's only attempt while the worker is busy. Kill that worker once it is replaced."""
            pids.add(status.workers[0].pid)
            if values("began"):
                other.close()
            if len(pids) == 2 and not (tmp_path / "release").exists():
                os.kill(pid_of("gate"), KILL)
                (tmp_path / "release").touch()

        run(store, handlers.act, is_queue=True, attempts=1, concurrency=2, watch=watch)

    assert "waiting" in values("handled")


@only("file")
def test_new_jobs_run_while_a_long_suspect_runs_alone(store: kafkalite.Store, tmp_path: Path) -> None:
    jobs = fill(store, [b"gate-1", b"gate-2"])

    with running(store.share_group("g", jobs), handlers.act, concurrency=2, retries=0):
        until(lambda: len(values("began")) == 2)
        os.kill(pid_of("gate-1"), KILL)
        until(lambda: len(values("began")) == 3)

        jobs.append(b"new")
        until(lambda: "new" in values("handled"))
        (tmp_path / "release").touch()
        until(lambda: len(values("handled")) == 3)


@everywhere
@pytest.mark.parametrize("kind", [("--share",), ()], ids=["share", "consumer"])
@pytest.mark.parametrize("handler", ["act", "act_async"])
@pytest.mark.needs("signals")
def test_a_kill_after_sigterm_does_not_count(
    store: kafkalite.Store, target: str, tmp_path: Path, kind: tuple[str, ...], handler: str
) -> None:
    fill(store, [b"gate"])

    def is_marked() -> bool:
        return not kind and bool(store.admin.groups("g")[0].partitions[0].metadata)

    for deploy in (1, 2, 3):
        with work(target, handler, "--retries", "0", *kind) as pool:
            until(lambda deploy=deploy: len(values("began")) == deploy)
            os.kill(pool.pid, signal.SIGTERM)
            until(lambda pool=pool: any("stopping" in line for line in pool.complaints) and not is_marked())
            os.killpg(pool.pid, KILL)

    (tmp_path / "release").touch()
    with work(target, handler, "--retries", "0", "--burst", *kind) as pool:
        pool.succeed()

    assert values("handled") == ["gate"]


@everywhere
@pytest.mark.parametrize(
    "mode", ["copy --transactional", "load --max-records 20", "act --ordering key --concurrency 4"]
)
@pytest.mark.needs("signals")
def test_a_record_that_kills_the_pool_is_found_in_a_batch(store: kafkalite.Store, target: str, mode: str) -> None:
    fill(store, [*numbers(30), b"killer", b"last"])

    for _ in range(8):
        with work(target, *mode.split(), "--burst") as pool:
            if pool.wait() != -KILL:
                break

    assert list(letters(store)) == [b"killer"]
    assert len(set(values("handled"))) == 31


@only("file")
@pytest.mark.needs("signals")
def test_a_record_that_kills_the_pool_is_found_while_an_earlier_one_waits(store: kafkalite.Store, target: str) -> None:
    fill(store, [b"bad", b"killer"])

    for _ in range(8):
        with work(target, "act", "--ordering", "key", "--retries", "1", "--backoff", "1", "--burst") as pool:
            if pool.wait() != -KILL:
                break

    assert list(letters(store)) == [b"bad", b"killer"]


# Context variables


@only("file")
@pytest.mark.parametrize("handler", [handlers.change_tenant, handlers.change_tenant_async])
@pytest.mark.parametrize("options", [{}, {"concurrency": 2}, {"transactional": True}], ids=str)
def test_each_call_starts_with_the_context_of_the_lifespan(store: kafkalite.Store, handler: Any, options: Any) -> None:
    fill(store, numbers(5))

    run(store, handler, is_queue=False, lifespan=handlers.set_tenant, **options)

    assert values("tenant") == ["lifespan"] * 5
