"""The async producer and `append`: group commit, errors, memory limits, cancellation, and a slow disk."""

import asyncio
import errno
import operator
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest

from kafkalite import OffsetConflictError, StoreFullError, aio
from kafkalite.api.store import engine_of
from kafkalite.api.writing.unstored_sends import temporary_barrier, unstored_sends
from kafkalite.errors import (
    ClosedError,
    ConfigError,
    DeliveryError,
    RecordTooLargeError,
    SerializationError,
    UnknownPartitionError,
    UnknownTopicError,
)
from kafkalite.system import disk
from tests.kit.stored import as_another_process
from tests.unit.aio.kit import assert_few_threads, held, in_loop, soon, turns, values
from tests.unit.storage.kit import held_by_thread

AN_HOUR = 3_600_000


@asynccontextmanager
async def opened(path: Path, **topic: Any) -> AsyncIterator[tuple[aio.Store, aio.Topic[bytes, bytes | None]]]:
    async with aio.connect(path) as store:
        yield store, await store.topic("t", **topic)


class Commits:
    """Counts the commits of a store, and their records."""

    def __init__(self, store: aio.Store, monkeypatch: pytest.MonkeyPatch) -> None:
        self.sizes: list[int] = []
        commit_all = engine_of(store._sync).commit_all

        def counted(operations: Any, *arguments: Any, **more: Any) -> None:
            commit_all(operations, *arguments, **more)
            done = [operation for operation in operations if operation.error is None]
            self.sizes.append(sum(append.batch.count for operation in done for append in operation.appends))

        monkeypatch.setattr(engine_of(store._sync), "commit_all", counted)


# Group commit


@in_loop
async def _sends_of_one_turn(path: Path, monkeypatch: pytest.MonkeyPatch, linger: dict[str, Any]) -> None:
    async with opened(path, partitions=3) as (store, topic):
        commits = Commits(store, monkeypatch)
        async with store.producer(**linger) as producer:
            sent = await asyncio.gather(*(producer.send(topic, b"%d" % number) for number in range(200)))
        assert commits.sizes == [200]
        value_at = {(record.partition, record.offset): record.value async for record in topic.read()}
        assert [value_at[metadata.partition, metadata.offset] for metadata in sent] == [
            b"%d" % number for number in range(200)
        ]


@pytest.mark.parametrize("linger", [{}, {"linger_ms": 1}, {"config": {"linger.ms": 1}}])
def test_sends_in_one_loop_iteration_share_a_commit(
    path: Path, monkeypatch: pytest.MonkeyPatch, linger: dict[str, Any]
) -> None:
    _sends_of_one_turn(path, monkeypatch, linger)


