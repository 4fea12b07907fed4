"""A request is charged for what it decodes and writes, and not for its compressed size.

`tests.benchmarks.hostile` measures the same requests.
"""

import asyncio
import sys
import threading
from collections.abc import Callable
from typing import Any, NamedTuple
from unittest.mock import patch

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.formats.records import batch, compression, envelope, kafka_v2, native, native_check
from kafkalite.formats.records.compression import ZSTD
from kafkalite.local.share_groups import member
from kafkalite.network.protocol.apis import share_fetch
from kafkalite.network.protocol.apis.fetch import FETCH, FetchPartition, FetchTopic
from kafkalite.network.protocol.apis.lookup import LOOKUP, LookupRequest
from kafkalite.network.protocol.apis.produce import PRODUCE
from kafkalite.network.protocol.apis.share import SHARE, OffsetRange, ShareRequest, ShareSettings, ShareTopic
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server import limits
from kafkalite.network.server.apis import fetch as fetch_api
from kafkalite.network.server.call import Call
from kafkalite.network.server.server import Server
from kafkalite.storage.access.quotas import PRODUCER, alter_quotas
from kafkalite.system import clock, gil
from tests.kit.manual_clock import until
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import BY_NAME, fetch_request, produce, produce_request, sent

LARGE = bytes(300_000)
HEADERS = (("", b""),) * 3000
COUNT = 8


class Decoded(NamedTuple):
    size: int
    is_locked: bool


@pytest.fixture
def decoded(store: Store, monkeypatch: pytest.MonkeyPatch) -> list[Decoded]:
    """The payloads that are decompressed, and whether that thread held WRITE."""
    decodings = list[Decoded]()
    decompress = compression.decompress
    write: Any = engine_of(store).locks.write.threads

    def recorded(codec: int, *arguments: Any) -> bytes | memoryview:
        data = decompress(codec, *arguments)
        if codec:
            decodings.append(Decoded(len(data), write.is_own()))
        return data

    monkeypatch.setattr(compression, "decompress", recorded)
    return decodings


def connect(server: Server, **settings: Any) -> Store:
    return kafkalite.connect(f"kafka://{server.host}:{server.port}", **settings)


def join_request(letters: str | None, deliveries: int) -> ShareRequest:
    settings = ShareSettings(
        topics=[ShareTopic(name="t", topic_id=NO_UUID)], max_delivery_count=deliveries, acquire_timeout_ms=600_000,
        dead_letter=ShareTopic(name=letters, topic_id=NO_UUID) if letters else None,
    )  # fmt: skip
    return ShareRequest(action=0, group_id="g", settings=settings)


def joined(client: WireClient, letters: str | None = None, deliveries: int = 5) -> Callable[..., Any]:
    """Join a share group of the topic `t`, and return the function that makes an exchange."""
    name = client.call(SHARE, join_request(letters, deliveries)).member_id
    return lambda **fields: client.call(SHARE, ShareRequest(action=1, group_id="g", member_id=name, **fields))


def rejection(first: int, last: int, message: bytes | None = None) -> OffsetRange:
    return OffsetRange(topic="t", partition=0, first=first, last=last, type=3, message=message)


def fetched(store: Store, client: WireClient) -> object:
    count = engine_of(store).topic("t").partition_count
    fetch_partitions = [
        FetchPartition(partition=number, fetch_offset=0, partition_max_bytes=1 << 24) for number in range(count)
    ]
    response = client.call(
        FETCH, fetch_request("t", 0, topics=[FetchTopic(topic="t", partitions=fetch_partitions)]), BY_NAME
    )
    return b"".join(response.responses[0].partitions[0].records)


def looked_up(_: Store, client: WireClient) -> object:
    return client.call(LOOKUP, LookupRequest(name="t", topic_id=NO_UUID, partition=0, record_key=b"k", last=-1)).batches


def share_fetched(store: Store, client: WireClient) -> object:
    topic = engine_of(store).topic("t")
    fetch_partitions = [share_fetch.FetchPartition(partition_index=number) for number in range(topic.partition_count)]
    request = share_fetch.ShareFetchRequest(
        group_id="g", member_id="m", share_session_epoch=0, max_wait_ms=0, min_bytes=1, max_records=500,
        batch_size=500, topics=[share_fetch.FetchTopic(topic_id=topic.topic_id, partitions=fetch_partitions)],
    )  # fmt: skip
    return any(
        partition.acquired_records
        for partition in client.call(share_fetch.SHARE_FETCH, request).responses[0].partitions
    )


def exchanged(_: Store, client: WireClient) -> object:
    return joined(client)(max_records=500).acquired


