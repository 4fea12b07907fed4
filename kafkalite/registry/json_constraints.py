"""Validates JSON Schemas, and translates them to constraints that are the same for all drafts.

A `SchemaNode` is a subschema: a document must satisfy all of its constraints. References are resolved, so nodes may
form cycles. Annotations, `format` and unknown keywords are dropped, because they never reject a document.

A schema without `$schema` may use the keywords of any draft: Java clients assume draft 7, and Pydantic writes 2020-12.
"""

import json
import math
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from fractions import Fraction
from functools import cached_property, lru_cache
from graphlib import CycleError, TopologicalSorter
from time import thread_time
from typing import Any, Final, NamedTuple
from urllib.parse import unquote, urljoin

import jsonschema_rs

NON_INTEGER: Final = "number"
"""The type of the numbers that are not integers. A schema's `"type": "number"` becomes this type and `integer`."""
TYPES: Final = frozenset(("null", "boolean", "object", "array", "string", "integer", NON_INTEGER))
"""Every JSON value has exactly one of these types."""
SIZES: Final = {"Length": "string", "Items": "array", "Properties": "object"}
"""The type that each pair of keywords such as `minLength` and `maxLength` applies to."""
MAX_PATTERN_CHARACTERS: Final = 10_000
MAX_PATTERN_SECONDS: Final = 1.0
"""The CPU time limit for compiling the regular expressions of one schema."""

_DRAFTS: Final = {"draft-03": 3, "draft-04": 4, "draft-06": 6, "draft-07": 7, "2019-09": 2019, "2020-12": 2020}
_INTRODUCED: Final = {
    **dict.fromkeys(("const", "contains", "propertyNames"), 6),
    **dict.fromkeys(("if", "then", "else"), 7),
    **dict.fromkeys(("dependentRequired", "dependentSchemas", "minContains", "maxContains", "$recursiveRef"), 2019),
    **dict.fromkeys(("unevaluatedProperties", "unevaluatedItems"), 2019),
    **dict.fromkeys(("prefixItems", "$dynamicRef"), 2020),
}
_REMOVED: Final = {"dependencies": 2019, "$recursiveRef": 2020}
_PYTHON_SYNTAX: Final = re.compile(r"^\(\?[aimsux]+\)|\(\?P=\w+\)|\\[AZz]|(\(\?)P(?=<)|(\\.)")
"""Python's syntax beyond ECMA-262: leading flags, named groups and anchors. Groups 1 and 2 are kept."""
_SCHEMA_MAPS: Final = ("properties", "patternProperties", "$defs", "definitions", "dependencies", "dependentSchemas")
_DATA: Final = ("enum", "const", "default", "examples")
_IN_PLACE: Final = frozenset(
    ("$ref", "$dynamicRef", "$recursiveRef", "allOf", "anyOf", "oneOf", "not", "if", "dependentSchemas", "dependencies")
)
"""The keywords whose subschemas apply to the same value."""


@dataclass(eq=False)
class SchemaNode:
    """A subschema."""

    constraints: list["Constraint"] = field(default_factory=list)


@dataclass(eq=False, frozen=True)
class Constraint:
    """A keyword, or several that depend on each other.

    keyword          value                            nodes
    type, enum       a set of types, or of `JsonValue`s
    minimum …        a `Limit`
    multipleOf       a `Fraction`
    pattern          its text
    required         a set of names
    properties       names, and patterns              one for each of them, and one for other properties
    items                                             one for each position, and one for the remaining items
    contains         the least and greatest count     one
    dependencies     a name                           the schema that applies if the name is present
    if                                                if, then, else
    """

    keyword: str
    value: Any = None
    nodes: tuple[SchemaNode, ...] = ()


class Limit(NamedTuple):
    """A lower or upper limit of a number, or of a size such as a string's length."""

    number: Fraction | float
    """It is a float only if it is infinite."""
    is_exclusive: bool = False


class JsonValue(NamedTuple):
    """A JSON value in a hashable form, in which 1 equals 1.0 but not true."""

    kind: str
    """One of `TYPES`."""
    content: Any
    """A `Fraction` for a number, a tuple of `JsonValue`s for an array, and sorted (name, value) pairs for an object."""


