"""JSON Schema compatibility. A case is a reader schema, a writer schema, and whether the reader accepts all data."""

import random
import re
from typing import Any

import jsonschema
import pytest

from kafkalite.registry import json_constraints, json_schema
from tests.kit import budget, json_schemas

CLOSED = {"type": "object", "additionalProperties": False}
OPEN = {"type": "object"}
STRING, NUMBER, INTEGER, NULL = ({"type": kind} for kind in ("string", "number", "integer", "null"))


def parse(document: Any, **references: Any) -> json_constraints.SchemaNode:
    return json_constraints.translate(document, references.items(), is_strict=True)


def closed(**properties: Any) -> dict[str, Any]:
    return {**CLOSED, "properties": properties}


def optional(model: Any) -> dict[str, Any]:
    """As Pydantic writes `address: Address | None`."""
    return closed(address={"anyOf": [{"$ref": "#/$defs/Address"}, NULL]}) | {"$defs": {"Address": model}}


def tagged(tag: str, **properties: Any) -> dict[str, Any]:
    return closed(kind={"const": tag}, **properties) | {"required": ["kind"]}


def node(leaf: Any, **more: Any) -> dict[str, Any]:
    properties = {"next": {"$ref": "#/$defs/Node"}, "leaf": leaf}
    return {"$ref": "#/$defs/Node", "$defs": {"Node": {**CLOSED, "properties": properties, **more}}}


@pytest.mark.parametrize(
    ("reader", "writer", "accepts_all"),
    [
        (STRING, STRING, True),
        ({"type": "string", "title": "new"}, STRING, True),
        (NUMBER, INTEGER, True),
        (INTEGER, NUMBER, False),
        ({"type": ["string", "null"]}, STRING, True),
        ({}, STRING, True),
        (STRING, {}, False),
        (True, STRING, True),
        (STRING, False, True),
        (False, STRING, False),
        ({"type": "string", "maxLength": 9}, {"type": "string", "maxLength": 8}, True),
        ({"type": "string", "maxLength": 8}, {"type": "string", "maxLength": 9}, False),
        ({"type": "string", "maxLength": 8}, STRING, False),
        (STRING, {"type": "string", "pattern": "^a"}, True),
        ({"type": "string", "pattern": "^a"}, {"type": "string", "pattern": "^b"}, False),
        ({"enum": ["a", "b"]}, {"enum": ["a"]}, True),
        ({"enum": ["a"]}, {"enum": ["a", "b"]}, False),
        ({"enum": [1]}, {"const": True}, False),
        ({"enum": ["a", "b"]}, {"const": "b"}, True),
        ({"type": "array", "items": NUMBER}, {"type": "array", "items": INTEGER}, True),
        ({"type": "array", "items": INTEGER}, {"type": "array"}, False),
        ({"type": "array", "prefixItems": [INTEGER]}, {"type": "array"}, False),
        # a property more: only where no others were allowed
        ({**CLOSED, "properties": {"a": STRING}}, CLOSED, True),
        ({**OPEN, "properties": {"a": STRING}}, OPEN, False),
        ({**OPEN, "properties": {"a": {}}}, OPEN, True),
        # a property less: only where others are allowed now
        (OPEN, {**OPEN, "properties": {"a": STRING}}, True),
        (CLOSED, {**CLOSED, "properties": {"a": STRING}}, False),
        (OPEN, CLOSED, True),
        (CLOSED, OPEN, False),
        ({**OPEN, "required": ["a"]}, OPEN, False),
        (OPEN, {**OPEN, "required": ["a"]}, True),
        ({"anyOf": [STRING, NULL]}, {"type": "string", "title": "a name"}, True),
        ({"anyOf": [STRING, NULL]}, {"anyOf": [STRING]}, True),
        ({"anyOf": [STRING]}, {"anyOf": [STRING, NULL]}, False),
        ({"oneOf": [STRING, NULL]}, {"oneOf": [STRING]}, True),
        ({"oneOf": [NUMBER, INTEGER]}, INTEGER, False),
        ({"oneOf": [STRING, NULL]}, {"type": ["null", "string"]}, True),
        ({"type": ["null", "string"]}, {"anyOf": [STRING, NULL]}, True),
        ({"oneOf": [tagged("a", x=NUMBER), tagged("b")]}, {"oneOf": [tagged("a", x=INTEGER)]}, True),
        ({"oneOf": [closed(x=NUMBER), closed(y=NUMBER)]}, {"oneOf": [closed(x=NUMBER)]}, False),
        ({"oneOf": [closed(x=NULL), closed(y=NULL), NULL]}, {"oneOf": [closed(x=NULL), closed(y=NULL)]}, True),
        (optional(closed(a=STRING) | {"description": "d"}), optional(closed(a=STRING)), True),
        (optional(closed(a=STRING, b=NUMBER)), optional(closed(a=STRING)), True),
        (optional(closed(a=STRING)), optional(closed(a=STRING, b=NUMBER)), False),
        ({"allOf": [{"maxLength": 4}, STRING]}, {"enum": ["tea", "pot"]}, True),
        ({"pattern": r"^\p{L}+$"}, {"enum": ["tea", "thé"]}, True),
        ({"pattern": "^t"}, {"enum": ["tea", "pot"]}, False),
        ({"enum": [1.0]}, {"const": 1}, True),
        ({"multipleOf": 0.1}, {"multipleOf": 0.3}, True),
        ({"multipleOf": 4}, {"multipleOf": 6}, False),
        ({"minimum": 1}, {**INTEGER, "exclusiveMinimum": 0}, True),
        ({"minimum": 1}, {**NUMBER, "exclusiveMinimum": 0}, False),
        ({"not": NULL}, STRING, True),
        ({"not": NUMBER}, {"not": INTEGER}, False),
        ({"items": [NULL, NUMBER], "additionalItems": False}, {"prefixItems": [NULL], "items": False}, True),
        ({"prefixItems": [NULL, NUMBER]}, {"prefixItems": [NULL]}, False),
        ({**CLOSED, "patternProperties": {"^x": NUMBER}}, closed(x1=INTEGER), True),
        ({**CLOSED, "patternProperties": {"^x": NUMBER}}, closed(y1=INTEGER), False),
        ({"dependentRequired": {"a": ["b"]}}, {"dependencies": {"a": ["b", "c"]}}, True),
        ({"dependentRequired": {"a": ["b", "c"]}}, {"dependencies": {"a": ["b"]}}, False),
        ({"required": ["b"]}, {"required": ["a"]}, False),
        ({**STRING, "connect.index": 1}, {**STRING, "connect.index": 0}, True),
        ({"type": "object", "unevaluatedProperties": False}, {**OPEN, "allOf": [OPEN]}, False),
        (node(NUMBER), node(INTEGER), True),
        (node(INTEGER), node(NUMBER), False),
        # the target of an unchanged reference has changed
        (*({"$defs": node(leaf)["$defs"], "not": {"$ref": "#/$defs/Node"}} for leaf in (NUMBER, INTEGER)), False),
    ],
)
def test_a_change_is_accepted_if_all_old_documents_still_pass(reader: Any, writer: Any, accepts_all: bool) -> None:
    difference = json_schema.difference(parse(reader), parse(writer))
    assert (difference is None) is accepts_all, difference


