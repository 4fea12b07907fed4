"""Kafka clients read records that were appended one by one, which the server sends in runs."""

import pytest
from confluent_kafka import Consumer, TopicPartition

import kafkalite
from kafkalite.server.server import Server
from tests.default.server.kit import fetch
from tests.kit.wire_client import WireClient


def test_kafka_clients_read_a_run_from_its_middle(store: kafkalite.Store, server: Server) -> None:
    topic = store.topic("events", retention_ms=-1)
    model = [
        (
            n,
            1_000 + n * 7919 % 100,
            b"k%d" % n if n % 3 else None,
            b"%d" % n if n % 5 else None,
            [("h", b"1")] * (n % 2),
        )
        for n in range(600)
    ]
    for _, timestamp_ms, key, value, headers in model:
        topic.append(value, key=key, timestamp_ms=timestamp_ms, headers=headers)
    consumer = Consumer({"bootstrap.servers": server.bootstrap, "group.id": "g", "check.crcs": True})
    try:
        consumer.assign([TopicPartition("events", 0, 7)])
        messages = consumer.consume(593, 60)
    finally:
        consumer.close()
    assert [(m.offset(), m.timestamp()[1], m.key(), m.value(), m.headers() or []) for m in messages] == model[7:]


def test_a_fetch_does_not_wait_for_bytes_that_a_run_saves(
    store: kafkalite.Store, client: WireClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr("kafkalite.server.apis.fetch._wait_for_change")
    topic = store.topic("events")
    for _ in range(100):
        topic.append(b"v")
    found = fetch(client, "events", 0, min_bytes=6_000, max_wait_ms=600_000)
    assert 0 < len(found.records or b"") < 2_000
