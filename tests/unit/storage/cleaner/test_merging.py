"""Merging small batches: readers get the same records, and batches that must stay separate are not merged."""

from datetime import UTC, datetime
from pathlib import Path

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append, Operation
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import batch, compression, envelope, kafka_v2, native
from kafkalite.formats.records.conversion import to_v2
from kafkalite.storage.cleaner import cleaner, merging, published
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.index import checkpoint
from kafkalite.storage.journal.frame import padded_size
from kafkalite.storage.journal.place import resolve
from kafkalite.system import clock
from tests.kit import do_nothing, independent_reader
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.cleaner.merging_kit import fill, seen, stored
from tests.unit.storage.kit import abandon, reboot

pytestmark = pytest.mark.store("file", "directory", durability="interval")

INTERVAL = 301


def test_readers_get_the_same_records(store: Store) -> None:
    topic = store.topic("t", key_index=True)
    fill(topic, 400)
    times = [datetime.fromtimestamp((clock.now_ms() - age) / 1000, UTC) for age in range(-1, 52)]
    before = seen(topic), list(topic.read(key=b"2")), list(map(topic.offsets_for_time, times))
    size = sum(header.batch_length for header in stored(store))
    assert store.compact().merged == 400
    assert (seen(topic), list(topic.read(key=b"2")), list(map(topic.offsets_for_time, times))) == before
    assert sum(header.batch_length for header in stored(store)) < size / 6
    store.flush()
    assert len(independent_reader.read(store.path)["t", 0]) == 400
    topic.delete_records({0: 17})
    assert seen(topic) == before[0][17:]


def test_leader_epochs_stay_apart(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = kafkalite.connect(path)
    fill(store.topic("t"), 3)
    abandon(store)
    reboot(monkeypatch)
    with kafkalite.connect(path) as store:
        fill(store.topic("t"), 3)
        before = seen(store.topic("t"))
        store.compact()
        assert [header.count for header in stored(store)] == [3, 3]
        assert seen(store.topic("t")) == before


def test_what_must_stay_is_not_merged(store: Store) -> None:
    topic = store.topic("t")
    engine = engine_of(store)
    state = engine.topic("t")

    now = clock.now_ms()
    plain = native.encode([b"v"], base_timestamp=now)
    apart = [
        native.encode([b"v"], base_timestamp=-1, append_time_ms=now),
        native.encode([b"v"], base_timestamp=now, attributes=envelope.LOG_APPEND_TIME),
        native.encode([b"v"], base_timestamp=now, producer_id=7, producer_epoch=0, base_sequence=0),
        native.encode([b"v" * merging.SMALL_BYTES], base_timestamp=now),
        envelope.seal(kafka_v2.pack([b"v"], [None], [0], [()], None), 1, now, now, magic=envelope.MAGIC_V2),
    ]

    for options in apart:
        for sent in (plain, plain, options):
            engine.commit(Operation([Append(state.log_ids[0], sent, state)]))
    before = seen(topic)
    headers = stored(store)

    report = store.compact()

    assert report.merged == 2 * len(apart)
    assert stored(store)[1::2] == headers[2::3]
    assert seen(topic) == before


@pytest.mark.parametrize("key_index", [False, True])
def test_a_copy_respects_the_size_limit_uncompressed(store: Store, key_index: bool) -> None:
    topic = store.topic("t", max_message_bytes=2000, key_index=key_index)
    engine = engine_of(store)
    fill(topic, 100)
    store.compact()
    log_id = engine.topic("t").log_ids[0]
    converted = [to_v2(published.read(engine, log_id, row)) for row in published.forward(engine, log_id)]
    assert 1000 < max(map(len, converted)) <= 2000
    assert sum(len(batch.decode(data)[1].values) for data in converted) == 100


def test_statistics_follow_merging_and_deletion(store: Store) -> None:
    topic = store.topic("t", key_index=True)
    fill(topic, 50)
    for change in (bool, store.compact, lambda: topic.delete_key(b"1")):
        change()
        (stats,) = store.admin.partition_stats("t")
        assert stats.records == len(list(topic.read()))
        assert stats.size_bytes == sum(
            padded_size(header.batch_length + envelope.LENGTH_FIELD_END) for header in stored(store)
        )


def test_the_setting_turns_it_off(store: Store, manual_clock: ManualClock) -> None:
    topic = store.topic("t", merge_batches=False, key_index=True)
    fill(topic, 600)
    manual_clock.advance(INTERVAL)
    report = store.compact()
    assert report.merged == 0
    assert len(stored(store)) == 600
    topic.alter(merge_batches=True)
    manual_clock.advance(INTERVAL)
    assert len(stored(store)) < 200


def test_the_background_leaves_the_newest_and_merges_each_record_once(store: Store, manual_clock: ManualClock) -> None:
    topic = store.topic("t", key_index=True)
    fill(topic, merging.DUE_BATCHES)
    manual_clock.advance(INTERVAL)
    counts = [header.count for header in stored(store)]
    assert counts[0] == 15
    assert counts[-merging.NEWEST_OFFSETS :] == [1] * merging.NEWEST_OFFSETS
    assert store.compact().merged == counts.count(1)
    assert store.compact().merged == 0


def test_the_background_skips_what_expires_soon(store: Store, manual_clock: ManualClock) -> None:
    for name, retention_ms in (("short", merging.MIN_LIFETIME_MS), ("old", 10 * merging.MIN_LIFETIME_MS)):
        topic = store.topic(name, retention_ms=retention_ms, key_index=True)
        for _ in range(merging.DUE_BATCHES):
            topic.append(b"v" * 100, timestamp_ms=clock.now_ms() - retention_ms + merging.MIN_LIFETIME_MS)
    manual_clock.advance(INTERVAL)
    assert len(stored(store, "short")) == len(stored(store, "old")) == merging.DUE_BATCHES


def test_retention_removes_single_records_of_a_copy(store: Store, manual_clock: ManualClock) -> None:
    topic = store.topic("t", retention_ms=100_000)
    now = clock.now_ms()
    for number in range(20):
        topic.append(b"v", timestamp_ms=now + 1000 * number)
    assert store.compact().merged == 20
    manual_clock.advance(104.5)
    store.compact()
    assert topic.beginning_offsets() == {0: 5}


def test_merging_pauses_and_continues(store: Store, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cleaner, "MERGE_SECONDS", 0)
    monkeypatch.setattr(cleaner, "MERGE_PAUSE", 100)
    fill(store.topic("t", key_index=True), 800)
    manual_clock.advance(INTERVAL)
    assert 600 < len(stored(store)) < 800
    assert store.check().ok, "CLEANER is free"
    manual_clock.advance(600)
    assert len(stored(store)) < 200


def test_closing_does_not_merge(path: Path, manual_clock: ManualClock) -> None:
    with kafkalite.connect(path, durability="none") as store:
        fill(store.topic("t", key_index=True), 600)
    manual_clock.advance(INTERVAL)
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"v")
        cleaner_of(engine_of(store)).start(then=do_nothing)
        cleaner_of(engine_of(store))._defer(0)
    with kafkalite.connect(path) as store:
        assert len(stored(store)) == 601


