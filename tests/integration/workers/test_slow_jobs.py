"""A slow job is not a failed job, and `job_timeout` ends one that hangs."""

import os
import signal
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import ConfigError, WorkerError
from kafkalite.workers import PoolStatus, pool
from tests.integration.workers import worker_handlers as handlers
from tests.integration.workers.kit import headers
from tests.integration.workers.worker_handlers import events, values
from tests.unit.workers.kit import fill, store

__all__ = ["store"]  # fixtures


@pytest.fixture(autouse=True)
def _event_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(handlers.DIRECTORY, str(tmp_path))


def test_a_job_that_outlasts_its_lock_runs_once(store: kafkalite.Store) -> None:
    fill(store, [b"slow", b"b"])
    queue = store.share_group("g", "jobs", acquire_timeout_ms=100, dead_letter="dead")
    queue.run(handlers.take_long_at_slow, workers=2, until="end")
    assert sorted(values("began")) == ["b", "slow"]
    assert list(store.topic("dead").read()) == []


def test_a_job_that_outlasts_the_poll_interval_and_the_session_runs_once(store: kafkalite.Store) -> None:
    fill(store, [b"slow", b"b"], [b"c"])
    group = store.consumer_group("g", "jobs", max_poll_interval_ms=100, session_timeout_ms=2000)
    with store.consumer_group("watches the others", "jobs"):
        group.run(handlers.take_long_at_slow, workers=2, until="end")
    assert sorted(values("began")) == ["b", "c", "slow"]


def test_a_slow_job_does_not_hold_up_the_records_that_were_acquired_with_it(store: kafkalite.Store) -> None:
    fill(store, [*(b"%d" % number for number in range(201)), b"slow", b"last"])
    store.share_group("g", "jobs", max_delivery_count=2).run(handlers.wait_for_the_last, workers=2, until="end")
    assert len(values("began")) == len(values("handled")) == 203


@pytest.mark.needs("signals")
def test_the_lock_of_a_stopped_worker_expires(store: kafkalite.Store) -> None:
    fill(store, [b"slow"])
    queue = store.share_group("g", "jobs", acquire_timeout_ms=100)

    def watch(_: PoolStatus) -> None:
        began = [int(pid) for what, _, pid in events() if what == "began"]
        if began and not values("handled"):
            os.kill(began[0], signal.SIGSTOP if len(began) == 1 else signal.SIGCONT)

    pool.run(queue, handlers.take_long_at_slow, workers=2, until="end", watch=watch, watch_seconds=0)
    assert values("began") == ["slow", "slow"]


@pytest.mark.parametrize("is_queue", [False, True])
def test_a_timeout_counts_as_a_try_and_is_logged(
    store: kafkalite.Store, caplog: pytest.LogCaptureFixture, is_queue: bool
) -> None:
    fill(store, [b"bad", b"c"])
    if is_queue:
        queue = store.share_group("g", "jobs", max_delivery_count=2, dead_letter="dead")
        queue.run(handlers.hang_at_bad, job_timeout=1, until="end")
    else:
        group = store.consumer_group("g", "jobs")
        group.run(handlers.hang_at_bad, retries=1, backoff=0, job_timeout=1, dead_letter="dead", until="end")
    assert sorted(values("began")) == ["bad", "bad", "c"]
    assert values("handled") == ["c"]
    (letter,) = store.topic("dead").read()
    assert letter.value == b"bad"
    assert headers(letter)["delivery.count"] == "2"
    assert caplog.text.count("'jobs', partition 0, offset 0 timed out after job_timeout=1 s") == 2


@pytest.mark.gate
def test_the_last_timeout_ends_a_pool_without_a_dead_letter_topic(store: kafkalite.Store) -> None:
    fill(store, [b"bad"])
    with pytest.raises(WorkerError, match=r"exceeding job_timeout=0\.2"):
        store.consumer_group("g", "jobs").run(handlers.hang_at_bad, retries=0, job_timeout=0.2, until="end")


@pytest.mark.parametrize("timeout", [0, -1, float("nan"), "5", True])
def test_a_job_timeout_is_a_positive_number(store: kafkalite.Store, timeout: float) -> None:
    fill(store, [b"a"])
    with pytest.raises(ConfigError, match="job_timeout"):
        store.consumer_group("g", "jobs").run(handlers.handle, job_timeout=timeout)
