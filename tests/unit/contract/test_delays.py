"""Delayed delivery: the same on every target, except that Apache Kafka refuses it."""

import math
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import pytest

from kafkalite import OffsetConflictError, ScheduledRecord, Store, Topic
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
    """Send the values a to i, and return six outcomes. Those of one record alternate with those of two records."""
    outcomes: list[Any] = []
    outcomes.append(jobs.append("a", **when))
    outcomes.append(jobs.append_many("bc", **when))

    deliveries: list[Any] = []
    with store.producer() as producer:
        deliveries.append(producer.send(jobs, "d", **when))
        deliveries.append(producer.send_many(jobs, "ef", **when))
    with store.transaction() as transaction:
        deliveries.append(transaction.send(jobs, "g", **when))
        deliveries.append(transaction.send_many(jobs, "hi", **when))

    return outcomes + [delivery.result() for delivery in deliveries]


@not_on_kafka
def test_scheduled_records_are_listed_and_not_readable(store: Store, jobs: Topic[str, str]) -> None:
    outcomes = send_in_every_way(store, jobs, deliver_at=LATER)

    # A scheduled record has no offset yet, and its default timestamp is its due time.
    assert [metadata.offset for metadata in outcomes[::2]] == [-1] * 3
    assert [metadata.timestamp_ms for metadata in outcomes[::2]] == [LATER_MS] * 3
    assert outcomes[1::2] == [{}] * 3

    earlier_time = LATER - timedelta(seconds=1)
    metadata = jobs.append("first", key="k", headers={"h": b"1"}, timestamp_ms=5, deliver_at=earlier_time)
    first, *others = jobs.scheduled()
    partition = jobs.append("now", key="k").partition

    assert first == ScheduledRecord(
        topic="jobs",
        partition=partition,
        deliver_at_ms=LATER_MS - 1000,
        timestamp_ms=5,
        key="k",
        value="first",
        headers=(("h", b"1"),),
        schedule_id=metadata.schedule_id,
    )
    assert sorted(record.value for record in others) == list("abcdefghi")
    assert all(record.deliver_at == LATER for record in others)
    assert jobs.scheduled_count() == 10
    assert store.topic("other").scheduled_count() == 0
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

    assert sorted(values) == list("abcdefghi")
    assert jobs.scheduled_count() == 0
    assert sum(jobs.end_offsets().values()) == 9


@not_on_kafka
def test_a_time_that_has_passed_is_no_delay(jobs: Topic[str, str]) -> None:
    assert jobs.append("a", partition=0, delay=0).offset == 0
    assert jobs.append("b", partition=0, deliver_at=datetime(2000, 1, 1, tzinfo=UTC)).offset == 1


@not_on_kafka
def test_preconditions_are_checked_when_a_record_is_scheduled(store: Store) -> None:
    topic = store.topic("t", key=str, value=str, key_index=True)

    for precondition in ({"expected_end_offset": 1}, {"expected_key_offset": 0}):
        with pytest.raises(OffsetConflictError):
            topic.append("refused", key="k", deliver_at=LATER, **precondition)

    with store.transaction() as transaction:
        transaction.send(topic, "before", key="j")
        transaction.send(topic, "late", key="k", delay=SOON, expected_end_offset=1, expected_key_offset=-1)

        # The scheduled record has changed neither its key nor the end offset.
        assert transaction.get(topic, "k") is None
        delivery = transaction.send(topic, "now", key="k", expected_end_offset=1)
        assert delivery

    until(lambda: not topic.scheduled_count())
    until(lambda: topic.end_offsets() == {0: 3})

    assert [record.value for record in topic.read()] == ["before", "now", "late"]
    latest = topic.get("k")
    assert latest is not None
    assert latest.value == "late"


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

    assert [record.value for record in jobs.scheduled()] == values


def test_invalid_times_are_refused(jobs: Topic[str, str]) -> None:
    naive = LATER.replace(tzinfo=None)
    invalid_delays = (-1, math.nan, math.inf, 1e300, "1", True, -timedelta(1))
    cases: list[dict[str, Any]] = [{"delay": delay} for delay in invalid_delays]
    cases += [{"deliver_at": naive}, {"deliver_at": LATER_MS}, {"delay": 1, "deliver_at": LATER}]

    for case in cases:
        with pytest.raises(ConfigError, match=r"delay=|deliver_at="):
            jobs.append("a", **case)

    assert list(jobs.read()) == []
    assert jobs.scheduled_count() == 0


def ids_of(outcomes: list[Any]) -> list[str]:
    """Return the schedule ids in the outcomes of sends, each of one record or of many."""
    ids: list[str] = []
    for outcome in outcomes:
        if getattr(outcome, "schedule_ids", None):
            ids += outcome.schedule_ids
        else:
            ids.append(outcome.schedule_id)
    return ids


def waiting(topic: Topic[str, str]) -> dict[str, str]:
    """Return the ids of the records that are waiting for their due time, by value."""
    return {record.value: record.schedule_id for record in topic.scheduled()}


