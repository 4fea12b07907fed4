"""Closing a group of either kind from another thread or task. With asyncio, each call here is a task of its own."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from uuid import uuid4

import pytest

from kafkalite import ConsumerGroup, ShareGroup, Store
from kafkalite.errors import ClosedError
from kafkalite.system import wakeup
from tests.kit.manual_clock import until
from tests.unit.aio.kit import PATIENCE
from tests.unit.contract.kit import broker  # noqa: F401  (an Apache Kafka that has share groups)

pytestmark = pytest.mark.real_time

NewMember = Callable[[], Any]


@pytest.fixture(params=["consumer_group", "share_group"])
def new_member(request: pytest.FixtureRequest, store: Store) -> NewMember:
    """Creates members of one group, which reads the topic "jobs"."""
    group_id = uuid4().hex
    jobs = store.topic("jobs")
    if request.param == "share_group":
        store.admin.alter_group(group_id, share_auto_offset_reset="earliest")
    return lambda: getattr(store, request.param)(group_id, jobs)


@pytest.fixture
def other_thread() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(1) as executor:
        yield executor


def is_requesting(group: Any) -> bool:
    """Return whether a thread or a task is inside a request for the group's records."""
    if isinstance(group, ConsumerGroup):
        return group._fetcher.requester is not None
    if isinstance(group, ShareGroup):
        return group._busy.locked()
    return bool(group.wrapped._call_queue.task_guard.is_in_use)


@pytest.mark.parametrize("read", [list, lambda group: group.poll(timeout=None)], ids=["loop", "poll"])
def test_close_ends_a_wait_for_records(
    new_member: NewMember, other_thread: ThreadPoolExecutor, read: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(wakeup, "MAX_SLEEP", 2 * PATIENCE)
    with new_member() as group:
        reading = other_thread.submit(read, group)
        until(lambda: is_requesting(group), "the reader waits")

        group.close()

        assert reading.result(PATIENCE) == []

        late_read = other_thread.submit(read, group)
        assert isinstance(late_read.exception(PATIENCE), ClosedError)


@pytest.mark.parametrize("max_records", [None, 2])
def test_close_ends_a_busy_loop_without_confirming_its_record(
    store: Store, new_member: NewMember, other_thread: ThreadPoolExecutor, max_records: int | None
) -> None:
    store.topic("jobs").append_many([b"finished", b"in flight", b"unread"])
    values = []

    with new_member() as group:
        for record in group.records(until=None, max_records=max_records):
            values.append(record.value)
            if record.value == b"in flight":
                other_thread.submit(group.close).result(PATIENCE)

    assert values == [b"finished", b"in flight"]
    with new_member() as successor:
        records = successor.records(until=None, max_records=2, timeout=PATIENCE)
        assert sorted(record.value for record in records) == [b"in flight", b"unread"]


def test_a_loop_over_batches_ends_and_the_member_can_join_again(store: Store, other_thread: ThreadPoolExecutor) -> None:
    store.topic("jobs").append(b"in flight")
    group = store.consumer_group(uuid4().hex, "jobs")

    with group:
        for _ in group.batches():
            other_thread.submit(group.close).result(PATIENCE)

    with group:
        assert [record.value for record in group.poll(timeout=PATIENCE)] == [b"in flight"]
