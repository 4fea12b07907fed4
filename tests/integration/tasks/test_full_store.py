"""Pools in a store that has reached `max_store_bytes`."""

import os
from contextlib import suppress
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import StoreFullError
from kafkalite.tasks import TaskFailedError, TaskNotFoundError
from tests.integration.tasks.kit import Site, stop, wait_for_log
from tests.kit import procs
from tests.kit.forks import until
from tests.kit.procs import PATIENCE_S

MAX_STORE_BYTES = 16 << 20
RESULT_BYTES = 200_000

pytestmark = [pytest.mark.needs("signals"), pytest.mark.usefixtures("_long_leases")]


@pytest.fixture(autouse=True)
def _bounded_store(tmp_path: Path) -> None:
    kafkalite.connect(tmp_path / "jobs.klite", config={"max_store_bytes": MAX_STORE_BYTES}).close()


def fill(site: Site) -> None:
    """Use all remaining space for records that a pool may not delete."""
    ballast = site.store.topic("ballast")
    for size in (100_000, 5000, 100):
        with suppress(StoreFullError):
            while True:
                ballast.append(os.urandom(size))


@pytest.mark.full
def test_the_oldest_successful_results_make_room(site: Site, target: str) -> None:
    failure = site.jobs.render.enqueue(-1)
    results = [site.jobs.render.enqueue(RESULT_BYTES) for _ in range(MAX_STORE_BYTES // RESULT_BYTES)]

    pool = site.start_pool(target)

    assert len(results[-1].get(5 * PATIENCE_S)) == RESULT_BYTES
    assert len(site.jobs.render.enqueue(1).get(PATIENCE_S)) == 1
    wait_for_log(pool, "oldest successful results")
    stop(pool)
    assert list(site.app.find("READY", "RUNNING")) == []
    assert [state.id for state in site.app.find("FAILED")] == [failure.id]
    with pytest.raises(TaskNotFoundError, match="its result is gone"):
        results[0].get(0)


def test_sigterm_ends_a_pool_whose_result_does_not_fit(
    site: Site, target: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    result = site.jobs.block.enqueue(10 * RESULT_BYTES)
    pool = site.start_pool(target)
    site.wait_for_call(result)
    fill(site)
    site.release(result)
    wait_for_log(pool, "waits for the store")

    stop(pool)

    assert site.committed_ids() == []
    wait_for_log(pool, "it will run again")

    site.store.delete_topic("ballast")
    # A server has had no room to end the task's lease either, so the next pool waits until that has expired.
    monkeypatch.delenv("JOBS_LONG_LEASES")
    site.start_pool(target)

    assert len(result.get(PATIENCE_S)) == 10 * RESULT_BYTES
    assert site.committed_ids() == [result.id]
    if target != site.url:
        # The pool records its stop in the store's reserve, which the clients of a server cannot use.
        assert result.state.lost_workers == 0


@pytest.mark.parametrize("result_count", [0, pytest.param(10, marks=pytest.mark.full)])
def test_tasks_can_be_canceled_in_a_full_store(site: Site, result_count: int) -> None:
    for _ in range(result_count):
        site.jobs.render.enqueue(RESULT_BYTES)
    running = site.jobs.block.enqueue()
    waiting = site.jobs.block.enqueue()
    pool = site.start_pool(site.store.location)
    pid = site.wait_for_call(running)
    fill(site)

    assert waiting.cancel()
    assert running.cancel()

    with pytest.raises(TaskFailedError, match="was canceled"):
        running.get(PATIENCE_S)
    assert not procs.is_running(pid)
    stop(pool)
    assert site.calls(waiting) == []


@pytest.mark.full
def test_a_remote_pool_stops_a_canceled_task_and_records_that_once_there_is_room(site: Site) -> None:
    result = site.jobs.block.enqueue()
    site.start_server()
    site.start_pool(site.url)
    pid = site.wait_for_call(result)
    fill(site)

    assert result.cancel()
    until(lambda: not procs.is_running(pid), "the worker's death")
    site.store.delete_topic("ballast")

    with pytest.raises(TaskFailedError, match="was canceled"):
        result.get(PATIENCE_S)
