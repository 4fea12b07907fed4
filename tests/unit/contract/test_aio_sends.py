"""With asyncio, a send takes effect when it is called. Awaiting it only waits for the outcome."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

import kafkalite
from kafkalite import aio
from kafkalite.api.writing import unstored_sends
from kafkalite.errors import (
    DeliveryError,
    SerializationError,
    TransactionStateError,
    UnknownPartitionError,
    UnknownTopicError,
)
from tests.unit.aio.kit import in_loop, values
from tests.unit.contract.kit import only

pytestmark = only("file", "served")
both_kinds = pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
AN_HOUR = 3_600_000

FAILING_SENDS = {
    "wrong type": (lambda sender, topic: sender.send(topic, "x"), SerializationError),
    "unknown topic": (lambda sender, _: sender.send("nowhere", b"x"), UnknownTopicError),
    "many": (lambda sender, topic: sender.send_many(topic, [1], partition=9), UnknownPartitionError),
}
failing_sends = pytest.mark.parametrize(("send", "error_type"), FAILING_SENDS.values(), ids=list(FAILING_SENDS))


@asynccontextmanager
async def opened(target: str, value: Any = int) -> AsyncIterator[tuple[Any, Any]]:
    async with aio.connect(target) as store:
        yield store, await store.topic("out", value=value)


async def member(store: aio.Store, kind: str) -> Any:
    source = await store.topic("in", value=int)
    await source.append(1)
    return getattr(store, kind)("stage", source)


async def lag(store: aio.Store) -> int:
    (group,) = await store.admin.groups("stage")
    return group.lag


# Order


@in_loop
async def test_the_calls_fix_the_order_however_they_are_awaited(target: str) -> None:
    async with opened(target) as (store, topic):
        async with store.producer() as producer, asyncio.TaskGroup() as tasks:
            first = producer.send(topic, 0)
            producer.send_many(topic, range(1, 2500))
            task = tasks.create_task(producer.send(topic, 2500))
            producer.send(topic, 2501)
            await asyncio.wait_for(producer.send(topic, 2502), 60)
            await asyncio.wait([asyncio.ensure_future(producer.send(topic, 2503))])

        assert (await first).offset == 0
        assert task.result().offset == 2500
        assert await values(topic) == list(range(2504))


@in_loop
async def test_several_sends_without_acknowledgements_have_results(target: str) -> None:
    async with opened(target) as (store, topic), store.producer(acks=0, linger_ms=AN_HOUR) as producer:
        sent = [await producer.send(topic, number, timestamp_ms=number) for number in (1, 2, 3)]

    assert [metadata.timestamp_ms for metadata in sent] == [1, 2, 3]


@in_loop
async def test_sends_beyond_the_buffer_keep_their_order(target: str) -> None:
    async with opened(target, bytes) as (store, _), store.producer(buffer_memory=10_000, batch_size=1000) as producer:
        sent = await asyncio.gather(*(producer.send("out", bytes(500)) for _ in range(200)))

    assert [metadata.offset for metadata in sent] == list(range(200))


@in_loop
@pytest.mark.parametrize("sender_kind", ["producer", "transaction"])
async def test_the_program_may_reuse_its_objects_after_the_call(target: str, sender_kind: str) -> None:
    async with opened(target, list[int]) as (store, topic):
        async with getattr(store, sender_kind)() as sender:
            many = [[0]] * 1500
            sender.send_many(topic, many)
            many.clear()
            value = [1]
            sender.send(topic, value)
            value[0] = 2

        assert await values(topic) == [[0]] * 1500 + [[1]]


@in_loop
@pytest.mark.parametrize("ending", ["flush", "close", "transaction"])
async def test_flushing_covers_all_called_sends(target: str, ending: str) -> None:
    async with opened(target) as (store, topic), store.producer(linger_ms=AN_HOUR, buffer_memory=4000) as producer:
        producer.send_many(topic, range(2000))
        producer.send(topic, 2000)

        if ending == "transaction":
            async with producer.transaction():
                pass
        else:
            await getattr(producer, ending)()

        assert await topic.end_offsets() == {0: 2001}


@in_loop
@pytest.mark.parametrize("has_own_loop", [False, True])
async def test_another_thread_may_call_send(target: str, has_own_loop: bool) -> None:
    loop = asyncio.get_running_loop()

    def send() -> list[Any]:
        producer.send(topic, 0)
        sends = [producer.send_many(topic, range(1, 1500)), producer.send(topic, 1500)]
        return [asyncio.run_coroutine_threadsafe(sending, loop).result(60) for sending in reversed(sends)]

    async def send_in_loop() -> list[Any]:
        return send()

    async with opened(target) as (store, topic), store.producer() as producer:
        if has_own_loop:
            metadata, ranges = await asyncio.to_thread(asyncio.run, send_in_loop())
        else:
            metadata, ranges = await asyncio.to_thread(send)

    assert ranges == {0: range(1, 1500)}
    assert metadata.offset == 1500


@in_loop
async def test_canceling_withdraws_nothing_but_ends_a_generator(target: str) -> None:
    numbers = itertools.count()
    async with opened(target) as (store, topic), store.producer() as producer:
        sends = [producer.send_many(topic, numbers), producer.send_many(topic, [-1] * 1500), producer.send(topic, -2)]
        for sending in sends:
            asyncio.create_task(sending).cancel()
        await producer.flush()

        assert await values(topic) == [*range(next(numbers)), *[-1] * 1500, -2]


# Progress


@both_kinds
@in_loop
async def test_progress_waits_for_a_send_that_is_not_awaited(target: str, kind: str) -> None:
    async with opened(target) as (store, topic), store.producer(linger_ms=AN_HOUR) as producer:
        async with await member(store, kind) as group:
            async for record in group.records(until="end"):
                producer.send_many(topic, range(1500))
                producer.send(topic, record.value)

        assert await lag(store) == 0
        assert await topic.end_offsets() == {0: 1501}


@in_loop
async def test_a_commit_that_blocks_the_loop_stores_the_called_sends(target: str) -> None:
    async with opened(target) as (store, topic), store.producer(buffer_memory=4000) as producer:
        store._sync.topic("in").append(b"x")
        with store._sync.consumer_group("stage", "in") as group:
            group.poll(60)
            producer.send_many(topic, range(2000))
            producer.send(topic, 2000)
            group.commit()

            assert topic._sync.end_offsets() == {0: 2001}


@both_kinds
@in_loop
async def test_a_commit_inside_the_iterable_first_stores_the_items_so_far(target: str, kind: str) -> None:
    stored_counts = []

    def outputs(blocking_store: kafkalite.Store) -> Iterator[int]:
        source = blocking_store.topic("in", value=int)
        source.append_many([0, 1, 2])
        with getattr(blocking_store, kind)("stage", source) as group:
            for record in group.records(until="end"):
                yield record.value
                if kind == "share_group":
                    group.accept(record)
                group.commit()
                stored_counts.append(topic._sync.end_offsets()[0])

    async with opened(target) as (store, topic), store.producer(linger_ms=AN_HOUR) as producer:
        ranges = await producer.send_many(topic, outputs(store._sync), keys=[b"a", b"b", b"c"])

        assert stored_counts == [1, 2, 3]
        assert ranges == {0: range(3)}
        assert await lag(store) == 0


@in_loop
async def test_the_items_before_an_error_of_the_iterable_are_stored(target: str) -> None:
    async with opened(target) as (store, topic), store.producer() as producer:
        with pytest.raises(ZeroDivisionError):
            await producer.send_many(topic, (2 // number for number in (2, 1, 0)))

        assert await values(topic) == [1, 2]


# Failures


@failing_sends
@pytest.mark.parametrize("is_in_task", [False, True])
@in_loop
async def test_close_raises_an_error_that_nothing_has_received(
    target: str, send: Any, error_type: type[Exception], is_in_task: bool
) -> None:
    async with opened(target) as (store, topic):
        producer = store.producer()
        sending = send(producer, topic)
        if is_in_task:
            sending = asyncio.create_task(sending)

        with pytest.raises(DeliveryError) as caught:
            await producer.close()

        assert [type(error) for _, error in caught.value.failures] == [error_type]
        with pytest.raises(error_type):
            await sending


@both_kinds
@in_loop
async def test_an_invalid_send_that_is_not_awaited_stops_the_group(
    target: str, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unstored_sends, "ERROR_GRACE_SECONDS", 0.01)
    async with opened(target) as (store, topic):
        producer = store.producer()
        async with await member(store, kind) as group:
            await group.poll(60)
            producer.send(topic, "x")

            with pytest.raises(DeliveryError):
                await group.poll(60)

        with pytest.raises(DeliveryError):
            await producer.close()
        async with getattr(store, kind)("stage", "in") as successor:
            assert len(await successor.poll(60)) == 1


@both_kinds
@in_loop
async def test_gathered_errors_let_the_group_continue(target: str, kind: str) -> None:
    async with opened(target) as (store, topic), store.producer() as producer:
        async with await member(store, kind) as group:
            async for _ in group.records(until="end"):
                sends = [send(producer, topic) for send, _ in FAILING_SENDS.values()]
                errors = await asyncio.gather(*sends, return_exceptions=True)

        assert list(map(type, errors)) == [error_type for _, error_type in FAILING_SENDS.values()]
        assert await lag(store) == 0


# Transactions


@in_loop
async def test_a_send_inside_a_transaction_is_refused_even_if_it_is_awaited_later(target: str) -> None:
    async with opened(target) as (store, topic), store.producer() as producer:
        producer.send_many(topic, range(5000))
        async with store.transaction():
            sends = [producer.send(topic, -1), producer.send_many(topic, [-1])]
        errors = await asyncio.gather(*sends, return_exceptions=True)

    assert list(map(type, errors)) == [TransactionStateError] * 2


@in_loop
async def test_a_transaction_commits_its_writes_in_the_order_of_their_calls(target: str) -> None:
    async with opened(target) as (store, topic):
        scheduled = await topic.append(-1, delay=3600)
        async with store.transaction() as tx:
            tx.send(topic, 0)
            tx.apply(lambda blocking_tx: blocking_tx.send(topic._sync, 1))
            tx.send_many(topic, iter([2, 3]))
            tx.cancel(topic, scheduled.schedule_id)
            task = asyncio.create_task(tx.send(topic, 4))

        assert await values(topic) == [0, 1, 2, 3, 4]
        assert (await task).result().offset == 4
        assert not await topic.cancel(scheduled.schedule_id)


@failing_sends
@pytest.mark.parametrize("style", ["dropped", "in a task", "before commit"])
@in_loop
async def test_a_transaction_does_not_commit_without_a_send_whose_error_is_ignored(
    target: str, send: Any, error_type: type[Exception], style: str
) -> None:
    tasks = []

    async def write() -> None:
        async with store.transaction() as tx:
            await tx.send(topic, 1)
            sending = send(tx, topic)
            if style == "in a task":
                tasks.append(asyncio.create_task(sending))
            elif style == "before commit":
                await tx.commit()

    async with opened(target) as (store, topic):
        with pytest.raises(error_type):
            await write()
        await asyncio.gather(*tasks, return_exceptions=True)

        assert await values(topic) == []


@in_loop
async def test_a_transaction_commits_without_the_sends_whose_errors_were_received(target: str) -> None:
    async with opened(target) as (store, topic):
        async with store.transaction() as tx:
            sends = [send(tx, topic) for send, _ in FAILING_SENDS.values()]
            await asyncio.gather(*sends, tx.send(topic, 1), return_exceptions=True)

        assert await values(topic) == [1]


@pytest.mark.parametrize("closed", ["producer", "store", "blocking store, as at exit"])
@in_loop
async def test_closing_reports_a_generator_that_was_not_awaited(target: str, closed: str) -> None:
    numbers = itertools.count()

    async with opened(target) as (store, topic):
        producer = store.producer()
        producer.send_many(topic, numbers)

        async def close() -> None:
            if closed == "producer":
                await producer.close()
            elif closed == "store":
                await store.close()
            else:
                store._sync.close()

        with pytest.raises(DeliveryError, match="awaited"):
            await close()

    assert next(numbers) == 0


@both_kinds
@in_loop
async def test_a_generator_that_is_not_awaited_stops_the_group(
    target: str, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unstored_sends, "ERROR_GRACE_SECONDS", 0.01)
    async with opened(target) as (store, topic):
        producer = store.producer()
        async with await member(store, kind) as group:
            await group.poll(60)
            producer.send_many(topic, iter([1]))

            with pytest.raises(DeliveryError, match="awaited"):
                await group.poll(60)

        with pytest.raises(DeliveryError):
            await producer.close()
        assert await lag(store) == 1


@pytest.mark.parametrize("closed", ["producer", "store"])
@in_loop
async def test_closing_accepts_an_endless_generator_that_was_just_canceled(target: str, closed: str) -> None:
    numbers = itertools.count()

    async with opened(target) as (store, topic):
        producer = store.producer()
        await producer.send(topic, -1)  # The topic is known from now on, so the loop takes chunks without a pause.
        sending = asyncio.create_task(producer.send_many(topic, numbers))
        await asyncio.sleep(0)

        sending.cancel()
        await (producer if closed == "producer" else store).close()

    async with opened(target) as (_, topic):
        assert await values(topic) == list(range(-1, next(numbers)))
