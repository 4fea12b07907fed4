"""The checks of a typed serde before a write: a value reads back equal, and equal keys have equal bytes.

Each check raises `ValueError`, which names the field with a path as msgspec writes it: `$.lines[0].price`.
"""

import math
import re
from collections import deque
from collections.abc import Iterator
from datetime import datetime, time, timezone
from decimal import Decimal
from itertools import takewhile
from operator import eq
from typing import Any, Final

import msgspec

from kafkalite.formats.serde.base import NO_NAN, brief, redefinition
from kafkalite.formats.serde.codecs import Codec, explain
from kafkalite.formats.serde.hints import generic_of, is_model
from kafkalite.runtime import interrupts

_MISSING: Final = msgspec.UNSET
_CONTEXT: Final = 40
"""The number of characters that an error shows before and after the first difference."""
_MAY_BE_AMBIGUOUS: Final = re.compile(rb'true|false|\d[.eE]|[+-]\d\d:\d\d|"-0"')
"""Matches at least the JSON of every bool, float, UTC offset, and Decimal that has another spelling."""


def check_value(codec: Codec, value: Any, data: bytes) -> None:
    """Raise unless `data` is read as `value`."""
    try:
        read = codec.decode(data)
    except Exception as error:
        interrupts.reraise()
        _check_finite(value, "$")
        raise ValueError(f"it cannot be read back as that type: {explain(error)}") from error
    if _is_equal(value, read):
        return

    for path, written_part, read_part in _differences(value, read, "$"):
        _check_finite(written_part, path)
        reason = _redefinition_between(written_part, read_part)
        if reason:
            raise ValueError(f"at `{path}`, {reason}")
        is_time = isinstance(written_part, datetime) and isinstance(read_part, datetime)
        fix = "Send whole microseconds in UTC" if is_time else "Send a value of the declared type"
        raise ValueError(
            f"`{path}` is {_shown(written_part, read_part)}, but would be read back as "
            f"{_shown(read_part, written_part)}. {fix}, "
            "or pass validate=False to store.topic() to accept the difference."
        )


def check_upcast(value: Any, read: Any) -> None:
    """Raise unless a new value is unchanged after it was read through the user's `upcast`."""
    for path, written_part, read_part in _differences(value, read, "$"):
        raise ValueError(
            f"`{path}` is {_shown(written_part, read_part)}, but upcast= would turn it into "
            f"{_shown(read_part, written_part)}. Make that function convert only old events."
        )


def _redefinition_between(written: Any, read: Any) -> str:
    """Explain that a value, or an item of a set, is read as another class of the same name. Otherwise return ""."""
    if _kind(written) is set and _kind(read) is set:
        read_classes = set(map(type, read))
        return max((redefinition(item, read_classes) for item in written), default="")
    return redefinition(written, {type(read)})


def _check_finite(value: Any, path: str) -> None:
    """Report the cause of an unexpected null: both libraries write one for a NaN or an infinity."""
    if isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"`{path}` is {value}. {NO_NAN}")
    for step, part in (parts_of(value) or {}).items():
        _check_finite(part, path + step)


def _shown(value: Any, other: Any) -> str:
    """Shorten a value to the part where it starts to differ from another."""
    if value is _MISSING:
        return "missing"
    text = _text(value)
    common_length = sum(takewhile(bool, map(eq, text, _text(other), strict=False)))
    start = max(0, common_length - _CONTEXT)
    end = start + 2 * _CONTEXT
    before = "..." if start > 0 else ""
    after = "..." if end < len(text) else ""
    return f"{type(value).__name__} {before}{text[start:end]}{after}"


def _text(value: Any) -> str:
    try:
        return value.isoformat() if isinstance(value, datetime | time) else repr(value)
    except Exception:  # noqa: BLE001  (a __repr__ may raise anything)
        interrupts.reraise()
        return brief(value)


def _is_equal(value: Any, other: Any) -> bool:
    try:
        return bool(value == other or (value != value and other != other))  # noqa: PLR0124  (NaN)
    except TypeError, ValueError, ArithmeticError:  # such as an array, whose comparison has no truth value
        return False


def _differences(value: Any, other: Any, path: str) -> Iterator[tuple[str, Any, Any]]:
    """Yield the innermost parts that differ. A NaN equals a NaN, and classes without `==` are compared by fields."""
    if _is_equal(value, other):
        return
    if _kind(value) is _kind(other) and isinstance(value, datetime | set | frozenset):
        if _comparable(value) != _comparable(other):
            yield path, value, other
        return

    parts = parts_of(value)
    other_parts = parts_of(other)
    if parts is None or other_parts is None or _kind(value) is not _kind(other):
        yield path, value, other
        return
    for step in parts | other_parts:
        yield from _differences(parts.get(step, _MISSING), other_parts.get(step, _MISSING), path + step)
    if isinstance(value, dict) and len(value) != len(other):  # two keys are the same instant
        yield path, value, other


