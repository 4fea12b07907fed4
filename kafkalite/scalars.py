"""NumPy's scalars, which are accepted wherever Python's are. This module never imports NumPy.

Arguments are converted once, where they enter the API: by `lifecycle.call`, or else by `accepts_numpy`. So the code
that checks and stores them sees only `int` and `float`. Keys and values are left to their serdes.
"""

import functools
import re
import sys
from collections.abc import Callable
from types import FunctionType
from typing import Any, Final, TypeVar, cast

T = TypeVar("T", bound=Callable[..., Any])

_PYTHON_TYPES: Final = {"i": int, "u": int, "f": float, "b": bool, "U": str}
"""By NumPy's code for a kind of type. Times are missing, because their units would be lost."""
_IS_COROUTINE: Final = 0x80
"""`inspect.CO_COROUTINE`; that module is slow to import."""


def plain(value: Any) -> Any:
    """Return a NumPy scalar as the equal Python value, and anything else unchanged."""
    if type(value).__module__ == "numpy" and getattr(value, "shape", None) == ():
        return _PYTHON_TYPES.get(value.dtype.kind, lambda same: same)(value)
    return value


def _plain_item(value: Any) -> Any:
    return list(map(_plain_item, value)) if type(value) is list else plain_parts(value)


def plain_parts(value: Any) -> Any:
    """Like `plain`, but also convert the items of a dict or a tuple."""
    if type(value) is dict:
        return {plain_parts(key): _plain_item(part) for key, part in value.items()}
    return tuple.__new__(type(value), map(_plain_item, value)) if isinstance(value, tuple) else plain(value)


@functools.lru_cache(maxsize=1024)
def _numeric_parameters(function: Callable[..., Any]) -> frozenset[int | str]:
    """Return the names and the positions of a public function's parameters whose types mention numbers."""
    is_public = function.__name__ == "__init__" or not function.__name__.startswith("_")
    hints = function.__annotations__.items() if is_public else ()
    names = {
        name for name, hint in hints if name != "return" and re.search(r"\b(int|float|TopicPartition)\b", str(hint))
    }
    positional = function.__code__.co_varnames[: function.__code__.co_argcount] if names else ()
    return frozenset(names | {index for index, name in enumerate(positional) if name in names})


def plain_arguments(function: Callable[..., Any], args: Any, kwargs: Any) -> tuple[Any, Any]:
    """Convert the numeric arguments of a call."""
    numeric = _numeric_parameters(function)
    for index in range(len(args)):
        if index in numeric:
            args = (*args[:index], plain_parts(args[index]), *args[index + 1 :])
    for name in numeric.intersection(kwargs):
        kwargs[name] = plain_parts(kwargs[name])
    return args, kwargs


def accepts_numpy(target: T) -> T:
    """Convert the numeric arguments of a function, or of the public methods that a class defines itself."""
    if isinstance(target, type):
        for name, member in list(vars(target).items()):
            if isinstance(member, FunctionType) and not hasattr(member, "__wrapped__") and _numeric_parameters(member):
                setattr(target, name, accepts_numpy(member))
        return target

    def call(*args: Any, **kwargs: Any) -> Any:
        if "numpy" in sys.modules:
            args, kwargs = plain_arguments(target, args, kwargs)
        return target(*args, **kwargs)

    async def coroutine(*args: Any, **kwargs: Any) -> Any:
        return await call(*args, **kwargs)

    return cast("T", functools.wraps(target)(coroutine if target.__code__.co_flags & _IS_COROUTINE else call))
