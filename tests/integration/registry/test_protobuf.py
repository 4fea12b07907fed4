"""Protobuf schemas as text, which protoc compiles in a child process."""

import base64
import json
import random
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, SchemaRegistryError
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer
from google.protobuf.descriptor_pb2 import FileDescriptorProto

import kafkalite
from kafkalite.registry import Registry, schema
from kafkalite.registry.api_error import ApiError
from tests.kit.protobuf import PROTO3, compiled, message_class
from tests.unit.registry.kit import CITY, SHOP, VALUE, call, serialized

pytestmark = pytest.mark.store("memory")


SCHEMAS = {
    "proto3": r"""
        syntax = "proto3"; package a.b;
        import public "google/type/money.proto"; import "confluent/meta.proto";
        option java_package = "é\"x"; option optimize_for = CODE_SIZE;
        message M {
          option (confluent.message_meta) = { doc: "d" tags: ["x", "y"] };
          optional google.type.Money price = 9 [json_name = "cost", deprecated = true];
          map<string, M> before = 1;
          message N { map<int32, E> last = 1; map<bool, bytes> very_last = 2; }
          oneof choice { N n = 2; string some_text = 3 [(confluent.field_meta).doc = "t"]; }
          repeated int32 numbers = 4 [packed = false];
          reserved 5, 10 to 12, 100 to max; reserved "old";
        }
        enum E { option allow_alias = true; X = 0; Y = 0; Z = -1 [deprecated = true]; reserved 4 to 6; }
        service S { rpc Get(M) returns (stream M.N); }
    """,
    "proto2": r"""
        syntax = "proto2"; import "google/protobuf/descriptor.proto";
        extend google.protobuf.FieldOptions { repeated float weights = 50000; }
        message M {
          required string a = 1 [default = "x\n\"é", (weights) = 1.5, (weights) = 2];
          optional bytes b = 2 [default = "\xff\0"];
          optional double c = 3 [default = -inf];
          oneof o { int32 d = 4; }
          extensions 100 to max;
          extend M { optional int32 more = 100; }
        }
    """,
    "editions": """
        edition = "2023"; option features.field_presence = IMPLICIT;
        message M { int32 a = 1 [features.field_presence = EXPLICIT]; repeated M b = 2; reserved old; }
    """,
}


@pytest.fixture
def registry(store: kafkalite.Store) -> Iterator[Registry]:
    with Registry(store, port=0) as running:
        yield running


@pytest.fixture
def client(registry: Registry) -> Iterator[SchemaRegistryClient]:
    with SchemaRegistryClient({"url": registry.url}) as connected:
        yield connected


def descriptor(text: str) -> str:
    return base64.b64encode(compiled(text).serialized_pb).decode()


@pytest.mark.gate
@pytest.mark.parametrize("syntax", SCHEMAS)
def test_all_forms_of_a_schema_have_one_id(registry: Registry, client: SchemaRegistryClient, syntax: str) -> None:
    text = SCHEMAS[syntax]
    schema_id = client.register_schema("descriptor", Schema(descriptor(text), "PROTOBUF"))
    printed = call(registry, "GET", f"/schemas/ids/{schema_id}")[1]["schema"]
    assert client.register_schema("text", Schema(text, "PROTOBUF")) == schema_id
    assert client.register_schema("printed", Schema(printed, "PROTOBUF")) == schema_id
    assert client.register_schema("other", Schema(text + "message Other {}", "PROTOBUF")) != schema_id
    with urllib.request.urlopen(f"{registry.url}/subjects/text/versions/1/schema") as response:
        assert response.read().decode() == text
    encoded = call(registry, "GET", "/subjects/text/versions/1?format=serialized")[1]["schema"]
    assert FileDescriptorProto.FromString(base64.b64decode(encoded)).message_type[0].name == "M"


def test_a_map_as_the_java_client_writes_it(client: SchemaRegistryClient) -> None:
    entry = "message TagsEntry { option map_entry = true; string key = 1; int32 value = 2; }"
    java = f"{PROTO3} message M {{ repeated .M.TagsEntry tags = 1; {entry} }}"
    python = descriptor(PROTO3 + "message M { map<string, int32> tags = 1; }")
    assert len({client.register_schema("s", Schema(text, "PROTOBUF")) for text in (java, python)}) == 1


@pytest.mark.gate
def test_text_from_confluents_registry_is_used(store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    references = [{"name": "city.proto", "subject": "city.proto", "version": 1}]
    for number, (subject, text, more) in enumerate([("city.proto", CITY, []), ("orders-value", SHOP, references)], 41):
        key = {"keytype": "SCHEMA", "subject": subject, "version": 1, "magic": 1}
        value = key | {"id": number, "schemaType": "PROTOBUF", "references": more, "schema": text}
        store.topic("_schemas").append(json.dumps(value).encode(), key=json.dumps(key).encode())
    file = compiled(SHOP, city=CITY)
    data = serialized(client, file, "shop.Order", city={"name": "Oslo"})
    assert data[:5] == (42).to_bytes(5, "big")
    deserialize = ProtobufDeserializer(message_class(file, "shop.Order"), schema_registry_client=client)
    assert deserialize(data, VALUE).city.name == "Oslo"
    store.topic("orders").append(data)
    assert list(store.sql("SELECT city->>'name', size FROM orders")) == [("Oslo", "SMALL")]


def test_invalid_and_hostile_text_is_refused(client: SchemaRegistryClient, tmp_path: Path) -> None:
    secret = tmp_path / "secret.proto"
    secret.write_text(PROTO3 + "message Secret {}")
    for text, reason in (
        ("message M { int32 a = 1; int32 b = 1; }", "already been used"),
        ("message M { Missing a = 1; }", "not defined"),
        (f'import "{secret}";', "not found"),
        (f'import "{"../" * 9}{str(secret)[1:]}";', "not found"),
        ('import "../imports";', "not found"),
        ("message M {" * 50_000, "42201"),
        ("option a = " + "{a" * 200_000, "42201"),
    ):
        with pytest.raises(SchemaRegistryError, match=reason) as refusal:
            client.register_schema("s", Schema(PROTO3 + text, "PROTOBUF"))
        assert refusal.value.error_code == 42201
    client.register_schema("city", Schema(CITY, "PROTOBUF"))
    client.register_schema("s", Schema(PROTO3, "PROTOBUF", [SchemaReference(str(tmp_path / "new.proto"), "city", 1)]))
    assert not (tmp_path / "new.proto").exists()


def test_a_damaged_descriptor_is_refused_or_usable(seed: int) -> None:
    generator = random.Random(seed)
    refused = 0

    def parse(data: bytes | bytearray) -> Any:
        return schema.from_request(
            {"schemaType": "PROTOBUF", "schema": base64.b64encode(data).decode()}, lambda _: [], lambda _: 1
        )

    originals = [compiled(text).serialized_pb for text in SCHEMAS.values()]
    for _ in range(3000):
        original = generator.choice(originals)
        data = bytearray(original)
        data[generator.randrange(len(data))] = generator.choice([generator.randrange(20), generator.randrange(256)])
        try:
            schema.difference(parse(data), parse(original), lambda _: [])
        except ApiError:
            refused += 1
    assert 0 < refused < 3000
