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
from kafkalite.formats.decoded import CHARACTERS_PER_VALUE, OutOfRange, ValueBudget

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
"""Smaller data has the `ValueBudget` of this size: absent fields take no bytes, and most fields are often absent."""
MAX_PARSED_FIELDS: Final = 1 << 24
"""The fields of all nested messages, estimated before parsing: the parser allocates them even for an empty one."""

_Convert = Callable[[Any, ValueBudget], Any]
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
    protos = schema.proto.message_type
    descriptors = schema.file.message_types_by_name
    for index in path:
        if index >= len(protos):
            raise DeserializationError(f"its schema has no message at the indexes {list(path)}")
        descriptor = descriptors[protos[index].name]
        protos = protos[index].nested_type
        descriptors = descriptor.nested_types_by_name
    return descriptor


def reader(descriptor: Any) -> Callable[[bytes], Any]:
    """Return a function that decodes messages of a type, including the indexes before them."""
    parse = message_factory.GetMessageClass(descriptor).FromString
    converters = _Converters()
    widths = _widths(descriptor)
    widest = max(widths.values(), default=0)

    def read(data: bytes) -> Any:
        # Before parsing, assume that every byte that looks like the tag of a nested message is one.
        may_be_large = len(data) * widest > MAX_PARSED_FIELDS
        if may_be_large and sum(data.count(byte) * width for byte, width in widths.items()) > MAX_PARSED_FIELDS:
            raise DeserializationError(f"its nested messages may have more than {MAX_PARSED_FIELDS} fields in total")
        _, message_start = read_path(data)
        message = parse(data[message_start:])
        if not message.IsInitialized():
            raise DeserializationError(f"it lacks the required fields {message.FindInitializationErrors()}")
        return converters.convert(message, ValueBudget(max(len(data), SPARSE_BYTES)))

    return read


def _widths(descriptor: Any) -> Mapping[int, int]:
    """Return the bytes that may begin a nested message, each with the most fields that such a message has."""
    widths: dict[int, int] = {}
    types = [descriptor]
    seen = {descriptor}
    for message_type in types:  # the list grows while the loop runs
        for field in message_type.fields:
            if field.message_type is None:
                continue
            wire_type = 3 if field.type == field.TYPE_GROUP else 2  # "start group" or "length-delimited"
            tag = (field.number << 3 | wire_type) & 0x7F
            for byte in (tag, tag | 0x80):  # any varint may be padded
                widths[byte] = max(widths.get(byte, 0), len(field.message_type.fields))
            if field.message_type not in seen:
                seen.add(field.message_type)
                types.append(field.message_type)
    return widths


class _Converters:
    """Converts messages. Each type is inspected once, when it first occurs."""

    def __init__(self) -> None:
        self._by_type: dict[Any, _Convert] = {}

    def convert(self, message: Any, allowance: ValueBudget) -> Any:
        """Return the Python value of a message. If a `_SPECIAL` type cannot be converted, it is `OutOfRange`."""
        descriptor = message.DESCRIPTOR
        special = _SPECIAL.get(descriptor.full_name)
        if special is not None:
            try:
                return special(message)
            except ValueError, ArithmeticError:
                return OutOfRange(self._for_message(descriptor)(message, allowance), descriptor.full_name)
        if descriptor not in self._by_type:
            self._by_type[descriptor] = self._for_message(descriptor)
        return self._by_type[descriptor](message, allowance)

    def _for_message(self, descriptor: Any) -> _Convert:
        """Return the function that converts a message of this type to a dictionary."""
        fields = [(field.name, field.has_presence, self._for_field(field)) for field in descriptor.fields]
        # Each field counts as a value, and a long name as more, because every decoded message repeats it.
        weight = sum(1 + len(name) // CHARACTERS_PER_VALUE for name, _, _ in fields)

        def convert_message(message: Any, allowance: ValueBudget) -> dict[str, Any]:
            allowance.spend(weight)
            converted: dict[str, Any] = {}
            for name, has_presence, convert in fields:
                if has_presence and not message.HasField(name):
                    converted[name] = None
                else:
                    converted[name] = convert(getattr(message, name), allowance)
            return converted

        return convert_message

    def _for_field(self, field: Any) -> _Convert:
        if is_map(field):
            convert = self._for_item(field.message_type.fields_by_number[2])
            return lambda items, allowance: {_map_key(key): convert(items[key], allowance) for key in sorted(items)}
        convert = self._for_item(field)
        if field.is_repeated:
            return lambda items, allowance: [convert(item, allowance) for item in items]
        return convert

    def _for_item(self, field: Any) -> _Convert:
        """Return the function that converts one value of a field, even if the field is repeated."""
        if field.message_type is not None:
            return self.convert
        if field.enum_type is None:
            return lambda value, _: value

        names = {value.number: value.name for value in reversed(field.enum_type.values)}  # the first alias wins

        def name_of(number: int, allowance: ValueBudget) -> str:
            name: str = names.get(number) or str(number)
            allowance.spend(len(name) // CHARACTERS_PER_VALUE)
            return name

        return name_of


def is_map(field: Any) -> bool:
    """Return whether a `FieldDescriptor` is that of a map."""
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def _map_key(key: object) -> str:
    return key if isinstance(key, str) else str(key).lower()
