"""Writes a descriptor as the text of a `.proto` file, for clients that parse text.

Records name their message by its position, so messages keep their order. The entry of a map is a nested message that
counts for protoc, but not for Confluent's Java client. If another message follows it, the entry is therefore written
out, as Confluent's registry does.
"""

import contextlib
from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from typing import Any, Final

from google.protobuf import descriptor_pb2, message_factory, text_encoding, text_format
from google.protobuf.message import DecodeError

from kafkalite.formats.protobuf.descriptors import LoadedSchema, default_json_name

Field: Final = descriptor_pb2.FieldDescriptorProto
MAX_FIELD_NUMBER: Final = 2**29 - 1

_VISIBILITY: Final = {1: "local ", 2: "export "}


def to_text(schema: LoadedSchema) -> str:
    """Return the text of a schema. Raises `ValueError` if it cannot be written."""
    try:
        return "\n".join(_Printer(schema).lines()) + "\n"
    except (DecodeError, TypeError) as error:  # a string that is not UTF-8 is bytes
        raise ValueError(f"it has a malformed option or name: {error}") from None


class _Printer:
    def __init__(self, schema: LoadedSchema) -> None:
        self._proto = schema.proto
        self._pool = schema.file.pool
        self._syntax = schema.proto.syntax or "proto2"

    def lines(self) -> Iterator[str]:
        proto = self._proto
        if self._syntax == "editions":
            yield f'edition = "{descriptor_pb2.Edition.Name(proto.edition).removeprefix("EDITION_")}";'
        else:
            yield f'syntax = "{self._syntax}";'
        if proto.package:
            yield f"package {proto.package};"
        modifiers = dict.fromkeys(proto.weak_dependency, "weak ") | dict.fromkeys(proto.public_dependency, "public ")
        yield from (f"import {modifiers.get(index, '')}{_quoted(name)};" for index, name in enumerate(proto.dependency))
        yield from self._statements(proto.options)
        scope = f".{proto.package}" if proto.package else ""
        for block in (
            *(self._message(message, scope) for message in proto.message_type),
            *map(self._enum, proto.enum_type),
            *self._extensions(proto.extension),
            *map(self._service, proto.service),
        ):
            yield ""
            yield from block

    def _message(self, message: Any, scope: str) -> list[str]:
        scope = f"{scope}.{message.name}"
        nested = list(message.nested_type)
        entries = {}
        while nested and nested[-1].options.map_entry:
            entry = nested.pop()
            entries[f"{scope}.{entry.name}"] = entry
        body = self._statements(message.options)
        body += (line for each in nested for line in self._message(each, scope))
        body += (line for each in message.enum_type for line in self._enum(each))
        for index, fields in groupby(message.field, _oneof_index):
            lines = [self._field(field, entries) for field in fields]
            if index is not None:
                oneof = message.oneof_decl[index]
                lines = _block(f"oneof {oneof.name}", self._statements(oneof.options) + lines)
            body += lines
        for each in message.extension_range:
            body.append(f"extensions {_range(each.start, each.end - 1)}{_brackets(self._options(each.options))};")
        body += (line for block in self._extensions(message.extension) for line in block)
        body += (f"reserved {_range(each.start, each.end - 1)};" for each in message.reserved_range)
        return _block(f"{_visibility(message)}message {message.name}", body + self._reserved_names(message))

    def _field(self, field: Any, entries: Mapping[str, Any]) -> str:
        if field.type == Field.TYPE_GROUP:
            raise ValueError(f"the field {field.name!r} is a group: register this schema as text, not as a descriptor")
        options = self._options(field.options)
        if field.HasField("json_name") and field.json_name != default_json_name(field.name):
            options.insert(0, f"json_name = {_quoted(field.json_name)}")
        if field.HasField("default_value"):
            value = field.default_value  # that of bytes is already escaped
            default = {Field.TYPE_STRING: _quoted(value), Field.TYPE_BYTES: f'"{value}"'}.get(field.type, value)
            options.insert(0, f"default = {default}")
        entry = entries.get(field.type_name)
        kind = self._label(field) + _type(field) if entry is None else f"map<{', '.join(map(_type, entry.field))}>"
        return f"{kind} {field.name} = {field.number}{_brackets(options)};"

    def _label(self, field: Any) -> str:
        if field.label == Field.LABEL_REPEATED:
            return "repeated "
        if field.proto3_optional or (self._syntax == "proto2" and not field.HasField("oneof_index")):
            return "required " if field.label == Field.LABEL_REQUIRED else "optional "
        return ""

    def _enum(self, enum: Any) -> list[str]:
        body = self._statements(enum.options)
        body += (f"{value.name} = {value.number}{_brackets(self._options(value.options))};" for value in enum.value)
        body += (f"reserved {each.start} to {each.end};" for each in enum.reserved_range)
        return _block(f"{_visibility(enum)}enum {enum.name}", body + self._reserved_names(enum))

    def _reserved_names(self, owner: Any) -> list[str]:
        return [f"reserved {name if self._syntax == 'editions' else _quoted(name)};" for name in owner.reserved_name]

    def _extensions(self, fields: Iterable[Any]) -> Iterator[list[str]]:
        for extendee, group in groupby(fields, lambda field: field.extendee):
            yield _block(f"extend {extendee}", [self._field(field, {}) for field in group])

    def _service(self, service: Any) -> list[str]:
        body = self._statements(service.options)
        for method in service.method:
            request = "stream " * method.client_streaming + method.input_type
            response = "stream " * method.server_streaming + method.output_type
            body += _block(f"rpc {method.name}({request}) returns ({response})", self._statements(method.options))
        return _block(f"service {service.name}", body)

    def _statements(self, options: Any) -> list[str]:
        return [f"option {each};" for each in self._options(options)]

    def _options(self, options: Any) -> list[str]:
        """Return `name = value` for each option. Only the schema's own pool knows its custom options."""
        data = options.SerializeToString()
        if not data:
            return []
        with contextlib.suppress(KeyError):  # it has none unless it imports descriptor.proto
            descriptor = self._pool.FindMessageTypeByName(options.DESCRIPTOR.full_name)
            options = message_factory.GetMessageClass(descriptor).FromString(data)
        return [
            f"{f'({field.full_name})' if field.is_extension else field.name} = {_constant(field, each)}"
            for field, value in options.ListFields()
            for each in (value if field.is_repeated else [value])
        ]


def _constant(field: Any, value: Any) -> str:
    if field.message_type is not None:
        return f"{{ {text_format.MessageToString(value, as_one_line=True)} }}"
    if field.enum_type is not None and value in field.enum_type.values_by_number:
        return str(field.enum_type.values_by_number[value].name)
    return _quoted(value) if isinstance(value, str | bytes) else str(value).lower()


def _oneof_index(field: Any) -> int | None:
    return field.oneof_index if field.HasField("oneof_index") and not field.proto3_optional else None


def _type(field: Any) -> str:
    return str(field.type_name or Field.Type.Name(field.type).removeprefix("TYPE_").lower())


def _visibility(owner: Any) -> str:
    return _VISIBILITY.get(owner.visibility, "")


def _range(first: int, last: int) -> str:
    return str(first) if first == last else f"{first} to {'max' if last >= MAX_FIELD_NUMBER else last}"


def _brackets(options: list[str]) -> str:
    return f" [{', '.join(options)}]" if options else ""


def _quoted(value: str | bytes) -> str:
    return f'"{text_encoding.CEscape(value, as_utf8=isinstance(value, str))}"'


def _block(head: str, body: Iterable[str]) -> list[str]:
    return [f"{head} {{", *(f"  {line}" for line in body), "}"]