def test_a_referenced_schema_is_compared_and_the_reason_has_a_path() -> None:
    root = closed(city={"$ref": "city#/definitions/name"})
    old, new = (parse(root, city={"definitions": {"name": {"maxLength": limit}}}) for limit in (5, 9))
    assert json_schema.difference(new, old) is None
    assert re.match(r"#/properties/city: maxLength .*reject", str(json_schema.difference(old, new)))


@pytest.mark.parametrize("old", [OPEN, {**OPEN, "properties": {"item": {}}}])
def test_a_property_added_to_an_open_schema_is_refused_with_the_remedy(old: Any) -> None:
    new = {**OPEN, "properties": {"note": STRING}}

    difference = json_schema.difference(parse(new), parse(old))

    assert difference is not None
    assert difference.startswith("#/properties/note: ")
    assert '"additionalProperties": false' in difference


def test_a_narrowed_property_is_not_reported_as_a_new_one() -> None:
    old = {**OPEN, "properties": {"note": {}}}
    new = {**OPEN, "properties": {"note": STRING}}

    difference = json_schema.difference(parse(new), parse(old))

    assert difference is not None
    assert difference.startswith("#/properties/note: the type ")


def test_a_large_union_is_compared_in_few_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_schema, "MAX_STEPS", 15_000)
    branches = [tagged(str(number), x=INTEGER) for number in range(100)]
    wider = [tagged("new"), tagged("0", x=NUMBER), *branches[1:]]
    assert json_schema.difference(parse({"oneOf": wider}), parse({"oneOf": branches})) is None


