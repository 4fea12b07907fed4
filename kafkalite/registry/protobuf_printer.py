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

from kafkalite.formats.protobuf.descriptors import LoadedSchema
from kafkalite.registry.protobuf_canonical import default_json_name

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
    """Writes one file. Its methods take parts of a `FileDescriptorProto`, and return their text."""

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
        """Return the lines of a message. `scope` is the full name of the package or message that contains it."""
        scope = f"{scope}.{message.name}"

        # The map entries at the end are written as `map<…>` fields instead of as messages.
        nested = list(message.nested_type)
        entries = {}
        while nested and nested[-1].options.map_entry:
            entry = nested.pop()
            entries[f"{scope}.{entry.name}"] = entry

        body = self._statements(message.options)
        for nested_message in nested:
            body += self._message(nested_message, scope)
        for enum in message.enum_type:
            body += self._enum(enum)
        for index, fields in groupby(message.field, _oneof_index):
            lines = [self._field(field, entries) for field in fields]
            if index is not None:
                oneof = message.oneof_decl[index]
                lines = _block(f"oneof {oneof.name}", self._statements(oneof.options) + lines)
            body += lines

        for numbers in message.extension_range:
            options = _brackets(self._options(numbers.options))
            body.append(f"extensions {_range(numbers.start, numbers.end - 1)}{options};")
        for block in self._extensions(message.extension):
            body += block
        for numbers in message.reserved_range:
            body.append(f"reserved {_range(numbers.start, numbers.end - 1)};")
        return _block(f"{_visibility(message)}message {message.name}", body + self._reserved_names(message))

    def _field(self, field: Any, entries: Mapping[str, Any]) -> str:
        """Return the line of a field. `entries` are the entry messages to write as `map<…>`, by full name."""
        if field.type == Field.TYPE_GROUP:
            raise ValueError(f"the field {field.name!r} is a group: register this schema as text, not as a descriptor")
        options = self._options(field.options)
        if field.HasField("json_name") and field.json_name != default_json_name(field.name):
            options.insert(0, f"json_name = {_quoted(field.json_name)}")
        if field.HasField("default_value"):
            value = field.default_value  # the default of a bytes field is already escaped
            default = {Field.TYPE_STRING: _quoted(value), Field.TYPE_BYTES: f'"{value}"'}.get(field.type, value)
            options.insert(0, f"default = {default}")

        entry = entries.get(field.type_name)
        if entry is None:
            kind = self._label(field) + _type(field)
        else:
            key_and_value = ", ".join(map(_type, entry.field))
            kind = f"map<{key_and_value}>"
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
        body += (f"reserved {numbers.start} to {numbers.end};" for numbers in enum.reserved_range)
        return _block(f"{_visibility(enum)}enum {enum.name}", body + self._reserved_names(enum))

    def _reserved_names(self, owner: Any) -> list[str]:
        if self._syntax == "editions":
            return [f"reserved {name};" for name in owner.reserved_name]
        return [f"reserved {_quoted(name)};" for name in owner.reserved_name]

    def _extensions(self, fields: Iterable[Any]) -> Iterator[list[str]]:
        for extendee, group in groupby(fields, lambda field: field.extendee):
            yield _block(f"extend {extendee}", [self._field(field, {}) for field in group])

    def _service(self, service: Any) -> list[str]:
        body = self._statements(service.options)
        for method in service.method:
            request = _rpc_type(method.input_type, method.client_streaming)
            response = _rpc_type(method.output_type, method.server_streaming)
            body += _block(f"rpc {method.name}({request}) returns ({response})", self._statements(method.options))
        return _block(f"service {service.name}", body)

    def _statements(self, options: Any) -> list[str]:
        return [f"option {option};" for option in self._options(options)]

    def _options(self, options: Any) -> list[str]:
        """Return `name = value` for each option. Only the schema's own pool knows its custom options."""
        data = options.SerializeToString()
        if not data:
            return []
        with contextlib.suppress(KeyError):  # a schema has no custom options unless it imports descriptor.proto
            descriptor = self._pool.FindMessageTypeByName(options.DESCRIPTOR.full_name)
            options = message_factory.GetMessageClass(descriptor).FromString(data)

        assignments = []
        for field, value in options.ListFields():
            name = f"({field.full_name})" if field.is_extension else field.name
            items = value if field.is_repeated else [value]
            assignments += [f"{name} = {_constant(field, item)}" for item in items]
        return assignments


def _rpc_type(name: str, is_streaming: bool) -> str:
    return f"stream {name}" if is_streaming else name


def _constant(field: Any, value: Any) -> str:
    if field.message_type is not None:
        return f"{{ {text_format.MessageToString(value, as_one_line=True)} }}"
    if field.enum_type is not None and value in field.enum_type.values_by_number:
        return str(field.enum_type.values_by_number[value].name)
    return _quoted(value) if isinstance(value, str | bytes) else str(value).lower()


def _oneof_index(field: Any) -> int | None:
    """Return the index of a field's oneof. The oneof that protoc makes for an `optional` field does not count."""
    if field.HasField("oneof_index") and not field.proto3_optional:
        return int(field.oneof_index)
    return None


def _type(field: Any) -> str:
    return str(field.type_name or Field.Type.Name(field.type).removeprefix("TYPE_").lower())


def _visibility(owner: Any) -> str:
    return _VISIBILITY.get(owner.visibility, "")


def _range(first: int, last: int) -> str:
    if first == last:
        return str(first)
    if last >= MAX_FIELD_NUMBER:
        return f"{first} to max"
    return f"{first} to {last}"


def _brackets(options: list[str]) -> str:
    return f" [{', '.join(options)}]" if options else ""


def _quoted(value: str | bytes) -> str:
    return f'"{text_encoding.CEscape(value, as_utf8=isinstance(value, str))}"'


def _block(head: str, body: Iterable[str]) -> list[str]:
    return [f"{head} {{", *(f"  {line}" for line in body), "}"]