def _kind(value: Any) -> Any:
    """Return the class whose instances can be equal to a value."""
    if isinstance(value, frozenset):
        return set
    for base in (dict, list, tuple, set, datetime):
        if isinstance(value, base):
            return base
    return generic_of(type(value))


def _comparable(value: Any) -> Any:
    """Give times a fixed offset: in a repeated or skipped hour, they equal no time in another zone (PEP 495)."""
    if isinstance(value, datetime):
        offset = value.utcoffset()
        if offset is not None:
            return value.replace(tzinfo=timezone(offset), fold=0)
    if isinstance(value, set | frozenset):
        return len(value), frozenset(map(_comparable, value))
    parts = parts_of(value)
    if parts is None:
        return value
    return _kind(value), *map(_comparable, parts.values())


def parts_of(value: Any) -> dict[str, Any] | None:
    """Return the fields or items of a value by their step in a path, or `None` if it has no such parts."""
    cls = type(value)
    if isinstance(value, dict):
        return {f"[{_text(name)}]": part for name, part in value.items()}
    if isinstance(value, list | tuple | deque):
        return {f"[{index}]": part for index, part in enumerate(value)}

    if is_model(cls):
        names = [*cls.__pydantic_fields__, *(getattr(value, "__pydantic_private__", None) or ())]
        names += getattr(value, "__pydantic_extra__", None) or ()
    elif hasattr(cls, "__dataclass_fields__"):
        names = list(cls.__dataclass_fields__)
    elif hasattr(cls, "__struct_fields__"):
        names = cls.__struct_fields__
    elif hasattr(cls, "__attrs_attrs__"):
        names = [field.name for field in cls.__attrs_attrs__]
    else:
        return None
    return {f".{name}": getattr(value, name, _MISSING) for name in names}


def check_key(codec: Codec, key: Any, data: bytes) -> None:
    """Raise unless `key` is the one spelling that is accepted among all equal keys, such as 1, 1.0 and True."""
    again = codec.encode(codec.decode(data))
    if again != data:
        raise _ambiguous(f"it is written as {brief(data)}, and an equal key as {brief(again)}", "the declared types")
    if _MAY_BE_AMBIGUOUS.search(data) is None:
        return

    _check_spelling(key, "$")
    for path, number, variant in _with_one_int(msgspec.json.decode(data), "$"):
        try:
            other = codec.decode(msgspec.json.encode(variant))
        except Exception:  # noqa: BLE001  (the field does not accept an int)
            interrupts.reraise()
            continue
        if not any(_differences(key, other, "$")) and codec.encode(other) != data:
            raise _ambiguous(
                f"`{path}` is {number!r}, which equals {int(number)}", "an int, or declare the field's type"
            )


def _ambiguous(problem: str, fix: str) -> ValueError:
    return ValueError(f"equal keys must have equal bytes, but {problem}. Use {fix}.")


def _check_spelling(value: Any, path: str) -> None:
    """Raise if a key contains a time that is not in UTC, or a `Decimal` that is not in its one accepted form."""
    if isinstance(value, datetime | time) and value.utcoffset():
        raise _ambiguous(f"`{path}` equals the same time in other time zones", "UTC")
    if isinstance(value, Decimal) and value.is_finite():
        sign, digits, exponent = value.as_tuple()
        has_trailing_zero = exponent != 0 and digits[-1] == 0
        is_negative_zero = sign == 1 and not value
        if int(exponent) > 0 or has_trailing_zero or is_negative_zero:
            raise _ambiguous(f"`{path}` is {value!r}", "its shortest form without an exponent, such as 1.5 or 100")

    container = list(value) if isinstance(value, set | frozenset) else value
    for step, part in (parts_of(container) or {}).items():
        _check_spelling(part, path + step)
    if isinstance(value, dict):
        for name in value:
            _check_spelling(name, path)


def _with_one_int(value: Any, path: str) -> Iterator[tuple[str, Any, Any]]:
    """For each bool and each whole float in parsed JSON, yield its path, itself, and a copy with an int instead."""
    if isinstance(value, bool) or (isinstance(value, float) and value.is_integer()):
        yield path, value, int(value)
    elif isinstance(value, dict | list):
        steps = value if isinstance(value, dict) else range(len(value))
        for step in steps:
            for number_path, number, variant in _with_one_int(value[step], f"{path}[{step!r}]"):
                copy = value.copy()
                copy[step] = variant
                yield number_path, number, copy
