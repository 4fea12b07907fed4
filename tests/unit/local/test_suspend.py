"""Time in system suspend does not count toward a local process's timeouts.

It does count toward due times, and toward the timeouts of a server's clients.
"""

import asyncio
from typing import Any

import pytest

import kafkalite
from kafkalite.local.share_groups.member import LocalShareMember
from kafkalite.local.share_groups.membership import Client
from kafkalite.system import clock
from kafkalite.workers.in_flight import read_calls
from kafkalite.workers.memory import Seat
from kafkalite.workers.time_limits import await_within
from kafkalite.workers.timeouts import overdue_calls
from tests.conftest import OpenStore
from tests.kit.manual_clock import ManualClock

HOUR = 3600


@pytest.fixture
def store(open_store: OpenStore) -> kafkalite.Store:
    store = open_store(":memory:")
    store.topic("t").append(b"v")
    return store


def test_a_lock_counts_only_running_time(store: kafkalite.Store, manual_clock: ManualClock) -> None:
    with store.share_group("g", "t", acquire_timeout_ms=5000) as owner, store.share_group("g", "t") as other:
        [record] = owner.poll(timeout=0)
        manual_clock.suspend(HOUR)
        assert not other.poll(timeout=1)
        owner.accept(record)
        owner.commit()
        store.topic("t").append(b"next")
        assert owner.poll(timeout=0)
        assert other.poll(timeout=6)


def test_a_clients_lock_counts_sleep(
    store: kafkalite.Store, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    manual_clock.suspend(HOUR)
    with store.share_group("g", "t") as local:
        monkeypatch.setattr(
            LocalShareMember.__init__, "__defaults__", (Client("a client", remote_host="127.0.0.1"), None)
        )
        with store.share_group("g", "t") as served:
            assert served.poll(timeout=0)
            assert not local.poll(timeout=0)
            manual_clock.suspend(HOUR)
            assert local.poll(timeout=0)


def test_a_member_stays_in_its_group(store: kafkalite.Store, manual_clock: ManualClock) -> None:
    with store.consumer_group("g", "t") as group:
        assert group.poll(timeout=1)
        manual_clock.advance(1)
        manual_clock.suspend(HOUR)
        with store.consumer_group("g", "t") as other:
            assert not other.poll(timeout=5)
            group.commit()


def test_pending_writes_do_not_time_out(store: kafkalite.Store, manual_clock: ManualClock) -> None:
    with store.producer() as producer, store.transaction() as transaction:
        with store.autocommit():
            producer.send("t", b"v")
        transaction.send("t", b"v")
        manual_clock.suspend(HOUR)
        manual_clock.advance(20)
    assert store.topic("t").end_offsets() == {0: 3}


def test_due_times_follow_the_calendar(store: kafkalite.Store, manual_clock: ManualClock) -> None:
    later = store.topic("later")
    expiring = store.topic("expiring", retention_ms=1000 * HOUR)
    later.append(b"v", delay=HOUR)
    expiring.append(b"v")
    with store.share_group("g", "t") as group:
        group.release(group.poll(timeout=0)[0], delay=HOUR)
        assert not group.poll(timeout=1)
        manual_clock.suspend(HOUR)
        assert group.poll(timeout=0)
    manual_clock.advance(5)
    assert list(later.read())
    manual_clock.advance(15)
    assert not list(expiring.read())


def test_a_pool_kills_a_job_only_for_its_running_time(manual_clock: ManualClock) -> None:
    seat = Seat(is_held=True, log_id=1, began_ms=clock.awake_ms())
    calls = read_calls([seat], {1: kafkalite.TopicPartition("jobs", 0)}, max_call_seconds=60)
    for pass_time, is_killed in ((manual_clock.suspend, False), (manual_clock.jump, True)):
        pass_time(HOUR)
        assert bool(overdue_calls(calls)) is is_killed


def test_an_async_job_survives_a_jump_of_the_loops_clock(manual_clock: ManualClock) -> None:
    async def job(pass_time: Any) -> None:
        pass_time(HOUR)
        for _ in range(5):
            await asyncio.sleep(0)

    with asyncio.Runner() as runner:
        vars(runner.get_loop())["time"] = lambda: clock.boot_ms() / 1000  # as on Windows
        assert not runner.run(await_within(60, lambda: job(manual_clock.suspend))).is_timed_out
        assert runner.run(await_within(60, lambda: job(manual_clock.jump))).is_timed_out
