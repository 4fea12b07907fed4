"""A background task that fails logs it, and runs again. `test_cleaner.py` has the cleaner's cases."""

import contextlib
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import StoreBusyError
from kafkalite.network.server.server import serve
from tests.kit.manual_clock import ManualClock, until

Open = Callable[..., kafkalite.Store]


@contextlib.contextmanager
def failing_once(owner: object, name: str, error: Exception) -> Iterator[list[object]]:
    """Make the first call of a method fail. The list gets the result of each later call."""
    real = getattr(owner, name)
    errors = [error]
    results = list[object]()

    def call(*arguments: Any) -> Any:
        if errors:
            raise errors.pop()
        results.append(real(*arguments))
        return results[-1]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, call)
        yield results


@pytest.mark.parametrize("error", [StoreBusyError("not now"), ValueError("not now")])
@pytest.mark.parametrize("task", ["flush", "linger", "heartbeat", "acknowledge"])
def test_failed_library_task_is_logged_and_runs_again(
    open_store: Open, tmp_path: Path, manual_clock: ManualClock, caplog: pytest.LogCaptureFixture, task: str,
    error: Exception,
) -> None:  # fmt: skip
    store = open_store(tmp_path / "s.klite", durability="interval")
    topic = store.topic("t")
    topic.append(b"a")
    with store.producer() as producer, store.consumer_group("g", topic), store.share_group("q", topic) as queue:
        queue.accept(*queue.poll())
        producer.send(topic, b"b")
        owner, name = {
            "flush": (engine_of(store), "flush"),
            "linger": (producer._buffer, "seal_all"),
            "heartbeat": (engine_of(store).member_files, "beat"),
            "acknowledge": (queue._acquisitions.member, "exchange"),
        }[task]
        with failing_once(owner, name, error) as results:
            manual_clock.advance(3)
    assert results
    assert "not now" in caplog.text


@pytest.mark.real_time
@pytest.mark.parametrize("failing", range(3))
def test_failed_server_deadline_task_is_logged_and_runs_again(
    open_store: Open, caplog: pytest.LogCaptureFixture, failing: int
) -> None:
    pytest.importorskip("crc32c", reason="CRC-32C needs the wire extra")
    with serve(open_store(":memory:"), port=0) as server, pytest.MonkeyPatch.context() as patch:
        broker = server._broker
        groups = server._broker.coordinator
        owners = [broker.transactions, groups.migration, groups.groups.consumer]
        ticked = set[int]()
        for number, owner in enumerate(owners):
            patch.setattr(owner, "tick", lambda n=number: [1 // 0] if n == failing else ticked.add(n) or [])  # type: ignore[func-returns-value]
        until(lambda: len(ticked) == 2 and "tried again" in caplog.text)
    assert "ZeroDivisionError" in caplog.text


@pytest.mark.real_time
def test_a_closed_server_does_not_report_a_recovery_later(open_store: Open) -> None:
    pytest.importorskip("crc32c", reason="CRC-32C needs the wire extra")
    earlier_threads = set(threading.enumerate())

    with serve(open_store(":memory:"), port=0) as server:
        broker = server._broker
        coordinator = broker.coordinator
        owners = [coordinator, coordinator.migration, *coordinator.groups, broker.transactions, broker.share_groups]
        for owner in owners:
            owner._guard.fail("not now")
        timers = [thread for thread in set(threading.enumerate()) - earlier_threads if thread.name == "kafkalite-log"]

    assert len(timers) == len(owners)
    assert all(timer.finished.is_set() for timer in timers)
