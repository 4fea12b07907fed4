"""Share groups behave the same on every target. Apache Kafka refuses what its share consumer cannot do."""

import asyncio
import threading
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import kafkalite
from kafkalite import ShareRecord, Store, Topic, TopicPartition, aio
from kafkalite.errors import (
    ConfigError,
    DeserializationError,
    InvalidGroupIdError,
    InvalidRecordStateError,
    UnknownTopicError,
    UnsupportedError,
)
from kafkalite.system import clock
from tests.conftest import OpenStore
from tests.kit.awaiting import started
from tests.unit.contract.kit import CLUSTERS, broker, only, over

__all__ = ["broker"]  # fixtures

PATIENCE = 60
not_on_kafka = over(clusters="refused: see test_kafka_refuses_what_its_share_consumer_cannot_do")


@pytest.fixture
def name() -> str:
    """A group id that no other test uses."""
    return f"queue-{uuid.uuid4().hex}"


@pytest.fixture
def jobs(store: Store) -> Topic[bytes, int]:
    """A topic with the jobs 0 to 5."""
    topic = store.topic("jobs", value=int)
    topic.append_many(range(6))
    return topic


@pytest.fixture
def foreign(connect: OpenStore) -> Iterator[Topic[Any, Any]]:
    """A topic of another store."""
    with connect(":memory:") as other:
        yield other.topic("other")


def deliveries(records: Any) -> list[tuple[int, int]]:
    """Return the value and the delivery count of each record."""
    return [(record.value, record.delivery_count) for record in records]


def test_a_new_group_starts_at_the_first_record_and_accepted_records_are_finished(
    store: Store, jobs: Topic[bytes, int], name: str
) -> None:
    with store.share_group(name, jobs) as group:
        assert deliveries(group.records(None, max_records=6, timeout=PATIENCE)) == [(value, 1) for value in range(6)]
        group.commit()

    jobs.append(6, key=b"k", headers=[("h", b"v"), ("h", None)], timestamp_ms=2_000_000_000)
    with store.share_group(name, "jobs") as group:
        [record] = group.poll(timeout=PATIENCE)

    assert type(record) is ShareRecord
    assert len(record) == 7  # it unpacks like a `Record`, without the delivery count
    # The offset is not checked, because on Kafka a transaction marker precedes the record.
    assert record.topic == "jobs"
    assert record.partition == 0
    assert record.timestamp_ms == 2_000_000_000
    assert record.key == b"k"
    assert record.value == (6).to_bytes(8)  # the group was given only the topic's name, so it returns bytes
    assert record.headers == (("h", b"v"), ("h", None))


def test_a_released_record_is_delivered_again_and_a_rejected_one_is_not(
    store: Store, jobs: Topic[bytes, int], name: str
) -> None:
    records = []
    with store.share_group(name, jobs) as group:
        for record in group.records(None, max_records=7, timeout=PATIENCE):
            records.append(record)
            if record.value == 1:
                group.reject(record)
            elif record.value == 2 and record.delivery_count == 1:
                group.release(record)
        group.commit()

        assert group.archived_count == 1
        assert group.poll(timeout=0) == []
        with pytest.raises(InvalidRecordStateError, match="not in flight"):
            group.accept(records[0])

    assert sorted(deliveries(records)) == [(0, 1), (1, 1), (2, 1), (2, 2), (3, 1), (4, 1), (5, 1)]


def test_records_that_a_loop_never_saw_are_not_counted(store: Store, jobs: Topic[bytes, int], name: str) -> None:
    with store.share_group(name, jobs) as group:
        for value in range(6):
            assert deliveries(group.records(None, max_records=1, timeout=PATIENCE)) == [(value, 1)]


