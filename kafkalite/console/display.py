"""Renders keys and values as text, by the type that the user chose or by detection.

Nothing here is markup: the page inserts every string as text.
"""

import codecs
import json
from typing import Any, Final

import kafkalite

CONTROL: Final = frozenset(map(chr, range(32))) - frozenset("\t\n\r")
LONG_BYTES: Final = 8
"""The size of an integer from Kafka's LongSerializer."""
MAX_DECODED_BYTES: Final = 1 << 20
"""Larger values are neither pretty-printed nor decoded from MessagePack."""
MAX_VALIDATED_BYTES: Final = 1 << 16
"""Larger values are not validated when the user chooses JSON."""
MAX_CHARACTER_BYTES: Final = 4
"""The maximum size of a character in UTF-8."""


def render(data: bytes | None, kind: str, max_characters: int, *, pretty: bool = False) -> dict[str, Any]:
    """Return the text of a key or value, its type, whether it was truncated, and any decoding error.

    `kind` is auto, text, json, int, msgpack or hex. `pretty` indents JSON.
    """
    if data is None:
        return {"text": None, "type": "null", "truncated": False, "error": ""}
    plain, message = _text_prefix(data, max_characters), ""
    actual = _detect_type(data, plain) if kind == "auto" else kind
    try:
        text = _decoded(data, plain, actual, pretty=pretty and len(data) <= MAX_DECODED_BYTES)
        if kind == "json" and len(data) <= MAX_VALIDATED_BYTES:
            json.loads(data)
    except (kafkalite.DeserializationError, TypeError, ValueError, RecursionError) as error:
        message = "" if kind == "auto" else f"not {actual}: {error}"
        actual = "hex" if plain is None else "text"
        text = plain or ""
    if actual == "hex":
        text = data[:max_characters].hex(" ")
    is_truncated = len(text) > max_characters or (
        actual in ("text", "json") and len(data) > max_characters * MAX_CHARACTER_BYTES
    )
    return {"text": text[:max_characters], "type": actual, "truncated": is_truncated, "error": message}


def _text_prefix(data: bytes, max_characters: int) -> str | None:
    """Decode the start of the data, or return None if it is not printable UTF-8."""
    part = data[: max_characters * MAX_CHARACTER_BYTES]
    try:
        text = codecs.getincrementaldecoder("utf-8")().decode(part, final=len(part) == len(data))
    except UnicodeDecodeError:
        return None
    return text if CONTROL.isdisjoint(text) else None


def _detect_type(data: bytes, plain: str | None) -> str:
    if plain is not None:
        return "json" if plain.lstrip()[:1] in ("{", "[") else "text"
    if len(data) == LONG_BYTES:
        return "int"
    try:
        is_msgpack = len(data) <= MAX_DECODED_BYTES and isinstance(kafkalite.MSGPACK.deserialize(data), dict | list)
    except kafkalite.DeserializationError:
        is_msgpack = False
    return "msgpack" if is_msgpack else "hex"


def _decoded(data: bytes, plain: str | None, kind: str, *, pretty: bool) -> str:
    """Return the text of a value of this type. Raises if it has another type."""
    if kind == "int":
        if len(data) != LONG_BYTES:
            raise ValueError(f"it has {len(data)} bytes instead of {LONG_BYTES}")
        return str(int.from_bytes(data, "big", signed=True))
    if kind == "msgpack":
        if len(data) > MAX_DECODED_BYTES:
            raise ValueError(f"it has {len(data)} bytes, which is too large to decode here")
        value = kafkalite.MSGPACK.deserialize(data)
        return json.dumps(value, ensure_ascii=False, default=str, indent=2 if pretty else None)
    if kind == "json" and pretty:
        return json.dumps(json.loads(data), ensure_ascii=False, indent=2)
    if plain is None and kind != "hex":
        raise ValueError("it is not UTF-8 text")
    return plain or ""
