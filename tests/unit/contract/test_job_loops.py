"""A job queue accepts what a loop over its `poll` has passed, and sees the jobs that its own process has sent."""

import uuid
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

import kafkalite
from kafkalite import ShareGroup, Store, Topic
from kafkalite.api.groups.acquisitions import Acquisitions
from kafkalite.errors import InvalidRecordStateError
from kafkalite.system import clock
from tests.unit.contract.kit import CLUSTERS, broker, only, over

__all__ = ["broker"]  # fixtures

PATIENCE = 60
not_on_kafka = over(clusters="Kafka has no until='end', and counts a delivery for each record that a member leaves")
Jobs = Topic[bytes, int]


@pytest.fixture
def name() -> str:
    """A group id that no other test uses."""
    return f"queue-{uuid.uuid4().hex}"


@pytest.fixture
def jobs(store: Store) -> Jobs:
    """A topic with the jobs 0 to 5."""
    topic = store.topic("jobs", value=int)
    topic.append_many(range(6))
    return topic


def remaining(store: Store, name: str) -> list[tuple[int, int]]:
    """Finish the queue, and return each job's value and delivery count, sorted."""
    with store.share_group(name, store.topic("jobs", value=int)) as group:
        return sorted((job.value, job.delivery_count) for job in group.records(until="end"))


def fail_at(value: int, group: ShareGroup[bytes, int]) -> None:
    for job in group.poll(timeout=PATIENCE):
        if job.value == value:
            raise ConnectionError


def test_a_loop_that_is_left_early_loses_no_job_and_charges_only_the_current_one(
    store: Store, jobs: Jobs, name: str
) -> None:
    finished: list[tuple[int, int]] = []
    with store.share_group(name, jobs) as group:
        while len(finished) < 6:
            polled = group.poll(timeout=PATIENCE)
            assert polled
            for job in polled:
                if (job.value, job.delivery_count) == (2, 1):
                    break
                finished.append((job.value, job.delivery_count))

    assert sorted(finished) == [(0, 1), (1, 1), (2, 2), (3, 1), (4, 1), (5, 1)]


@not_on_kafka
def test_a_script_that_polls_once_finishes_its_jobs(store: Store, jobs: Jobs, name: str) -> None:
    finished = []
    for _ in range(6):
        with store.share_group(name, jobs) as group:
            finished += [job.value for job in group.poll(timeout=0)]

    assert finished == list(range(6))
    assert list(kafkalite.dead_letters(store, f"{name}.dead-letters")) == []


@not_on_kafka
def test_a_normal_exit_accepts_only_what_the_loop_has_passed(store: Store, jobs: Jobs, name: str) -> None:
    with store.share_group(name, jobs) as group, suppress(ConnectionError):
        fail_at(2, group)

    assert remaining(store, name) == [(2, 2), (3, 1), (4, 1), (5, 1)]


@not_on_kafka
def test_an_exception_in_the_block_accepts_nothing_and_spares_unreached_jobs(
    store: Store, jobs: Jobs, name: str
) -> None:
    with pytest.raises(ConnectionError), store.share_group(name, jobs) as group:
        fail_at(2, group)

    assert remaining(store, name) == [(0, 2), (1, 2), (2, 2), (3, 1), (4, 1), (5, 1)]


@not_on_kafka
def test_without_a_loop_the_next_poll_accepts_a_list_and_an_exit_does_not(store: Store, jobs: Jobs, name: str) -> None:
    with store.share_group(name, jobs) as group:
        group.poll(timeout=PATIENCE, max_records=4)
        group.poll(timeout=PATIENCE)

    assert remaining(store, name) == [(4, 2), (5, 2)]


@not_on_kafka
def test_the_furthest_loop_decides_even_in_a_sorted_list(store: Store, jobs: Jobs, name: str) -> None:
    with store.share_group(name, jobs) as group:
        polled = group.poll(timeout=PATIENCE)
        polled.sort(key=lambda job: -job.value)
        assert any(job.value == 2 for job in polled)
        assert any(polled)

    assert remaining(store, name) == [(0, 1), (1, 1), (2, 2)]


@not_on_kafka
def test_the_programs_own_acknowledgements_stand(store: Store, jobs: Jobs, name: str) -> None:
    with store.share_group(name, jobs) as group:
        polled = group.poll(timeout=PATIENCE)
        group.accept(polled[5])
        for job in polled:
            if job.value == 0:
                group.release(job)
            if job.value == 2:
                group.accept(job)
                break

    assert remaining(store, name) == [(0, 2), (3, 1), (4, 1)]


@not_on_kafka
@pytest.mark.parametrize("peek", [any, iter])
def test_the_delivery_limit_ends_loops_that_are_always_left(
    store: Store, jobs: Jobs, name: str, peek: Callable[[Any], object]
) -> None:
    with store.share_group(name, jobs, max_delivery_count=2) as group:
        for _ in range(13):
            peek(group.poll(timeout=0))

    assert group.archived_count == 6


@not_on_kafka
def test_the_delivery_limit_ends_iterators_that_are_always_left(store: Store, jobs: Jobs, name: str) -> None:
    deliveries = []
    with store.share_group(name, jobs) as group:
        for _ in range(8):
            for job in group.records(until="end"):
                deliveries.append((job.value, job.delivery_count))
                if job.value == 2:
                    break

    assert sorted(deliveries) == [(0, 1), (1, 1), *((2, count) for count in range(1, 6)), (3, 1), (4, 1), (5, 1)]
    assert group.archived_count == 1


@not_on_kafka
def test_a_commit_after_the_loop_accepts_what_it_has_passed(store: Store, jobs: Jobs, name: str) -> None:
    with store.share_group(name, jobs) as group:
        with suppress(ConnectionError):
            fail_at(2, group)
        group.commit()

        assert sum(group.lag().values()) == 4


@not_on_kafka
def test_a_commit_inside_the_loop_accepts_nothing(store: Store, jobs: Jobs, name: str) -> None:
    with store.share_group(name, jobs) as group:
        for _ in group.poll(timeout=PATIENCE):
            group.commit()

        assert sum(group.lag().values()) == 6


@not_on_kafka
def test_a_commit_leaves_a_list_to_a_program_that_acknowledges_it(store: Store, jobs: Jobs, name: str) -> None:
    with store.share_group(name, jobs) as group:
        first, *_ = group.poll(timeout=PATIENCE)
        group.accept(first)
        group.commit()

        assert sum(group.lag().values()) == 5


@not_on_kafka
def test_a_queue_stores_its_processes_sends_before_it_ends_or_waits(store: Store, name: str) -> None:
    topic = store.topic("jobs", value=int)
    with store.producer(linger_ms=600_000) as producer, store.share_group(name, topic) as group:
        producer.send(topic, 0)
        before_the_end = [job.value for job in group.records(until="end")]
        producer.send(topic, 1)
        before_a_wait = [job.value for job in group.poll(timeout=0)]

    assert before_the_end == [0]
    assert before_a_wait == [1]


@only(*CLUSTERS)
def test_a_loop_raises_if_a_job_outlasts_the_brokers_lock(
    store: Store, jobs: Jobs, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with store.share_group(name, jobs) as group:
        records = group.records(timeout=PATIENCE)
        next(records)
        monkeypatch.setattr(Acquisitions, "_now_ms", lambda _: clock.boot_ms() + 31_000)

        with pytest.raises(InvalidRecordStateError, match=r"offset 0 .*share\.record\.lock\.duration\.ms"):
            next(records)
