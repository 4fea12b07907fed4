"""Fetch: record batches from embedded producers and from Kafka clients, long polls, and errors."""

import pytest

import kafkalite
from kafkalite.formats.records import batch
from kafkalite.network.protocol.apis.fetch import FETCH, FetchPartition, FetchTopic
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest
from tests.kit.wire_client import WireClient
from tests.unit.network.server.apis.kit import until_a_fetch_waits
from tests.unit.network.server.kit import BY_NAME, fetch, fetch_request, produce, sent


def test_a_client_reads_what_clients_and_embedded_producers_append(client: WireClient, store: kafkalite.Store) -> None:
    store.topic("orders").append(b"embedded", key=b"k")
    wire = sent(b"one", b"two")
    produce(client, "orders", wire)
    fetched = fetch(client, "orders", 0)
    assert fetched.high_watermark == 3
    assert fetched.last_stable_offset == 3
    assert fetched.log_start_offset == 0
    raw = b"".join(fetched.records or ())
    assert raw.endswith(wire[21:])  # stored and sent as it came, but for its place
    first = len(raw) - len(wire)
    assert batch.decode(raw[:first])[1].values == [b"embedded"]


def test_a_fetch_waits_for_an_append(client: WireClient, server: kafkalite.Server, store: kafkalite.Store) -> None:
    topic = store.topic("orders")
    client.send(FETCH, fetch_request("orders", 0, max_wait_ms=60_000), BY_NAME)
    until_a_fetch_waits(server)
    topic.append(b"late")
    fetched = client.receive(FETCH, BY_NAME).responses[0].partitions[0]
    assert batch.decode(b"".join(fetched.records))[1].values == [b"late"]


def test_a_fetch_waits_for_min_bytes(client: WireClient, server: kafkalite.Server, store: kafkalite.Store) -> None:
    topic = store.topic("orders")
    topic.append(b"small")
    client.send(FETCH, fetch_request("orders", 0, max_wait_ms=60_000, min_bytes=5000), BY_NAME)
    until_a_fetch_waits(server)
    topic.append(b"x" * 5000)
    fetched = client.receive(FETCH, BY_NAME).responses[0].partitions[0]
    assert fetched.high_watermark == 2


def test_a_fetch_returns_after_max_wait_ms(client: WireClient, store: kafkalite.Store) -> None:
    store.topic("orders")
    fetched = fetch(client, "orders", 0, max_wait_ms=10)
    assert fetched.error_code == 0
    assert b"".join(fetched.records or ()) == b""


def test_a_fetch_ends_when_its_topic_is_deleted(
    client: WireClient, server: kafkalite.Server, store: kafkalite.Store
) -> None:
    store.topic("orders")
    client.send(FETCH, fetch_request("orders", 0, max_wait_ms=60_000), BY_NAME)
    until_a_fetch_waits(server)
    store.delete_topic("orders")
    assert client.receive(FETCH, BY_NAME).responses[0].partitions[0].error_code == 3


@pytest.mark.parametrize(
    ("topic", "offset", "epoch", "code"),
    [
        pytest.param("orders", 5, -1, 1, id="behind_the_end"),
        pytest.param("missing", 0, -1, 3, id="no_topic"),
        pytest.param("orders", 0, 99, 75, id="unknown_epoch"),
    ],
)
def test_an_error_ends_the_wait(
    client: WireClient, store: kafkalite.Store, topic: str, offset: int, epoch: int, code: int
) -> None:
    store.topic("orders")
    partition = FetchPartition(partition=0, fetch_offset=offset, current_leader_epoch=epoch, partition_max_bytes=1)
    topics = [FetchTopic(topic=topic, partitions=[partition])]
    assert fetch(client, topic, offset, max_wait_ms=60_000, topics=topics).error_code == code


def test_sessions_are_declined(client: WireClient, store: kafkalite.Store) -> None:
    store.topic("orders")
    begun = client.call(FETCH, fetch_request("orders", 0, session_epoch=0), BY_NAME)
    assert begun.error_code == 0
    assert begun.session_id == 0
    assert len(begun.responses) == 1
    assert client.call(FETCH, fetch_request("orders", 0, session_id=7, session_epoch=1), BY_NAME).error_code == 70


def test_a_topic_can_be_named_by_its_id(client: WireClient, store: kafkalite.Store) -> None:
    store.topic("orders").append(b"one")
    (described,) = client.call(METADATA, MetadataRequest(topics=None)).topics
    partitions = [FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1)]
    topics = [
        FetchTopic(topic_id=described.topic_id, partitions=partitions),
        FetchTopic(topic_id=b"x" * 16, partitions=partitions),
    ]
    responses = client.call(FETCH, fetch_request("", 0, topics=topics)).responses
    assert [response.topic_id for response in responses] == [described.topic_id, b"x" * 16]
    assert [response.partitions[0].error_code for response in responses] == [0, 100]
