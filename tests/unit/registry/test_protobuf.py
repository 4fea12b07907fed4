"""Protobuf schemas as descriptors, which is how Confluent's Python client sends them.

Parsing a schema as text needs a subprocess, so it is tested in `tests/integration`.
"""

import base64
import datetime as dt
import json
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, SchemaRegistryError
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer

import kafkalite
from kafkalite.cli import cli
from kafkalite.formats.protobuf.descriptors import LoadedSchema
from kafkalite.registry import Registry, protobuf
from tests.kit.protobuf import PROTO3, compiled, message_class
from tests.unit.console.kit import api_of
from tests.unit.registry.kit import CITY, KEY, SHOP, VALUE, serialized


@pytest.fixture(scope="module")
def shop() -> Any:
    return compiled(SHOP, city=CITY)


def test_protobuf_with_references_round_trips(shop: Any, registry: Registry, client: SchemaRegistryClient) -> None:
    with SchemaRegistryClient({"url": registry.url}) as other:
        for name, fields in (("shop.Order", {"city": {"name": "Oslo"}}), ("shop.Order.Refund", {"reason": "late"})):
            data = serialized(client, shop, name, **fields)
            kind = message_class(shop, name)
            for reader in (client, other):
                assert ProtobufDeserializer(kind, schema_registry_client=reader)(data, VALUE) == kind(**fields)
        latest = other.get_latest_version("orders-value").schema
    assert client.get_subjects() == ["city.proto", "orders-value"]
    assert latest.references == [SchemaReference("city.proto", "city.proto", 1)]
    assert "optional int32 discount = 3;" in latest.schema_str


def test_json_schema_with_references_round_trips(registry: Registry, client: SchemaRegistryClient) -> None:
    client.register_schema("city", Schema(json.dumps({"type": "object", "required": ["name"]}), "JSON"))
    text = json.dumps({"title": "Order", "properties": {"city": {"$ref": "city.json"}}})
    order = {"city": {"name": "Oslo"}}
    data = JSONSerializer(Schema(text, "JSON", [SchemaReference("city.json", "city", 1)]), client)(order, VALUE)
    with SchemaRegistryClient({"url": registry.url}) as other:
        assert JSONDeserializer(None, schema_registry_client=other)(data, VALUE) == order


def test_a_missing_import_and_an_incompatible_change_are_refused(shop: Any, client: SchemaRegistryClient) -> None:
    with pytest.raises(SchemaRegistryError, match=r"imports 'city\.proto'"):
        client.register_schema("s", Schema(base64.b64encode(shop.serialized_pb).decode(), "PROTOBUF"))
    serialized(client, compiled(CITY), "geo.City")
    with pytest.raises(SchemaRegistryError, match=r"geo\.City: field 1 \(name\): .* int32 .* string"):
        serialized(client, compiled(CITY.replace("string", "int32")), "geo.City")


@pytest.mark.parametrize(
    ("old", "new", "problem"),
    [
        ("int32 a = 1; string b = 2;", "uint64 renamed = 1; bytes c = 3;", None),
        ("optional int32 a = 1;", "", None),
        ("int32 a = 1;", "enum E { X = 0; } optional E a = 1;", None),
        ("int32 a = 1;", "sint32 a = 1;", "sint32 cannot read int32"),
        ("string a = 1;", "repeated string a = 1;", None),
        ("repeated int32 a = 1;", "int32 a = 1;", "packed"),
        ("map<string, int32> a = 1;", "map<string, int64> b = 1;", None),
        ("map<string, int32> a = 1;", "map<string, float> a = 1;", "float cannot read int32"),
        ("map<string, int32> a = 1;", "repeated M a = 1;", "map"),
        ("message N {}", "", "lacks the message M.N"),
        ("message N {} N a = 1;", "message N {} M a = 1;", "the writer's is M.N"),
        ("M a = 1;", "oneof x { M a = 1; int32 b = 2; }", None),
        ("M a = 1; int32 b = 2;", "oneof x { M a = 1; int32 b = 2; }", "together"),
        ("oneof x { M a = 1; int32 b = 2; }", "M a = 1; int32 b = 2;", None),
        ("oneof x { M a = 1; int32 b = 2; }", "oneof x { M a = 1; }", "lacks field 2"),
    ],
)
def test_compatibility(old: str, new: str, problem: str | None) -> None:
    difference = protobuf.difference(
        *(LoadedSchema(None, compiled(f"{PROTO3} message M {{ {body} }}")) for body in (new, old))
    )
    assert difference is None if problem is None else problem in (difference or "")


def test_required_fields_and_the_types_of_imports_are_compared() -> None:
    optional, required = (
        LoadedSchema(None, compiled(f'syntax = "proto2"; message M {{ {label} int32 a = 1; }}'))
        for label in ("optional", "required")
    )
    assert protobuf.difference(optional, required) is None
    assert "may omit" in (protobuf.difference(required, optional) or "")
    old, new = (LoadedSchema(None, compiled(SHOP, city=CITY.replace("string", kind))) for kind in ("string", "double"))
    assert (protobuf.difference(new, old) or "").startswith("geo.City: field 1")


