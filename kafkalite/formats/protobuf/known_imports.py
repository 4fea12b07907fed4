"""The files that a schema may import without a reference: Google's well-known and common types, and Confluent's."""

from collections.abc import Mapping
from functools import cache
from importlib import import_module
from typing import Any, Final

from google.protobuf.descriptor_pb2 import FileDescriptorProto

_GOOGLE: Final = {
    "protobuf": "any api descriptor duration empty field_mask source_context struct timestamp type wrappers",
    "type": "calendar_period color date datetime dayofweek decimal expr fraction interval latlng localized_text money "
    "month phone_number postal_address quaternion timeofday",
}
_META_TARGETS: Final = {
    "file": "File",
    "message": "Message",
    "field": "Field",
    "enum": "Enum",
    "enum_value": "EnumValue",
}
_META_NUMBER: Final = 1088
"""Confluent's number in Protobuf's global registry of extensions."""


@cache
def known_imports() -> Mapping[str, Any]:
    """Return the `FileDescriptorProto` of each file, by name."""
    modules = (f"google.{package}.{name}_pb2" for package, names in _GOOGLE.items() for name in names.split())
    files = [FileDescriptorProto.FromString(import_module(name).DESCRIPTOR.serialized_pb) for name in modules]
    decimal = _message("Decimal", value="bytes", precision="uint32", scale="int32")
    variant = _message("Variant", metadata="bytes", value="bytes")
    files += [
        _meta(),
        _file("confluent/type/decimal.proto", package="confluent.type", message_type=[decimal]),
        _file("confluent/type/variant.proto", package="confluent.type", message_type=[variant]),
        _file("confluent/types/decimal.proto", dependency=["confluent/type/decimal.proto"], public_dependency=[0]),
    ]
    return {file.name: file for file in files}


def _meta() -> Any:
    """Return `confluent/meta.proto`, which defines options such as `(confluent.field_meta)`."""
    meta = _message(
        "Meta", doc="string", params=".confluent.Meta.ParamsEntry[]", tags="string[]", rules=".confluent.Rule[]"
    )
    meta["nested_type"] = [_message("ParamsEntry", key="string", value="string") | {"options": {"map_entry": True}}]
    rule = _message("Rule", name="string", doc="string", expr="string", sql="string")
    extensions = [
        _field(f"{name}_meta", _META_NUMBER, ".confluent.Meta") | {"extendee": f".google.protobuf.{target}Options"}
        for name, target in _META_TARGETS.items()
    ]
    return _file(
        "confluent/meta.proto",
        package="confluent",
        dependency=["google/protobuf/descriptor.proto"],
        message_type=[meta, rule],
        extension=extensions,
    )


def _file(name: str, **parts: Any) -> Any:
    return FileDescriptorProto(name=name, syntax="proto3", **parts)


def _message(name: str, /, **types: str) -> dict[str, Any]:
    return {"name": name, "field": [_field(field, number, types[field]) for number, field in enumerate(types, 1)]}


def _field(name: str, number: int, declared: str) -> dict[str, Any]:
    """Describe a field. `declared` is a scalar type or a message's full name, followed by `[]` if it is repeated."""
    kind = declared.removesuffix("[]")
    label = "LABEL_OPTIONAL" if kind == declared else "LABEL_REPEATED"
    field = {"name": name, "number": number, "label": label}
    if "." in kind:
        return field | {"type": "TYPE_MESSAGE", "type_name": kind}
    return field | {"type": f"TYPE_{kind.upper()}"}
