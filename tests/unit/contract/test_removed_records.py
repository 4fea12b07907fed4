"""A group that finds its records removed says so once, with their offsets, and continues."""

import re
import uuid
from collections.abc import Callable
from typing import Any

import pytest

from kafkalite import Store, Topic, TopicPartition
from kafkalite.errors import OffsetOutOfRangeError
from tests.unit.contract.kit import broker, over

__all__ = ["broker"]  # fixtures

FIRST = TopicPartition("t", 0)
PATIENCE = 60
Reported = Callable[[], list[tuple[int, int]]]
not_on_kafka = over(clusters="Kafka does not tell a running share consumer what it skips")


@pytest.fixture
def name() -> str:
    """A group id that no other test uses."""
    return f"group-{uuid.uuid4().hex}"


@pytest.fixture
def topic(store: Store) -> Topic[bytes, int]:
    """A topic with ten records."""
    topic = store.topic("t", value=int)
    add_ten(store, topic)
    return topic


@pytest.fixture
def reported(caplog: pytest.LogCaptureFixture) -> Reported:
    """Returns the first and last offset of each warning so far."""
    pattern = re.compile(r"offsets (\d+) to (\d+) were removed")
    return lambda: [(int(first), int(last)) for first, last in pattern.findall(caplog.text)]


def add_ten(store: Store, topic: Topic[bytes, int]) -> None:
    """Append ten records. On Kafka, `append_many` would add a transaction's marker."""
    with store.producer() as producer:
        producer.send_many(topic, range(10))


def read_two(store: Store, topic: Topic[bytes, int], name: str) -> None:
    with store.consumer_group(name, topic, enable_auto_commit=False) as group:
        group.poll(timeout=PATIENCE)
        group.commit({FIRST: 2})


def drain(group: Any) -> list[int]:
    return [record.offset for record in group.records(until="end")]


# Consumer groups


@pytest.mark.parametrize(("policy", "expected"), [("earliest", [8, 9]), ("latest", [])])
def test_a_returning_group_warns_once(
    store: Store, topic: Topic[bytes, int], name: str, reported: Reported, policy: Any, expected: list[int]
) -> None:
    read_two(store, topic, name)
    topic.delete_records({0: 8})

    offsets = []
    for _ in range(2):
        with store.consumer_group(name, topic, auto_offset_reset=policy) as group:
            offsets += drain(group)

    assert offsets == expected
    assert reported() == [(2, 7)]


@pytest.mark.parametrize("policy", ["earliest", "error"])
def test_a_new_group_has_lost_nothing(
    store: Store, topic: Topic[bytes, int], name: str, reported: Reported, policy: Any
) -> None:
    topic.delete_records({0: 8})

    with store.consumer_group(name, topic, auto_offset_reset=policy) as group:
        assert drain(group) == [8, 9]

    assert reported() == []


def test_a_partition_that_was_added_while_the_group_was_empty_counts_from_its_beginning(
    store: Store, topic: Topic[bytes, int], name: str, reported: Reported
) -> None:
    with store.consumer_group(name, topic) as group:
        drain(group)
    topic.alter(partitions=2)
    topic.append_many(range(5), partition=1)
    topic.delete_records({1: 3})

    strict_group = store.consumer_group(name, topic, auto_offset_reset="error")
    with strict_group, pytest.raises(OffsetOutOfRangeError, match="0 to 2"):
        drain(strict_group)
    with store.consumer_group(name, topic) as group:
        offsets = drain(group)

    assert offsets == [3, 4]
    assert reported() == [(0, 2)]


def test_the_error_repeats_until_the_group_seeks(store: Store, topic: Topic[bytes, int], name: str) -> None:
    read_two(store, topic, name)
    topic.delete_records({0: 8})

    with store.consumer_group(name, topic, auto_offset_reset="error") as group:
        for _ in range(2):
            with pytest.raises(OffsetOutOfRangeError, match="2 to 7"):
                group.poll(timeout=PATIENCE)
        group.seek(FIRST, 8)

        assert drain(group) == [8, 9]


