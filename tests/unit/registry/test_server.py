"""The registry's HTTP API: Confluent's client, malformed requests, and several registries on one store."""

import base64
import contextlib
import itertools
import json
import socket
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import pytest
import trustme
from confluent_kafka.schema_registry import (
    Schema,
    SchemaRegistryClient,
    SchemaRegistryError,
    header_schema_id_serializer,
)
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

import kafkalite
from kafkalite.errors import ConfigError
from kafkalite.network.server.http import http_server
from kafkalite.registry import Registry
from tests.kit.manual_clock import until
from tests.kit.races import holding_write
from tests.unit.registry.kit import call, connect

USER = '{"type": "record", "name": "User", "fields": [{"name": "name", "type": "string"}]}'
VALUE = SerializationContext("orders", MessageField.VALUE)


def avro(*fields: str, **more: Any) -> Schema:
    return Schema(
        json.dumps(
            {"type": "record", "name": "Order", "fields": [{"name": name, "type": "string"} for name in fields], **more}
        )
    )


def test_avro_goes_through_a_topic_and_back(store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    serialize = AvroSerializer(client, avro("item").schema_str)
    topic = store.topic("orders")
    topic.append(serialize({"item": "tea"}, VALUE))
    assert [AvroDeserializer(client)(record.value, VALUE) for record in topic.read()] == [{"item": "tea"}]
    assert client.get_subjects() == ["orders-value"]


def test_json_schema_goes_through_a_topic_and_back(store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    schema = json.dumps({"title": "Order", "type": "object", "properties": {"item": {"type": "string"}}})
    topic = store.topic("orders")
    topic.append(JSONSerializer(schema, client)({"item": "tea"}, VALUE))
    read = JSONDeserializer(None, schema_registry_client=client)
    assert [read(record.value, VALUE) for record in topic.read()] == [{"item": "tea"}]


def test_equal_schemas_have_one_id_and_others_a_new_one(client: SchemaRegistryClient) -> None:
    first = client.register_schema("a", avro("x"))
    spaced = Schema(json.dumps(json.loads(avro("x").schema_str or ""), indent=4, sort_keys=True))
    assert client.register_schema("b", spaced) == first
    assert client.register_schema("b", avro()) != first
    assert client.get_versions("b") == [1, 2]
    assert client.lookup_schema("b", avro("x")).version == 1
    assert client.get_latest_version("b").version == 2
    assert client.get_subjects_by_schema_id(first) == ["a", "b"]
    assert [(usage.subject, usage.version) for usage in client.get_schema_versions(first)] == [("a", 1), ("b", 1)]
    assert client.get_schema_types() == ["AVRO", "JSON", "PROTOBUF"]


def test_names_may_be_short_or_in_full(client: SchemaRegistryClient) -> None:
    """Java's serializers look a schema up as their library writes it, which is not how a person wrote it."""
    city = {"name": "city", "type": {"type": "string"}}
    address = {"type": "record", "name": "Address", "fields": [city]}
    fields = [{"name": "to", "type": address}, {"name": "from", "type": {"type": "array", "items": "shop.Address"}}]
    written = {"type": "record", "name": "shop.Order", "fields": fields}
    version = client.register_schema("orders", Schema(json.dumps(written)))
    by_java = json.dumps(written).replace('"shop.Address"', '"Address"').replace('{"type": "string"}', '"string"')
    by_java = by_java.replace('"name": "shop.Order"', '"name": "Order", "namespace": "shop"')
    assert client.lookup_schema("orders", Schema(by_java)).schema_id == version
    assert client.register_schema("orders", Schema(by_java)) == version
    other = by_java.replace('"namespace": "shop"', '"namespace": "store"')
    assert client.register_schema("others", Schema(other)) != version


def test_any_schema_is_compatible_with_a_subject_that_has_none(client: SchemaRegistryClient) -> None:
    """Build tools test schemas before they register the first one."""
    assert client.test_compatibility("new", avro("a"))
    client.register_schema("new", avro("a"))
    assert not client.test_compatibility("new", avro("b"))


def test_only_deleted_subjects_are_listed(client: SchemaRegistryClient, registry: Registry) -> None:
    for name in ("kept", "gone"):
        client.register_schema(name, avro("a"))
    client.delete_subject("gone")
    assert call(registry, "GET", "/subjects?deletedOnly=true") == (200, ["gone"])
    assert call(registry, "GET", "/subjects?subjectPrefix=:*:k") == (200, ["kept"])
    assert call(registry, "PUT", "/config/kept", {"compatibility": "full"}) == (200, {"compatibility": "FULL"})


def test_lists_are_filtered_and_paged(client: SchemaRegistryClient, registry: Registry) -> None:
    for name in "abcd":
        schema_id = client.register_schema(name, avro("a"))
    client.register_schema("a", avro())
    client.delete_version("a", 2)
    client.delete_subject("d")
    assert client.get_versions("a", deleted_only=True) == [2]
    assert client.get_versions("a", deleted=True, limit=1) == [1]
    assert client.get_subjects(deleted_only=True) == ["d"]
    assert client.get_subjects(offset=1, limit=1) == ["b"]
    assert client.get_subjects_by_schema_id(schema_id, offset=1) == ["b", "c"]
    assert [usage.subject for usage in client.get_schema_versions(schema_id, limit=2)] == ["a", "b"]
    assert [entry["subject"] for entry in call(registry, "GET", "/schemas?offset=2")[1]] == ["c"]
    assert call(registry, "GET", f"/schemas/ids/{schema_id}?fetchMaxId=false&subject=")[0] == 200  # as Java asks


def test_the_schema_id_may_be_in_a_header(store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    text = '{"type": "string"}'
    other = client.register_schema_full_response("a", Schema(text, "JSON"))
    context = SerializationContext("orders", MessageField.VALUE, [])
    data = AvroSerializer(client, text, conf={"schema.id.serializer": header_schema_id_serializer})(
        "green tea", context
    )
    guid = client.get_latest_version("orders-value").guid
    assert other.guid != guid == client.register_schema_full_response("b", Schema('"string"')).guid
    with Registry(store, port=0) as restarted, SchemaRegistryClient({"url": restarted.url}) as reader:
        assert AvroDeserializer(reader)(data, context) == "green tea"
        assert reader.get_latest_version("b").guid == guid


def test_a_derived_guid_is_the_same_in_every_release(client: SchemaRegistryClient) -> None:
    assert client.register_schema_full_response("s", Schema('"string"')).guid == "cfdd8e59-36e5-ca4c-85c4-06ad64935b37"


def test_a_stored_guid_is_kept(store: kafkalite.Store, client: SchemaRegistryClient) -> None:
    value = {"subject": "s", "version": 1, "id": 1, "md5": "AAAAAAAAAAAAAAAAAAAA/w==", "schema": USER}
    key = b'{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}'
    store.topic("_schemas").append(json.dumps(value).encode(), key=key)
    client.delete_version("s", 1)
    assert client.get_schema_by_guid("00000000-0000-0000-0000-0000000000FF").schema_str == USER


@pytest.mark.parametrize("latest", ["latest", "-1", "LATEST"])
def test_latest_is_the_newest_version_that_is_not_deleted(registry: Registry, latest: str) -> None:
    path = f"/subjects/s/versions/{latest}"
    for kind in ("int", "long", "double"):
        call(registry, "POST", "/subjects/s/versions", {"schema": json.dumps(kind)})
    assert call(registry, "DELETE", path) == (200, 3)
    for query in ("", "?deleted=true"):
        assert call(registry, "GET", path + query)[1]["version"] == 2
        assert call(registry, "GET", f"{path}/schema{query}") == (200, "long")
        assert call(registry, "POST", f"/compatibility{path}{query}", {"schema": '"float"'})[1]["is_compatible"]
    assert call(registry, "DELETE", f"{path}?permanent=true")[1]["error_code"] == 40407  # version 2 is not deleted
    assert [call(registry, "DELETE", path) for _ in range(2)] == [(200, 2), (200, 1)]
    assert [call(registry, method, path)[1]["error_code"] for method in ("GET", "DELETE")] == [40401] * 2


def test_all_endpoints_refuse_the_same_schemas(registry: Registry) -> None:
    call(registry, "POST", "/subjects/known/versions", {"schema": USER})
    invalid = [
        {"schema": "{"},
        {"schema": '"unknown"'},
        {"schema": avro("a", "a").schema_str},
        {"schema": '{"type": 1}', "schemaType": "JSON"},
        {"schema": USER, "references": [{"name": "a", "subject": "missing", "version": 1}]},
    ]
    paths = (
        "/subjects/*",
        "/subjects/*/versions",
        *(f"/compatibility/subjects/*/versions{end}" for end in ("", "/-1")),
    )
    for path, subject, body in itertools.product(paths, ("known", "new"), invalid):
        _, answer = call(registry, "POST", path.replace("*", subject), body)
        assert answer.get("error_code") == 42201, (path, body)
        assert answer["message"].startswith("Invalid schema")


def test_a_reference_to_the_latest_version_is_pinned(client: SchemaRegistryClient, registry: Registry) -> None:
    for schema in (avro("a", "b"), avro("a"), avro()):
        client.register_schema("order", schema)
    client.delete_version("order", 3)
    reference = {"name": "Order", "subject": "order", "version": -1}
    body = {"schema": '["Order"]', "references": [reference]}
    for path in ("/subjects/s/versions", "/subjects/s"):
        assert call(registry, "POST", path, body)[1]["references"] == [reference | {"version": 2}]
    assert [len(client.get_referenced_by("order", 2, offset=offset)) for offset in (0, 1)] == [1, 0]


@pytest.mark.parametrize(
    ("level", "accepted", "refused"),
    [  # version 1 has the field a, version 2 none
        ("BACKWARD", avro(), avro("b")),
        ("FORWARD", avro("b"), None),
        ("FULL", avro(), avro("b")),
        ("BACKWARD_TRANSITIVE", avro(), avro("b")),
        ("FORWARD_TRANSITIVE", avro("a", "b"), avro("b")),
        ("FULL_TRANSITIVE", None, avro("b")),
        ("NONE", Schema('"int"'), None),
    ],
)
def test_compatibility_levels(
    client: SchemaRegistryClient, level: str, accepted: Schema | None, refused: Schema | None
) -> None:
    client.register_schema("s", avro("a"))
    client.register_schema("s", avro())
    client.set_compatibility("s", level)
    assert client.get_compatibility("s") == level
    if accepted is not None:
        assert client.test_compatibility("s", accepted)
        assert client.test_compatibility_all_versions("s", accepted)
    if refused is not None:
        assert not client.test_compatibility_all_versions("s", refused)
        with pytest.raises(SchemaRegistryError) as raised:
            client.register_schema("s", refused)
        assert raised.value.http_status_code == 409
        assert raised.value.error_code == 409


def test_a_schema_is_compatible_with_itself(client: SchemaRegistryClient) -> None:
    schema = Schema('{"allOf": [{"type": "object"}], "unevaluatedProperties": false}', "JSON")
    client.register_schema("s", schema)
    assert client.test_compatibility("s", schema)


def test_a_subjects_level_overrides_the_global_level(client: SchemaRegistryClient) -> None:
    assert client.get_compatibility() == "BACKWARD"
    client.set_compatibility(level="FULL")
    client.register_schema("s", avro())
    with pytest.raises(SchemaRegistryError, match="40408"):
        client.get_compatibility("s")
    client.set_compatibility("s", "NONE")
    client.register_schema("s", Schema('"int"'))
    client.delete_config("s")
    assert not client.test_compatibility("s", avro())
    assert client.get_compatibility() == "FULL"


def test_a_deleted_schema_is_found_by_its_id_until_it_is_deleted_for_good(registry: Registry) -> None:
    with SchemaRegistryClient({"url": registry.url}) as client:
        schema_id = client.register_schema("s", avro("a"))
        client.register_schema("s", avro())
        assert client.delete_version("s", 1) == 1
        assert client.get_versions("s") == [2]
        assert client.get_versions("s", deleted=True) == [1, 2]
        assert client.delete_subject("s") == [2]
        assert client.get_subjects() == []
        assert client.get_subjects(deleted=True) == ["s"]
    assert call(registry, "GET", f"/schemas/ids/{schema_id}")[0] == 200
    assert call(registry, "DELETE", "/subjects/s?permanent=true") == (200, [1, 2])
    assert call(registry, "GET", f"/schemas/ids/{schema_id}")[1]["error_code"] == 40403
    with SchemaRegistryClient({"url": registry.url}) as client:
        assert client.register_schema("s", avro("new")) > schema_id + 1  # no id is given twice
        assert client.get_versions("s") == [1]


def test_schema_references(client: SchemaRegistryClient, registry: Registry) -> None:
    user_id = client.register_schema("user", Schema(USER))
    text = '{"type": "record", "name": "Order", "fields": [{"name": "by", "type": "User"}]}'
    reference = {"name": "User", "subject": "user", "version": 1}
    status, answer = call(registry, "POST", "/subjects/o/versions", {"schema": text, "references": [reference]})
    assert status == 200
    assert answer["references"] == [reference]
    assert answer["id"] > user_id
    assert call(registry, "GET", "/subjects/user/versions/1/referencedby") == (200, [answer["id"]])
    assert call(registry, "DELETE", "/subjects/user")[1]["error_code"] == 42206
    assert call(registry, "DELETE", "/subjects/user/versions/1")[1]["error_code"] == 42206
    order = {"by": {"name": "alice"}}
    context = SerializationContext("o", MessageField.VALUE)
    serialize = AvroSerializer(
        client,
        conf={"auto.register.schemas": False, "use.latest.version": True, "subject.name.strategy": lambda *_: "o"},
    )
    assert AvroDeserializer(client)(serialize(order, context), context) == order


def test_a_read_only_registry_refuses_changes(client: SchemaRegistryClient) -> None:
    assert client.get_global_mode() == "READWRITE"
    client.update_global_mode("READONLY")
    with pytest.raises(SchemaRegistryError, match="42205"):
        client.register_schema("s", avro())
    client.update_mode("s", "READWRITE")
    assert client.register_schema("s", avro())


@pytest.mark.parametrize(
    ("method", "path", "body", "code"),
    [
        ("GET", "/subjects/none/versions", None, 40401),
        ("POST", "/subjects/none", {"schema": '"int"'}, 40401),
        ("DELETE", "/subjects/none", None, 40401),
        ("GET", "/subjects/known/versions/2", None, 40402),
        ("GET", "/subjects/known/versions/0", None, 42202),
        ("GET", "/subjects/known/versions/x", None, 42202),
        ("GET", f"/subjects/known/versions/{'9' * 5000}", None, 42202),
        ("POST", "/subjects/known", {"schema": '"long"'}, 40403),
        ("GET", "/schemas/ids/99", None, 40403),
        ("DELETE", "/subjects/known?permanent=true", None, 40405),
        ("DELETE", "/subjects/known/versions/1?permanent=true", None, 40407),
        ("PUT", "/config", {"compatibility": "SOME"}, 42203),
        ("PUT", "/config", {"compatibility": ["FULL"]}, 42203),
        ("PUT", "/config", {"compatibility": "FULL", "compatibilityGroup": "major"}, 422),
        ("PUT", "/config/known", {"alias": "other"}, 422),
        ("POST", "/subjects/s/versions", {"schema": '"int"', "id": 7}, 422),
        ("POST", "/subjects/s/versions", {"schema": '"int"', "version": 7}, 422),
        ("GET", "/schemas?ruleType=CEL", None, 422),
        ("GET", "/schemas/ids/1?format=resolved", None, 422),
        ("GET", "/subjects?offset=-1", None, 400),
        ("GET", "/subjects?limit=x", None, 400),
        ("GET", f"/schemas/guids/{uuid.UUID(int=1)}", None, 40403),
        ("PUT", "/mode", {"mode": "IMPORT"}, 42204),
        ("POST", "/subjects/%00/versions", {"schema": '"int"'}, 42208),
        ("PUT", "/subjects/known", None, 405),
        ("GET", "/else", None, 404),
        ("POST", "/subjects/s/versions", None, 42201),
        ("POST", "/subjects/s/versions", [], 42201),
        ("POST", "/subjects/s/versions", {"schema": 5}, 42201),
        ("POST", "/subjects/s/versions", {"schema": "no JSON"}, 42201),
        ("POST", "/subjects/s/versions", {"schema": "NaN"}, 42201),
        ("POST", "/subjects/s/versions", {"schema": "[" * 100_000}, 42201),
        ("POST", "/subjects/s/versions", {"schema": '{"type":"array","items":' * 900 + '"int"' + "}" * 900}, 42201),
        ("POST", "/subjects/s/versions", {"schema": "AAAA", "schemaType": "PROTOBUF"}, 42201),
        ("POST", "/subjects/s/versions", {"schema": '"int"', "schemaType": ["AVRO"]}, 42201),
        ("POST", "/subjects/s/versions", {"schema": '"int"', "references": 5}, 42201),
        ("POST", "/subjects/s/versions", {"schema": '"int"', "references": [{"name": "x"}]}, 42201),
        (
            "POST",
            "/subjects/s/versions",
            {"schema": '"int"', "references": [{"name": "x", "subject": "none", "version": 1}]},
            42201,
        ),
        ("POST", "/subjects/s/versions", b"no JSON", 400),
        ("POST", "/subjects/s/versions", b"[" * 100_000, 400),
        ("POST", "/subjects/s/versions", b'"' + b"x" * (1 << 20) + b'"', 413),
    ],
)
def test_errors_have_confluents_codes(registry: Registry, method: str, path: str, body: Any, code: int) -> None:
    assert call(registry, "POST", "/subjects/known/versions", {"schema": '"int"'})[0] == 200
    status, answer = call(registry, method, path, body)
    assert answer["error_code"] == code
    assert status == int(str(code)[:3])
    assert answer["message"]
    assert answer["message"].startswith("Invalid schema") == (code == 42201)
    assert call(registry, "GET", "/subjects") == (200, ["known"])


def test_a_schema_that_the_topic_cannot_hold_is_refused(store: kafkalite.Store, registry: Registry) -> None:
    store.topic("_schemas").alter(max_message_bytes=1000)
    body = {"schema": json.dumps({"type": "string", "doc": "x" * 2000})}
    assert call(registry, "POST", "/subjects/s/versions", body)[1]["error_code"] == 42209


def test_a_request_without_a_length_ends_the_connection(registry: Registry) -> None:
    status, answer = call(registry, "GET", "/", None, Transfer_Encoding="chunked")
    assert status == 411
    assert answer["error_code"] == 411


def test_web_pages_get_no_answer(registry: Registry) -> None:
    """A page that has made its own name lead here sends no `Origin` when it reads."""
    assert call(registry, "GET", "/subjects", Origin="https://example.com")[0] == 403
    for host, status in [
        ("evil.example:8081", 403),
        ("127.0.0.1:8081", 200),
        ("[::1]:8081", 200),
        ("localhost", 200),
        ("host.docker.internal:8081", 200),
    ]:
        assert call(registry, "GET", "/subjects", Host=host)[0] == status, host


def test_unauthenticated_connections_are_evicted_for_a_new_one(
    registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http_server, "MAX_CONNECTIONS", 2)
    with contextlib.closing(connect(registry)) as first:
        first.request("GET", "/")
        first.getresponse().read()
        with socket.create_connection((registry.host, registry.port), 60) as stranger:
            assert call(registry, "GET", "/") == (200, {})
            assert stranger.recv(1) == b""
        first.request("GET", "/")
        assert first.getresponse().read() == b"{}"


def test_headers_have_a_limit(registry: Registry) -> None:
    with socket.create_connection((registry.host, registry.port), 60) as peer:
        peer.sendall(b"GET / HTTP/1.1\r\n" + b"A: %s\r\n" % (b"a" * 33_000) * 2)
        assert peer.recv(12) == b"HTTP/1.1 431"


def test_the_first_user_makes_a_running_registry_require_logins(store: kafkalite.Store, registry: Registry) -> None:
    def status(password: str) -> int:
        token = base64.b64encode(f"alice:{password}".encode()).decode()
        return call(registry, "GET", "/subjects", Authorization=f"Basic {token}")[0]

    with Registry(store, "0.0.0.0", 0, insecure=True) as plain:
        store.admin.add_user("alice", "secret")
        assert call(plain, "GET", "/subjects")[0] == 403  # it does not ask for passwords without TLS
    assert call(registry, "POST", "/subjects/s/versions", {"schema": '"int"'})[0] == 401
    assert status("secret") == 200
    assert status("wrong") == 401
    store.admin.add_user("alice", "changed")
    assert status("secret") == 401
    assert status("changed") == 200


@pytest.mark.real_time
def test_schemas_are_read_while_a_registration_waits(store: kafkalite.Store, registry: Registry) -> None:
    with ThreadPoolExecutor(1) as thread:
        with holding_write(store):
            waiting = thread.submit(call, registry, "POST", "/subjects/s/versions", {"schema": '"int"'})
            until(registry._server.schemas._write_lock.locked, "the registration waits")
            assert call(registry, "GET", "/subjects") == (200, [])
        assert waiting.result()[1]["id"] == 1


def test_a_large_invalid_json_schema_is_refused(registry: Registry) -> None:
    schema = json.dumps({"required": [{"a": number} for number in range(50_000)]})
    status, answer = call(registry, "POST", "/subjects/s/versions", {"schema": schema, "schemaType": "JSON"})
    assert status == 422
    assert "#/required" in answer["message"]


def test_registries_on_one_store_give_out_the_same_ids(store: kafkalite.Store) -> None:
    bodies = [{"schema": avro(f"f{number}").schema_str} for number in range(8)]
    with Registry(store, port=0) as first, Registry(store, port=0) as other, ThreadPoolExecutor(4) as threads:

        def register(place: int) -> dict[int, int]:
            """All schemas, each under a subject of its own; half of the threads begin with the last one."""
            order = range(8) if place < 2 else range(7, -1, -1)
            registry = (first, other)[place % 2]
            return {n: call(registry, "POST", f"/subjects/s{n}/versions", bodies[n])[1]["id"] for n in order}

        ids, *others = threads.map(register, range(4))
    assert others == [ids] * 3
    assert len(set(ids.values())) == 8
    with Registry(store, port=0) as restarted:
        assert call(restarted, "GET", f"/schemas/ids/{ids[0]}") == (200, bodies[0] | {"guid": ANY})
        assert call(restarted, "GET", "/subjects/s0/versions") == (200, [1])


def test_a_closed_registry_ends_its_connections(store: kafkalite.Store) -> None:
    with Registry(store, port=0) as registry, contextlib.closing(connect(registry)) as connection:
        connection.request("GET", "/")
        connection.getresponse().read()
        registry.close()
        assert connection.sock.recv(1) == b""


def test_other_machines_need_users_and_tls(tmp_path: Path, store: kafkalite.Store) -> None:
    with pytest.raises(ConfigError, match="lacks TLS"):
        Registry(store, "0.0.0.0", 0)
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")
    store.admin.add_user("alice", "secret")
    with pytest.raises(ConfigError, match="in plain text"):
        Registry(store, "0.0.0.0", 0, insecure=True)
    with Registry(store, "0.0.0.0", 0, tls_cert=tmp_path / "server.pem") as registry:
        settings = {"url": registry.url, "ssl.ca.location": str(tmp_path / "ca.pem")}
        with SchemaRegistryClient({**settings, "basic.auth.user.info": "alice:secret"}) as client:
            assert client.get_subjects() == []
        for wrong in ("alice:wrong", "bob:secret"):
            with (
                SchemaRegistryClient({**settings, "basic.auth.user.info": wrong}) as client,
                pytest.raises(SchemaRegistryError, match="401"),
            ):
                client.get_subjects()


def test_acls_for_the_topic_of_schemas_say_who_may_read_and_change_them(store: kafkalite.Store) -> None:
    for name in ("alice", "bob", "carol", "root"):
        store.admin.add_user(name, "secret")
    store.admin.add_acls(
        kafkalite.Acl("User:alice", "ALL", "TOPIC", "_schemas"), kafkalite.Acl("User:bob", "READ", "TOPIC", "_schemas")
    )
    body = {"schema": avro("f").schema_str}
    with Registry(store, port=0, super_users="User:root") as registry:

        def asked(user: str, method: str, path: str, body: object = None) -> Any:
            token = base64.b64encode(f"{user}:secret".encode()).decode()
            return call(registry, method, path, body, Authorization=f"Basic {token}")

        assert asked("bob", "POST", "/subjects/s/versions", body)[1]["error_code"] == 40301
        assert asked("alice", "POST", "/subjects/s/versions", body)[0] == 200
        assert asked("bob", "POST", "/subjects/s/versions", body)[0] == 200  # as serializers do with each schema
        assert asked("bob", "GET", "/subjects") == (200, ["s"])
        for method, path, change in (
            ("DELETE", "/subjects/s", None),
            ("PUT", "/config", {"compatibility": "NONE"}),
            ("PUT", "/mode", {"mode": "READONLY"}),
        ):
            assert asked("bob", method, path, change)[0] == 403
        status, answer = asked("carol", "GET", "/subjects")
        assert status == 403
        assert answer["error_code"] == 40301
        assert "READ on TOPIC '_schemas'" in answer["message"]
        store.admin.add_acls(kafkalite.Acl("User:carol", "READ", "TOPIC", "*"))
        assert asked("carol", "GET", "/subjects") == (200, ["s"])
        assert asked("root", "DELETE", "/subjects/s") == (200, [1])


def test_a_user_that_is_deleted_before_its_body_arrives_is_refused(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.admin.add_user("bob", "secret")
    login = "Basic " + base64.b64encode(b"bob:secret").decode()
    monkeypatch.setattr(http_server.HttpServer, "record_accepted", lambda *_: store.admin.delete_user("bob"))

    with Registry(store, port=0) as registry:
        status, _ = call(registry, "POST", "/subjects/user/versions", {"schema": USER}, Authorization=login)

    assert status == 401
