"""Compaction: the latest record of each key stays at its offset."""

import random
import threading
import tracemalloc
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append, Operation
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import batch as batches
from kafkalite.formats.records import compression, control, native
from kafkalite.formats.records.conversion import to_v2
from kafkalite.formats.records.envelope import HEADER_SIZE, MAGIC_V2, TRANSACTIONAL, SealedBatch, parse, seal
from kafkalite.local.read.log_reader import LogReader
from kafkalite.storage.cleaner import compaction, published
from kafkalite.storage.cleaner.compaction import KeyOffsetMap, LogBatch, compacted, filter_batch
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.index import index
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.journal import frame
from kafkalite.system import clock
from tests.kit import v2_batches
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.cleaner.compaction_kit import clean, compacted_until, kept, killed_at, write
from tests.unit.storage.kit import LOG, append, copied, flip, frames_of

Open = Callable[..., kafkalite.Store]
NOW = 1_000_000


# Without a disk


class Log:
    """Batches in memory, compacted as in a store."""

    def __init__(self) -> None:
        self.batches: list[bytes] = []
        self.end = 0

    def add(self, one: SealedBatch) -> None:
        self.put(one, self.end)
        self.end += one.last_offset_delta + 1

    def put(self, one: SealedBatch, offset: int) -> bytes:
        data = one.prefix(offset, 0) + one.fields + one.payload
        self.batches.append(data)
        return data

    def read(self) -> Iterator[LogBatch]:
        latest = -1
        for number, data in enumerate(self.batches):
            envelope = parse(data)
            latest = max(latest, envelope.max_timestamp)
            yield LogBatch(BatchRow(envelope.last_offset, number, len(data), latest), envelope, data[HEADER_SIZE:])

    def compact(self, now_ms: int = NOW, remembered: Sequence[int] = ()) -> int:
        """Compact all that is decided; returns how many batches were replaced."""
        latest = KeyOffsetMap()
        for stored in self.read():
            latest.add(stored)

        end = latest.first_undecided()
        cleanable = [candidate for candidate in self.read() if end is None or candidate.row.last_offset < end]
        if end is not None:
            latest = KeyOffsetMap()
            for stored in cleanable:
                latest.add(stored)

        rests = (filter_batch(candidate, latest, remembered, now_ms, 1000, lambda _: False) for candidate in cleanable)
        replaced = 0
        for copy in compacted(LOG, rests):
            data = copy.batch.prefix(copy.base_offset, 0) + copy.batch.fields + copy.batch.payload
            first = next(
                number for number, encoded in enumerate(self.batches) if parse(encoded).base_offset == copy.base_offset
            )
            assert [parse(encoded).last_offset for encoded in self.batches[first : first + len(copy.replaced)]] == [
                row.last_offset for row in copy.replaced
            ]
            self.batches[first : first + len(copy.replaced)] = [data]
            replaced += len(copy.replaced)
        return replaced

    def records(self) -> list[tuple[int, int, bytes | None, bytes | None]]:
        """Offset, timestamp, key and value of each record but control records."""
        decoded = []
        for data in self.batches:
            envelope, columns = batches.decode(data)
            if not envelope.is_control:
                decoded += zip(columns.offsets, columns.timestamps_ms, columns.keys, columns.values, strict=True)
        return decoded


def keyed(*records: tuple[bytes | None, bytes | None], **fields: Any) -> SealedBatch:
    keys, values = zip(*records, strict=True)
    return native.encode(values, keys=keys, **{"base_timestamp": 1} | fields)