def test_a_damaged_batch_stays_and_a_key_is_read_past_it(path: Path) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t", key_index=True)
        engine = engine_of(store)
        for _ in range(5):
            topic.append(b"value", key=b"k")
        row = list(published.forward(engine, engine.topic("t").log_ids[0]))[2]
        engine.journal.write(row.position + row.length, [b"\xff"], 1)
        assert store.compact().merged == 4
        records = topic.read(key=b"k")
        assert [next(records).offset for _ in range(2)] == [0, 1]
        with pytest.raises(CorruptRecordError, match="offset 2"):
            next(records)
        assert [record.offset for record in records] == [3, 4]
        with pytest.raises(CorruptRecordError):
            topic.delete_key(b"k")
        assert topic.get(b"k") is not None


def test_a_checkpoint_is_due_after_many_batches(
    path: Path, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoint, "MIN_WORK", 200 * (checkpoint.BATCH_WORK + 1))
    monkeypatch.setattr(checkpoint, "CHECK_WORK", 50 * (checkpoint.BATCH_WORK + 1))
    monkeypatch.setattr(checkpoint, "INDEX_BYTES_PER_WORK", 1000)
    store = kafkalite.connect(path, durability="interval")
    file = resolve(path).checkpoint

    fill(store.topic("t", key_index=True), 150)
    manual_clock.advance(1)
    assert not file.exists()

    # The machine restarts before a checkpoint is due.
    abandon(store)
    reboot(monkeypatch)
    with kafkalite.connect(path) as store:  # what this recovery has replayed still counts
        fill(store.topic("t"), 60)
        manual_clock.advance(1)
        taken = file.read_bytes()
        fill(store.topic("t"), 150)
        manual_clock.advance(1)
        assert file.read_bytes() == taken

        before = seen(store.topic("t"))
        store.compact()  # joins batches from before and after the checkpoint
        store.flush()
        abandon(store)

    reboot(monkeypatch)
    with kafkalite.connect(path) as store:
        assert seen(store.topic("t")) == before
        assert store.check().ok


def test_a_batch_in_which_one_record_has_no_timestamp_is_not_merged(store: Store) -> None:
    store.topic("t")
    engine = engine_of(store)
    state = engine.topic("t")
    for _ in range(3):
        mixed = native.encode([b"a", b"b"], base_timestamp=0, timestamp_deltas=[-1, clock.now_ms()])
        engine.append([Append(state.log_ids[0], mixed, state)])
    report = store.compact()
    assert report.merged == 0
    assert len(stored(store)) == 3


@pytest.mark.parametrize(("size", "count"), [(10, 24), (100, 15), (330, 5), (1000, 5), (3000, 2)])
def test_the_copies_of_an_indexed_topic_are_small(store: Store, size: int, count: int) -> None:
    topic = store.topic("t", key_index=True)
    for _ in range(2 * count):
        topic.append(bytes(size), key=b"k")
    store.compact()
    assert [(header.count, header.codec) for header in stored(store)] == [(count, compression.ZSTD)] * 2


def test_only_what_compresses_well_gets_the_fast_level() -> None:
    digits = b"%d" % 7**2000
    assert compression.compress_for_lookups(digits) == compression.compress(compression.ZSTD, digits)
    fast = compression.compress_for_lookups(digits[:400] * 5)
    assert digits[:400] in fast
    assert compression.decompress(compression.ZSTD, fast) == digits[:400] * 5
