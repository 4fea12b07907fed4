"""Requests that many tests send."""

from typing import Any

from kafkalite.network.protocol.apis.fetch import FETCH, FetchPartition, FetchRequest, FetchTopic, PartitionData
from kafkalite.network.protocol.apis.produce import (
    PRODUCE,
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    TopicProduceData,
)
from tests.kit import v2_batches
from tests.kit.wire_client import WireClient
from tests.unit.formats.records.test_batch import whole

BY_NAME = 12
"""The last version of Produce and Fetch that names topics by their names."""


def sent(*values: bytes | None, **fields: Any) -> bytes:
    """A batch as a client sends it."""
    return whole(v2_batches.encode(list(values), **{"base_timestamp": 1_000} | fields), 0, -1)


def produce_request(topic: str, *batches: bytes, acks: int = -1, **fields: Any) -> ProduceRequest:
    """One batch for each partition, from partition 0 on."""
    data = [PartitionProduceData(index=number, records=batch) for number, batch in enumerate(batches)]
    return ProduceRequest(
        acks=acks, timeout_ms=1000, topic_data=[TopicProduceData(name=topic, partition_data=data)], **fields
    )


def produce(client: WireClient, topic: str, batch: bytes, version: int = BY_NAME) -> PartitionProduceResponse:
    """Append a batch to partition 0."""
    found = client.call(PRODUCE, produce_request(topic, batch), version)
    outcome: PartitionProduceResponse = found.responses[0].partition_responses[0]
    return outcome


def fetch_request(topic: str, offset: int, **fields: Any) -> FetchRequest:
    """What partition 0 has from an offset on, without waiting."""
    wanted = FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1 << 20)
    given = {"max_wait_ms": 0, "min_bytes": 1, "topics": [FetchTopic(topic=topic, partitions=[wanted])]}
    return FetchRequest(**given | fields)


def fetch(client: WireClient, topic: str, offset: int, **fields: Any) -> PartitionData:
    """Fetch from partition 0."""
    found = client.call(FETCH, fetch_request(topic, offset, **fields), BY_NAME)
    outcome: PartitionData = found.responses[0].partitions[0]
    return outcome
