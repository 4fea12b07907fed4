"""Turns a method of the blocking API into a coroutine method: `topics = in_thread(sync.Store.topics)`.

The result has the signature and docstring of the blocking method, for type checkers and editors too. The functions
differ only in where the call runs. With each, canceling the task does not stop the call.

A signature that uses the type variables of its class, or has overloads, must be written out instead.
"""

import functools
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Concatenate, ParamSpec, TypeAlias, TypeVar

from kafkalite.system.loop.threads import COMMITS, DedicatedThread, outcome

P = ParamSpec("P")
T = TypeVar("T")

Blocking: TypeAlias = Callable[Concatenate[Any, P], T]
Forwarded: TypeAlias = Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]


def in_thread(method: Blocking[P, T], pool: str = COMMITS) -> Forwarded[P, T]:
    """Run the method in one of the store's thread pools."""
    return _forwarded(method, lambda self, work: self._context.threads.call(work, pool))


def in_own_thread(method: Blocking[P, T]) -> Forwarded[P, T]:
    """Run the method in a new thread, because it may take any amount of time."""
    return _forwarded(method, lambda _, work: outcome(DedicatedThread().begin(work)))


def as_lookup(method: Blocking[P, T]) -> Forwarded[P, T]:
    """Run a method that only reads the catalog or the index: see `Context.look_up`."""
    return _forwarded(method, lambda self, work: self._context.look_up(work))


def as_step(method: Blocking[P, T]) -> Forwarded[P, T]:
    """Run the method after the earlier steps of a group member: see `Steps`."""
    return _forwarded(method, lambda self, work: self._steps.do(work))


def _forwarded(method: Blocking[P, T], run: Callable[[Any, Callable[[], T]], Awaitable[T]]) -> Forwarded[P, T]:
    """The class must have a method `_checked_sync` that returns its blocking object, or raises if it is unusable."""

    @functools.wraps(method)
    async def forward(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await run(self, functools.partial(getattr(self._checked_sync(), method.__name__), *args, **kwargs))

    return forward
