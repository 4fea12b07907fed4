"""Queues that appear or disappear while a pool is running, as in a deploy."""

import pytest

from tests.integration.tasks.kit import Site, stop, wait_for_log, warnings_of
from tests.kit.procs import PATIENCE_S

pytestmark = pytest.mark.needs("signals")


def test_a_pool_finds_a_new_queue_without_repeating_its_running_task(site: Site, target: str) -> None:
    running = site.jobs.block.enqueue()
    pool = site.start_pool(target)
    pid = site.wait_for_call(running)

    site.jobs.get_pid.using(queue_name="reports").enqueue().get(PATIENCE_S)
    site.release(running)
    stop(pool)

    assert running.status == "SUCCESSFUL"
    assert site.calls(running) == [pid]
    assert warnings_of(pool) == []


@pytest.mark.full
def test_a_pool_continues_after_an_old_queue_is_deleted(site: Site, target: str) -> None:
    last_report = site.jobs.get_pid.using(queue_name="reports").enqueue()
    pool = site.start_pool(target, workers=2, concurrency=2)
    last_report.get(PATIENCE_S)
    running = site.jobs.block.enqueue()
    pid = site.wait_for_call(running)

    site.store.delete_topic("tasks.queue.reports.normal")
    wait_for_log(pool, "the queues have changed")
    site.jobs.get_pid.enqueue().get(PATIENCE_S)
    site.release(running)
    stop(pool)

    assert running.status == "SUCCESSFUL"
    assert site.calls(running) == [pid]
    assert "tasks.queue.reports.normal" not in site.store.topics()
