"""Which changes of a JSON Schema are accepted, each as what is read, what was written, and whether all of it passes."""

from typing import Any

import pytest

from kafkalite.registry import json_schema

CLOSED = {"type": "object", "additionalProperties": False}
OPEN = {"type": "object"}
STRING, NUMBER, INTEGER, NULL = ({"type": kind} for kind in ("string", "number", "integer", "null"))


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
        ({"oneOf": [STRING, NULL]}, {"oneOf": [STRING]}, False),
        ({"type": "object", "unevaluatedProperties": False}, {**OPEN, "allOf": [OPEN]}, False),
        (node(NUMBER), node(INTEGER), True),
        (node(INTEGER), node(NUMBER), False),
        # what is behind an unchanged reference has changed
        ({**node(INTEGER), "not": {"$ref": "#/$defs/Node"}}, {**node(NUMBER), "not": {"$ref": "#/$defs/Node"}}, False),
    ],
)
def test_a_change_is_accepted_if_all_old_documents_still_pass(reader: Any, writer: Any, accepts_all: bool) -> None:
    found = json_schema.difference(json_schema.parse(reader, ()), json_schema.parse(writer, ()))
    assert (found is None) is accepts_all, found


@pytest.mark.parametrize(
    "document",
    [
        5,
        None,
        [],
        {"type": 5},
        {"type": "text"},
        {"properties": []},
        {"$schema": "http://json-schema.org/draft-03/schema#"},
    ],
)
def test_what_is_not_a_schema_is_refused(document: Any) -> None:
    with pytest.raises(ValueError):
        json_schema.parse(document, ())
