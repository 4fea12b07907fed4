"""Which results of a handler are work that has not run."""

import asyncio
import io
import itertools
import sqlite3
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import Future
from contextlib import asynccontextmanager, closing, contextmanager
from functools import partial

from kafkalite.workers.returned_work import discard_returned_work


def generator() -> Iterator[None]:
    yield


async def async_generator() -> AsyncIterator[None]:
    yield


class Query:
    def __await__(self) -> Iterator[None]:
        yield


def test_work_that_has_not_run_is_recognized() -> None:
    failed: Future[None] = Future()
    failed.set_exception(ValueError())
    canceled: Future[None] = Future()
    canceled.cancel()
    results = [
        generator(),
        async_generator(),
        contextmanager(generator)(),
        asynccontextmanager(async_generator)(),
        map(str, [1]),
        filter(bool, [1]),
        itertools.starmap(max, [(1, 2)]),
        asyncio.sleep(0),
        Query(),
        Future(),
        failed,
        canceled,
        generator,
        partial(generator),
        {"mail": asyncio.sleep(0)},
        [("key", asyncio.sleep(0))],
        [None, asyncio.sleep(0), asyncio.sleep(0)],
    ]

    missed = [result for result in results if discard_returned_work(result) is None]

    assert missed == []


def test_the_results_of_finished_work_are_accepted() -> None:
    succeeded: Future[None] = Future()
    succeeded.set_result(None)
    with closing(sqlite3.connect(":memory:")) as database:
        results = [None, 1, "text", [], {"a": 1}, range(3), io.BytesIO(), database.execute("SELECT 1"), [succeeded]]

        refused = [result for result in results if discard_returned_work(result) is not None]

    assert refused == []
