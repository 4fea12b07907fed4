"""Validation of untrusted MessagePack values without msgspec, which is too slow to import for opening a store.

A shape is one of:

    a type or a union    an instance of it
    a range              an integer in it
    (shape, …)           an array with exactly these items
    [shape]              an array of any length, whose items all have this shape
    a function           a value for which it returns true
"""

from operator import truth
from types import UnionType
from typing import Any, Final

INT64: Final = range(-(2**63), 2**63)
NATURAL: Final = range(2**63)


def fits(value: Any, shape: Any) -> bool:
    """Return whether a value has a shape."""
    if type(shape) is range:
        return type(value) is int and value in shape

    if type(shape) is tuple:
        if type(value) not in (tuple, list) or len(value) != len(shape):
            return False
        return all(map(fits, value, shape, strict=False))

    if type(shape) is list:
        if type(value) not in (tuple, list):
            return False
        element_shape = shape[0]
        return all(fits(element, element_shape) for element in value)

    if isinstance(shape, (type, UnionType)):
        return isinstance(value, shape)
    return bool(shape(value))


def require(description: str, value: Any, shape: Any = truth) -> None:
    """Raise `ValueError` unless a value has a shape. Without a shape, the value is a condition that must be true.

    The message has only the description, because the value may be huge or secret.
    """
    if not fits(value, shape):
        raise ValueError(f"invalid {description}")
