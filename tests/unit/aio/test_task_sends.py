"""A failed send in another asyncio task blocks the group's progress, unless the application handles the error."""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from kafkalite import aio
from kafkalite.api.writing import unstored_sends
from kafkalite.errors import DeliveryError, UnknownTopicError
from tests.unit.aio.kit import in_loop, soon

both_kinds = pytest.mark.parametrize("kind", ["consumer_group", "share_group"])


async def member(store: aio.Store, kind: str, **options: Any) -> Any:
    source = await store.topic("in")
    await source.append(b"x")
    return getattr(store, kind)("stage", source, **options)


async def start_failing_send(store: aio.Store, producer: aio.Producer, create_task: Any) -> Any:
    task = create_task(producer.send(await store.topic("out"), b"x"))
    while not producer._sync._buffer._open_batches:
        await asyncio.wait([task], timeout=0.001)
    await store.delete_topic("out")
    return task


async def lag(store: aio.Store) -> int:
    (group,) = await store.admin.groups("stage")
    return group.lag


@both_kinds
@in_loop
async def test_an_error_that_nothing_retrieves_stops_the_group(
    path: Path, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unstored_sends, "ERROR_GRACE_SECONDS", 0.1)
    async with aio.connect(path) as store, store.producer(linger_ms=3_600_000) as producer:
        async with await member(store, kind) as group:
            await group.poll(60)
            task = await start_failing_send(store, producer, asyncio.create_task)
            with pytest.raises(DeliveryError):
                await producer.flush()

            with pytest.raises(DeliveryError):
                await group.poll(60)

        assert await lag(store) == 1
        assert isinstance(task.exception(), UnknownTopicError)


@both_kinds
@in_loop
async def test_an_error_that_is_retrieved_lets_the_group_continue(path: Path, kind: str) -> None:
    async with aio.connect(path) as store, store.producer(linger_ms=3_600_000) as producer:
        async with await member(store, kind) as group:
            async for _ in group.records(until="end"):
                task = await start_failing_send(store, producer, asyncio.create_task)
                await asyncio.gather(task, producer.flush(), return_exceptions=True)

        assert await lag(store) == 0


@both_kinds
@in_loop
async def test_an_error_that_ends_a_task_group_keeps_its_input(path: Path, kind: str) -> None:
    async with aio.connect(path) as store, store.producer(linger_ms=3_600_000) as producer:
        with suppress(ExceptionGroup):
            async with await member(store, kind) as group, asyncio.TaskGroup() as tasks:
                async for record in group:
                    await start_failing_send(store, producer, tasks.create_task)
                    if kind == "share_group":
                        group.accept(record)
                    await group.commit()

        assert await lag(store) == 1


@in_loop
async def test_on_revoked_can_wait_for_the_loop_that_close_ends(path: Path) -> None:
    async def wait_for_loop(*_: object) -> None:
        await soon(polling.done)

    async with aio.connect(path) as store:
        async with await member(store, "consumer_group", on_revoked=wait_for_loop) as group:
            await group.poll(60)
            polling = asyncio.create_task(group.poll(None))
            await asyncio.sleep(0)
            await group.position()  # after the poll's first queued call, so that it is waiting

        assert polling.result() == []
