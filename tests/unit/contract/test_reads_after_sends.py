"""A process sees its own sends, in order. Direct writes are in `test_write_order`.

The producers linger for an hour, so only the call under test can have stored their records.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from datetime import UTC, datetime
from typing import Any
from uuid import uuid4

import pytest

import kafkalite
from kafkalite import Producer, Store, aio
from kafkalite.api.writing import write_order
from kafkalite.backend import calls
from kafkalite.errors import DeliveryError, StoreFullError, UnknownTopicError
from tests.kit.stored import stored_values
from tests.unit.contract.kit import CLUSTERS, SERVERS, only

HOUR_MS = 3_600_000
FAR_FUTURE = datetime(2200, 1, 1, tzinfo=UTC)
everywhere = only("file", *SERVERS, *CLUSTERS)
on_kafkalite = only("file", *SERVERS)
both_kinds = pytest.mark.parametrize("kind", ["consumer_group", "share_group"])

SCANS: dict[str, Callable[[Any, Any], int]] = {
    "read": lambda _, topic: len(list(topic.read())),
    "batches": lambda _, topic: sum(len(batch) for batch in topic.batches()),
    "tail": lambda _, topic: len(list(topic.tail())),
    "read of a key": lambda _, topic: len(list(topic.read(key=b"a"))),
    "tail of a key": lambda _, topic: len(list(topic.tail(key=b"a"))),
    "read of the store": lambda store, topic: len(list(store.read([topic]))),
    "end_offsets": lambda _, topic: topic.end_offsets()[0],
    "offsets_for_time": lambda _, topic: topic.offsets_for_time(FAR_FUTURE)[0],
}
"""Calls that count a topic's records."""


@pytest.fixture
def producer(target: str) -> Iterator[Producer]:
    """A blocking producer of another connection."""
    with kafkalite.connect(target) as other, other.producer(linger_ms=HOUR_MS) as producer:
        yield producer


def values(records: Any) -> list[Any]:
    return [record.value for record in records]


def fill(store: Store) -> None:
    store.alter(max_store_bytes=16 << 20)
    filler = store.topic("filler")
    with suppress(StoreFullError):
        while True:
            filler.append(os.urandom(500_000))


# Reads


@everywhere
def test_a_scan_sees_earlier_sends(store: Store, producer: Producer) -> None:
    topic = store.topic("t", partitions=1)
    store.topic("unrelated")
    unrelated = producer.send("unrelated", b"")
    producer.send("t", b"", key=b"a")

    assert len(list(topic.read())) == 1
    assert not unrelated.done()

    for count, (name, scan) in enumerate(SCANS.items(), 2):
        producer.send("t", b"", key=b"a")

        assert scan(store, topic) == count, name


@on_kafkalite
@pytest.mark.parametrize("acks", ["all", 0])
def test_a_counter_loses_no_click(store: Store, target: str, acks: Any) -> None:
    clicks: Any = store.topic("clicks", key_index=True)

    with kafkalite.connect(target) as other, other.producer(linger_ms=HOUR_MS, acks=acks) as producer:
        for _ in range(5):
            latest = clicks.get(b"home")
            producer.send("clicks", b"x" if latest is None else latest.value + b"x", key=b"home")

        assert values(clicks.items()) == [b"xxxxx"]


@on_kafkalite
def test_the_schedule_has_earlier_sends(store: Store, producer: Producer) -> None:
    topic = store.topic("t")

    producer.send("t", b"1", delay=3600)
    assert topic.scheduled_count() == 1

    producer.send("t", b"2", delay=7200)
    assert len(list(topic.scheduled())) == 2


@on_kafkalite
def test_a_read_in_a_delivery_callback_stores_nothing(target: str, producer: Producer) -> None:
    seen: list[list[Any]] = []
    with kafkalite.connect(target) as store, store.producer() as second:
        topic = store.topic("t")
        producer.send("t", b"lingering")

        second.send(store.topic("other"), b"").add_done_callback(lambda _: seen.append(values(topic.read())))
        second.flush()

    assert seen == [[]]


# Groups and followers


@on_kafkalite
@both_kinds
def test_a_group_sees_sends_when_it_starts_and_before_it_waits(store: Store, producer: Producer, kind: str) -> None:
    topic = store.topic("t")
    producer.send("t", b"1")

    with getattr(store, kind)(uuid4().hex, topic) as group:
        assert values(group.records(until="end")) == [b"1"]

        producer.send("t", b"2")
        assert values(group.poll(timeout=30)) == [b"2"]