ANYTHING: Final = SchemaNode()
"""Also stands for an absent keyword."""
NOTHING: Final = SchemaNode([Constraint("type", frozenset())])


def json_value(value: Any) -> JsonValue:
    """Convert a value as `json.loads` returns it."""
    if isinstance(value, dict):
        return JsonValue("object", tuple(sorted((name, json_value(part)) for name, part in value.items())))
    if isinstance(value, list):
        return JsonValue("array", tuple(map(json_value, value)))
    if type(value) in (int, float):
        number = _number(value)
        kind = "integer" if number.denominator == 1 else NON_INTEGER
        return JsonValue(kind, number)
    return JsonValue({bool: "boolean", str: "string"}.get(type(value), "null"), value)


def _number(value: float) -> Fraction:
    return Fraction(str(value))


@lru_cache(maxsize=64)
def matcher(pattern: str) -> Any:
    """Return a validator of strings that runs in linear time. Raises `ValueError`, as for a lookahead."""
    return jsonschema_rs.Draft7Validator({"pattern": pattern}, pattern_options=jsonschema_rs.RegexOptions())


def translate(document: Any, references: Iterable[tuple[str, Any]], *, is_strict: bool) -> SchemaNode:
    """Return the root of a schema, given the schemas that it refers to by name. Raises `ValueError`.

    Without `is_strict`, for a schema that is already registered, its form and its patterns are not validated.
    """
    try:
        if is_strict:
            _check_form(document, _draft(document) or 7)
        return _Translator(document, dict(references), is_strict=is_strict).run()
    except (TypeError, AttributeError, LookupError, ArithmeticError, RecursionError) as error:
        raise ValueError(f"{type(error).__name__}: {error}") from None


def _draft(document: Any) -> int | None:
    declared = document.get("$schema", "") if isinstance(document, dict) else ""
    return next((number for name, number in _DRAFTS.items() if name in declared), None)


def _check_form(document: Any, draft: int) -> None:
    """Validate a schema against its metaschema. The library is never asked to follow a client's references."""
    if not isinstance(document, dict | bool):
        raise ValueError("a schema is an object or a boolean")  # noqa: TRY004  (a client sent the value)
    if draft == 3:
        raise ValueError("draft 3 of JSON Schema is not supported: use draft 7 or 2020-12")
    try:
        _metaschema(draft).validate(document)
    except jsonschema_rs.ValidationError as error:
        raise ValueError(f"#/{'/'.join(map(str, error.instance_path))}: {error.message[:500]}") from None


@lru_cache
def _metaschema(draft: int) -> Any:
    name = next(name for name, number in _DRAFTS.items() if number == draft)
    old_uri = f"http://json-schema.org/{name}/schema#"
    new_uri = f"https://json-schema.org/draft/{name}/schema"
    uri = old_uri if draft <= 7 else new_uri
    return jsonschema_rs.validator_for({"$schema": uri, "$ref": uri}, validate_formats=False)


class _Scope(NamedTuple):
    base: str
    """The URI that references are relative to."""
    draft: int | None


