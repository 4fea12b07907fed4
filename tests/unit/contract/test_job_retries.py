"""Jobs that were released with a delay are retried together, unless one of them may harm the others."""

from typing import Any

import pytest

from kafkalite import Store, Topic
from kafkalite.api.share_group import ShareGroup
from kafkalite.system import clock
from tests.unit.contract.kit import SERVERS, blocking_only, only

pytestmark = only("file", *SERVERS)  # Apache Kafka has no delays.

DELAY = 0.001
PATIENCE = 60


@pytest.fixture
def jobs(store: Store) -> Topic[bytes, int]:
    topic = store.topic("jobs", value=int)
    topic.append_many(range(6))
    return topic


def release_until_due(group: Any, records: Any) -> None:
    for record in records[:]:
        group.release(record, delay=DELAY)
    group.commit()
    clock.sleep(20 * DELAY)


def deliveries(records: Any) -> list[tuple[int, int]]:
    return sorted((record.value, record.delivery_count) for record in records)


def test_due_retries_come_together_up_to_max_records(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", jobs) as group:
        release_until_due(group, group.poll(PATIENCE))

        assert deliveries(group.poll(PATIENCE, max_records=4)) == [(0, 2), (1, 2), (2, 2), (3, 2)]
        assert deliveries(group.poll(PATIENCE, max_records=4)) == [(4, 2), (5, 2)]
        assert group.poll(0) == []


def test_a_last_delivery_is_alone_and_the_limit_holds(store: Store, jobs: Topic[bytes, int]) -> None:
    last_deliveries = []
    with store.share_group("g", jobs, max_delivery_count=3) as group:
        release_until_due(group, group.poll(PATIENCE))
        release_until_due(group, group.poll(PATIENCE))
        for _ in range(6):
            records = group.poll(PATIENCE)
            last_deliveries.append(deliveries(records[:]))
            release_until_due(group, records)

        assert sorted(last_deliveries) == [[(value, 3)] for value in range(6)]
        assert group.poll(0) == []
        assert sum(group.lag().values()) == 0


def test_retries_that_a_member_has_left_unfinished_come_alone(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", jobs) as group:
        release_until_due(group, group.poll(PATIENCE))
        assert len(group.poll(PATIENCE)) == 6

    with store.share_group("g", jobs) as group:
        assert [deliveries(group.poll(PATIENCE)) for _ in range(6)] == [[(value, 3)] for value in range(6)]


@blocking_only("all workers use the blocking member")
def test_a_worker_of_a_pool_acquires_each_retry_alone(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", jobs) as group:
        release_until_due(group, group.poll(PATIENCE))

    worker: ShareGroup[Any, Any] = ShareGroup(store, group._config, is_worker=True)
    with worker:
        assert [deliveries(worker.poll(PATIENCE)) for _ in range(6)] == [[(value, 2)] for value in range(6)]
