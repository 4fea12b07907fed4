"""NumPy's scalars, which are accepted wherever Python's are. This module never imports NumPy.

Arguments are converted once, where they enter the API: by `lifecycle.call`, or else by `accepts_numpy`. So the code
that checks and stores them sees only `int` and `float`. Keys and values are left to their serdes.
"""

import functools
import re
import sys
from collections.abc import Callable
from types import FunctionType
from typing import Any, Final, cast

_PYTHON_TYPES: Final = {"i": int, "u": int, "f": float, "b": bool, "U": str}
"""The Python type for each `dtype.kind` of NumPy. Times are not converted, because their units would be lost."""
_NUMERIC_HINT: Final = r"\b(int|float|TopicPartition)\b"
"""Matches the text of a type annotation whose values can contain numbers."""
_IS_COROUTINE: Final = 0x80
"""`inspect.CO_COROUTINE`; that module is slow to import."""


def plain(value: Any) -> Any:
    """Return a NumPy scalar as the equal Python value, and anything else unchanged."""
    is_numpy_scalar = type(value).__module__ == "numpy" and getattr(value, "shape", None) == ()
    if not is_numpy_scalar:
        return value

    python_type = _PYTHON_TYPES.get(value.dtype.kind)
    if python_type is None:
        return value
    return python_type(value)


def _plain_nested(value: Any) -> Any:
    """Convert a value inside a dict or a tuple. Unlike a list that is an argument itself, a list there is converted."""
    if type(value) is list:
        return list(map(_plain_nested, value))
    return plain_parts(value)


def plain_parts(value: Any) -> Any:
    """Like `plain`, but also convert the items of a dict or a tuple."""
    if type(value) is dict:
        return {plain_parts(key): _plain_nested(part) for key, part in value.items()}
    if isinstance(value, tuple):
        # `tuple.__new__` also rebuilds a named tuple, whose own constructor does not take an iterable.
        return tuple.__new__(type(value), map(_plain_nested, value))
    return plain(value)


@functools.lru_cache(maxsize=1024)
def _numeric_parameters(function: Callable[..., Any]) -> frozenset[int | str]:
    """Return the names and the positions of a public function's parameters whose types mention numbers."""
    is_public = function.__name__ == "__init__" or not function.__name__.startswith("_")
    if not is_public:
        return frozenset()

    hints = function.__annotations__
    names = {name for name, hint in hints.items() if name != "return" and re.search(_NUMERIC_HINT, str(hint))}
    if not names:
        return frozenset()

    code = getattr(function, "__wrapped__", function).__code__
    positional_names = code.co_varnames[: code.co_argcount]
    positions = {index for index, name in enumerate(positional_names) if name in names}
    return frozenset(names | positions)


def plain_arguments(function: Callable[..., Any], args: Any, kwargs: Any) -> tuple[Any, Any]:
    """Convert the numeric arguments of a call. Returns the new `args`, and `kwargs`, which is changed in place."""
    numeric_parameters = _numeric_parameters(function)
    for index in range(len(args)):
        if index in numeric_parameters:
            args = (*args[:index], plain_parts(args[index]), *args[index + 1 :])
    for name in numeric_parameters.intersection(kwargs):
        kwargs[name] = plain_parts(kwargs[name])
    return args, kwargs


def accepts_numpy[T: Callable[..., Any]](target: T) -> T:
    """Convert the numeric arguments of a function, or of the public methods that a class defines itself."""
    if isinstance(target, type):
        for name, member in list(vars(target).items()):
            is_undecorated_method = isinstance(member, FunctionType) and not hasattr(member, "__wrapped__")
            if is_undecorated_method and _numeric_parameters(member):
                setattr(target, name, accepts_numpy(member))
        return target

    def call(*args: Any, **kwargs: Any) -> Any:
        if "numpy" in sys.modules:
            args, kwargs = plain_arguments(target, args, kwargs)
        return target(*args, **kwargs)

    async def coroutine(*args: Any, **kwargs: Any) -> Any:
        return await call(*args, **kwargs)

    is_coroutine = target.__code__.co_flags & _IS_COROUTINE
    wrapper = coroutine if is_coroutine else call
    return cast("T", functools.wraps(target)(wrapper))