class _Translator:
    """Translates one schema and the documents that it refers to. Subschemas are identified by their `id()`."""

    def __init__(self, document: Any, references: Mapping[str, Any], *, is_strict: bool) -> None:
        self._documents = {**references, "": document}
        """The referenced schemas by name, and the schema itself under the empty name."""
        self._is_strict = is_strict
        self._pattern_seconds = 0.0
        self._patterns: set[str] = set()
        """The patterns that were found valid."""
        self._validated = {id(document)}
        """The subschemas that a metaschema has validated. `translate` does that for the root."""
        self._by_uri: dict[str, Any] = dict(self._documents)
        """What a `$ref` can name: the documents, and the subschemas that have an id or an anchor."""
        self._scopes: dict[int, _Scope] = {}
        self._nodes: dict[int, SchemaNode] = {}
        self._pending: list[Any] = []
        """The subschemas that have a node, in the order in which `run` fills in their constraints."""
        for name, indexed in self._documents.items():
            self._index(indexed, _Scope(name, _draft(indexed)))

    def run(self) -> SchemaNode:
        """Translate all subschemas that the root reaches, and return the root. Raises `ValueError`."""
        root = self._node(self._documents[""])
        for schema in self._pending:  # the list grows while the loop runs
            self._nodes[id(schema)].constraints += self._constraints(schema)

        in_place = {
            node: [
                part for constraint in node.constraints if constraint.keyword in _IN_PLACE for part in constraint.nodes
            ]
            for node in self._nodes.values()
        }
        try:
            TopologicalSorter(in_place).prepare()
        except CycleError:
            raise ValueError("a $ref leads back to itself for the same value, so validation would not end") from None
        return root

    def _index(self, schema: Any, scope: _Scope) -> None:
        """Record the scope of each subschema, and those that have an id or an anchor."""
        if isinstance(schema, list):
            for part in schema:
                self._index(part, scope)
            return
        if not isinstance(schema, dict):
            return

        uri = schema.get("id" if scope.draft == 4 else "$id")
        if isinstance(uri, str):
            address, _, anchor = uri.partition("#")
            scope = _Scope(urljoin(scope.base, address), _draft(schema) or scope.draft)
            self._by_uri.setdefault(f"{scope.base}#{anchor}" if anchor else scope.base, schema)
        for keyword in schema.keys() & {"$anchor", "$dynamicAnchor"}:
            self._by_uri[f"{scope.base}#{schema[keyword]}"] = schema
        self._scopes[id(schema)] = scope

        for keyword, value in schema.items():
            if keyword in _SCHEMA_MAPS and type(value) is dict:
                self._index(list(value.values()), scope)
            elif keyword not in _DATA:
                self._index(value, scope)

    def _node(self, schema: Any) -> SchemaNode:
        """Return the node of a subschema. A new one stays empty until `run` fills it, so that cycles are possible."""
        if isinstance(schema, bool):
            return SchemaNode() if schema else NOTHING
        if not isinstance(schema, dict):
            raise ValueError(f"{json.dumps(schema)[:100]} is not a schema")  # noqa: TRY004  (a client sent the value)
        if id(schema) not in self._nodes:
            self._nodes[id(schema)] = SchemaNode()
            self._pending.append(schema)
        return self._nodes[id(schema)]

    def _child(self, schema: Mapping[str, Any], *keywords: str) -> SchemaNode:
        """Return the node of the first of these keywords that a schema has."""
        return next((self._node(schema[keyword]) for keyword in keywords if keyword in schema), ANYTHING)

    def _reference(self, reference: str, scope: _Scope) -> Constraint:
        """Resolve a `$ref` to an `allOf` of its target. A metaschema is not loaded, and is compared by its URI."""
        address, _, fragment = reference.partition("#")
        candidates = (urljoin(scope.base, address), address)
        uri = next((candidate for candidate in candidates if candidate in self._by_uri), None)
        if uri is None and "//json-schema.org/" in address:
            return Constraint("metaschema", reference)

        try:
            target = self._by_uri[uri or address]
            if fragment.startswith("/"):
                target = _follow_pointer(target, unquote(fragment))
            elif fragment:
                target = self._by_uri[f"{self._scopes[id(target)].base}#{fragment}"]
        except LookupError, TypeError, ValueError:
            raise ValueError(f"the $ref {reference!r} cannot be resolved: fix it, or add a reference") from None

        if id(target) not in self._scopes:
            self._index(target, scope)
        # The target may be where no metaschema looks, such as under an unknown keyword.
        self._check_subschema(target)
        return Constraint("allOf", None, (self._node(target),))

    def _check_subschema(self, schema: Any) -> None:
        """Validate a part of a new schema against the metaschema of its own draft, once. Raises `ValueError`."""
        if not self._is_strict or not isinstance(schema, dict) or id(schema) in self._validated:
            return
        self._validated.add(id(schema))
        scope = self._scopes.get(id(schema), _Scope("", None))
        _check_form(schema, scope.draft or 7)

    def _constraints(self, whole: dict[str, Any]) -> Iterator[Constraint]:
        """Yield the constraints of a subschema. `whole` includes the keywords that its draft ignores."""
        scope = self._scopes.get(id(whole), _Scope("", None))
        schema = _effective(whole, scope.draft)
        if self._is_strict and scope.draft is None:
            for part in _newer_subschemas(schema):
                _check_form(part, 7)
        if "$schema" in whole:  # The metaschema of the enclosing draft may not know this draft's keywords.
            self._check_subschema(whole)

        if "$ref" in schema:
            yield self._reference(schema["$ref"], scope)
        for pattern in schema.get("patternProperties", ()):
            self._check_pattern(pattern)
        if "pattern" in schema:
            self._check_pattern(schema["pattern"])

        yield from _value_constraints(schema)
        yield from self._object_constraints(schema)
        yield from self._array_constraints(schema)
        yield from self._logical_constraints(schema)
        yield from self._contextual_constraints(schema, whole, scope)

    def _logical_constraints(self, schema: Mapping[str, Any]) -> Iterator[Constraint]:
        for keyword in ("allOf", "anyOf", "oneOf"):
            if keyword in schema:
                yield Constraint(keyword, None, tuple(map(self._node, schema[keyword])))
        if "not" in schema:
            yield Constraint("not", None, (self._node(schema["not"]),))
        if "if" in schema:
            yield Constraint("if", None, tuple(self._child(schema, keyword) for keyword in ("if", "then", "else")))

    def _contextual_constraints(
        self, schema: Mapping[str, Any], whole: dict[str, Any], scope: _Scope
    ) -> Iterator[Constraint]:
        """Yield the keywords whose meaning depends on their context. Two are equal only if their contexts are too."""
        # The constraint's value tells draft 2019-09 apart, in which `contains` evaluates no items.
        for keyword in ("unevaluatedProperties", "unevaluatedItems"):
            if keyword in schema and _has_applicators(schema):
                yield Constraint(keyword, scope.draft == 2019, (self._node(schema[keyword]), self._node(whole)))
        for keyword in ("$dynamicRef", "$recursiveRef"):
            if keyword in schema:
                yield Constraint(keyword, (schema[keyword], self._text))

    @cached_property
    def _text(self) -> str:
        return json.dumps(self._documents, sort_keys=True)

    def _check_pattern(self, pattern: str) -> None:
        """Raise `ValueError` if a new schema's regular expression is invalid, or too costly to compile."""
        if not self._is_strict or pattern in self._patterns:
            return
        if self._pattern_seconds > MAX_PATTERN_SECONDS:
            raise ValueError(f"its patterns take more than {MAX_PATTERN_SECONDS:g} s to compile: use fewer")
        if len(pattern) > MAX_PATTERN_CHARACTERS:
            raise ValueError(f"a pattern has {len(pattern)} characters: use at most {MAX_PATTERN_CHARACTERS}")

        started = thread_time()
        try:
            # Only the syntax is checked. `matcher` refuses the original, so no proof relies on this approximation.
            plain = _PYTHON_SYNTAX.sub(lambda match: match[1] or match[2] or ".", pattern)
            jsonschema_rs.Draft7Validator({"pattern": plain})
        except ValueError:
            raise ValueError(f"the pattern {pattern[:100]!r} is not valid in ECMA-262, or is too complex") from None
        self._patterns.add(pattern)
        self._pattern_seconds += thread_time() - started

    def _object_constraints(self, schema: Mapping[str, Any]) -> Iterator[Constraint]:
        named = dict(sorted(schema.get("properties", {}).items()))
        patterns = dict(sorted(schema.get("patternProperties", {}).items()))
        # Without applicators such as `allOf`, `unevaluatedProperties` means the same as `additionalProperties`.
        unevaluated = [] if _has_applicators(schema) else ["unevaluatedProperties"]
        others = self._child(schema, "additionalProperties", *unevaluated)
        if named or patterns or others is not ANYTHING:
            nodes = (*map(self._node, [*named.values(), *patterns.values()]), others)
            positions = {name: index for index, name in enumerate(named)}
            yield Constraint("properties", (positions, tuple(patterns)), nodes)

        if schema.get("required"):
            yield Constraint("required", frozenset(schema["required"]))
        if "propertyNames" in schema:
            yield Constraint("propertyNames", None, (self._node(schema["propertyNames"]),))
        for keyword in ("dependencies", "dependentRequired", "dependentSchemas"):
            for name, value in sorted(schema.get(keyword, {}).items()):
                if type(value) is list:
                    node = SchemaNode([Constraint("required", frozenset(value))])
                else:
                    node = self._node(value)
                yield Constraint("dependencies", name, (node,))

    def _array_constraints(self, schema: Mapping[str, Any]) -> Iterator[Constraint]:
        is_tuple = isinstance(schema.get("items"), list)  # the form before draft 2020-12
        # Without applicators such as `allOf`, `unevaluatedItems` applies to all items after the prefix.
        unevaluated = [] if _has_applicators(schema) else ["unevaluatedItems"]
        if is_tuple:
            prefix = schema["items"]
            others = self._child(schema, "additionalItems", *unevaluated)
        else:
            prefix = schema.get("prefixItems", ())
            others = self._child(schema, "items", *unevaluated)

        if prefix or others is not ANYTHING:
            yield Constraint("items", None, (*map(self._node, prefix), others))
        if "additionalItems" in schema and not is_tuple:  # it has no effect, but Confluent's registry compares it
            self._check_subschema(schema["additionalItems"])  # The metaschema of 2020-12 lacks this keyword.
            yield Constraint("additionalItems", None, (self._node(schema["additionalItems"]),))
        if "contains" in schema:
            counts = _number(schema.get("minContains", 1)), float(schema.get("maxContains", math.inf))
            yield Constraint("contains", counts, (self._node(schema["contains"]),))


