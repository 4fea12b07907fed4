"""The console's view of `_schemas` equals that of the registry, through Confluent's client."""

import json
from pathlib import Path

import pytest
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient

from kafkalite.console.schemas import SchemaOperations
from kafkalite.registry import Registry
from tests.conftest import OpenStore


def avro(*names: str, indent: int | None = None) -> Schema:
    fields = [{"name": name, "type": "int", "default": 0} for name in names]
    return Schema(json.dumps({"type": "record", "name": "Order", "fields": fields}, indent=indent), "AVRO")


@pytest.mark.gate
def test_subjects_versions_and_diffs(open_store: OpenStore, tmp_path: Path) -> None:
    store = open_store(tmp_path / "shop.klite")
    subjects = SchemaOperations(store)
    assert subjects.subjects()["rows"] == []
    with Registry(store, port=0) as registry, SchemaRegistryClient({"url": registry.url}) as client:

        def compare() -> None:
            names = [row["subject"] for row in subjects.subjects()["rows"]]
            assert {name: subjects.subject(name)["numbers"] for name in names} == {
                name: client.get_versions(name) for name in client.get_subjects()
            }

        for name in "a", "b", "c":
            for schema in avro("x"), avro("x", "y", indent=8), avro("y"):
                client.register_schema(name, schema)
        client.set_compatibility("a", "FULL")
        store.topic("_schemas").append_many([b"[]", b"{", b"7"], keys=[b'{"keytype": "SCHEMA", "subject": "a"}'] * 3)
        compare()
        client.delete_version("b", 2)
        client.delete_subject("c")
        compare()
        client.register_schema("c", avro("z"))
        for is_permanent in False, True:
            client.delete_subject("b", permanent=is_permanent)
        store.compact()
        compare()
    shown = subjects.subject("a", version=2, base=1)
    changed = [(sign, line.strip(" ,")) for sign, line in shown["lines"] if sign != " "]
    assert sorted(changed) == sorted(("+", line) for line in ("{", '"name": "y"', '"type": "int"', '"default": 0', "}"))
    assert shown["compatibility"] == "FULL"
    store.delete_topic("_schemas")
    assert subjects.subjects()["rows"] == []