@not_on_kafka
def test_each_id_cancels_its_record_once(store: Store, jobs: Topic[str, str]) -> None:
    outcomes = send_in_every_way(store, jobs, deliver_at=LATER)
    remaining_ids = dict(zip("abcdefghi", ids_of(outcomes), strict=True))

    while remaining_ids:
        assert waiting(jobs) == remaining_ids
        assert jobs.scheduled_count() == len(remaining_ids)

        _, schedule_id = remaining_ids.popitem()
        assert store.topic("other").cancel(schedule_id) is False
        assert jobs.cancel(schedule_id) is True
        assert jobs.cancel(schedule_id) is False

    assert waiting(jobs) == {}
    assert list(jobs.read()) == []


@not_on_kafka
def test_ids_are_in_the_order_of_the_values(store: Store, jobs: Topic[str, str]) -> None:
    first = [f"a{number}" for number in range(30)]
    second = [f"b{number}" for number in range(30)]
    third = [f"c{number}" for number in range(30)]

    outcome = jobs.append_many(first, keys=first, deliver_at=LATER)
    with store.producer(batch_size=20) as producer:
        delivery = producer.send_many(jobs, second, keys=second, deliver_at=LATER)
    with store.transaction() as transaction:
        ids_before_commit = transaction.send_many(jobs, third, keys=third, deliver_at=LATER).schedule_ids

    ids = ids_of([outcome, delivery.result()]) + list(ids_before_commit)
    assert waiting(jobs) == dict(zip(first + second + third, ids, strict=True))


@not_on_kafka
def test_a_delivered_record_is_not_canceled(store: Store, jobs: Topic[str, str]) -> None:
    ids = []
    for when in ({"delay": 0}, {"deliver_at": datetime(2000, 1, 1, tzinfo=UTC)}, {"delay": SOON}):
        outcomes = send_in_every_way(store, jobs, **when)
        ids += ids_of(outcomes)
    until(lambda: sum(jobs.end_offsets().values()) == 27)  # three times nine records

    were_canceled = [jobs.cancel(schedule_id) for schedule_id in ids]

    assert were_canceled == [False] * 27


def test_a_record_without_a_delay_has_no_id(store: Store, jobs: Topic[str, str]) -> None:
    outcomes = send_in_every_way(store, jobs)

    assert [metadata.schedule_id for metadata in outcomes[::2]] == [""] * 3
    assert [ranges.schedule_ids for ranges in outcomes[1::2]] == [()] * 3


@not_on_kafka
def test_a_transaction_moves_a_timer_and_stores_its_id(store: Store, jobs: Topic[str, str]) -> None:
    state = store.topic("state", value=str)
    old_id = str(jobs.append("old", deliver_at=LATER).schedule_id)

    with store.transaction() as transaction:
        transaction.cancel(jobs, old_id)
        transaction.abort()

    with store.transaction() as transaction:
        transaction.cancel("jobs", old_id)
        delivery = transaction.send(jobs, "new", deliver_at=LATER)
        transaction.send(state, str(delivery.schedule_id))
        with store.autocommit():
            assert waiting(jobs) == {"old": old_id}  # neither transaction has committed

    (state_record,) = state.read()
    assert waiting(jobs) == {"new": state_record.value}


@not_on_kafka
def test_a_transaction_that_cancels_too_late_stores_nothing(store: Store, jobs: Topic[str, str]) -> None:
    canceled_id, pending_id = jobs.append_many(["gone", "kept"], deliver_at=LATER).schedule_ids
    assert jobs.cancel(canceled_id)

    def replace(*, missing_ok: bool) -> None:
        with store.transaction() as transaction:
            transaction.cancel(jobs, pending_id)
            transaction.cancel(jobs, canceled_id, missing_ok=missing_ok)
            transaction.send(jobs, "now")
            transaction.send(jobs, "later", deliver_at=LATER)

    with pytest.raises(NotScheduledError, match=canceled_id):
        replace(missing_ok=False)
    assert list(waiting(jobs)) == ["kept"]
    assert list(jobs.read()) == []

    replace(missing_ok=True)
    assert list(waiting(jobs)) == ["later"]
    assert [record.value for record in jobs.read()] == ["now"]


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
    # A valid id is a string of 32 hexadecimal digits.
    cases: list[Any] = [None, 7, "", "0" * 31, "0" * 32 + "\n", "g" * 32, b"0" * 32]

    with store.transaction() as transaction:
        for case in cases:
            with pytest.raises(ConfigError, match="schedule_id="), store.autocommit():
                jobs.cancel(case)
            with pytest.raises(ConfigError, match="schedule_id="):
                transaction.cancel(jobs, case)


@only(*CLUSTERS)
def test_kafka_refuses_delays(store: Store, jobs: Topic[str, str]) -> None:
    with store.producer() as producer, store.transaction() as transaction, store.autocommit():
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

    assert list(jobs.read()) == []
    assert list(jobs.scheduled()) == []
