"""Resuming retries: what it costs, and which records stay isolated."""

from typing import Any

import pytest

from kafkalite import Store
from kafkalite.backend.protocols import Exchange
from tests.kit.cost import cost_of
from tests.kit.manual_clock import ManualClock

pytestmark = pytest.mark.store("directory", durability="none")


def release_even_jobs(group: Any) -> None:
    for job in group.poll(0):
        if job.value % 2 == 0:
            group.release(job, delay=1)
    group.commit()


def test_many_retries_take_one_commit(store: Store, manual_clock: ManualClock) -> None:
    jobs = store.topic("jobs", value=int)
    jobs.append_many(range(400))
    retried: list[int] = []
    with store.share_group("g", jobs) as group:
        release_even_jobs(group)
        manual_clock.jump(2)

        cost = cost_of(lambda: retried.extend(job.value for job in group.poll(0)))

    assert retried == list(range(0, 400, 2))
    assert cost.called["LocalShareMember._commit"] == 1


def test_the_jobs_of_a_dead_worker_stay_alone_beside_due_retries(store: Store, manual_clock: ManualClock) -> None:
    jobs = store.topic("jobs", value=int)
    jobs.append_many(range(6))
    with store.share_group("g", jobs) as group, store.share_group("g", jobs) as dying:
        release_even_jobs(group)
        manual_clock.jump(2)
        member: Any = dying._acquisitions.member
        member.exchange(Exchange({}, max_records=2))
        member.abandon()

        polls = [[(job.value, job.delivery_count) for job in group.poll(0)] for _ in range(3)]

    assert polls == [[(0, 3)], [(2, 3)], [(4, 2)]]
