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
from contextvars import copy_context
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
"""The classes whose instances are wrapped in `Awaiting`."""
LINGER_SECONDS = 0.2
"""How long a send is awaited before its producer is flushed."""


class Loop:
    """A running event loop that other threads call into."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def call(self, function: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        """Call a function in the loop, and await its result if that is awaitable."""

        async def call_in_loop() -> Any:
            options = {name: _unwrapped(value) for name, value in named.items()}
            result = function(*map(_unwrapped, arguments), **options)
            if inspect.isawaitable(result):
                return await result
            return result

        result = asyncio.run_coroutine_threadsafe(call_in_loop(), self._loop).result()
        if isinstance(result, CLASSES):
            return Awaiting(self, result)
        if isinstance(result, AsyncIterator):
            return Items(self, result)
        return result


class Items(Iterator[Any]):
    """An asynchronous iterator whose `next` blocks."""

    def __init__(self, loop: Loop, iterator: AsyncIterator[Any]) -> None:
        self._loop = loop
        self._iterator = iterator

    def __repr__(self) -> str:
        return repr(self._iterator)

    def __next__(self) -> Any:
        end_marker = Ellipsis
        element = self._loop.call(anext, self._iterator, end_marker)
        if element is end_marker:
            raise StopIteration
        return element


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
        unfinished_tasks = asyncio.all_tasks(loop)
        loop.close()
    assert not unfinished_tasks, unfinished_tasks


class Awaiting:
    """An object of `kafkalite.aio` whose methods block."""

    def __init__(self, loop: Loop, wrapped: Any) -> None:
        self.loop = loop
        self.wrapped = wrapped
        self._block_context = copy_context()

    def __repr__(self) -> str:
        return repr(self.wrapped)

    def __getattr__(self, name: str) -> Any:
        attribute = self.loop.call(getattr, self.wrapped, name)
        if isinstance(self.wrapped, aio.Producer) and name in ("send", "send_many"):
            return partial(self.loop.call, _delivered, self.wrapped, attribute)
        if inspect.ismethod(attribute):
            return partial(self.loop.call, attribute)
        return attribute

    def __enter__(self) -> Any:
        self._block_context = copy_context()
        entered = self.loop.call(self._in_block_context, self.wrapped.__aenter__)
        if isinstance(self.wrapped, aio.Transaction):
            # Each call is a task with a copy of this thread's context, so the block has to enclose this thread.
            self.wrapped._sync._scope.enter()
        return entered

    def __exit__(self, *error: object) -> None:
        self.loop.call(self._in_block_context, self.wrapped.__aexit__, *error)

    def _in_block_context(self, method: Callable[..., Any], *arguments: object) -> asyncio.Task[Any]:
        """Run both ends of a `with` block in one context, as a program does."""
        return asyncio.create_task(method(*arguments), context=self._block_context)

    def __iter__(self) -> Iterator[Any]:
        # The list hides the iterator from `Loop.call`, which would otherwise wrap it.
        (iterator,) = self.loop.call(lambda: [aiter(self.wrapped)])
        return Items(self.loop, iterator)


async def _delivered(producer: aio.Producer, send: Callable[..., Any], /, *arguments: Any, **named: Any) -> Future[Any]:
    """Await a send, and return its result as a completed future.

    The blocking API's `result()` cuts `linger_ms` short, and awaiting a send does not. So a slow send is flushed.
    """
    task = asyncio.ensure_future(send(*arguments, **named))
    while True:
        finished_tasks, _ = await asyncio.wait([task], timeout=LINGER_SECONDS)
        if finished_tasks:
            break
        await producer.flush()

    delivery: Future[Any] = Future()
    delivery.set_result(task.result())
    return delivery


def _unwrapped(value: Any) -> Any:
    """Replace an `Awaiting` object, or those in a list, with the asyncio object that it wraps."""
    if type(value) is list and any(isinstance(element, Awaiting) for element in value):
        return list(map(_unwrapped, value))
    return value.wrapped if isinstance(value, Awaiting) else value
