"""Finds out which arguments the decorators of a task supply.

`functools.wraps` gives a wrapper the signature of the function inside it, even if callers must pass fewer arguments.
The usual wrapper shows the difference in its source. It takes `*args` and `**kwargs`, and uses them only in a call such
as `function(database, *args, log=log, **kwargs)`.

Any other wrapper is *opaque*: it may supply any argument, and only calling it tells whether one is missing.
"""

import ast
import inspect
import textwrap
import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from kafkalite.runtime import interrupts


class NotCalledError(Exception):
    """Raised by an adapter if a task's function has refused its arguments, and so has not started."""


class Supplied(NamedTuple):
    """The arguments that a function gets in addition to those of its caller."""

    leading_count: int = 0
    keywords: frozenset[str] = frozenset()


def supplied_arguments(function: Any) -> Supplied | None:
    """Return what all decorators of a function supply, or None if one of them is opaque."""
    if not hasattr(function, "__wrapped__"):
        return Supplied()

    outer = _supplied_by_wrapper(function)
    inner = supplied_arguments(function.__wrapped__)
    if outer is None or inner is None:
        return None
    return Supplied(outer.leading_count + inner.leading_count, outer.keywords | inner.keywords)


def _supplied_by_wrapper(wrapper: Any) -> Supplied | None:
    """Return what one wrapper adds to its caller's arguments, judging by its source, or None if it is opaque."""
    try:
        source = textwrap.dedent(inspect.getsource(wrapper.__code__))
        nodes = list(ast.walk(ast.parse(source)))
        closure = inspect.getclosurevars(wrapper).nonlocals
    except Exception:  # noqa: BLE001  (it is not a Python function, or its source is missing or has changed)
        interrupts.reraise()
        return None

    named_parameters, args_name, kwargs_name = inspect.getargs(wrapper.__code__)
    if named_parameters or not args_name or not kwargs_name or hasattr(wrapper, "__signature__"):
        return None

    calls = [node for node in nodes if isinstance(node, ast.Call)]
    inner_calls = [call for call in calls if closure.get(ast.unparse(call.func)) is wrapper.__wrapped__]
    uses = [node for node in nodes if isinstance(node, ast.Name) and node.id in (args_name, kwargs_name)]
    # Each call uses both variables once. Any further use might change them.
    if len(uses) != 2 * len(inner_calls):
        return None

    variants = {_supplied_by_call(call, args_name, kwargs_name) for call in inner_calls}
    return variants.pop() if len(variants) == 1 else None


def _supplied_by_call(call: ast.Call, args_name: str, kwargs_name: str) -> Supplied | None:
    """Return what a call passes besides `*args` and `**kwargs`, or None if it does not have the usual form."""
    arguments = [ast.unparse(argument) for argument in (*call.args, *call.keywords)]
    unpacked = [argument for argument in arguments if argument.startswith("*")]
    if unpacked != [f"*{args_name}", f"**{kwargs_name}"] or not isinstance(call.args[-1], ast.Starred):
        return None

    keywords = frozenset(keyword.arg for keyword in call.keywords if keyword.arg)
    return Supplied(len(call.args) - 1, keywords)


def call_opaque(wrapper: Callable[..., Any], /, *args: Any, **kwargs: Any) -> object:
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
