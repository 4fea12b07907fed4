"""Purge and vacuum: afterward, no file has a removed value, and all other records are as they were."""

import contextlib
import random
from pathlib import Path

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.errors import CorruptRecordError, NotLeaderError, StoreFullError
from kafkalite.formats.records import compression
from kafkalite.formats.records.envelope import parse, seal
from kafkalite.storage import delayed
from kafkalite.storage.cleaner import changed_logs, purge
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.copy.backup import LOCK_NAME, STORE_NAME
from kafkalite.storage.index import checkpoint
from kafkalite.storage.internal_logs import DELAYED_LOG
from kafkalite.storage.journal import segment, superblock, upload_state
from kafkalite.storage.journal.upload_state import UploadState
from kafkalite.storage.opening.marking import new_replica_id
from kafkalite.storage.replica.follower import FollowerJournal
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import disk
from tests.conftest import OpenStore
from tests.kit import independent_reader, v2_batches
from tests.kit.disk_search import search_store
from tests.kit.manual_clock import ManualClock, until
from tests.kit.small_store import journal_files
from tests.unit.storage.cleaner.purge_kit import (
    GONE,
    HOUR,
    WAYS,
    contents,
    expected_of,
    remove_in_every_way,
    text,
    verify_purged,
)
from tests.unit.storage.kit import LOG, abandon, copied, flip, frames_of, patch, reboot, values
from tests.unit.storage.replica.follower_kit import Leader, copies

__all__ = ["copies"]  # fixtures


@pytest.mark.parametrize(("codec", "has_holes"), [("none", True), ("zstd", False)])
def test_no_removed_value_is_left(
    open_store: OpenStore, path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, codec: str, has_holes: bool
) -> None:
    if not has_holes:
        monkeypatch.setattr(disk, "punch_hole", lambda *_: False)
    store = open_store(path)
    remove_in_every_way(store, compression_type=codec.replace("none", "uncompressed"))
    expected = expected_of(store)
    calls = list[tuple[int, int]]()
    store.compact()
    assert search_store(path, GONE).keys() == WAYS
    report = store.compact(purge=True, progress=lambda *call: calls.append(call))
    assert report.problems == ()
    assert calls[-1][0] == calls[-1][1] > 0
    verify_purged(store, path, expected)
    assert search_store(store.backup(tmp_path / "backup.klite").path, GONE) == {}
    rebuilt = copied(path, tmp_path, "rebuilt")
    verify_purged(open_store(rebuilt), rebuilt, expected)


def test_a_vacuum_leaves_no_removed_key_either(open_store: OpenStore, path: Path) -> None:
    with kafkalite.connect(path) as store:
        remove_in_every_way(store, compression_type="zstd")
        indexed = store.topic("indexed", key_index=True)
        indexed.append_many([b"v"] * 600, keys=[b"KEY-indexed-%d" % number for number in range(600)])
        indexed.delete_records({0: 600})
        expected = expected_of(store)
    # The index's free space may also have the beginning of a key.
    assert search_store(path, rb"KEY-[a-z]+").keys() >= {b"KEY-topic", b"KEY-trimmed", b"KEY-deleted", b"KEY-indexed"}
    kafkalite.vacuum(path)
    assert search_store(path, rb"KEY-[a-z]+") == {}
    verify_purged(open_store(path), path, expected)


@pytest.mark.parametrize("codec", [compression.GZIP, compression.SNAPPY, compression.LZ4])
def test_a_trimmed_kafka_batch_keeps_its_producer(open_store: OpenStore, tmp_path: Path, codec: int) -> None:
    store = open_store(tmp_path / "s")
    topic = store.topic("t")
    engine = engine_of(store)
    plain = v2_batches.encode([text("GONE-wire"), b"rest"], base_timestamp=5, timestamp_deltas=[4, 2])
    sent = seal(compression.compress_at(codec, bytes(plain.payload), 1), 2, 5, 9, codec, None, 7, 0, 0, magic=2)
    engine.append([Append(LOG, sent)])
    topic.delete_records({0: 1})
    assert search_store(tmp_path / "s", GONE)
    store.compact(purge=True)
    assert search_store(tmp_path / "s", GONE) == {}
    rebuilt = open_store(copied(tmp_path / "s", tmp_path, "rebuilt"))
    assert contents(rebuilt) == {("t", 0): [(1, 7, None, b"rest", ())]}
    assert engine.append([Append(LOG, sent)]).offsets == [0]
    (copy,) = frames_of(tmp_path / "s", LOG)
    assert parse(copy.batch)[-4:] == (7, 0, 0, 1)