def test_the_latest_record_of_each_key_stays_under_its_offset() -> None:
    log = Log()
    log.add(keyed((b"a", b"1"), (b"b", b"2"), (None, b"x")))
    log.add(keyed((b"a", b"3")))
    log.add(keyed((b"c", b"4"), (b"a", b"5"), base_timestamp=9))
    assert log.compact() == 3
    assert log.records() == [(1, 1, b"b", b"2"), (2, 1, None, b"x"), (4, 9, b"c", b"4"), (5, 9, b"a", b"5")]
    (stored,) = log.read()
    assert stored.envelope.base_offset == 0
    assert stored.envelope.last_offset == 5
    assert stored.envelope.max_timestamp == 9
    assert log.compact() == 0, "nothing is left to do"


def test_tombstone_is_removed_after_its_delete_horizon() -> None:
    log = Log()
    log.add(keyed((b"a", b"1"), (b"a", None), (b"b", b"2")))
    log.compact(NOW)
    assert log.records() == [(1, 1, b"a", None), (2, 1, b"b", b"2")]
    assert log.compact(NOW + 999) == 0
    log.add(keyed((b"c", None)))
    log.compact(NOW + 999)
    assert len(log.batches) == 2, "these tombstones go at another time"
    log.compact(NOW + 1000)
    assert log.records() == [(2, 1, b"b", b"2"), (3, 1, b"c", None)]
    log.compact(NOW + 3000)
    assert log.records() == [(2, 1, b"b", b"2")]
    assert parse(log.batches[-1]).last_offset == 3


def test_transactions_become_plain_records_once_they_are_decided() -> None:
    log = Log()
    wire = {"producer_id": 7, "producer_epoch": 0, "attributes": TRANSACTIONAL}
    log.add(keyed((b"a", b"0"), (b"b", b"0")))
    log.add(keyed((b"a", b"aborted"), **wire))
    log.add(control.encode(control.ABORT, producer_id=7, producer_epoch=0, coordinator_epoch=0, timestamp_ms=2))
    log.add(keyed((b"b", b"committed"), **wire))
    log.add(control.encode(control.COMMIT, producer_id=7, producer_epoch=0, coordinator_epoch=0, timestamp_ms=2))
    log.add(keyed((b"c", b"open"), **wire))
    log.add(keyed((b"a", b"behind")))
    log.compact()
    assert [value for _, _, _, value in log.records()] == [b"0", b"committed", b"open", b"behind"]
    assert [parse(data).is_transactional for data in log.batches] == [False, True, False]
    log.add(control.encode(control.COMMIT, producer_id=7, producer_epoch=0, coordinator_epoch=0, timestamp_ms=2))
    log.compact()
    assert [value for _, _, _, value in log.records()] == [b"committed", b"open", b"behind"]
    assert len(log.batches) == 1


def test_the_values_of_an_undecided_transaction_are_not_kept_in_memory() -> None:
    log = Log()
    latest = KeyOffsetMap()
    for number in range(20):
        log.add(keyed((b"%d" % number, bytes(1_000_000)), producer_id=7, producer_epoch=0, attributes=TRANSACTIONAL))
    tracemalloc.start()
    for stored in log.read():
        latest.add(stored)
    held, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert latest.first_undecided() == 0
    assert held < 2_000_000


def test_the_last_batches_of_a_producer_keep_their_sequence_without_records() -> None:
    log = Log()
    for number in range(3):
        log.add(keyed((b"a", b"%d" % number), producer_id=7, producer_epoch=0, base_sequence=number))
    log.compact(remembered=(1, 2))
    assert [(parse(data).base_sequence, parse(data).count) for data in log.batches] == [(-1, 0), (1, 0), (2, 1)]


