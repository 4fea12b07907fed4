"""What a crash, a timeout or a rebalance does to the other jobs, and how it is reported."""

from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.system.clock import Deadline
from kafkalite.workers import pool, time_limits
from tests.integration.workers import scripted_handlers as handlers
from tests.integration.workers.kit import _event_directory, run
from tests.integration.workers.worker_handlers import PATIENCE_S, values
from tests.unit.workers.kit import fill, store

__all__ = ["_event_directory", "store"]  # fixtures


def test_a_revoked_partition_with_a_long_record_stops_no_other(store: kafkalite.Store, tmp_path: Path) -> None:
    topic = fill(store, [], [], [b"gate", b"after"], [])
    group = store.consumer_group("g", topic)
    other = store.consumer_group("g", topic)

    def script() -> Any:
        while not values("began"):
            yield
        with other:
            while not other.poll(timeout=0) and not other.assignment:
                yield
            assert other.assignment == [("jobs", 3)]
            topic.append(b"a", partition=0)
            while not values("handled"):
                yield
            (tmp_path / "release").touch()
            while not (polled := other.poll(timeout=0)):
                yield
            assert [record.value for record in polled] == [b"after"]
            assert values("began") == values("handled")[::-1] == ["gate", "a"]
        group.stop()

    def watch(_: object) -> None:
        assert not deadline.passed(), "the pool has stalled"
        next(steps, None)

    steps = script()
    deadline = Deadline(PATIENCE_S)
    pool.run(group, handlers.concurrent, concurrency=4, watch=watch, watch_seconds=0)


@pytest.mark.parametrize(("poison", "timeout"), [(b"kill", None), (b"block", 0.2)])
def test_prefetched_jobs_keep_their_deliveries(store: kafkalite.Store, poison: bytes, timeout: float | None) -> None:
    fill(store, [*[b"a"] * 300, poison, *[b"bad"] * 10])
    run(store, handlers.blocking, is_queue=True, attempts=2, job_timeout=timeout)
    assert values("began").count("bad") == 20


@pytest.mark.parametrize("handler", [handlers.blocking, handlers.concurrent])
def test_a_dead_letter_names_the_exception_that_ended_its_worker(store: kafkalite.Store, handler: Any) -> None:
    fill(store, [b"quit", b"interrupt"])
    run(store, handler, is_queue=True, attempts=2)
    assert {
        letter.error: "in _act" in (letter.traceback or "") for letter in kafkalite.dead_letters(store, "dead")
    } == {
        "failed at delivery 2 of 2 with SystemExit: bad config": True,
        "failed at delivery 2 of 2 with KeyboardInterrupt": True,
    }


def test_a_job_that_blocks_the_event_loop_fails_no_other(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(time_limits, "CANCEL_SECONDS", 0.2)
    fill(store, [b"block", b"bystander-1"])
    run(store, handlers.concurrent, is_queue=True, attempts=1, concurrency=2, job_timeout=1)
    assert "offset 0 timed out after job_timeout=1 s, attempt 1 of 1" in caplog.text
    assert "offset 1 timed out" not in caplog.text
    assert values("handled") == ["bystander-1"]
