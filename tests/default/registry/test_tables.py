"""SQL over values that Confluent's serializers wrote, with schemas of the registry."""

import datetime as dt
import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import kafkalite

pytest.importorskip("duckdb")
pytest.importorskip("fastavro")
pytest.importorskip("confluent_kafka")

from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from kafkalite.registry import Registry

VALUE = SerializationContext("orders", MessageField.VALUE)
CITY = {"type": "record", "name": "City", "fields": [{"name": "name", "type": "string"}]}


def order(*fields: tuple[str, Any]) -> str:
    return json.dumps(
        {"type": "record", "name": "Order", "fields": [{"name": name, "type": kind} for name, kind in fields]}
    )


@pytest.fixture
def store(open_store: Callable[..., kafkalite.Store]) -> kafkalite.Store:
    return open_store(":memory:")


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
    rows = list(store.sql("SELECT item, amount, time::TIMESTAMPTZ, _error FROM orders"))
    assert rows[:3] == [("tea", 3, None, None), ("pot", None, noon, None), ("cup", None, None, None)]
    assert "schema 99" in rows[3]["_error"]
    assert rows[4] == (None, None, None, None)
    assert [row["item"] for row in orders.to_arrow().read_all().to_pylist()] == ["tea", "pot", "cup", None, None]


def test_schemas_may_refer_to_others_and_be_json(store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    orders = store.topic("orders")
    client.register_schema("city", Schema(json.dumps(CITY), "AVRO"))
    wanted = Schema(order(("item", "string"), ("to", "City")), "AVRO", [SchemaReference("City", "city", 1)])
    orders.append(AvroSerializer(client, wanted)({"item": "tea", "to": {"name": "Oslo"}}, VALUE))
    text = "SELECT item, \"to\"->>'name' AS city FROM orders"
    assert list(store.sql(text)) == [("tea", "Oslo")]
    following = store.sql(f"{text} EMIT CHANGES")
    assert next(following) == ("tea", "Oslo")
    document = json.dumps({"title": "Order", "type": "object", "properties": {"item": {"type": "string"}}})
    other = SerializationContext("others", MessageField.VALUE)  # a schema that was registered after the query began
    orders.append(JSONSerializer(document, client)({"item": "cup", "to": {"name": "Rome"}}, other))
    assert next(following) == ("cup", "Rome")


def test_the_console_shows_them_as_json(store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    testclient = pytest.importorskip("starlette.testclient")
    from kafkalite.console.app import app

    orders = store.topic("orders")
    orders.append(AvroSerializer(client, order(("item", "string")))({"item": "tea"}, VALUE))
    orders.append((7).to_bytes(8, "big"))
    with testclient.TestClient(app(store, "shop", "secret", write=False), base_url="http://localhost") as browser:
        browser.get("/?token=secret")
        search = {"topic": "orders", "from": "oldest"}
        shown = [record["value"] for record in browser.get("/api/messages", params=search).json()["records"]]
        assert [(value["type"], value["text"]) for value in shown] == [("json", '{"item":"tea"}'), ("int", "7")]
        place = {"topic": "orders", "partition": 0, "offset": 0}
        assert browser.get("/api/record", params=place).json()["value"]["text"] == '{\n  "item": "tea"\n}'
        raw = browser.get("/api/record", params=place | {"type": "hex"}).json()["value"]["text"]
        assert raw.startswith("00 00 00 00 01")
