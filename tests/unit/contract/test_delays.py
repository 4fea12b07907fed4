"""Delayed delivery: the same on every target, except that Apache Kafka refuses it."""

import math
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import pytest

from kafkalite import OffsetConflictError, Store, Topic
from kafkalite.errors import ConfigError, NotScheduledError, UnknownTopicError, UnsupportedError
from kafkalite.system import clock
from tests.kit.manual_clock import until
from tests.unit.contract.kit import CLUSTERS, only, over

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
    sent = jobs.append("first", key="k", headers={"h": b"1"}, timestamp_ms=5, deliver_at=LATER - timedelta(seconds=1))
    first, *others = jobs.scheduled()
    partition = jobs.append("now", key="k").partition
    assert first == ("jobs", partition, LATER_MS - 1000, 5, "k", "first", (("h", b"1"),), sent.schedule_id)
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


def ids_of(outcomes: list[Any]) -> list[str]:
    return [one for outcome in outcomes for one in getattr(outcome, "schedule_ids", None) or [outcome.schedule_id]]


def waiting(topic: Topic[str, str]) -> dict[str, str]:
    return {one.value: one.schedule_id for one in topic.scheduled()}


@not_on_kafka
def test_each_id_cancels_its_record_once(store: Store, jobs: Topic[str, str]) -> None:
    left = dict(zip("abcdefghi", ids_of(send_in_every_way(store, jobs, deliver_at=LATER)), strict=True))
    while left:
        assert (waiting(jobs), jobs.scheduled_count()) == (left, len(left))
        _, schedule_id = left.popitem()
        assert [store.topic("other").cancel(schedule_id), jobs.cancel(schedule_id), jobs.cancel(schedule_id)] == [
            False,
            True,
            False,
        ]
    assert (waiting(jobs), list(jobs.read())) == ({}, [])


@not_on_kafka
def test_ids_are_in_the_order_of_the_values(store: Store, jobs: Topic[str, str]) -> None:
    first, second, third = ([f"{name}{number}" for number in range(30)] for name in "abc")
    outcomes = [jobs.append_many(first, keys=first, deliver_at=LATER)]
    with store.producer(batch_size=20) as producer:
        delivery = producer.send_many(jobs, second, keys=second, deliver_at=LATER)
    with store.transaction() as transaction:
        early = transaction.send_many(jobs, third, keys=third, deliver_at=LATER).schedule_ids
    ids = [*ids_of([*outcomes, delivery.result()]), *early]
    assert waiting(jobs) == dict(zip(first + second + third, ids, strict=True))


@not_on_kafka
def test_a_delivered_record_is_not_canceled(store: Store, jobs: Topic[str, str]) -> None:
    ids = []
    for when in ({"delay": 0}, {"deliver_at": datetime(2000, 1, 1, tzinfo=UTC)}, {"delay": SOON}):
        ids += ids_of(send_in_every_way(store, jobs, **when))
    until(lambda: sum(jobs.end_offsets().values()) == 27)
    assert [jobs.cancel(one) for one in ids] == [False] * 27


def test_a_record_without_a_delay_has_no_id(store: Store, jobs: Topic[str, str]) -> None:
    outcomes = send_in_every_way(store, jobs)
    assert [one.schedule_id for one in outcomes[::2]] == [""] * 3
    assert [one.schedule_ids for one in outcomes[1::2]] == [()] * 3


@not_on_kafka
def test_a_transaction_moves_a_timer_and_stores_its_id(store: Store, jobs: Topic[str, str]) -> None:
    state = store.topic("state", value=str)
    old = str(jobs.append("old", deliver_at=LATER).schedule_id)
    with store.transaction() as transaction:
        transaction.cancel(jobs, old)
        transaction.abort()
    with store.transaction() as transaction:
        transaction.cancel("jobs", old)
        transaction.send(state, str(transaction.send(jobs, "new", deliver_at=LATER).schedule_id))
        assert waiting(jobs) == {"old": old}
    (stored,) = state.read()
    assert waiting(jobs) == {"new": stored.value}


@not_on_kafka
def test_a_transaction_that_cancels_too_late_stores_nothing(store: Store, jobs: Topic[str, str]) -> None:
    gone, kept = jobs.append_many(["gone", "kept"], deliver_at=LATER).schedule_ids
    assert jobs.cancel(gone)

    def replace(*, missing_ok: bool) -> None:
        with store.transaction() as transaction:
            transaction.cancel(jobs, kept)
            transaction.cancel(jobs, gone, missing_ok=missing_ok)
            transaction.send(jobs, "now")
            transaction.send(jobs, "later", deliver_at=LATER)

    with pytest.raises(NotScheduledError, match=gone):
        replace(missing_ok=False)
    assert (list(waiting(jobs)), list(jobs.read())) == (["kept"], [])
    replace(missing_ok=True)
    assert (list(waiting(jobs)), [record.value for record in jobs.read()]) == (["later"], ["now"])


@not_on_kafka
def test_a_transaction_cancels_what_it_has_scheduled(store: Store, jobs: Topic[str, str]) -> None:
    with store.transaction() as transaction:
        first, second = transaction.send_many(jobs, "ab", deliver_at=LATER).schedule_ids
        transaction.cancel(jobs, first)
        transaction.cancel(jobs, first)
        transaction.cancel(store.topic("other"), second, missing_ok=True)
    assert waiting(jobs) == {"b": second}
    with store.transaction() as transaction:
        transaction.cancel(jobs, second)
    assert jobs.scheduled_count() == 0


@not_on_kafka
def test_canceling_in_a_deleted_topic_is_an_error(store: Store, jobs: Topic[str, str]) -> None:
    schedule_id = str(jobs.append("a", deliver_at=LATER).schedule_id)
    store.delete_topic("jobs")
    assert not store.topic("jobs").cancel(schedule_id)
    with pytest.raises(UnknownTopicError):
        jobs.cancel(schedule_id)


def test_invalid_ids_are_refused(store: Store, jobs: Topic[str, str]) -> None:
    cases: list[Any] = [None, 7, "", "0" * 31, "0" * 32 + "\n", "g" * 32, b"0" * 32]
    with store.transaction() as transaction:
        for case in cases:
            with pytest.raises(ConfigError, match="schedule_id="):
                jobs.cancel(case)
            with pytest.raises(ConfigError, match="schedule_id="):
                transaction.cancel(jobs, case)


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
        for cancel in (jobs.cancel, partial(transaction.cancel, jobs)):
            with pytest.raises(UnsupportedError, match="cancel"):
                cancel("0" * 32)
    assert (list(jobs.read()), list(jobs.scheduled())) == ([], [])
