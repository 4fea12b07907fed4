"""Decodes Avro's binary encoding to Python values. This module needs the extra `registry`.

fastavro parses the schemas, but its reader has no limits. A null, an empty record and a fixed of size 0 take no bytes,
so a few bytes can claim billions of them.
"""

import json
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from decimal import Decimal
from io import BytesIO
from typing import Any, Final

from fastavro import parse_schema
from fastavro.read import LOGICAL_READERS

from kafkalite.errors import DeserializationError
from kafkalite.formats.decoded import CHARACTERS_PER_VALUE, MAX_NAME_CHARACTERS, OutOfRange, ValueBudget

MAX_VARINT_BYTES: Final = 10

_TRUNCATED: Final = "it ends in the middle of a value"
_EMPTY: Final = object()
"""Marks a fixed of size 0. fastavro copies unknown attributes, and no JSON can have this one."""


class _Input(BytesIO):
    """The data of one key or value."""

    spend_values: Callable[[int], None]
    """Counts decoded values, and raises if there are too many for the size of the data."""

    def take(self, size: int) -> bytes:
        data = self.read(size)
        if len(data) != size:
            raise DeserializationError(_TRUNCATED)
        return data

    def long(self) -> int:
        """Read a zigzag varint, which is how Avro writes an int, a long, a length and an index."""
        number = shift = 0
        while byte := self.read(1):
            number |= (byte[0] & 0x7F) << shift
            if byte[0] < 0x80:
                return (number >> 1) ^ -(number & 1)
            shift += 7
            if shift == 7 * MAX_VARINT_BYTES:
                raise DeserializationError(f"it has an integer that is longer than {MAX_VARINT_BYTES} bytes")
        raise DeserializationError(_TRUNCATED)

    def choose(self, choices: list[Any]) -> Any:
        """Read an index, and return that branch of a union or that symbol of an enum."""
        index = self.long()
        if not 0 <= index < len(choices):
            raise DeserializationError(f"it has the index {index} for a union or an enum of {len(choices)}")
        return choices[index]

    def items(self) -> Iterator[int]:
        """Yield once for each item of an array or a map."""
        while count := self.long():
            if count < 0:
                self.long()  # the size of the block
            self.spend_values(abs(count))
            yield from range(abs(count))


_Read = Callable[[_Input], Any]
_PRIMITIVES: Final[Mapping[str, _Read]] = {
    "null": lambda _: None,
    "boolean": lambda data: data.take(1) != b"\0",
    "int": _Input.long,
    "long": _Input.long,
    "float": lambda data: struct.unpack("<f", data.take(4))[0],
    "double": lambda data: struct.unpack("<d", data.take(8))[0],
    "bytes": lambda data: data.take(data.long()),
    "string": lambda data: data.take(data.long()).decode(),
}


def parse(text: str, referenced: Iterable[str]) -> tuple[Any, dict[str, Any]]:
    """Return a schema and its named types, given the schemas that it uses, dependencies first."""
    names: dict[str, Any] = {}
    for referenced_text in dict.fromkeys(referenced):
        parse_into(names, json.loads(referenced_text))
    return parse_into(names, json.loads(text)), names


def parse_into(names: dict[str, Any], document: Any) -> Any:
    """Return a parsed schema, and add its named types to `names`. Raises the errors of fastavro's `parse_schema`.

    Apache Avro allows a fixed of size 0, which fastavro refuses since 1.15. So it has another size while it is parsed.
    """
    fixeds = [part for part, _ in _parts(bounded(document)) if isinstance(part, dict) and part.get("type") == "fixed"]
    empty = [part for part in fixeds if type(part.get("size")) is int and part["size"] == 0]
    for part in empty:
        part.update({"size": 1, _EMPTY: True})
    try:
        return parse_schema(document, names, _force=True)
    finally:
        if empty:
            for part in (*empty, *names.values()):
                if part.pop(_EMPTY, False):
                    part["size"] = 0


def bounded(document: Any) -> Any:
    """Return a schema's JSON, which need not be valid. Raises `ValueError` if its full names would be too large."""
    if sum(length for _, length in _parts(document)) > MAX_NAME_CHARACTERS:
        raise ValueError(f"the full names of its types have more than {MAX_NAME_CHARACTERS} characters: shorten them")
    return document


