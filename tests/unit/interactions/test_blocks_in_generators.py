"""A `with` block encloses the code that is written in it, wherever its generator is resumed."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import Context
from typing import Any

import pytest

from kafkalite import Store, aio
from kafkalite.api.enclosing import may_be_enclosed
from kafkalite.errors import TransactionStateError
from tests.unit.contract.kit import table_of, value_of

pytestmark = pytest.mark.store("file")


def run_in_new_contexts(generator: Iterator[object]) -> None:
    while Context().run(next, generator, "end") != "end":
        pass


@pytest.mark.parametrize("form", ["with", "contextmanager", "ExitStack"])
def test_a_generator_that_is_resumed_elsewhere_stores_nothing(store: Store, form: str) -> None:
    counts = table_of(store)

    @contextmanager
    def wrapped() -> Iterator[Any]:
        with store.transaction() as tx:
            yield tx

    def count() -> Iterator[None]:
        block = wrapped() if form == "contextmanager" else store.transaction()
        with ExitStack() as stack, ExitStack() if form == "ExitStack" else block as entered:
            tx: Any = stack.enter_context(block) if form == "ExitStack" else entered
            for _ in range(3):
                yield
                tx.send(counts, (value_of(counts.get("a")) or 0) + 1, key="a")
                with pytest.raises(TransactionStateError):
                    counts.append(0, key="a")

    with pytest.raises(TransactionStateError, match="another context"):
        run_in_new_contexts(count())

    assert counts.get("a") is None
    assert not may_be_enclosed()


@pytest.mark.real_time
def test_an_async_generator_that_is_resumed_elsewhere_stores_nothing(store: Store) -> None:
    table_of(store)

    async def count(astore: aio.Store) -> AsyncIterator[object]:
        counts = await astore.topic("counts", key=str, value=int)
        async with astore.transaction() as tx:
            for _ in range(3):
                yield None
                await tx.send(counts, (value_of(await counts.get("a")) or 0) + 1, key="a")
                with pytest.raises(TransactionStateError):
                    await counts.delete_records({0: 0})
                with pytest.raises(TransactionStateError):
                    await anext(counts.read())

    async def stream() -> None:
        async with aio.connect(store.path) as astore:
            generator = count(astore)
            while await Context().run(asyncio.ensure_future, anext(generator, "end")) != "end":
                pass

    with pytest.raises(TransactionStateError, match="another context"):
        asyncio.run(stream())

    assert table_of(store).get("a") is None


def test_autocommit_in_a_generator_does_not_reach_its_caller(store: Store) -> None:
    log = store.topic("log")

    def logged() -> Iterator[object]:
        with store.autocommit():
            yield log.append(b"first")
            yield log.append(b"second")

    generator = logged()
    next(generator)
    with store.transaction():
        for _ in generator:
            with pytest.raises(TransactionStateError):
                log.append(b"caller")

    assert [record.value for record in log.read()] == [b"first", b"second"]


@pytest.mark.real_time
def test_autocommit_in_an_async_generator_does_not_reach_its_caller(store: Store) -> None:
    async def write() -> None:
        async with aio.connect(store.path) as astore, astore.transaction():
            log = await astore.topic("log")

            async def logged() -> AsyncIterator[object]:
                async with astore.autocommit():
                    yield await log.append(b"deleted")
                    await log.delete_records({0: 1})
                    yield None

            async for _ in logged():
                with pytest.raises(TransactionStateError):
                    await log.append(b"caller")

    asyncio.run(write())

    assert store.topic("log").beginning_offsets() == {0: 1}


def test_autocommit_in_a_context_manager_covers_its_block(store: Store) -> None:
    log = store.topic("log")

    @contextmanager
    def bypassing() -> Iterator[None]:
        with store.autocommit():
            yield

    with store.transaction(), bypassing():
        assert log.append(b"").offset == 0


def test_the_innermost_block_decides(store: Store) -> None:
    log = store.topic("log")

    def append_directly() -> None:
        with store.autocommit():
            log.append(b"direct")

    def write() -> Iterator[None]:
        with store.transaction():
            yield
            append_directly()
            with pytest.raises(TransactionStateError):
                log.append(b"refused")

    generator = write()
    next(generator)
    with store.autocommit():
        list(generator)

    assert [record.value for record in log.read()] == [b"direct"]


def test_the_caller_of_a_generator_with_a_second_transaction_is_refused(store: Store) -> None:
    counts = table_of(store)

    def independent() -> Iterator[None]:
        with store.autocommit(), store.transaction():
            yield

    with store.transaction():
        for _ in independent():
            with pytest.raises(TransactionStateError, match="generator independent"):
                counts.get("a")
        assert counts.get("a") is None