def test_a_record_that_cannot_be_deserialized_is_raised_and_rejected(store: Store, name: str) -> None:
    store.topic("jobs").append_many([b"{", (2).to_bytes(8)])

    with store.share_group(name, store.topic("jobs", value=int)) as group:
        with pytest.raises(DeserializationError, match="offset 0"):
            group.poll(timeout=PATIENCE)

        assert deliveries(group.poll(timeout=PATIENCE)) == [(2, 1)]
        group.commit()
        assert group.archived_count == 1


@not_on_kafka
def test_members_share_the_records_and_see_each_others_locks(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", jobs) as first, store.share_group("g", jobs) as second:
        assert deliveries(first.poll(max_records=2)) == [(0, 1), (1, 1)]
        assert deliveries(second.records(until="end", timeout=0)) == [(value, 1) for value in range(2, 6)]
        assert second.lag() == {TopicPartition("jobs", 0): 2}  # the records that the first member holds

        state: Any = second.describe()[0]
        assert state["topic"] == "jobs"
        assert state["start offset"] == 0
        assert state["end offset"] == 6

        locked_span, finished_span = state["spans"]
        assert locked_span.items() >= {"first": 0, "last": 1, "state": "ACQUIRED"}.items()
        assert "owner" in locked_span
        assert finished_span.items() >= {"first": 2, "last": 5, "state": "ACKNOWLEDGED"}.items()
        assert "owner" not in finished_span
        assert len(store.admin.groups("g")[0].members) == 2

        first.close()
        assert deliveries(second.records(until="end")) == [(0, 2), (1, 2)]

    assert store.admin.groups("g")[0].members == ()


@not_on_kafka
def test_the_delivery_limit_leads_to_a_dead_letter_and_a_delay_holds_a_record_back(
    store: Store, jobs: Topic[bytes, int]
) -> None:
    dead = store.topic("dead", value=int)

    with store.share_group("g", jobs, max_delivery_count=2, dead_letter=dead) as group:
        for record in group.records(until="end", timeout=0):
            if record.value == 1:
                group.release(record, delay=0)
            elif record.value == 4:
                group.release(record, delay=3600)

        # Job 1 has used both of its deliveries, and job 4 waits for its second.
        assert group.archived_count == 1
        assert sum(group.lag().values()) == 1
        assert sum(partition["delayed"] for partition in group.describe()) == 1
    assert sum(partition.delayed for partition in store.admin.groups("g")[0].partitions) == 1

    [letter] = dead.read()
    assert letter.value == 1
    assert dict(letter.headers)["_dlq.errors.delivery.count"] == b"2"


@not_on_kafka
@pytest.mark.parametrize("delay", [0, 0.01])
def test_a_deferred_record_uses_no_delivery_and_holds_up_no_other(
    store: Store, jobs: Topic[bytes, int], delay: float
) -> None:
    first_job_counts: list[int] = []
    other_jobs: list[Any] = []

    with store.share_group("g", jobs, max_delivery_count=2) as group:
        for record in group.records(until="end"):
            if record.value != 0:
                other_jobs.append(record)
                continue

            # Job 0 is released once. Otherwise it is deferred, until it has come eight times and job 5 has passed it.
            first_job_counts.append(record.delivery_count)
            has_last_job_arrived = any(job.value == 5 for job in other_jobs)
            if len(first_job_counts) == 4:
                group.release(record)
            elif len(first_job_counts) < 8 or not has_last_job_arrived:
                group.defer(record, delay)

        assert group.archived_count == 0

    assert first_job_counts[:8] == [1, 1, 1, 1, 2, 2, 2, 2]  # only the release has used a delivery
    assert deliveries(other_jobs) == [(value, 1) for value in range(1, 6)]


@not_on_kafka
@pytest.mark.parametrize("limit", [1, 5])
def test_priority_takes_the_topics_in_the_order_listed(store: Store, limit: int) -> None:
    topics = [store.topic(name, value=int, partitions=10) for name in ("urgent", "normal", "bulk")]
    for index, topic in enumerate(reversed(topics)):  # the urgent records are the newest
        for number in range(20 * index, 20 * (index + 1)):
            topic.append(number, partition=number % 10)

    with store.share_group("g", topics, priority=True, max_delivery_count=limit) as group:
        topic_names = [record.topic for record in group.records(until="end")]

        assert topic_names == ["urgent"] * 20 + ["normal"] * 20 + ["bulk"] * 20


@not_on_kafka
def test_a_released_urgent_record_comes_before_the_others(store: Store, jobs: Topic[bytes, int]) -> None:
    urgent = store.topic("urgent", value=int)
    urgent.append(9)

    with store.share_group("g", [urgent, jobs], priority=True) as group:
        for count in (1, 2, 3):
            [record] = group.poll(timeout=PATIENCE)
            assert deliveries([record]) == [(9, count)]
            group.release(record)


@not_on_kafka
def test_prefetched_records_delay_an_urgent_one_by_at_most_100_ms(store: Store) -> None:
    urgent = store.topic("urgent", value=int)
    bulk = store.topic("bulk", value=int)
    bulk.append_many(range(300))

    records: list[Any] = []
    with store.share_group("g", [urgent, bulk], priority=True) as group:
        for record in group.records(None, max_records=301, timeout=PATIENCE):
            records.append(record)
            if len(records) == 100:  # by now the member acquires many records at a time
                urgent.append(-1)
                clock.sleep(0.1)

    assert deliveries(records) == [(value, 1) for value in [*range(100), -1, *range(100, 300)]]


@not_on_kafka
def test_the_end_waits_for_an_expired_lock(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", jobs, acquire_timeout_ms=200) as slow, store.share_group("g", jobs) as other:
        [record] = slow.poll(timeout=PATIENCE, max_records=1)

        assert sorted(value for value, _ in deliveries(other.records(until="end"))) == list(range(6))
        with pytest.raises(InvalidRecordStateError, match="lock expired"):
            slow.accept(record)


@not_on_kafka
def test_a_deleted_topic_and_a_consumer_groups_id_are_errors(store: Store, jobs: Topic[bytes, int]) -> None:
    store.admin.alter_offsets("taken", {TopicPartition("jobs", 0): 1})
    with pytest.raises(ConfigError, match="consumer group"):
        store.share_group("taken", jobs).__enter__()

    with store.share_group("g", jobs) as group:
        store.delete_topic("jobs")
        with pytest.raises(UnknownTopicError):
            group.poll(timeout=0)


def test_invalid_arguments(store: Store, jobs: Topic[bytes, int], name: str, foreign: Topic[Any, Any]) -> None:
    arguments: dict[str, Any]
    for arguments, error in (
        ({"group_id": ""}, InvalidGroupIdError),
        ({"topics": []}, ConfigError),
        ({"topics": 5}, ConfigError),
        ({"topics": ["jobs", jobs]}, ConfigError),
        ({"topics": foreign}, ConfigError),
        ({"topics": "missing"}, UnknownTopicError),
        ({"dead_letter": foreign}, ConfigError),
        ({"dead_letter": "jobs"}, ConfigError),
        ({"dead_letter": "missing"}, UnknownTopicError),
        ({"priority": 1}, ConfigError),
        ({"max_delivery_count": 0}, ConfigError),
        ({"acquire_timeout_ms": 0.5}, ConfigError),
    ):
        with pytest.raises(error):
            store.share_group(**{"group_id": name, "topics": jobs} | arguments).__enter__()

    group: Any
    with store.share_group(name, jobs) as group:
        [record] = group.poll(timeout=PATIENCE, max_records=1)
        calls: list[Callable[[], object]] = [
            lambda: group.poll(max_records=0),
            lambda: group.poll(timeout=-1),
            lambda: group.records("start"),
            lambda: group.records(until="end", timeout="1"),
            lambda: group.records(until="end", max_records=0),
            lambda: group.release(record, delay=-1),
            lambda: group.defer(record, "1"),
            lambda: group.accept(record.offset),
        ]
        if isinstance(group, kafkalite.ShareGroup):  # asyncio has no `run`
            calls.append(lambda: group.run(print, workers=0))

        for call in calls:
            with pytest.raises(ConfigError, match="is not valid"):
                call()

        group.accept(record)


@only(*CLUSTERS)
def test_a_client_that_hangs_while_it_closes_is_abandoned(
    store: Store, jobs: Topic[bytes, int], name: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The client hangs if its first assignment arrives after it has begun to leave the group."""
    share_consumer = pytest.importorskip("kafkalite.network.client.kafka.share_consumer")
    close = share_consumer.ShareConsumer.close
    may_return = threading.Event()
    has_returned = threading.Event()

    def close_and_hang(consumer: Any) -> None:
        close(consumer)
        may_return.wait(PATIENCE)
        has_returned.set()

    with monkeypatch.context() as patch:
        patch.setattr(share_consumer.ShareConsumer, "close", close_and_hang)
        patch.setattr(share_consumer, "CLOSE_SECONDS", 0.5)
        with store.share_group(name, jobs) as group:
            [record] = group.poll(timeout=PATIENCE, max_records=1)
            group.accept(record)

    assert not has_returned.is_set()
    assert "abandoned" in caplog.text

    may_return.set()
    assert has_returned.wait(PATIENCE)
    with store.share_group(name, jobs) as group:
        [next_record] = group.poll(timeout=PATIENCE, max_records=1)
    assert next_record.value == 1


@only(*CLUSTERS)
def test_kafka_refuses_what_its_share_consumer_cannot_do(store: Store, jobs: Topic[bytes, int], name: str) -> None:
    settings: dict[str, Any]
    for settings in (
        {"dead_letter": store.topic("dead")},
        {"max_delivery_count": 3},
        {"acquire_timeout_ms": 20_000},
        {"priority": True},
    ):
        (setting_name,) = settings
        with pytest.raises(UnsupportedError, match=setting_name):
            store.share_group(name, jobs, **settings).__enter__()

    if isinstance(store, Store):  # asyncio has no `run`
        with pytest.raises(UnsupportedError, match="run"):
            store.share_group(name, jobs).run(print)

    with store.share_group(name, jobs) as group:
        [record] = group.poll(timeout=PATIENCE, max_records=1)

        for call in (
            lambda: group.records(until="end"),
            group.lag,
            group.describe,
            lambda: group.release(record, delay=1),
            lambda: group.defer(record, 0),
        ):
            with pytest.raises(UnsupportedError):
                started(call())

        group.accept(record)


@pytest.mark.real_time
def test_a_task_that_waits_is_canceled_woken_and_timed_out(target: str, name: str) -> None:
    async def main() -> None:
        async with aio.connect(target) as store:
            jobs = await store.topic("jobs", value=int)
            async with store.share_group(name, jobs) as group:
                with pytest.raises(ConfigError, match="timeout=-1"):
                    await group.poll(timeout=-1)

                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(group.poll(timeout=None), 0.05)

                pending_poll = asyncio.create_task(group.poll(timeout=PATIENCE))
                await jobs.append(7)
                [record] = await pending_poll

                group.release(record)
                redeliveries = [job async for job in group.records(None, max_records=1, timeout=PATIENCE)]
                assert deliveries([record, *redeliveries]) == [(7, 1), (7, 2)]

                await group.commit()
                assert await asyncio.wait_for(group.poll(timeout=0.01), PATIENCE) == []

    asyncio.run(main())


@not_on_kafka
def test_a_member_holds_one_record_at_a_time_if_there_is_no_second_delivery(store: Store) -> None:
    """If the member held more, its crash would archive records whose processing never started."""
    topics = [store.topic(name, partitions=3) for name in "ab"]
    for number in range(12):
        topics[number % 2].append(b"job", partition=number % 3)

    with store.share_group("g", topics, max_delivery_count=1) as group:
        for _ in range(12):
            assert len(group.poll(timeout=PATIENCE)) == 1
