"""Turns the bytes of keys and values into Python values, of the classes that `kinds` expects."""

from collections.abc import Callable, Sequence
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Final, Literal, NamedTuple
from uuid import UUID

import msgspec
from msgspec import Raw

from kafkalite.errors import DeserializationError, UnsupportedError
from kafkalite.formats.serde import BatchSerde
from kafkalite.formats.serde.codecs import json_fields
from kafkalite.formats.serde.hints import class_of, members, needs_pydantic
from kafkalite.formats.serde.plain import BytesSerde, IntSerde, StrSerde, UuidSerde
from kafkalite.formats.serde.spec import OptionalSerde
from kafkalite.formats.serde.typed import TypedSerde
from kafkalite.formats.tables.registered import HEADER_SIZE, Schema, Schemas, UnreadableError, is_registered
from kafkalite.runtime import interrupts

Format = Literal["bytes", "str", "int", "json", "msgpack", "custom"]

MALFORMED: Final = (msgspec.MsgspecError, ValueError, RecursionError)
"""What msgspec raises for data that it cannot decode."""

_NATIVE: Final = (bytes, datetime, date, time, Decimal, UUID)
_decode: Final = msgspec.json.Decoder(float_hook=Raw).decode
_decode_members: Final = msgspec.json.Decoder(dict[str, Raw]).decode


class Undecodable(NamedTuple):
    """Stands for a key, a value or a field that cannot be decoded."""

    message: str
    is_unreadable: bool = False
    """Whether the data may be valid: see `UnreadableError`."""


class Loader:
    """Decodes the keys or the values of a topic."""

    def __init__(self, serde: BatchSerde[Any], schemas: Schemas, key_of: str | None = None) -> None:
        """`key_of` is the topic's name if the data are keys. Keys without a serde or a schema stay bytes."""
        if isinstance(serde, OptionalSerde):
            serde = serde.inner
        self._serde = serde
        self._schemas = schemas
        self._key_of = key_of
        self.tp: Any = declared_type(serde)
        plain: dict[type, Format] = {BytesSerde: "bytes", StrSerde: "str", UuidSerde: "str", IntSerde: "int"}
        self.format: Format = serde.format if isinstance(serde, TypedSerde) else plain.get(type(serde), "custom")
        self.upcast: Callable[[bytes], bytes] | None = None
        """Converts stored JSON to the JSON that the columns describe, if the two can differ."""
        if isinstance(serde, TypedSerde) and serde.upcast is not None:
            self.upcast = serde.upcast_json

    def load(
        self, items: Sequence[bytes | None], on_schema: Callable[[Schema, int], None] = lambda *_: None
    ) -> list[Any]:
        """Decode each item. Calls `on_schema(schema, index)` for those that have a registered schema."""
        self._schemas.expire()
        loaded: list[Any] = []
        for index, data in enumerate(items):
            if data is None:
                loaded.append(None)
            elif not self.has_schema(data):
                loaded.append(_guarded(self._plain, data))
            else:
                try:
                    schema = self._schemas.schema_of(data)
                except DeserializationError as error:
                    loaded.append(Undecodable(str(error), isinstance(error, UnreadableError)))
                else:
                    on_schema(schema, index)
                    loaded.append(_guarded(schema.read or _from_json, data[HEADER_SIZE:]))
        return loaded

    def has_schema(self, data: bytes | None) -> bool:
        """Return whether an item is in the registry's wire format."""
        if data is None or self.format != "bytes" or not is_registered(data):
            return False
        return self._key_of is None or self._schemas.is_key(self._key_of, data)

    def _plain(self, data: bytes) -> Any:
        if self.format == "bytes" and self._key_of is not None:
            return data
        if self.upcast is not None:
            data = self.upcast(data)
        if self.format in ("bytes", "json"):
            return _from_json(data)
        value = self._serde.deserialize(data)
        return _lists(msgspec.to_builtins(value, builtin_types=_NATIVE, enc_hook=str, str_keys=True))


def declared_type(serde: BatchSerde[Any]) -> Any:
    """Return the type that determines the columns, or `Any` if the data determine them."""
    if isinstance(serde, IntSerde):
        return int
    if not isinstance(serde, TypedSerde | UuidSerde):
        return Any
    has_no_fields = needs_pydantic(serde.tp) and None in map(json_fields, members(serde.tp))
    return Any if has_no_fields or class_of(serde.tp) is dict else serde.tp


def _lists(value: Any) -> Any:
    """Replace tuples with lists."""
    if isinstance(value, dict):
        return {name: _lists(part) for name, part in value.items()}
    return list(map(_lists, value)) if isinstance(value, list | tuple) else value


def _guarded(decode: Callable[[Any], Any], data: bytes | Raw) -> Any:
    """Decode data, and return an `Undecodable` in place of an error."""
    try:
        return decode(data)
    except UnsupportedError:  # an extra is missing
        raise
    except Exception as error:  # noqa: BLE001  (a user's serde may raise anything)
        interrupts.reraise()
        return Undecodable(str(error) or type(error).__name__)


def _from_json(data: bytes) -> Any:
    """Decode JSON. A field that cannot be decoded, such as invalid UTF-8, does not affect the others."""
    try:
        return _decode(data)
    except MALFORMED as error:
        try:
            return {name: _guarded(_decode, part) for name, part in _decode_members(data).items()}
        except MALFORMED:
            raise DeserializationError(str(error)) from error
