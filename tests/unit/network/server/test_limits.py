"""Limits on the resources that one client can use.

`tests/integration/network/server/test_overload.py` sends the largest requests to a real process.
"""

import contextlib
import gzip
import importlib
import uuid
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.formats.codec.encoder import put_varint
from kafkalite.formats.codec.fields import Array, Struct, fields_of
from kafkalite.formats.records import compression, envelope, kafka_v2
from kafkalite.network.protocol.apis import APIS
from kafkalite.network.protocol.apis.api_versions import API_VERSIONS
from kafkalite.network.protocol.apis.consumer_group_heartbeat import (
    CONSUMER_GROUP_HEARTBEAT,
    ConsumerGroupHeartbeatRequest,
)
from kafkalite.network.protocol.apis.create_topics import CREATE_TOPICS, CreatableTopic, CreateTopicsRequest
from kafkalite.network.protocol.apis.fetch import FETCH
from kafkalite.network.protocol.apis.init_producer_id import INIT_PRODUCER_ID, InitProducerIdRequest
from kafkalite.network.protocol.apis.join_group import JOIN_GROUP
from kafkalite.network.protocol.apis.list_offsets import LIST_OFFSETS
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest, MetadataRequestTopic
from kafkalite.network.protocol.apis.offset_commit import OFFSET_COMMIT
from kafkalite.network.protocol.apis.offset_fetch import OFFSET_FETCH, OffsetFetchRequest, OffsetFetchRequestGroup
from kafkalite.network.protocol.apis.produce import PRODUCE
from kafkalite.network.protocol.apis.share_group_heartbeat import SHARE_GROUP_HEARTBEAT, ShareGroupHeartbeatRequest
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server import listener, request_stream
from kafkalite.network.server.apis import ENDPOINTS
from kafkalite.network.server.groups import admission
from kafkalite.network.server.logs import partition_log, topics
from kafkalite.network.server.logs.partition_log import FetchRange, PartitionLogs, ProducedBatch
from kafkalite.network.server.logs.transactions import TransactionalProducer
from kafkalite.network.server.server import Server, serve
from kafkalite.storage import batch_reads
from kafkalite.system.loop.threads import READS, SCANS
from tests.kit.manual_clock import until
from tests.kit.races import holding_write
from tests.kit.wire_client import SIZE, WireClient
from tests.unit.network.server.kit import (
    ASK,
    BY_NAME,
    compressed,
    fetch,
    fetch_request,
    is_closed,
    produce,
    produce_request,
    sent,
    with_headers,
)
from tests.unit.network.server.security.kit import log_in
from tests.unit.network.server.security.permissions_kit import codes, request_of

metadata = importlib.import_module("kafkalite.network.server.apis.metadata")  # its handler has the same name
MESSAGE_TOO_LARGE = 10
LEADER_NOT_AVAILABLE = 5
POLICY_VIOLATION = 44
GROUP_MAX_SIZE_REACHED = 81


def sample(store: kafkalite.Store, key: int) -> Any:
    """A request about the topic `t` and the group `g`, in the last version."""
    return request_of(APIS[key].request, APIS[key].last, store.topic("t")._state.topic_id)


def tripled(message: Struct) -> Struct:
    """The message with each entry of each array three times."""
    for field in fields_of(type(message)):
        items = getattr(message, field.name)
        if isinstance(field.type, Array) and items:
            setattr(
                message,
                field.name,
                [tripled(element) if isinstance(element, Struct) else element for element in items] * 3,
            )
    return message


def test_every_table_has_an_endpoint() -> None:
    assert APIS.keys() == ENDPOINTS.keys()


def test_a_resource_that_is_named_again_is_not_described_again(store: kafkalite.Store, client: WireClient) -> None:
    store.topic("t", partitions=3)
    for key in (key for key, endpoint in ENDPOINTS.items() if endpoint.merges_repeats):
        client.send(APIS[key], sample(store, key))
        once = len(client.receive_frame())
        client.send(APIS[key], tripled(sample(store, key)))
        assert len(client.receive_frame()) == once, APIS[key].request.__name__
    by_id = [MetadataRequestTopic(name=name, topic_id=store.topic("t")._state.topic_id) for name in "abc"]
    assert len(client.call(METADATA, MetadataRequest(topics=by_id)).topics) == 1
    assert codes(client.call(LIST_OFFSETS, tripled(sample(store, LIST_OFFSETS.key)))) == {42}  # as in Kafka


