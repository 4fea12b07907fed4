"""Checks whether one Protobuf schema can read messages that were written with another.

Fields are matched by number. The rules are those of "Updating a Message Type" in the Protobuf language guide, and the
verdicts agree with the test data of Confluent's registry.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor

from kafkalite.formats.protobuf.descriptors import LoadedSchema
from kafkalite.formats.protobuf.values import is_map
from kafkalite.runtime.noop import never

ENCODINGS: Final = (
    "int32 int64 uint32 uint64 bool enum",
    "sint32 sint64",
    "fixed32 sfixed32",
    "fixed64 sfixed64",
    "string bytes",
    *("float", "double", "message", "group"),
)
"""The types that can replace each other."""

_TYPES: Final[Mapping[int, tuple[str, str]]] = {
    getattr(FieldDescriptor, f"TYPE_{name.upper()}"): (name, names) for names in ENCODINGS for name in names.split()
}
_NOT_PACKED: Final = ("string", "bytes", "message", "group")


def difference(reader: LoadedSchema, writer: LoadedSchema, is_timed_out: Callable[[], bool] = never) -> str | None:
    """Explain why the reader's schema cannot read the writer's data, or return None if it can."""
    if reader.file.package != writer.file.package:
        return f"the reader's package is {reader.file.package!r}, the writer's is {writer.file.package!r}"

    messages = {message.full_name: message for message in _messages(reader.file.message_types_by_name)}
    pairs = []
    for written in _messages(writer.file.message_types_by_name):
        if written.full_name not in messages:
            return f"the reader lacks the message {written.full_name}"
        pairs.append((messages[written.full_name], written))

    seen = set(pairs)
    for message, written in pairs:  # the types of fields are added while the loop runs
        if is_timed_out():
            return "the schemas are too large to be compared"
        if problem := next(_compare_messages(message, written), None):
            return f"{message.full_name}: {problem}"
        for field, other in _common_fields(message, written):
            pair = field.message_type, other.message_type
            if field.message_type is not None and pair not in seen:
                seen.add(pair)
                pairs.append(pair)
    return None


def _messages(by_name: Mapping[str, Any]) -> Iterator[Any]:
    for message in by_name.values():
        if not message.GetOptions().map_entry:
            yield message
            yield from _messages(message.nested_types_by_name)


def _common_fields(reader: Any, writer: Any) -> list[tuple[Any, Any]]:
    written = writer.fields_by_number
    return [(field, written[field.number]) for field in reader.fields if field.number in written]


def _compare_messages(reader: Any, writer: Any) -> Iterator[str]:
    """Yield the differences between two message descriptors. `difference` descends into their message fields."""
    fields = reader.fields_by_number
    written = writer.fields_by_number
    for field in reader.fields:
        if field.is_required and not (field.number in written and written[field.number].is_required):
            yield f"the reader requires {_describe(field)}, which the writer may omit"
    for field in writer.fields:
        if field.is_required and field.number not in fields:
            yield f"the reader lacks the required {_describe(field)}"
    for field, other in _common_fields(reader, writer):
        if problem := _compare_fields(field, other):
            yield f"{_describe(field)}: {problem}"
    yield from _compare_oneofs(reader, writer)


def _compare_fields(reader: Any, writer: Any) -> str | None:
    """Explain why a field cannot read the writer's field with the same number, or return None."""
    kind, encoding = _TYPES[reader.type]
    written, written_encoding = _TYPES[writer.type]
    # The entries of two maps are messages, which `difference` compares later.
    if is_map(reader) and is_map(writer):
        return None
    if is_map(reader) or is_map(writer):
        return "it is a map in only one of the schemas"
    if encoding != written_encoding:
        return f"a reader of {kind} cannot read {written}"
    if reader.is_repeated != writer.is_repeated and kind not in _NOT_PACKED:
        return "it is repeated in only one of the schemas, and repeated numbers may be packed"
    if reader.message_type is not None and _local_name(reader.message_type) != _local_name(writer.message_type):
        return f"the reader's type is {reader.message_type.full_name}, the writer's is {writer.message_type.full_name}"
    return None


def _compare_oneofs(reader: Any, writer: Any) -> Iterator[str]:
    """Yield each oneof that merges independent fields, and each that the reader keeps without all its fields."""
    fields = reader.fields_by_number
    written = writer.fields_by_number
    for oneof in reader.oneofs:
        members = [written[field.number] for field in oneof.fields if field.number in written]
        if len({field.containing_oneof or field for field in members}) > 1:
            yield f"the oneof {oneof.name} has fields that the writer may set together"

    for oneof in writer.oneofs:
        missing = [field for field in oneof.fields if field.number not in fields]
        is_kept = len(missing) < len(oneof.fields) or (oneof.name in reader.oneofs_by_name and not _is_synthetic(oneof))
        if missing and is_kept:
            yield f"the reader lacks {_describe(missing[0])} of the oneof {oneof.name}"


def _is_synthetic(oneof: Any) -> bool:
    """Return whether protoc made this oneof for an `optional` field."""
    return len(oneof.fields) == 1 and oneof.name == f"_{oneof.fields[0].name}"


def _local_name(message: Any) -> str:
    return str(message.full_name.removeprefix(f"{message.file.package}."))


def _describe(field: Any) -> str:
    return f"field {field.number} ({field.name})"
