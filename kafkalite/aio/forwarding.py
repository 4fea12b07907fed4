"""Turns a method of the blocking API into a coroutine method: `topics = in_thread(sync.Store.topics)`.

The result has the signature and docstring of the blocking method, for type checkers and editors too. The functions
differ only in where the call runs. With each, canceling the task does not stop the call. The call has the
task's context variables, so it knows which transaction encloses it.

A signature that uses the type variables of its class, or has overloads, must be written out instead.
"""

import functools
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Concatenate

from kafkalite.system.loop.threads import COMMITS, DedicatedThread, in_this_context, outcome

type Blocking[**P, T] = Callable[Concatenate[Any, P], T]
type Forwarded[**P, T] = Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]


def in_thread[**P, T](method: Blocking[P, T], pool: str = COMMITS) -> Forwarded[P, T]:
    """Run the method in one of the store's thread pools."""
    return _forwarded(method, lambda self, work: self._context.threads.call(in_this_context(work), pool))


def in_own_thread[**P, T](method: Blocking[P, T]) -> Forwarded[P, T]:
    """Run the method in a new thread, because it may take any amount of time."""
    return _forwarded(method, lambda _, work: outcome(DedicatedThread().begin(in_this_context(work))))


def as_lookup[**P, T](method: Blocking[P, T]) -> Forwarded[P, T]:
    """Run a method that only reads the catalog or the index: in the event loop, unless it would have to wait."""
    return _forwarded(method, lambda self, work: self._context.run(work))


def in_call_queue[**P, T](method: Blocking[P, T]) -> Forwarded[P, T]:
    """Run the method in a thread, after the earlier calls in the `CallQueue` of its group member or transaction."""
    return _forwarded(method, lambda self, work: self._call_queue.call(in_this_context(work)))


def _forwarded[**P, T](method: Blocking[P, T], run: Callable[[Any, Callable[[], T]], Awaitable[T]]) -> Forwarded[P, T]:
    """Return a coroutine method that awaits `run(self, work)`, where `work` calls the blocking method.

    The class must have a method `_checked_sync` that returns its blocking object, or raises if it is unusable.
    """

    @functools.wraps(method)
    async def forward(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await run(self, functools.partial(getattr(self._checked_sync(), method.__name__), *args, **kwargs))

    return forward