def test_tagged_fields_count_as_items(server: Server) -> None:
    for count, is_accepted in ((100, True), (ENDPOINTS[API_VERSIONS.key].max_items + 1, False)):
        with WireClient(server.host, server.port) as client:
            body = bytearray(client.encoded(API_VERSIONS, ASK)[4:-1])
            put_varint(body, count)
            client.socket.sendall(SIZE.pack(len(body) + 2 * count) + body + b"\x7f\0" * count)
            assert is_closed(client) != is_accepted


def test_an_error_message_does_not_multiply_a_long_name(client: WireClient) -> None:
    client.send(PRODUCE, produce_request("\1" * 30_000, *[b""] * 100), BY_NAME)
    assert len(client.receive_frame()) < 100_000


def test_the_batches_of_a_request_share_a_budget(store: kafkalite.Store, client: WireClient) -> None:
    store.topic("t", partitions=8)

    def outcomes(*batches: bytes) -> list[int]:
        (topic,) = client.call(PRODUCE, produce_request("t", *batches), BY_NAME).responses
        return [partition.error_code for partition in topic.partition_responses]

    assert outcomes(compressed(with_headers(2_000_000))) == [MESSAGE_TOO_LARGE]
    assert outcomes(*[compressed(with_headers(70_000))] * 3) == [0, 0, MESSAGE_TOO_LARGE]
    assert outcomes(*[compressed(kafka_v2.pack([bytes(15 << 20)]))] * 6) == [0] * 5 + [MESSAGE_TOO_LARGE]
    frames = gzip.compress(kafka_v2.pack([b"v"])) + gzip.compress(b"") * compression.MAX_FRAMES
    assert outcomes(compressed(frames, codec=compression.GZIP)) == [87]


def test_fetching_a_long_transaction_is_linear(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    count = 50
    reads = list[None]()
    read_batch = batch_reads.read
    logs = PartitionLogs(engine_of(store))
    topic = store.topic("t")._state
    claimed = logs.transactions.claim("x", 900_000, None)
    fields = {"producer_id": claimed.producer_id, "producer_epoch": claimed.epoch, "attributes": envelope.TRANSACTIONAL}
    logs.append([ProducedBatch(topic, 0, sent(b"v", base_sequence=n, **fields), "x", True) for n in range(count)])
    logs.transactions.end(
        TransactionalProducer("x", claimed.producer_id, claimed.epoch), is_commit=False, gets_epoch=False
    )
    monkeypatch.setattr(batch_reads, "read", lambda *arguments: reads.append(None) or read_batch(*arguments))
    for offset in range(count):
        [fetched] = logs.fetch([FetchRange(topic, 0, offset, 1)], 1, reads_committed=True)
        assert fetched.aborted == [(claimed.producer_id, offset)]
    assert len(reads) <= 3 * count


def test_one_request_adds_its_partitions_to_a_transaction_once(store: kafkalite.Store, client: WireClient) -> None:
    """Each addition writes all partitions of the transaction again."""
    store.topic("t", partitions=200)
    initialized = client.call(
        INIT_PRODUCER_ID, InitProducerIdRequest(transactional_id="x", transaction_timeout_ms=600_000)
    )
    batch = sent(
        b"v", producer_id=initialized.producer_id, producer_epoch=0, base_sequence=0, attributes=envelope.TRANSACTIONAL
    )
    before = engine_of(store).index.positions().tail
    assert codes(client.call(PRODUCE, produce_request("t", *[batch] * 200, transactional_id="x"), BY_NAME)) == {0}
    assert engine_of(store).index.positions().tail - before < 200 * 3 * len(batch)
    assert fetch(client, "t", 0, isolation_level=1).last_stable_offset == 0


def test_a_fetch_has_a_limit_of_batches(
    store: kafkalite.Store, client: WireClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(partition_log, "MAX_FETCHED_BATCHES", 2)
    store.topic("t")
    for _ in range(3):
        produce(client, "t", sent(b"v"))
    assert len(b"".join(fetch(client, "t", 0).records)) == 2 * len(sent(b"v"))


def test_what_exceeds_the_budget_of_a_lookup_gets_a_retriable_error(
    store: kafkalite.Store, client: WireClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(importlib.import_module("kafkalite.network.server.apis.list_offsets"), "MAX_SEARCH_SECONDS", -1)
    monkeypatch.setattr(importlib.import_module("kafkalite.network.server.apis.offset_fetch"), "MAX_RESPONSE_BYTES", 1)
    assert codes(client.call(LIST_OFFSETS, sample(store, LIST_OFFSETS.key))) == {7}
    client.call(OFFSET_COMMIT, sample(store, OFFSET_COMMIT.key))
    request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id=name, topics=None) for name in "gh"])
    assert [group.error_code for group in client.call(OFFSET_FETCH, request).groups] == [0, 14]


