"""The timestamp of a removed record affects neither retention nor compaction nor lookups."""

from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Store, Topic
from kafkalite.api.store import engine_of
from kafkalite.storage.cleaner import published, timestamps
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.index import index
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.replica.follower import FollowerJournal
from kafkalite.system import clock
from tests.conftest import OpenStore
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.kit import LOG
from tests.unit.storage.replica.follower_kit import Leader, copies

__all__ = ["copies"]  # fixtures

FUTURE = 10**15
HOUR_MS = 3_600_000


def superseded(store: Store, topic: Topic[Any, Any]) -> None:
    topic.append(b"v", key=b"wrong", timestamp_ms=1)
    topic.alter(cleanup_policy="compact,delete")
    store.compact()


REMOVALS: dict[str, Callable[[Store, Topic[Any, Any]], object]] = {
    "delete_key": lambda _, topic: topic.delete_key(b"wrong"),
    "delete_records": lambda _, topic: topic.delete_records({0: 2}),
    "purge": lambda store, topic: (topic.delete_records({0: 2}), store.compact(purge=True)),
    "compaction": superseded,
}


def fill(store: Store, *, shares_batch: bool = False) -> Topic[Any, Any]:
    """Append two records from the future, and then old ones. The greatest of those is 90, at offset 5."""
    topic = store.topic("t", key_index=True, merge_batches=False)
    keys = [b"wrong", b"wrong", *(b"%d" % number for number in range(5))]
    stamps = [FUTURE, FUTURE + 1, 10, 30, 20, 90, 40]
    count = 3 if shares_batch else 1
    topic.append_many([b"v"] * count, keys=keys[:count], timestamps_ms=stamps[:count])
    for key, stamp in zip(keys[count:], stamps[count:], strict=True):
        topic.append(b"v", key=key, timestamp_ms=stamp)
    return topic


def verify(store: Store) -> None:
    engine = engine_of(store)
    for _ in ("before a cleaning", "after it"):
        logs = pytest.importorskip("kafkalite.network.server.logs.partition_log")
        assert logs.PartitionLogs(engine).list_offset(engine.topic("t"), 0, logs.MAX_TIMESTAMP)[:2] == (5, 90)
        assert store.check().problems == []
        cleaner_of(engine).clean()
    assert max(row.max_timestamp for row in published.forward(engine, LOG)) == 90


@pytest.mark.parametrize("shares_batch", [False, True])
@pytest.mark.parametrize("removal", REMOVALS)
def test_lookups_and_retention_ignore_a_removed_timestamp(
    tmp_path: Path, removal: str, shares_batch: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(timestamps, "ROWS_PER_CHUNK", 2)
    with kafkalite.connect(tmp_path / "s") as store:
        REMOVALS[removal](store, fill(store, shares_batch=shares_batch))
        verify(store)
    resolve(tmp_path / "s").index.unlink()
    with kafkalite.connect(tmp_path / "s") as store:
        verify(store)
        topic = store.topic("t")
        new = topic.append(b"new", key=b"new")
        assert topic.offsets_for_time(timedelta(hours=1)) == {0: new.offset}
        topic.alter(retention_ms=HOUR_MS)
        cleaner_of(engine_of(store)).clean()
        assert [record.value for record in topic.read()] == [b"new"]


def test_a_follower_lowers_its_own_rows(copies: list[Store]) -> None:
    first, second = copies
    Leader(engine_of(first), 1, FollowerJournal(engine_of(second)))
    first.delete_topic("t")
    fill(first).delete_key(b"wrong")
    cleaner_of(engine_of(second)).clean()
    (log_id,) = engine_of(first).topic("t").log_ids
    assert max(row.max_timestamp for row in published.forward(engine_of(second), log_id)) == 90
    assert second.check().ok


def test_a_removed_timestamp_does_not_delay_compaction(open_store: OpenStore) -> None:
    store = open_store(":memory:")
    topic = fill(store)
    topic.delete_key(b"wrong")
    topic.append(b"again", key=b"0", timestamp_ms=50)
    topic.alter(cleanup_policy="compact", min_compaction_lag_ms=HOUR_MS)
    store.compact()
    assert [record.value for record in topic.read(key=b"0")] == [b"again"]


def test_the_offset_of_a_deleted_record_does_not_expire_early(open_store: OpenStore, manual_clock: ManualClock) -> None:
    """A group at that offset would be reset."""
    store = open_store(":memory:")
    topic = store.topic("t", key_index=True, retention_ms=HOUR_MS)
    topic.append(b"old", timestamp_ms=clock.now_ms() - 2 * HOUR_MS)
    topic.append(b"v", key=b"k")
    topic.delete_key(b"k")
    store.compact()
    assert topic.beginning_offsets() == {0: 1}


@pytest.mark.parametrize(("offset", "timestamp_ms"), [(1, 15), (1, 35), (3, 25)])
def test_check_reports_a_row_that_would_mislead_a_lookup(path: Path, offset: int, timestamp_ms: int) -> None:
    with kafkalite.connect(path) as store:
        for stamp in (10, 20, 30, 5):
            store.topic("t").append(b"v", timestamp_ms=stamp)
        engine = engine_of(store)
        row = next(published.forward(engine, LOG, offset))
        engine.locks.write.holding(1, engine.index.write, index.set_timestamp, LOG, row, timestamp_ms)
        assert not store.check().ok
        engine.locks.write.holding(
            1, engine.index.write, index.set_timestamp, LOG, row._replace(max_timestamp=0), row.max_timestamp
        )