def _follow_pointer(target: Any, pointer: str) -> Any:
    """Return the part of a document that a JSON pointer names (RFC 6901)."""
    for step in pointer.split("/")[1:]:
        name = step.replace("~1", "/").replace("~0", "~")
        target = target[int(step)] if type(target) is list else target[name]
    return target


def _effective(schema: dict[str, Any], draft: int | None) -> dict[str, Any]:
    """Return the keywords that a draft does not ignore."""
    if draft is None:
        return schema
    if draft <= 7 and "$ref" in schema:
        return {"$ref": schema["$ref"]}
    return {
        keyword: value
        for keyword, value in schema.items()
        if _INTRODUCED.get(keyword, 0) <= draft < _REMOVED.get(keyword, math.inf)
    }


def _newer_subschemas(schema: Mapping[str, Any]) -> Iterator[Any]:
    """Yield the subschemas that the metaschema of draft 7 does not validate."""
    yield from (part for keyword in ("$defs", "dependentSchemas") for part in schema.get(keyword, {}).values())
    yield from schema.get("prefixItems", ())
    yield from (schema[keyword] for keyword in ("unevaluatedProperties", "unevaluatedItems") if keyword in schema)


def _has_applicators(schema: Mapping[str, Any]) -> bool:
    """Return whether other subschemas decide which properties or items are unevaluated."""
    return "contains" in schema or not _IN_PLACE.isdisjoint(schema)


