"""Async transactions: atomicity, aborts, cancellation and fencing."""

import asyncio
import gc
from pathlib import Path
from typing import Any

import pytest

from kafkalite import GroupMetadata, OffsetConflictError, RecordMetadata, TopicPartition, aio
from kafkalite.errors import (
    ClosedError,
    ConfigError,
    FencedMemberError,
    ProducerFencedError,
    StoreBusyError,
    TransactionStateError,
)
from kafkalite.system.member_file import HEARTBEAT
from tests.kit.internals import membership
from tests.unit.aio.kit import held, in_loop, soon, turns, values
from tests.unit.storage.kit import busy

ZERO = TopicPartition("source", 0)


@in_loop
async def test_records_become_visible_together_on_exit(path: Path) -> None:
    async with aio.connect(path) as store, store.producer() as producer:
        first_topic = await store.topic("one", value=int)
        second_topic = await store.topic("two")
        async with producer.transaction() as tx:
            sent = await tx.send(first_topic, 1, key=b"k", headers=[("h", b"x")])
            many = await tx.send_many("two", [b"a", b"b"])
            assert repr(tx) == "<aio.Transaction that is open>"
            assert not sent.done()
            with store.autocommit():
                assert await values(first_topic) == await values(second_topic) == []
        assert sent.result()[:3] == ("one", 0, 0)
        assert many.result() == {0: range(2)}
        assert await values(first_topic) == [1]
        assert await values(second_topic) == [b"a", b"b"]
        async with store.transaction() as first, store.autocommit(), store.transaction() as second:
            await first.send(first_topic, 2)
            await second.send(first_topic, 3)
        assert sorted(await values(first_topic)) == [1, 2, 3]


