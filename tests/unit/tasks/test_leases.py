"""A pool stops a task whose lease it cannot renew, before another pool may start it."""

import re
from contextlib import suppress
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch

import pytest

from kafkalite import KafkaTimeoutError, StoreFullError
from kafkalite.system import clock
from kafkalite.tasks import Tasks
from kafkalite.tasks.leases import (
    LEASE_SECONDS,
    MAX_START_SECONDS,
    OBSERVE_SECONDS,
    TAKEOVER_SECONDS,
    LeaseObserver,
    PoolLeases,
)
from kafkalite.tasks.worker_notes import WorkerIds
from kafkalite.workers.control import PoolControl, RunningJob
from tests.kit.manual_clock import ManualClock
from tests.unit.tasks.kit import declare, deliver, entries, errors_of, start_with_lease

IDS = WorkerIds("host", "pool")
PID = 7


class Pools:
    """One pool has just started a task, and another one observes its lease."""

    def __init__(self, app: Tasks, manual_clock: ManualClock) -> None:
        self.clock = manual_clock
        self.result = declare(app, lambda: 1).enqueue()
        start_with_lease(app, self.result, IDS.of(PID))

        began_ms = clock.awake_ms()
        call: Any = SimpleNamespace(name=f"task job {self.result.id}", began_ms=began_ms, block_began_ms=began_ms)
        self.control = Mock(PoolControl)
        self.control.jobs.return_value = [RunningJob(PID, call)]
        self.owner = PoolLeases(app.task_store, self.control, IDS)
        self.observer = LeaseObserver(app.task_store)
        self.observer.check()

    def run(self, seconds: float, *, is_connected: bool) -> None:
        for _ in range(round(seconds / OBSERVE_SECONDS)):
            self.clock.jump(OBSERVE_SECONDS)
            if is_connected:
                self.owner.renew()
            self.owner.enforce()
            self.observer.check()


@pytest.fixture
def pools(app: Tasks, manual_clock: ManualClock) -> Pools:
    return Pools(app, manual_clock)


def test_a_task_with_a_renewed_lease_is_neither_killed_nor_restarted(app: Tasks, pools: Pools) -> None:
    pools.run(2 * TAKEOVER_SECONDS, is_connected=True)

    assert deliver(app, pools.result, count=2)
    assert pools.result.status == "RUNNING"
    assert not pools.control.kill.called


@pytest.mark.parametrize("connected_seconds", [0, 10])
def test_a_disconnected_worker_is_killed_before_its_task_restarts(
    app: Tasks, pools: Pools, caplog: pytest.LogCaptureFixture, connected_seconds: float
) -> None:
    pools.run(connected_seconds, is_connected=True)
    pools.run(LEASE_SECONDS, is_connected=False)
    assert not pools.control.kill.called

    pools.run(OBSERVE_SECONDS, is_connected=False)
    assert pools.control.kill.called
    assert re.search(rf"killed .*task job {pools.result.id}", caplog.text)

    pools.run(TAKEOVER_SECONDS - LEASE_SECONDS - 2 * OBSERVE_SECONDS, is_connected=False)
    assert pools.result.state.has_lease

    pools.run(OBSERVE_SECONDS, is_connected=False)
    assert deliver(app, pools.result) == 0
    assert errors_of(pools.result) == ["WorkerLostError"]
    assert entries(app, "lease") == []


def test_a_failed_renewal_does_not_extend_the_lease(app: Tasks, pools: Pools) -> None:
    pools.clock.jump(LEASE_SECONDS)
    with patch.object(app.task_store, "transaction", side_effect=KafkaTimeoutError), pytest.raises(KafkaTimeoutError):
        pools.owner.renew()

    pools.run(OBSERVE_SECONDS, is_connected=False)

    assert pools.control.kill.called


@pytest.mark.parametrize("full_rounds", [9, 10, 15])
def test_a_full_store_ends_no_lease(app: Tasks, pools: Pools, full_rounds: int) -> None:
    with patch.object(app.task_store, "transaction", side_effect=StoreFullError):
        for _ in range(full_rounds):
            with suppress(StoreFullError):
                pools.run(OBSERVE_SECONDS, is_connected=True)

    # The observer is the first to write once there is room.
    pools.run(OBSERVE_SECONDS, is_connected=False)

    assert not pools.control.kill.called
    assert pools.result.state.has_lease


def test_a_slow_renewal_counts_from_its_start(app: Tasks, pools: Pools) -> None:
    pools.clock.jump(2)
    with patch.object(app.task_store.topics, "set_entry", lambda *_: pools.clock.jump(LEASE_SECONDS + 1)):
        pools.owner.renew()

    pools.owner.enforce()

    assert pools.control.kill.called


def test_an_outage_of_the_observer_does_not_end_a_lease(pools: Pools) -> None:
    pools.clock.jump(10 * TAKEOVER_SECONDS)

    pools.observer.check()

    assert pools.result.state.has_lease


def test_a_lease_is_stored_only_while_a_long_task_runs(app: Tasks, pools: Pools) -> None:
    pools.owner.renew()
    assert entries(app, "lease") == []

    pools.run(OBSERVE_SECONDS, is_connected=True)
    assert len(entries(app, "lease")) == 1

    pools.control.jobs.return_value = []
    pools.owner.renew()
    assert entries(app, "lease") == []


def test_a_canceled_task_is_running_until_its_lease_ends(app: Tasks, pools: Pools) -> None:
    pools.result.cancel()
    assert deliver(app, pools.result)
    assert pools.result.status == "RUNNING"

    pools.run(TAKEOVER_SECONDS + OBSERVE_SECONDS, is_connected=False)

    assert deliver(app, pools.result) is None
    assert errors_of(pools.result) == ["TaskCanceledError"]


def test_a_start_that_was_confirmed_too_late_is_stored_again(app: Tasks, manual_clock: ManualClock) -> None:
    events = []
    result = declare(app, lambda: events.append("called")).enqueue()
    worker = app._runner()
    worker._has_leases = True
    save = app.task_store.save

    def save_slowly_once(*arguments: Any, **options: Any) -> Any:
        task = save(*arguments, **options)
        if not events:
            manual_clock.jump(MAX_START_SECONDS + 1)
        events.append(task.state.status)
        return task

    with patch.object(app.task_store, "save", save_slowly_once):
        deliver(worker, result)

    assert events == ["RUNNING", "RUNNING", "called", "SUCCESSFUL"]
