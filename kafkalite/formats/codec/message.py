"""Kafka's messages as bytes: the one codec, for the wire and for the internal logs.

`fields` describes messages as tables. For each message and version a function is compiled when it is first used.
Numbers are big-endian. A version is fixed or flexible (KIP-482), which decides how lengths are written:

    type                        fixed                     flexible
    numbers, uuid               as they are               the same
    string                      length i16, null -1       varint of length + 1, null 0
    bytes, records, array       length i32, null -1       varint of length + 1, null 0
    struct                      its fields                its fields, then its tagged fields
    struct that may be null     i8 before it: -1 or 1     the same
    tagged fields               none                      varint count, then varint tag, varint size, field: each

A varint is unsigned, seven bits a byte, the lowest first. A reader that does not know a tagged field skips it by
its size: that is how Kafka extends messages.
"""

import struct
from collections.abc import Callable
from functools import cache
from typing import Final

from kafkalite.errors import ConfigError
from kafkalite.formats.codec.decoder import MAX_ITEMS, Decoder, compile_decoder
from kafkalite.formats.codec.encoder import Encoder, compile_encoder
from kafkalite.formats.codec.fields import Struct

Chunk = bytes | bytearray | memoryview

_encoder: Final[Callable[..., Encoder]] = cache(compile_encoder)
_decoder: Final[Callable[..., Decoder]] = cache(compile_decoder)


def encode(message: Struct, version: int, *, is_flexible: bool, table: type[Struct] | None = None) -> list[Chunk]:
    """Return a message as chunks: pieces of records as they were given, all else in `bytearray`s between them.

    With a `table`, a class that the message inherits from, the fields of that one are written. Raises `ConfigError`
    for a text that no message can hold; any other value outside its type is an `AssertionError`.
    """
    encoder = _encoder(table or type(message), version, is_flexible)
    chunks: list[Chunk] = [bytearray()]
    try:
        encoder(message, chunks)
    except UnicodeEncodeError as error:
        text = error.object[:80]
        raise ConfigError(f"the text {text!r} has half of a surrogate pair: pass valid Unicode") from error
    except (struct.error, AttributeError, TypeError) as error:
        raise AssertionError(f"{type(message).__name__} {version} cannot hold a value: {error}") from error
    return chunks


def decode[S: Struct](
    kind: type[S], raw: bytes | memoryview, at: int, version: int, *, is_flexible: bool
) -> tuple[S, int]:
    """Return the message that begins `at` this position, and the position after it; `ValueError` for other bytes."""
    message = object.__new__(kind)
    return message, fill_counting(message, (kind, version, is_flexible), raw, at, MAX_ITEMS)[0]


def fill(
    message: Struct, table: type[Struct], raw: bytes | memoryview, at: int, version: int, *, is_flexible: bool
) -> int:
    """Read the fields of one table into a message, and return the position after them; as `decode`."""
    return fill_counting(message, (table, version, is_flexible), raw, at, MAX_ITEMS)[0]


def fill_counting(
    message: Struct, form: tuple[type[Struct], int, bool], raw: bytes | memoryview, at: int, max_items: int
) -> tuple[int, int]:
    """Like `fill`, for at most `max_items` array items and tagged fields. Returns the end position and their number.

    `form` is the table, the version, and whether that version is flexible.
    """
    decoder = _decoder(*form)
    try:
        return decoder(message, raw, at, max_items)
    except (struct.error, IndexError) as error:
        raise ValueError(f"the {len(raw)} bytes end before the message does") from error
