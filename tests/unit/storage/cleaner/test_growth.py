"""The cost of a cleaning depends only on what has changed, and an idle store writes nothing."""

from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.storage.cleaner import changed_logs, cleaner, published, segment_space
from kafkalite.storage.index import index, ledger
from kafkalite.system import clock
from tests.kit.cost import cost_of
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.cleaner.cleaner_kit import SEGMENT_BYTES, clean, fill
from tests.unit.storage.kit import LOG, Fault, append

Open = Callable[..., Store]
DAY = 86_400
KEPT: list[dict[str, Any]] = [
    {"key_index": True},
    {"retention_ms": 1000 * DAY},
    {"retention_bytes": 1 << 30},
    {"cleanup_policy": "compact"},
    {"cleanup_policy": "compact", "min_compaction_lag_ms": 1000 * DAY, "max_compaction_lag_ms": 2000 * DAY},
]
"""Settings of topics in which nothing expires for a day."""


@pytest.fixture(autouse=True)
def small_tables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cleaner, "SMALL_TABLE_ROWS", 5)
    monkeypatch.setattr(segment_space, "SMALL_STATE_ROWS", 5)


def rows_read(action: Callable[[], object]) -> int:
    return cost_of(action).rows


def send(store: Store, producer_id: int) -> None:
    """Append the first batch of a Kafka client's producer to the first topic."""
    fields = {"producer_id": producer_id, "producer_epoch": 0, "base_sequence": 0, "base_timestamp": clock.now_ms()}
    engine_of(store).commit(append(b"x", log_id=LOG, **fields))


def populate(store: Store, size: int) -> None:
    """Add `size` of everything."""
    store.topic("first")
    for number in range(size):
        send(store, number)
        store.producer(transactional_id=f"id-{number}").close()
        store.admin.alter_offsets(f"group-{number}", {kafkalite.TopicPartition("first", 0): 0})
        store.topic(f"topic-{number}", **KEPT[number % len(KEPT)]).append(b"x", key=b"k")
        for kind, settings in enumerate(KEPT):
            store.topic(f"kind-{kind}", **settings).append(b"x", key=b"%d" % number)


def test_cost_of_a_cleaning_does_not_depend_on_the_store(open_store: Open, tmp_path: Path) -> None:
    def cost(size: int) -> tuple[int, int, int]:
        store = open_store(tmp_path / f"{size}.klite", durability="none", offsets_retention_minutes=1000)
        populate(store, size)
        busy = store.topic("busy", retention_bytes=1)
        fill(busy, 4)
        clean(store)
        idle = rows_read(lambda: clean(store))
        for kind in range(len(KEPT)):
            store.topic(f"kind-{kind}").append(b"x", key=b"0")
        appended = rows_read(lambda: clean(store))
        busy.append(b"x")
        return idle, appended, rows_read(lambda: clean(store))

    small = cost(10)
    large = cost(40)
    assert all(large_cost <= small_cost for large_cost, small_cost in zip(large, small, strict=True)), (small, large)


