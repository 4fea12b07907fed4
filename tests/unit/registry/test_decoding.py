"""Avro and Protobuf data that is hostile, malformed, or beyond what Python and JSON can represent."""

import json
import math
from collections.abc import Callable
from typing import Any

import pytest
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

import kafkalite
from kafkalite.errors import DeserializationError
from kafkalite.formats.tables.registered import Schemas
from tests.kit.protobuf import PROTO3, compiled, message_class
from tests.unit.registry.kit import array, encoded, record

Append = Callable[[Any, bytes], bytes]
VALUE = SerializationContext("t", MessageField.VALUE)


def doubling(levels: int) -> dict[str, Any]:
    """Return a record of 2**levels empty records."""
    return record(f"R{levels}", a=doubling(levels - 1), b=f"R{levels - 1}") if levels else record("R0")


@pytest.fixture
def append(store: kafkalite.Store, client: SchemaRegistryClient) -> Append:
    def append(schema: Any, data: bytes) -> bytes:
        schema_id = client.register_schema("t-value", Schema(json.dumps(schema), "AVRO"))
        value = b"\0" + schema_id.to_bytes(4, "big") + data
        store.topic("t").append(value)
        return value

    return append


def printed(store: kafkalite.Store, value: bytes | None) -> Any:
    """Return what `consume` and the console show."""
    return json.loads(Schemas(store).to_json(value) or b"")


MANY = encoded("long", 100_000) + b"\0"


@pytest.mark.parametrize(
    ("kind", "data", "problem"),
    [
        (array("null"), MANY, "more than"),
        (array(record("Empty")), MANY, "more than"),
        (array({"type": "fixed", "name": "Empty", "size": 0}), MANY, "more than"),
        (array(array("null")), encoded(array(array("null")), [[None] * 500] * 500), "more than"),
        (doubling(15), b"", "more than"),
        ("int", b"\2\2", "1 more bytes"),
        ("string", b"\6hi", "ends"),
        ("long", b"\x80", "ends"),
        ("long", b"\x80" * 10 + b"\0", "longer than 10 bytes"),
        (["null", "int"], b"\1\2", "index -1"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_invalid_avro(store: kafkalite.Store, append: Append, kind: Any, data: bytes, problem: str) -> None:
    value = append(record(a=kind), data)
    with pytest.raises(DeserializationError, match=problem):
        printed(store, value)
    ((column, error),) = store.sql("SELECT a, _error FROM t")
    assert column is None
    assert problem in error


def test_avro_is_read_as_fastavro_writes_it(store: kafkalite.Store, append: Append) -> None:
    schema = record(
        longs=array("long"),
        nulls=array("null"),
        map={"type": "map", "values": ["boolean", "float", "string"]},
        next=["null", "R"],
    )
    last = {"longs": [], "nulls": [], "map": {}, "next": None}
    longs = [-(2**63), 2**63 - 1, *range(-5000, 5000)]
    value = {"longs": longs, "nulls": [None] * 3, "map": {"a": True, "b": 0.5, "é": "ü", "d": False}, "next": last}
    assert printed(store, append(schema, encoded(schema, value))) == value
    blocks = b"\3\4\2\4" + b"\2\6" + b"\0"  # the first has a negative count, and therefore its size
    assert printed(store, append(schema, blocks + b"\0\0\0")) == last | {"longs": [1, 2, 3]}


@pytest.mark.parametrize("schema", ['"bytes"', '{"type": "bytes"}'])
def test_top_level_bytes_have_no_length(store: kafkalite.Store, client: SchemaRegistryClient, schema: str) -> None:
    serialize = AvroSerializer(client, schema)
    assert [printed(store, serialize(data, VALUE)) for data in (b"hello", b"\4hi", b"")] == ["aGVsbG8=", "BGhp", ""]


@pytest.mark.parametrize(
    ("base", "name", "stored"),
    [("long", "timestamp-millis", 2**63 - 1), ("int", "date", -719163), ("string", "uuid", "")],
)
def test_a_value_out_of_range_nulls_only_its_column(
    store: kafkalite.Store, append: Append, base: str, name: str, stored: Any
) -> None:
    kind = {"type": base, "logicalType": name}
    schema, plain = (
        record(f=["null", element_type], nested=array(element_type), n="int") for element_type in (kind, base)
    )
    for offset, (column, part) in enumerate({"f": stored, "nested": [stored]}.items()):
        row = {"f": None, "nested": [], "n": 7, column: part}
        assert printed(store, append(schema, encoded(plain, row))) == row
        ((field_value, number, whole, error),) = store.sql(
            f"SELECT {column}, n, _value, _error FROM t WHERE _offset = {offset}"
        )
        assert field_value is None
        assert number == 7
        assert json.loads(whole) == row
        assert f"{column!r} cannot be decoded: {stored!r}" in error
        assert f"range for {name}" in error


def test_a_protobuf_time_out_of_range_nulls_only_its_column(
    store: kafkalite.Store, client: SchemaRegistryClient
) -> None:
    text = 'import "google/protobuf/timestamp.proto"; message M { google.protobuf.Timestamp f = 1; int32 n = 2; }'
    kind = message_class(compiled(PROTO3 + text), "M")
    value = ProtobufSerializer(kind, client)(kind(f={"seconds": 1_700_000_000_000}, n=7), VALUE)
    store.topic("t").append(value)
    assert printed(store, value) == {"f": {"seconds": 1_700_000_000_000, "nanos": 0}, "n": 7}
    ((field_value, number, error),) = store.sql("SELECT f, n, _error FROM t")
    assert field_value is None
    assert number == 7
    assert "'f' cannot be decoded" in error


def test_a_decimal_beyond_its_precision_is_not_rounded(store: kafkalite.Store, append: Append) -> None:
    schema = {"type": "bytes", "logicalType": "decimal", "precision": 2, "scale": 1}
    assert printed(store, append(record(d=schema), encoded("bytes", bytes([127])))) == {"d": "12.7"}


def test_nan_and_infinities_are_strings_in_json(store: kafkalite.Store, append: Append) -> None:
    schema = record(d="double", a=array(["null", "double"]))
    value = append(schema, encoded(schema, {"d": math.inf, "a": [math.nan, -math.inf, None, 1.5]}))
    expected = {"d": "Infinity", "a": ["NaN", "-Infinity", None, 1.5]}
    assert printed(store, value) == expected
    ((top, nested, cast, whole),) = store.sql("SELECT d, a, (a->>1)::DOUBLE, _value FROM t")
    assert top == math.inf
    assert json.loads(nested) == expected["a"]
    assert cast == -math.inf
    assert json.loads(whole) == expected
