"""Statistics: the operations of all processes are counted exactly once."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage import stats
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.stats import PartitionWatch
from kafkalite.system.locks import CLEANER, TaskLock
from tests.unit.storage import kit
from tests.unit.storage.kit import marked_open
from tests.unit.storage.stats_kit import path

__all__ = ["path"]  # fixtures


def test_counters_of_a_new_store_are_zero(path: Path) -> None:
    with kafkalite.connect(path) as store:
        totals = store.admin.stats()
        assert totals.commits == 0
        assert totals.batches == 0
        assert totals.records == 0
        assert totals.flushes == 0
        assert totals.appended_bytes == 0
        assert totals.topics == 0
        assert totals.partitions == 0
        assert totals.segments == 1
        assert totals.mean_flush_ms == 0.0
        assert totals.commits_per_flush == 0.0
        assert store.check().ok


def test_appended_bytes_equal_the_frame_sizes(path: Path) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        before = store.admin.stats()
        tail = engine_of(store).index.positions().tail
        topic.append(bytes(1000))
        topic.append_many([bytes(10)] * 9)
        assert (
            store.admin.stats().appended_bytes - before.appended_bytes == engine_of(store).index.positions().tail - tail
        )
        assert store.check().ok


def test_counters_outlive_a_close_and_restart_with_the_index(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"x")
        before = store.admin.stats()
    with kafkalite.connect(path) as store:
        assert store.admin.stats().records == before.records
        assert store.admin.stats().commits == before.commits
    resolve(path).index.unlink()
    with marked_open(path) as store:
        totals = store.admin.stats()
        assert totals.records == 0
        assert totals.commits == 0
        assert totals.flushes == 0
        assert totals.era == before.era + 1
        assert [record.value for record in store.topic("t").read()] == [b"x"]
        assert store.check().ok


def test_unpublished_bytes_show_until_the_flush(path: Path) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        engine = engine_of(store)
        engine.committer.submit([kit.append(b"x", log_id=topic._state.log_ids[0])], 10.0)
        assert store.admin.stats().unpublished_bytes > 0
        store.flush()
        assert store.admin.stats().unpublished_bytes == 0
        assert store.check().ok


def test_a_failed_or_repeated_operation_is_not_counted(path: Path) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        before = store.admin.stats()
        with pytest.raises(kafkalite.OffsetConflictError):
            topic.append(b"x", expected_end_offset=7)
        assert store.admin.stats().commits == before.commits
        assert store.admin.stats().records == before.records
        assert store.check().ok


def test_stats_by_name(path: Path) -> None:
    with kafkalite.connect(path) as store:
        totals = store.admin.stats()
        assert totals.as_dict()["segments"] == totals.segments
        assert set(totals.as_dict()) >= {"topics", "commits", "flush_seconds", "index_bytes"}
        assert store.check().ok


def test_watch_counts_incrementally_and_drops_removed_records(path: Path) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t", partitions=2)
        watch = PartitionWatch(engine_of(store))
        empty = watch.poll()
        assert empty == [("t", 0, 0, 0, 0, 0, 0, 0), ("t", 1, 0, 0, 0, 0, 0, 0)]

        topic.append(bytes(1000), partition=0)
        size = watch.poll()[0].size_bytes or 0
        assert size > 1000

        topic.append_many([b"x"] * 9, partition=0)
        first = watch.poll()[0]
        assert first.size_bytes is not None
        assert first.start_offset == 0
        assert first.end_offset == 10
        assert first.appended_bytes == first.size_bytes > size

        topic.delete_records({0: 1})
        trimmed = watch.poll()[0]
        assert trimmed == ("t", 0, 1, 10, first.size_bytes - size, first.appended_bytes, 9, 10)

        topic.delete_records({0: 4})  # inside a batch
        trimmed = watch.poll(["t"])[0]
        assert trimmed.records == 6

        topic.delete_records({0: 10})
        emptied = watch.poll()[0]
        assert emptied == ("t", 0, 10, 10, 0, first.appended_bytes, 0, 10)

        of_new_watch = PartitionWatch(engine_of(store)).poll()
        assert of_new_watch == [("t", 0, 10, 10, 0, 0, 0, 10), ("t", 1, 0, 0, 0, 0, 0, 0)]

        store.delete_topic("t")
        remaining = watch.poll()
        assert remaining == []
        assert store.check().ok


def test_watch_recounts_a_compacted_partition(path: Path) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t", cleanup_policy="compact")
        watch = PartitionWatch(engine_of(store))
        for _ in range(9):
            topic.append(bytes(1000), key=b"k")
        before = watch.poll()[0]
        cleaner_of(engine_of(store)).clean()
        after = watch.poll()[0]
        assert after == PartitionWatch(engine_of(store)).poll()[0]._replace(appended_bytes=before.appended_bytes)
        assert after.size_bytes is not None
        assert before.size_bytes is not None
        assert after.end_offset == 9
        assert after.size_bytes < before.size_bytes / 2
        assert before.records == 9
        assert after.records == 1
        assert store.check().ok


def test_a_watch_sees_what_readers_see_however_many_batches_there_are(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stats, "ROWS_PER_CHUNK", 3)
    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        for number in range(10):
            topic.append(b"%d" % number)
        engine_of(store).committer.submit([kit.append(b"x", log_id=topic._state.log_ids[0])], 10.0)
        watch = PartitionWatch(engine_of(store))
        assert watch.poll()[0].end_offset == 10
        store.flush()
        assert watch.poll()[0].end_offset == 11
        assert store.check().ok


def test_a_damaged_batch_makes_the_record_count_unknown(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t").append_many([b"a", b"b"])
        engine = engine_of(store)
        read = engine.journal.read
        for failures, records in ((1, 2), (2, None)):  # after one failure, the cleaner may just have moved it
            wrong = iter(range(failures))
            with monkeypatch.context() as patch:
                patch.setattr(
                    engine.journal,
                    "read",
                    lambda at, size, wrong=wrong: read(at, size) if next(wrong, None) is None else bytes(size),
                )
                (partition_stats,) = PartitionWatch(engine).poll()
            assert partition_stats.end_offset == 2
            assert partition_stats.records == records


def test_stats_show_a_running_cleaning(path: Path) -> None:
    with kafkalite.connect(path) as store:
        assert not store.admin.stats().is_cleaning
        with TaskLock(resolve(path).file, CLEANER, timeout=0):
            assert store.admin.stats().is_cleaning
        assert not store.admin.stats().is_cleaning
        assert store.check().ok
