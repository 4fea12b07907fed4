"""Kafka clients read records that were appended one by one, which the server joins into larger record batches."""

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, TopicPartition

from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import batch, envelope, native
from kafkalite.network.server.logs.partition_log import FetchedPartition, FetchRange, PartitionLogs
from kafkalite.network.server.server import Server
from tests.kit.cost import cost_of
from tests.kit.wire_client import WireClient
from tests.unit.local.read.kit import put
from tests.unit.local.read.runs_kit import mixed_log, singles
from tests.unit.network.server import kit
from tests.unit.storage.kit import LOG, flip, frames_of


def fetch(store: Store, offset: int, max_bytes: int = 1 << 20, end: int = 1 << 60) -> Any:
    engine = engine_of(store)
    return PartitionLogs(engine).fetch([FetchRange(engine.topic("t"), 0, offset, max_bytes, end)], 1 << 20)[0]


def spans(found: FetchedPartition) -> list[tuple[int, int]]:
    return [(header.base_offset, header.last_offset) for header in map(envelope.verify, found.batches)]


@pytest.mark.parametrize("max_bytes", [300, 2000, 1 << 20])
def test_fetches_get_the_records_of_a_mixed_log_within_their_limit(store: Store, seed: int, max_bytes: int) -> None:
    model, aborted = mixed_log(store, random.Random(seed))
    rows = []
    offset = 0
    while batches := (fetched := fetch(store, offset, max_bytes)).batches:
        assert sum(map(len, batches)) <= max_bytes or (len(batches), fetched.joined) == (1, 0)
        for header, columns in map(batch.decode, batches):
            assert header.magic == envelope.MAGIC_V2
            assert header.base_offset == offset
            assert header.max_timestamp == max(columns.timestamps_ms)
            assert header.is_transactional == (header.producer_id == 7)
            offset = header.last_offset + 1
            if not header.is_control and header.base_offset not in aborted:
                rows += zip(*columns, strict=True)
    assert rows == model


def test_a_fetch_joins_only_whole_batches_of_its_range_without_a_producer(store: Store) -> None:
    topic = store.topic("t")
    for _ in range(5):
        topic.append_many([b"a", b"b"])
    for sequence in range(2):
        put(
            engine_of(store),
            native.encode([b"c"], base_timestamp=1, producer_id=3, producer_epoch=0, base_sequence=sequence),
        )
    for stamp in (-(2**61), 2**63 - 1):
        put(engine_of(store), native.encode([b"d"], base_timestamp=stamp))
    assert spans(fetch(store, 0)) == [(0, 9), (10, 10), (11, 11), (12, 12), (13, 13)]
    assert spans(fetch(store, 1, end=7)) == [(0, 1), (2, 5), (6, 7)]


def test_a_fetched_run_keeps_its_offsets_after_a_gap(store: Store) -> None:
    topic = store.topic("t")
    put(engine_of(store), native.encode([b"a"], base_timestamp=1, offset_deltas=[2]))
    topic.append(b"b")
    assert [list(batch.decode(data)[1].offsets) for data in fetch(store, 0).batches] == [[2, 3]]


def test_a_fetched_run_ends_before_damage(open_store: Callable[..., Store], path: Path) -> None:
    store = open_store(path)
    singles(store, 9)
    damaged = frames_of(path, LOG)[4].position + 105
    flip(path, damaged)
    assert spans(fetch(store, 0)) == [(0, 3)]
    assert isinstance(fetch(store, 4), CorruptRecordError)
    assert spans(fetch(store, 5)) == [(5, 8)]
    flip(path, damaged)


def test_a_record_of_a_fetched_run_costs_a_few_calls(store: Store) -> None:
    singles(store, 400)
    assert cost_of(lambda: fetch(store, 0)).calls < 400 * 9


def test_kafka_clients_read_a_run_from_its_middle(store: Store, server: Server) -> None:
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
    store: Store, client: WireClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr("kafkalite.network.server.apis.fetch._wait_for_change")
    topic = store.topic("events")
    for _ in range(100):
        topic.append(b"v")
    fetched = kit.fetch(client, "events", 0, min_bytes=6_000, max_wait_ms=600_000)
    assert 0 < len(fetched.records or b"") < 2_000


def test_a_fetch_joins_single_records_into_one_batch(store: Store) -> None:
    singles(store, 20)

    assert spans(fetch(store, 0)) == [(0, 19)]
