"""Async handlers that crash, hang or time out, lifespans, and waiting for a topic."""

import threading
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import WorkerError
from kafkalite.workers import groups, time_limits
from tests.integration.workers import scripted_handlers as handlers
from tests.integration.workers.kit import _event_directory, both_kinds, letters, run
from tests.integration.workers.worker_handlers import events, values
from tests.kit.manual_clock import until
from tests.unit.workers.kit import fill, store

__all__ = ["_event_directory", "store"]  # fixtures


@both_kinds
@pytest.mark.parametrize("poison", [b"kill", b"exit", b"block"])
def test_only_the_record_that_kills_workers_becomes_a_dead_letter(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, is_queue: bool, poison: bytes
) -> None:
    monkeypatch.setattr(time_limits, "CANCEL_SECONDS", 0.2)
    fill(store, [b"bystander-1"], [poison], [b"bystander-2"])
    timeout = 1 if poison == b"block" else None
    status = run(store, handlers.concurrent, is_queue=is_queue, concurrency=3, job_timeout=timeout)
    assert list(letters(store)) == [poison]
    assert set(values("handled")) == {"bystander-1", "bystander-2"}
    assert status.restarts == values("began").count(poison.decode()) >= 3


@both_kinds
def test_a_timeout_cancels_only_its_task(store: kafkalite.Store, is_queue: bool) -> None:
    """Each timeout replaces the worker. There are more of them than the crashes that would fail a record."""
    fill(store, [b"hang"], [b"a", b"b"])

    status = run(store, handlers.concurrent, is_queue=is_queue, attempts=4, concurrency=2, job_timeout=0.5)

    assert values("canceled") == ["hang"] * 4
    assert len({pid for what, _, pid in events() if what == "canceled"}) == 4
    assert sorted(values("handled")) == ["a", "b"]
    assert status.restarts == 4
    assert "job_timeout=0.5 s" in letters(store)[b"hang"]


@pytest.mark.gate
@both_kinds
def test_an_awaitable_from_a_plain_function_stops_the_pool_and_keeps_the_record(
    store: kafkalite.Store, is_queue: bool
) -> None:
    fill(store, [b"a"])
    with pytest.raises(WorkerError, match="awaitable for 'jobs', partition 0, offset 0"):
        run(store, handlers.returns_a_coroutine, is_queue=is_queue, attempts=1)
    run(store, handlers.concurrent, is_queue=is_queue, attempts=1)
    assert values("handled") == ["a"]
    assert letters(store) == {}


def test_the_locks_of_concurrent_jobs_are_renewed(store: kafkalite.Store, tmp_path: Path) -> None:
    fill(store, [b"gate-1", b"gate-2", b"gate-3"])
    release = threading.Timer(2.5 * groups.MIN_LOCK_MS / 1000, (tmp_path / "release").touch)
    release.start()
    store.share_group("g", "jobs", acquire_timeout_ms=100).run(handlers.concurrent, concurrency=5, until="end")
    release.join()
    assert sorted(values("began")) == sorted(values("handled")) == ["gate-1", "gate-2", "gate-3"]


def test_each_worker_has_its_own_lifespan(store: kafkalite.Store) -> None:
    fill(store, [b"a", b"b"], [b"c"])
    run(store, handlers.with_state, is_queue=False, workers=2, lifespan=handlers.lifespan)
    assert [value == pid for what, value, pid in events() if what == "handled"] == [True] * 3
    assert len(values("opened")) == 2
    assert len(values("closed")) == 2
    assert max(values("closed")) == "3"


@both_kinds
def test_handlers_use_the_store_that_the_lifespan_opened(
    store: kafkalite.Store, tmp_path: Path, is_queue: bool
) -> None:
    fill(store, [b"a", b"b"], [b"c"])
    run(store, handlers.copy, is_queue=is_queue, concurrency=4, lifespan=handlers.store_lifespan)
    with kafkalite.connect(tmp_path / "out.klite") as out:
        assert sorted(record.value or b"" for record in out.topic("out").read()) == [b"a", b"b", b"c"]
    assert values("closed") == ["store"]


@pytest.mark.parametrize(
    ("handler", "lifespan", "why"),
    [
        (handlers.blocking, handlers.failing_startup, "startup failed: ConnectionError: no database"),
        (handlers.concurrent, handlers.failing_startup, "startup failed: ConnectionError: no database"),
        (handlers.concurrent, handlers.failing_shutdown, "shutdown failed: ConnectionError: not flushed"),
        (handlers.concurrent, handlers.without_yield, "put `yield` between"),
        (handlers.with_state, handlers.returns_async_context, "the handler must be `async def` too"),
        (handlers.blocking, handlers.lifespan, r"`\(record, state\)`"),
    ],
)
def test_a_failing_lifespan_stops_the_pool(store: kafkalite.Store, handler: Any, lifespan: Any, why: str) -> None:
    fill(store, [b"a"])
    with pytest.raises(WorkerError, match=why):
        run(store, handler, is_queue=False, lifespan=lifespan)
    assert len(values("opened")) <= 1
    assert letters(store) == {}


@pytest.mark.parametrize("is_created", [True, False])
def test_run_waits_for_a_topic(store: kafkalite.Store, caplog: pytest.LogCaptureFixture, is_created: bool) -> None:
    group = store.consumer_group("g", "jobs")
    thread = threading.Thread(target=group.run, args=(handlers.blocking,))
    thread.start()
    try:
        until(lambda: "does not exist yet" in caplog.text)
        if is_created:
            fill(store, [b"a"])
            until(lambda: values("handled") == ["a"])
    finally:
        group.stop()
        thread.join()
    assert caplog.text.count("does not exist yet") == 1