@everywhere
@pytest.mark.parametrize("key", [..., b"a"])
def test_a_follower_sees_sends_when_it_starts_and_before_it_waits(
    store: Store, producer: Producer, key: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A follower waits only briefly for earlier sends. On a busy machine, the producer needs longer to connect.
    monkeypatch.setattr(calls, "GRACE_SECONDS", 30)
    monkeypatch.setattr(write_order, "AUTOMATIC_FLUSH_SECONDS", 30)
    topic = store.topic("t", partitions=1)
    producer.send("t", b"before", key=b"a")
    follower = topic.read(key=key, start="latest", until=None, timeout=30)
    topic.end_offsets()  # With asyncio on a connection, this waits until the follower has its position.

    for value in (b"1", b"2"):
        producer.send("t", value, key=b"a")

        assert next(follower).value == value


# Sends that cannot be stored


@only("file")
def test_a_read_raises_the_error_of_a_send_that_fails(store: Store, producer: Producer) -> None:
    store.topic("t")
    producer.send("t", b"lost")
    store.delete_topic("t")
    topic = store.topic("t")

    with pytest.raises(UnknownTopicError, match="earlier send"):
        list(topic.read())

    assert list(topic.read()) == []
    with pytest.raises(DeliveryError):
        producer.flush()


# A second producer


@everywhere
@pytest.mark.parametrize("acks", ["all", 0])
def test_one_threads_sends_keep_their_order_across_producers(target: str, acks: Any) -> None:
    with kafkalite.connect(target) as store, store.producer(linger_ms=HOUR_MS, acks=acks) as first:
        topic = store.topic("t", partitions=1, value=int)
        first.send(topic, 0)
        with store.producer() as second:
            second.send(topic, 1)
            first.send(topic, 2)
            second.send_many(topic, [3])
            Context().run(first.send, topic, 4)
        with store.producer() as third:
            third.send_many(topic, iter([5]))

        assert stored_values(topic) == list(range(6))


@only("file")
def test_a_send_stores_nothing_of_other_threads_or_topics(target: str, producer: Producer) -> None:
    with kafkalite.connect(target) as store, store.producer() as second, ThreadPoolExecutor(1) as other_thread:
        store.topic("t")
        store.topic("unrelated")
        deliveries = [other_thread.submit(producer.send, "t", b"").result(), producer.send("unrelated", b"")]

        second.send("t", b"").result()

        assert not any(delivery.done() for delivery in deliveries)


@only("file")
def test_a_thread_follows_its_record_in_another_threads_batch(target: str, producer: Producer) -> None:
    with kafkalite.connect(target) as store, store.producer() as second, ThreadPoolExecutor(1) as other_thread:
        topic = store.topic("t")
        other_thread.submit(producer.send, "t", b"1").result()

        producer.send("t", b"2")
        second.send("t", b"3").result()

        assert stored_values(topic) == [b"1", b"2", b"3"]


# asyncio


@on_kafkalite
@pytest.mark.real_time
@pytest.mark.parametrize("acks", ["all", 0])
@pytest.mark.parametrize("reader", ["asyncio", "blocking"])
def test_one_tasks_sends_keep_their_order_across_producers(target: str, acks: Any, reader: str) -> None:
    """The blocking read stops the loop that holds the sends."""

    async def send_and_read() -> list[Any]:
        async with (
            aio.connect(target) as store,
            store.producer(linger_ms=HOUR_MS, acks=acks) as first,
            store.producer(linger_ms=HOUR_MS, acks=acks) as second,
        ):
            topic = await store.topic("t", value=int)
            sends: list[Any] = [first.send(topic, 0), second.send(topic, 1)]
            sends.append(first.send_many(topic, range(2, 2500)))
            sends.append(second.send_many(topic, list(range(2500, 5000))))
            sends.append(first.send(topic, 5000))

            if reader == "blocking":
                return values(topic._sync.read())
            return [record.value async for record in topic.read()]

    assert asyncio.run(send_and_read()) == list(range(5001))


@only("file", "served")
@pytest.mark.real_time
@pytest.mark.parametrize("has_lazy_keys", [False, True])
def test_asyncio_takes_a_long_list_at_the_call(target: str, *, has_lazy_keys: bool) -> None:
    async def send_and_read() -> list[Any]:
        async with aio.connect(target) as store, store.producer() as producer:
            topic = await store.topic("t", key=int, value=dict)
            events = [{"id": number} for number in range(2500)]
            keys = (event["id"] for event in events)
            sending = producer.send_many(topic, events, keys=keys if has_lazy_keys else list(keys))
            for event in events:
                event["id"] = -1
            events.clear()

            await sending
            return [(record.key, record.value["id"]) async for record in topic.read()]

    assert asyncio.run(send_and_read()) == [(number, number) for number in range(2500)]


@only("file")
@pytest.mark.real_time
def test_a_queued_send_many_keeps_the_autocommit_block_of_its_generator(target: str) -> None:
    async def send_and_read() -> list[Any]:
        async with aio.connect(target) as store, store.producer() as first, store.producer() as second:
            topic = await store.topic("t", value=int)
            sending = first.send(topic, 0)

            async def log() -> AsyncIterator[None]:
                with store.autocommit():
                    await second.send_many(topic, [1])
                    yield

            async with store.transaction():
                async for _ in log():
                    pass
            await sending
            return [record.value async for record in topic.read()]

    assert asyncio.run(send_and_read()) == [0, 1]
