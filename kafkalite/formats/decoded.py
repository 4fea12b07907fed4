"""Decoded values that Python or JSON cannot represent, and how they are written as JSON."""

import json
import math
from collections.abc import Callable
from typing import Any, Final

import msgspec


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
        return encode(_finite(value)) if b"null" in text else text  # msgspec writes them as null

    return encode_finite


def _finite(value: Any) -> Any:
    if type(value) is dict:
        return dict(zip(value, map(_finite, value.values()), strict=True))
    if type(value) is list:
        return list(map(_finite, value))
    if type(value) is OutOfRange:
        return _finite(value.stored)
    return json.dumps(value) if type(value) is float and not math.isfinite(value) else value


to_json: Final = json_encoder(lambda value: value.stored if type(value) is OutOfRange else str(value))
"""Encodes a whole key or value. A part that is out of range appears as it is stored."""
