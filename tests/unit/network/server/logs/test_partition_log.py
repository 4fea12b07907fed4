"""Partitions as Kafka clients see them, alongside embedded readers and writers of the same store."""

import gzip
import tracemalloc
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite import errors
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append, Operation
from kafkalite.backend.topic_state import TopicState
from kafkalite.formats.records import batch, compression, control, kafka_v2
from kafkalite.formats.records.envelope import (
    CONTROL,
    DELETE_HORIZON,
    MAGIC_V2,
    TRANSACTIONAL,
    Envelope,
    from_client,
    seal,
    verify,
)
from kafkalite.local.read import log_reader
from kafkalite.mirror import Mirror
from kafkalite.network.server.error_code import RefusalError, code_of
from kafkalite.network.server.logs.partition_log import (
    EARLIEST,
    LATEST,
    MAX_TIMESTAMP,
    Appended,
    FetchedPartition,
    FetchRange,
    ListedOffset,
    PartitionLogs,
    ProducedBatch,
)
from kafkalite.system import clock
from tests.kit import v2_batches
from tests.kit.manual_clock import ManualClock
from tests.kit.table import check_each
from tests.unit.formats.records.kit import whole
from tests.unit.local.read.kit import Wire
from tests.unit.storage.kit import abandon, flip, frames_of, reboot

pytest.importorskip("crc32c", reason="CRC-32C needs the wire extra")

Open = Callable[..., kafkalite.Store]
MOST = 1 << 20


@pytest.fixture
def store(open_store: Open, tmp_path: Path) -> kafkalite.Store:
    opened = open_store(tmp_path / "s.klite")
    opened.topic("t", partitions=2)
    return opened


@pytest.fixture
def logs(store: kafkalite.Store) -> PartitionLogs:
    return PartitionLogs(engine_of(store))


def state(store: kafkalite.Store, name: str = "t") -> TopicState:
    return engine_of(store).topic(name)


def sent(*values: bytes | None, **fields: Any) -> memoryview:
    """A batch as a client sends it."""
    return memoryview(whole(v2_batches.encode(list(values), **{"base_timestamp": 1_000} | fields), 0, -1))


def undecodable() -> memoryview:
    """A batch with a valid checksum, whose record says another length than it has."""
    return memoryview(whole(seal(b"\x0e\0\0\0\1\1\0", 1, 0, 0, magic=MAGIC_V2), 0, -1))


def append(logs: PartitionLogs, store: kafkalite.Store, *batches: memoryview, partition: int = 0) -> list[Any]:
    return logs.append([ProducedBatch(state(store), partition, data) for data in batches])


def fetch(logs: PartitionLogs, store: kafkalite.Store, offset: int, max_bytes: int = MOST) -> FetchedPartition:
    (fetched,) = logs.fetch([FetchRange(state(store), 0, offset, max_bytes)], MOST)
    assert isinstance(fetched, FetchedPartition), fetched
    return fetched


def offsets(found: FetchedPartition) -> list[tuple[int, int]]:
    envelopes = [verify(data) for data in found.batches]
    assert {header.magic for header in envelopes} <= {MAGIC_V2}
    return [(header.base_offset, header.last_offset) for header in envelopes]


def test_a_batch_is_stored_and_fetched_unchanged(store: kafkalite.Store, logs: PartitionLogs) -> None:
    wire_batch = sent(b"a", None, codec=compression.ZSTD, headers=[(("h", b"1"),), None])
    assert append(logs, store, wire_batch, wire_batch) == [Appended(0), Appended(2)]
    partition_data = fetch(logs, store, 0)
    assert partition_data.log_start_offset == 0
    assert partition_data.high_watermark == 4
    assert offsets(partition_data) == [(0, 1), (2, 3)]
    for fetched in partition_data.batches:
        assert fetched[17:] == wire_batch[17:]  # all but the offset, the length, the leader epoch and the magic
    assert offsets(fetch(logs, store, 3)) == [(2, 3)]
    assert offsets(fetch(logs, store, 4)) == []


def test_embedded_and_served_records_are_one_log(store: kafkalite.Store, logs: PartitionLogs) -> None:
    topic = store.topic("t")
    topic.append(b"embedded", key=b"k", partition=0, timestamp_ms=5)
    append(logs, store, sent(b"served"))
    topic.append(b"again", partition=0)
    assert [record.value for record in topic.read(0)] == [b"embedded", b"served", b"again"]
    fetched = fetch(logs, store, 0)
    assert offsets(fetched) == [(0, 0), (1, 1), (2, 2)]
    columns = batch.decode(fetched.batches[0])[1]
    assert columns.keys == [b"k"]
    assert columns.values == [b"embedded"]
    assert list(columns.timestamps_ms) == [5]
    assert fetch(logs, store, 0).batches[0] is fetched.batches[0], "it was converted once more"