@in_loop
async def test_explicit_commit_before_the_block_exits(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", value=int)
        async with store.transaction() as tx:
            await tx.send(topic, 1)
            await tx.commit()
            assert await values(topic) == [1]
            with pytest.raises(TransactionStateError):
                await tx.send(topic, 2)
        assert await values(topic) == [1]


@in_loop
async def test_commit_can_be_retried_after_store_busy_error(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", value=int)
        async with store.transaction() as tx:
            await tx.send(topic, 1)
            with busy(store._context.store), pytest.raises(StoreBusyError):
                await tx.commit(timeout=0.05)
            await tx.send(topic, 2)
            await tx.commit()
        assert await values(topic) == [1, 2]


@in_loop
async def test_offsets_of_a_consumer_elsewhere_are_committed_with_the_records(path: Path) -> None:
    async with aio.connect(path) as store:
        source = await store.topic("source", value=int)
        await source.append_many([1, 2])
        async with store.transaction() as tx:
            await tx.send(source, 3)
            await tx.send_offsets({ZERO: 2}, GroupMetadata("elsewhere"))
        (group,) = await store.admin.groups()
        assert [(partition.topic, partition.committed, partition.lag) for partition in group.partitions] == [
            ("source", 2, 1)
        ]
        await store.admin.delete_group("elsewhere")
        assert await store.admin.groups() == []


@in_loop
async def test_an_exception_aborts_and_is_raised_again(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", value=int)
        with pytest.raises(ZeroDivisionError):  # noqa: PT012  (the block is what is tested)
            async with store.transaction() as tx:
                sent = await tx.send(topic, 1)
                raise ZeroDivisionError
        assert isinstance(sent.exception(), TransactionStateError)
        async with store.transaction() as tx:
            await tx.send(topic, 2)
            await tx.abort()
            with pytest.raises(TransactionStateError):
                await tx.send(topic, 3)
            with pytest.raises(TransactionStateError):
                await tx.abort()
        with pytest.raises(TransactionStateError):
            await tx.__aenter__()
        assert await values(topic) == []


@in_loop
async def test_a_conflict_commits_nothing_and_leaves_the_producer_usable(path: Path) -> None:
    async with aio.connect(path) as store, store.producer() as producer:
        topic = await store.topic("t", value=int)
        with pytest.raises(OffsetConflictError):  # noqa: PT012  (the block is what is tested)
            async with producer.transaction() as tx:
                await tx.send(topic, 1)
                await tx.send_many(topic, [2], partition=0, expected_end_offset=7)
        await producer.send(topic, 3)
        async with producer.transaction() as tx:
            await tx.send(topic, 4, expected_end_offset=1)
        assert await values(topic) == [3, 4]


@in_loop
async def test_producer_refuses_sends_during_a_transaction_and_flushes_earlier_ones(path: Path) -> None:
    async with aio.connect(path) as store, store.producer(linger_ms=10_000) as producer:
        topic = await store.topic("t", value=int)
        before = asyncio.create_task(producer.send(topic, 1))
        await turns(2)
        async with producer.transaction() as tx:
            assert (await before).offset == 0
            with pytest.raises(TransactionStateError):
                await producer.send(topic, 2)
            with pytest.raises(TransactionStateError):
                await producer.transaction().__aenter__()
            await tx.send(topic, 3)
        await asyncio.gather(producer.send(topic, 4), producer.flush())
        assert await values(topic) == [1, 3, 4]


@in_loop
async def test_cancelling_the_block_aborts_and_rewinds_the_group(path: Path) -> None:
    async with aio.connect(path) as store, store.producer() as producer:
        source = await store.topic("source", value=int)
        target = await store.topic("target", value=int)
        await source.append_many(range(3))
        async with store.consumer_group("g", [source], enable_auto_commit=False) as group:
            records = group.records(until="end")

            async def work() -> None:
                async with producer.transaction(group) as tx:
                    for _ in range(2):
                        await tx.send(target, (await anext(records)).value)
                    await asyncio.sleep(3600)

            task = asyncio.create_task(work())
            await soon(
                lambda: group._sync._session.in_flight is not None and bool(group._sync._session.in_flight.offsets)
            )
            await turns(20)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert await values(target) == []
            assert [record.value async for record in records] == [0, 1, 2]
            await producer.send(target, 9)  # the producer is free again
        assert await values(target) == [9]


@in_loop
async def test_a_cancellation_during_the_commit_is_raised_when_the_outcome_is_known(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", value=int)
        sent: list[Any] = []

        async def work() -> None:
            async with store.transaction() as tx:
                sent.append(await tx.send(topic, 1))
                assert await tx.send(topic, 2)

        with held("flushed") as gate:
            task = asyncio.create_task(work())
            await soon(gate.reached.is_set)
            for _ in range(3):
                task.cancel()
                await turns(5)
                assert not task.done()
            gate.open()
            with pytest.raises(asyncio.CancelledError) as caught:
                await task
        assert caught.value.__cause__ is None
        assert isinstance(sent[0].result(), RecordMetadata)
        assert await values(topic) == [1, 2]


@in_loop
async def test_a_commit_that_fails_while_the_task_is_cancelled_is_the_cause(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", value=int)

        async def work() -> None:
            async with store.transaction() as tx:
                await tx.send(topic, 1, expected_end_offset=7)

        task = asyncio.create_task(work())
        for _ in range(100):
            await turns(1)
            if not task.done():
                task.cancel()
        with pytest.raises((asyncio.CancelledError, OffsetConflictError)) as caught:
            await task
        assert isinstance(caught.value, asyncio.CancelledError)
        assert await values(topic) == []


@in_loop
async def test_transaction_is_atomic_under_cancellation_at_any_iteration(path: Path) -> None:
    async with aio.connect(path) as store, store.producer() as producer:
        topic = await store.topic("t", value=int)

        async def work(number: int) -> None:
            async with producer.transaction() as tx:
                await tx.send(topic, number)
                await asyncio.sleep(0)
                await tx.send(topic, number)

        done = 0
        for number in range(60):
            task = asyncio.create_task(work(number))
            await turns(number)
            task.cancel()
            done += not isinstance((await asyncio.gather(task, return_exceptions=True))[0], asyncio.CancelledError)
            async with producer.transaction() as tx:
                await tx.send(topic, -1)
        stored = await values(topic)
        assert stored.count(-1) == 60
        assert all(stored.count(number) in (0, 2) for number in range(60))
        assert len({number for number in stored if number >= 0}) >= done


@in_loop
async def test_commit_does_not_block_the_loop_and_refuses_new_records(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", value=int)
        transaction = store.transaction()

        async def work() -> None:
            async with transaction as tx:
                await tx.send(topic, 1)

        with pytest.raises(TransactionStateError):
            await transaction.send(topic, 0)
        with held("flushed") as gate:
            task = asyncio.create_task(work())
            await soon(gate.reached.is_set)
            with pytest.raises(TransactionStateError):
                await transaction.send(topic, 2)
            with pytest.raises(TransactionStateError):
                await transaction.abort()
            gate.open()
            await task
        assert await values(topic) == [1]


@in_loop
async def test_abandoned_coroutine_aborts(path: Path) -> None:
    async with aio.connect(path) as store, store.producer() as producer:
        topic = await store.topic("t", value=int)

        async def work() -> Any:
            async with producer.transaction() as tx:
                await tx.send(topic, 1)
                yield

        working = work()
        await anext(working)
        await working.aclose()
        del working
        gc.collect()
        await soon(lambda: producer._sync._transaction is None)
        await producer.send(topic, 2)
        assert await values(topic) == [2]


@in_loop
async def test_latest_claim_of_a_transactional_id_fences_the_others(path: Path) -> None:
    async with aio.connect(path) as old, aio.connect(path) as new:
        topic = await old.topic("t", value=int)
        async with old.producer(transactional_id="name") as zombie:
            with pytest.raises(TransactionStateError):
                await zombie.send(topic, 0)
            async with zombie.transaction() as tx:
                await tx.send(topic, 1)

            async with new.producer(transactional_id="name") as heir:
                with pytest.raises(ProducerFencedError):
                    async with zombie.transaction() as tx:
                        await tx.send(topic, 2)
                async with heir.transaction() as tx:
                    await tx.send(topic, 3)

        not_entered = old.producer(transactional_id="other")
        async with not_entered.transaction() as tx:
            await tx.send(topic, 4)
        await not_entered.close()

        with pytest.raises(ConfigError):
            old.producer(transactional_id="")

        assert await values(topic) == [1, 3, 4]


@in_loop
async def test_unsuitable_groups_are_refused(path: Path) -> None:
    async with aio.connect(path) as store, aio.connect(path.with_name("other.klite")) as other:
        topic = await store.topic("t", value=int)
        await other.topic("t")

        async with store.consumer_group("g", [topic]) as commits_itself:
            with pytest.raises(ConfigError):
                await store.transaction(commits_itself).__aenter__()
            with pytest.raises(ConfigError):
                store.transaction(commits_itself._sync)  # type: ignore[arg-type]

        async with other.consumer_group("g", ["t"], enable_auto_commit=False) as elsewhere:
            with pytest.raises(ConfigError):
                await store.transaction(elsewhere).__aenter__()

        member = store.consumer_group("h", [topic], enable_auto_commit=False)
        async with member as group, store.transaction(group):
            with pytest.raises(TransactionStateError):
                await group.commit()
            with pytest.raises(TransactionStateError):
                await store.transaction(group).__aenter__()

        with pytest.raises(ConfigError):
            async with store.transaction() as tx:
                await tx.send(b"t", 1)  # type: ignore[call-overload]


@in_loop
async def test_closing_the_producer_or_the_store_aborts(path: Path) -> None:
    store = await aio.connect(path)
    topic = await store.topic("t", value=int)
    producer = store.producer()
    with pytest.raises(TransactionStateError):  # noqa: PT012  (the block is what is tested)
        async with producer.transaction() as tx:
            await tx.send(topic, 1)
            await producer.close()
    with pytest.raises(ClosedError):  # noqa: PT012  (the block is what is tested)
        async with store.transaction() as tx:
            await tx.send(topic, 2)
            await store.close()
    with pytest.raises(ClosedError):
        await tx.send(topic, 3)
    async with aio.connect(path) as again:
        assert await values(await again.topic("t", value=int)) == []


@in_loop
async def test_a_member_that_was_removed_meanwhile_commits_nothing(path: Path) -> None:
    async with aio.connect(path) as store:
        source = await store.topic("source", value=int)
        target = await store.topic("target", value=int)
        await source.append(1)
        async with store.consumer_group("g", [source], enable_auto_commit=False, max_poll_interval_ms=100) as group:
            with pytest.raises(FencedMemberError):  # noqa: PT012  (the block is what is tested)
                async with store.transaction(group) as tx:
                    await tx.send(target, (await anext(aiter(group))).value)
                    member = membership(group._sync)
                    await soon(lambda: not member.file.words[HEARTBEAT])
            assert (await anext(aiter(group))).value == 1
        assert await values(target) == []


@in_loop
async def test_a_blocks_exception_propagates_after_the_store_was_closed(tmp_path: Path) -> None:
    store = await aio.connect(tmp_path / "closed.klite")

    with pytest.raises(ZeroDivisionError):  # noqa: PT012
        async with store.transaction():
            await store.close()
            raise ZeroDivisionError
