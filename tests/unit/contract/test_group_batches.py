"""`ConsumerGroup.batches(max_records=, max_wait=)`."""

import random
import re
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any

import pytest

from kafkalite import ConsumerGroup, Store
from kafkalite.errors import ConfigError
from kafkalite.system import background, clock
from tests.kit.manual_clock import ManualClock
from tests.unit.contract.kit import CLUSTERS, SERVERS, blocking_only, only

AN_HOUR = 3600
everywhere = only("file", *SERVERS, *CLUSTERS)


def values(batches: Iterator[Any], count: int | None = None) -> list[list[int]]:
    """Read `count` batches, or all of them, and return the values of each."""
    return [list(batch.values) for batch in islice(batches, count)]


@everywhere
@pytest.mark.parametrize("size", [7, 1300])
def test_batches_are_full_however_the_records_were_stored(store: Store, seed: int, size: int) -> None:
    topic = store.topic("t", value=int)
    rng = random.Random(seed)
    numbers: list[int] = []
    for _ in range(20):
        count = rng.choice([1, 3, 40, 700])
        new_numbers = range(len(numbers), len(numbers) + count)
        topic.append_many(new_numbers)
        numbers += new_numbers

    with store.consumer_group("g", topic) as group:
        batches = values(group.batches(max_records=size, max_wait=AN_HOUR, until="end"))

    assert batches == [numbers[start : start + size] for start in range(0, len(numbers), size)]


@everywhere
def test_only_the_batches_before_the_last_request_are_confirmed(store: Store) -> None:
    topic = store.topic("t", value=int)
    for start in range(0, 3000, 600):
        topic.append_many(range(start, start + 600))

    with store.consumer_group("g", topic) as group:
        # The request for the second batch confirms the first. Nothing confirms the second.
        batches = group.batches(max_records=1000, max_wait=AN_HOUR)
        next(batches)
        next(batches)

    with store.consumer_group("g", topic) as group:
        assert [record.value for record in group.records(until="end")] == list(range(1000, 3000))


@only("file")
def test_partitions_take_turns_after_each_batch_even_one_that_was_empty(store: Store) -> None:
    topic = store.topic("t", partitions=3, value=int)
    for partition in (1, 2):
        topic.append_many(range(100), partition=partition)

    with store.consumer_group("g", topic) as group:
        batches = group.batches(max_records=10)
        first_partitions = [batch.partition for batch in islice(batches, 6)]
        topic.append(0, partition=0)
        next_partitions = [batch.partition for batch in islice(batches, 3)]

    assert first_partitions in ([1, 2] * 3, [2, 1] * 3)
    assert sorted(next_partitions) == [0, 1, 2]


@everywhere
def test_a_full_batch_does_not_wait_for_another_partition(store: Store) -> None:
    topic = store.topic("t", partitions=3, value=int)
    for partition, count in enumerate([1, 3, 2]):
        topic.append_many(range(count), partition=partition)

    with store.consumer_group("g", topic) as group:
        assert next(group.batches(max_records=3, max_wait=AN_HOUR)).partition == 1


@everywhere
def test_a_partial_batch_arrives_in_the_end(store: Store) -> None:
    topic = store.topic("t", value=int)
    topic.append(1)

    with store.consumer_group("g", topic) as group:
        assert values(group.batches(max_wait=0.05), count=1) == [[1]]


@everywhere
def test_an_invalid_record_splits_its_batch_without_another_wait(store: Store) -> None:
    topic = store.topic("t", value=int)
    topic.append_many(range(600))
    store.topic("t").append(b"no int")
    topic.append_many(range(600, 1200))

    with store.consumer_group("g", topic, on_error="skip") as group:
        batches = values(group.batches(max_records=1201, max_wait=AN_HOUR), count=2)

    assert batches == [list(range(600)), list(range(600, 1200))]


@only("file")
def test_every_skipped_record_is_logged(store: Store, caplog: pytest.LogCaptureFixture) -> None:
    topic = store.topic("t", value=int)
    store.topic("t").append_many([b"no int"] * 20)
    topic.append(1)

    with store.consumer_group("g", topic, on_error="skip") as group:
        values(group.batches(), count=1)

    assert re.findall(r"offset (\d+)", caplog.text) == [str(offset) for offset in range(20)]


@only("file")
@pytest.mark.parametrize(
    "arguments", [{"max_records": 0}, {"max_wait": -1}, {"max_wait": float("nan")}, {"max_wait": "1"}]
)
def test_invalid_arguments_are_refused(store: Store, arguments: dict[str, Any]) -> None:
    (argument_name,) = arguments

    with store.consumer_group("g", store.topic("t")) as group, pytest.raises(ConfigError, match=argument_name):
        group.batches(**arguments)


@only("file")
@blocking_only("it uses the manual clock")
class TestWaiting:
    @pytest.fixture(autouse=True)
    def _run_tasks_during_sleeps(self, manual_clock: ManualClock) -> Iterator[None]:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(clock, "sleep", manual_clock.advance)
            yield

    def test_the_wait_starts_with_the_first_record(self, store: Store) -> None:
        topic = store.topic("t", value=int)
        for second in (1, 2, 5):
            background.after(second, lambda value=second: topic.append(value))
        start_time = clock.monotonic()

        with store.consumer_group("g", topic) as group:
            batches = group.batches(max_records=10, max_wait=3, timeout=2)

            # The first record arrives after 1 s, and its batch then waits for 3 s.
            assert values(batches, count=1) == [[1, 2]]
            assert clock.monotonic() - start_time == pytest.approx(4, abs=0.01)
            assert values(batches) == [[5]]

    def test_a_stop_leaves_the_waiting_records_unconfirmed(self, store: Store) -> None:
        topic = store.topic("t", value=int)
        topic.append(1)
        with store.consumer_group("g", topic) as group:
            background.after(2, group.stop)

            assert values(group.batches(max_wait=AN_HOUR)) == []

        assert store.admin.groups("g")[0].lag == 1

    def test_a_busy_partition_starves_no_other(self, store: Store) -> None:
        topic = store.topic("t", partitions=2, value=int)
        topic.append_many(range(100), partition=1)
        topic.append(0, partition=0)

        partitions = []
        with store.consumer_group("g", topic) as group:
            for batch in islice(group.batches(max_records=2, max_wait=1.5), 4):
                partitions.append(batch.partition)
                clock.sleep(1)

        # After two batches of a second each, the record in partition 0 has waited longer than `max_wait`.
        assert partitions == [1, 1, 0, 1]


def commit_directly(_store: Store, group: ConsumerGroup[Any, Any]) -> None:
    group.commit()


def commit_in_a_transaction(store: Store, group: ConsumerGroup[Any, Any]) -> None:
    with store.transaction(group) as tx:
        tx.send("out", b"")


@pytest.mark.parametrize("commit", [commit_directly, commit_in_a_transaction])
def test_a_commit_for_each_record_of_a_loop_covers_only_that_record(store: Store, commit: Callable[..., None]) -> None:
    store.topic("out")
    topic = store.topic("t", value=int)
    topic.append_many(range(5))

    committed_offsets = []
    with store.consumer_group("g", topic, enable_auto_commit=False) as group:
        for _ in group.records(until="end"):
            commit(store, group)
            committed_offsets += group.committed().values()

    assert committed_offsets == [1, 2, 3, 4, 5]