def test_segments_without_removed_records_stay_where_they_are(open_store: OpenStore, path: Path) -> None:
    store = open_store(path, segment_bytes=segment.FIRST_SIZE)
    for _ in range(10):
        store.topic("t").append(random.randbytes(100_000))
    before = [stored.position for stored in frames_of(path, LOG)]
    store.topic("gone").append(text("GONE-topic", 100_000))
    store.delete_topic("gone")
    store.compact(purge=True)
    assert search_store(path, GONE) == {}
    assert [stored.position for stored in frames_of(path, LOG)] == before


def test_what_a_crash_has_left_is_erased(open_store: OpenStore, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A torn commit after a segment's end, and the file of a killed vacuum."""
    store = kafkalite.connect(path)
    store.topic("t").append(random.randbytes(400_000))
    place = engine_of(store).place
    tail = engine_of(store).positions().tail
    abandon(store)
    patch(path, tail + 5000, b"GONE-torn")
    reboot(monkeypatch)
    store = open_store(path)
    place.replacement.write_bytes(bytes(superblock.SIZE) + segment.VACANT + b"GONE-copy")
    assert len(search_store(path, GONE)) == 2
    assert store.compact(purge=True).problems == ()
    assert search_store(path, GONE) == {}


def test_a_segment_that_the_index_does_not_know_is_erased(open_store: OpenStore, tmp_path: Path) -> None:
    """A power failure may undo its removal, and a replica's rebuild then leaves it there."""
    store = open_store(tmp_path / "s")
    first = tmp_path / "s" / segment.file_name(1)
    store.topic("gone").append(b"GONE-topic")
    store.delete_topic("gone")
    data = first.read_bytes()
    store.compact(purge=True)
    first.write_bytes(data)
    store.compact(purge=True)
    assert not first.exists()


def test_segments_that_a_continuous_backup_needs_are_reported(open_store: OpenStore, path: Path) -> None:
    store = open_store(path)
    store.topic("gone").append(b"GONE-topic")
    store.delete_topic("gone")
    engine = engine_of(store)
    file = engine.place.upload_state("0" * 16)
    upload_state.write(file, UploadState(engine.journal.store_id, 1 << 32, 1 << 30, 0, 0), engine.place.access())
    (problem,) = store.compact(purge=True).problems
    assert "needs segments [1]" in problem
    assert search_store(path, GONE)
    file.unlink()
    assert store.compact(purge=True).problems == ()
    assert search_store(path, GONE) == {}


def test_a_segment_with_a_damaged_batch_is_reported(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"damaged")
        store.topic("gone").append(b"GONE-topic")
        store.delete_topic("gone")
        flip(path, frames_of(path, LOG)[0].position + 105)
        (problem,) = store.compact(purge=True).problems
    assert "segments [1] have damaged batches" in problem


def test_a_listing_follows_scheduled_records_that_move(
    open_store: OpenStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another process purges between the listing's snapshot and its read of the journal."""
    store = open_store(tmp_path / "s")
    store.topic("t").append(b"pending", delay=HOUR)
    store.topic("gone").append(b"canceled", delay=HOUR)
    store.delete_topic("gone")
    engine = engine_of(store)
    with engine.index.env.begin() as before:
        store.compact(purge=True)
        read = engine.read
        snapshots = [Snapshot(before, engine.positions())]
        monkeypatch.setattr(engine, "read", lambda f, *args: f(snapshots.pop(), *args) if snapshots else read(f, *args))
        assert len(delayed.page(engine, delayed.queue_of(store.topic("t")._state))) == 1
        assert not snapshots


def test_a_damaged_scheduled_record_is_not_delivered(path: Path, manual_clock: ManualClock) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        topic.append(b"pending", delay=1)
        (delayed_frame,) = frames_of(path, DELAYED_LOG)
        flip(path, position := delayed_frame.position + 40 + delayed_frame.batch.index(b"pending"))
        with pytest.raises(CorruptRecordError, match="scheduled record"):
            list(topic.scheduled())
        manual_clock.advance(2)
        assert values(store) == []
        flip(path, position)
        manual_clock.advance(2)
        assert values(store) == [b"pending"]


def test_no_process_writes_a_delivered_value_again(
    open_store: OpenStore, path: Path, seed: int, manual_clock: ManualClock
) -> None:
    """Delivered and pending records of all sizes alternate. LMDB would write old values from its buffers."""
    store = open_store(path, durability="none")
    draw = random.Random(seed)
    topic = store.topic("t")
    pending = list[bytes]()
    for _ in range(5):
        for _ in range(60):
            is_kept = draw.random() < 0.5
            payloads = [text("kept" if is_kept else "GONE-delivered", int(2 ** draw.uniform(4, 14))) for _ in range(20)]
            topic.append_many(payloads, delay=100 * HOUR if is_kept else draw.uniform(1, 5))
            pending += payloads if is_kept else []
        manual_clock.advance(10)
        topic.delete_records(topic.end_offsets())
        assert store.compact(purge=True).problems == ()
        assert search_store(path, GONE) == {}
        assert [record.value for record in topic.scheduled()] == pending


def test_a_full_store_is_purged(open_store: OpenStore, path: Path) -> None:
    store = open_store(path, max_store_bytes=16 << 20, durability="none")
    kept = store.topic("t")
    gone = store.topic("gone")
    count = 0
    with contextlib.suppress(StoreFullError):
        while True:
            gone.append(b"GONE-topic")
            kept.append(random.randbytes(40_000))
            count += 1
    store.delete_topic("gone")
    assert store.compact(purge=True).problems == ()
    assert search_store(path, GONE) == {}
    assert len(values(store)) == count


def test_a_purge_without_room_for_its_copies_is_refused(open_store: OpenStore, path: Path) -> None:
    store = open_store(path)
    store.topic("gone")
    store.topic("t", max_message_bytes=4 << 20)
    with store.transaction() as transaction:
        transaction.send("gone", b"GONE-topic")
        transaction.send("t", value := random.randbytes(3 << 20))
    store.delete_topic("gone")
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(disk, "free_bytes", lambda _: 4096)
        with pytest.raises(StoreFullError, match=r"no room .*purge"):
            store.compact(purge=True)
    assert store.compact(purge=True).problems == ()
    assert search_store(path, GONE) == {}
    assert values(store) == [value]


def test_a_follower_does_its_part_whenever_it_finds_the_purge(copies: list[Store], tmp_path: Path) -> None:
    first, second = copies
    follower = FollowerJournal(engine_of(second))
    Leader(engine_of(first), 1, follower)
    remove_in_every_way(first)
    expected = expected_of(first)
    with pytest.raises(NotLeaderError):
        second.compact(purge=True)
    assert first.compact(purge=True).problems == ()
    verify_purged(first, tmp_path / "a", expected)
    assert search_store(tmp_path / "b", GONE).keys() == WAYS
    cleaner_of(engine_of(second)).clean()
    verify_purged(second, tmp_path / "b", expected)


def test_a_purge_renews_the_checkpoint(open_store: OpenStore, path: Path, manual_clock: ManualClock) -> None:
    """The old one ends in a freed segment, so a recovery would read the whole journal."""
    store = open_store(path)
    remove_in_every_way(store)
    store.compact(purge=True)
    engine = engine_of(store)
    manual_clock.advance(1)
    until(lambda: checkpoint._last_trailer(engine.place).tail == engine.positions().tail)
    assert search_store(path, GONE) == {}


def test_a_replica_is_not_vacuumed(path: Path) -> None:
    with kafkalite.connect(path) as store:
        engine_of(store).set_replica(new_replica_id(), 0)
    with pytest.raises(NotLeaderError, match="compact --purge"):
        kafkalite.vacuum(path)


def test_a_follower_is_not_purged_while_it_has_dead_segments(copies: list[Store]) -> None:
    first, second = map(engine_of, copies)
    Leader(first, 1, FollowerJournal(second))
    remove_in_every_way(copies[0])
    copies[0].compact(purge=True)
    changed_logs.update(second)
    blocked = purge.Purge(second, free=lambda: 0)
    blocked.follow()
    assert len(blocked.problems) == 1
    assert purge.is_pending(second) is True
    cleaner_of(second).clean()
    assert not purge.is_pending(second)


def test_every_replica_deletes_its_unfinished_copies(copies: list[Store], tmp_path: Path) -> None:
    first, second = map(engine_of, copies)
    Leader(first, 1, FollowerJournal(second))
    left = [
        tmp_path / f"{host}{name}" for host in "ab" for name in ("-received", "-replaced", ".replacing", "-unfinished")
    ]
    for directory in left:
        directory.mkdir()
        if directory.name.endswith("-unfinished"):
            (directory / LOCK_NAME).touch()
            (directory / STORE_NAME).write_bytes(b"GONE-copy")
        else:
            (directory / "superblock").write_bytes(first.place.file.read_bytes())
    assert copies[0].compact(purge=True).problems == ()
    cleaner_of(second).clean()
    assert not any(map(Path.exists, left))


def test_a_purge_names_damaged_originals_and_leaves_other_stores(open_store: OpenStore, tmp_path: Path) -> None:
    store = open_store(tmp_path / "s[1].db")
    names = "-damaged", ".damaged-2", ".damaged-2-index", "-received", "-unfinished", ".replaced"
    *kept, vacuumed = paths = [tmp_path / f"s[1].db{name}" for name in names]
    for leftover in paths:
        leftover.write_bytes(b"GONE-copy")
    vacuumed.write_bytes((tmp_path / "s[1].db").read_bytes())

    report = store.compact(purge=True)

    assert report.problems == tuple(map(purge.DAMAGED_ORIGINAL.format, kept[:2]))
    assert all(map(Path.exists, kept))
    assert not vacuumed.exists()


def test_only_a_vacuum_cleans_a_closed_store(path: Path, manual_clock: ManualClock) -> None:
    with kafkalite.connect(path) as store:
        store.topic("old", retention_ms=1000).append(b"GONE-expired")
        jobs = store.topic("jobs", delete_finished=True)
        jobs.append(b"GONE-finished")
        with store.share_group("g", jobs) as group:
            assert len(list(group.records(until="end"))) == 1
        jobs.append(b"waiting")
        before = contents(store)
        index_path = engine_of(store).place.index
    manual_clock.advance(HOUR)
    assert kafkalite.check(path).ok
    index_path.unlink()
    assert kafkalite.repair(path).outcome == "index"
    assert independent_reader.read(path) == before
    kafkalite.vacuum(path)
    assert search_store(path, GONE) == {}
    assert independent_reader.read(path)["jobs", 0] == before["jobs", 0][1:]


@pytest.mark.parametrize("action", ["check", "repair of the index", "repair of the journal", "restore"])
def test_expired_superseded_and_finished_records_survive(path: Path, manual_clock: ManualClock, action: str) -> None:
    def left() -> list[int]:
        logs = independent_reader.read(path)
        return [len(logs.get((name, 0), ())) for name in ("old", "table", "jobs")]

    def run_background_tasks(*_: int) -> None:
        manual_clock.advance(HOUR)

    url = path.with_name("bucket").as_uri()
    with kafkalite.connect(path) as store:
        store.topic("other").append(b"to be damaged")
        store.topic("old", retention_ms=1000).append(b"expired")
        store.topic("table", cleanup_policy="compact").append_many([b"superseded", b"latest"], keys=[b"k", b"k"])
        store.topic("jobs", delete_finished=True).append(b"finished")
        store.admin.alter_offsets("g", {("jobs", 0): 1})
        backup = pytest.importorskip("kafkalite.backup")
        with contextlib.closing(backup.Uploader(store, url)) as uploader:
            uploader.sync()
        index_path = engine_of(store).place.index
    manual_clock.advance(HOUR)
    if action == "check":
        assert kafkalite.check(path, progress=run_background_tasks).ok
    elif action == "restore":
        backup.restore(url, path := path.with_stem("restored"), progress=run_background_tasks)
    else:
        index_path.unlink()
        for file in journal_files(path) if action.endswith("journal") else ():
            file.write_bytes(file.read_bytes().replace(b"to be damaged", b"TO BE DAMAGED"))
        assert action.endswith(kafkalite.repair(path, progress=run_background_tasks).outcome)
    assert left() == [1, 2, 1]
    kafkalite.vacuum(path)
    assert left() == [0, 1, 0]


def test_a_purge_counts_the_erased_keys_that_a_later_vacuum_removes(
    open_store: OpenStore, path: Path, manual_clock: ManualClock
) -> None:
    store = open_store(path)
    customers = store.topic("customers", key=str, partitions=2, key_index=True, cleanup_policy="compact")
    for name in ("alice", "bob", "carol", "dave"):
        customers.append(b"an address", key=f"{name}@example.com")
    for name in ("alice", "bob", "carol"):
        customers.delete_key(f"{name}@example.com")
    customers.append(b"a new address", key="carol@example.com")

    report = store.compact(purge=True)

    assert report.problems == ()
    assert "2 erased keys" in report.notes[0]
    assert "vacuum" in report.notes[0]

    store.close()
    manual_clock.jump(25 * 3600)
    kafkalite.vacuum(path)

    files = [file for file in path.parent.rglob("*") if file.is_file()]
    assert [file for file in files if b"alice@example.com" in file.read_bytes()] == []


@pytest.mark.parametrize("has_index", [False, True])
def test_a_purge_names_vacuum_if_a_key_index_may_have_erased_keys(store: Store, has_index: bool) -> None:
    store.topic("customers", key_index=has_index).append(b"an address", key=b"alice")

    report = store.compact(purge=True)

    assert ("vacuum" in str(report.notes)) is has_index