def _value_constraints(schema: Mapping[str, Any]) -> Iterator[Constraint]:
    """Yield the constraints on a value's type, content and size. None of them has subschemas."""
    if "type" in schema:
        declared = schema["type"]
        types = frozenset([declared] if isinstance(declared, str) else declared)
        if "number" in types:
            types |= {"integer"}
        yield Constraint("type", types)
    if "enum" in schema:
        yield Constraint("enum", frozenset(map(json_value, schema["enum"])))
    if "const" in schema:
        yield Constraint("enum", frozenset([json_value(schema["const"])]))
    yield from _limit_constraints(schema)
    if "multipleOf" in schema:
        yield Constraint("multipleOf", _number(schema["multipleOf"]))
    if "pattern" in schema:
        yield Constraint("pattern", schema["pattern"])
    if schema.get("uniqueItems"):
        yield Constraint("uniqueItems")


def _limit_constraints(schema: Mapping[str, Any]) -> Iterator[Constraint]:
    for keyword in ("minimum", "maximum"):
        exclusive = schema.get(f"exclusive{keyword.title()}", False)  # a flag in draft 4, and a limit in later ones
        if keyword in schema:
            yield Constraint(keyword, Limit(_number(schema[keyword]), is_exclusive=exclusive is True))
        if not isinstance(exclusive, bool):
            yield Constraint(keyword, Limit(_number(exclusive), is_exclusive=True))

    for keyword in (side + size for side in ("min", "max") for size in SIZES):
        if keyword in schema:
            yield Constraint(keyword, Limit(_number(schema[keyword])))
