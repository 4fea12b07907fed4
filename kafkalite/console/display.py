"""Renders keys and values as text, by the type that the user chose, the topic's format, or detection.

Nothing here is markup: the page inserts every string as text. JSON is never parsed and written again, which would
change numbers such as 1.10 and drop repeated names.
"""

import codecs
import contextlib
import json
import re
import sys
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import accumulate
from typing import Any, Final, Literal

import msgspec

import kafkalite
from kafkalite.errors import DeserializationError

CONTROL: Final = frozenset(map(chr, range(32))) - frozenset("\t\n\r")
LONG_BYTES: Final = 8
"""The size of an integer from Kafka's LongSerializer."""
MAX_DECODED_BYTES: Final = 4 << 20
"""Larger values are neither pretty-printed nor decoded from MessagePack."""
MAX_VALIDATED_BYTES: Final = 1 << 16
"""Larger values are not validated when the user chooses JSON."""
MAX_CHARACTER_BYTES: Final = 4
"""The maximum size of a character in UTF-8."""
MAX_PREVIEW_CHARACTERS: Final = 300
"""The limit for a key, a value or a field in a list."""
MAX_FIELD_DEPTH: Final = 4
MAX_INDENTED_BYTES: Final = 32 << 20

Kind = Literal["auto", "text", "json", "int", "msgpack", "hex"]
FORMAT_KINDS: Final = {
    "bytes": "auto",
    "str": "text",
    "uuid": "text",
    "int": "int",
    "json": "json",
    "msgpack": "msgpack",
}
"""How each format that a topic can record is displayed."""

_ESCAPES: Final = re.compile(r"\\[\\/]|(?:\\u[0-9a-fA-F]{4})+")
_DECODING_ERRORS: Final = (DeserializationError, msgspec.DecodeError, TypeError, ValueError, RecursionError)
_BRACKET_STEPS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_NOT_BRACKETS: Final = bytes(set(range(256)) - set(b"[{]}"))
_decode_object: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def render(data: bytes | None, kind: str, max_characters: int, *, pretty: bool = False) -> dict[str, Any]:
    """Return the text of a key or value, its type, whether it was truncated, and any decoding error.

    `kind` is auto, text, json, int, msgpack or hex. `pretty` indents JSON.
    """
    if data is None:
        return {"text": None, "type": "null", "truncated": False, "error": ""}

    plain = _text_prefix(data, max_characters)
    message = ""
    actual = _detect_type(data, plain) if kind == "auto" else kind
    try:
        text = _decoded(data, plain, actual, pretty=pretty and len(data) <= MAX_DECODED_BYTES)
        if kind == "json" and len(data) <= MAX_VALIDATED_BYTES:
            msgspec.json.decode(data, type=msgspec.Raw)
    except _DECODING_ERRORS as error:
        message = "" if kind == "auto" else f"not {actual}: {error}"
        actual = "hex" if plain is None else "text"
        text = plain or ""
    if actual == "hex":
        text = data[:max_characters].hex(" ")

    # Text comes from a prefix of the data, so it may lack the end even if it is within the limit.
    is_from_prefix = actual in ("text", "json") and len(data) > max_characters * MAX_CHARACTER_BYTES
    is_truncated = len(text) > max_characters or is_from_prefix
    return {"text": text[:max_characters], "type": actual, "truncated": is_truncated, "error": message}


def _text_prefix(data: bytes, max_characters: int) -> str | None:
    """Decode the start of the data, or return None if it is not printable UTF-8."""
    part = data[: max_characters * MAX_CHARACTER_BYTES]
    try:
        text = codecs.getincrementaldecoder("utf-8")().decode(part, final=len(part) == len(data))
    except UnicodeDecodeError:
        return None
    if CONTROL.isdisjoint(text):
        return text
    return None


def _detect_type(data: bytes, plain: str | None) -> str:
    """Guess how to display data. `plain` is its start as text, or None if it is not printable."""
    if plain is not None:
        if plain.lstrip()[:1] in ("{", "["):
            return "json"
        return "text"
    if len(data) == LONG_BYTES:
        return "int"
    try:
        text = _from_msgpack(data)
    except _DECODING_ERRORS:
        return "hex"
    # Many short byte strings are a valid scalar in MessagePack, so only a map or an array counts.
    return "msgpack" if text[0] in "{[" else "hex"


