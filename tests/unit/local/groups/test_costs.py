"""The work of joining a group, and of describing groups, counted in calls."""

import pytest

from kafkalite import Store, TopicPartition
from tests.kit.cost import cost_of

pytestmark = pytest.mark.store("file", durability="none")


def test_joining_an_empty_group_takes_two_steps(store: Store) -> None:
    topic = store.topic("t", partitions=4)

    def join_and_leave() -> None:
        with store.consumer_group("g", topic) as group:
            assert len(group.assignment) == 4

    cost = cost_of(join_and_leave)

    # The third one is that of leaving.
    assert cost.called["Membership._step"] == 3


def test_listing_groups_reads_each_record_and_the_bounds_once(store: Store) -> None:
    store.topic("t").append_many([b"a", b"b", b"c"], timestamps_ms=[10, 20, 30])
    for number, offset in enumerate([0, 1, 0, 1, 3]):
        store.admin.alter_offsets(f"g{number}", {TopicPartition("t", 0): offset})

    cost = cost_of(store.admin.groups)
    partitions = [partition for group in store.admin.groups() for partition in group.partitions]

    assert [partition.lag for partition in partitions] == [3, 2, 3, 2, 0]
    assert [partition.oldest_timestamp_ms for partition in partitions] == [10, 20, 10, 20, None]
    assert cost.called["next_timestamp"] == 2
    assert cost.called["_find_bounds"] == 1