def _parts(document: Any) -> list[tuple[Any, int]]:
    """Return the types and fields of a schema's JSON, each with an upper bound for the length of its namespace."""
    parts = [(document, 0)]
    for part, namespace_length in parts:  # the list grows while the loop runs
        if isinstance(part, list):
            parts += [(item, namespace_length) for item in part]
        elif isinstance(part, dict):
            name = part.get("name")
            namespace = part.get("namespace")
            inner_namespace_length = namespace_length
            if isinstance(namespace, str):
                inner_namespace_length = max(inner_namespace_length, len(namespace))
            if isinstance(name, str):
                # In a full name, the namespace precedes the last dot.
                inner_namespace_length = max(inner_namespace_length, name.rfind("."))
            parts += [
                (part[key], inner_namespace_length) for key in ("type", "fields", "items", "values") if key in part
            ]
    return parts


def reader(root: Any, names: Mapping[str, Any]) -> Callable[[bytes], Any]:
    """Return a function that decodes the data of a parsed schema."""
    # Named types may refer to each other. So their readers get this dict now, and look names up when they are called.
    named: dict[str, _Read] = {}
    named |= {name: _compile(schema, named) for name, schema in names.items()}
    is_bytes = root == "bytes" or (isinstance(root, dict) and root["type"] == "bytes")
    # Confluent's serializers write a value of the type bytes without its length.
    read_root = _logical(root, _Input.read) if is_bytes else _compile(root, named)

    def read(content: bytes) -> Any:
        data = _Input(content)
        data.spend_values = ValueBudget(len(content)).spend
        value = read_root(data)
        rest = data.read()
        if rest:
            raise DeserializationError(f"it has {len(rest)} more bytes than its schema describes")
        return value

    return read


def _compile(schema: Any, named: Mapping[str, _Read]) -> _Read:
    """Return the reader of a type. `named` has those of the named types, by the time that data is read."""
    if isinstance(schema, str):
        if schema in _PRIMITIVES:
            return _PRIMITIVES[schema]
        return lambda data: named[schema](data)  # noqa: PLW0108  (a recursive type is not compiled yet)
    if isinstance(schema, list):
        branches = [_compile(branch, named) for branch in schema]
        return lambda data: data.choose(branches)(data)
    return _logical(schema, _compile_type(schema, named))


def _compile_type(schema: dict[str, Any], named: Mapping[str, _Read]) -> _Read:
    """Return the reader of a type that is written as a JSON object, without its logical type."""
    match schema["type"]:
        case "record" | "error":
            fields = [(field["name"], _compile(field["type"], named)) for field in schema["fields"]]
            # Each field counts as a value, and a long name as more, because every decoded record repeats it.
            weight = sum(1 + len(name) // CHARACTERS_PER_VALUE for name, _ in fields)

            def read_record(data: _Input) -> dict[str, Any]:
                data.spend_values(weight)
                return {name: read(data) for name, read in fields}

            return read_record
        case "array":
            item = _compile(schema["items"], named)
            return lambda data: [item(data) for _ in data.items()]
        case "map":
            key = _PRIMITIVES["string"]
            value = _compile(schema["values"], named)
            return lambda data: {key(data): value(data) for _ in data.items()}
        case "enum":

            def read_symbol(data: _Input) -> Any:
                symbol = data.choose(schema["symbols"])
                data.spend_values(len(symbol) // CHARACTERS_PER_VALUE)
                return symbol

            return read_symbol
        case "fixed":
            return lambda data: data.take(schema["size"])
    return _compile(schema["type"], named)


def _logical(schema: Any, read: _Read) -> _Read:
    """Add the conversion to a schema's logical type, if it has one."""
    name = schema.get("logicalType") if isinstance(schema, dict) else None
    if not name:
        return read
    convert = LOGICAL_READERS.get(f"{schema['type']}-{name}")
    if convert is None:
        return read

    def read_logical(data: _Input) -> Any:
        stored = read(data)
        try:
            if name == "decimal":  # fastavro would round it to the precision
                return Decimal(f"{int.from_bytes(stored, 'big', signed=True)}E{-schema.get('scale', 0)}")
            return convert(stored, schema, None)
        except ValueError, ArithmeticError:
            return OutOfRange(stored, str(name))

    return read_logical