def test_protobuf_types_become_sql_types(shop: Any, store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    noon = dt.datetime(2026, 3, 1, 12, 0, 0, 5, tzinfo=dt.UTC)
    columns: dict[str, tuple[str, Any, Any, Any]] = {  # the type, what is written, what is read, and the default
        "notes": ("JSON", {1: "x"}, '{"1":"x"}', "{}"),
        "item": ("VARCHAR", "tea", "tea", ""),
        "discount": ("BIGINT", 0, 0, None),
        "size": ("VARCHAR", 7, "7", "SMALL"),
        "debt": ("BIGINT", -(2**63), -(2**63), 0),
        "serial": ("UBIGINT", 2**64 - 1, 2**64 - 1, 0),
        "data": ("BLOB", b"\xff", b"\xff", b""),
        "time": ("TIMESTAMP WITH TIME ZONE", noon, noon, None),
        "card": ("VARCHAR", None, None, None),
        "cash": ("BOOLEAN", False, False, None),
        "city": ("JSON", {"name": "Oslo"}, '{"name":"Oslo"}', None),
        "weights": ("JSON", [0.5], "[0.5]", "[]"),
        "rating": ("BIGINT", {"value": 0}, 0, None),
        "price": ("DECIMAL(38,2)", {"value": b"\xfb\xe6", "scale": 2}, Decimal("-10.50"), None),
    }

    values = [
        serialized(client, shop, "shop.Order", **{name: column[1] for name, column in columns.items()}),
        serialized(client, shop, "shop.Order"),
        serialized(client, shop, "shop.Order.Refund", reason="late"),
    ]
    keys = [serialized(client, shop, "shop.Key", KEY, id=number) for number in range(3)]
    store.topic("orders").append_many(values, keys=keys)

    types = {row[0]: row[1] for row in store.sql("DESCRIBE orders")}
    assert [types[name] for name in columns] == [column[0] for column in columns.values()]

    full, empty, refund = store.sql("SELECT *, _key->>'id' AS id FROM orders")
    assert [(full[name], empty[name]) for name in columns] == [column[2:] for column in columns.values()]
    assert refund["reason"] == "late"
    assert refund["item"] is None
    assert refund["id"] == "2"

    assert next(store.sql("SELECT serial, price FROM orders EMIT CHANGES")) == (2**64 - 1, Decimal("-10.50"))


def test_malformed_protobuf_sets_the_error(shop: Any, store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    good = serialized(client, shop, "shop.Key", id=1)
    store.topic("orders").append_many([good, *(good[:5] + rest for rest in (b"", b"\x02\x08", b"\x01", b"\0\x08"))])
    assert list(store.sql("SELECT id, _error IS NULL FROM orders")) == [(1, True)] + [(None, False)] * 4


def test_the_console_decodes_and_searches_keys_and_values(
    shop: Any, store: kafkalite.Store, client: SchemaRegistryClient
) -> None:
    key = serialized(client, shop, "shop.Key", KEY, id=3)
    store.topic("orders").append_many([serialized(client, shop, "shop.Order", size=n) for n in (0, 1)], keys=[key] * 2)
    with api_of(store) as api:
        (record,) = api("search", topic="orders", selection={"text": "large"})["records"]
    assert record["offset"] == 1
    assert record["key"]["text"] == '{"id":3}'
    assert record["value"]["type"] == "json"


def test_consume_decodes_avro_and_protobuf(shop: Any, tmp_path: Path) -> None:
    path = str(tmp_path / "shop.klite")
    with kafkalite.connect(path) as store, Registry(store, port=0) as registry:
        with SchemaRegistryClient({"url": registry.url}) as client:
            key = AvroSerializer(client, '"string"')("alice", KEY)
            value = serialized(client, shop, "shop.Order.Refund", reason="late")
        store.topic("orders").append_many([value, b"text", value[:-1]], keys=[key, b"bob", None])

    def run(*arguments: str, **options: Any) -> Any:
        result = CliRunner().invoke(cli, arguments, **options)
        assert result.exit_code == 0, result.output
        return result

    shown = run("consume", path, "orders", "-f", r"%k %v\n")
    assert shown.stdout_bytes == b'"alice" {"reason":"late"}\nbob text\n ' + value[:-1] + b"\n"
    assert "offset 2 cannot be decoded" in shown.stderr
    first = ("consume", path, "orders", "-n", "1")
    assert run(*first, "-f", "%k %v{hex}").stdout == f'"alice" {value.hex()}'
    line = run(*first, "--json").stdout
    assert json.loads(line).items() >= {"key_decoded": "alice", "value_decoded": {"reason": "late"}}.items()
    run("produce", path, "copy", "--json", "--create", input=line)
    refused = CliRunner().invoke(cli, ["produce", path, "copy", "--json"], input='{"value_decoded": 1}')
    assert "only value_decoded" in refused.stderr
    assert run("consume", path, "copy", "--raw", "-f", "%k%v").stdout_bytes == key + value
