"""Recognizes work that a function has returned instead of doing it.

Nobody uses a handler's result, so such work would never run. Inspecting the handler is not enough to find it, because a
decorator can hide what kind of function it wraps.
"""

import asyncio
import concurrent.futures
import inspect
from collections import deque
from collections.abc import AsyncGenerator, Generator, Iterable, Iterator
from contextlib import _GeneratorContextManagerBase
from functools import partial
from types import FunctionType
from typing import Final, NamedTuple, TypeGuard

MAX_DEPTH: Final = 2
"""How many levels of containers are searched, as in a list of pairs."""
FUTURES: Final = (asyncio.Future, concurrent.futures.Future)
_LAZY_ITERATORS: Final = (Generator, map, filter, zip, enumerate)
_PLAIN_TYPES: Final = frozenset({type(None), bool, int, float, str, bytes})


class ReturnedWork(NamedTuple):
    """The parts of an error message."""

    kind: str
    advice: str


def is_lazy_iterator(value: object) -> TypeGuard[Iterator[object]]:
    """Return whether a value computes its items on demand. Other iterators, such as database cursors, are results."""
    return isinstance(value, _LAZY_ITERATORS) or type(value).__module__ == "itertools"


def discard_returned_work(result: object) -> ReturnedWork | None:
    """Describe the work in a result that will be dropped, or in its items. Return None if there is none."""
    work = None
    for value in _candidates([result], MAX_DEPTH):
        if work is None:
            work = _describe(value)
        if inspect.iscoroutine(value) and inspect.getcoroutinestate(value) == inspect.CORO_CREATED:
            value.close()  # Otherwise Python would add a warning to the error.
    return work


def _candidates(values: Iterable[object], depth: int) -> Iterator[object]:
    """Yield the values that may be work, and those inside containers."""
    for value in values:
        if type(value) in _PLAIN_TYPES:
            continue  # This saves time if a handler returns a value for each record of its batch.
        if not isinstance(value, dict | list | tuple | set | deque):
            yield value
        elif depth:
            # The items are copied, because another handler's thread may change a container that they share.
            items = list(value.values() if isinstance(value, dict) else value)
            yield from _candidates(items, depth - 1)


def _describe(value: object) -> ReturnedWork | None:
    if isinstance(value, FUTURES):
        if value.done() and not value.cancelled() and value.exception() is None:
            return None
        return ReturnedWork("an unfinished or failed future", "await it, or call its result(), before you return")
    if inspect.isawaitable(value):
        advice = "define the function, and any decorator's wrapper, with `async def`, and await the call there"
        return ReturnedWork("an awaitable", advice)
    if is_lazy_iterator(value) or isinstance(value, AsyncGenerator | _GeneratorContextManagerBase):
        return ReturnedWork("a generator or a lazy iterator", "remove `yield`, or do the work in a `for` loop")
    if isinstance(value, FunctionType | partial):
        return ReturnedWork("a function", "call it, or check whether a decorator lacks its parentheses")
    return None
