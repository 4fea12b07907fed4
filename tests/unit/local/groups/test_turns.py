"""In a backlog, a member visits each of its partitions within about ten seconds."""

import pytest

from kafkalite import Store
from tests.kit.manual_clock import ManualClock

pytestmark = pytest.mark.store("memory")


def test_a_long_turn_ends(store: Store, manual_clock: ManualClock) -> None:
    topic = store.topic("t", partitions=4)
    for number in range(80):
        topic.append_many([b"x" * 100] * 500, partition=number % 4)

    visited = set()
    with store.consumer_group("g", topic) as group:
        for _ in range(10):
            visited |= {record.partition for record in group.records(max_records=1)}
            manual_clock.advance(1)

    assert visited == {0, 1, 2, 3}


def test_a_partition_that_gets_records_during_a_backlog_gets_a_turn(store: Store, manual_clock: ManualClock) -> None:
    topic = store.topic("t", partitions=3)
    for partition in (0, 1):
        topic.append_many([b"x"] * 100, partition=partition)

    visited = set()
    with store.consumer_group("g", topic) as group:
        for second in range(15):
            if second == 5:
                topic.append(b"x", partition=2)
            visited |= {record.partition for record in group.records(max_records=1)}
            manual_clock.advance(1)

    assert visited == {0, 1, 2}
