"""Validates Avro schemas, and checks whether one can read data that was written with another.

The rules are those of "Schema Resolution" in the Avro specification. Schemas may be recursive, and a union matches if
one of its branches does. A pair of records is therefore assumed to be compatible until a difference is found, and the
comparison repeats until it finds no new ones.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from fastavro.schema import SchemaParseException

from kafkalite.formats.avro import parse_into
from kafkalite.runtime.noop import never

PROMOTIONS: Final[Mapping[str, tuple[str, ...]]] = {
    "int": ("long", "float", "double"),
    "long": ("float", "double"),
    "float": ("double",),
    "string": ("bytes",),
    "bytes": ("string",),
}
"""The types that each written type can be promoted to."""
NAMED: Final = ("record", "error", "enum", "fixed")
PRIMITIVE: Final = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
ORDERS: Final = ("ascending", "descending", "ignore")
MAX_STEPS: Final = 200_000
"""The maximum number of type pairs to compare, or of steps to check defaults."""


class AvroSchema(NamedTuple):
    """A valid schema. Each named type is defined once, and referred to by name elsewhere."""

    root: Any
    names: Mapping[str, Any]


def parse(document: Any, references: Iterable[Any]) -> AvroSchema:
    """Validate a schema. `references` are the schemas that it uses, dependencies first. Raises `ValueError`."""
    names: dict[str, Any] = {}
    try:
        for reference in references:
            parse_into(names, reference)
        parsed = AvroSchema(parse_into(names, document), names)
        for name, definition in names.items():
            fields = [field["name"] for field in definition.get("fields", ())]
            if len(set(fields)) < len(fields):
                raise ValueError(f"two fields of {name} have the same name")
    except KeyError as error:
        raise ValueError(f"the attribute {error} is missing") from None
    except (SchemaParseException, ValueError, TypeError, AttributeError, RecursionError) as error:
        raise ValueError(f"{type(error).__name__}: {error}") from None
    return parsed


def check(document: Any, schema: AvroSchema) -> None:
    """Apply the rules of the specification that fastavro does not enforce. Raises `ValueError`."""
    _check_fields(document)

    types = [schema.root]
    for name, definition in schema.names.items():
        fields = definition.get("fields", ())
        for part in (*name.split("."), *(field["name"] for field in fields)):
            if not isinstance(part, str) or not NAME.fullmatch(part):
                raise ValueError(f"the name {part!r} in {name} does not match {NAME.pattern}")
        if name in PRIMITIVE:
            raise ValueError(f"{name} is a primitive type, and cannot be redefined")
        if definition["type"] == "fixed" and (type(definition["size"]) is not int or definition["size"] < 0):
            raise ValueError(f"the size of {name} is {definition['size']!r}, and must be a number of bytes")
        if definition["type"] == "enum" and not isinstance(definition["symbols"], list):
            raise ValueError(f"the symbols of {name} must be an array")
        if any(field.get("order", ORDERS[0]) not in ORDERS for field in fields):
            raise ValueError(f"the order of a field of {name} is not one of {', '.join(ORDERS)}")
        types += [field["type"] for field in fields]

    _check_nested_unions(types)
    _check_defaults(schema.names)


def _check_nested_unions(types: list[Any]) -> None:
    """Check the unions among these types, also inside unions, arrays and maps."""
    pending = list(types)
    for schema in pending:  # the list grows while the loop runs
        if isinstance(schema, list):
            _check_union(schema)
            pending += schema
        elif isinstance(schema, dict) and schema["type"] == "array":
            pending.append(schema["items"])
        elif isinstance(schema, dict) and schema["type"] == "map":
            pending.append(schema["values"])


def _check_defaults(names: Mapping[str, Any]) -> None:
    """Check that each default is a value of its field's type. Nested unions can take exponentially many steps."""
    steps = 0

    def fits(value: Any, schema: Any) -> bool:
        nonlocal steps
        schema = _resolve(schema, names)
        # A long string or list takes time to scan, so it counts as several steps.
        scanned = [value]
        if isinstance(schema, dict):
            scanned += [schema.get("symbols"), schema.get("fields")]
        steps += 1 + sum(len(part) for part in scanned if isinstance(part, str | list)) // 100
        if steps > MAX_STEPS:
            raise TimeoutError

        if isinstance(schema, list):
            return any(fits(value, branch) for branch in schema)
        match _type(schema), value:
            case "array", list():
                return all(fits(item, schema["items"]) for item in value)
            case "map", dict():
                return all(fits(item, schema["values"]) for item in value.values())
            case "record" | "error", dict():
                return all(
                    fits(value[field["name"]], field["type"]) if field["name"] in value else "default" in field
                    for field in schema["fields"]
                )
        return _is_scalar_of(value, schema)

    for name, definition in names.items():
        for field in definition.get("fields", ()):
            try:
                if "default" in field and not fits(field["default"], field["type"]):
                    raise ValueError(
                        f"the default {field['default']!r:.100} of {name}.{field['name']} is not of its type"
                    )
            except TimeoutError, RecursionError:
                raise ValueError(f"the defaults of {name} are too complex to check: use smaller ones") from None


