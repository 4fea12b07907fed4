"""The column types that a Python type or a registered schema describes.

Lists, maps and nested records are JSON, which is called `NESTED` here. This module needs pyarrow (extra `sql`).

`UNKNOWN` is a type that nothing is known about yet, and `NESTED_DECIMALS` is JSON that may contain decimals.
"""

from collections.abc import Iterable, Iterator, Mapping
from functools import reduce
from typing import Any, Final, NamedTuple

from msgspec import inspect

from kafkalite.formats.serde import hints
from kafkalite.formats.serde.codecs import json_fields, tagged_union
from kafkalite.formats.tables import kinds
from kafkalite.formats.tables.kinds import MAX_DIGITS, NESTED, NESTED_DECIMALS, UNKNOWN, Kind, join
from kafkalite.formats.tables.registered import Schema

DECIMAL_SCALE: Final = 9
"""The starting scale for a Python `Decimal`, which declares none."""

_BY_CLASS: Final[Mapping[type, Kind]] = {int: kinds.SMALL_INTEGER, str: kinds.TEXT, bool: kinds.BOOLEAN}
_BY_TYPE: Final[Mapping[type, Kind]] = {
    inspect.AnyType: UNKNOWN,
    inspect.RawType: UNKNOWN,
    inspect.CustomType: UNKNOWN,
    inspect.NoneType: UNKNOWN,
    inspect.IntType: kinds.SMALL_INTEGER,
    inspect.FloatType: kinds.ANY_DOUBLE,
    inspect.BoolType: kinds.BOOLEAN,
    inspect.StrType: kinds.TEXT,
    inspect.TimeDeltaType: kinds.TEXT,
    inspect.BytesType: kinds.BLOB,
    inspect.ByteArrayType: kinds.BLOB,
    inspect.MemoryViewType: kinds.BLOB,
    inspect.DecimalType: kinds.decimal(MAX_DIGITS, DECIMAL_SCALE),
    inspect.UUIDType: kinds.UUID_TEXT,
    inspect.DateType: kinds.DATE,
    inspect.TimeType: kinds.TIME,
}
_AVRO: Final[Mapping[str, Kind]] = {
    "null": UNKNOWN,
    "boolean": kinds.BOOLEAN,
    **dict.fromkeys(("int", "long"), kinds.SMALL_INTEGER),
    **dict.fromkeys(("float", "double"), kinds.DOUBLE),
    **dict.fromkeys(("string", "enum"), kinds.TEXT),
    **dict.fromkeys(("bytes", "fixed"), kinds.BLOB),
    "string uuid": kinds.UUID_TEXT,
    "int date": kinds.DATE,
    **dict.fromkeys(("int time-millis", "long time-micros"), kinds.TIME),
    **dict.fromkeys(("long timestamp-millis", "long timestamp-micros"), kinds.TIMESTAMPTZ),
    **dict.fromkeys(("long local-timestamp-millis", "long local-timestamp-micros"), kinds.TIMESTAMP),
}
_JSON_SCHEMA: Final[Mapping[str, Kind]] = {
    "boolean": kinds.BOOLEAN,
    "integer": kinds.SMALL_INTEGER,
    "number": kinds.DOUBLE,
    "string": kinds.TEXT,
    "string date-time": kinds.TIMESTAMPTZ,
    "string date": kinds.DATE,
    "string uuid": kinds.UUID_TEXT,
    "string base64": kinds.BLOB,
    "object": NESTED,
    "array": NESTED,
}


class Description(NamedTuple):
    """What a type or a schema says about keys or values."""

    whole: Kind
    fields: dict[str, Kind]
    """For a union, the fields of all its members."""


def _described(whole: Kind, members: Iterable[tuple[str, Kind]]) -> Description:
    fields: dict[str, Kind] = {}
    for name, kind in members:
        fields[name] = join(fields.get(name, UNKNOWN), kind)
    return Description(whole, fields)


def _joined(parts: Iterable[Kind]) -> Kind:
    return reduce(join, parts, UNKNOWN)


# Python types


def of_type(tp: Any) -> Description:
    """Describe the type of a serde."""
    if tagged_union(tp) is not None or hints.needs_pydantic(tp):
        return _described(NESTED, _class_fields(tp))
    info = inspect.type_info(hints.expand(tp))
    return _described(_type_kind(info), _type_fields(info))


def _class_fields(tp: Any) -> Iterator[tuple[str, Kind]]:
    """Yield the fields of a Pydantic model, or of a union that msgspec cannot describe."""
    union = tagged_union(tp)
    if union is not None and not all(member.is_declared for member in union.members):
        yield union.field, kinds.TEXT
    for part in hints.members(tp):
        for name, info in (json_fields(part) or {}).items():
            kind = _type_kind(info)
            if kind is kinds.BLOB and hints.needs_pydantic(part):
                kind = kinds.TEXT  # Pydantic writes bytes as UTF-8
            yield name, kind


def _type_fields(info: inspect.Type) -> Iterator[tuple[str, Kind]]:
    """Yield the JSON name and the column type of each field, given msgspec's description of a class or a union."""
    if isinstance(info, inspect.Metadata):
        yield from _type_fields(info.type)
    elif isinstance(info, inspect.UnionType):
        for part in info.types:
            yield from _type_fields(part)
    elif isinstance(info, inspect.StructType) and info.array_like:
        return
    elif isinstance(info, inspect.StructType | inspect.DataclassType | inspect.TypedDictType):
        if isinstance(info, inspect.StructType) and info.tag_field is not None:
            yield info.tag_field, _BY_CLASS[type(info.tag)]
        yield from ((field.encode_name, _type_kind(field.type)) for field in info.fields)


