"""`kafkalite.aio` with the calling convention of the blocking API, so that one test checks both.

An event loop runs in a thread of its own. Every call, attribute, `with` block and iteration of an `Awaiting` object is
carried out in that loop, on the asyncio object. The adapter adds no timeouts, retries or validation.
"""

import asyncio
import inspect
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from typing import Any

from kafkalite import aio

CLASSES = (
    aio.Admin,
    aio.Store,
    aio.Topic,
    aio.Producer,
    aio.Transaction,
    aio.ConsumerGroup,
    aio.ShareGroup,
    aio.QueryResult,
)
LINGER_SECONDS = 0.2


class Loop:
    """A running event loop that other threads call into."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def call(self, function: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        """Call a function in the loop, and await its result if that is awaitable."""

        async def run() -> Any:
            result = function(*map(_unwrapped, arguments), **{name: _unwrapped(one) for name, one in named.items()})
            return await result if inspect.isawaitable(result) else result

        result = asyncio.run_coroutine_threadsafe(run(), self._loop).result()
        if isinstance(result, CLASSES):
            return Awaiting(self, result)
        return Items(self, result) if isinstance(result, AsyncIterator) else result


class Items(Iterator[Any]):
    """An asynchronous iterator whose `next` blocks."""

    def __init__(self, loop: Loop, iterator: AsyncIterator[Any]) -> None:
        self._loop = loop
        self._iterator = iterator

    def __repr__(self) -> str:
        return repr(self._iterator)

    def __next__(self) -> Any:
        item = self._loop.call(anext, self._iterator, Ellipsis)
        if item is Ellipsis:
            raise StopIteration
        return item


def started(result: object) -> None:
    """Request the first item of an asynchronous iterator. Errors that need a thread or the network appear only then."""
    if isinstance(result, Items):
        next(result, None)


@contextmanager
def running_loop() -> Iterator[Loop]:
    """Run a loop for the duration of the block. No task may outlive it."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, name="event loop", daemon=True)
    thread.start()
    try:
        yield Loop(loop)
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        left = asyncio.all_tasks(loop)
        loop.close()
    assert not left, left


class Awaiting:
    """An object of `kafkalite.aio` whose methods block."""

    def __init__(self, loop: Loop, wrapped: Any) -> None:
        self.loop = loop
        self.wrapped = wrapped

    def __repr__(self) -> str:
        return repr(self.wrapped)

    def __getattr__(self, name: str) -> Any:
        found = self.loop.call(getattr, self.wrapped, name)
        if isinstance(self.wrapped, aio.Producer) and name in ("send", "send_many"):
            return partial(self.loop.call, _delivered, self.wrapped, found)
        return partial(self.loop.call, found) if inspect.ismethod(found) else found

    def __enter__(self) -> Any:
        return self.loop.call(self.wrapped.__aenter__)

    def __exit__(self, *error: object) -> None:
        self.loop.call(self.wrapped.__aexit__, *error)

    def __iter__(self) -> Iterator[Any]:
        return Items(self.loop, self.loop.call(lambda: [aiter(self.wrapped)])[0])


async def _delivered(producer: aio.Producer, send: Callable[..., Any], /, *arguments: Any, **named: Any) -> Future[Any]:
    """Return the outcome of a send as a future. Awaiting a send does not end `linger_ms`, as `result()` does."""
    task = asyncio.ensure_future(send(*arguments, **named))
    while not (await asyncio.wait([task], timeout=LINGER_SECONDS))[0]:
        await producer.flush()
    delivery: Future[Any] = Future()
    delivery.set_result(task.result())
    return delivery


def _unwrapped(value: Any) -> Any:
    if type(value) is list and any(isinstance(one, Awaiting) for one in value):
        return list(map(_unwrapped, value))
    return value.wrapped if isinstance(value, Awaiting) else value