def test_idle_cleaning_does_not_read_all_segments(open_store: Open, tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", durability="none", segment_bytes=SEGMENT_BYTES)
    topic = store.topic("t")
    costs = []
    send(store, 1)
    for count in (8, 56):
        for _ in range(count):
            topic.append(bytes(300_000))
        clean(store)
        costs.append(rows_read(lambda: clean(store)))
    assert costs[1] < costs[0] + 30


def test_relocation_reads_only_the_batches_that_it_moves(open_store: Open, tmp_path: Path) -> None:
    def cost(size: int) -> int:
        store = open_store(tmp_path / f"{size}", durability="none", segment_bytes=SEGMENT_BYTES)
        kept = store.topic("kept")
        gone = store.topic("gone")
        for _ in range(size):
            kept.append(bytes(1_000_000 // size))
        fill(gone, 8)
        kept.append(b"moved")
        fill(gone, 8)
        clean(store)
        count = rows_read(lambda: store.delete_topic("gone"))
        assert list(published.forward(engine_of(store), LOG))[-1].is_copy
        return count

    assert cost(500) < cost(50) + 50


@pytest.mark.parametrize("durability", ["commit", "interval"])
def test_idle_store_writes_nothing(open_store: Open, path: Path, manual_clock: ManualClock, durability: str) -> None:
    store = open_store(path, durability=durability, segment_bytes=SEGMENT_BYTES, offsets_retention_minutes=1000)
    populate(store, 6)
    fill(store.topic("busy", retention_bytes=1), 12)
    manual_clock.advance(301)
    before = engine_of(store).last_transaction()
    with Fault(0) as counted:
        for _ in range(5):
            manual_clock.jump(2 * 3600)
            manual_clock.advance(61)
    assert engine_of(store).last_transaction() == before
    assert counted.fault_points == []


def test_steady_deletes_cause_one_rewrite_per_delete_retention(
    open_store: Open, tmp_path: Path, manual_clock: ManualClock
) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    table = store.topic("t", value=kafkalite.optional(bytes), cleanup_policy="compact")

    def for_a_day(change: Callable[[bytes], object]) -> int:
        """Return how many cleanings have compacted the table."""
        states = set()
        for _ in range(8):
            change(b"%d" % clock.now_ms())
            clean(store)
            states.add(engine_of(store).read(lambda snapshot: index.cleaned(snapshot.lmdb_transaction, LOG)))
            manual_clock.jump(DAY / 8)
        return len(states) - 1

    assert for_a_day(lambda key: table.append_many([bytes(1000), None] * 2, keys=[b"hot", key, b"hot", b"hot"])) > 4
    table.append_many([bytes(100)] * 100, keys=[b"%d" % key for key in range(100)])
    first_day_end = table.end_offsets()[0]
    assert max(for_a_day(lambda key: table.append(None, key=key)) for _ in range(3)) <= 1
    assert all(record.offset >= first_day_end for record in table.read() if record.value is None)


def test_index_stays_small_under_steady_retention(open_store: Open, path: Path, manual_clock: ManualClock) -> None:
    store = open_store(path, durability="none", segment_bytes=SEGMENT_BYTES, producer_id_expiration_ms=2000)
    store.topic("sent", retention_bytes=500)
    topic = store.topic("t", retention_bytes=100_000, key_index=True)
    counts = []
    for number in range(40):
        send(store, number)
        topic.append_many([bytes(20_000)] * 10, keys=[b"%d %d" % (number, key) for key in range(10)])
        store.topic("gone", retention_ms=1000 * DAY, key_index=True).append(b"x", key=b"k")
        clean(store)
        store.delete_topic("gone")
        manual_clock.jump(1)
        counts.append(engine_of(store).index.row_count())
    assert max(counts[30:]) <= max(counts[:20]) + 4
    assert len(list(published.table(engine_of(store), index.PRODUCERS))) <= 4


def test_cleaning_overtakes_a_writer_of_new_keys(
    open_store: Open, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changed_logs, "ROWS_PER_CHUNK", 20)
    store = open_store(tmp_path / "s.klite", durability="none")
    topic = store.topic("t", key_index=True)
    batches = iter(range(30))
    write = engine_of(store).locks.write
    holding = write.holding

    def after_an_append(timeout: float | None, call: Callable[..., Any], *arguments: Any) -> Any:
        if call == engine_of(store).index.write:
            number = next(batches)
            topic.append_many([b""] * 50, keys=[b"%02d %d" % (number, key) for key in range(50)])
        return holding(timeout, call, *arguments)

    topic.append(b"", key=b"0")
    with patch.object(type(write), "holding", lambda _, *arguments: after_an_append(*arguments)):
        changed_logs.update(engine_of(store), finishes_sweeps=True)
    assert next(batches) < 10


@pytest.mark.parametrize("table", [ledger.CHANGED, ledger.TOTALS, ledger.SHARES, ledger.LIVE])
def test_check_detects_a_missing_row_of_the_ledger(tmp_path: Path, table: bytes) -> None:
    with kafkalite.connect(tmp_path / "s.klite") as store:
        store.topic("t").append(b"counted")
        clean(store)
        store.topic("t").append(b"marked")
        assert store.check().ok
        *_, (key, _) = published.table(engine_of(store), table)
        engine_of(store).index.write(index.put_rows, [(key, None)])
        assert not store.check().ok


@pytest.mark.parametrize("retention_ms", [-1, 1000 * DAY])
def test_a_new_segment_starts_no_cleaning_of_many_partitions_in_which_nothing_expires(
    open_store: Open, path: Path, manual_clock: ManualClock, retention_ms: int
) -> None:
    store = open_store(path)
    topic = store.topic("t", partitions=20, retention_ms=retention_ms)
    between = store.topic("between", retention_ms=1)
    topic.alter(partitions=40)
    topic.append_many([b"v"] * 200, keys=[b"%d" % number for number in range(200)])
    assert not cleaner._may_have_work(engine_of(store))
    manual_clock.jump(2 * DAY)
    assert cleaner._may_have_work(engine_of(store)) == (retention_ms > 0)
    between.append(b"v")
    assert cleaner._may_have_work(engine_of(store))
