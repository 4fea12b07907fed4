"""Async iteration: parity with the blocking iterators, following, errors and cancellation."""

import asyncio
import functools
import gc
import itertools
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import kafkalite
from kafkalite import RecordBatch, aio
from kafkalite.aio.context import Context
from kafkalite.api.store import engine_of
from kafkalite.api.tail import MAX_KEPT_RECORDS
from kafkalite.errors import (
    ClosedError,
    ConcurrentUseError,
    ConfigError,
    DeserializationError,
    InvalidPartitionsError,
    OffsetOutOfRangeError,
    UnknownPartitionError,
    UnknownTopicError,
)
from kafkalite.system import wakeup
from tests.unit.aio.kit import PATIENCE, assert_few_threads, in_loop, sockets, soon, turns, values
from tests.unit.storage.kit import held_by_thread


@in_loop
async def test_start_and_until_match_the_blocking_api(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", partitions=3)
        for number in range(30):
            await topic.append_many(
                [b"%d" % number] * (number % 4), partition=number % 3, timestamps_ms=[number] * (number % 4)
            )
        same = topic._sync

        at = datetime.fromtimestamp(0.015, UTC)
        for start, until in itertools.product(
            ("earliest", "latest", {0: 3, 2: 1}, at, timedelta(days=1)), ("end", at, {0: 5})
        ):
            records = [record async for record in topic.read(start=start, until=until)]  # type: ignore[arg-type]
            assert records == list(same.read(start=start, until=until))  # type: ignore[arg-type]

        assert [record async for record in topic.read(1, start=2, until=4)] == list(same.read(1, start=2, until=4))
        assert [record async for record in topic.tail(2)] == list(same.tail(2))

        batches = [batch async for batch in topic.batches()]
        assert all(isinstance(batch, RecordBatch) for batch in batches)
        assert [list(batch) for batch in batches] == [list(batch) for batch in same.batches()]

        assert await topic.end_offsets() == same.end_offsets()
        assert await topic.beginning_offsets() == {0: 0, 1: 0, 2: 0}
        assert [record async for record in topic.tail(0)] == []


@in_loop
async def test_invalid_arguments_raise_at_the_call(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", partitions=2)
        with pytest.raises(UnknownPartitionError):
            topic.read(2)
        with pytest.raises(OffsetOutOfRangeError):
            topic.batches(0, start=1)
        with pytest.raises(ConfigError, match="tail"):
            topic.tail(-1)
        with pytest.raises(ConfigError, match="time zone"):
            topic.read(start=datetime(2026, 1, 1))  # noqa: DTZ001


@in_loop
async def test_positions_are_those_of_the_call_although_the_index_is_busy(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", key_index=True)
        await topic.append(b"before", key=b"k")
        async with store.consumer_group("c", topic) as consumer, store.share_group("s", topic) as worker:
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(Context, "can_read_now", lambda _: False)
                bounded = [
                    topic.read(),
                    topic.read(key=b"k"),
                    store.read(["t"]),
                    consumer.records(until="end"),
                    worker.records(until="end"),
                ]
                following = [topic.read(key=key, start="latest", until=None) for key in (..., b"k")]
                following.append(store.read(["t"], start="latest", until=None))
                batches = topic.batches(start="latest", until=None)

            await topic.append(b"after", key=b"k")

            for records in bounded:
                assert [record.value async for record in records] == [b"before"]
            for records in following:
                record = await anext(records)
                assert record.value == b"after"
            batch = await anext(batches)
            assert list(batch.values) == [b"after"]


@in_loop
async def test_a_follower_follows_partitions_that_are_added(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wakeup, "MAX_SLEEP", 2 * PATIENCE)  # woken by nothing else
    async with aio.connect(path) as store:
        topic = await store.topic("t")
        for read in (topic.read, functools.partial(store.read, ["t"])):
            waiting = asyncio.create_task(anext(read(start="latest", until=None)))
            await soon(lambda: bool(sockets(store)))
            count = topic.partition_count + 2
            await topic.alter(partitions=count)
            await turns(10)
            metadata = await topic.append(b"new", partition=count - 1)
            record = await waiting
            assert record.partition == metadata.partition
            assert record.offset == 0
            assert record.value == b"new"
        with pytest.raises(InvalidPartitionsError):
            await topic.alter(partitions=5)
        assert set(await topic.end_offsets()) == set(range(5))


@in_loop
async def test_an_iterator_survives_raising(path: Path) -> None:
    async with aio.connect(path) as store:
        raw = await store.topic("t")
        await raw.append_many([b"1", b"\xff", b"3"])
        await raw.append(b"\xfe")
        await raw.append(b"5")
        typed = await store.topic("t", value=str)
        received: list[object] = []
        reading = typed.read()
        while True:
            try:
                received.append((await anext(reading)).value)
            except DeserializationError as error:
                received.append(error.record.value)
            except StopAsyncIteration:
                break
        assert received == ["1", b"\xff", "3", b"\xfe", "5"]
        with pytest.raises(StopAsyncIteration):
            await anext(reading)


@pytest.mark.usefixtures("stored_batches")
@in_loop
async def test_long_read_yields_to_other_tasks(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t")
        await topic.append_many([b"v"] * 20_000)
        for _ in range(40):
            await asyncio.gather(*(topic.append(b"v") for _ in range(10)))
        ticks = 0

        async def tick() -> None:
            nonlocal ticks
            while True:
                ticks += 1
                await asyncio.sleep(0)

        ticker = asyncio.create_task(tick())
        assert len([record async for record in topic.read()]) == 20_400
        assert ticks > 70
        before = ticks
        assert sum([len(batch) async for batch in topic.batches()]) == 20_400
        assert ticks > before + 20
        ticker.cancel()


# Following


@in_loop
async def test_followers_get_each_record_as_it_is_committed_and_share_a_socket(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", partitions=2)
        seen: list[list[bytes | None]] = [[] for _ in range(20)]

        async def follow(number: int) -> None:
            async for record in topic.read(until=None):
                seen[number].append(record.value)
                if record.value == b"9":
                    return

        followers = [asyncio.create_task(follow(number)) for number in range(20)]
        await soon(lambda: sockets(store) != [])
        for number in range(10):
            assert len(sockets(store)) == 1
            await topic.append(b"%d" % number, partition=number % 2)
            await soon(lambda number=number: all(len(records) > number for records in seen))  # type: ignore[misc]
        await asyncio.gather(*followers)
        assert seen == [[b"%d" % number for number in range(10)]] * 20
        assert sockets(store) == []
        assert_few_threads(4)


@in_loop
async def test_wakeup_reaches_a_follower_without_polling(path: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(wakeup, "MAX_SLEEP", PATIENCE)
        async with aio.connect(path) as store:
            topic = await store.topic("t")
            for number in range(20):
                follow = asyncio.create_task(anext(topic.read(start={0: number}, until=None)))  # type: ignore[arg-type]
                await turns(number % 4)
                await topic.append(b"%d" % number)
                assert (await follow).value == b"%d" % number  # type: ignore[attr-defined]


@in_loop
async def test_wakeup_is_not_lost_while_the_index_is_locked(path: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(wakeup, "MAX_SLEEP", PATIENCE)
        async with aio.connect(path) as store:
            topic = await store.topic("t")
            follow = asyncio.create_task(anext(topic.read(until=None)))  # type: ignore[arg-type]
            await soon(lambda: sockets(store) != [])
            await topic.append(b"1")
            with held_by_thread(engine_of(store._sync).index.reading):  # while the follower wakes
                store._context.watcher().wake()
                await turns(5)
            assert (await follow).value == b"1"  # type: ignore[attr-defined]


@in_loop
async def test_lost_wakeup_causes_only_a_bounded_delay(path: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(wakeup, "MAX_SLEEP", 0.01)
        async with aio.connect(path) as store:
            topic = await store.topic("t")
            patch.setattr(engine_of(store._sync).wakeup, "notify", lambda _: None)
            follow = asyncio.create_task(anext(topic.read(until=None)))  # type: ignore[arg-type]
            await turns(3)
            await topic.append(b"1")
            assert (await follow).value == b"1"  # type: ignore[attr-defined]


@in_loop
async def test_follower_polls_if_no_socket_is_available(path: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        async with aio.connect(path) as store:
            patch.setattr(engine_of(store._sync).wakeup, "_directory", None)
            topic = await store.topic("t")
            follow = asyncio.create_task(anext(topic.read(until=None)))  # type: ignore[arg-type]
            await turns(3)
            await topic.append(b"1")
            assert (await follow).value == b"1"  # type: ignore[attr-defined]


@in_loop
async def test_a_cancelled_wait_has_taken_nothing_and_leaves_no_socket(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t")
        following = topic.read(until=None)
        seen: list[bytes | None] = []

        for count in range(60):
            kept = set(sockets(store))  # A task that is canceled before it waits leaves that of an earlier wait.
            task = asyncio.create_task(anext(following))  # type: ignore[arg-type]
            await turns(count % 6)
            if count % 3 == 2:
                await topic.append(b"%d" % count)
                await turns(count % 5)
            task.cancel()
            try:
                seen.append((await task).value)  # type: ignore[attr-defined]
            except asyncio.CancelledError:
                assert set(sockets(store)) <= kept

        while len(seen) < 20:
            seen.append((await anext(following)).value)
        assert seen == [b"%d" % count for count in range(60) if count % 3 == 2]

        del following, task
        gc.collect()
        assert sockets(store) == []


@in_loop
async def test_two_tasks_at_one_iterator_are_refused(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t")
        following = topic.read(until=None)
        first = asyncio.create_task(anext(following))  # type: ignore[arg-type]
        await turns(2)
        with pytest.raises(ConcurrentUseError):
            await anext(following)
        await topic.append(b"1")
        assert (await first).value == b"1"  # type: ignore[attr-defined]


@in_loop
async def test_follower_of_a_deleted_topic_raises(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t")
        follow = asyncio.create_task(values(topic, until=None))
        await turns(3)
        await store.delete_topic("t")
        with pytest.raises(UnknownTopicError):
            await follow
        assert sockets(store) == []


@in_loop
async def test_a_closing_store_wakes_its_followers_at_once(path: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(wakeup, "MAX_SLEEP", PATIENCE)
        store = await aio.connect(path)
        other = kafkalite.connect(path)  # the engine stays open
        follow = asyncio.create_task(values(await store.topic("t"), until=None))
        await turns(3)
        await store.close()
        with pytest.raises(ClosedError):
            await follow
        assert other.check().ok
        other.close()


def test_a_loop_of_short_reads_lets_other_tasks_run() -> None:
    async def main() -> None:
        async with kafkalite.aio.connect(":memory:") as store:
            topic = await store.topic("t", key_index=True)
            other = asyncio.create_task(asyncio.sleep(0))
            for _ in range(100):
                assert [record async for record in topic.read(key=b"k")] == []
            assert other.done()

    asyncio.run(main())


@pytest.mark.parametrize("method", ["read", "batches", "follow", "tail"])
@pytest.mark.parametrize("policy", ["delete", "compact"])
def test_a_scan_for_a_key_yields_and_can_be_canceled(method: str, policy: str) -> None:
    batch_count = 20

    async def scan() -> None:
        async with aio.connect(":memory:") as store:
            topic = await store.topic("t", cleanup_policy=policy)
            await topic.append(b"first", key=b"rare")
            for _ in range(batch_count):
                # A run of batches without the key's bytes would be skipped in one step.
                await topic.append_many([b""] * 600, keys=[b"not rare"] * 600)
            await topic.append(b"last", key=b"rare")
            if method == "follow":
                matches = topic.read(key=b"rare", until=None)
            elif method == "tail":
                matches = topic.tail(MAX_KEPT_RECORDS + 1, key=b"rare")  # A shorter one finishes its scan in a thread.
            else:
                matches = getattr(topic, method)(key=b"rare")
            await anext(matches)

            scanning = asyncio.ensure_future(anext(matches))
            for _ in range(batch_count // 2):
                await asyncio.sleep(0)
            assert scanning.cancel()
            await asyncio.wait([scanning])

            match = await anext(matches)
            assert (match[0] if method == "batches" else match).value == b"last"

    asyncio.run(scan())
