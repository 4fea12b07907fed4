"""Kafka's clients and mirrors are not affected by the formats that a topic records."""

from collections.abc import Callable
from pathlib import Path

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, ConfigResource, ResourceType

import kafkalite
from kafkalite.mirror import Mirror

pytestmark = pytest.mark.real_time


@pytest.mark.filterwarnings("ignore:alter_configs")
def test_clients_neither_see_nor_reset_formats(open_store: Callable[..., kafkalite.Store]) -> None:
    store = open_store(":memory:")
    topic = store.topic("t", key=str, value=int)
    resource = ConfigResource(ResourceType.TOPIC, "t", {"retention.ms": "86400000"})

    with kafkalite.serve(store, port=0) as server:
        admin = AdminClient({"bootstrap.servers": server.bootstrap})
        admin.alter_configs([resource])[resource].result()
        described = admin.describe_configs([resource])[resource].result()
        producer = Producer({"bootstrap.servers": server.bootstrap})
        producer.produce("t", b"text")
        producer.flush()

    assert described["retention.ms"].value == "86400000"
    assert not described.keys() & {"key.format", "value.format"}
    assert topic.formats == ("str", "int")
    assert next(store.topic("t").read()).value == b"text"


def test_a_mirror_omits_formats(open_store: Callable[..., kafkalite.Store], tmp_path: Path) -> None:
    source = open_store(tmp_path / "source.klite")
    target = open_store(tmp_path / "target.klite")
    source.topic("t", value=int).append(1)

    Mirror(source.location, target.location).run(until="end")

    assert target.topic("t", create=False).formats == ("bytes", "bytes")
