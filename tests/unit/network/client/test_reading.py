"""Reading topics of a cluster."""

from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaError

import kafkalite
from kafkalite.network.client.kafka import reader


def test_stale_high_watermark_does_not_end_a_read(cluster: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """A partition's new leader may learn a moment later what was committed."""
    topic = cluster.topic("t")
    topic.append(b"x")
    end = Mock(**{"topic.return_value": "t", "partition.return_value": 0, "offset.return_value": 0})
    end.error.return_value = KafkaError(KafkaError._PARTITION_EOF)
    fetched = reader.fetched
    early = [end]
    monkeypatch.setattr(reader, "fetched", lambda *arguments: [early.pop()] if early else fetched(*arguments))
    assert [record.value for record in topic.read()] == [b"x"]
    assert [record.value for record in topic.read(0, until=100)] == [b"x"]
