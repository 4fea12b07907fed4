"""Offline repartition: what it keeps, what it refuses, and what an interrupted run leaves."""

import random
import zlib
from collections import defaultdict
from pathlib import Path

import pytest

import kafkalite
from kafkalite import TopicPartition, errors
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.formats.codec.internal_records import ShareSnapshot
from kafkalite.formats.records import control, native
from kafkalite.storage.cleaner import published
from kafkalite.storage.cleaner.cleaner import Cleaner
from kafkalite.storage.copy import repartition as repartitioning
from kafkalite.storage.index import index
from kafkalite.storage.opening import opener
from kafkalite.system import clock, disk
from tests.conftest import OpenStore
from tests.kit.lag import backlog
from tests.kit.manual_clock import ManualClock
from tests.unit.local.read.kit import Wire
from tests.unit.storage.copy.repartition_kit import Site, by_key, expected, fill, log_count, numbers, site

__all__ = ["site"]  # fixtures


# Records


def test_random_histories_keep_each_keys_records_in_order(
    site: Site, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Keys are in several partitions, because partitions are added and producers choose some."""
    monkeypatch.setattr(repartitioning, "COMMIT_BYTES", 2000)
    draw = random.Random(seed)
    topic = site.store.topic("t", partitions=2, compression_type="zstd")
    model = defaultdict(list)
    serial = 0

    for partitions in (7, 7, 3, 1, 4):
        for _ in range(40):
            if draw.random() < 0.1:
                topic.alter(partitions=topic.partition_count + 1)
            key = b"%d" % draw.randrange(8)
            stamp = draw.choice((0, 5, 2**40, 2**40 + 1))
            serial += 1
            value = draw.choice((None, b"%d" % serial))
            headers = draw.choice(((), (("h", b"%d" % serial),)))
            chosen = draw.choice((None, draw.randrange(topic.partition_count)))
            topic.append(value, key=key, timestamp_ms=stamp, headers=headers, partition=chosen)
            model[key].append((value, stamp, headers))

        settings = dict(topic.settings)
        topic_id = topic.topic_id
        topic = site.repartition(partitions)

        actual = {
            key: [(record.value, record.timestamp_ms, record.headers) for record in topic.read(key=key)]
            for key in model
        }
        assert actual == model
        assert sum(map(len, by_key(topic).values())) == serial
        assert dict(topic.settings) == settings
        assert site.store.topics() == ["t"]
        assert topic.topic_id != topic_id


def test_progress_counts_up_to_the_total(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(repartitioning, "COMMIT_BYTES", 500)
    fill(site.store.topic("t"), 100)
    seen: list[tuple[int, int]] = []
    site.repartition(2, progress=lambda *progress: seen.append(progress))
    assert seen[0] == (0, 100)
    assert seen[-1] == (100, 100)
    assert seen == sorted(seen)
    assert len(seen) > 5


def test_records_without_a_key_keep_their_partition_modulo_the_count(site: Site) -> None:
    topic = site.store.topic("t", partitions=4)
    for number in range(8):
        topic.append(b"%d" % number, partition=number % 4)
    topic = site.repartition(3)
    assert [[int(record.value or b"") for record in topic.read(number)] for number in range(3)] == [
        [0, 3, 4, 7],
        [1, 5],
        [2, 6],
    ]


def test_append_times_and_missing_timestamps_are_kept(site: Site, manual_clock: ManualClock) -> None:
    topic = site.store.topic("t")
    for value, age_ms in ((b"expired", 10**9), (b"1", 0)):  # retention counts from the time of the append
        untimed = native.encode([value], base_timestamp=-1, append_time_ms=clock.now_ms() - age_ms)
        engine_of(site.store).append([Append(topic._state.log_ids[0], untimed)])
    topic.alter(message_timestamp_type="LogAppendTime")
    for number in (2, 3):
        topic.append(b"%d" % number)
        manual_clock.advance(1)
    before = [(record.value, record.timestamp_ms) for record in topic.read()]
    topic = site.repartition(2)
    topic.alter(retention_ms=86_400_000)
    site.store.compact()
    assert [(record.value, record.timestamp_ms) for record in topic.read()] == before[1:]


@pytest.mark.usefixtures("regular_first_segment")
def test_order_survives_batches_that_the_cleaner_has_relocated(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Cleaner, "clean_for_space", lambda _: None)
    store = site.store
    topic = store.topic("t", partitions=1)
    kept = store.topic("kept")
    gone = store.topic("gone")
    fill(topic, 50)
    for number in range(9):
        (kept if number < 4 else gone).append(bytes(100_000))
    topic.alter(partitions=4)
    fill(topic, 50, first=50)
    for _ in range(9):
        gone.append(bytes(100_000))
    store.delete_topic("gone")
    rows = [row for log_id in topic._state.log_ids for row in published.forward(engine_of(store), log_id)]
    assert not rows[0].is_copy
    assert rows[-1].is_copy
    assert by_key(site.repartition(8)) == expected(100)


@pytest.mark.parametrize("cause", ["added partitions", "chosen partitions"])
def test_a_compacted_topic_keeps_the_last_value_of_a_key_in_two_partitions(site: Site, cause: str) -> None:
    """Compaction joins the old records with one that is newer than the new records in the other partitions."""
    is_added = cause == "added partitions"
    topic = site.store.topic("t", partitions=1 if is_added else 4, cleanup_policy="compact", key_partitioning="any")
    keys = [b"%d" % number for number in range(20)]
    topic.append_many([b"old"] * 20, keys=keys, timestamps_ms=[5 if is_added else 1] * 20, partition=0)
    if is_added:
        topic.alter(partitions=4)
    for key in keys:
        topic.append(b"new", key=key, timestamp_ms=2)
    topic.append(b"other", key=b"other", partition=0, timestamp_ms=3)
    site.store.compact()
    topic = site.repartition(2)
    site.store.compact()
    assert {record.key: record.value for record in topic.read()} == dict.fromkeys(keys, b"new") | {b"other": b"other"}


def test_the_key_index_is_kept(site: Site) -> None:
    topic = site.store.topic("t", partitions=2, key_index=True)
    fill(topic, 50)
    topic.append(None, key=b"k0")
    topic = site.repartition(5)
    latest = topic.get(b"k1")
    assert latest is not None
    assert topic.get(b"k0") is None
    assert latest.value == b"41"
    topic.append(b"50", key=b"k1", expected_key_offset=latest.offset)
    assert numbers(topic.items()) == [*range(42, 51)]


def test_aborted_and_deleted_records_are_dropped(site: Site) -> None:
    topic = site.store.topic("t")
    first, second = (Wire(engine_of(site.store), native.encode, producer) for producer in (5, 6))
    second.send(b"deleted", b"committed")
    first.send(b"aborted")
    first.end(control.ABORT)
    topic.delete_records({0: 1})
    with pytest.raises(errors.TransactionStateError, match="open transaction of producer 6"):
        site.repartition(2)
    Wire(engine_of(site.store), native.encode, 6).end(control.COMMIT)
    site.store.admin.alter_offsets("before the markers", {TopicPartition("t", 0): 2})
    assert by_key(site.repartition(2)) == {None: [b"committed"]}


def test_old_offsets_are_out_of_range(site: Site) -> None:
    topic = site.store.topic("t", partitions=2)
    fill(topic, 70)
    for partitions in (3, 1, 2):
        ends = topic.end_offsets()
        topic = site.repartition(partitions)
        assert min(topic.beginning_offsets().values()) > max(ends.values())
        with pytest.raises(errors.OffsetOutOfRangeError):
            topic.read(0, start=ends[0])


def test_a_removed_partition_that_is_added_again_does_not_reuse_its_offsets(site: Site) -> None:
    site.store.topic("t", partitions=3).append_many([b"old"] * 5, partition=2)
    site.repartition(1)
    topic = site.repartition(2)
    following = topic.read(start="latest", until=None, timeout=5)
    topic.alter(retention_ms=-1)
    topic.alter(partitions=3)
    assert min(topic.append_many([b"new"] * 5, partition=2)[2]) > 5
    assert next(following).value == b"new"
    with pytest.raises(errors.OffsetOutOfRangeError):
        topic.read(2, start=3)


def test_backup_and_repair_keep_the_new_offsets(site: Site, open_store: OpenStore, tmp_path: Path) -> None:
    fill(site.store.topic("t"), 70)
    topic = site.repartition(20)
    lost = topic.append(b"damaged", partition=0).offset
    topic.append(b"intact", partition=1)
    starts = topic.beginning_offsets()
    ends = topic.end_offsets()
    backup = site.store.backup(tmp_path / "backup.klite").path
    backup.write_bytes(backup.read_bytes().replace(b"damaged", b"DAMAGED"))
    assert [(loss.partition, loss.first, loss.last) for loss in kafkalite.repair(backup).lost] == [(0, lost, lost)]
    other = open_store(backup).topic("t")
    assert other.beginning_offsets() == starts
    assert other.end_offsets() == ends
    assert by_key(other) == expected(70) | {None: [b"intact"]}


@pytest.mark.gate
def test_scheduled_records_are_delivered_to_the_new_partitions(site: Site, manual_clock: ManualClock) -> None:
    topic = site.store.topic("t", partitions=3)
    topic.append_many(
        [b"%d" % number for number in range(2500)], keys=[b"k%d" % (number % 10) for number in range(2500)], delay=500
    )
    topic.append(b"chosen", partition=2, delay=500)
    with pytest.raises(errors.InvalidPartitionsError, match="scheduled for partition 2"):
        site.repartition(2)
    topic = site.repartition(5)
    assert not list(topic.read())
    manual_clock.advance(501)
    assert by_key(topic) == expected(2500) | {None: [b"chosen"]}
    assert next(record.partition for record in topic.read() if record.key is None) == 2
    assert not list(published.table(engine_of(site.store), index.STATE + b"\x04"))


# Groups


@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_a_group_must_catch_up_and_then_stays_caught_up(site: Site, kind: str) -> None:
    def consume(count: int | None = None) -> list[int]:
        with getattr(site.store, kind)("g", "t") as group:
            return numbers(group.records(until="end", max_records=count))

    fill(site.store.topic("t", partitions=3), 30)
    seen = consume(29)
    with pytest.raises(errors.GroupNotEmptyError, match=r"group 'g' .*offset \d+ of topic 't'"):
        site.repartition(5)
    assert sorted(seen + consume()) == [*range(30)]
    for first, partitions in ((30, 5), (40, 2)):
        topic = site.repartition(partitions)
        (group,) = site.store.admin.groups()
        assert backlog(group) == 0
        assert len(group.partitions) == partitions
        fill(topic, 10, first)
        assert consume() == [*range(first, first + 10)]


@pytest.mark.parametrize("partitions", [1, 4])
def test_a_group_reads_partitions_that_are_added_afterward_from_their_start(site: Site, partitions: int) -> None:
    def consume() -> list[bytes | None]:
        with site.store.consumer_group("g", "t", auto_offset_reset="latest") as group:
            return [record.value for record in group.records(until="end")]

    site.store.topic("t", partitions=3).append(b"old")
    assert consume() == []
    topic = site.repartition(partitions)
    topic.alter(partitions=5)
    topic.append(b"new", partition=4)
    assert consume() == [b"new"]


@pytest.mark.parametrize("is_misplaced", [False, True])
def test_keys_from_another_partitioner_get_a_warning(
    site: Site, caplog: pytest.LogCaptureFixture, is_misplaced: bool
) -> None:
    topic = site.store.topic("t", partitions=2)
    fill(topic, 30)
    topic.alter(partitions=3)
    for key in (b"a", b"b", b"c", b"d"):
        topic.append(b"0", key=key, partition=zlib.crc32(key) % 3 if is_misplaced else None)
    site.repartition(4)
    assert ("murmur2_random" in caplog.text) == is_misplaced


def test_a_copy_that_cannot_fit_is_refused_before_it_starts(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.store.topic("t").append_many([random.Random(n).randbytes(500_000) for n in range(8)], keys=[b"k"] * 8)
    copied: list[object] = []
    with monkeypatch.context() as patch:
        patch.setattr(disk, "free_bytes", lambda _: 3_000_000)
        with pytest.raises(errors.StoreFullError, match=r"copy of topic .* more bytes"):
            site.repartition(2, progress=lambda *counts: copied.append(counts))
    assert copied == []


def test_the_space_for_a_copy_includes_its_key_index(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    keys = [b"%0100d" % number for number in range(10_000)]
    site.store.topic("t", key_index=True, compression_type="zstd").append_many([b""] * len(keys), keys=keys)
    monkeypatch.setattr(disk, "free_bytes", lambda _: 1_000_000)  # about the size of the keys
    with pytest.raises(errors.StoreFullError, match=r"copy of topic .* more bytes"):
        site.repartition(2)


@pytest.mark.parametrize("name", ["_schemas", "_sql"])
def test_the_topics_of_the_registry_and_of_sql_are_refused(site: Site, name: str) -> None:
    site.store.topic(name)
    site.store.close()
    with pytest.raises(errors.InvalidTopicError, match="one partition"):
        kafkalite.repartition(site.path, name, 2)


def test_a_share_group_with_a_waiting_retry_is_refused(site: Site) -> None:
    fill(site.store.topic("t"), 2)
    with site.store.share_group("g", "t") as group:
        first, second = group.poll(timeout=0)
        group.release(first, delay=1000)
        group.accept(second)
    with pytest.raises(errors.GroupNotEmptyError, match="offset 0"):
        site.repartition(2)
    site.store.topic("t").delete_records({0: 1})
    site.repartition(2)
    assert backlog(site.store.admin.groups()[0]) == 0


def test_a_share_group_whose_member_died_with_its_first_records_is_refused(site: Site) -> None:
    fill(site.store.topic("t"), 2)
    with site.store.share_group("g", "t"):
        pass
    key = ShareSnapshot.key_of(group_id="g", topic_id=site.store.topic("t")._state.topic_id, partition=0)
    engine = engine_of(site.store)
    engine.locks.write.holding(1, engine.index.write, lambda transaction: transaction.put(index.LOCKS + key, bytes(16)))
    with pytest.raises(errors.GroupNotEmptyError, match="offset 0"):
        site.repartition(2)


def test_a_partition_without_a_committed_offset_is_unfinished(site: Site) -> None:
    site.store.topic("t", partitions=2).append(b"1", partition=1)
    site.store.admin.alter_offsets("g", {TopicPartition("t", 0): 0})
    with pytest.raises(errors.GroupNotEmptyError, match="partition 1"):
        site.repartition(3)


# Other refusals


def test_invalid_arguments_an_open_store_and_a_replica_are_refused(site: Site, tmp_path: Path) -> None:
    with pytest.raises(errors.StoreNotFoundError):
        kafkalite.repartition(tmp_path / "missing", "t", 2)
    with pytest.raises(errors.UnknownTopicError):
        site.repartition(2)
    site.store.topic("t")
    with pytest.raises(errors.InvalidPartitionsError):
        site.repartition(0)
    with pytest.raises(errors.StoreBusyError, match="close it there"):
        kafkalite.repartition(site.path, "t", 2)
    engine_of(site.store).set_replica(1, 1)
    with pytest.raises(errors.UnsupportedError, match=r"is a replica.*create a topic"):
        site.repartition(2)


def test_the_store_cannot_be_opened_during_a_repartition(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    def connect(*_: int) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(opener, "OPEN_TIMEOUT", 0)
            with pytest.raises(errors.StoreBusyError):
                kafkalite.connect(site.path)

    site.store.topic("t")
    site.repartition(2, progress=connect)


# Interruptions


def test_an_interrupted_run_frees_its_copy(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    def stop(copied: int, _total: int) -> None:
        if copied > 50:
            raise KeyboardInterrupt

    monkeypatch.setattr(repartitioning, "COMMIT_BYTES", 500)
    fill(site.store.topic("t"), 100)
    with pytest.raises(KeyboardInterrupt):
        site.repartition(3, progress=stop)
    assert site.store.topics() == ["t"]
    assert log_count(site.store) == 1
    assert by_key(site.store.topic("t")) == expected(100)
    assert by_key(site.repartition(2)) == expected(100)
    assert log_count(site.store) == 2
