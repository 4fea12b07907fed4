"""The checks of a typed serde before a write: a value reads back equal, and equal keys have equal bytes.

Each check raises `ValueError`, which names the field with a path as msgspec writes it: `$.lines[0].price`.
"""

import math
import re
from collections.abc import Iterator
from datetime import datetime, time
from decimal import Decimal
from typing import Any, Final

import msgspec

from kafkalite.formats.serde.base import NO_NAN, brief
from kafkalite.formats.serde.codecs import Codec, explain
from kafkalite.formats.serde.hints import is_model

_MISSING: Final = msgspec.UNSET
_MAY_BE_AMBIGUOUS: Final = re.compile(rb'true|false|\d[.eE]|[+-]\d\d:\d\d|"-0"')
"""Matches at least the JSON of every bool, float, UTC offset, and Decimal that has another spelling."""


def check_value(codec: Codec, value: Any, data: bytes) -> None:
    """Raise unless `data` is read as `value`."""
    try:
        read = codec.decode(data)
    except Exception as error:
        _check_finite(value, "$")
        raise ValueError(f"it cannot be read back as that type: {explain(error)}") from error
    if _is_equal(value, read):
        return
    for path, one, other in _differences(value, read, "$"):
        _check_finite(one, path)
        raise ValueError(
            f"`{path}` is {_shown(one)}, but would be read back as {_shown(other)}. Send a value of the declared type, "
            "or pass validate=False to store.topic() to accept the difference."
        )


def _check_finite(value: Any, path: str) -> None:
    """Report the cause of an unexpected null: both libraries write one for a NaN or an infinity."""
    if isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"`{path}` is {value}. {NO_NAN}")
    for step, part in (_parts(value) or {}).items():
        _check_finite(part, path + step)


def _shown(value: Any) -> str:
    return "missing" if value is _MISSING else f"{type(value).__name__} {brief(value)}"


def _is_equal(one: Any, other: Any) -> bool:
    try:
        return bool(one == other or (one != one and other != other))  # noqa: PLR0124  (NaN)
    except (TypeError, ValueError, ArithmeticError):  # such as an array, whose comparison has no truth value
        return False


def _differences(one: Any, other: Any, path: str) -> Iterator[tuple[str, Any, Any]]:
    """Yield the innermost parts that differ. A NaN equals a NaN, and classes without `==` are compared by fields."""
    if _is_equal(one, other):
        return
    parts, other_parts = _parts(one), _parts(other)
    if parts is None or other_parts is None or type(one) is not type(other):
        yield path, one, other
        return
    for step in parts | other_parts:
        yield from _differences(parts.get(step, _MISSING), other_parts.get(step, _MISSING), path + step)


def _parts(value: Any) -> dict[str, Any] | None:
    """Return the fields or items of a value by their step in a path, or `None` if it has no such parts."""
    cls = type(value)
    if isinstance(value, dict):
        return {f"[{name!r}]": part for name, part in value.items()}
    if isinstance(value, list | tuple):
        return {f"[{index}]": part for index, part in enumerate(value)}
    if is_model(cls):
        names = [*cls.__pydantic_fields__, *(getattr(value, "__pydantic_private__", None) or ())]
        names += getattr(value, "__pydantic_extra__", None) or ()
    elif hasattr(cls, "__dataclass_fields__"):
        names = list(cls.__dataclass_fields__)
    elif hasattr(cls, "__struct_fields__"):
        names = cls.__struct_fields__
    else:
        return None
    return {f".{name}": getattr(value, name, _MISSING) for name in names}


def check_key(codec: Codec, key: Any, data: bytes) -> None:
    """Raise unless `key` is the one spelling that is accepted among all equal keys, such as 1, 1.0 and True."""
    if (again := codec.encode(codec.decode(data))) != data:
        raise _ambiguous(f"it is written as {brief(data)}, and an equal key as {brief(again)}", "the declared types")
    if _MAY_BE_AMBIGUOUS.search(data) is None:
        return
    _check_spelling(key, "$")
    for path, number, variant in _with_one_int(msgspec.json.decode(data), "$"):
        try:
            other = codec.decode(msgspec.json.encode(variant))
        except Exception:  # noqa: BLE001, S112  (the field does not accept an int)
            continue
        if other == key and codec.encode(other) != data:
            raise _ambiguous(
                f"`{path}` is {number!r}, which equals {int(number)}", "an int, or declare the field's type"
            )


def _ambiguous(problem: str, fix: str) -> ValueError:
    return ValueError(f"equal keys must have equal bytes, but {problem}. Use {fix}.")


def _check_spelling(value: Any, path: str) -> None:
    if isinstance(value, datetime | time) and value.utcoffset():
        raise _ambiguous(f"`{path}` equals the same time in other time zones", "UTC")
    if isinstance(value, Decimal) and value.is_finite():
        sign, digits, exponent = value.as_tuple()
        if int(exponent) > 0 or (exponent and not digits[-1]) or (sign and not value):
            raise _ambiguous(f"`{path}` is {value!r}", "its shortest form without an exponent, such as 1.5 or 100")
    for step, part in (_parts(list(value) if isinstance(value, set | frozenset) else value) or {}).items():
        _check_spelling(part, path + step)
    for name in value if isinstance(value, dict) else ():
        _check_spelling(name, path)


def _with_one_int(value: Any, path: str) -> Iterator[tuple[str, Any, Any]]:
    """For each bool and each whole float in parsed JSON, yield its path, itself, and a copy with an int instead."""
    if isinstance(value, bool) or (isinstance(value, float) and value.is_integer()):
        yield path, value, int(value)
    elif isinstance(value, dict | list):
        for step in value if isinstance(value, dict) else range(len(value)):
            for found, number, variant in _with_one_int(value[step], f"{path}[{step!r}]"):
                copy = value.copy()
                copy[step] = variant
                yield found, number, copy
