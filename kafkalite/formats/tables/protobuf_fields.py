"""The column types of Protobuf messages. This module needs the extras `sql` and `registry`."""

from collections.abc import Mapping
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor

from kafkalite.formats.protobuf.values import DECIMAL, DYNAMIC, TIMESTAMP, WRAPPERS
from kafkalite.formats.tables import kinds
from kafkalite.formats.tables.declared import parse_type
from kafkalite.formats.tables.kinds import Kind

_SCALARS: Final[Mapping[int, Kind]] = {
    getattr(FieldDescriptor, f"TYPE_{name.upper()}"): kind
    for names, kind in (
        ("int32 sint32 sfixed32 uint32 fixed32", kinds.SMALL_INTEGER),
        ("int64 sint64 sfixed64", kinds.BIGINT),
        ("uint64 fixed64", parse_type("UBIGINT")),
        ("float double", kinds.DOUBLE),
        ("bool", kinds.BOOLEAN),
        ("string enum", kinds.TEXT),
        ("bytes", kinds.BLOB),
    )
    for name in names.split()
}
_SPECIAL: Final[Mapping[str, Kind]] = {
    TIMESTAMP: kinds.TIMESTAMPTZ,
    DECIMAL: kinds.decimal(kinds.MAX_DIGITS, 0),  # each value has its own scale, which widens the column
    **dict.fromkeys(DYNAMIC, kinds.ANY_JSON),
}


def of_message(message: Any) -> Kind:
    """Return the type of a message as a whole, given its `Descriptor`."""
    if message.full_name in WRAPPERS and "value" in message.fields_by_name:
        return _SCALARS.get(message.fields_by_name["value"].type, kinds.UNKNOWN)
    return _SPECIAL.get(message.full_name) or _nested(message)


def of_fields(message: Any) -> dict[str, Kind]:
    """Return the type of each field of a message, or nothing if it is decoded to a single value."""
    if message.full_name in WRAPPERS or message.full_name in _SPECIAL:
        return {}
    return {field.name: _of_field(field) for field in message.fields}


def _of_field(field: Any) -> Kind:
    if field.message_type is None:
        return kinds.NESTED if field.is_repeated else _SCALARS[field.type]
    if field.is_repeated:
        return _nested(field.message_type)
    return of_message(field.message_type)


def _nested(message: Any) -> Kind:
    """Return the JSON type of a message, which depends on whether it contains a decimal at any depth."""
    pending = [message]
    seen = {message}
    for descriptor in pending:  # the list grows while the loop runs
        if descriptor.full_name == DECIMAL:
            return kinds.NESTED_DECIMALS
        types = {field.message_type for field in descriptor.fields} - seen - {None}
        seen |= types
        pending += types
    return kinds.NESTED