def _decoded(data: bytes, plain: str | None, kind: str, *, pretty: bool) -> str:
    """Return the text of a value of this type. Raises if it has another type."""
    if kind == "int":
        if len(data) != LONG_BYTES:
            raise ValueError(f"it has {len(data)} bytes instead of {LONG_BYTES}")
        return str(int.from_bytes(data, "big", signed=True))
    if kind == "msgpack":
        text = _from_msgpack(data)
        if pretty:
            with contextlib.suppress(msgspec.DecodeError):  # NaN is not JSON
                text = _indented(text.encode())
        return text
    if kind == "json" and pretty:
        return _unescaped(_indented(data))

    if plain is None:
        if kind != "hex":
            raise ValueError("it is not UTF-8 text")
        return ""
    if kind == "json":
        return _unescaped(plain)
    return plain


@lru_cache(maxsize=2)  # a record is detected, searched and rendered in turn
def _from_msgpack(data: bytes) -> str:
    if len(data) > MAX_DECODED_BYTES:
        raise ValueError(f"it has {len(data)} bytes, which is too large to decode here")
    return json.dumps(kafkalite.MSGPACK.deserialize(data), ensure_ascii=False, default=str)


def _indented(data: bytes) -> str:
    """Indent JSON, unless it is so deep and so long that the spaces would need too much memory."""
    # As signed bytes, each opening bracket becomes 1 and each closing one -1. Their running sum is the depth.
    steps = memoryview(data.translate(_BRACKET_STEPS, _NOT_BRACKETS)).cast("b")
    depth = max(accumulate(steps), default=0)
    indent = 2 if depth * len(data) <= MAX_INDENTED_BYTES else 0
    return msgspec.json.format(data, indent=indent).decode()


def _unescaped(text: str) -> str:
    """Replace JSON's escapes of slashes and of printable non-ASCII characters by those characters."""

    def replace(escapes: re.Match[str]) -> str:
        characters: str = json.loads(f'"{escapes[0]}"')
        if characters == "/" or (characters.isprintable() and min(characters) > "\x7f"):
            return characters
        return escapes[0]

    if "\\" in text:
        return _ESCAPES.sub(replace, text)
    return text


def full_text(data: bytes | None, kind: str, *, pretty: bool = False) -> dict[str, Any]:
    """Render a key or value without truncating it."""
    return render(data, kind, sys.maxsize // MAX_CHARACTER_BYTES, pretty=pretty)


def searchable_text(data: bytes | None, kind: str) -> str:
    """Return the text that a search looks at: what is displayed, or for unknown binary data the text within it."""
    if not data:
        return ""

    may_be_binary = kind == "auto" and (len(data) == LONG_BYTES or not data[:1].isascii())
    if may_be_binary or kind in ("int", "msgpack", "hex"):
        shown = full_text(data, kind)
        if shown["type"] != "hex" or kind == "hex":
            return str(shown["text"])

    text = data.decode(errors="replace")
    if kind != "text" and text[0] in "{[":
        return _unescaped(text)
    return text


def field_paths(data: bytes | None, depth: int = MAX_FIELD_DEPTH) -> Iterator[str]:
    """Yield the names of the fields of a JSON or MessagePack object. Those of nested objects are joined by dots."""
    for name, value in _fields(data).items():
        if 0 < len(name) <= MAX_PREVIEW_CHARACTERS:
            yield name
            if depth > 1:
                yield from (f"{name}.{path}" for path in field_paths(bytes(value), depth - 1))


def field_texts(data: bytes | None, paths: Sequence[str]) -> list[dict[str, Any] | None]:
    """Render these fields of a value as JSON. A missing field is None."""
    fields = _fields(data) if paths else {}
    values = (_field(fields, path) for path in paths)
    return [None if value is None else render(value, "json", MAX_PREVIEW_CHARACTERS) for value in values]


def _field(fields: dict[str, msgspec.Raw], path: str) -> bytes | None:
    """Look up a path. A name may itself contain dots."""
    if path in fields:
        return bytes(fields[path])
    for name, value in fields.items():
        prefix = f"{name}."
        if path.startswith(prefix):
            nested = _field(_fields(bytes(value)), path.removeprefix(prefix))
            if nested:
                return nested
    return None


def _fields(data: bytes | None) -> dict[str, msgspec.Raw]:
    """Return the members of a JSON or MessagePack object, each as JSON. Other or very large data has none."""
    if not data or len(data) > MAX_DECODED_BYTES:
        return {}
    try:
        # The first byte of a MessagePack map is never ASCII.
        if data[:1].isascii():
            return _decode_object(data)
        return _decode_object(full_text(data, "msgpack")["text"])
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return {}
