"""Concurrent transactions and calls of `aenqueue` share a flush, and each keeps its own outcome."""

import asyncio
import contextlib
import os
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from kafkalite import OffsetConflictError, OutcomeUnknownError, StoreFullError, aio
from kafkalite.api.store import engine_of
from kafkalite.api.transaction import Transaction
from kafkalite.errors import ClosedError, StoreFailedError
from kafkalite.system import disk
from kafkalite.tasks import Tasks
from tests.unit.aio.kit import in_loop, values
from tests.unit.tasks.kit import declare

COUNT = 100


@contextlib.contextmanager
def counting_fault_points() -> Iterator[Counter[str]]:
    counts = Counter[str]()
    disk.on_fault_point = lambda name: counts.update([name])
    try:
        yield counts
    finally:
        disk.on_fault_point = None


async def outcomes_of(call: Callable[[int], Awaitable[object]]) -> list[Any]:
    """Make `COUNT` calls at once. Return the type of each one's exception, or None."""
    results = await asyncio.gather(*map(call, range(COUNT)), return_exceptions=True)
    return [type(result) if isinstance(result, BaseException) else None for result in results]


@pytest.mark.parametrize("kind", ["plain", "explicit commit", "read", "delay"])
@in_loop
async def test_concurrent_transactions_share_a_flush(path: Path, kind: str) -> None:
    async with aio.connect(path) as store:
        orders = await store.topic("orders", key=int, value=int, key_index=True)

        async def place(number: int) -> int:
            async with store.transaction() as transaction:
                if kind == "read":
                    await transaction.get(orders, number)
                if kind == "delay":
                    await transaction.send(orders, -1, key=-1, delay=3600)
                delivery = await transaction.send(orders, number, key=number)
                if kind == "explicit commit":
                    await transaction.commit()
            return delivery.result().offset

        with counting_fault_points() as counts:
            offsets = await asyncio.gather(*map(place, range(COUNT)))

        stored = await values(orders)
        assert [stored[offset] for offset in offsets] == list(range(COUNT))
        assert 0 < counts["flushed"] <= COUNT // 10


@in_loop
async def test_only_the_transactions_with_a_conflict_fail(path: Path) -> None:
    async with aio.connect(path) as store:
        seats = await store.topic("seats", key=int, value=int, key_index=True)
        receipts = await store.topic("receipts", value=int)

        async def book(customer: int) -> None:
            async with store.transaction() as transaction:
                await transaction.send(receipts, customer)
                await transaction.send(seats, customer, key=customer // 2, expected_key_offset=-1)

        outcomes = await outcomes_of(book)

        assert outcomes == [None, OffsetConflictError] * (COUNT // 2)
        assert await values(seats) == list(range(0, COUNT, 2))
        assert await values(receipts) == list(range(0, COUNT, 2))


@in_loop
async def test_in_a_full_store_exactly_the_acknowledged_transactions_are_stored(path: Path) -> None:
    async with aio.connect(path, max_store_bytes=8 << 20) as store:
        files = await store.topic("files", key=int)

        async def upload(number: int) -> None:
            async with store.transaction() as transaction:
                await transaction.send(files, os.urandom(60_000), key=number)
                transaction.require_free_space(0.5)

        outcomes = await outcomes_of(upload) + await outcomes_of(lambda number: upload(COUNT + number))

        assert set(outcomes) == {None, StoreFullError}
        acknowledged = [number for number, outcome in enumerate(outcomes) if outcome is None]
        assert sorted([record.key async for record in files.read()]) == acknowledged


@pytest.mark.parametrize(("failure_count", "outcome"), [(1, None), (10 * COUNT, OutcomeUnknownError)])
@in_loop
async def test_a_failed_flush_is_repeated_or_leaves_the_outcomes_unknown(
    path: Path, monkeypatch: pytest.MonkeyPatch, failure_count: int, outcome: type | None
) -> None:
    async with aio.connect(path) as store:
        orders = await store.topic("orders", value=int)
        flusher = engine_of(store._sync).flusher
        wait_for_flush = flusher.wait
        failures = [StoreFailedError("the flush failed") for _ in range(failure_count)]

        def fail_first(*arguments: Any) -> None:
            if failures:
                raise failures.pop()
            wait_for_flush(*arguments)

        async def place(number: int) -> None:
            async with store.transaction() as transaction:
                await transaction.send(orders, number)

        with monkeypatch.context() as patch:
            patch.setattr(flusher, "wait", fail_first)
            outcomes = await outcomes_of(place)
        await store.flush()

        assert outcomes == [outcome] * COUNT
        assert await values(orders) == list(range(COUNT))


@in_loop
async def test_closing_the_store_stores_exactly_the_transactions_that_succeed(path: Path) -> None:
    store = await aio.connect(path)
    orders = await store.topic("orders", value=int)

    async def place(number: int) -> None:
        async with store.transaction() as transaction:
            await transaction.send(orders, number)
            if number % 2:
                await closing

    async def close_soon() -> None:
        await asyncio.sleep(0)
        await store.close()

    closing = asyncio.create_task(close_soon())
    outcomes = await outcomes_of(place)

    assert outcomes == [None, ClosedError] * (COUNT // 2)
    async with aio.connect(path) as store:
        assert await values(await store.topic("orders", value=int)) == list(range(0, COUNT, 2))


@in_loop
async def test_concurrent_calls_of_aenqueue_share_a_flush(path: Path) -> None:
    with contextlib.closing(Tasks(path)) as app:
        double = declare(app, lambda number: 2 * number)
        await double.aenqueue(0)  # This opens the queue.

        with counting_fault_points() as counts:
            results = await asyncio.gather(*map(double.aenqueue, range(COUNT)))

        assert 0 < counts["flushed"] <= COUNT // 10
        assert app.counts()["READY"] == COUNT + 1
        app.run_due()
        assert [result.get() for result in results] == list(range(0, 2 * COUNT, 2))


@in_loop
async def test_closing_an_application_stores_the_tasks_that_are_waiting_for_their_flush(path: Path) -> None:
    with contextlib.closing(Tasks(path)) as app:
        job = declare(app, lambda: None)
        await job.aenqueue()
        enqueuing = asyncio.create_task(job.aenqueue())
        await asyncio.sleep(0)

        app.close()
        await enqueuing

        assert app.counts()["READY"] == 2


def test_a_plain_enqueue_needs_no_transaction(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with contextlib.closing(Tasks(path)) as app:
        job = declare(app, lambda: None)
        first = job.enqueue()

        monkeypatch.setattr(Transaction, "__init__", None)
        second = job.enqueue()

        queue = app.store.topic("tasks.queue.default.normal", create=False)
        assert [(record.key, record.value) for record in queue.read()] == [
            (first.id.encode(), b"0 job"),
            (second.id.encode(), b"0 job"),
        ]
        assert second.status == "READY"
