"""Connections: response order, unsupported API versions, and hostile or slow peers."""

import pytest

import kafkalite
from kafkalite.network.protocol.apis import APIS
from kafkalite.network.protocol.apis.api_versions import API_VERSIONS
from kafkalite.network.protocol.apis.fetch import FETCH
from kafkalite.network.protocol.apis.init_producer_id import INIT_PRODUCER_ID, InitProducerIdRequest
from kafkalite.network.protocol.apis.produce import PRODUCE
from kafkalite.network.server import request_stream
from kafkalite.network.server.apis import ENDPOINTS
from kafkalite.network.server.server import Server, serve
from tests.kit.wire_client import SIZE, WireClient
from tests.unit.network.server.kit import ASK, BY_NAME, fetch_request, is_closed, produce, produce_request, sent


def test_a_client_learns_what_is_served(client: WireClient) -> None:
    response = client.call(API_VERSIONS, ASK)
    assert {api.api_key for api in response.api_keys} == set(ENDPOINTS)
    assert all((api.min_version, api.max_version) == APIS[api.api_key][3:5] for api in response.api_keys)


def test_an_unknown_api_versions_version_gets_an_error_in_version_0(client: WireClient) -> None:
    client.socket.sendall(bytes.fromhex("00000010 0012 0063 00000007 0001 61 00 deadbeef".replace(" ", "")))
    raw = client.receive_frame()
    assert raw[:6] == bytes.fromhex("00000007 0023".replace(" ", ""))
    assert client.call(API_VERSIONS, ASK).error_code == 0


def test_requests_that_come_at_once_are_answered_in_order(client: WireClient, store: kafkalite.Store) -> None:
    store.topic("orders")
    for _ in range(50):
        client.send(PRODUCE, produce_request("orders", sent(b"one")), BY_NAME)
        client.send(API_VERSIONS, ASK)
    for offset in range(50):
        (topic,) = client.receive(PRODUCE, BY_NAME).responses
        assert topic.partition_responses[0].base_offset == offset
        assert client.receive(API_VERSIONS).error_code == 0


def test_batches_that_come_at_once_share_a_flush(client: WireClient, store: kafkalite.Store) -> None:
    topic = store.topic("orders")
    before = store.admin.stats().flushes
    requests = [
        client.encoded(PRODUCE, produce_request("orders", sent(b"%d" % number)), BY_NAME) for number in range(50)
    ]
    client.socket.sendall(b"".join(requests))
    for offset in range(50):
        assert client.receive(PRODUCE, BY_NAME).responses[0].partition_responses[0].base_offset == offset
    assert store.admin.stats().flushes - before < 50
    assert [record.value for record in topic.read()] == [b"%d" % number for number in range(50)]


def test_requests_before_a_hostile_one_are_answered(client: WireClient, store: kafkalite.Store) -> None:
    store.topic("orders")
    good = client.encoded(PRODUCE, produce_request("orders", sent(b"one")), BY_NAME)
    client.socket.sendall(good + good + bytes.fromhex("0000000a7fff000000000001ffff"))
    for offset in range(2):
        assert client.receive(PRODUCE, BY_NAME).responses[0].partition_responses[0].base_offset == offset
    assert is_closed(client)


@pytest.mark.parametrize(
    "size", [request_stream.RECEIVE_BUFFER_BYTES - 200, request_stream.RECEIVE_BUFFER_BYTES + 1, 3 << 20]
)
def test_large_requests_arrive_whole(client: WireClient, store: kafkalite.Store, size: int) -> None:
    topic = store.topic("orders", max_message_bytes=8 << 20)
    value = bytes(range(256)) * (size // 256) + b"end"
    for _ in range(3):
        client.send(PRODUCE, produce_request("orders", sent(value)), BY_NAME)
    for _ in range(3):
        assert client.receive(PRODUCE, BY_NAME).responses[0].partition_responses[0].error_code == 0
    assert [record.value for record in topic.read()] == [value] * 3


def test_a_client_that_reads_late_gets_all_answers(client: WireClient, store: kafkalite.Store) -> None:
    topic = store.topic("orders")
    topic.append(b"x" * 1_000_000)
    for _ in range(30):
        client.send(FETCH, fetch_request("orders", 0), BY_NAME)
    topic.append(b"y")  # the others are served meanwhile
    for _ in range(30):
        fetched = client.receive(FETCH, BY_NAME).responses[0].partitions[0]
        assert len(b"".join(fetched.records)) > 1_000_000


def test_producer_ids_differ(client: WireClient) -> None:
    request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=1000)
    assert len({client.call(INIT_PRODUCER_ID, request).producer_id for _ in range(3)}) == 3


@pytest.mark.parametrize(
    "hostile",
    [
        pytest.param(SIZE.pack(2**31 - 1), id="too_large"),
        pytest.param(SIZE.pack(-1), id="negative"),
        pytest.param(SIZE.pack(0), id="empty"),
        pytest.param(b"GET / HTTP/1.1\r\n\r\n", id="http"),
        pytest.param(bytes.fromhex("0000000a 7fff 0000 00000001 ffff".replace(" ", "")), id="no_such_api"),
        pytest.param(bytes.fromhex("0000000a 0003 7fff 00000001 ffff".replace(" ", "")), id="no_such_version"),
        pytest.param(bytes.fromhex("0000000b 0003 0001 00000001 ffff ff".replace(" ", "")), id="no_request"),
    ],
)
def test_a_hostile_client_ends_its_connection_only(
    client: WireClient, server: Server, store: kafkalite.Store, hostile: bytes
) -> None:
    store.topic("orders")
    with WireClient(server.host, server.port) as other:
        other.socket.sendall(hostile)
        assert is_closed(other)
    assert produce(client, "orders", sent(b"one")).error_code == 0


def test_an_incomplete_request_times_out(
    client: WireClient, server: Server, store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.topic("orders")
    with monkeypatch.context() as patch, WireClient(server.host, server.port) as other:
        patch.setattr(request_stream, "TRANSFER_SECONDS", 0.01)
        other.socket.sendall(SIZE.pack(1000) + b"half")
        assert is_closed(other)
    assert produce(client, "orders", sent(b"one")).error_code == 0


def test_there_is_a_limit_of_connections(store: kafkalite.Store) -> None:
    with serve(store, port=0, max_connections=2) as server:
        clients = [WireClient(server.host, server.port) for _ in range(2)]
        assert [client.call(API_VERSIONS, ASK).error_code for client in clients] == [0, 0]
        with WireClient(server.host, server.port) as third:
            assert is_closed(third)
        for client in clients:
            client.socket.close()
