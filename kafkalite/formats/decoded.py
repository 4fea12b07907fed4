"""Untrusted values: limits on their size, malformed entries, and values that Python or JSON cannot represent."""

import json
import math
from collections.abc import Callable
from typing import Annotated, Any, Final

import msgspec

from kafkalite.errors import DeserializationError
from kafkalite.runtime.log import rarely

MAX_VALUES: Final = 1024
MAX_VALUES_PER_BYTE: Final = 16
"""Data may have `MAX_VALUES` items and fields in total, plus this many for each of its bytes."""
MAX_LARGE_VALUES: Final = 1 << 18
MAX_LARGE_VALUES_PER_BYTE: Final = 2
"""A second limit of the same form, which is the lower one for large data."""
MAX_NAME_CHARACTERS: Final = 1 << 22
"""The namespaces of all types in a schema together. A parser copies a namespace into each name that it applies to."""
CHARACTERS_PER_VALUE: Final = 64
"""Names come from the schema, so the data can repeat them at no cost. This many count as one value."""


class ValueBudget:
    """The values that data of some size may still decode to."""

    __slots__ = ("_left", "_limit")

    def __init__(self, size: int) -> None:
        self._limit = min(MAX_VALUES + MAX_VALUES_PER_BYTE * size, MAX_LARGE_VALUES + MAX_LARGE_VALUES_PER_BYTE * size)
        self._left = self._limit

    def spend(self, values: int) -> None:
        """Count values. Raises `DeserializationError` if there are too many."""
        self._left -= values
        if self._left < 0:
            raise DeserializationError(f"it has more than {self._limit} values, the limit for its size")


_Number = Annotated[int, msgspec.Meta(ge=0, lt=2**31)]


class _Reference(msgspec.Struct):
    name: str
    subject: str
    version: int


class Registered(msgspec.Struct):
    """What all readers of the topic `_schemas` rely on in the value of a schema."""

    subject: str
    version: _Number
    id: _Number
    schema: str
    kind: str | None = msgspec.field(default=None, name="schemaType")
    descriptor: str | None = None
    references: list[_Reference] | None = None

    @classmethod
    def check(cls, value: object) -> None:
        """Raise `ValueError` unless decoded JSON has these fields."""
        try:
            msgspec.convert(value, cls)
        except msgspec.ValidationError as error:
            raise ValueError(str(error)) from None


def entry[T](topic: str, key: bytes | None, value: bytes | None, kind: type[T]) -> T | None:
    """Decode the JSON of a record in one of kafkalite's own topics. A malformed one is logged, and is None."""
    try:
        return None if value is None else msgspec.json.decode(value, type=kind)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        rarely.warning(
            "the record with key %.200r in topic %r is malformed, and is ignored: %.200s", key, topic, str(error)
        )
        return None


class OutOfRangeError(Exception):
    """A value is or contains an `OutOfRange`."""


class OutOfRange:
    """Stands for a value that its logical type cannot represent in Python, such as a time after the year 9999."""

    def __init__(self, stored: Any, type_name: str) -> None:
        self.stored = stored
        self.type_name = type_name

    def __repr__(self) -> str:
        return repr(self.stored)


def text_or_raise(value: Any) -> str:
    """Convert a value that msgspec does not know to text. Raises `OutOfRangeError`."""
    if type(value) is OutOfRange:
        raise OutOfRangeError(f"{value!r:.60} is out of range for {value.type_name}")
    return str(value)


def json_encoder(convert_unknown: Callable[[Any], Any]) -> Callable[[Any], bytes]:
    """Return a function that encodes JSON, with the strings "NaN", "Infinity" and "-Infinity" for those numbers."""
    encode = msgspec.json.Encoder(enc_hook=convert_unknown).encode

    def encode_finite(value: Any) -> bytes:
        text = encode(value)
        if b"null" in text:  # msgspec writes NaN and the infinities as null
            return encode(_finite(value))
        return text

    return encode_finite


def _finite(value: Any) -> Any:
    """Copy a value, with each NaN and infinity replaced by its name as a string."""
    if type(value) is dict:
        return dict(zip(value, map(_finite, value.values()), strict=True))
    if type(value) is list:
        return list(map(_finite, value))
    if type(value) is OutOfRange:
        return _finite(value.stored)
    if type(value) is float and not math.isfinite(value):
        return json.dumps(value)
    return value


to_json: Final = json_encoder(lambda value: value.stored if type(value) is OutOfRange else str(value))
"""Encodes a whole key or value. A part that is out of range appears as it is stored."""
