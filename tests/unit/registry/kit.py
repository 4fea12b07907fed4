"""Avro and Protobuf schemas, and an HTTP client of the registry."""

import contextlib
import http.client
import io
import json
from typing import Any

import fastavro
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from kafkalite.registry import Registry
from tests.kit.protobuf import PROTO3, message_class


def record(name: str = "R", /, **fields: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": [{"name": key, "type": kind} for key, kind in fields.items()]}


def array(items: Any) -> dict[str, Any]:
    return {"type": "array", "items": items}


def encoded(schema: Any, value: Any) -> bytes:
    data = io.BytesIO()
    fastavro.schemaless_writer(data, schema, value)
    return data.getvalue()


KEY, VALUE = (SerializationContext("orders", part) for part in (MessageField.KEY, MessageField.VALUE))
CITY = PROTO3 + "package geo; message City { string name = 1; }"
SHOP = """
syntax = "proto3";
package shop;
import "city.proto";
import "confluent/type/decimal.proto";
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
message Key { int32 id = 1; }
message Order {
  map<int32, string> notes = 1;
  message Refund { string reason = 1; }
  enum Size { SMALL = 0; LARGE = 1; }
  string item = 2;
  optional int32 discount = 3;
  Size size = 4;
  sint64 debt = 5;
  uint64 serial = 6;
  bytes data = 7;
  google.protobuf.Timestamp time = 8;
  oneof payment { string card = 9; bool cash = 10; }
  geo.City city = 11;
  repeated double weights = 12;
  google.protobuf.Int32Value rating = 13;
  confluent.type.Decimal price = 14;
}
"""


def serialized(client: SchemaRegistryClient, file: Any, name: str, context: Any = VALUE, /, **fields: Any) -> Any:
    kind = message_class(file, name)
    return ProtobufSerializer(kind, client)(kind(**fields), context)


def call(registry: Registry, method: str, path: str, body: Any = None, **headers: str) -> tuple[int, Any]:
    """One request, with a body of any kind; its status and answer."""
    raw = body if isinstance(body, bytes | None) else json.dumps(body).encode()
    with contextlib.closing(connect(registry)) as connection:
        connection.request(method, path, raw, {name.replace("_", "-"): value for name, value in headers.items()})
        response = connection.getresponse()
        return response.status, json.loads(response.read())


def connect(registry: Registry) -> http.client.HTTPConnection:
    return http.client.HTTPConnection(registry.host, registry.port, timeout=60)
