"""Requests that many tests send."""

import socket
from typing import Any

import zstandard

import kafkalite
from kafkalite import config
from kafkalite.formats.records import compression, envelope, kafka_v2
from kafkalite.network.protocol.apis.api_versions import ApiVersionsRequest
from kafkalite.network.protocol.apis.fetch import FETCH, FetchPartition, FetchRequest, FetchTopic, PartitionData
from kafkalite.network.protocol.apis.produce import (
    PRODUCE,
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    TopicProduceData,
)
from kafkalite.network.server.cluster_metadata import Brokers, Replication
from kafkalite.network.server.server import Server
from tests.kit import v2_batches
from tests.kit.wire_client import WireClient
from tests.unit.formats.records.kit import whole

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
    response = client.call(PRODUCE, produce_request(topic, batch), version)
    outcome: PartitionProduceResponse = response.responses[0].partition_responses[0]
    return outcome


def fetch_request(topic: str, offset: int, **fields: Any) -> FetchRequest:
    """What partition 0 has from an offset on, without waiting."""
    partition = FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1 << 20)
    defaults = {"max_wait_ms": 0, "min_bytes": 1, "topics": [FetchTopic(topic=topic, partitions=[partition])]}
    return FetchRequest(**defaults | fields)


def fetch(client: WireClient, topic: str, offset: int, **fields: Any) -> PartitionData:
    """Fetch from partition 0."""
    response = client.call(FETCH, fetch_request(topic, offset, **fields), BY_NAME)
    outcome: PartitionData = response.responses[0].partitions[0]
    return outcome


ASK = ApiVersionsRequest(client_software_name="test", client_software_version="1")


def is_closed(client: WireClient) -> bool:
    try:
        return client.socket.recv(1) == b""
    except ConnectionResetError:
        return True


BROKERS = Brokers({1: ("a", 1), 2: ("b", 1)}, 1, (1, 2), 1)


def served(store: kafkalite.Store, cluster: Replication) -> Server:
    return Server(store, "127.0.0.1", 0, config.resolved("server", {}, None), None, insecure=False, cluster=cluster)


def compressed(payload: bytes, count: int = 1, codec: int = compression.ZSTD) -> bytes:
    """A batch around packed records."""
    packed = zstandard.compress(payload) if codec == compression.ZSTD else payload
    return whole(envelope.seal(packed, count, 1000, 1000, codec, magic=envelope.MAGIC_V2), 0, -1)


def with_headers(count: int) -> bytes:
    """One packed record with this many empty headers."""
    record = b"\0\0\0\1\1" + kafka_v2._varints[count] + b"\0\1" * count
    return kafka_v2._varints[len(record)] + record


def is_open(server: kafkalite.Server) -> bool:
    try:
        socket.create_connection((server.host, server.port), 60).close()
    except ConnectionRefusedError:
        return False
    return True
