"""Calls a task whose function has a decorator, which may supply arguments.

`functools.wraps` gives a wrapper the signature of the function inside it, even if callers must pass fewer arguments.
So only the call tells whether an argument is missing.
"""

import inspect
import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any


class NotCalledError(Exception):
    """Raised by an adapter if a task's function has refused its arguments, and so has not started."""


def call_decorated(wrapper: Callable[..., Any], /, *args: Any, **kwargs: Any) -> object:
    """Call a decorated function. Raises `NotCalledError` if the function inside refuses its arguments."""

    async def awaited(awaitable: Awaitable[object]) -> object:
        with detecting_refusal(wrapper):
            return await awaitable

    with detecting_refusal(wrapper):
        value = wrapper(*args, **kwargs)
    return awaited(value) if isinstance(value, Awaitable) else value


@contextmanager
def detecting_refusal(wrapper: Callable[..., Any]) -> Iterator[None]:
    """Raise `NotCalledError` instead of the `TypeError` with which a decorated function refuses its arguments."""
    try:
        yield
    except TypeError as error:
        code = getattr(inspect.unwrap(wrapper), "__code__", None)
        has_started = any(frame.f_code is code for frame, _ in traceback.walk_tb(error.__traceback__))
        if code and not has_started and str(error).startswith(f"{wrapper.__qualname__}() "):
            raise NotCalledError(error) from error
        raise