@in_loop
async def test_sends_during_a_commit_share_the_next_commit(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with opened(path) as (store, topic), store.producer() as producer:
        commits = Commits(store, monkeypatch)
        with held("flush") as gate:
            first = asyncio.create_task(producer.send(topic, b"first"))
            await soon(gate.reached.is_set)
            others = []
            for number in range(50):  # in as many turns
                others.append(asyncio.create_task(producer.send(topic, b"%d" % number)))
                await turns(1)
            assert not first.done()
            gate.open()
            await asyncio.gather(first, *others)
        assert commits.sizes == [1, 50]
        assert await values(topic) == [b"first", *(b"%d" % number for number in range(50))]


@in_loop
async def test_appends_of_many_tasks_share_a_commit_and_each_has_its_own_outcome(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with opened(path) as (store, topic):
        gone = await store.topic("gone")
        await store.delete_topic("gone")
        commits = Commits(store, monkeypatch)

        outcomes = await asyncio.gather(
            *(topic.append(b"%d" % number) for number in range(20)),
            topic.append(b"expected", expected_end_offset=20),
            topic.append(b"conflict", expected_end_offset=20),
            gone.append(b"gone"),
            topic.append_many([b"a", b"b"], expected_end_offset=21),
            return_exceptions=True,
        )

        offsets = [metadata.offset for metadata in outcomes[:21] if not isinstance(metadata, BaseException | dict)]
        assert offsets == list(range(21))
        conflict, unknown, many = outcomes[21:]
        assert isinstance(conflict, OffsetConflictError)
        assert conflict.expected == 20
        assert conflict.actual == 21
        assert isinstance(unknown, UnknownTopicError)
        assert many == {0: range(21, 23)}

        assert sum(commits.sizes) == 23
        assert len(commits.sizes) < 12
        assert (await values(topic))[-3:] == [b"expected", b"a", b"b"]


@in_loop
async def test_append_many_gives_the_offsets_of_each_partition(path: Path) -> None:
    async with opened(path, partitions=2) as (_, topic):
        assert await topic.append_many([]) == {}
        assert await topic.append_many([b"1", b"2"], partition=1, timestamps_ms=[5, 6]) == {1: range(2)}
        assert await topic.append_many([b"3"], partition=1, keys=[b"k"], headers=[{"h": b"v"}]) == {1: range(2, 3)}
        [last] = [record async for record in topic.read(1, start=2)]
        assert last.key == b"k"
        assert last.headers == (("h", b"v"),)
        assert [record.timestamp_ms async for record in topic.read(1, until=2)] == [5, 6]
        metadata = await topic.append(b"4", key=b"k", timestamp_ms=9, headers=[("h", None)])
        assert metadata.topic == "t"
        assert metadata.timestamp_ms == 9


@in_loop
async def test_send_many_streams_an_iterable_of_any_length_in_order(path: Path) -> None:
    async with opened(path, partitions=2) as (store, topic), store.producer() as producer:
        assert await producer.send_many(topic, (b"%d" % number for number in range(5000)), partition=1) == {
            1: range(5000)
        }
        assert await values(topic, partition=1) == [b"%d" % number for number in range(5000)]
        keys = (b"k" for _ in range(3))
        [(_, offsets)] = (await producer.send_many("t", [b"1", None, b"3"], keys=keys, timestamps_ms=[1, 2, 3])).items()
        assert len(offsets) == 3
        assert await producer.send_many(topic, []) == {}
        with pytest.raises(ConfigError, match="too many entries"):
            await producer.send_many(topic, [b"1"], keys=iter([b"a", b"b"]))


@in_loop
async def test_waiting_tasks_use_no_threads(path: Path) -> None:
    async with opened(path) as (store, topic), store.producer() as producer:
        work = [producer.send(topic, b"1") for _ in range(100)]
        work += [topic.append(b"2") for _ in range(100)]
        follow = [asyncio.create_task(anext(topic.read(until=None))) for _ in range(100)]  # type: ignore[arg-type]
        await asyncio.gather(*work)
        await asyncio.gather(*follow)
        assert_few_threads(5)  # the pool for commits, and one thread in which the appends wait for the sends


# The event loop keeps running


@pytest.mark.parametrize("fault_point", ["write", "index commit", "flush"])
def test_slow_disk_does_not_block_the_loop(path: Path, fault_point: str) -> None:
    @in_loop
    async def run() -> None:
        async with opened(path) as (store, topic), store.producer() as producer:
            with held(fault_point) as gate:
                slow = [
                    asyncio.create_task(producer.send(topic, b"1")),
                    asyncio.create_task(topic.append(b"2")),
                    asyncio.create_task(store.flush()),
                    asyncio.create_task(producer.send_many(topic, [b"3"] * 3000)),
                ]
                await soon(gate.reached.is_set)
                for _ in range(200):  # each is a turn of the loop that nobody holds up
                    await turns(1)
                    with as_another_process():
                        assert await values(topic) == []
                assert not any(task.done() for task in slow[:2])
                gate.open()
                await asyncio.gather(*slow)
            assert len(await values(topic)) == 3002

    run()


@in_loop
async def test_held_write_lock_does_not_block_the_loop(path: Path) -> None:
    async with opened(path) as (store, topic), store.producer() as producer:
        with held_by_thread(engine_of(store._sync).locks.write):
            send = asyncio.create_task(producer.send(topic, b"1"))
            append = asyncio.create_task(topic.append(b"2"))
            make = asyncio.create_task(store.topic("other"))
            await turns(100)
            assert not send.done()
            assert not append.done()
            assert not make.done()
        assert (await append).offset in (0, 1)
        assert (await make).name == "other"
        assert (await send).offset in (0, 1)


@pytest.mark.parametrize("ending", ["flush", "close", "close the store"])
def test_nothing_overtakes_a_record_that_waits_for_the_index(path: Path, ending: str) -> None:
    """The cleaner or a backup may hold the index at the moment of a `send`."""

    async def run() -> None:
        async with opened(path) as (store, topic):
            producer = store.producer()
            with held_by_thread(engine_of(store._sync).index.reading):
                first = asyncio.create_task(producer.send(topic, b"1"))
                await turns(10)
            second = asyncio.create_task(producer.send(topic, b"2"))
            await asyncio.sleep(0)
            await {"flush": producer.flush, "close": producer.close, "close the store": store.close}[ending]()
            async with opened(path) as (_, reopened):
                assert await values(reopened) == [b"1", b"2"]
            assert [(await send).offset for send in (first, second)] == [0, 1]

    asyncio.run(run())


# Errors


@in_loop
async def test_invalid_record_raises_immediately(path: Path) -> None:
    async with opened(path) as (store, topic), store.producer() as producer:
        typed = await store.topic("typed", value=int)
        for send in (producer.send(typed, "x"), typed.append("x"), producer.send_many(typed, ["x"])):  # type: ignore[call-overload,arg-type,misc]
            with pytest.raises(SerializationError):
                await send
        for use in (producer.send(topic, bytes(2 << 20)), topic.append(bytes(2 << 20))):
            with pytest.raises(RecordTooLargeError):
                await use
        for other in (producer.send(topic, b"1", partition=1), topic.append(b"1", partition=1)):
            with pytest.raises(UnknownPartitionError):
                await other
        with pytest.raises(UnknownTopicError):
            await producer.send("nowhere", b"1")
        with pytest.raises(ConfigError, match=r"topic=5 .*Topic"):
            await producer.send(5, b"1")  # type: ignore[call-overload]
        with pytest.raises(ConfigError, match="linger_ms"):
            store.producer(linger=1)  # type: ignore[call-arg]
        assert (await producer.send("t", b"1")).offset == 0  # nothing of that was sent


@in_loop
async def test_failed_commit_raises_in_every_sender(path: Path) -> None:
    async with opened(path) as (store, topic), store.producer(delivery_timeout_ms=1) as producer:
        disk.on_fault_point = _raising("write", OSError(errno.ENOSPC, "full"))
        try:
            sends = [producer.send(topic, b"1") for _ in range(3)]
            failed = await asyncio.gather(*sends, topic.append(b"2"), return_exceptions=True)
        finally:
            disk.on_fault_point = None
        assert [type(error) for error in failed] == [StoreFullError] * 4
        assert (await producer.send(topic, b"3")).offset == 0
        assert await values(topic) == [b"3"]


@in_loop
async def test_a_retriable_failure_is_tried_again(path: Path) -> None:
    failures: list[str] = []

    def fail(fault_point: str) -> None:
        if fault_point == "write":
            failures.append(fault_point)
            raise OSError(errno.ENOSPC, "full")

    async with opened(path) as (store, topic), store.producer() as producer:
        disk.on_fault_point = fail
        try:
            send = asyncio.create_task(producer.send(topic, b"1"))
            await soon(lambda: len(failures) >= 2)
            assert not send.done()
        finally:
            disk.on_fault_point = None
        assert (await send).offset == 0


@in_loop
async def test_unexpected_error_is_raised_and_leaves_the_producer_usable(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with opened(path) as (store, topic), store.producer() as producer:
        engine = engine_of(store._sync)
        with monkeypatch.context() as patch:
            patch.setattr(engine, "commit_all", _failing(OSError(errno.EMFILE, "no descriptor")))
            works = producer.send(topic, b"1"), producer.send_many(topic, [b"2"]), topic.append(b"3")
            failed = await asyncio.gather(*works, return_exceptions=True)
            assert [getattr(error, "errno", None) for error in failed] == [errno.EMFILE] * 3
        # Another attempt may have begun before the cause was gone. Its error reaches every task that is waiting.
        await soon(lambda: not producer._scheduler._is_committing)
        await turns(1)

        await producer.send(topic, b"4")
        assert sorted(await values(topic)) == [b"1", b"2", b"4"]  # type: ignore[type-var]  # no outcome was known


def _raising(fault_point: str, error: Exception) -> Any:
    def on_fault_point(name: str) -> None:
        if name == fault_point:
            raise error

    return on_fault_point


def _failing(error: Exception) -> Any:
    def commit(*_: object) -> None:
        raise error

    return commit


@in_loop
async def test_acks_0_waits_for_nothing(path: Path) -> None:
    async with opened(path) as (store, topic):
        async with store.producer(acks=0) as producer:
            with held("flush"):
                assert (await producer.send(topic, b"1")).offset == -1
                assert await producer.send_many(topic, [b"2"]) == {}
        assert await values(topic) == [b"1", b"2"]


# Memory


@in_loop
async def test_full_buffer_blocks_only_the_senders(path: Path) -> None:
    async with opened(path) as (store, topic):
        async with store.producer(buffer_memory=100_000, batch_size=10_000) as producer:
            with held("flush") as gate:
                sends = [asyncio.create_task(producer.send(topic, bytes(10_000))) for _ in range(50)]
                await soon(gate.reached.is_set)
                await turns(20)
                assert not any(send.done() for send in sends)
                many = asyncio.create_task(producer.send_many(topic, [bytes(10_000)] * 30))
                await turns(20)
                assert not many.done()
                gate.open()
                await asyncio.gather(many, *sends)
        assert len(await values(topic)) == 80


@in_loop
async def test_without_acknowledgements_a_send_waits_only_while_the_buffer_is_full(path: Path) -> None:
    async with opened(path) as (store, topic):
        async with store.producer(buffer_memory=1000, batch_size=1, acks=0) as producer:
            with held("flush") as gate:
                await producer.send(topic, bytes(500))
                await soon(gate.reached.is_set)
                second = asyncio.create_task(producer.send(topic, bytes(600)))
                await turns(20)

                assert not second.done()
            await second
        assert await values(topic) == [bytes(500), bytes(600)]


# Cancelling, closing


@in_loop
async def test_canceled_send_is_still_committed(path: Path) -> None:
    async with opened(path) as (store, topic), store.producer() as producer:
        with held("flush"):
            works = producer.send(topic, b"1"), producer.send_many(topic, [b"2"]), topic.append(b"3")
            tasks = [asyncio.create_task(work) for work in works]
            await turns(1)
            for task in tasks:
                task.cancel()
        errors = await asyncio.gather(*tasks, return_exceptions=True)
        assert [type(error) for error in errors] == [asyncio.CancelledError] * 3
        await producer.flush()
        await topic.append(b"4")
        assert sorted(await values(topic)) == [b"1", b"2", b"3", b"4"]  # type: ignore[type-var]


@in_loop
async def test_cancellation_at_any_iteration_loses_and_duplicates_nothing(path: Path, seed: int) -> None:
    """What a task was told it sent is there, once; what it began and was not told is there at most once."""
    choose = random.Random(seed)
    async with opened(path, partitions=2) as (store, topic), store.producer() as producer:
        told = []
        began = []
        for number in range(200):
            value = b"%d" % number
            work: Any = producer.send(topic, value) if choose.random() < 0.5 else topic.append(value)
            task = asyncio.create_task(work)
            if number % 10:
                await turns(choose.choice([0, 1, 2, 3, 5, 10, 30, 100, 300, 1000]))
                task.cancel()

            try:
                await task
                told.append(value)
            except asyncio.CancelledError:
                began.append(value)

        await producer.flush()
        await topic.append(b"last")
        there = await values(topic)

        assert len(there) == len(set(there))
        assert set(told) <= set(there) <= {*told, *began, b"last"}
        assert told
        assert began


@in_loop
async def test_a_cancelled_send_whose_commit_failed_is_reported_by_close(path: Path) -> None:
    async with opened(path) as (store, topic):
        producer = store.producer(linger_ms=AN_HOUR)
        task = asyncio.create_task(producer.send(topic, b"1"))
        kept = asyncio.gather(asyncio.create_task(producer.send(topic, b"2")))
        await turns(1)
        task.cancel()
        await store.delete_topic("t")
        with pytest.raises(DeliveryError) as caught:
            await producer.close()
        assert [record.value for record, _ in caught.value.failures] == [b"1"]  # the other task was told
        with pytest.raises(UnknownTopicError):
            await kept
        await producer.close()
        with pytest.raises(ClosedError):
            await producer.send("t", b"3")


@in_loop
async def test_exception_in_the_block_flushes_and_propagates(path: Path) -> None:
    async with opened(path) as (store, topic):
        await store.topic("other")

        async def fail() -> None:
            async with store.producer(linger_ms=AN_HOUR) as producer:
                tasks.append(asyncio.create_task(producer.send(topic, b"1")))
                other = asyncio.create_task(producer.send("other", b"2"))
                await turns(1)
                other.cancel()
                await store.delete_topic("other")
                raise ZeroDivisionError

        tasks: list[asyncio.Task[Any]] = []
        with pytest.raises(ZeroDivisionError) as caught:
            await fail()
        assert "closing the producer" in caught.value.__notes__[0]
        assert (await tasks[0]).offset == 0


@in_loop
async def test_flush_commits_lingering_batches_and_honors_its_timeout(path: Path) -> None:
    async with opened(path) as (store, topic), store.producer(linger_ms=AN_HOUR) as producer:
        tasks = [asyncio.create_task(producer.send(topic, b"1")) for _ in range(5)]
        await turns(1)
        await producer.flush()
        await asyncio.gather(*tasks)
        with held("write"):
            late = asyncio.create_task(producer.send(topic, b"2"))
            await turns(1)
            blocked = asyncio.create_task(topic.append(b"3"))
            await turns(2)
            late.cancel()
            blocked.cancel()
        await producer.flush(timeout=60)
        await topic.append(b"4")
        assert len(await values(topic)) == 8


@in_loop
@pytest.mark.parametrize("is_index_busy", [False, True])
async def test_a_commit_stores_the_send_of_a_task(path: Path, is_index_busy: bool) -> None:
    async with opened(path) as (store, source), store.producer(linger_ms=AN_HOUR) as producer:
        output = await store.topic("out")
        await source.append(b"x")

        async with store.consumer_group("stage", source) as group:
            (record,) = await group.poll(60)
            with held_by_thread(engine_of(store._sync).index.reading) if is_index_busy else nullcontext():
                sending = asyncio.create_task(producer.send(output, record.value))
            await group.commit()

            assert await output.end_offsets() == {0: 1}
            await sending


@in_loop
@pytest.mark.parametrize("method", ["send", "send_many"])
async def test_a_send_that_waits_for_memory_holds_back_progress_from_its_call(path: Path, method: str) -> None:
    async with opened(path) as (store, topic), store.producer(buffer_memory=1000, batch_size=1) as producer:
        with held("flush"), temporary_barrier("the test") as barrier:
            first = producer.send(topic, bytes(1000))
            number_before = unstored_sends.last_number
            second = getattr(producer, method)(topic, b"2" if method == "send" else [b"2"])

            assert unstored_sends.last_number == number_before + 1
            assert barrier.holds_back(unstored_sends.last_number)
        await asyncio.gather(first, second)

        assert not unstored_sends.numbers


@in_loop
async def test_send_many_takes_no_more_than_fits_in_the_buffer(path: Path) -> None:
    remaining = iter([bytes(10_000)] * 100)
    async with opened(path) as (store, topic), store.producer(buffer_memory=100_000) as producer:
        with held("flush") as gate:
            sending = asyncio.create_task(producer.send_many(topic, remaining))
            await soon(gate.reached.is_set)
            await turns(100)

            assert operator.length_hint(remaining) >= 85
        assert await sending == {0: range(100)}
