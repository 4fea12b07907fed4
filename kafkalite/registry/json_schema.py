"""Validates JSON Schemas, and checks whether one accepts every document that another accepts.

These differences are analyzed:

- `type`, where integers are numbers; `enum` and `const`; lower and upper limits; `items`
- properties: an undeclared property has the schema of `additionalProperties`. A property may therefore be added to a
  closed schema, but not to an open one.
- `required`; additional branches in `anyOf`; `$ref` within the document

Some other keywords may be removed, because that only makes a schema accept more. Any other change is considered
incompatible. Titles, descriptions and other annotations may change.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from jsonschema.exceptions import SchemaError
from jsonschema.validators import Draft3Validator, Draft7Validator, validator_for

ANNOTATIONS: Final = {
    *("$comment", "$id", "id", "$schema", "$anchor", "$defs", "definitions", "title", "description", "default"),
    *("examples", "deprecated", "readOnly", "writeOnly", "format", "contentEncoding", "contentMediaType"),
}
"""Keywords that never reject a document."""
LOWER_LIMITS: Final = {"minimum", "exclusiveMinimum", "minLength", "minItems", "minProperties"}
UPPER_LIMITS: Final = {"maximum", "exclusiveMaximum", "maxLength", "maxItems", "maxProperties"}
REMOVABLE: Final = {
    *("pattern", "multipleOf", "uniqueItems", "propertyNames", "dependentRequired", "allOf", "oneOf", "anyOf", "not"),
    *("enum", "const"),
    *LOWER_LIMITS,
    *UPPER_LIMITS,
}
"""Keywords whose removal makes a schema accept more."""
PROPERTY_KEYWORDS: Final = {"properties", "additionalProperties", "required"}
TYPES: Final = {"null", "boolean", "object", "array", "number", "integer", "string"}
MAX_STEPS: Final = 200_000
MAX_PAIRS: Final = 1_000_000
"""The limit on pairs of items in arrays, except arrays of names or numbers. Validation visits each pair."""


class JsonSchema(NamedTuple):
    """A valid schema, and the schemas that it refers to."""

    root: Any
    references: tuple[Any, ...]


def parse(document: Any, references: Iterable[Any]) -> JsonSchema:
    """Validate a schema. Raises `ValueError`."""
    if not isinstance(document, dict | bool):
        raise ValueError("a schema is an object or a boolean")  # noqa: TRY004  (a value that a client sent)
    if _pairs(document) > MAX_PAIRS:
        raise ValueError(f"its arrays have more than {MAX_PAIRS} pairs of objects: split it, and use references")
    try:
        validator = validator_for(document, Draft7Validator)
        if validator is Draft3Validator:
            raise ValueError("draft 3 of JSON Schema is not supported: use draft 7 or 2020-12")
        validator.check_schema(document, format_checker=None)  # it would compile patterns with Python's `re`
    except SchemaError as error:
        raise ValueError(f"{error.json_path}: {error.message}") from None
    except (TypeError, AttributeError, RecursionError) as error:
        raise ValueError(f"{type(error).__name__}: {error}") from None
    return JsonSchema(document, tuple(references))


def _pairs(value: Any) -> int:
    if isinstance(value, dict):
        return sum(map(_pairs, value.values()))
    if not isinstance(value, list) or {*map(type, value)} in ({str}, {int}, {float}, {int, float}):
        return 0
    return len(value) * (len(value) - 1) // 2 + sum(map(_pairs, value))


def difference(reader: JsonSchema, writer: JsonSchema, is_timed_out: Callable[[], bool] = bool) -> str | None:
    """Explain why the reader's schema may reject a document that the writer's accepts, or return None."""
    return next(_Comparison(reader, writer, is_timed_out).run(), None)


class _Comparison:
    def __init__(self, reader: JsonSchema, writer: JsonSchema, is_timed_out: Callable[[], bool]) -> None:
        self._is_timed_out = is_timed_out
        self._reader = reader
        self._writer = writer
        self._has_same_definitions = _text(_definitions(reader)) == _text(_definitions(writer))
        self._compared: set[tuple[int, int]] = set()

    def run(self) -> Iterator[str]:
        return self._compare(self._reader.root, self._writer.root, "#")

    def _compare(self, reader: Any, writer: Any, path: str) -> Iterator[str]:
        """Yield the ways in which the reader may be stricter."""
        reader, writer = _resolve_ref(reader, self._reader.root), _resolve_ref(writer, self._writer.root)
        if writer is False or reader is True or reader == {} or (id(reader), id(writer)) in self._compared:
            return
        self._compared.add((id(reader), id(writer)))
        if len(self._compared) > MAX_STEPS or self._is_timed_out():
            yield "the schemas are too large to be compared"
        elif reader is False:
            yield f"{path}: no value is allowed here anymore"
        else:
            yield from self._compare_keywords(reader, {} if writer is True else writer, path)

    def _compare_keywords(self, reader: Any, writer: Any, path: str) -> Iterator[str]:
        types = _types(writer)
        rejected = types - _types(reader)
        if rejected:
            yield f"{path}: the type {' or '.join(sorted(rejected))} is rejected"
        if "object" in types:
            yield from self._compare_properties(reader, writer, path)
        has_plain_items = all(isinstance(each.get("items", True), dict | bool) for each in (reader, writer))
        if has_plain_items and "array" in types:
            yield from self._compare(reader.get("items", True), writer.get("items", True), f"{path}/items")
        analyzed = ANNOTATIONS | PROPERTY_KEYWORDS | {"type"} | ({"items"} if has_plain_items else set())
        for keyword in sorted((reader.keys() | writer.keys()) - analyzed):
            if not self._allows(keyword, reader, writer):
                yield f"{path}: {keyword} may reject documents that were valid"

    def _compare_properties(self, reader: Any, writer: Any, path: str) -> Iterator[str]:
        named, written = reader.get("properties", {}), writer.get("properties", {})
        others, written_others = _other_properties(reader), _other_properties(writer)
        unnamed = True if writer.keys() & {"patternProperties", "unevaluatedProperties"} else written_others
        for name in sorted(named.keys() | written.keys()):
            yield from self._compare(named.get(name, others), written.get(name, unnamed), f"{path}/properties/{name}")
        yield from self._compare(others, written_others, f"{path}/additionalProperties")
        required = set(writer.get("required", []))
        for name in reader.get("required", []):
            if name not in required:
                yield f"{path}: the property {name!r} is required"

    def _allows(self, keyword: str, reader: Any, writer: Any) -> bool:
        """Return whether the reader's keyword accepts everything that the writer's schema does."""
        if keyword not in reader:
            return keyword in REMOVABLE and not reader.keys() & {"unevaluatedProperties", "unevaluatedItems"}
        limit, written = reader[keyword], writer.get(keyword)
        if keyword in writer and self._is_same(limit, written):
            return True
        if keyword in ("enum", "const"):
            values = _values(writer)
            return values is not None and values <= (_values({keyword: limit}) or set())
        if keyword == "anyOf":
            branches = [writer] if written is None else written
            by_text = {_text(_without_annotations(each)): _without_annotations(each) for each in limit}
            return all(
                _text(one) in by_text and self._is_same(by_text[_text(one)], one)
                for one in map(_without_annotations, branches)
            )
        if not _is_number(limit) or not _is_number(written):
            return False
        return (keyword in LOWER_LIMITS and limit <= written) or (keyword in UPPER_LIMITS and limit >= written)

    def _is_same(self, reader: Any, writer: Any) -> bool:
        """Return whether two subschemas are equal, including what they refer to."""
        text = _text(reader)
        return text == _text(writer) and (self._has_same_definitions or 'ref": ' not in text.lower())


def _other_properties(schema: Mapping[str, Any]) -> Any:
    """Return the schema of undeclared properties."""
    return schema.get("additionalProperties", schema.get("unevaluatedProperties", True))


def _without_annotations(schema: Any) -> Any:
    return {key: each for key, each in schema.items() if key not in ANNOTATIONS} if isinstance(schema, dict) else schema


def _text(value: Any) -> str:
    return json.dumps(value, sort_keys=True)  # 1, 1.0 and true are equal in Python, and not here


def _definitions(schema: JsonSchema) -> Any:
    """Return everything that a `$ref` may point to: the definitions, or else the entire document."""
    root = schema.root
    if not isinstance(root, dict):
        return []
    text = _text(root)
    elsewhere = text.lower().count('ref": "') - text.count('"$ref": "#/$defs/') - text.count('"$ref": "#/definitions/')
    return [root if elsewhere else [root.get("$defs"), root.get("definitions")], schema.references]


def _resolve_ref(schema: Any, root: Any) -> Any:
    """Resolve a `$ref` within the document, if its only siblings are annotations."""
    seen = 0
    while isinstance(schema, dict) and str(schema.get("$ref", "")).startswith("#/") and seen < len(TYPES):
        if schema.keys() - ANNOTATIONS != {"$ref"}:
            return schema
        target = root
        for part in schema["$ref"][2:].split("/"):
            name = part.replace("~1", "/").replace("~0", "~")
            if not isinstance(target, dict) or name not in target:
                return schema
            target = target[name]
        if not isinstance(target, dict | bool):
            return schema
        schema, seen = target, seen + 1
    return schema


def _types(schema: Mapping[str, Any]) -> set[str]:
    declared = schema.get("type", sorted(TYPES))
    types = {declared} if isinstance(declared, str) else set(declared)
    return types | {"integer"} if "number" in types else types


def _values(schema: Mapping[str, Any]) -> set[str] | None:
    """Return the values that a schema is restricted to, as JSON."""
    if "const" in schema:
        return {_text(schema["const"])}
    return {_text(value) for value in schema["enum"]} if "enum" in schema else None


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)