@pytest.mark.parametrize("seed", range(20))
def test_readers_find_the_same_value_of_each_key_after_any_compactions(seed: int) -> None:
    draw = random.Random(seed)
    log = Log()
    now = NOW
    encoders = (native.encode, v2_batches.encode)
    for _ in range(8):
        for _ in range(draw.randrange(30)):
            count = draw.choice((1, 1, 5))
            log.add(
                draw.choice(encoders)(
                    [draw.choice((None, b"%d" % draw.randrange(1000))) for _ in range(count)],
                    keys=[b"%d" % draw.randrange(20) for _ in range(count)],
                    base_timestamp=draw.randrange(NOW),
                    timestamp_deltas=[draw.randrange(100) for _ in range(count)],
                    attributes=draw.choice((0, 0, 8)),
                    codec=draw.choice((0, 4)),
                )
            )

        before = log.records()
        latest = {key: (offset, value) for offset, _, key, value in before}
        now += draw.randrange(1000)
        log.compact(now)

        after = log.records()
        assert set(after) <= set(before)
        assert {key: entry for key, entry in latest.items() if entry[1] is not None} == {
            key: (offset, value) for offset, _, key, value in after if value is not None
        }
        assert len({key for _, _, key, _ in after}) == len(after)
        assert after == sorted(after)
        ends = [0, *(parse(data).last_offset + 1 for data in log.batches)]
        assert [parse(data).base_offset for data in log.batches] == ends[:-1]


# In a store