@pytest.mark.parametrize("partitions", [1, COUNT])
@pytest.mark.parametrize("limit", ["READ_BYTES", "READ_ENTRIES"])
@pytest.mark.parametrize("read", [fetched, looked_up, share_fetched, exchanged])
def test_a_read_stops_at_its_budget_but_returns_one_batch(
    store: Store, client: WireClient, decoded: list[Decoded], monkeypatch: pytest.MonkeyPatch,
    read: Callable[[Store, WireClient], object], limit: str, partitions: int,
) -> None:  # fmt: skip
    store.topic("t", partitions=partitions, key_index=True)
    topic = engine_of(store).topic("t")
    sealed = native.encode([b"", LARGE], keys=[b"k", b"other"], headers=[None, HEADERS], base_timestamp=1, codec=ZSTD)
    engine_of(store).append([Append(topic.log_ids[number % partitions], sealed, topic) for number in range(COUNT)])
    monkeypatch.setattr(limits, limit, 1000)
    decoded.clear()
    assert read(store, client)
    assert len(decoded) == 1


def test_a_client_gets_all_records_from_reads_that_stop_early(
    store: Store, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "READ_ENTRIES", 1)
    values = [b"%d" % number + LARGE for number in range(12)]
    for first in (0, 6):
        store.topic("t", key_index=True, compression_type="zstd").append_many(
            values[first : first + 6], keys=[b"k"] * 6
        )
    with connect(server) as remote, remote.share_group("g", remote.topic("t")) as queue:
        for records in (remote.topic("t").read(), remote.topic("t").read(key=b"k"), queue.records(until="end")):
            assert [record.value for record in records] == values


