"""The canonical form of a Protobuf schema, by which the registry recognizes one that it already has."""

from collections.abc import Iterable, Iterator
from typing import Any

from kafkalite.formats.protobuf.descriptors import decode, encode


def canonical(schema: str) -> str:
    """Return a descriptor in base64 without the details that depend on the client that sent it.

    These are the name of the file, source locations, default JSON names, and the order of fields.
    """
    proto = decode(schema)
    for name in ("name", "source_code_info"):
        proto.ClearField(name)
    proto.syntax = proto.syntax or "proto2"
    _normalize_fields(proto.extension)

    for message in all_messages(proto.message_type):
        for field in message.field:
            if field.proto3_optional:  # its oneof is synthetic
                field.ClearField("oneof_index")
        oneof_counts = [field.oneof_index + 1 for field in message.field if field.HasField("oneof_index")]
        del message.oneof_decl[max(oneof_counts, default=0) :]
        _normalize_fields(message.field)
        _normalize_fields(message.extension)

    for service in proto.service:
        for method in service.method:
            method.options.SetInParent()  # protoc distinguishes `;` from `{}`
    return encode(proto)


def _normalize_fields(fields: Any) -> None:
    fields.sort(key=lambda field: field.number)
    for field in fields:
        if field.json_name == default_json_name(field.name):
            field.ClearField("json_name")


def default_json_name(name: str) -> str:
    """Return the JSON name of a field that declares none."""
    first, *others = name.split("_")
    return first + "".join(part[:1].upper() + part[1:] for part in others)


def all_messages(messages: Iterable[Any]) -> Iterator[Any]:
    """Yield each `DescriptorProto`, followed by those nested in it."""
    for message in messages:
        yield message
        yield from all_messages(message.nested_type)
