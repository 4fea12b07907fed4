"""Avro's schema resolution rules, each as a pair of schemas, compared with the Avro project's own checker."""

import json
import re
from typing import Any

import pytest
from avro import schema as apache_schema
from avro.compatibility import ReaderWriterCompatibilityChecker, SchemaCompatibilityType
from avro.errors import AvroException
from avro.schema import parse as parse_with_avro

from kafkalite.registry import avro


def record(*fields: Any, name: str = "R", **more: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": list(fields), **more}


def field(name: str, kind: Any, **more: Any) -> dict[str, Any]:
    return {"name": name, "type": kind, **more}


def enum(*symbols: str, **more: Any) -> dict[str, Any]:
    return {"type": "enum", "name": "E", "symbols": list(symbols), **more}


def tree(leaf: str) -> dict[str, Any]:
    return record(field("value", leaf), field("next", ["null", "R"]))


def fixed(size: int, name: str = "F") -> dict[str, Any]:
    return {"type": "fixed", "name": name, "size": size}


def decimal(scale: int) -> dict[str, Any]:
    return {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": scale}


RULES = [
    # reader, writer, whether it can read
    ("int", "int", True),
    ("long", "int", True),
    ("double", "int", True),
    ("double", "float", True),
    ("int", "long", False),
    ("float", "double", False),
    ("string", "bytes", True),
    ("bytes", "string", True),
    ("string", "int", False),
    ({"type": "array", "items": "long"}, {"type": "array", "items": "int"}, True),
    ({"type": "array", "items": "int"}, {"type": "array", "items": "long"}, False),
    ({"type": "map", "values": "int"}, {"type": "map", "values": "string"}, False),
    ({"type": "map", "values": "int"}, {"type": "array", "items": "int"}, False),
    (fixed(4), fixed(4), True),
    (fixed(4), fixed(5), False),
    (fixed(4), fixed(4, "G"), False),
    (enum("A", "B"), enum("A"), True),
    (enum("A"), enum("A", "B"), False),
    (enum("A", default="A"), enum("A", "B"), True),
    (["null", "int"], "int", True),
    (["null", "long"], "int", True),
    (["null", "int"], "string", False),
    ("int", ["int"], True),
    ("int", ["null", "int"], False),
    (["null", "int", "string"], ["null", "int"], True),
    (["null", "int"], ["null", "int", "string"], False),
    (record(field("a", "int")), record(field("a", "int"), field("b", "int")), True),
    (record(field("a", "int"), field("b", "int")), record(field("a", "int")), False),
    (record(field("a", "int"), field("b", "int", default=1)), record(field("a", "int")), True),
    (record(field("b", "int", aliases=["a"])), record(field("a", "int")), True),
    (record(field("a", "int")), record(field("a", "int"), name="S"), False),
    (record(field("a", "int"), name="x.R"), record(field("a", "int"), name="y.R"), True),
    (record(field("a", "int"), aliases=["S"]), record(field("a", "int"), name="S"), True),
    (tree("long"), tree("int"), True),
    (tree("int"), tree("long"), False),
    (fixed(0), fixed(0), True),
    (fixed(1), fixed(0), False),
    (record(field("a", ["null", fixed(0)]), field("b", "F")), record(field("a", fixed(0)), field("b", "F")), True),
]
NOT_IN_THE_CHECKER = [
    (decimal(2), decimal(2), True),
    (decimal(2), decimal(3), False),
]
"""Rules that the Avro project's checker for Python does not have."""


@pytest.mark.parametrize(("reader", "writer", "can_read"), [*RULES, *NOT_IN_THE_CHECKER])
def test_a_reader_resolves_what_the_specification_says(reader: Any, writer: Any, can_read: bool) -> None:
    difference = avro.difference(avro.parse(reader, ()), avro.parse(writer, ()))
    assert (difference is None) is can_read, difference


@pytest.mark.parametrize(("reader", "writer", "can_read"), RULES)
def test_the_avro_projects_checker_agrees(reader: Any, writer: Any, can_read: bool) -> None:
    checker: Any = ReaderWriterCompatibilityChecker
    schemas = [parse_with_avro(json.dumps(schema)) for schema in (reader, writer)]
    compatibility = checker().get_compatibility(*schemas).compatibility
    assert (compatibility is SchemaCompatibilityType.compatible) is can_read


def test_a_difference_in_a_recursive_schema_is_found_from_every_root() -> None:
    def pair(leaf: str) -> dict[str, Any]:
        inner = record(field("back", ["null", "R"]), name="S")
        return record(field("first", ["null", inner]), field("second", ["null", "S"]), field("leaf", leaf))

    reader, writer = (avro.parse({"type": "array", "items": pair(leaf)}, ()) for leaf in ("int", "string"))
    assert re.match(r"/items/leaf: .* int .* string", str(avro.difference(reader, writer)))


def test_an_incompatible_union_is_found_in_a_recursive_schema() -> None:
    def either(leaf: str) -> Any:
        return record(field("child", ["null", record(field("up", ["null", "R"]), field("leaf", leaf), name="S")]))

    assert avro.difference(avro.parse(either("int"), ()), avro.parse(either("string"), ())) is not None


def test_schemas_that_would_take_too_long_are_not_compared(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(avro, "MAX_STEPS", 3)
    large = avro.parse(record(*(field(f"f{number}", "int") for number in range(9))), ())
    assert "too large" in str(avro.difference(large, large))


@pytest.mark.parametrize(
    "document",
    [
        5,
        None,
        {},
        "nope",
        {"type": "record"},
        {"type": "record", "name": "R", "fields": 5},
        {"type": "record", "name": {}, "fields": [{}]},
        {"type": ["int"]},
        {"type": "array"},
        {"type": "record", "name": "R", "fields": 5, "__fastavro_parsed": True, "__named_schemas": {}},
        record(field("a", "int", default="text")),
        record(field("a", record()), field("b", record())),
        record(field("a", "int"), field("a", "string")),
    ],
)
def test_what_is_not_a_schema_is_refused(document: Any) -> None:
    with pytest.raises(ValueError):
        avro.parse(document, ())


@pytest.mark.parametrize(
    "document",
    [
        ["int", "int"],
        [["int"]],
        [{"type": "array", "items": "int"}, {"type": "array", "items": "long"}],
        {"type": "record", "name": "R"},
        {"type": "record", "name": "1R", "fields": []},
        {"type": "record", "name": "int", "fields": []},
        {"type": "record", "name": "R", "fields": [{"name": "a", "type": "int", "order": "up"}]},
        {"type": "fixed", "name": "F", "size": -1},
    ],
)
def test_what_apache_avro_refuses_is_refused(document: Any) -> None:
    with pytest.raises(AvroException):
        apache_schema.parse(json.dumps(document))
    with pytest.raises(ValueError):
        avro.check(document, avro.parse(document, ()))


@pytest.mark.parametrize(
    ("kind", "valid", "invalid"),
    [  # from the specification's table of default values
        ("int", -(2**31), 2**31),
        ("long", 2**63 - 1, 2**63),
        ("int", 1, True),
        ("double", 1, True),
        ("bytes", "\xff", "\u0100"),
        (fixed(2), "ab", "a"),
        (fixed(0), "", "a"),
        (enum("A"), "A", "Z"),
        (["null", enum("A")], "A", "Z"),
        ({"type": "array", "items": "int"}, [1], ["1"]),
        ({"type": "map", "values": "string"}, {"a": "b"}, {"a": None}),
        (record(field("a", "int"), field("b", "int", default=0), name="S"), {"a": 1}, {"b": 1}),
        (["null", "R"], {"x": None}, {"x": 1}),
    ],
)
def test_a_default_must_be_a_value_of_its_type(kind: Any, valid: Any, invalid: Any) -> None:
    good, bad = (record(field("x", kind, default=default)) for default in (valid, invalid))
    avro.check(good, avro.parse(good, ()))
    with pytest.raises(ValueError, match="default"):
        avro.check(bad, avro.parse(bad, ()))


def test_checking_defaults_has_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(avro, "MAX_STEPS", 5)
    document = record(field("x", {"type": "array", "items": "int"}, default=[1] * 5))
    with pytest.raises(ValueError, match="use smaller"):
        avro.check(document, avro.parse(document, ()))
