"""Handlers that copy a record to "out" with a producer. The send of a value in `DOOMED` fails instead."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Final

import kafkalite
from kafkalite import aio
from kafkalite.api.writing import unstored_sends
from kafkalite.errors import UnknownTopicError

DOOMED: Final = (b"ignore", b"raise", b"take")
"""Each value says what the handler does after its send."""


def blocking_producer(location: str, grace_seconds: float = 3600) -> Iterator[Any]:
    """A lifespan. By default, a pool that waits for the grace period hangs."""
    unstored_sends.ERROR_GRACE_SECONDS = grace_seconds  # type: ignore[misc]
    with kafkalite.connect(location) as store, store.producer(linger_ms=3_600_000) as producer:
        yield store, producer


def blocking(record: Any, state: Any) -> None:
    store, producer = state
    if record.value == b"defer":
        raise kafkalite.Defer(600)
    if record.value not in DOOMED:
        producer.send("out", record.value)
        return

    doomed = store.topic(f"doomed-{record.offset}")
    delivery = producer.send(doomed, b"x")
    store.delete_topic(doomed.name)
    bulk_delivery = producer.send_many(doomed, [b"y", b"z"])
    if record.value == b"raise":
        raise ValueError(record.value)
    if record.value == b"take":
        assert delivery.exception() is not None
        assert bulk_delivery.exception() is not None


async def to_thread(record: Any, state: Any) -> None:
    await asyncio.to_thread(blocking, record, state)


def in_plain_thread(record: Any, state: Any) -> None:
    with ThreadPoolExecutor() as executor:
        executor.submit(blocking, record, state).result()


async def async_producer(location: str) -> AsyncIterator[Any]:
    unstored_sends.ERROR_GRACE_SECONDS = 3600  # type: ignore[misc]
    async with aio.connect(location) as store, store.producer() as producer:
        yield store, producer


async def concurrent(record: Any, state: Any) -> None:
    store, producer = state
    if record.value not in DOOMED:
        await producer.send("out", record.value)
        return

    doomed = await store.topic(f"doomed-{record.offset}")
    await producer.send(doomed, b"x")
    await store.delete_topic(doomed.name)
    sending = producer.send(doomed, b"y")
    if record.value == b"raise":
        raise ValueError(record.value)
    if record.value == b"take":
        with suppress(UnknownTopicError):
            await sending
