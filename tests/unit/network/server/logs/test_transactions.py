"""Transactions of Kafka clients, in both protocol versions, alongside embedded readers and producers."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import OffsetConflictError, ProducerFencedError
from kafkalite.local.transactions.transaction_log import transactional_ids
from kafkalite.network.protocol.apis.describe_producers import (
    DESCRIBE_PRODUCERS,
    DescribeProducersRequest,
    TopicRequest,
)
from kafkalite.network.protocol.apis.describe_transactions import DESCRIBE_TRANSACTIONS, DescribeTransactionsRequest
from kafkalite.network.protocol.apis.list_offsets import (
    LIST_OFFSETS,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from kafkalite.network.protocol.apis.list_transactions import LIST_TRANSACTIONS, ListTransactionsRequest
from kafkalite.network.protocol.apis.offset_fetch import (
    OFFSET_FETCH,
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
)
from kafkalite.network.server.server import Server, serve
from kafkalite.system import clock
from tests.kit.manual_clock import until
from tests.kit.wire_client import WireClient
from tests.unit.network.server.apis.kit import beat, join
from tests.unit.network.server.kit import fetch
from tests.unit.network.server.logs.transactions_kit import TIMEOUT_MS, Producer

READ_COMMITTED = 1
LATEST = -1
FENCED = (47, 90)
UNKNOWN_ID = 49
INVALID_REGULAR_EXPRESSION = 128


@pytest.fixture(params=[1, 2], ids=["first", "second"])
def version(request: pytest.FixtureRequest) -> int:
    protocol_version: int = request.param
    return protocol_version


@pytest.fixture
def topic(store: kafkalite.Store) -> Any:
    store.topic("in").append_many([b"0", b"1", b"2"])
    return store.topic("out")


def embedded(topic: Any) -> list[bytes]:
    return [record.value for record in topic.read()]


def committed_end(client: WireClient) -> int:
    request_partition = ListOffsetsPartition(partition_index=0, timestamp=LATEST)
    topics = [ListOffsetsTopic(name="out", partitions=[request_partition])]
    request = ListOffsetsRequest(replica_id=-1, isolation_level=READ_COMMITTED, topics=topics)
    return int(client.call(LIST_OFFSETS, request).topics[0].partitions[0].offset)


def committed_offset(client: WireClient, group: str = "g") -> tuple[int, int]:
    """The offset and the code that a consumer gets which waits for open transactions."""
    topics = [OffsetFetchRequestTopic(name="in", partition_indexes=[0])]
    groups = [OffsetFetchRequestGroup(group_id=group, topics=topics)]
    response = client.call(OFFSET_FETCH, OffsetFetchRequest(groups=groups, require_stable=True), 9)
    partition = response.groups[0].topics[0].partitions[0]
    return partition.committed_offset, partition.error_code


def test_readers_see_a_transaction_when_it_commits(client: WireClient, topic: Any, version: int) -> None:
    producer = Producer(client, version)
    assert producer.send(b"a", b"b") == 0
    topic.append(b"plain")
    assert embedded(topic) == []
    fetched = fetch(client, "out", 0, isolation_level=READ_COMMITTED)
    assert list(fetched.records or ()) == [b""]
    assert fetched.last_stable_offset == 0
    assert fetched.high_watermark == 3
    assert any(fetch(client, "out", 0).records or ()), "uncommitted records are read as they come"
    assert committed_end(client) == 0
    assert producer.end(commit=True) == 0
    assert embedded(topic) == [b"a", b"b", b"plain"]
    fetched = fetch(client, "out", 0, isolation_level=READ_COMMITTED)
    assert fetched.last_stable_offset == 4
    assert fetched.aborted_transactions == ()
    assert committed_end(client) == 4


def test_an_append_that_expects_an_end_takes_hidden_records_into_account(
    client: WireClient, topic: Any, version: int
) -> None:
    topic.append(b"seen")
    producer = Producer(client, version)
    assert producer.send(b"hidden") == 0
    end = topic.end_offsets()[0]
    assert end == 1
    with pytest.raises(OffsetConflictError):
        topic.append(b"decided without it", expected_end_offset=end)
    assert producer.end(commit=True) == 0
    assert topic.end_offsets() == {0: 3}
    topic.append(b"next", expected_end_offset=3)


def test_nobody_reads_an_aborted_transaction(client: WireClient, topic: Any, version: int) -> None:
    producer = Producer(client, version)
    for value, commit in ((b"a", False), (b"b", True), (b"c", False)):
        assert producer.send(value) == 0
        assert producer.end(commit=commit) == 0
    assert embedded(topic) == [b"b"]
    fetched = fetch(client, "out", 0, isolation_level=READ_COMMITTED)
    assert [(aborted.producer_id, aborted.first_offset) for aborted in fetched.aborted_transactions or ()] == [
        (producer.id, 0),
        (producer.id, 4),
    ]


def test_offsets_are_committed_with_the_records(client: WireClient, topic: Any, version: int) -> None:
    producer = Producer(client, version)
    assert producer.commit_offset(2) == 0
    assert producer.send(b"a") == 0
    assert committed_offset(client) == (-1, 88)
    assert committed_offset(client, "other") == (-1, 0)
    assert producer.end(commit=False) == 0
    assert committed_offset(client) == (-1, 0)
    assert producer.commit_offset(1) == 0
    assert producer.commit_offset(3) == 0
    assert producer.end(commit=True) == 0
    assert committed_offset(client) == (3, 0)
    assert embedded(topic) == []


def test_offsets_of_a_member_that_is_gone_are_refused(client: WireClient, topic: Any, version: int) -> None:
    producer = Producer(client, version)
    assert producer.commit_offset(2, member_id="gone", generation_id=1) == 22
    producer.end(commit=True)
    assert committed_offset(client) == (-1, 0)


def test_offsets_are_not_committed_for_a_partition_that_an_embedded_member_has_taken(
    client: WireClient, store: kafkalite.Store, topic: Any, version: int
) -> None:
    joined = join(client, topic="in")
    member = {"member_id": joined.member_id, "generation_id": joined.member_epoch}
    producer = Producer(client, version)
    assert producer.commit_offset(1, **member | {"generation_id": 9}) == 22
    assert producer.commit_offset(1, **member) == 0
    assert producer.end(commit=True) == 0
    assert committed_offset(client) == (1, 0)
    assert producer.commit_offset(2, **member) == 0
    beat(client, joined.member_id, -1)
    with store.consumer_group("g", ["in"]) as group:
        assert [record.value for record in group.poll(timeout=60)] == [b"1", b"2"]
        assert producer.end(commit=True) == 48
        assert producer.end(commit=False) == 0


def test_a_claim_fences_the_producer_before_and_aborts_its_transaction(
    client: WireClient, topic: Any, version: int
) -> None:
    old = Producer(client, version)
    assert old.send(b"a") == 0
    new = Producer(client, version)
    assert new.id == old.id
    assert new.epoch == old.epoch + 2
    assert old.send(b"b") in FENCED
    assert old.commit_offset(1) in FENCED
    assert old.end(commit=True) in FENCED
    assert new.send(b"c") == 0
    assert new.end(commit=True) == 0
    assert embedded(topic) == [b"c"]


def test_embedded_and_wire_producers_fence_each_other(
    client: WireClient, store: kafkalite.Store, topic: Any, version: int
) -> None:
    wire = Producer(client, version)
    assert wire.send(b"a") == 0
    with store.producer(transactional_id="t") as producer:
        with producer.transaction() as transaction:
            transaction.send(topic, b"b")
        assert embedded(topic) == [b"b"]
        assert wire.send(b"c") in FENCED
        assert Producer(client, version).send(b"d") == 0
        with pytest.raises(ProducerFencedError), producer.transaction() as transaction:
            transaction.send(topic, b"e")


def test_requests_without_a_transaction_are_refused(client: WireClient, topic: Any) -> None:
    producer = Producer(client, 1)
    assert producer.send(b"a", adds=False) == 120
    assert producer.commit_offset(1, adds=False) == 120
    assert producer.end(commit=True) == 48
    assert producer.add("missing") == 3
    assert producer.claim(timeout_ms=0) == 50
    assert embedded(topic) == []


def test_a_request_may_be_repeated_when_its_answer_was_lost(client: WireClient, topic: Any, version: int) -> None:
    producer = Producer(client, version)
    claimed = {"producer_id": producer.id, "producer_epoch": producer.epoch}
    for _ in range(2):
        assert producer.claim(**claimed) == 0
        assert producer.epoch == claimed["producer_epoch"] + 1
    assert producer.send(b"a") == 0
    before = producer.id, producer.epoch
    assert producer.end(commit=True) == 0
    after = producer.id, producer.epoch
    producer.id, producer.epoch = before
    assert producer.end(commit=True) == 0
    assert (producer.id, producer.epoch) == after
    assert topic.end_offsets() == {0: 2}
    assert embedded(topic) == [b"a"]


def test_an_abandoned_transaction_is_aborted(
    client: WireClient, topic: Any, version: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    producer = Producer(client, version)
    assert producer.send(b"a") == 0
    topic.append(b"b")
    assert embedded(topic) == []
    later = clock.now_ms() + TIMEOUT_MS
    monkeypatch.setattr(clock, "now_ms", lambda: later)
    until(lambda: embedded(topic), "the abort is visible")  # if the server aborts it first, its flush may be in flight
    assert embedded(topic) == [b"b"]
    assert producer.end(commit=True) in FENCED


def test_a_transaction_survives_its_server(
    open_store: Callable[..., kafkalite.Store], tmp_path: Path, version: int
) -> None:
    store = open_store(tmp_path / "s.klite")
    store.topic("in").append(b"0")
    topic = store.topic("out")
    with serve(store, port=0) as server, WireClient(server.host, server.port) as client:
        producer = Producer(client, version)
        assert producer.send(b"a") == 0
        assert producer.commit_offset(1) == 0
    assert embedded(topic) == []
    with serve(store, port=0) as server, WireClient(server.host, server.port) as client:
        producer._client = client
        assert committed_end(client) == 0
        assert committed_offset(client) == (-1, 88)
        assert producer.send(b"b") == 0
        assert producer.end(commit=True) == 0
        assert committed_offset(client) == (1, 0)
    assert embedded(topic) == [b"a", b"b"]


def test_an_embedded_reader_aborts_what_a_server_left_behind(
    store: kafkalite.Store, topic: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    with serve(store, port=0) as server, WireClient(server.host, server.port) as client:
        assert Producer(client, 2).send(b"a") == 0
    topic.append(b"b")
    assert embedded(topic) == []
    now = clock.now_ms()
    monkeypatch.setattr(clock, "now_ms", lambda: now + TIMEOUT_MS)
    assert embedded(topic) == [b"b"]


def test_a_deleted_topic_does_not_block_end_txn(
    client: WireClient, store: kafkalite.Store, topic: Any, version: int
) -> None:
    producer = Producer(client, version)
    store.topic("gone")
    assert producer.send(b"a", topic="gone") == 0
    assert producer.send(b"b") == 0
    assert producer.commit_offset(1) == 0
    store.delete_topic("gone")
    store.delete_topic("in")
    assert producer.end(commit=True) == 0
    assert embedded(topic) == [b"b"]


def test_no_pattern_of_ids_stops_the_server(client: WireClient) -> None:
    Producer(client, 2, "a" * 40)
    exponential = ["(a+)+b", "(a|a)" * 40 + "b", "(?:a*)*b", "x" * 1001]
    refused = ["[", "a{1001}", "(?#[)((.*)*)*!(?#])", "(?=a)a*", r"\pL" * 101, "(.{100}){100}", ".{1000}" * 100]
    for pattern in exponential + refused:
        response = client.call(LIST_TRANSACTIONS, ListTransactionsRequest(transactional_id_pattern=pattern))
        code = INVALID_REGULAR_EXPRESSION if pattern in refused else 0
        assert response.error_code == code, pattern
        assert response.transaction_states == (), pattern


def test_tools_see_open_transactions(client: WireClient, topic: Any) -> None:
    producer = Producer(client, 2)
    topic.append(b"plain")
    assert producer.send(b"a") == 0
    Producer(client, 2, "other")

    def names(**filters: Any) -> list[str]:
        response = client.call(LIST_TRANSACTIONS, ListTransactionsRequest(**filters))
        return sorted(transaction.transactional_id for transaction in response.transaction_states)

    assert names() == ["other", "t"]
    assert names(state_filters=["Ongoing"]) == names(producer_id_filters=[producer.id]) == ["t"]
    assert names(transactional_id_pattern="o.*") == names(transactional_id_pattern=r"[(+]|.*th.*|\(+") == ["other"]
    assert names(duration_filter=TIMEOUT_MS) == ["other"], "as in Kafka, an id without a transaction started at -1"
    described, missing = client.call(
        DESCRIBE_TRANSACTIONS, DescribeTransactionsRequest(transactional_ids=["t", "missing"])
    ).transaction_states
    assert described.transaction_state == "Ongoing"
    assert described.producer_id == producer.id
    assert missing.error_code == 105
    assert [(entry.topic, entry.partitions) for entry in described.topics] == [("out", (0,))]
    request = DescribeProducersRequest(topics=[TopicRequest(name="out", partition_indexes=[0])])
    (active,) = client.call(DESCRIBE_PRODUCERS, request).topics[0].partitions[0].active_producers
    assert active.producer_id == producer.id
    assert active.current_txn_start_offset == 1


@pytest.mark.parametrize("is_cleaned", [False, True])
def test_a_rebuilt_index_has_the_producers_state_from_its_markers(path: Path, version: int, is_cleaned: bool) -> None:
    def producers(store: kafkalite.Store) -> dict[int, Any]:
        log_id = store.topic("out")._state.log_ids[0]
        return engine_of(store).read(lambda snapshot: snapshot.producers(log_id))

    with kafkalite.connect(path, segment_bytes=512 * 1024) as store:
        store.topic("out")
        with serve(store, port=0) as server, WireClient(server.host, server.port) as client:
            ended, fenced, ongoing = (Producer(client, version, name) for name in "abc")
            assert [producer.send(b"x") for producer in (ended, fenced, ongoing)] == [0, 0, 0]
            assert ended.end(commit=True) == 0
            assert fenced.claim() == 0
        if is_cleaned:
            for _ in range(15):
                store.topic("gone").append(bytes(100_000))
            store.delete_topic("gone")
            store.compact()
        before = producers(store)
        index_path = engine_of(store).place.index
    states = [before[producer.id] for producer in (ended, fenced, ongoing)]
    assert [(state.epoch, state.is_in_transaction) for state in states] == [(version - 1, False), (1, False), (0, True)]
    index_path.unlink()
    with kafkalite.connect(path) as store:
        assert producers(store) == before


def test_an_embedded_reader_waits_from_the_first_record_of_a_transaction(client: WireClient, topic: Any) -> None:
    producer = Producer(client, 1)
    assert producer.add() == 0
    topic.append(b"before")
    assert embedded(topic) == [b"before"]
    assert topic.end_offsets(isolation_level="read_committed") == {0: 1}
    assert producer.send(b"inside") == 0
    topic.append(b"after")
    assert embedded(topic) == [b"before"]
    assert topic.end_offsets(isolation_level="read_committed") == {0: 1}


def test_the_last_stable_offset_is_not_before_the_log_start(client: WireClient, topic: Any) -> None:
    assert Producer(client, 1).send(b"a", b"b", b"c") == 0
    topic.delete_records({0: 2})
    fetched = fetch(client, "out", 2, isolation_level=READ_COMMITTED)
    assert fetched.last_stable_offset == 2
    assert committed_end(client) == 2


def test_a_transaction_that_begins_after_unpublished_records_does_not_show_them(
    client: WireClient, server: Server, topic: Any
) -> None:
    topic.append(b"a")
    assert Producer(client, 1).send(b"b") == 0
    engine = server._broker.engine
    ends = [engine.read(server._broker.transactions.stable_end, engine.topic("out"), 0, end) for end in (0, 1, 2)]
    assert ends == [0, 1, 1]


def test_an_id_is_forgotten_after_a_week_unless_its_transaction_is_open(
    store: kafkalite.Store, topic: Any, client: WireClient, version: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [clock.now_ms()]
    monkeypatch.setattr(clock, "now_ms", lambda: now[0])
    idle = Producer(client, version, "idle")
    busy = Producer(client, version, "busy", timeout_ms=900_000)
    now[0] += 8 * 86_400_000
    assert busy.send(b"0") == 0
    store.compact()
    assert engine_of(store).read(lambda snapshot: [entry.name for entry in transactional_ids(snapshot)]) == ["busy"]
    assert idle.send(b"1") == UNKNOWN_ID
    assert idle.claim() == 0
    assert idle.send(b"2") == 0
    assert idle.end(commit=True) == 0
    assert busy.end(commit=True) == 0
    assert embedded(topic) == [b"0", b"2"]
