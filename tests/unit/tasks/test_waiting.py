"""The cost of waiting for results: a single waiter starts no scan, and waiters are not woken by unrelated tasks."""

import asyncio
import threading
from collections import Counter
from pathlib import Path

import pytest

from kafkalite import aio
from kafkalite.api.following import KeyFollower, Scan
from kafkalite.errors import ClosedError, TaskFailedError
from kafkalite.system.loop.waiting import LogWatcher
from kafkalite.system.wakeup import Interest, Sleeper
from kafkalite.tasks import Tasks
from tests.kit.following import count_calls, sleepers
from tests.unit.aio.kit import soon
from tests.unit.local.read.waiting import on_wait
from tests.unit.tasks.kit import declare, deliver

pytestmark = pytest.mark.real_time


def test_get_starts_no_scan(app: Tasks, monkeypatch: pytest.MonkeyPatch) -> None:
    calls = Counter[str]()
    count_calls(monkeypatch, calls, Scan, "__init__")
    job = declare(app, lambda: 7)

    for _ in range(3):
        result = job.enqueue()
        with on_wait(lambda result=result: deliver(app, result)):  # type: ignore[misc]
            assert result.get(60) == 7

    assert calls.total() == 0


def test_waits_reuse_their_pipe(app: Tasks, monkeypatch: pytest.MonkeyPatch) -> None:
    calls = Counter[str]()
    count_calls(monkeypatch, calls, Sleeper, "__init__")
    job = declare(app, lambda: 7)

    for _ in range(3):
        with on_wait(app.run_due):
            job.enqueue().get(60)

    assert calls.total() == 1


def test_a_failure_ends_the_wait(app: Tasks) -> None:
    result = declare(app, lambda: 7).enqueue()

    with on_wait(result.cancel), pytest.raises(TaskFailedError):
        result.get(60)


def test_closing_the_store_ends_the_wait(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kafkalite.system.wakeup.MAX_SLEEP", 0.01)
    app = Tasks(tmp_path / "store.klite")
    result = declare(app, lambda: 7).enqueue()

    def close_in_another_thread() -> None:
        thread = threading.Thread(target=app.close)
        thread.start()
        thread.join()

    with on_wait(close_in_another_thread), pytest.raises(ClosedError):
        result.get(60)


def test_aget_starts_no_scan(app: Tasks, monkeypatch: pytest.MonkeyPatch) -> None:
    calls = Counter[str]()
    count_calls(monkeypatch, calls, Scan, "__init__")
    job = declare(app, lambda: 7)
    results = [job.enqueue() for _ in range(3)]
    undelivered = results.copy()
    sleep = LogWatcher._sleep

    async def deliver_and_sleep(watcher: LogWatcher, interest: Interest, seconds: float) -> None:
        deliver(app, undelivered.pop(0))
        await sleep(watcher, interest, seconds)

    async def wait_for_each() -> list[int]:
        return [await result.aget(60) for result in results]

    monkeypatch.setattr(LogWatcher, "_sleep", deliver_and_sleep)

    assert asyncio.run(wait_for_each()) == [7, 7, 7]
    assert calls.total() == 0


def test_a_commit_does_not_wake_the_waiters_of_other_tasks(app: Tasks, monkeypatch: pytest.MonkeyPatch) -> None:
    job = declare(app, lambda: 7)
    results = [job.enqueue() for _ in range(30)]
    calls = Counter[str]()

    async def finish_last_task() -> None:
        waits = [asyncio.create_task(result.aget(60)) for result in results]
        await soon(lambda: sleepers() >= len(results) - 1)
        count_calls(monkeypatch, calls, KeyFollower, "take")
        count_calls(monkeypatch, calls, aio.Topic, "get")

        deliver(app, results[-1])
        assert await waits[-1] == 7
        for wait in waits:
            wait.cancel()

    asyncio.run(finish_last_task())

    assert calls.total() <= 4
