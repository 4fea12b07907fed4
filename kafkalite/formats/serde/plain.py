"""The serdes that need no library: bytes, str, int, UUID.

    bytes   the bytes themselves; the default serde also carries null
    str     UTF-8, like Kafka's StringSerializer
    int     8 bytes, big-endian, signed, like Kafka's LongSerializer: -2**63 to 2**63 - 1
    UUID    36 characters in lowercase, like Kafka's UUIDSerializer

There is no serde for the 4 bytes of Kafka's IntegerSerializer: Python has one type of int, and ids and amounts exceed
2**31. A bool is rejected, because it would be read back as an int.

The batch functions pass a C function to `map`. If that fails, they convert the values one at a time, which raises the
error with its reason. `set(map(type, values))` is the cheapest check of all types in a batch.
"""

import struct
from collections.abc import Sequence
from itertools import chain
from types import NoneType
from typing import TYPE_CHECKING

from kafkalite.formats.serde.base import Immutable, failed_read, failed_write, wrong_type
from kafkalite.runtime.scalars import plain

if TYPE_CHECKING:
    from uuid import UUID


_LONG = struct.Struct(">q")
_BYTES = frozenset((bytes,))
_BYTES_OR_NULL = frozenset((bytes, NoneType))
_INT = frozenset((int,))
_encode_text = str.encode
"""Accepts only text, and ignores a subclass's own `encode`."""


class BytesSerde[B: (bytes, bytes | None)](Immutable):
    """Bytes as they are; with `is_identity` null too, which is the default serde of keys and values."""

    __slots__ = ("is_identity",)

    def __init__(self, is_identity: bool) -> None:
        self.is_identity = is_identity

    def __repr__(self) -> str:
        return "Serde[bytes | None]" if self.is_identity else "Serde[bytes]"

    def serialize(self, value: B, /) -> B:
        """Return `value`; a bytearray or memoryview is copied. Raises `SerializationError` for other types."""
        if type(value) is bytes or (value is None and self.is_identity):
            return value
        if not isinstance(value, bytes | bytearray | memoryview):
            raise wrong_type(value, "bytes", _bytes_fix(value))
        try:
            return bytes(value)
        except ValueError as error:  # a released memoryview
            raise failed_write(value, "bytes", error) from error

    def deserialize(self, data: bytes | None, /) -> B:
        """Return `data`; raises `DeserializationError` for a null, unless nulls are allowed."""
        if data is None and not self.is_identity:
            raise failed_read(None, "bytes", "")
        return data  # type: ignore[return-value]  # B is `bytes | None` where null is carried

    def serialize_many(self, values: Sequence[B], /) -> list[bytes | None]:
        """Return the bytes of each value, in a new list."""
        if set(map(type, values)) <= (_BYTES_OR_NULL if self.is_identity else _BYTES):
            return list(values)
        return [self.serialize(value) for value in values]

    def deserialize_many(self, datas: Sequence[bytes | None], /) -> list[B]:
        """Return the elements, in a new list."""
        if not self.is_identity and NoneType in set(map(type, datas)):
            raise failed_read(None, "bytes", "")
        return list(datas)  # type: ignore[arg-type]  # B is `bytes | None` where null is carried


def _bytes_fix(value: object) -> str:
    if isinstance(value, str):
        declare = "Encode it, or declare the topic's type: key=str or value=str."
    else:
        declare = "Declare the topic's type (key= or value=): str, int, a dataclass, kafkalite.JSON, kafkalite.MSGPACK."
    return f"{declare} To send, pass the typed topic that store.topic() returns, not its name: a name takes only bytes."