def test_a_validator_confirms_compatibility_results(seed: int, request: pytest.FixtureRequest) -> None:
    generator = random.Random(seed)
    confirmed = 0
    count = budget.size(2000, release=20_000) if request.config.getoption("--full") else 150
    for _ in range(count):
        writer = json_schemas.schema(generator)
        reader = json_schemas.changed(generator, writer)
        assert json_schema.difference(parse(writer), parse(writer)) is None, writer
        if json_schema.difference(parse(reader), parse(writer)) is None:
            documents = json_schemas.valid_documents(generator, writer)
            assert json_schemas.rejected(reader, documents) == [], (reader, writer)
            confirmed += bool(documents)
    assert confirmed > count // 5


@pytest.mark.parametrize(
    "document",
    [
        5,
        None,
        [],
        {"type": 5},
        {"type": "text"},
        {"properties": []},
        {"pattern": "("},
        {"pattern": "(?i)(?P<a>"},
        {"pattern": "a" * 10_001},
        {"patternProperties": {"[": {}}},
        {"$defs": {"a": {"type": "text"}}},
        {"$ref": "#/$defs/missing"},
        {"$ref": "file:///etc/passwd"},
        {"$ref": "http://127.0.0.1:1/schema.json"},
        {"anyOf": [{"$ref": "#"}]},
        {"$schema": "http://json-schema.org/draft-03/schema#"},
    ],
)
def test_what_is_not_a_schema_is_refused(document: Any) -> None:
    with pytest.raises(ValueError):
        parse(document)


DRAFT_7 = {"$schema": "http://json-schema.org/draft-07/schema#"}
DRAFT_2019, DRAFT_2020 = ({"$schema": f"https://json-schema.org/draft/{n}/schema"} for n in ("2019-09", "2020-12"))
DEPENDENT = {"dependencies": {"a": ["b"]}}
UNEVALUATED = {"contains": NULL, "unevaluatedItems": False}


@pytest.mark.parametrize(
    ("reader", "writer", "document"),
    [
        (DRAFT_7 | DEPENDENT, DRAFT_2019 | DEPENDENT, {"a": 1}),
        (DRAFT_7 | DEPENDENT, DRAFT_2020 | DEPENDENT, {"a": 1}),
        (DRAFT_2020 | {"allOf": [DRAFT_7 | DEPENDENT | {"$id": "urn:a"}]}, DRAFT_2020, {"a": 1}),
    ],
)
def test_a_keyword_binds_only_in_its_drafts(reader: Any, writer: Any, document: Any) -> None:
    jsonschema.validate(document, writer)
    with pytest.raises(jsonschema.ValidationError):
        jsonschema.validate(document, reader)
    assert json_schema.difference(parse(reader), parse(writer))
    assert json_schema.difference(parse(writer), parse(reader)) is None


INVALID = {"multipleOf": 0}


@pytest.mark.parametrize(
    "document",
    [
        {"$ref": "#/x", "x": INVALID},
        {"$ref": "#/x", "x": {"items": {"type": "text"}}},
        {"$ref": "#/x", "x": {"$ref": "#/y"}, "y": INVALID},
        {"$ref": "#/default", "default": INVALID},
        {"$ref": "urn:x", "x": INVALID | {"$id": "urn:x"}},
        {"$ref": "other#/x"},
        DRAFT_7 | {"$ref": "#/$defs/x", "$defs": {"x": INVALID}},
        DRAFT_7 | {"allOf": [DRAFT_2020 | {"$id": "urn:x", "prefixItems": [INVALID]}]},
        DRAFT_2020 | {"additionalItems": INVALID},
    ],
)
def test_an_invalid_subschema_is_refused_where_the_metaschema_does_not_look(document: Any) -> None:
    with pytest.raises(ValueError):
        parse(document, other={"x": INVALID})


def test_the_target_of_a_reference_is_validated_in_its_own_draft() -> None:
    positive = {"minimum": 0, "exclusiveMinimum": True}
    draft_4 = {"$schema": "http://json-schema.org/draft-04/schema#", "x": positive}

    reader = parse(DRAFT_2020 | {"$ref": "other#/x"}, other=draft_4)

    assert json_schema.difference(reader, parse({"exclusiveMinimum": 0})) is None


def test_contains_evaluates_items_only_since_2020() -> None:
    assert json_schema.difference(parse(DRAFT_2019 | UNEVALUATED), parse(DRAFT_2020 | UNEVALUATED))


@pytest.mark.parametrize("pattern", [r"(?i)^abc$", r"^(?P<year>\d+)-(?P=year)$", r"\A\d+\Z"])
def test_a_python_pattern_is_accepted_but_never_evaluated(pattern: str) -> None:
    schema = STRING | {"pattern": pattern}
    assert json_schema.difference(parse(schema), parse(schema | {"maxLength": 3})) is None
    assert "cannot determine" in str(json_schema.difference(parse(schema), parse({"const": "abc"})))