@pytest.mark.parametrize("strategy", ["sticky", "roundrobin"])
def test_a_running_group_warns_of_exactly_what_it_skips(
    store: Store, topic: Topic[bytes, int], name: str, reported: Reported, strategy: Any
) -> None:
    other = store.topic("other", value=int)
    settings: dict[str, Any] = {"max_poll_records": 1, "partition_assignment_strategy": strategy}

    with store.consumer_group(name, [topic, other], **settings) as group:
        records = list(group.poll(timeout=PATIENCE))
        group.pause([FIRST])
        group.poll(timeout=0)  # A remote member stops fetching the partition now.
        add_ten(store, topic)
        topic.delete_records({0: 18})
        other.append_many(range(3))
        group.resume([FIRST])
        records += group.records(until="end")

    ((first, last),) = reported()
    assert last == 17
    assert [record.offset for record in records if record.topic == "t"] == [*range(first), 18, 19]
    assert [record.offset for record in records if record.topic == "other"] == [0, 1, 2]


@over(clusters="Kafka cannot be made to compact")
@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_compaction_is_no_loss(store: Store, name: str, reported: Reported, kind: str) -> None:
    topic = store.topic("t", value=int, cleanup_policy="compact")
    topic.append(0, key=b"k")
    with getattr(store, kind)(name, topic) as group:
        drain(group)
    for value in range(1, 5):
        topic.append(value, key=b"k")
    store.compact()

    with getattr(store, kind)(name, topic) as group:
        assert drain(group) == [4]

    assert reported() == []


# Share groups


@pytest.mark.parametrize(("log_start", "expected"), [(10, []), (11, [(10, 10)])])
def test_a_returning_share_group_warns_only_of_unfinished_records(
    store: Store, topic: Topic[bytes, int], name: str, reported: Reported, log_start: int, expected: Any
) -> None:
    with store.share_group(name, topic) as group:
        for record in group.records(until=None, timeout=PATIENCE):
            if record.offset == 9:
                group.stop()
    topic.append(10)
    topic.append(11)
    topic.delete_records({0: log_start})

    with store.share_group(name, topic) as group:
        record = next(iter(group.records(until=None, timeout=PATIENCE)))

    assert record.offset == log_start
    assert reported() == expected


@not_on_kafka
def test_a_share_group_counts_from_where_it_joined(
    store: Store, topic: Topic[bytes, int], name: str, reported: Reported
) -> None:
    topic.delete_records({0: 3})
    with store.share_group(name, topic):
        pass
    topic.delete_records({0: 10})

    for _ in range(2):
        with store.share_group(name, topic) as group:
            assert drain(group) == []

    assert reported() == [(3, 9)]


@not_on_kafka
def test_a_running_share_group_warns_of_exactly_what_it_skips(
    store: Store, topic: Topic[bytes, int], name: str, reported: Reported
) -> None:
    offsets = []
    with store.share_group(name, topic) as group:
        for record in group.records(until="end"):
            offsets.append(record.offset)
            topic.delete_records({0: 8})

    skipped = [offset for first, last in reported() for offset in range(first, last + 1)]
    assert skipped
    assert sorted(offsets + skipped) == list(range(10))


@not_on_kafka
def test_a_removed_job_that_is_released_is_reported(store: Store, name: str, reported: Reported) -> None:
    topic = store.topic("t", value=int)
    topic.append(0)

    with store.share_group(name, topic) as group:
        for record in group.records(until="end"):
            topic.delete_records({0: 1})
            group.release(record)

    assert reported() == [(0, 0)]


@not_on_kafka
def test_a_job_that_is_removed_before_its_retry_is_reported(store: Store, name: str, reported: Reported) -> None:
    topic = store.topic("t", value=int)
    topic.append(0)
    with store.share_group(name, topic) as group:
        for record in group.records(until="end"):
            group.release(record, delay=0.01)
            group.stop()
    topic.delete_records({0: 1})

    with store.share_group(name, topic) as group:
        assert list(group.records(until=None, timeout=0.05)) == []
        assert drain(group) == []

    assert reported() == [(0, 0)]
