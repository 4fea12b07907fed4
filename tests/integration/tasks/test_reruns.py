"""A task is rerun only when necessary, and never while its first run is still in progress."""

import os
import signal

import pytest

import kafkalite
from kafkalite.tasks import TaskResult
from tests.integration.tasks.kit import Site, stop, wait_for_log, warnings_of
from tests.kit import procs
from tests.kit.forks import until
from tests.kit.procs import PATIENCE_S
from tests.kit.proxy import Proxy
from tests.unit.tasks.kit import errors_of

pytestmark = pytest.mark.needs("signals")


def test_a_unique_key_that_is_taken_before_the_commit_repeats_nothing(site: Site, target: str) -> None:
    result = site.jobs.enqueue_unique.enqueue("books")
    pool = site.start_pool(target)
    pid = site.wait_for_call(result)

    holder = site.jobs.get_pid.using(unique="books").enqueue()
    site.release(result)
    follower = site.app.get_result(result.get(PATIENCE_S))
    follower.get(PATIENCE_S)
    stop(pool)

    assert site.calls(result) == [pid]
    assert follower.state.id == holder.id
    assert site.app.counts() == {"READY": 0, "RUNNING": 0, "SUCCESSFUL": 2, "FAILED": 0}
    assert warnings_of(pool) == []


@pytest.mark.parametrize(
    ("number", "workers", "concurrency"),
    [
        (signal.SIGTERM, 2, 1),
        pytest.param(procs.KILL, 2, 1, marks=pytest.mark.full),
        pytest.param(signal.SIGTERM, 1, 2, marks=pytest.mark.full),
    ],
)
@pytest.mark.usefixtures("_long_leases")
def test_a_task_survives_a_restart_of_the_server(
    site: Site, number: signal.Signals, workers: int, concurrency: int
) -> None:
    result = site.jobs.block.enqueue(10)
    server = site.start_server()
    pool = site.start_pool(site.url, workers=workers, concurrency=concurrency)
    pid = site.wait_for_call(result)

    server.signal(number)
    server.wait()
    site.start_server()
    # The queue delivers the record of the running task again, before this later one.
    site.jobs.get_pid.enqueue().get(PATIENCE_S)
    site.release(result)

    assert len(result.get(PATIENCE_S)) == 10
    stop(pool)
    assert site.calls(result) == [pid]
    assert site.committed_ids() == [result.id]
    assert errors_of(result) == []


@pytest.mark.full
@pytest.mark.usefixtures("_long_leases")
def test_a_task_that_returns_while_the_server_is_down_keeps_its_result(site: Site) -> None:
    result = site.jobs.block.enqueue(10)
    server = site.start_server()
    site.start_pool(site.url, workers=2)
    pid = site.wait_for_call(result)

    server.kill()
    site.release(result)
    site.start_server()

    assert len(result.get(PATIENCE_S)) == 10
    assert site.calls(result) == [pid]
    assert site.committed_ids() == [result.id]


def finish_second_copy(site: Site, result: TaskResult[bytes], pool: procs.Child) -> None:
    """This pool must run the task again, after the first copy has ended, and record that."""
    site.wait_for_call(result, 2)
    site.release(result)
    result.get(PATIENCE_S)

    assert not site.has_overlapped(result)
    assert len(site.calls(result)) == 2
    assert site.committed_ids() == [result.id]
    assert errors_of(result) == ["WorkerLostError"]
    wait_for_log(pool, f"{result.id} runs again")


@pytest.mark.full
def test_a_long_outage_kills_a_task_and_its_pool_runs_it_again_afterward(site: Site) -> None:
    result = site.jobs.block.enqueue()
    server = site.start_server()
    pool = site.start_pool(site.url, workers=2)
    pid = site.wait_for_call(result)

    server.kill()
    until(lambda: not procs.is_running(pid), "the end of the lease")
    site.start_server()

    wait_for_log(pool, "accepted no write")
    finish_second_copy(site, result, pool)


@pytest.mark.full
def test_a_pool_can_be_stopped_during_an_outage(site: Site) -> None:
    result = site.jobs.block.enqueue()
    server = site.start_server()
    pool = site.start_pool(site.url)
    pid = site.wait_for_call(result)

    server.kill()
    stop(pool)

    assert not procs.is_running(pid)


@pytest.mark.full
def test_a_local_pool_waits_until_an_outage_has_killed_the_remote_copy(site: Site) -> None:
    result = site.jobs.block.enqueue()
    server = site.start_server()
    site.start_pool(site.url)
    site.wait_for_call(result)
    local_pool = site.start_pool(site.store.location)

    server.kill()

    finish_second_copy(site, result, local_pool)


@pytest.mark.full
def test_a_partition_kills_the_first_copy_before_the_second_starts(site: Site) -> None:
    result = site.jobs.block.enqueue()
    with Proxy() as proxy, kafkalite.serve(site.store, port=0, advertised_listeners=proxy.bootstrap) as server:
        proxy.target = (server.host, server.port)
        with site.start_pool(f"kafka://{proxy.bootstrap}"):
            site.wait_for_call(result)
            connected_pool = site.start_pool(site.store.location)

            proxy.is_refusing = True

            finish_second_copy(site, result, connected_pool)


@pytest.mark.full
def test_the_task_of_a_killed_remote_pool_is_taken_over(site: Site) -> None:
    result = site.jobs.block.enqueue()
    site.start_server()
    killed_pool = site.start_pool(site.url)
    site.wait_for_call(result)
    other_pool = site.start_pool(site.url)

    os.kill(killed_pool.pid, procs.KILL)

    finish_second_copy(site, result, other_pool)