def _is_scalar_of(value: Any, schema: Any) -> bool:
    """Return whether a default, as JSON, is a value of a primitive, enum or fixed type."""
    match kind := _type(schema):
        case "int" | "long":
            limit = 1 << (31 if kind == "int" else 63)
            return type(value) is int and -limit <= value < limit
        case "float" | "double":
            return type(value) in (int, float) or value in ("NaN", "Infinity", "-Infinity")  # as Java writes them
        case "bytes" | "fixed":
            # Avro's JSON has bytes as a string with one code point from 0 to 255 for each.
            is_bytes = isinstance(value, str) and max(value, default="") <= "\xff"
            return is_bytes and (kind == "bytes" or len(value) == schema["size"])
        case "enum":
            return value in schema["symbols"]
    return type(value) is {"null": type(None), "boolean": bool, "string": str}.get(kind)


def _check_union(branches: list[Any]) -> None:
    if any(isinstance(branch, list) for branch in branches):
        raise ValueError("a union contains another union")
    names: Counter[str] = Counter()
    for branch in branches:
        is_named = isinstance(branch, dict) and branch["type"] in NAMED
        names[branch["name"] if is_named else _type(branch)] += 1
    repeated = [name for name, count in names.items() if count > 1]
    if repeated:
        raise ValueError(f"a union contains {repeated[0]} twice")


def _check_fields(schema: Any) -> None:
    """Reject a record without an array of fields, which fastavro reads as empty."""
    is_record = isinstance(schema, dict) and schema.get("type") in ("record", "error")
    if is_record and type(schema.get("fields")) is not list:
        raise ValueError(f"the record {schema.get('name')} needs an array of fields")
    if isinstance(schema, dict):
        for name in ("type", "fields", "items", "values"):
            _check_fields(schema.get(name))
    elif isinstance(schema, list):
        for part in schema:
            _check_fields(part)


def normalize(schema: Any, namespace: str = "") -> Any:
    """Return a schema with fully qualified names, and `"int"` for `{"type": "int"}`. It need not be valid.

    The Java library writes the shortest possible names, while handwritten schemas may use any form.
    """
    if isinstance(schema, str):
        return schema if schema in PRIMITIVE else _qualified(schema, namespace)
    if isinstance(schema, list):
        return [normalize(branch, namespace) for branch in schema]
    if not isinstance(schema, dict):
        return schema
    if schema.keys() == {"type"}:
        return normalize(schema["type"], namespace)

    result = dict(schema)
    if schema.get("type") in NAMED:
        declared = result.pop("namespace", namespace)
        result["name"] = normalize(schema.get("name"), declared if isinstance(declared, str) else "")
        namespace = str(result["name"]).rpartition(".")[0]

    fields = result.get("fields")
    if isinstance(fields, list):
        result["fields"] = [_normalize_field(field, namespace) for field in fields]
    for part in ("items", "values"):
        if part in result:
            result[part] = normalize(result[part], namespace)
    return result


def _normalize_field(field: Any, namespace: str) -> Any:
    if not isinstance(field, dict):
        return field
    return field | {"type": normalize(field.get("type"), namespace)}


def _qualified(name: str, namespace: str) -> str:
    if "." in name or not namespace:
        return name
    return f"{namespace}.{name}"


def difference(reader: AvroSchema, writer: AvroSchema, is_timed_out: Callable[[], bool] = never) -> str | None:
    """Explain why the reader's schema cannot read the writer's data, or return None if it can."""
    return _Resolution(reader, writer, is_timed_out).run()