@pytest.mark.parametrize(("codec", "pack"), [(compression.GZIP, "gzip"), (compression.SNAPPY, "snappy")])
def test_compressed_batches_of_clients_are_read_embedded(
    store: kafkalite.Store, logs: PartitionLogs, codec: int, pack: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cramjam = pytest.importorskip("cramjam")
    packs = {"gzip": cramjam.gzip.compress, "snappy": cramjam.snappy.compress_raw}
    monkeypatch.setattr(compression, "compress", lambda _, payload: bytes(packs[pack](payload)))
    assert append(logs, store, sent(b"a" * 100, b"b", codec=codec)) == [Appended(0)]
    assert [record.value for record in store.topic("t").read(0)] == [b"a" * 100, b"b"]


@pytest.mark.parametrize("policy", ["delete", "compact"])
def test_a_decompression_bomb_is_refused_in_bounded_memory(
    store: kafkalite.Store, logs: PartitionLogs, policy: str
) -> None:
    store.topic("t").alter(cleanup_policy=policy, max_message_bytes=MOST // 16)
    records = kafka_v2.pack([bytes(8 * MOST)], [b"k"])
    batch = memoryview(whole(seal(gzip.compress(records), 1, 0, 0, compression.GZIP, magic=MAGIC_V2), 0, -1))
    assert len(batch) < MOST // 16
    tracemalloc.start()
    try:
        (outcome,) = append(logs, store, batch)
        assert tracemalloc.get_traced_memory()[1] < 4 * MOST
    finally:
        tracemalloc.stop()
    assert isinstance(outcome, errors.RecordTooLargeError)
    assert outcome.code == 10
    store.topic("t").alter(max_message_bytes=MOST)
    assert append(logs, store, batch) == [Appended(0)]


def test_each_batch_has_its_own_outcome(store: kafkalite.Store, logs: PartitionLogs) -> None:
    damaged = bytearray(sent(b"x"))
    damaged[-1] ^= 1
    store.topic("gone")
    gone = state(store, "gone")
    store.delete_topic("gone")

    outcomes = logs.append(
        [
            ProducedBatch(state(store), 0, sent(b"a")),
            ProducedBatch(state(store), 2, sent(b"b")),
            ProducedBatch(state(store), 0, damaged),
            ProducedBatch(gone, 0, sent(b"c")),
            ProducedBatch(state(store), 1, sent(b"d", attributes=CONTROL)),
            ProducedBatch(state(store), 1, sent(b"e", attributes=TRANSACTIONAL)),
            ProducedBatch(state(store), 1, sent(bytes(MOST))),
            ProducedBatch(state(store), 1, undecodable()),
            ProducedBatch(state(store), 1, sent(b"f")),
        ]
    )

    assert [
        outcome if isinstance(outcome, Appended) else (type(outcome), code_of(outcome)) for outcome in outcomes
    ] == [
        Appended(0),
        (errors.UnknownPartitionError, 3),
        (errors.CorruptRecordError, 2),
        (errors.UnknownTopicError, 3),
        (errors.InvalidRecordError, 87),
        (RefusalError, 53),
        (errors.RecordTooLargeError, 10),
        (errors.InvalidRecordError, 87),
        Appended(0),
    ]


def test_log_append_time_replaces_the_clients_timestamp(store: kafkalite.Store, logs: PartitionLogs) -> None:
    store.topic("t").alter(message_timestamp_type="LogAppendTime")
    (appended,) = append(logs, store, sent(b"a", b"b", timestamp_deltas=[0, 7]))
    assert appended.log_append_time_ms > 1_000_000
    (fetched,) = fetch(logs, store, 0).batches
    assert list(batch.decode(fetched)[1].timestamps_ms) == [appended.log_append_time_ms] * 2


# Idempotent producers


def numbered(sequence: int, epoch: int = 0, count: int = 1) -> memoryview:
    values = [b"%d" % number for number in range(sequence, sequence + count)]
    return sent(*values, producer_id=7, producer_epoch=epoch, base_sequence=sequence)


def test_a_producer_may_retry_after_a_power_cut(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "s.klite"
    store = kafkalite.connect(path)
    store.topic("t", partitions=2)
    logs = PartitionLogs(engine_of(store))
    outcomes = append(logs, store, *map(numbered, range(6)))
    assert outcomes == [Appended(number) for number in range(6)]

    abandon(store)
    reboot(monkeypatch)

    with kafkalite.connect(path) as store:
        logs = PartitionLogs(engine_of(store))
        outcomes = append(logs, store, numbered(5), numbered(1), numbered(0), numbered(7), numbered(6))
        codes = [outcome if isinstance(outcome, Appended) else outcome.code for outcome in outcomes]
        assert codes == [Appended(5), Appended(1), 45, 45, Appended(6)]

        outcomes = append(logs, store, numbered(3, epoch=1), numbered(0, epoch=1), numbered(7))
        assert [outcome if isinstance(outcome, Appended) else outcome.code for outcome in outcomes] == [
            45,
            Appended(7),
            47,
        ]

        assert [record.value for record in store.topic("t").read(0)] == [b"%d" % n for n in (0, 1, 2, 3, 4, 5, 6, 0)]
        assert store.check().ok


def test_the_header_of_a_batch_is_derived_from_its_records(store: kafkalite.Store, logs: PartitionLogs) -> None:
    """Sarama sends no maximum timestamp. Kafka's `LogValidator` computes it, whatever the client claims."""
    now = clock.now_ms()
    day = 86_400_000
    records = kafka_v2.pack([b"a", b"b", None], [b"a", b"b", b"c"], [0, 300, -70_000])

    def check(row: tuple[int, int, int]) -> None:
        claimed, attributes, codec = row
        topic = store.topic(f"t{len(store.topics())}", cleanup_policy="compact,delete", retention_ms=7 * day)
        payload = compression.compress(codec, records) if codec else records
        raw = whole(seal(payload, 3, now - 300, claimed, attributes | codec, magic=MAGIC_V2), 0, -1)
        assert logs.append([ProducedBatch(state(store, topic.name), 0, raw)]) == [Appended(0)]
        (fetched,) = logs.fetch([FetchRange(state(store, topic.name), 0, 0, MOST)], MOST)
        assert isinstance(fetched, FetchedPartition)
        assert verify(fetched.batches[0]).max_timestamp == now
        assert verify(fetched.batches[0]).attributes == codec
        assert logs.list_offset(state(store, topic.name), 0, now) == ListedOffset(1, now)
        store.compact()
        assert [record.key for record in topic.read()] == [b"a", b"b", b"c"]

    claims = [(claimed, 0, compression.NONE) for claimed in (-1, 0, now - 1, now, 2**63 - 1, -(2**63))]
    check_each([*claims, (-1, 0, compression.ZSTD), (now, DELETE_HORIZON, 0), (now, 0x7F80, 0)], check)


def test_records_without_a_timestamp_are_retained_from_their_append(
    store: kafkalite.Store, logs: PartitionLogs
) -> None:
    topic = store.topic("untimed", retention_ms=10_000)
    manual_clock = ManualClock()
    with manual_clock.installed():
        logs.append([ProducedBatch(state(store, "untimed"), 0, sent(b"a", base_timestamp=-1))])
        manual_clock.jump(9)
        store.compact()
        assert [record.timestamp_ms for record in topic.read()] == [-1]
        manual_clock.jump(2)
        store.compact()
        assert not list(topic.read())


def test_records_without_a_timestamp_survive_a_mirror(
    store: kafkalite.Store, logs: PartitionLogs, tmp_path: Path
) -> None:
    store.topic("untimed", retention_ms=86_400_000)
    keys = [b"%d" % number for number in range(8)]
    logs.append([ProducedBatch(state(store, "untimed"), 0, sent(*keys, keys=keys, base_timestamp=-1))])
    store.compact()
    Mirror(store.path, tmp_path / "copy.klite", ["untimed"]).run(until="end")
    with kafkalite.connect(tmp_path / "copy.klite") as copy:
        copy.compact()
        assert sorted(record.value for record in copy.topic("untimed").read()) == keys


# Fetching


def test_a_fetch_respects_max_bytes(store: kafkalite.Store, logs: PartitionLogs) -> None:
    for partition in (0, 1):
        append(logs, store, *[sent(bytes(1000)) for _ in range(5)], partition=partition)
    size = len(sent(bytes(1000)))
    topic = state(store)
    assert len(fetch(logs, store, 0, 3 * size).batches) == 3
    assert len(fetch(logs, store, 0, 1).batches) == 1, "a client could not continue"

    def counts(most: int, *wanted: tuple[int, int]) -> list[int]:
        outcomes = logs.fetch([FetchRange(topic, partition, 0, max_bytes) for partition, max_bytes in wanted], most)
        return [len(outcome.batches) for outcome in outcomes if isinstance(outcome, FetchedPartition)]

    assert counts(MOST, (0, 2 * size), (1, size)) == [2, 1]
    assert counts(3 * size, (0, 2 * size), (1, MOST)) == [2, 1]
    assert counts(size, (0, MOST), (1, MOST)) == [1, 0]
    assert counts(MOST, (0, 1), (1, 1)) == [1, 0], "only the first batch may be larger than was asked for"


def test_compressed_batches_count_with_the_bytes_that_a_client_gets(
    store: kafkalite.Store, logs: PartitionLogs
) -> None:
    topic = store.topic("z", partitions=2, compression_type="zstd")
    for partition in (0, 1, 0, 1, 0, 1):
        topic.append(bytes(10_000), partition=partition)
    ranges = [FetchRange(state(store, "z"), partition, 0, 25_000) for partition in (0, 1)]
    fetched = logs.fetch(ranges, 35_000)
    assert [offsets(partition_data) for partition_data in fetched if isinstance(partition_data, FetchedPartition)] == [
        [(0, 1)],
        [(0, 0)],
    ]
    (first, second) = logs.fetch([fetch_range._replace(max_bytes=5_000) for fetch_range in ranges], MOST)
    assert isinstance(first, FetchedPartition)
    assert isinstance(second, FetchedPartition)
    assert offsets(first) == [(0, 0)]
    assert offsets(second) == []


def test_offsets_outside_of_a_partition_are_refused(store: kafkalite.Store, logs: PartitionLogs) -> None:
    append(logs, store, sent(b"a"), sent(b"b"), sent(b"c"))
    store.topic("t").delete_records(before={0: 2})
    outcomes = logs.fetch([FetchRange(state(store), 0, offset, MOST) for offset in (1, 2, 3, 4)], MOST)
    assert [offsets(outcome) if isinstance(outcome, FetchedPartition) else outcome.code for outcome in outcomes] == [
        1,
        [(2, 2)],
        [],
        1,
    ]
    (unknown,) = logs.fetch([FetchRange(state(store), 9, 0, MOST)], MOST)
    assert isinstance(unknown, errors.UnknownPartitionError)


def test_what_is_not_published_is_not_fetched(store: kafkalite.Store, logs: PartitionLogs) -> None:
    append(logs, store, sent(b"a"))
    topic = state(store)
    later = Append(topic.log_id(0), from_client(sent(b"b")), topic)
    engine_of(store).commit(Operation([later]), waits=False)
    fetched = fetch(logs, store, 0)
    assert offsets(fetched) == [(0, 0)]
    assert fetched.high_watermark == 1
    store.flush()
    assert fetch(logs, store, 0).high_watermark == 2


def test_a_committed_fetch_ends_before_an_open_transaction(store: kafkalite.Store, logs: PartitionLogs) -> None:
    engine = engine_of(store)
    topic = state(store)
    first, second = (Wire(engine, v2_batches.encode, producer) for producer in (7, 8))

    def fetched(offset: int = 0) -> tuple[list[tuple[int, int]], int, list[tuple[int, int]]]:
        (partition_data,) = logs.fetch([FetchRange(topic, 0, offset, MOST)], MOST, reads_committed=True)
        assert isinstance(partition_data, FetchedPartition)
        return offsets(partition_data), partition_data.last_stable_offset, list(partition_data.aborted)

    append(logs, store, sent(b"plain"))
    first.send(b"a", b"b")
    second.send(b"c")
    assert fetched() == ([(0, 0)], 1, [])
    assert fetched(1) == ([], 1, [])
    assert len(fetch(logs, store, 0).batches) == 3, "who reads uncommitted records sees all"
    first.end(control.ABORT)
    assert fetched() == ([(0, 0), (1, 2)], 3, [(7, 1)])
    second.end(control.COMMIT)
    first.send(b"d")
    first.end(control.ABORT)
    everything = [(0, 0), (1, 2), (3, 3), (4, 4), (5, 5), (6, 6), (7, 7)]
    assert fetched() == (everything, 8, [(7, 1), (7, 6)])
    assert fetched(2) == (everything[1:], 8, [(7, 1), (7, 6)])


def test_a_committed_fetch_ends_where_compaction_has_just_removed_a_marker(
    open_store: Open, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The marker of the producer's next transaction would hide committed records."""
    store = open_store(tmp_path / "s.klite")
    topic = store.topic("t", cleanup_policy="compact")
    logs = PartitionLogs(engine_of(store))
    client = Wire(engine_of(store), v2_batches.encode, 7)
    ranges = [FetchRange(state(store), 0, 0, MOST)]
    topic.append(b"plain", key=b"a")
    client.send(b"committed")
    client.end(control.COMMIT)
    is_committed = log_reader.LogReader.is_committed

    def meanwhile(reader: log_reader.LogReader, header: Envelope) -> bool | None:
        monkeypatch.undo()
        topic.append(b"after", key=b"b")  # a marker at the end would stay
        store.compact()
        client.send(b"aborted")
        client.end(control.ABORT)
        return is_committed(reader, header)

    monkeypatch.setattr(log_reader.LogReader, "is_committed", meanwhile)
    (fetched,) = logs.fetch(ranges, MOST, reads_committed=True)
    assert isinstance(fetched, FetchedPartition)
    assert offsets(fetched) == [(0, 0)]
    assert fetched.aborted == []
    (fetched,) = logs.fetch(ranges, MOST, reads_committed=True)
    assert isinstance(fetched, FetchedPartition)
    assert offsets(fetched) == [(0, 0), (1, 1), (2, 3), (4, 4), (5, 5)]
    assert fetched.aborted == [(7, 4)]


def test_damage_ends_a_fetch_and_is_an_error_at_its_place(tmp_path: Path) -> None:
    path = tmp_path / "s.klite"
    with kafkalite.connect(path) as store:
        store.topic("t")
        logs = PartitionLogs(engine_of(store))
        append(logs, store, sent(b"a"), sent(b"b"), sent(b"c"))
        flip(path, frames_of(path)[-2].position + 100)
        assert offsets(fetch(logs, store, 0)) == [(0, 0)]
        (damaged,) = logs.fetch([FetchRange(state(store), 0, 1, MOST)], MOST)
        assert isinstance(damaged, errors.CorruptRecordError)
        assert "Continue reading at offset 2" in str(damaged)
        assert offsets(fetch(logs, store, 2)) == [(2, 2)]


def test_offsets_by_time(store: kafkalite.Store, logs: PartitionLogs) -> None:
    topic = state(store)
    assert logs.list_offset(topic, 0, MAX_TIMESTAMP) == ListedOffset(-1)
    append(logs, store, sent(b"a", b"b", timestamp_deltas=[0, 50]), sent(b"c", base_timestamp=1_020))
    store.topic("t").append(b"d", partition=0, timestamp_ms=2_000)
    store.topic("t").append(b"e", partition=0, timestamp_ms=1_500)
    asked = (EARLIEST, LATEST, MAX_TIMESTAMP, 0, 1_001, 1_050, 1_051, 2_001)
    listed = [logs.list_offset(topic, 0, stamp) for stamp in asked]
    assert listed == [(0, -1), (5, -1), (3, 2_000), (0, 1_000), (1, 1_050), (1, 1_050), (3, 2_000), (-1, -1)]


@pytest.mark.usefixtures("regular_first_segment")
def test_what_was_appended_before_the_leader_ended_is_not_refused(store: kafkalite.Store, logs: PartitionLogs) -> None:
    """A client would send it to the next leader, which has it already."""
    committer = engine_of(store).committer
    committer.leadership = Mock(check=Mock(side_effect=[None, errors.NotLeaderError("another host leads")]))
    large = sent(bytes(300_000))  # a segment has no room for two
    first, second = append(logs, store, large, large)
    committer.leadership = None
    assert isinstance(first, Appended)
    assert isinstance(second, errors.NotLeaderError)


def test_a_committed_fetch_reads_the_open_transactions_once_for_all_partitions(
    store: kafkalite.Store, logs: PartitionLogs, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.topic("wide", partitions=50)
    scans = Mock(wraps=logs.transactions.open)
    monkeypatch.setattr(logs.transactions, "open", scans)
    logs.fetch([FetchRange(state(store, "wide"), number, 0, MOST) for number in range(50)], MOST, reads_committed=True)
    assert scans.call_count == 1
