"""Workers exit whatever their handlers leave behind, and unusual failures are reported as what they are."""

import functools
import os
import re
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import WorkerError
from kafkalite.workers import pool
from tests.integration.workers import scripted_handlers as handlers
from tests.integration.workers.kit import _event_directory, both_kinds, letters, run
from tests.integration.workers.worker_handlers import values
from tests.unit.workers.kit import fill, store

__all__ = ["_event_directory", "store"]  # fixtures


@pytest.mark.gate
def test_a_thread_does_not_keep_a_crashed_worker_alive(store: kafkalite.Store) -> None:
    fill(store, [b"exit", b"a"])
    run(store, handlers.exits_with_a_thread, is_queue=True, attempts=1)
    assert values("handled") == ["a"]
    assert values("atexit") == ["exit"]


def test_several_tasks_exit_at_once(store: kafkalite.Store, caplog: pytest.LogCaptureFixture) -> None:
    fill(store, [b"a", b"b", b"c"])
    run(store, handlers.exits_together, is_queue=True, attempts=1, concurrency=3, lifespan=handlers.noted_shutdown)
    assert "exited with status 5 with 3 records in flight" in caplog.text
    assert values("closed") == ["noted"] * 2


def test_odd_failures_are_failed_attempts(store: kafkalite.Store, caplog: pytest.LogCaptureFixture) -> None:
    twice = "failed 2 times, most recently"
    expected = {
        b"thread": f"{twice} by exceeding job_timeout=0.2 s",
        b"suppress": f"{twice} by exceeding job_timeout=0.2 s",
        b"cancel": f"{twice} with CancelledError",
        b"unprintable": f"{twice} with UnprintableError",
        b"never": "failed once with DoNotRetry: declined; KeyError: 'x'",
        b"later": f"{twice} with RetryAfter: 0.02 s; RetryAfter: 0.07 s",
    }
    fill(store, *([value] for value in expected))

    status = run(store, handlers.fails_oddly, is_queue=False, attempts=2, concurrency=6, job_timeout=0.2)

    assert letters(store) == expected
    assert values("began").count("never") == 1
    assert 2 <= status.restarts <= 4  # The four timeouts share a kill if their attempts overlap.
    assert "Stack (most recent call last):\n" in caplog.text
    assert "retrying in 0.07 s" in caplog.text


@pytest.mark.gate
@pytest.mark.parametrize(
    ("handler", "lifespan"),
    [(handlers.blocking, handlers.blocked_startup), (handlers.concurrent, handlers.waiting_startup)],
)
def test_a_stop_interrupts_the_startup(store: kafkalite.Store, handler: Any, lifespan: Any) -> None:
    group = store.consumer_group("g", fill(store, [b"a"]))
    pool.run(group, handler, lifespan=lifespan, watch=lambda _: values("opened") and group.stop(), watch_seconds=0)
    assert len(values("closed")) == 1
    assert values("began") == []


@pytest.mark.gate
def test_a_failed_background_task_is_named(store: kafkalite.Store) -> None:
    fill(store, [b"hang"])
    with pytest.raises(WorkerError, match=r"background task .*: ConnectionError"):
        run(store, handlers.concurrent, is_queue=False, lifespan=handlers.failing_background)
    assert letters(store) == {}


@pytest.mark.gate
def test_a_job_queue_continues_with_a_recreated_topic(store: kafkalite.Store, caplog: pytest.LogCaptureFixture) -> None:
    group = store.share_group("g", fill(store, [b"old"]), acquire_timeout_ms=100)

    def script() -> Any:
        while not values("handled"):
            yield
        store.delete_topic("jobs")
        while "is created again" not in caplog.text:
            yield
        fill(store, [b"slow"])  # it outlasts its lock, unless that is renewed
        while "slow" not in values("handled"):
            yield
        group.stop()

    steps = script()
    pool.run(group, handlers.concurrent, concurrency=2, watch=lambda _: next(steps, None), watch_seconds=0)
    assert values("began") == ["old", "slow"]


def test_the_main_module_is_not_blamed_after_its_import(store: kafkalite.Store) -> None:
    fill(store, [b"a"])
    with pytest.raises(WorkerError, match=r"for the reason$"):
        run(store, handlers.blocking, is_queue=False, begin=functools.partial(os._exit, 7))


@both_kinds
def test_any_failure_of_any_record_becomes_a_dead_letter(store: kafkalite.Store, is_queue: bool) -> None:
    largest = b"bad-".ljust(1 << 20, b"x")
    fill(store, [b"surrogate", b"mute", b"huge", b"later", largest, b"a"]).alter(retention_ms=3_600_000)
    status = run(store, handlers.odd_failures, is_queue=is_queue, attempts=2)
    dead = letters(store)
    assert values("handled") == ["a"]
    assert status.restarts == 0
    assert len(dead) == 5
    assert len(dead[b"huge"]) == 4096
    assert dead[b"surrogate"].endswith("ValueError: ann \\ud83d")
    assert dead[b"mute"].endswith("with _MuteError")
    assert re.search(r"7200 s; .*retention", dead[b"later"])
