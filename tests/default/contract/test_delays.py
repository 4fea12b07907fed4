"""Delayed delivery: the same on every target, except that Apache Kafka refuses it."""

import math
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from kafkalite import OffsetConflictError, Store, Topic
from kafkalite.errors import ConfigError, UnknownTopicError, UnsupportedError
from kafkalite.system import clock
from tests.default.contract.kit import CLUSTERS, only, over
from tests.kit.manual_clock import until

not_on_kafka = over(clusters="it has no schedule")
SOON = 0.02
LATER = datetime(2100, 1, 1, tzinfo=UTC)
LATER_MS = 4_102_444_800_000


@pytest.fixture
def jobs(store: Store) -> Topic[str, str]:
    return store.topic("jobs", key=str, value=str, partitions=3)


def send_in_every_way(store: Store, jobs: Topic[str, str], **when: Any) -> list[Any]:
    """Send the values a to i, and return the outcomes."""
    outcomes: list[Any] = [jobs.append("a", **when), jobs.append_many("bc", **when)]
    with store.producer() as producer:
        deliveries: list[Any] = [producer.send(jobs, "d", **when), producer.send_many(jobs, "ef", **when)]
    with store.transaction() as transaction:
        deliveries += [transaction.send(jobs, "g", **when), transaction.send_many(jobs, "hi", **when)]
    return outcomes + [one.result() for one in deliveries]


@not_on_kafka
def test_scheduled_records_are_listed_and_not_readable(store: Store, jobs: Topic[str, str]) -> None:
    outcomes = send_in_every_way(store, jobs, deliver_at=LATER)
    assert [(one.offset, one.timestamp_ms) for one in outcomes[::2]] == [(-1, LATER_MS)] * 3
    assert outcomes[1::2] == [{}] * 3
    jobs.append("first", key="k", headers={"h": b"1"}, timestamp_ms=5, deliver_at=LATER - timedelta(seconds=1))
    first, *others = jobs.scheduled()
    assert first == ("jobs", jobs.append("now", key="k").partition, LATER_MS - 1000, 5, "k", "first", (("h", b"1"),))
    assert sorted((one.value, one.deliver_at) for one in others) == [(value, LATER) for value in "abcdefghi"]
    assert (jobs.scheduled_count(), store.topic("other").scheduled_count()) == (10, 0)
    assert [record.value for record in jobs.read()] == ["now"]


@not_on_kafka
def test_records_arrive_once_and_not_early(store: Store, jobs: Topic[str, str]) -> None:
    earliest_ms = clock.now_ms() + 1000 * SOON
    send_in_every_way(store, jobs, delay=timedelta(seconds=SOON))
    values = []
    for record in jobs.read(until=None, timeout=60):
        assert earliest_ms <= record.timestamp_ms <= clock.now_ms()
        values.append(record.value)
        if len(values) == 9:
            break
    assert (sorted(values), jobs.scheduled_count(), sum(jobs.end_offsets().values())) == (list("abcdefghi"), 0, 9)


@not_on_kafka
def test_a_time_that_has_passed_is_no_delay(jobs: Topic[str, str]) -> None:
    assert jobs.append("a", partition=0, delay=0).offset == 0
    assert jobs.append("b", partition=0, deliver_at=datetime(2000, 1, 1, tzinfo=UTC)).offset == 1


@not_on_kafka
def test_preconditions_are_checked_when_a_record_is_scheduled(store: Store) -> None:
    topic = store.topic("t", key=str, value=str, key_index=True)
    for stale in ({"expected_end_offset": 1}, {"expected_key_offset": 0}):
        with pytest.raises(OffsetConflictError):
            topic.append("refused", key="k", deliver_at=LATER, **stale)
    with store.transaction() as transaction:
        transaction.send(topic, "before", key="j")
        transaction.send(topic, "late", key="k", delay=SOON, expected_end_offset=1, expected_key_offset=-1)
        assert transaction.get(topic, "k") is None
        assert transaction.send(topic, "now", key="k", expected_end_offset=1)
    until(lambda: not topic.scheduled_count())
    until(lambda: topic.end_offsets() == {0: 3})
    assert [record.value for record in topic.read()] == ["before", "now", "late"]
    assert (record := topic.get("k"))
    assert record.value == "late"


@not_on_kafka
def test_an_aborted_transaction_schedules_nothing(store: Store, jobs: Topic[str, str]) -> None:
    with store.transaction() as transaction:
        transaction.send(jobs, "a", deliver_at=LATER)
        transaction.abort()
    assert list(jobs.scheduled()) == []


@not_on_kafka
def test_a_recreated_topic_does_not_inherit_the_schedule(store: Store, jobs: Topic[str, str]) -> None:
    jobs.append("a", deliver_at=LATER)
    store.delete_topic("jobs")
    assert store.topic("jobs").scheduled_count() == 0
    with pytest.raises(UnknownTopicError):
        jobs.scheduled_count()


@not_on_kafka
def test_a_long_schedule_is_listed_in_order(jobs: Topic[str, str]) -> None:
    values = [str(number) for number in range(1500)]
    jobs.append_many(values, partition=1, deliver_at=LATER)
    assert [one.value for one in jobs.scheduled()] == values


def test_invalid_times_are_refused(jobs: Topic[str, str]) -> None:
    naive = LATER.replace(tzinfo=None)
    cases: list[dict[str, Any]] = [{"delay": one} for one in (-1, math.nan, math.inf, 1e300, "1", True, -timedelta(1))]
    cases += [{"deliver_at": naive}, {"deliver_at": LATER_MS}, {"delay": 1, "deliver_at": LATER}]
    for case in cases:
        with pytest.raises(ConfigError, match=r"delay=|deliver_at="):
            jobs.append("a", **case)
    assert (list(jobs.read()), jobs.scheduled_count()) == ([], 0)


@only(*CLUSTERS)
def test_kafka_refuses_delays(store: Store, jobs: Topic[str, str]) -> None:
    with store.producer() as producer, store.transaction() as transaction:
        for send in (jobs.append, jobs.append_many):
            with pytest.raises(UnsupportedError, match="delay="):
                send("a", delay=60)
        for sender in (producer, transaction):
            for send in (sender.send, sender.send_many):
                with pytest.raises(UnsupportedError, match="delay="):
                    send(jobs, "a", deliver_at=LATER)
    assert (list(jobs.read()), list(jobs.scheduled())) == ([], [])