class StrSerde(Immutable):
    """UTF-8."""

    __slots__ = ()
    is_identity = False

    def __repr__(self) -> str:
        return "Serde[str]"

    def serialize(self, value: str, /) -> bytes:
        """Encode; raises `SerializationError` for other types, and for a lone surrogate."""
        try:
            return _encode_text(value)
        except TypeError:
            raise wrong_type(value, "str") from None
        except UnicodeEncodeError as error:
            raise failed_write(value, "str", error) from error

    def deserialize(self, data: bytes | None, /) -> str:
        """Decode; raises `DeserializationError` for a null, and for bytes that are not UTF-8."""
        if data is None:
            raise failed_read(None, "str", "")
        try:
            return data.decode()
        except UnicodeDecodeError as error:
            raise failed_read(data, "str", error.reason) from error

    def serialize_many(self, values: Sequence[str], /) -> list[bytes | None]:
        """Encode each value."""
        try:
            return list(map(_encode_text, values))
        except TypeError, UnicodeEncodeError:
            return [self.serialize(value) for value in values]

    def deserialize_many(self, datas: Sequence[bytes | None], /) -> list[str]:
        """Decode each element."""
        try:
            return list(map(bytes.decode, datas))  # type: ignore[arg-type]  # a null raises TypeError
        except TypeError, UnicodeDecodeError:
            return [self.deserialize(data) for data in datas]


class IntSerde(Immutable):
    """8 bytes, big-endian, signed."""

    __slots__ = ()
    is_identity = False

    def __repr__(self) -> str:
        return "Serde[int]"

    def serialize(self, value: int, /) -> bytes:
        """Pack; raises `SerializationError` for other types, bool included, and for more than 64 bits."""
        value = plain(value)
        if not isinstance(value, int) or isinstance(value, bool):
            raise wrong_type(value, "int")
        try:
            return _LONG.pack(value)
        except struct.error as error:
            raise failed_write(
                value, "int", "the range is -2**63 to 2**63 - 1 (8 bytes). Send larger ones as str."
            ) from error

    def deserialize(self, data: bytes | None, /) -> int:
        """Unpack; raises `DeserializationError` for a null and for any length but 8 bytes."""
        if data is None:
            raise failed_read(None, "int", "")
        if len(data) != _LONG.size:
            raise failed_read(data, "int", f"it has {len(data)} bytes, an int has 8 (big-endian, signed)")
        return int.from_bytes(data, "big", signed=True)

    def serialize_many(self, values: Sequence[int], /) -> list[bytes | None]:
        """Pack each value."""
        if set(map(type, values)) <= _INT:  # struct would accept a bool
            try:
                return list(map(_LONG.pack, values))
            except struct.error:
                pass
        return [self.serialize(value) for value in values]

    def deserialize_many(self, datas: Sequence[bytes | None], /) -> list[int]:
        """Unpack each element."""
        try:
            return list(chain.from_iterable(map(_LONG.unpack, datas)))  # type: ignore[arg-type]  # null: TypeError
        except TypeError, struct.error:
            return [self.deserialize(data) for data in datas]


class UuidSerde(Immutable):
    """The text of a UUID. The class is an argument, because importing `uuid` would slow down importing kafkalite."""

    __slots__ = ("tp",)
    is_identity = False

    def __init__(self, tp: "type[UUID]") -> None:
        self.tp = tp

    def __repr__(self) -> str:
        return "Serde[UUID]"

    def serialize(self, value: "UUID", /) -> bytes:
        """Format; raises `SerializationError` for other types, str included."""
        if not isinstance(value, self.tp):
            raise wrong_type(value, "UUID")
        return self.tp.__str__(value).encode()

    def deserialize(self, data: bytes | None, /) -> "UUID":
        """Parse; raises `DeserializationError` for a null, and for other text."""
        if data is None:
            raise failed_read(None, "UUID", "")
        try:
            return self.tp(data.decode())
        except ValueError as error:
            raise failed_read(data, "UUID", error) from error

    def serialize_many(self, values: "Sequence[UUID]", /) -> list[bytes | None]:
        """Format each value."""
        return list(map(self.serialize, values))

    def deserialize_many(self, datas: Sequence[bytes | None], /) -> "list[UUID]":
        """Parse each element."""
        return list(map(self.deserialize, datas))