@pytest.mark.parametrize("records_per_batch", [1, 6])
def test_a_page_of_a_key_counts_the_names_of_headers(store: Store, client: WireClient, records_per_batch: int) -> None:
    topic = store.topic("t", partitions=1, key_index=True)
    count = records_per_batch
    for _ in range(6 // count):
        wire_batch = sent(*[b""] * count, keys=[b"k"] * count, headers=[(("x" * 600_000, b""),)] * count, codec=ZSTD)
        assert produce(client, "t", wire_batch).error_code == 0
    pages: Any = looked_up(store, client)
    assert [list(batch.decode(page.records)[1].offsets) for page in pages] == [[0, 1]]
    assert [record.offset for record in topic.read(key=b"k")] == list(range(6))


def test_the_event_loop_leaves_a_large_conversion_to_a_thread(
    store: Store, client: WireClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = store.topic("t", compression_type="zstd")
    pack = kafka_v2.pack
    loops = list[object]()

    async def append_instead(*_: object) -> None:
        topic.append(LARGE)

    def recorded(*arguments: Any) -> bytes:
        loops.append(asyncio._get_running_loop())
        return pack(*arguments)

    monkeypatch.setattr(fetch_api, "_wait_for_change", append_instead)
    monkeypatch.setattr(kafka_v2, "pack", recorded)
    response = client.call(FETCH, fetch_request("t", 0, max_wait_ms=60_000), BY_NAME)
    assert list(batch.decode(response.responses[0].partitions[0].records[0])[1].values) == [LARGE]
    assert loops == [None]


@pytest.mark.parametrize("is_remote", [False, True])
def test_nothing_is_decompressed_under_the_write_lock(
    store: Store, server: Server, client: WireClient, decoded: list[Decoded], is_remote: bool
) -> None:
    store.topic("t", partitions=1, key_index=True, compression_type="zstd")
    store.topic("recent", compression_type="zstd", message_timestamp_before_max_ms=10**9)
    store.topic("letters", key_index=True, compression_type="zstd")

    wire_batch = sent(b"", None, keys=[b"a", b"gone"], headers=[HEADERS] * 2, codec=ZSTD, base_timestamp=clock.now_ms())
    base_offsets = [produce(client, "t", wire_batch).base_offset for _ in range(2)]
    assert base_offsets == [0, 2]

    with connect(server) as remote:
        used = remote if is_remote else store
        topic = used.topic("t")
        topic.append(LARGE, key=b"a")
        topic.append_many([LARGE, b"b", b"c"], keys=[b"a", b"b", b"c"])
        topic.append(LARGE, key=b"a", delay=3600)
        used.topic("recent").append(LARGE)

        with used.transaction() as transaction:
            transaction.send(topic, LARGE, key=b"a")
        with used.share_group("g", topic, dead_letter="letters") as queue:
            for record in queue.records(until="end"):
                queue.reject(record)

        assert [kept.offset for kept in topic.read(key=b"a")] == [0, 2, 4, 5, 8]
        assert topic.get(b"gone") is None

        deleted_count = topic.delete_key(b"b")
        assert deleted_count == 1
        topic.alter(cleanup_policy="compact")
        used.compact()
        assert [kept.offset for kept in topic.read(key=b"a")] == [8]
        used.topic("recent").alter(key_index=True)

    assert len(decoded) > 10
    assert [decoding for decoding in decoded if decoding.is_locked] == []


def test_compression_does_not_let_a_batch_hold_more_headers(store: Store, client: WireClient) -> None:
    store.topic("t", max_message_bytes=100_000)
    noise = b"".join(b"%x" % (number * 2654435761 % 2**32) for number in range(10_000))  # it raises the budget
    for count, code in (2, 0), (3, ErrorCode.MESSAGE_TOO_LARGE):
        assert (
            produce(client, "t", sent(*[noise] * count, headers=[HEADERS * 25] * count, codec=ZSTD)).error_code == code
        )


def test_a_tiny_commit_of_many_records_is_sent_again_uncompressed(store: Store, server: Server) -> None:
    topic = store.topic("t", partitions=1, compression_type="zstd")
    with connect(server) as remote, patch.object(native_check, "check", wraps=native_check.check) as check:
        remote.topic("t").append_many([b""] * 60_000)
    assert [envelope.parse(call.args[0]).codec for call in check.call_args_list] == [ZSTD, compression.NONE]
    assert topic.end_offsets()[0] == 60_000


def test_dead_letters_count_against_the_producer_quota(store: Store, client: WireClient) -> None:
    store.topic("t").append_many([b""] * 100)
    letters = store.topic("letters")
    alter_quotas(engine_of(store), (("client-id", None),), {PRODUCER: 10_000})
    exchange = joined(client, "letters")
    assert exchange(max_records=100).throttle_time_ms == 0
    assert exchange(acknowledgements=[rejection(0, 99, b"x" * 4000)]).throttle_time_ms == 10_000
    assert len(list(letters.read())) == 100


@pytest.mark.parametrize(
    ("settings", "is_throttled"),
    [({}, False), ({"compression_type": "uncompressed"}, True), ({"key_index": True}, True)],
)
def test_what_the_server_adds_to_a_batch_counts_against_the_quota(
    store: Store, client: WireClient, settings: dict[str, Any], is_throttled: bool
) -> None:
    store.topic("t", **settings)
    alter_quotas(engine_of(store), (("client-id", None),), {PRODUCER: 1000})
    wire_batch = sent(*[b""] * 500, keys=[b"%200d" % number for number in range(500)], codec=ZSTD)
    assert bool(client.call(PRODUCE, produce_request("t", wire_batch), BY_NAME).throttle_time_ms) == is_throttled


def test_letters_after_a_disconnect_count_against_the_quota(store: Store, server: Server, client: WireClient) -> None:
    store.topic("t").append(LARGE)
    store.topic("letters")
    alter_quotas(engine_of(store), (("client-id", None),), {PRODUCER: 100})
    assert joined(client, "letters", deliveries=1)(max_records=1).acquired
    client.socket.close()

    def is_throttled() -> bool:
        with WireClient(server.host, server.port) as other:
            return bool(other.call(SHARE, join_request("letters", 1)).throttle_time_ms)

    until(is_throttled)


def test_a_mass_rejection_takes_several_commits_and_keeps_its_messages(
    store: Store, client: WireClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.topic("t").append_many([b"%d" % number for number in range(9)])
    letters = store.topic("letters")
    exchange = joined(client, "letters")
    exchange(max_records=9)
    monkeypatch.setattr(member, "MAX_LETTERS_PER_COMMIT", 2)
    monkeypatch.setattr(limits, "READ_ENTRIES", 1)
    before = engine_of(store).positions().commits
    exchange(acknowledgements=[rejection(7, 8, b"b"), rejection(0, 5, b"a"), rejection(6, 6)], is_last=True)
    assert engine_of(store).positions().commits - before >= 5
    dead_letters = sorted((letter.value, dict(letter.headers).get("_dlq.errors.message")) for letter in letters.read())
    assert [message for _, message in dead_letters] == [*[b"a"] * 6, b"it was rejected", b"b", b"b"]


def test_the_copies_of_delete_key_count_against_the_quota(store: Store, server: Server) -> None:
    # The index comes later, because it would have the two records stored in separate batches.
    topic = store.topic("t", merge_batches=False)
    topic.append_many([LARGE, b""], keys=[b"kept", b"k"])
    topic.alter(key_index=True)
    with connect(server) as remote, patch.object(Call, "charge") as charge:
        remote.topic("t").delete_key(b"k")
    assert charge.call_args.args[0] > len(LARGE)


@pytest.mark.parametrize("interval", [gil.DEFAULT_SECONDS, 0.02, gil.SHORT_SECONDS])
def test_the_switch_interval_is_shortened_only_from_its_default_and_while_threads_work(interval: float) -> None:
    def work() -> float:
        other = threading.Thread(target=limits.run_limited, args=(list,))
        other.start()
        other.join()
        return sys.getswitchinterval()

    before = sys.getswitchinterval()
    sys.setswitchinterval(interval)
    try:
        assert limits.run_limited(work) == pytest.approx(0.02 if interval == 0.02 else gil.SHORT_SECONDS)
        assert sys.getswitchinterval() == pytest.approx(interval)
    finally:
        sys.setswitchinterval(before)