class _Resolution:
    """One comparison of two schemas. It remembers pairs of records by their names: the reader's and the writer's."""

    def __init__(self, reader: AvroSchema, writer: AvroSchema, is_timed_out: Callable[[], bool]) -> None:
        self._is_timed_out = is_timed_out
        self._reader = reader
        self._writer = writer
        self._steps = 0
        self._compared: set[tuple[str, str]] = set()
        """The pairs that this pass has reached. They count as compatible unless they are in `_different`."""
        self._different: dict[tuple[str, str], str] = {}
        """The first difference of each incompatible pair. It is kept from pass to pass."""

    def run(self) -> str | None:
        while True:
            known = len(self._different)
            self._compared.clear()
            message = next(self._compare(self._reader.root, self._writer.root, ""), None)
            if message is not None or len(self._different) == known:
                return message

    def _compare(self, reader: Any, writer: Any, path: str) -> Iterator[str]:
        """Yield the differences. For a union, only the first one."""
        self._steps += 1
        reader = _resolve(reader, self._reader.names)
        writer = _resolve(writer, self._writer.names)
        if self._steps > MAX_STEPS or self._is_timed_out():
            yield "the schemas are too large to be compared"
        elif isinstance(writer, list):
            for branch in writer:
                yield from self._compare(reader, branch, path)
        elif not isinstance(reader, list):
            yield from self._compare_types(reader, writer, path)
        elif all(next(self._compare(branch, writer, path), None) for branch in reader):
            yield f"{path or '/'}: no branch of the reader's union can read {_type(writer)}"

    def _compare_types(self, reader: Any, writer: Any, path: str) -> Iterator[str]:
        """Yield the differences between two types that are not unions, and whose names are resolved."""
        kind = _type(reader)
        written = _type(writer)
        location = path or "/"

        if kind != written:
            if kind not in PROMOTIONS.get(written, ()):
                yield f"{location}: a reader of {kind} cannot read {written}"
        elif kind in NAMED and not _names_match(reader, writer):
            yield f"{location}: the reader's {kind} is {reader['name']}, the writer's is {writer['name']}"
        elif kind == "array":
            yield from self._compare(reader["items"], writer["items"], f"{path}/items")
        elif kind == "map":
            yield from self._compare(reader["values"], writer["values"], f"{path}/values")
        elif kind == "enum":
            known = set(reader["symbols"])
            missing = [symbol for symbol in writer["symbols"] if symbol not in known]
            if missing and "default" not in reader:
                yield f"{location}: the reader's enum has neither a default nor the symbols {missing}"
        elif kind in ("record", "error"):
            yield from self._compare_records(reader, writer, path)
        elif kind == "fixed" and reader["size"] != writer["size"]:
            yield f"{location}: the reader's size is {reader['size']}, the writer's is {writer['size']}"
        elif None not in (_decimal(reader), _decimal(writer)) and _decimal(reader) != _decimal(writer):
            yield f"{location}: precision or scale of the decimals differ"

    def _compare_records(self, reader: Any, writer: Any, path: str) -> Iterator[str]:
        """Yield the first difference between two records. Each pair is compared at most once in a pass."""
        pair = reader["name"], writer["name"]
        if pair not in self._compared and pair not in self._different:
            self._compared.add(pair)
            written = {field["name"]: field["type"] for field in writer["fields"]}
            for field in reader["fields"]:
                message = next(self._compare_field(field, written, path), None)
                if message is not None:
                    self._different[pair] = message
                    break
        if pair in self._different:
            yield self._different[pair]

    def _compare_field(self, field: Any, written: Mapping[str, Any], path: str) -> Iterator[str]:
        path = f"{path}/{field['name']}"
        name = next((candidate for candidate in (field["name"], *_aliases(field)) if candidate in written), None)
        if name is not None:
            yield from self._compare(field["type"], written[name], path)
        elif "default" not in field:
            yield f"{path}: the writer lacks this field, and it has no default"


def _resolve(schema: Any, names: Mapping[str, Any]) -> Any:
    """Return the definition of a named type, and any other schema unchanged."""
    return schema if isinstance(schema, list) else names.get(_type(schema), schema)


def _type(schema: Any) -> str:
    return str(schema["type"] if isinstance(schema, dict) else schema)


def _decimal(schema: Any) -> tuple[Any, Any] | None:
    if not isinstance(schema, dict) or schema.get("logicalType") != "decimal":
        return None
    return schema.get("precision"), schema.get("scale", 0)


def _names_match(reader: Any, writer: Any) -> bool:
    """Return whether the unqualified names are equal, or the reader has the writer's name as an alias."""
    namespace, _, name = reader["name"].rpartition(".")
    aliases = [_qualified(alias, namespace) for alias in _aliases(reader)]
    return name == writer["name"].rpartition(".")[2] or writer["name"] in aliases


def _aliases(schema: Any) -> list[str]:
    aliases = schema.get("aliases")
    if not isinstance(aliases, list):
        return []
    return [alias for alias in aliases if isinstance(alias, str)]
