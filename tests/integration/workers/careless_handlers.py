"""Handlers that return their work instead of doing it, or change their input."""

import asyncio
import functools
from collections.abc import AsyncIterator, Iterator
from typing import Any


def decorated(function: Any) -> Any:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    return wrapper


@decorated
def generator(records: Any, **_: Any) -> Iterator[Any]:
    yield records


@decorated
async def async_generator(records: Any) -> AsyncIterator[Any]:
    yield records


async def unfinished_task(_records: Any, **_: Any) -> Any:
    return asyncio.create_task(asyncio.Event().wait())


class LazyMap:
    def __call__(self, batch: Any) -> Any:
        return map(str, batch)


def copy_and_change(batch: Any, *, tx: Any) -> None:
    """Copy the keys to "out". Fail for the key "3", and if a change from an earlier call has survived."""
    keys = list(batch.keys)
    tx.send_many("out", keys)
    for value in batch.values:
        del value["number"]
    change_lists(batch)
    if b"3" in keys:
        raise ValueError(keys)


def change_lists(batch: Any) -> None:
    """Reorder and shorten those columns of a batch that are mutable."""
    for column in (batch.offsets, batch.timestamps_ms, batch.keys, batch.values, batch.headers):
        if isinstance(column, list):
            column.reverse()
            del column[2:]
