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
from kafkalite.formats.decoded import CHARACTERS_PER_VALUE, Allowance, OutOfRange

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
SPARSE_BYTES: Final = 1 << 14
"""Smaller data has the `Allowance` of this size: absent fields take no bytes, and most fields are often absent."""
MAX_PARSED_FIELDS: Final = 1 << 28
"""The size of data times the fields of its widest message. The parser allocates all fields even for an empty one."""

_Convert = Callable[[Any, Allowance], Any]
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
    converters, widest = _Converters(), _widest(descriptor)

    def read(data: bytes) -> Any:
        if len(data) * widest > MAX_PARSED_FIELDS:
            raise DeserializationError(f"it has {len(data)} bytes, too many for messages with {widest} fields")
        message = parse(data[read_path(data)[1] :])
        if not message.IsInitialized():
            raise DeserializationError(f"it lacks the required fields {message.FindInitializationErrors()}")
        return converters.convert(message, Allowance(max(len(data), SPARSE_BYTES)))

    return read


def _widest(descriptor: Any) -> int:
    """Return the most fields of any type that a message of this type can contain."""
    types, seen = [descriptor], {None, descriptor}
    for each in types:  # the list grows
        new = {field.message_type for field in each.fields} - seen
        seen |= new
        types += new
    return max(len(each.fields) for each in types)


class _Converters:
    """Converts messages. Each type is inspected once, when it first occurs."""

    def __init__(self) -> None:
        self._by_type: dict[Any, _Convert] = {}

    def convert(self, message: Any, allowance: Allowance) -> Any:
        descriptor = message.DESCRIPTOR
        if special := _SPECIAL.get(descriptor.full_name):
            try:
                return special(message)
            except (ValueError, ArithmeticError):
                return OutOfRange(self._for_message(descriptor)(message, allowance), descriptor.full_name)
        if descriptor not in self._by_type:
            self._by_type[descriptor] = self._for_message(descriptor)
        return self._by_type[descriptor](message, allowance)

    def _for_message(self, descriptor: Any) -> _Convert:
        fields = [(field.name, field.has_presence, self._for_field(field)) for field in descriptor.fields]
        weight = sum(1 + len(name) // CHARACTERS_PER_VALUE for name, _, _ in fields)

        def convert_message(message: Any, allowance: Allowance) -> dict[str, Any]:
            allowance.spend(weight)
            return {
                name: None
                if has_presence and not message.HasField(name)
                else convert(getattr(message, name), allowance)
                for name, has_presence, convert in fields
            }

        return convert_message

    def _for_field(self, field: Any) -> _Convert:
        if is_map(field):
            convert = self._for_item(field.message_type.fields_by_number[2])
            return lambda items, allowance: {_map_key(key): convert(items[key], allowance) for key in sorted(items)}
        convert = self._for_item(field)
        return (lambda items, allowance: [convert(one, allowance) for one in items]) if field.is_repeated else convert

    def _for_item(self, field: Any) -> _Convert:
        if field.enum_type is None:
            return self.convert if field.message_type is not None else lambda value, _: value
        names = {value.number: value.name for value in reversed(field.enum_type.values)}  # the first alias wins

        def name_of(number: int, allowance: Allowance) -> str:
            name: str = names.get(number) or str(number)
            allowance.spend(len(name) // CHARACTERS_PER_VALUE)
            return name

        return name_of


def is_map(field: Any) -> bool:
    """Return whether a `FieldDescriptor` is that of a map."""
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def _map_key(key: object) -> str:
    return key if isinstance(key, str) else str(key).lower()
