"""Canceling a task that a real worker is running."""

import os
import signal
from typing import Any

import pytest

from kafkalite.tasks import TaskFailedError, TaskResult
from tests.integration.tasks.kit import Site, stop, wait_for_log, warnings_of
from tests.kit import procs
from tests.kit.forks import until
from tests.kit.procs import PATIENCE_S
from tests.unit.tasks.kit import errors_of

pytestmark = pytest.mark.needs("signals")


def wait_until_canceled(site: Site, result: TaskResult[Any]) -> None:
    """The task must end without another error or call, and without its transaction."""
    with pytest.raises(TaskFailedError, match="was canceled"):
        result.get(PATIENCE_S)

    assert errors_of(result) == ["TaskCanceledError"]
    assert len(site.calls(result)) == 1
    assert result.id not in site.committed_ids()


@pytest.mark.gate
@pytest.mark.parametrize("name", ["block", "hold_gil", pytest.param("ignore_cancellation", marks=pytest.mark.full)])
def test_code_that_cannot_be_interrupted_is_killed_with_its_worker(site: Site, target: str, name: str) -> None:
    result = getattr(site.jobs, name).enqueue()
    pool = site.start_pool(target)
    pid = site.wait_for_call(result)

    assert result.cancel()
    wait_until_canceled(site, result)

    assert not procs.is_running(pid)
    assert site.jobs.get_pid.enqueue().get(PATIENCE_S) != pid
    stop(pool)
    assert warnings_of(pool) == []


@pytest.mark.parametrize("name", ["wait", pytest.param("return_when_canceled", marks=pytest.mark.full)])
def test_a_canceled_coroutine_ends_its_worker_after_its_neighbor(site: Site, target: str, name: str) -> None:
    result = getattr(site.jobs, name).enqueue()
    neighbor = site.jobs.wait.enqueue()
    pool = site.start_pool(target, concurrency=2)
    pid = site.wait_for_call(result)
    site.wait_for_call(neighbor)

    assert result.cancel()

    assert site.jobs.get_pid.enqueue().get(PATIENCE_S) != pid  # The worker's replacement has started.
    assert result.status == "RUNNING"  # A thread that the coroutine has started could still run.

    site.release(neighbor)
    wait_until_canceled(site, result)

    assert not procs.is_running(pid)
    stop(pool)
    assert site.calls(neighbor) == [pid]
    assert site.committed_ids() == [neighbor.id]
    assert warnings_of(pool) == []


@pytest.mark.parametrize("returns_first", [False, pytest.param(True, marks=pytest.mark.full)])
def test_a_task_is_running_while_its_worker_finishes_healthy_ones(site: Site, target: str, returns_first: bool) -> None:
    result = site.jobs.block.enqueue()
    neighbors = [site.jobs.block.enqueue(), site.jobs.wait.enqueue()]
    pool = site.start_pool(target, concurrency=3)
    (pid,) = {site.wait_for_call(task) for task in [result, *neighbors]}

    assert result.cancel()

    assert site.jobs.get_pid.enqueue().get(PATIENCE_S) != pid  # The worker's replacement has started.
    assert result.status == "RUNNING"
    assert result.state.is_canceled
    assert not result.cancel()
    with pytest.raises(TimeoutError, match="code to stop"):
        result.get(0)

    if returns_first:
        site.release(result)
        wait_until_canceled(site, result)
    for neighbor in neighbors:
        site.release(neighbor)
        neighbor.get(PATIENCE_S)
    wait_until_canceled(site, result)
    stop(pool)

    assert [site.calls(neighbor) for neighbor in neighbors] == [[pid], [pid]]
    assert site.committed_ids() == [neighbor.id for neighbor in neighbors]
    assert warnings_of(pool) == []


def test_the_next_pool_finishes_the_cancellation_of_a_dead_one(site: Site, target: str) -> None:
    result = site.jobs.block.enqueue()
    dead_pool = site.start_pool(target)
    pid = site.wait_for_call(result)
    os.killpg(dead_pool.pid, procs.KILL)
    until(lambda: not procs.is_running(pid), "the worker's death")

    assert result.cancel()
    pool = site.start_pool(target)
    wait_until_canceled(site, result)
    stop(pool)

    assert warnings_of(pool) == []


def test_the_command_cancels_a_task_on_a_server_and_it_can_be_retried(site: Site) -> None:
    result = site.jobs.block.enqueue()
    site.start_server()
    pool = site.start_pool(site.url)
    site.wait_for_call(result)

    site.command("tasks", "cancel", site.url, result.id).succeed()
    wait_until_canceled(site, result)
    site.release(result)
    result.retry().get(PATIENCE_S)
    stop(pool)

    assert site.committed_ids() == [result.id]
    assert warnings_of(pool) == []


@pytest.mark.full
def test_a_cancellation_ends_a_pool_that_is_waiting_for_its_last_task(site: Site, target: str) -> None:
    result = site.jobs.block.enqueue()
    pool = site.start_pool(target)
    site.wait_for_call(result)
    pool.signal(signal.SIGTERM)
    wait_for_log(pool, "stopping")

    assert result.cancel()
    pool.succeed()

    wait_until_canceled(site, result)
    assert warnings_of(pool) == []