def _type_kind(info: inspect.Type) -> Kind:
    """Return the column type for msgspec's description of a type."""
    match info:
        case inspect.Metadata():
            return _type_kind(info.type)
        case inspect.UnionType():
            return _joined(map(_type_kind, info.types))
        case inspect.EnumType():
            return _joined(_BY_CLASS.get(type(member.value), UNKNOWN) for member in info.cls)
        case inspect.LiteralType():
            return _joined(_BY_CLASS.get(type(value), UNKNOWN) for value in info.values)
        case inspect.DateTimeType():
            return kinds.TIMESTAMP if info.tz is False else kinds.TIMESTAMPTZ

    if type(info) in _BY_TYPE:
        return _BY_TYPE[type(info)]
    return NESTED_DECIMALS if _type_has_decimal(info, set()) else NESTED


def _type_has_decimal(info: Any, seen: set[int]) -> bool:
    if id(info) in seen:  # a recursive type
        return False
    seen.add(id(info))
    parts = info if isinstance(info, tuple) else ()
    if isinstance(info, inspect.Type | inspect.Field):
        parts = tuple(getattr(info, name) for name in info.__struct_fields__)
    return isinstance(info, inspect.DecimalType) or any(_type_has_decimal(part, seen) for part in parts)


# Registered schemas


def of_schema(schema: Schema) -> Description:
    """Describe a registered schema."""
    if schema.format == "PROTOBUF":
        from kafkalite.formats.tables import protobuf_fields  # noqa: PLC0415  (it needs the extra `registry`)

        return Description(protobuf_fields.of_message(schema.root), protobuf_fields.of_fields(schema.root))

    if schema.format == "AVRO":
        records = (part for part in _avro_branches(schema.root, schema.names) if part["type"] == "record")
        members = (
            (field["name"], _avro_kind(field["type"], schema.names)) for part in records for field in part["fields"]
        )
        return _described(_avro_kind(schema.root, schema.names), members)

    members = (
        (name, _json_kind(member, document, schema.names))
        for part, document in _json_branches(schema.root, schema.root, schema.names, set())
        for name, member in part.get("properties", {}).items()
    )
    return _described(_json_kind(schema.root, schema.root, schema.names), members)


def _avro_branches(schema: Any, names: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the branches of a union, or the schema itself, with names resolved."""
    if isinstance(schema, list):
        return [branch for part in schema for branch in _avro_branches(part, names)]
    return [names.get(schema, {"type": schema}) if isinstance(schema, str) else schema]


def _avro_kind(schema: Any, names: Mapping[str, Any]) -> Kind:
    """Return the column type that holds all branches of an Avro type. `names` are the schema's named types."""

    def kind(part: dict[str, Any]) -> Kind:
        if part.get("logicalType") == "decimal":
            if part["precision"] > MAX_DIGITS:
                return kinds.MIXED_NUMBERS
            return kinds.decimal(part["precision"], part.get("scale", 0))
        scalar = _AVRO.get(f"{part['type']} {part.get('logicalType')}") or _AVRO.get(part["type"])
        if scalar is not None:
            return scalar
        return NESTED_DECIMALS if _avro_has_decimal(part, names, set()) else NESTED

    return _joined(map(kind, _avro_branches(schema, names)))


def _avro_has_decimal(schema: Any, names: Mapping[str, Any], seen: set[int]) -> bool:
    """Return whether a type contains a decimal at any depth. `seen` has the `id()` of the visited types."""
    for part in _avro_branches(schema, names):
        if part.get("logicalType") == "decimal":
            return True
        if "name" not in part or id(part) not in seen:  # only a named type can be recursive
            seen.add(id(part))
            inner = [field["type"] for field in part.get("fields", ())]
            inner += [part[attribute] for attribute in ("items", "values") if attribute in part]
            if _avro_has_decimal(inner, names, seen):
                return True
    return False


def _json_branches(
    schema: Any, document: Any, documents: Mapping[str, Any], seen: set[int]
) -> Iterator[tuple[dict[str, Any], Any]]:
    """Yield a schema and those that it combines or refers to, each with the document that contains it."""
    if not isinstance(schema, dict) or id(schema) in seen:
        return
    seen.add(id(schema))
    yield schema, document
    for keyword in ("oneOf", "anyOf", "allOf"):
        for part in schema.get(keyword, ()):
            yield from _json_branches(part, document, documents, seen)
    if "$ref" in schema:
        name, _, pointer = schema["$ref"].partition("#")
        if name:
            document = documents.get(name)
        target = document
        for step in pointer.split("/")[1:]:
            target = target.get(step) if isinstance(target, dict) else None
        yield from _json_branches(target, document, documents, seen)


def _json_kind(schema: Any, document: Any, documents: Mapping[str, Any]) -> Kind:
    """Return the type that a schema names. If it names none, the values decide."""
    named_kinds: list[Kind] = []
    for part, _ in _json_branches(schema, document, documents, set()):
        types = part.get("type", [])
        detail = part.get("format") or part.get("contentEncoding")
        names = [types] if isinstance(types, str) else types
        named_kinds += [_JSON_SCHEMA.get(f"{name} {detail}") or _JSON_SCHEMA.get(name, UNKNOWN) for name in names]
    return _joined(named_kinds)
