"""Avro: whether a schema is valid, and whether one can read what another has written.

The rules are those of the specification's chapter "Schema Resolution". Schemas may be recursive, and a union matches if
one of its branches does. So a pair of records counts as compatible until a difference is found, and the comparison is
repeated until it finds no more.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from fastavro.schema import SchemaParseException, parse_schema

PROMOTIONS: Final[Mapping[str, tuple[str, ...]]] = {
    "int": ("long", "float", "double"),
    "long": ("float", "double"),
    "float": ("double",),
    "string": ("bytes",),
    "bytes": ("string",),
}
"""As what other types a reader may read a written type."""
NAMED: Final = ("record", "error", "enum", "fixed")
PRIMITIVE: Final = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
MAX_STEPS: Final = 200_000
"""Pairs of types that are compared, before two schemas count as too large."""


class AvroSchema(NamedTuple):
    """A valid schema. In it a named type stands once in full, and elsewhere as its name."""

    root: Any
    names: Mapping[str, Any]


def parse(document: Any, references: Iterable[Any]) -> AvroSchema:
    """Check a schema; `references` are those whose types it uses, each after the ones that it needs itself.

    Raises `ValueError`.
    """
    names: dict[str, Any] = {}
    try:
        for reference in references:
            parse_schema(reference, names, _force=True)
        found = AvroSchema(parse_schema(document, names, _force=True), names)
        for name, definition in names.items():
            fields = [field["name"] for field in definition.get("fields", ())]
            if len(set(fields)) < len(fields):
                raise ValueError(f"two fields of {name} have the same name")
    except KeyError as error:
        raise ValueError(f"the attribute {error} is missing") from None
    except (SchemaParseException, ValueError, TypeError, AttributeError, RecursionError) as error:
        raise ValueError(f"{type(error).__name__}: {error}") from None
    return found


def in_full(schema: Any, namespace: str = "") -> Any:
    """A schema with all names in full, and `{"type": "int"}` as `"int"`. It need not be valid.

    Java's library writes names as short as it can, and people write them as they like.
    """
    if isinstance(schema, str):
        return schema if schema in PRIMITIVE or "." in schema or not namespace else f"{namespace}.{schema}"
    if isinstance(schema, list):
        return [in_full(branch, namespace) for branch in schema]
    if not isinstance(schema, dict):
        return schema
    if schema.keys() == {"type"}:
        return in_full(schema["type"], namespace)
    found = dict(schema)
    if schema.get("type") in NAMED:
        given = found.pop("namespace", namespace)
        found["name"] = name = in_full(schema.get("name"), given if isinstance(given, str) else "")
        namespace = str(name).rpartition(".")[0]
    fields = found.get("fields")
    if isinstance(fields, list):
        found["fields"] = [
            field | {"type": in_full(field.get("type"), namespace)} if isinstance(field, dict) else field
            for field in fields
        ]
    return found | {part: in_full(found[part], namespace) for part in ("items", "values") if part in found}


def difference(reader: AvroSchema, writer: AvroSchema, is_late: Callable[[], bool] = bool) -> str | None:
    """Why a reader with one schema cannot read records that were written with the other; None if it can."""
    return _Resolution(reader, writer, is_late).run()


class _Resolution:
    def __init__(self, reader: AvroSchema, writer: AvroSchema, is_late: Callable[[], bool]) -> None:
        self._is_late = is_late
        self._reader = reader
        self._writer = writer
        self._steps = 0
        self._compared: set[tuple[str, str]] = set()
        self._different: dict[tuple[str, str], str] = {}

    def run(self) -> str | None:
        while True:
            known = len(self._different)
            self._compared.clear()
            found = next(self._compare(self._reader.root, self._writer.root, ""), None)
            if found is not None or len(self._different) == known:
                return found

    def _compare(self, reader: Any, writer: Any, path: str) -> Iterator[str]:
        """The differences; of unions only the first."""
        self._steps += 1
        reader, writer = _in_full(reader, self._reader.names), _in_full(writer, self._writer.names)
        if self._steps > MAX_STEPS or self._is_late():
            yield "the schemas are too large to be compared"
        elif isinstance(writer, list):
            for branch in writer:
                yield from self._compare(reader, branch, path)
        elif not isinstance(reader, list):
            yield from self._compare_types(reader, writer, path)
        elif all(next(self._compare(branch, writer, path), None) for branch in reader):
            yield f"{path or '/'}: no branch of the reader's union can read {_type(writer)}"

    def _compare_types(self, reader: Any, writer: Any, path: str) -> Iterator[str]:
        kind, written, place = _type(reader), _type(writer), path or "/"
        if kind != written:
            if kind not in PROMOTIONS.get(written, ()):
                yield f"{place}: a reader of {kind} cannot read {written}"
        elif kind in NAMED and not _has_name_of(reader, writer):
            yield f"{place}: the reader's {kind} is {reader['name']}, the writer's is {writer['name']}"
        elif kind == "array":
            yield from self._compare(reader["items"], writer["items"], f"{path}/items")
        elif kind == "map":
            yield from self._compare(reader["values"], writer["values"], f"{path}/values")
        elif kind == "enum":
            known = set(reader["symbols"])
            absent = [symbol for symbol in writer["symbols"] if symbol not in known]
            if absent and "default" not in reader:
                yield f"{place}: the reader's enum has neither a default nor the symbols {absent}"
        elif kind in ("record", "error"):
            yield from self._compare_records(reader, writer, path)
        elif kind == "fixed" and reader["size"] != writer["size"]:
            yield f"{place}: the reader's size is {reader['size']}, the writer's is {writer['size']}"
        elif None not in (_decimal(reader), _decimal(writer)) and _decimal(reader) != _decimal(writer):
            yield f"{place}: precision or scale of the decimals differ"

    def _compare_records(self, reader: Any, writer: Any, path: str) -> Iterator[str]:
        pair = reader["name"], writer["name"]
        if pair not in self._compared and pair not in self._different:
            self._compared.add(pair)
            written = {field["name"]: field["type"] for field in writer["fields"]}
            for field in reader["fields"]:
                found = next(self._compare_field(field, written, path), None)
                if found is not None:
                    self._different[pair] = found
                    break
        if pair in self._different:
            yield self._different[pair]

    def _compare_field(self, field: Any, written: Mapping[str, Any], path: str) -> Iterator[str]:
        path = f"{path}/{field['name']}"
        name = next((each for each in (field["name"], *_aliases(field)) if each in written), None)
        if name is not None:
            yield from self._compare(field["type"], written[name], path)
        elif "default" not in field:
            yield f"{path}: the writer lacks this field, and it has no default"


def _in_full(schema: Any, names: Mapping[str, Any]) -> Any:
    """The definition, where a schema is the name of a type."""
    return schema if isinstance(schema, list) else names.get(_type(schema), schema)


def _type(schema: Any) -> str:
    return str(schema["type"] if isinstance(schema, dict) else schema)


def _decimal(schema: Any) -> tuple[Any, Any] | None:
    if not isinstance(schema, dict) or schema.get("logicalType") != "decimal":
        return None
    return schema.get("precision"), schema.get("scale", 0)


def _has_name_of(reader: Any, writer: Any) -> bool:
    """Whether the names without namespaces are equal, or the reader has the writer's name as an alias."""
    namespace, _, name = reader["name"].rpartition(".")
    aliases = [alias if "." in alias or not namespace else f"{namespace}.{alias}" for alias in _aliases(reader)]
    return name == writer["name"].rpartition(".")[2] or writer["name"] in aliases


def _aliases(schema: Any) -> list[str]:
    aliases = schema.get("aliases")
    return [alias for alias in aliases if isinstance(alias, str)] if isinstance(aliases, list) else []
