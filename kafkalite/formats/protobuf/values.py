"""Decodes messages to Python values.

In Confluent's wire format, the path to the message's type follows the schema id: a count, and then the index of the
message at each level of nesting, all as zigzag varints. A count of 0 stands for the first message of the file.

A message becomes a dictionary with every field. A field that tracks presence is None if it is absent, and any other has
its default. An enum is the name of its value, or the number as text if it has none.
"""

from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, Final

from google.protobuf import json_format, message_factory

from kafkalite.errors import DeserializationError
from kafkalite.formats.decoded import OutOfRange

TIMESTAMP: Final = "google.protobuf.Timestamp"
DECIMAL: Final = "confluent.type.Decimal"
WRAPPERS: Final = frozenset(
    f"google.protobuf.{name}Value"
    for name in ("Double", "Float", "Int64", "UInt64", "Int32", "UInt32", "Bool", "String", "Bytes")
)
DYNAMIC: Final = frozenset(f"google.protobuf.{name}" for name in ("Struct", "Value", "ListValue"))
"""The types that represent arbitrary JSON."""
MAX_PATH_LENGTH: Final = 100
MAX_VARINT_BYTES: Final = 5

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_SPECIAL: Final[Mapping[str, Callable[[Any], Any]]] = {
    TIMESTAMP: lambda time: _EPOCH + timedelta(seconds=time.seconds, microseconds=time.nanos // 1000),
    DECIMAL: lambda number: Decimal(f"{int.from_bytes(number.value, 'big', signed=True)}E{-number.scale}"),
    **dict.fromkeys(WRAPPERS, lambda wrapper: wrapper.value),
    **dict.fromkeys(DYNAMIC, json_format.MessageToDict),
}


def read_path(data: bytes, start: int = 0) -> tuple[tuple[int, ...], int]:
    """Return the message indexes at a position, and the position after them. Raises `DeserializationError`."""
    count, position = _read_varint(data, start)
    if count > MAX_PATH_LENGTH:
        raise DeserializationError(f"it has {count} message indexes, and at most {MAX_PATH_LENGTH} are allowed")
    path = []
    for _ in range(count):
        index, position = _read_varint(data, position)
        path.append(index)
    return tuple(path) or (0,), position


def _read_varint(data: bytes, start: int) -> tuple[int, int]:
    number = 0
    for count, byte in enumerate(data[start : start + MAX_VARINT_BYTES]):
        number |= (byte & 0x7F) << 7 * count
        if byte < 0x80 and not number & 1:  # an odd number is negative
            return number >> 1, start + count + 1
    raise DeserializationError("its message indexes are truncated or negative")


def message_at(schema: Any, path: tuple[int, ...]) -> Any:
    """Return the `Descriptor` at a path in a loaded schema. Raises `DeserializationError`."""
    protos, descriptors = schema.proto.message_type, schema.file.message_types_by_name
    for index in path:
        if index >= len(protos):
            raise DeserializationError(f"its schema has no message at the indexes {list(path)}")
        descriptor = descriptors[protos[index].name]
        protos, descriptors = protos[index].nested_type, descriptor.nested_types_by_name
    return descriptor


def reader(descriptor: Any) -> Callable[[bytes], Any]:
    """Return a function that decodes messages of a type, including the indexes before them."""
    parse = message_factory.GetMessageClass(descriptor).FromString
    converters = _Converters()

    def read(data: bytes) -> Any:
        message = parse(data[read_path(data)[1] :])
        if not message.IsInitialized():
            raise DeserializationError(f"it lacks the required fields {message.FindInitializationErrors()}")
        return converters.convert(message)

    return read


class _Converters:
    """Converts messages. Each type is inspected once, when it first occurs."""

    def __init__(self) -> None:
        self._by_type: dict[Any, Callable[[Any], Any]] = {}

    def convert(self, message: Any) -> Any:
        descriptor = message.DESCRIPTOR
        if descriptor not in self._by_type:
            self._by_type[descriptor] = _SPECIAL.get(descriptor.full_name) or self._for_message(descriptor)
        try:
            return self._by_type[descriptor](message)
        except (ValueError, ArithmeticError):
            if descriptor.full_name not in _SPECIAL:
                raise
            return OutOfRange(self._for_message(descriptor)(message), descriptor.full_name)

    def _for_message(self, descriptor: Any) -> Callable[[Any], Any]:
        fields = [(field.name, field.has_presence, self._for_field(field)) for field in descriptor.fields]
        return lambda message: {
            name: None if has_presence and not message.HasField(name) else convert(getattr(message, name))
            for name, has_presence, convert in fields
        }

    def _for_field(self, field: Any) -> Callable[[Any], Any]:
        if is_map(field):
            convert = self._for_item(field.message_type.fields_by_number[2])
            return lambda items: {_map_key(key): convert(items[key]) for key in sorted(items)}
        convert = self._for_item(field)
        return (lambda items: list(map(convert, items))) if field.is_repeated else convert

    def _for_item(self, field: Any) -> Callable[[Any], Any]:
        if field.enum_type is not None:
            names = {value.number: value.name for value in reversed(field.enum_type.values)}  # the first alias wins
            return lambda number: names.get(number) or str(number)
        return self.convert if field.message_type is not None else lambda value: value


def is_map(field: Any) -> bool:
    """Return whether a `FieldDescriptor` is that of a map."""
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def _map_key(key: object) -> str:
    return key if isinstance(key, str) else str(key).lower()
