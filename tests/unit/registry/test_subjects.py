"""Records of `_schemas`, as Confluent's registry writes them, and records that it would not write."""

import json
import logging

import pytest

import kafkalite
from kafkalite.registry import Registry
from kafkalite.registry.subjects import RegistryState
from kafkalite.runtime.log import end_repeated
from tests.unit.registry.kit import call

CONFLUENTS = [
    (b'{"keytype":"CONFIG","subject":null,"magic":0}', b'{"compatibilityLevel":"FULL"}'),
    (b'{"keytype":"NOOP","magic":0}', None),
    (
        b'{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}',
        rb'{"subject":"s","version":1,"id":7,"schema":"\"int\"","deleted":false}',
    ),
    (
        b'{"keytype":"SCHEMA","subject":"s","version":2,"magic":1}',
        rb'{"subject":"s","version":2,"id":8,"schemaType":"AVRO","references":[],"schema":"\"long\"","deleted":false}',
    ),
    (
        b'{"keytype":"SCHEMA","subject":"p","version":1,"magic":1}',
        b'{"subject":"p","version":1,"id":9,"schemaType":"PROTOBUF","schema":"syntax = \\"proto3\\";","deleted":false}',
    ),
    (b'{"keytype":"DELETE_SUBJECT","subject":"s","magic":0}', b'{"subject":"s","version":1}'),
]


def test_a_topic_of_confluents_registry_is_continued(store: kafkalite.Store) -> None:
    topic = store.topic("_schemas", cleanup_policy="compact")
    for key, value in CONFLUENTS:
        topic.append(value, key=key)

    with Registry(store, port=0) as registry:
        assert call(registry, "GET", "/subjects/s/versions") == (200, [2])
        assert call(registry, "GET", "/schemas/ids/9")[1]["schemaType"] == "PROTOBUF"
        assert call(registry, "GET", "/config") == (200, {"compatibilityLevel": "FULL"})

        status, answer = call(registry, "POST", "/subjects/new/versions", {"schema": '"string"'})
        assert status == 200
        assert answer["id"] == 10

        call(registry, "POST", "/subjects/new/versions", {"schema": '"int"'})
        call(registry, "PUT", "/config", {"compatibility": "NONE"})
        soft_deletion = call(registry, "DELETE", "/subjects/s/versions/2")
        assert soft_deletion == (200, 2)
        hard_deletion = call(registry, "DELETE", "/subjects/s/versions/2?permanent=true")
        assert hard_deletion == (200, 2)

    records = [(record.key, record.value) for record in topic.read(start=len(CONFLUENTS))]
    assert records == [
        (
            b'{"keytype":"SCHEMA","subject":"new","version":1,"magic":1}',
            rb'{"subject":"new","version":1,"id":10,"schema":"\"string\"","deleted":false}',
        ),
        (CONFLUENTS[0][0], b'{"compatibilityLevel":"NONE"}'),
        (
            CONFLUENTS[3][0],
            rb'{"subject":"s","version":2,"id":8,"schema":"\"long\"","deleted":true}',
        ),
        (CONFLUENTS[3][0], None),
    ]


def test_foreign_records_are_ignored(caplog: pytest.LogCaptureFixture) -> None:
    subjects = RegistryState()
    keys = [None, b"", b"\xff", b"[" * 100_000, b"5", b"{}", b'{"keytype":"SCHEMA"}']
    wrong: list[object] = [None, [], 5]
    keys += [json.dumps({"keytype": "SCHEMA", "subject": subject, "version": 1}).encode() for subject in wrong]
    good = json.dumps({"keytype": "SCHEMA", "subject": "s", "version": 1}).encode()
    values = [b"5", b"{}", b'{"id": "x", "schema": "5", "version": 1}', b'{"id": 1, "schema": 5, "version": 1}']
    with caplog.at_level(logging.WARNING, "kafkalite.registry"):
        for key, value in [*((key, b"{}") for key in keys), *((good, value) for value in values)]:
            end_repeated()
            caplog.clear()
            subjects.apply(key, value)
            assert len(caplog.records) == 1
            assert subjects.names(deleted=True) == []
            assert list(subjects.all_versions()) == []
