"""SQL over values that Confluent's serializers wrote, with schemas of the registry."""

import datetime as dt
import io
import json
import math
import uuid
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import QueryError

pytest.importorskip("duckdb")
pytest.importorskip("fastavro")
pytest.importorskip("confluent_kafka")

import fastavro
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from kafkalite.registry import Registry

pytestmark = pytest.mark.store("memory")


VALUE = SerializationContext("orders", MessageField.VALUE)
CITY = {"type": "record", "name": "City", "fields": [{"name": "name", "type": "string"}]}


def order(*fields: tuple[str, Any]) -> str:
    return json.dumps(
        {"type": "record", "name": "Order", "fields": [{"name": name, "type": kind} for name, kind in fields]}
    )


@pytest.fixture
def client(store: kafkalite.Store) -> Iterator[SchemaRegistryClient]:
    with Registry(store, port=0) as registry, SchemaRegistryClient({"url": registry.url}) as connected:
        yield connected


def test_values_in_avro_have_columns(store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    orders = store.topic("orders")
    moment = {"type": "long", "logicalType": "timestamp-millis"}
    old = AvroSerializer(client, order(("item", "string"), ("amount", "int")))
    new = AvroSerializer(client, order(("item", "string"), ("time", moment)))
    client.set_compatibility("orders-value", "NONE")
    noon = dt.datetime(2026, 3, 1, 12, tzinfo=dt.UTC)
    orders.append_many([old({"item": "tea", "amount": 3}, VALUE), new({"item": "pot", "time": noon}, VALUE)])
    orders.append_many([b'{"item": "cup"}', b"\0\0\0\0\x63tea", None])
    rows = list(store.sql("SELECT item, amount, time, _error FROM orders"))
    assert rows[:3] == [("tea", 3, None, None), ("pot", None, noon, None), ("cup", None, None, None)]
    assert "schema 99" in rows[3]["_error"]
    assert len(rows) == 4  # without the tombstone
    assert orders.to_arrow(keep_invalid=True).read_all()["item"].to_pylist() == ["tea", "pot", "cup", None, None]


def test_schemas_may_refer_to_others_and_be_json(store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    orders = store.topic("orders")
    client.register_schema("city", Schema(json.dumps(CITY), "AVRO"))
    order_schema = Schema(order(("item", "string"), ("to", "City")), "AVRO", [SchemaReference("City", "city", 1)])
    orders.append(AvroSerializer(client, order_schema)({"item": "tea", "to": {"name": "Oslo"}}, VALUE))
    text = "SELECT item, \"to\"->>'name' AS city FROM orders"
    assert list(store.sql(text)) == [("tea", "Oslo")]
    following = store.sql(f"{text} EMIT CHANGES")
    assert next(following) == ("tea", "Oslo")
    document = json.dumps({"title": "Order", "type": "object", "properties": {"item": {"type": "string"}}})
    other = SerializationContext("others", MessageField.VALUE)  # a schema that was registered after the query began
    orders.append(JSONSerializer(document, client)({"item": "cup", "to": {"name": "Rome"}}, other))
    assert next(following) == ("cup", "Rome")


def registered(client: SchemaRegistryClient, subject: str, schema: Any, value: Any) -> bytes:
    """Encode a value in Avro, without Confluent's serializer, which does not accept every top-level schema."""
    data = io.BytesIO()
    fastavro.schemaless_writer(data, schema, value)
    return header(client.register_schema(subject, Schema(json.dumps(schema), "AVRO"))) + data.getvalue()


def header(schema_id: int) -> bytes:
    return b"\0" + schema_id.to_bytes(4, "big")


def logical(base: str, name: str, **attributes: int) -> dict[str, Any]:
    return {"type": base, "logicalType": name, **attributes}


PRICE = logical("bytes", "decimal", precision=9, scale=2)


def test_avro_types_become_sql_types(store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    noon = dt.datetime(2026, 3, 1, 12, 0, 0, 5)  # noqa: DTZ001
    columns: dict[str, tuple[Any, Any, str]] = {
        "price": (["null", PRICE], Decimal("10.50"), "DECIMAL(9,2)"),
        "zoned": (logical("long", "timestamp-micros"), noon.replace(tzinfo=dt.UTC), "TIMESTAMP WITH TIME ZONE"),
        "local": (logical("long", "local-timestamp-micros"), noon, "TIMESTAMP"),
        "day": (logical("int", "date"), noon.date(), "DATE"),
        "clock": (logical("long", "time-micros"), noon.time(), "TIME"),
        "code": (logical("string", "uuid"), uuid.UUID(int=7), "UUID"),
        "data": ("bytes", b"\xff", "BLOB"),
        "size": ({"type": "enum", "name": "Size", "symbols": ["S", "M"]}, "M", "VARCHAR"),
        "ratio": ("double", math.inf, "DOUBLE"),
        "absent": (["null", "long"], None, "BIGINT"),
    }

    schema = json.loads(order(*((name, column[0]) for name, column in columns.items())))
    value = {name: column[1] for name, column in columns.items()}
    store.topic("orders").append(registered(client, "orders-value", schema, value))

    types = {row[0]: row[1] for row in store.sql("DESCRIBE orders")}
    assert [types[name] for name in columns] == [column[2] for column in columns.values()]

    (row,) = store.sql("SELECT * FROM orders WHERE price > 9.99 AND day = '2026-03-01' AND ratio > 1 AND size = 'M'")
    assert {name: row[name] for name in columns} == value


def test_a_schema_that_the_sample_misses_widens_the_columns(
    store: kafkalite.Store, client: SchemaRegistryClient
) -> None:
    client.set_compatibility("orders-value", "NONE")
    finer = json.loads(order(("price", logical("bytes", "decimal", precision=6, scale=4)), ("late", "int")))
    usual = [registered(client, "orders-value", json.loads(order(("price", PRICE))), {"price": Decimal("9.99")})] * 600
    odd = registered(client, "orders-value", finer, {"price": Decimal("10.0001"), "late": 1})
    store.topic("orders").append_many([*usual, odd, *usual])
    assert list(store.sql("SELECT max(price), typeof(max(price)) FROM orders")) == [
        (Decimal("10.0001"), "DECIMAL(11,4)")
    ]
    assert list(store.sql("SELECT sum(late) FROM orders")) == [(1,)]


def test_keys_and_unions_of_references(store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    client.register_schema("city", Schema(json.dumps(CITY), "AVRO"))
    union = Schema(json.dumps(["City", json.loads(order(("n", "int")))]), "AVRO", [SchemaReference("City", "city", 1)])
    serializer = AvroSerializer(client, union)
    keys = [registered(client, "orders-key", "long", number) for number in (9, 10)]
    store.topic("orders").append_many([serializer({"name": "Oslo"}, VALUE), serializer({"n": 3}, VALUE)], keys=keys)
    assert list(store.sql("SELECT _key, name, n FROM orders ORDER BY _key")) == [(9, "Oslo", None), (10, None, 3)]
    store.topic("binary").append(b"{}", key=header(99))
    assert list(store.sql('SELECT _key FROM "binary"')) == [("\0\0\0\0c",)]


def test_a_nested_decimal_is_not_ordered_as_text(store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    item = {"type": "record", "name": "Item", "fields": [{"name": "price", "type": PRICE}]}
    schema = json.loads(order(("item", item)))
    for price in ("9.99", "10.50"):
        store.topic("orders").append(registered(client, "orders-value", schema, {"item": {"price": Decimal(price)}}))
    for expression in ("item->>'price'", "item.price", "item->'price'"):
        with pytest.raises(QueryError, match=r"decimals .* text"):
            store.sql(f"SELECT max({expression}) FROM orders")
    assert list(store.sql("SELECT max((item->>'price')::DECIMAL(9,2)) FROM orders")) == [(Decimal("10.50"),)]


def test_a_json_schema_gives_the_types(store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    properties = {"time": {"$ref": "#/definitions/time"}, "amount": {"type": ["null", "number"]}}
    definitions = {"time": {"type": "string", "format": "date-time"}}
    schema = json.dumps({"oneOf": [{"type": "object", "properties": properties}], "definitions": definitions})
    prefix = header(client.register_schema("orders-value", Schema(schema, "JSON")))
    store.topic("orders").append(prefix + b'{"time": "2026-03-01T13:00:00+01:00", "amount": 1}')
    assert list(store.sql("SELECT hour(time), typeof(amount) FROM orders")) == [(12, "DOUBLE")]


def test_an_unknown_schema_is_an_error_that_names_the_record(store: kafkalite.Store) -> None:
    store.topic("orders").append_many([b'{"n": 1}', header(99) + b"tea"], keys=[b"a", b"b"])
    for query in ("SELECT sum(n) FROM orders", "SELECT n FROM orders WHERE n = 1", "SELECT other FROM orders"):
        with pytest.raises(QueryError, match=r"'orders', partition 0, offset 1: .* schema 99"):
            list(store.sql(query))
    for condition in ("_error IS NULL", "_key = 'a'"):
        assert list(store.sql(f"SELECT sum(n) FROM orders WHERE {condition}")) == [(1,)]


def test_a_time_beyond_the_year_9999_is_invalid(store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    schema = json.loads(order(("n", "int"), ("until", {"type": "long", "logicalType": "timestamp-millis"})))
    store.topic("orders").append(registered(client, "orders-value", schema, {"n": 1, "until": 2**63 - 1}))
    with pytest.raises(QueryError, match="'until' cannot be decoded"):
        list(store.sql("SELECT sum(n), max(until) FROM orders"))
    assert list(store.sql("SELECT sum(n), max(until), count(_error) FROM orders")) == [(1, None, 1)]


def test_the_console_shows_them_as_json(store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    pytest.importorskip("starlette.testclient")
    from tests.unit.console.kit import api_of

    orders = store.topic("orders")
    orders.append(AvroSerializer(client, order(("item", "string")))({"item": "tea"}, VALUE))
    orders.append((7).to_bytes(8, "big"))
    with api_of(store) as api:
        shown = [record["value"] for record in api("search", topic="orders", selection={"start": "oldest"})["records"]]
        assert [(value["type"], value["text"]) for value in shown] == [("json", '{"item":"tea"}'), ("int", "7")]
        place = {"topic": "orders", "partition": 0, "offset": 0}
        assert api("record", **place, selection={})["value"]["text"] == '{\n  "item": "tea"\n}'
        raw = api("record", **place, selection={"type": "hex"})["value"]["text"]
        assert raw.startswith("00 00 00 00 01")