def test_a_store_is_compacted_and_the_rebuilt_index_is_the_same(
    path: Path, open_store: Open, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(path)
    # A cleaning in the background may leave too few new records for the default ratio.
    store.topic("t", cleanup_policy="compact", delete_retention_ms=0, min_cleanable_dirty_ratio=0.0)
    for round_number in range(3):
        write(store, round_number)
        before = kept(store)
        end = store.topic("t").end_offsets()
        clean(store)
        assert kept(store) == before
        assert store.topic("t").end_offsets() == end
        assert store.check().ok
        assert len(list(store.topic("t").read())) <= 21 + 20 * (round_number == 0)
    with kafkalite.connect(copied(path, tmp_path, "copy")) as again:
        assert kept(again) == before
        assert again.topic("t").end_offsets() == end
        assert again.check().ok
        clean(again)
        assert again.check().ok


def test_a_compaction_that_is_killed_changes_no_value(
    path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compaction, "ROWS_PER_COMMIT", 20)
    steps, _ = compacted_until(path, 0)
    killed_at(path, tmp_path, len(steps) // 2, monkeypatch)


def test_a_batch_that_cannot_be_decoded_stays_and_others_are_compacted(path: Path, open_store: Open) -> None:
    pytest.importorskip("crc32c", reason="CRC-32C needs the wire extra")
    with kafkalite.connect(path) as store:
        topic = store.topic("t", cleanup_policy="compact")
        topic.append_many([b"0", b"1"], keys=[b"a", b"a"])
        state = engine_of(store).topic("t")
        damaged = seal(b"no records", 2, 0, 0, magic=MAGIC_V2)
        engine_of(store).commit(Operation([Append(state.log_id(0), damaged, state)]))
        topic.append_many([b"4", b"5"], keys=[b"a", b"a"])
        for _ in range(2):
            assert cleaner_of(engine_of(store)).clean().problems == ()
        records = iter(topic.read())
        values = []
        with pytest.raises(CorruptRecordError, match="at offset 2"):
            values.extend(record.value for record in records)
        values.extend(record.value for record in records)
        assert values == [b"5"]
        (problem,) = store.check().problems
        assert "topic 't', partition 0: offsets 2 to 3" in problem


def test_batches_before_a_damaged_one_are_compacted(path: Path) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t", cleanup_policy="compact")
        for number in range(5):
            topic.append(b"%d" % number, key=b"a")
        topic.append(b"damaged", key=b"a")
        topic.append(b"behind", key=b"a")
        flip(path, frames_of(path, LOG)[5].position + 110)
        (problem,) = store.compact().problems
        assert "not compacted further" in problem
        assert [record.value for record in topic.read(until={0: 5})] == [b"4"]
        assert [record.value for record in topic.read(start=6)] == [b"behind"]


@pytest.mark.usefixtures("regular_first_segment")
def test_repair_prefers_compacted_copies_to_the_originals(path: Path, open_store: Open) -> None:
    store = open_store(path)
    store.topic("t", cleanup_policy="compact", delete_retention_ms=0)
    for number in range(3):
        write(store, number, 50)
        clean(store)
    write(store, 4, 5)
    expected = kept(store)
    end = store.topic("t").end_offsets()

    # Damage an original batch, which a compacted copy has replaced.
    store.close()
    first, *_ = [stored for stored in frames_of(path, LOG) if not stored.flags & frame.RELOCATED]
    flip(path, first.position + 50)
    report = kafkalite.repair(path)

    assert report.outcome == "journal"
    assert report.lost == []
    again = open_store(path)
    assert kept(again) == expected
    assert again.topic("t").end_offsets() == end
    again.close()

    # Damage a copy: nothing else has its records any more.
    copy = next(stored for stored in frames_of(path, LOG) if stored.flags & frame.RELOCATED and stored.length > 200)
    flip(path, copy.position + 150)
    (lost,) = kafkalite.repair(path).lost

    assert lost.topic == "t"
    assert lost.first == parse(copy.batch).base_offset


def test_readers_and_groups_continue_during_compaction(open_store: Open, tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", segment_bytes=512 * 1024, durability="interval")
    topic = store.topic("t", cleanup_policy="compact", min_cleanable_dirty_ratio=0.1, delete_retention_ms=0)
    done = threading.Event()
    errors = []

    def read() -> None:
        """The values of a key never go back."""
        try:
            while not done.is_set():
                seen: dict[bytes | None, int] = {}
                for record in topic.read():
                    assert int(record.value[:9]) > seen.get(record.key, -1)
                    seen[record.key] = int(record.value[:9])
        except BaseException as error:
            errors.append(error)

    readers = [threading.Thread(target=read) for _ in range(2)]
    for reader in readers:
        reader.start()
    last: dict[bytes | None, bytes] = {}
    with store.consumer_group("g", topic) as group:
        for number in range(0, 3000, 100):
            values = [b"%09d" % serial + bytes(300) for serial in range(number, number + 100)]
            topic.append_many(values, keys=[b"%d" % (serial % 30) for serial in range(100)])
            clean(store)
            last |= {record.key: record.value for record in group.records(until="end")}
    done.set()
    for reader in readers:
        reader.join()
    assert errors == []
    assert last == kept(store)
    assert len(list(topic.read())) == 30


def forget(store: kafkalite.Store) -> None:
    """That a topic was compacted, so that it is again."""
    with engine_of(store).index.begin(write=True) as transaction:
        index.set_cleaned(transaction, LOG, index.Cleaned())


def test_reader_with_cached_markers_finds_records_after_compaction(open_store: Open, tmp_path: Path) -> None:
    """Its control batch is gone, and its batches are plain ones by then."""
    store = open_store(tmp_path / "s")
    topic = store.topic("t", cleanup_policy="compact")
    topic.append(b"before", key=b"before")
    wire = {"producer_id": 7, "producer_epoch": 0}
    engine_of(store).commit(append(b"1", keys=[b"a"], attributes=TRANSACTIONAL, base_sequence=0, **wire))
    end = control.encode(control.COMMIT, coordinator_epoch=0, timestamp_ms=1, **wire)
    engine_of(store).commit(Operation([Append(LOG, end)]))
    topic.append(b"behind", key=b"behind")
    reader = LogReader(engine_of(store), engine_of(store).topic("t"), 0, 0)
    assert reader.has_next()
    clean(store)
    values = []
    while (fetched := reader.next_batch()) is not None:
        values += fetched.columns.values
    assert values[0] == b"before"
    assert values[-2:] == [b"1", b"behind"]
    assert len([stored for stored in frames_of(tmp_path / "s", LOG) if not stored.flags & frame.RELOCATED]) == 4


@pytest.mark.parametrize(("kind", "next_kind"), [(control.COMMIT, control.ABORT), (control.ABORT, control.COMMIT)])
def test_the_marker_of_the_next_transaction_does_not_decide_about_a_compacted_one(
    open_store: Open, tmp_path: Path, kind: int, next_kind: int
) -> None:
    """A reader has looked up the batches of a transaction before compaction removed its marker."""
    store = open_store(tmp_path / "s")
    topic = store.topic("t", cleanup_policy="compact")
    wire = {"producer_id": 7, "producer_epoch": 0}

    def transaction(number: int, kind: int) -> None:
        sent = append(b"%d" % number, keys=[b"%d" % number], attributes=TRANSACTIONAL, base_sequence=number, **wire)
        engine_of(store).commit(sent)
        marker = control.encode(kind, coordinator_epoch=0, timestamp_ms=1, **wire)
        engine_of(store).commit(Operation([Append(LOG, marker)]))

    topic.append(b"before", key=b"before")
    transaction(0, kind)
    reader = LogReader(engine_of(store), engine_of(store).topic("t"), 0, 0)
    assert reader.has_next()
    topic.append(b"after", key=b"after")  # a marker at the end would stay
    clean(store)
    transaction(1, next_kind)
    value_at = {}
    while (fetched := reader.next_batch()) is not None:
        value_at |= dict(zip(fetched.columns.offsets, fetched.columns.values, strict=True))
    assert value_at == {0: b"before", 3: b"after"} | ({1: b"0"} if kind == control.COMMIT else {4: b"1"})


def test_compaction_gets_past_a_transaction_that_began_before_more_keys_than_fit_into_memory(
    open_store: Open, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compaction, "KEYS_BYTES", 2000)
    store = open_store(tmp_path / "s")
    topic = store.topic("t", cleanup_policy="compact")
    for producer, kind in ((7, control.COMMIT), (8, control.ABORT)):
        wire = {"producer_id": producer, "producer_epoch": 0}
        sent = append(b"%d" % producer, keys=[b"%d" % producer], attributes=TRANSACTIONAL, base_sequence=0, **wire)
        engine_of(store).commit(sent)
        for number in range(100):
            topic.append(b"%d" % number, key=b"k%d" % (number % 50))
        marker = control.encode(kind, coordinator_epoch=0, timestamp_ms=1, **wire)
        engine_of(store).commit(Operation([Append(LOG, marker)]))
    store.compact()
    assert [record.value for record in topic.read()] == [b"7", *(b"%d" % number for number in range(50, 100))]


def test_marker_after_an_open_transaction_counts(open_store: Open, tmp_path: Path) -> None:
    """Compaction ends before the open transaction, and not what it knows of earlier ones."""
    store = open_store(tmp_path / "s")
    topic = store.topic("t", cleanup_policy="compact")

    def send(producer: int, value: bytes) -> None:
        wire = {"producer_id": producer, "producer_epoch": 0, "base_sequence": 0, "attributes": TRANSACTIONAL}
        engine_of(store).commit(append(value, keys=[b"a"], **wire))

    def end(producer: int, kind: int) -> None:
        marker = control.encode(kind, producer_id=producer, producer_epoch=0, coordinator_epoch=0, timestamp_ms=1)
        engine_of(store).commit(Operation([Append(LOG, marker)]))

    topic.append(b"before", key=b"a")
    send(7, b"committed")
    send(8, b"aborted")
    send(9, b"open")
    end(8, control.ABORT)
    end(7, control.COMMIT)
    clean(store)
    assert [record.value for record in topic.read()] == [b"committed"]
    end(9, control.COMMIT)
    assert [record.value for record in topic.read()] == [b"committed", b"open"]


# Compaction changes only which records exist


def for_clients(store: kafkalite.Store) -> list[bytes | memoryview]:
    """The batches of the first topic, as Kafka clients get them."""
    engine = engine_of(store)
    return [to_v2(published.read(engine, LOG, row)) for row in published.forward(engine, LOG)]


@pytest.mark.parametrize("max_message_bytes", [5000, 2**20])
@pytest.mark.parametrize("part", ["value", "key", "headers"])
def test_joined_batches_stay_within_the_limits_when_decompressed(
    open_store: Open, tmp_path: Path, part: str, max_message_bytes: int
) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    topic = store.topic("t", cleanup_policy="compact", compression_type="zstd", max_message_bytes=max_message_bytes)
    for number in range(300):
        filling = {part: bytes(2000)}
        key = b"%d" % number + filling.get("key", b"")
        headers = {"h": filling.get("headers", b"")}
        topic.append(filling.get("value", b"v"), key=key, headers=headers)
    before = list(topic.read())
    store.compact()
    assert list(topic.read()) == before
    sizes = [len(data) for data in for_clients(store)]
    assert len(sizes) <= 150
    assert max(sizes) <= min(max_message_bytes, compaction.COPY_BYTES)


def test_a_large_compressed_batch_stays_compressed_for_clients(open_store: Open, tmp_path: Path) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    topic = store.topic("t", cleanup_policy="compact")
    keys: list[bytes | None] = [b"a", b"b", b"c", b"c"]
    sent = v2_batches.encode([bytes(900_000)] * 4, keys=keys, base_timestamp=NOW, codec=compression.ZSTD)
    engine_of(store).append([Append(LOG, sent)])
    assert store.compact().superseded == 1
    (fetched,) = for_clients(store)
    assert len(fetched) <= topic.settings["max_message_bytes"]
    assert batches.decode(fetched)[1].values == [bytes(900_000)] * 3


def test_the_extreme_timestamps_survive_being_joined(open_store: Open, tmp_path: Path) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    topic = store.topic("t", cleanup_policy="compact", delete_retention_ms=2**63 - 1)
    timestamps = [2**63 - 1, -(2**61), -1, 0]
    for value in (b"v", None):
        for number, timestamp in enumerate(timestamps):
            sent = v2_batches.encode([value], keys=[b"%d %r" % (number, value)], base_timestamp=timestamp)
            engine_of(store).append([Append(LOG, sent)])
    assert store.compact().problems == ()
    assert [record.timestamp_ms for record in topic.read()] == timestamps * 2
    assert [list(batches.decode(data)[1].timestamps_ms) for data in for_clients(store)] == [timestamps] * 2


@pytest.mark.parametrize("policy", ["compact,delete", "delete"])
def test_joined_records_expire_one_by_one(
    open_store: Open, tmp_path: Path, manual_clock: ManualClock, policy: str
) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    topic = store.topic("t", cleanup_policy="compact")
    for key in (b"a", b"b", b"c", b"d"):
        topic.append(b"v", key=key)
        manual_clock.jump(1)
    topic.append(b"superseded", key=b"e", timestamp_ms=clock.now_ms() + 10**9)
    topic.append(b"v", key=b"e")
    store.compact()
    assert len(for_clients(store)) == 1
    topic.alter(cleanup_policy=policy, retention_ms=4500)  # type: ignore[arg-type]
    for left in (b"abcde", b"bcde", b"cde", b"de", b"e", b""):
        store.compact()
        assert b"".join(record.key for record in topic.read()) == left
        manual_clock.jump(1)


def test_a_tombstone_expires_although_nothing_is_appended(
    open_store: Open, tmp_path: Path, manual_clock: ManualClock
) -> None:
    store = open_store(tmp_path / "s.klite", durability="none", log_retention_check_interval_ms=1000)
    topic = store.topic("t", cleanup_policy="compact", delete_retention_ms=5000)
    topic.append_many([b"v", None, b"v"], keys=[b"a", b"a", b"b"])
    manual_clock.advance(5.5)
    assert [record.key for record in topic.read()] == [b"a", b"b"]
    manual_clock.advance(1)
    assert [record.key for record in topic.read()] == [b"b"]
