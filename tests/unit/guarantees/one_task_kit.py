"""`kafkalite.aio` with the calling convention of the blocking API, as one task would use it.

`tests.kit.awaiting` starts a task for each call. The rules of a call depend on its task and its context, so here all
calls run in the same task, one after the other.
"""

import asyncio
import inspect
import threading
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future
from functools import partial
from typing import Any

from tests.kit.awaiting import CLASSES, Awaiting, Items, Loop

Call = tuple[Callable[[], Any], Future[Any]]


class OneTask(Loop):
    """An event loop in a thread of its own, with one task that makes all calls."""

    def __init__(self) -> None:
        self.start()

    def start(self) -> None:
        """Start a new loop. A forked child must call this again."""
        self._event_loop = asyncio.new_event_loop()
        self._calls = asyncio.Queue[Call | None]()
        self._thread = threading.Thread(target=self._run, name="event loop", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._event_loop.call_soon_threadsafe(self._calls.put_nowait, None)
        self._thread.join()

    def call(self, function: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        """Call a function in the task, and await its result if that is awaitable."""
        options = {name: unwrapped(value) for name, value in named.items()}
        outcome = Future[Any]()
        call = partial(function, *map(unwrapped, arguments), **options)
        self._event_loop.call_soon_threadsafe(self._calls.put_nowait, (call, outcome))

        result = outcome.result()
        if isinstance(result, CLASSES):
            return InOneTask(self, result)
        if isinstance(result, AsyncIterator):
            return Items(self, result)
        return result

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._event_loop) as runner:
            runner.run(self._make_calls())

    async def _make_calls(self) -> None:
        while call := await self._calls.get():
            function, outcome = call
            try:
                result = function()
                if inspect.isawaitable(result):
                    result = await result
            except BaseException as error:
                outcome.set_exception(error)
            else:
                outcome.set_result(result)


class InOneTask(Awaiting):
    """An object of `kafkalite.aio` whose methods block. Its `with` block encloses the task, and not the test."""

    def __getattr__(self, name: str) -> Any:
        if name == "autocommit":
            return lambda: InOneTask(self.loop, self.wrapped.autocommit())
        return super().__getattr__(name)

    def __enter__(self) -> Any:
        return self.loop.call(self.wrapped.__aenter__)

    def __exit__(self, *error: object) -> None:
        self.loop.call(self.wrapped.__aexit__, *error)


def unwrapped(value: Any) -> Any:
    """Replace an adapter, or those in a list, with the asyncio object that it wraps."""
    if type(value) is list:
        return list(map(unwrapped, value))
    return value.wrapped if isinstance(value, Awaiting) else value


def send_later(producer: Any, topic: Any, value: Any, **options: Any) -> Callable[[], Any]:
    """Send a record with either API, without waiting for it. Return a function that waits for its metadata."""
    if not isinstance(producer, Awaiting):
        delivery = producer.send(topic, value, **options)
        return delivery.result  # type: ignore[no-any-return]

    # The list keeps `call` from awaiting the send.
    (sending,) = producer.loop.call(lambda: [producer.wrapped.send(unwrapped(topic), value, **options)])
    return partial(producer.loop.call, lambda: sending)