def test_reads_are_answered_while_writes_wait(
    store: kafkalite.Store, server: Server, client: WireClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(metadata, "CREATION_SECONDS", 0.01)
    store.topic("t").append(b"1")

    writes = [(INIT_PRODUCER_ID, InitProducerIdRequest(transactional_id="x", transaction_timeout_ms=1000))] * 5
    writes += [(api, sample(store, api.key)) for api in (PRODUCE, OFFSET_COMMIT)]
    writes += [(CREATE_TOPICS, creation(f"new-{number}")) for number in range(3)]

    names = (
        "Fetch",
        "Metadata",
        "List",
        "Describe",
        "OffsetFetch",
        "OffsetFor",
        "Find",
        "ConsumerGroupD",
        "ShareGroupD",
    )
    reads = [(api, sample(store, key)) for key, api in APIS.items() if api.request.__name__.startswith(names)]
    assert {ENDPOINTS[api.key].pool for api, _ in reads} == {READS, SCANS}

    with contextlib.ExitStack() as stack:
        writers = [stack.enter_context(WireClient(server.host, server.port)) for _ in writes]
        with holding_write(store):
            for writer, (api, request) in zip(writers, writes, strict=True):
                writer.send(api, request)
            for api, request in reads:
                client.call(api, request)
            missing = client.call(METADATA, MetadataRequest(topics=[MetadataRequestTopic(name="missing")]))
            assert codes(missing) == {0, LEADER_NOT_AVAILABLE}

        for writer, (api, _) in zip(writers, writes, strict=True):
            assert codes(writer.receive(api)) == {0}


def creation(*names: str, partitions: int = 1) -> CreateTopicsRequest:
    new_topics = [
        CreatableTopic(name=name, num_partitions=partitions, replication_factor=1, assignments=(), configs=())
        for name in names
    ]
    return CreateTopicsRequest(topics=new_topics, timeout_ms=1000)


def test_new_partitions_are_limited(client: WireClient, monkeypatch: pytest.MonkeyPatch) -> None:
    def created(*names: str, partitions: int) -> list[int]:
        return [
            result.error_code for result in client.call(CREATE_TOPICS, creation(*names, partitions=partitions)).topics
        ]

    monkeypatch.setattr(topics, "MAX_TOTAL_PARTITIONS", 6003)
    monkeypatch.setattr(metadata, "MAX_CREATED_TOPICS", 2)
    assert created("a", "b", partitions=6000) == [0, POLICY_VIOLATION]
    assert created("b", partitions=4) == [POLICY_VIOLATION]
    request = MetadataRequest(topics=[MetadataRequestTopic(name=name) for name in "cdef"])
    assert [topic.error_code for topic in client.call(METADATA, request).topics] == [0, 0, *[LEADER_NOT_AVAILABLE] * 2]
    assert [topic.error_code for topic in client.call(METADATA, request).topics] == [0, 0, 0, POLICY_VIOLATION]


@pytest.mark.parametrize(
    "api", [JOIN_GROUP, CONSUMER_GROUP_HEARTBEAT, SHARE_GROUP_HEARTBEAT], ids=["classic", "consumer", "share"]
)
def test_one_client_cannot_exhaust_the_member_limit(
    store: kafkalite.Store, api: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def join(client: WireClient) -> int:
        names = {"group_id": uuid.uuid4().hex, "member_id": str(uuid.uuid4())}
        request = {
            JOIN_GROUP: sample(store, JOIN_GROUP.key),
            CONSUMER_GROUP_HEARTBEAT: ConsumerGroupHeartbeatRequest(
                **names, member_epoch=0, rebalance_timeout_ms=1, subscribed_topic_names=(), topic_partitions=()
            ),
            SHARE_GROUP_HEARTBEAT: ShareGroupHeartbeatRequest(**names, member_epoch=0, subscribed_topic_names=["t"]),
        }[api]
        request.group_id = names["group_id"]
        request.session_timeout_ms = 600_000
        request.rebalance_timeout_ms = 600_000
        return int(client.call(api, request, 3 if api is JOIN_GROUP else None).error_code)

    monkeypatch.setattr(admission, "MAX_MEMBERS_PER_CONNECTION", 3)
    monkeypatch.setattr(admission, "MAX_MEMBERS", 3)
    with (
        serve(store, port=0) as server,
        WireClient(server.host, server.port) as greedy,
        WireClient(server.host, server.port) as other,
    ):
        assert [join(greedy) for _ in range(4)] == [0, 0, 0, GROUP_MAX_SIZE_REACHED]
        assert join(other) == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        until(lambda: join(other) == 0, "the members of the greedy client are removed")


def test_no_client_can_exhaust_the_connection_limit(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "LOGIN_CONNECTIONS", 1)
    store.admin.add_user("alice", "a")
    store.admin.add_user("bob", "b")
    with serve(store, port=0, max_connections=3) as server, contextlib.ExitStack() as stack:

        def connect(name: str = "") -> WireClient:
            client = stack.enter_context(WireClient(server.host, server.port))
            assert not name or log_in(client, "PLAIN", name, name[0]) == 0
            return client

        strangers = [connect() for _ in range(6)]
        alice = [connect("alice") for _ in range(3)]
        assert all(map(is_closed, strangers))
        with pytest.raises(ConnectionError):
            connect("alice")
        assert connect("bob").call(METADATA, MetadataRequest(topics=None)).brokers
        assert is_closed(alice[0])
        assert alice[2].call(METADATA, MetadataRequest(topics=None)).brokers


def test_unfinished_requests_share_a_budget(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(request_stream, "MAX_BUFFERED_BYTES", 0)
    store.topic("t", max_message_bytes=8 << 20)
    with serve(store, port=0, socket_request_max_bytes=8 << 20) as server, contextlib.ExitStack() as stack:
        *slow, client = [stack.enter_context(WireClient(server.host, server.port)) for _ in range(3)]
        for slow_client in slow:
            slow_client.socket.sendall(SIZE.pack(8 << 20) + bytes(7 << 20))
        until(lambda: server._listener._buffers.free_bytes() < 3 << 20, "both have their buffers")
        assert produce(client, "t", sent(bytes(7 << 20))).error_code == 0
        until(lambda: server.connection_count == 2, "the slowest one is dropped")


def test_unread_responses_make_fetches_smaller(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(request_stream, "MAX_BUFFERED_BYTES", 0)
    request = fetch_request("t", 0, max_bytes=50 << 20)
    request.topics[0].partitions[0].partition_max_bytes = 50 << 20
    store.topic("t")
    with (
        serve(store, port=0, socket_request_max_bytes=2 << 20) as server,
        WireClient(server.host, server.port) as client,
    ):
        for _ in range(5):
            produce(client, "t", sent(bytes(1_000_000)))
        assert len(b"".join(client.call(FETCH, request, BY_NAME).responses[0].partitions[0].records)) // 10**6 == 3
