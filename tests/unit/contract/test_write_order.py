"""A direct write is stored after its process's earlier sends to that topic.

The producers linger for an hour, so only the direct write can have stored their records.
"""

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from typing import Any

import pytest

import kafkalite
from kafkalite import Store, aio
from kafkalite.errors import StoreFullError
from tests.kit.stored import stored_values
from tests.unit.contract.kit import CLUSTERS, SERVERS, only, table_of, value_of

HOUR_MS = 3_600_000
on_kafkalite = only("file", *SERVERS)


def send_in_transaction(store: Store, topic: Any, value: object, key: object) -> None:
    with store.transaction() as tx:
        tx.send(topic, value, key=key)


@only("file", *SERVERS, *CLUSTERS)
@pytest.mark.parametrize("acks", ["all", 0])
def test_a_direct_write_follows_earlier_sends(store: Store, target: str, acks: Any) -> None:
    status = store.topic("status", partitions=1)
    unrelated = store.topic("unrelated")
    writes: list[Callable[[Any], object]] = [
        lambda value: status.append(value, key=b"a"),
        lambda value: status.append_many([value], keys=[b"a"]),
        lambda value: send_in_transaction(store, status, value, b"a"),
    ]

    with kafkalite.connect(target) as other, other.producer(linger_ms=HOUR_MS, acks=acks) as producer:
        producer.send("unrelated", b"")
        for write in writes:
            for value in (b"paid", None):
                producer.send("status", b"created", key=b"a")
                write(value)

        assert stored_values(unrelated) == []
    assert stored_values(status) == [b"created", b"paid", b"created", None] * len(writes)


@on_kafkalite
def test_a_deletion_covers_earlier_sends(store: Store, target: str) -> None:
    people = store.topic("people", key_index=True)

    with kafkalite.connect(target) as other, other.producer(linger_ms=HOUR_MS) as producer:
        producer.send("people", b"now", key=b"a")
        producer.send("people", b"later", key=b"a", delay=3600)
        assert people.delete_key(b"a") == 2

        assert people.cancel(producer.send("people", b"later", delay=3600).schedule_id)
        schedule_id = producer.send("people", b"later", delay=3600).schedule_id
        with store.transaction() as tx:
            tx.cancel(people, schedule_id)

    assert stored_values(people) == []
    assert people.scheduled_count() == 0


@on_kafkalite
def test_a_transaction_reads_earlier_sends_instead_of_conflicting_with_them(store: Store, target: str) -> None:
    table = table_of(store)

    with kafkalite.connect(target) as other, other.producer(linger_ms=HOUR_MS) as producer:
        producer.send(table_of(other), 1, key="a")
        with store.transaction() as tx:
            tx.send(table, value_of(tx.get(table, "a")) + 1, key="a")

    assert stored_values(table) == [1, 2]


@on_kafkalite
def test_a_history_in_a_transaction_has_no_gap(store: Store, target: str) -> None:
    events = store.topic("events", key_index=True)

    with kafkalite.connect(target) as other, other.producer(linger_ms=HOUR_MS) as producer:
        producer.send("events", b"1", key=b"a")
        with store.transaction() as tx:
            tx.send(events, b"2", key=b"a")

            assert [record.value for record in events.read(key=b"a")] == [b"1", b"2"]


@only("file")
def test_a_deletion_does_not_wait_for_other_keys_in_a_full_store(store: Store, target: str) -> None:
    table = store.topic("table", key_index=True, cleanup_policy="compact")
    table.append_many([b"x"] * 4, keys=[b"a", b"b", b"c", b"d"])
    store.alter(max_store_bytes=16 << 20)
    filler = store.topic("filler")
    with suppress(StoreFullError):
        while True:
            filler.append(os.urandom(500_000))

    with kafkalite.connect(target) as other, other.producer() as producer:
        stuck = producer.send("table", os.urandom(900_000), key=b"other")
        table.delete_key(b"a")
        table.append(None, key=b"b")
        table.append_many([None], keys=[b"c"])
        send_in_transaction(store, table, None, b"d")

        assert not stuck.done()
        store.alter(max_store_bytes=64 << 20)

    assert [record.key for record in table.items()] == [b"other"]


@on_kafkalite
def test_a_delivery_callback_does_not_wait_for_later_sends(target: str) -> None:
    with kafkalite.connect(target) as store, store.producer(linger_ms=HOUR_MS) as lingering:
        log = store.topic("log", value=str)
        # This thread's own send would be stored before its next one.
        with ThreadPoolExecutor(1) as other_thread:
            other_thread.submit(lingering.send, log, "lingering").result()

        with store.producer() as producer:
            producer.send(log, "sent").add_done_callback(lambda _: log.append("callback"))

        assert stored_values(log) == ["sent", "callback"]


@on_kafkalite
def test_a_write_in_a_transactions_callback_follows_earlier_sends(target: str) -> None:
    with kafkalite.connect(target) as store:
        users = store.topic("users", key=str, value=str, key_index=True)
        log = store.topic("log", value=str)

        with store.producer(linger_ms=HOUR_MS) as producer:
            producer.send(users, "address", key="erased")
            with store.transaction() as tx:
                tx.send(log, "erase").add_done_callback(lambda _: users.delete_key("erased"))

        assert users.get("erased") is None


@on_kafkalite
@pytest.mark.real_time
def test_asyncio_writes_follow_sends_that_were_not_awaited(target: str) -> None:
    async def write() -> list[Any]:
        async with aio.connect(target) as store, store.producer(linger_ms=HOUR_MS) as producer:
            events = await store.topic("events", key=str, value=int, key_index=True)
            sends: list[Any] = [producer.send(events, -1, key="erased")]
            await events.delete_key("erased")

            sends.append(producer.send(events, 0))
            await asyncio.gather(*(events.append(value) for value in range(1, 20)))

            sends.append(producer.send_many(events, range(20, 3000)))
            async with store.transaction() as tx:
                await tx.send(events, 3000)

            await asyncio.gather(*sends)
            return [record.value async for record in events.read()]

    assert asyncio.run(write()) == list(range(3001))


@on_kafkalite
@pytest.mark.real_time
def test_an_endless_asyncio_send_many_holds_up_no_write(target: str) -> None:
    async def write() -> list[Any]:
        async with aio.connect(target) as store, store.producer(buffer_memory=100_000) as producer:
            events = await store.topic("events", value=int, key_index=True)
            stream = asyncio.create_task(producer.send_many(events, count()))
            await asyncio.gather(producer.send(events, -1), events.append(-1), events.delete_key(b"a"))
            stream.cancel()
            await asyncio.wait([stream])
            await producer.flush()
            return [record.value async for record in events.read()]

    stored = asyncio.run(write())

    assert [value for value in stored if value >= 0] == list(range(len(stored) - 2))
