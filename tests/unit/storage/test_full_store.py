"""Space can always be freed in a store with `max_store_bytes`, and no maintenance leaves the store stuck."""

import contextlib
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite import StoreFullError
from kafkalite.api.store import engine_of
from kafkalite.config import MIB
from kafkalite.storage.cleaner import key_deletion
from kafkalite.storage.index import key_index
from kafkalite.storage.journal.segment import FIRST_SIZE, number_of
from kafkalite.system import clock
from kafkalite.system.locks import SegmentLocks
from tests.conftest import OpenStore
from tests.kit.small_store import journal_files
from tests.unit.storage.space_kit import BOUND, VALUE, bounded, fill, size_of


class Gateway:
    """A bounded store with a steady workload, and the model of its records."""

    BOUND = 16 * MIB
    DAMAGED = b"the record that a repair loses"

    def __init__(self, open_store: OpenStore, path: Path, seed: int) -> None:
        self.open_store = open_store
        self.path = path
        self.random = random.Random(seed)
        self.store = store = open_store(path, max_store_bytes=self.BOUND, durability="none")
        store.topic("readings", retention_bytes=MIB // 2)
        store.topic("table", cleanup_policy="compact")
        store.topic("damaged").append(self.DAMAGED)
        self.archive = {b"%d" % number: self.random.randbytes(50_000) for number in range(80)}
        for key, value in self.archive.items():
            store.topic("archive").append(value, key=key)
        self.readings: list[bytes] = []
        self.table: dict[bytes, bytes] = {}

    def work(self) -> None:
        """Write more than the bound, and compare all topics with the model."""
        readings, table, archive = map(self.store.topic, ("readings", "table", "archive"))
        for _ in range(200):
            self.readings.append(self.random.randbytes(self.random.randrange(180_000)))
            end = readings.append(self.readings[-1]).offset + 1
            key = b"%d" % self.random.randrange(20)
            self.table[key] = self.random.randbytes(2000)
            table.append(self.table[key], key=key)
            self.store.admin.alter_offsets("g", {("readings", 0): end})
        assert [record.value for record in readings.read()] == self.readings[readings.beginning_offsets()[0] :]
        assert {record.key: record.value for record in table.read()} == self.table
        assert sorted((record.key, record.value) for record in archive.read()) == sorted(self.archive.items())
        assert size_of(self.path) <= self.BOUND

    def fill(self) -> None:
        burst = self.store.topic("burst")
        for size in (100_000, 2000):
            with contextlib.suppress(StoreFullError):
                while True:
                    burst.append(self.random.randbytes(size))

    def offline(self, action: Callable[[], object]) -> None:
        self.store.close()
        try:
            action()
        finally:
            self.store = self.open_store(self.path)

    def backup(self) -> None:
        self.path = self.path.with_stem("copy")
        self.store.backup(self.path)
        self.offline(lambda: None)

    def check(self) -> None:
        assert self.store.check().ok

    def compact(self) -> None:
        assert not self.store.compact().problems

    def purge(self) -> None:
        assert not self.store.compact(purge=True).problems

    def vacuum(self) -> None:
        self.offline(lambda: kafkalite.vacuum(self.path))

    def repair(self) -> None:
        def damage_and_repair() -> None:
            for file in journal_files(self.path):
                file.write_bytes(file.read_bytes().replace(self.DAMAGED, self.DAMAGED.upper()))
            assert kafkalite.repair(self.path).kept
            self.path = self.path.rename(self.path.with_stem("repaired"))  # `size_of` would count the original

        self.offline(damage_and_repair)

    def restore(self) -> None:
        backup = pytest.importorskip("kafkalite.backup")
        url = self.path.with_name("bucket").as_uri()
        with contextlib.closing(backup.Uploader(self.store, url)) as uploader:
            uploader.sync()
            for _ in range(0 if "burst" in self.store.topics() else 250):  # the log is larger than the bound
                self.readings.append(bytes(100_000))
                self.store.topic("readings").append(self.readings[-1])
                uploader.sync()
        self.path = self.path.with_stem("restored")
        self.offline(lambda: backup.restore(url, self.path))

    def repartition(self) -> None:
        is_full = "burst" in self.store.topics()
        self.offline(lambda: kafkalite.repartition(self.path, "table", 2))
        with pytest.raises(StoreFullError, match="more bytes") if is_full else contextlib.nullcontext():
            self.offline(lambda: kafkalite.repartition(self.path, "archive", 3))


@pytest.mark.parametrize(
    "state", ["full", *(pytest.param(scenario, marks=pytest.mark.full) for scenario in ("steady", "freed"))]
)
@pytest.mark.parametrize(
    "maintenance", ["backup", "check", "compact", "purge", "vacuum", "repair", "restore", "repartition"]
)
def test_a_steady_workload_continues_after_maintenance(
    open_store: OpenStore, path: Path, seed: int, maintenance: str, state: str
) -> None:
    gateway = Gateway(open_store, path, seed)
    gateway.work()
    if state != "steady":
        gateway.fill()
    if state == "freed":
        gateway.store.delete_topic("burst")
    getattr(gateway, maintenance)()
    assert max(region.size for region in engine_of(gateway.store).journal.segments.regions()) == FIRST_SIZE
    if state == "full":
        gateway.store.delete_topic("burst")
    gateway.work()


def test_a_repartition_cleans_first_if_its_copy_only_just_fits(open_store: OpenStore, tmp_path: Path) -> None:
    """This seed leaves room for the bytes of the copy, but not for the whole segments that it takes."""
    gateway = Gateway(open_store, tmp_path / "store.klite", seed=6)
    gateway.work()

    gateway.repartition()

    assert len(gateway.store.topic("archive").end_offsets()) == 3


def test_a_vacuum_moves_a_segment_that_is_too_large_for_the_bound(open_store: OpenStore, path: Path) -> None:
    store = open_store(path, max_store_bytes=2 * BOUND, durability="none")
    with store.transaction() as transaction:
        for name in ("kept", "deleted") * 120:
            transaction.send(store.topic(name), VALUE)
    store.delete_topic("deleted")
    with pytest.raises(StoreFullError, match="kafkalite vacuum"):
        store.topic("more").append_many([VALUE] * 80)
    store.close()
    kafkalite.vacuum(path)
    open_store(path).topic("more").append_many([VALUE] * 80)


@pytest.mark.parametrize("partitions", [1, 20])
def test_small_batches_are_merged_before_an_append_is_refused(
    open_store: OpenStore, path: Path, partitions: int
) -> None:
    topic = open_store(path, max_store_bytes=BOUND, durability="none").topic("t", partitions=partitions)
    values = [b"%3000d" % number for number in range(3000)]
    with bounded(path):
        for number, value in enumerate(values):
            topic.append(value, partition=number % partitions)
    assert all(
        [record.value for record in topic.read(number)] == values[number::partitions] for number in range(partitions)
    )


@pytest.mark.parametrize("is_compressible", [True, False])
def test_compact_merges_a_full_store_if_that_frees_space(
    open_store: OpenStore, path: Path, is_compressible: bool
) -> None:
    store = open_store(path, max_store_bytes=BOUND, durability="none")
    topic = store.topic("t", merge_batches=False)
    value = bytes if is_compressible else random.Random(1).randbytes
    count = fill(lambda _: topic.append(value(3000)))
    topic.alter(merge_batches=True)
    with bounded(path):
        merged = store.compact().merged
    assert merged > 0.8 * count if is_compressible else not merged
    assert (fill(lambda _: topic.append(VALUE)) > 50) == is_compressible


def test_merging_a_full_store_stops_at_a_segment_that_a_copy_retains(open_store: OpenStore, path: Path) -> None:
    store = open_store(path, max_store_bytes=BOUND, durability="none")
    topic = store.topic("t", merge_batches=False)
    count = fill(lambda _: topic.append(bytes(3000)))
    topic.alter(merge_batches=True)
    with contextlib.closing(SegmentLocks(engine_of(store).place.file)) as locks:
        locks.retain(0)
        assert store.compact().merged <= FIRST_SIZE // 3000, "further copies would only use up the reserve"
    assert store.compact().merged > count // 2


def test_delete_key_may_use_the_reserve(open_store: OpenStore, path: Path) -> None:
    store = open_store(path, max_store_bytes=BOUND, durability="none")
    customers = store.topic("customers", key_index=True)
    clicks = store.topic("clicks")
    customers.append_many([VALUE * 2, b""], keys=[b"ann", b"bob"])
    fill(lambda _: clicks.append(VALUE))
    assert customers.delete_key(b"bob") == 1
    assert [record.key for record in customers.read()] == [b"ann"]


def test_delete_key_makes_room(open_store: OpenStore, path: Path) -> None:
    store = open_store(path, max_store_bytes=2 * BOUND, durability="none")
    customers = store.topic("customers", merge_batches=False)
    clicks = store.topic("clicks")
    for _ in range(12):
        customers.append_many([VALUE * 4, b""], keys=[b"ann", b"bob"])
    # The batches predate the key index, so they are not split, and a deletion has to copy the other key's values.
    customers.alter(key_index=True)
    with contextlib.suppress(StoreFullError):
        while True:
            clicks.append(VALUE, timestamp_ms=clock.now_ms() - 10_000)
    with pytest.raises(StoreFullError):
        customers.delete_key(b"bob")
    clicks.alter(retention_ms=1000)
    assert customers.delete_key(b"bob") == 12
    assert [record.key for record in customers.read()] == [b"ann"] * 12


@pytest.mark.parametrize("cleanings", [1, key_deletion.UNLOCKED_ATTEMPTS])
def test_the_cleaner_may_replace_the_batches_that_delete_key_has_read(
    open_store: OpenStore, path: Path, monkeypatch: pytest.MonkeyPatch, cleanings: int
) -> None:
    store = open_store(path, durability="none")
    topic = store.topic("t", key_index=True)
    prepare = key_deletion._Deletion.prepare
    left = [*range(cleanings)]
    for number in range(20):
        topic.append(b"", key=b"%d" % (number % 5))

    def prepare_and_clean(deletion: key_deletion._Deletion) -> None:
        prepare(deletion)
        if deletion._key == b"4" and left:
            topic.delete_key(b"%d" % left.pop())
            store.compact(purge=True)

    monkeypatch.setattr(key_deletion._Deletion, "prepare", prepare_and_clean)
    assert topic.delete_key(b"4") == 4
    assert [record.offset for record in topic.read()] == [offset for offset in range(20) if cleanings <= offset % 5 < 4]


def test_delete_key_includes_records_that_are_scheduled_meanwhile(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = open_store(":memory:").topic("t", key_index=True)
    prepare = key_deletion._Deletion.prepare

    def prepare_and_schedule(deletion: key_deletion._Deletion) -> None:
        prepare(deletion)
        for key in (b"bob", b"ann"):
            topic.append(b"", key=key, delay=3600)

    topic.append(b"", key=b"bob", delay=3600)
    monkeypatch.setattr(key_deletion._Deletion, "prepare", prepare_and_schedule)
    assert topic.delete_key(b"bob") == 2
    assert [record.key for record in topic.scheduled()] == [b"ann"]


def test_the_cleaner_runs_while_a_key_index_is_built(
    open_store: OpenStore, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(path, durability="none")
    topic = store.topic("t")
    step = key_index.KeyIndexBuilder.index_chunk
    keys = [b"%d" % (number % 5) for number in range(30)]
    for key in keys:
        topic.append(b"", key=key)
    merged = []

    def step_and_clean(builder: key_index.KeyIndexBuilder, target: Any, write: Callable[..., bool]) -> bool:
        has_more = step(builder, target, write, 1)
        merged.append(store.compact(purge=True).merged)
        return has_more

    monkeypatch.setattr(key_index.KeyIndexBuilder, "index_chunk", step_and_clean)
    topic.alter(key_index=True)
    assert merged[0] == 30
    assert [[record.offset for record in topic.read(key=key)] for key in keys[:5]] == [
        [*range(n, 30, 5)] for n in range(5)
    ]


def test_an_append_evicts_segments_that_are_partly_live(open_store: OpenStore, path: Path) -> None:
    store = open_store(path, max_store_bytes=BOUND, durability="none")
    kept = store.topic("kept")
    deleted = store.topic("deleted")
    count = fill(lambda number: (deleted if number % 3 else kept).append(VALUE))
    engine = engine_of(store)
    with contextlib.closing(SegmentLocks(engine.place.file)) as locks:
        locks.retain(0, number_of(engine.positions().tail))
        store.delete_topic("deleted")
        assert fill(lambda _: kept.append(VALUE)) > count // 3


def test_an_append_merges_a_full_store_once_its_topic_allows_that(open_store: OpenStore, path: Path) -> None:
    topic = open_store(path, max_store_bytes=BOUND, durability="none").topic("t", merge_batches=False)
    fill(lambda _: topic.append(bytes(3000)))
    topic.alter(merge_batches=True)
    assert fill(lambda _: topic.append(VALUE)) > 50


def test_an_append_evicts_the_segments_that_it_merges(open_store: OpenStore, path: Path) -> None:
    store = open_store(path, max_store_bytes=BOUND, durability="none")
    topic = store.topic("t")
    with contextlib.closing(SegmentLocks(engine_of(store).place.file)) as locks:
        locks.retain(0)
        for number in range(3000):
            topic.append(bytes(3000))
            if not number % 20:
                store.admin.alter_offsets(f"g{number}", {("t", 0): number})


def test_an_append_that_enlarges_the_index_again_is_refused(open_store: OpenStore, path: Path) -> None:
    """Making room shrank the index, and the append enlarged it, forever."""
    topic = open_store(path, max_store_bytes=BOUND, durability="none").topic("t", key_index=True)
    key = random.Random(1)
    with bounded(path):
        fill(lambda _: topic.append_many([VALUE[:100]] * 500, keys=[key.randbytes(36) for _ in range(500)]))


def test_a_full_queue_of_failing_jobs_drains(open_store: OpenStore, path: Path) -> None:
    store = open_store(path, max_store_bytes=BOUND, durability="none")
    jobs = store.topic("jobs", delete_finished=True)
    dead = store.topic("dead", retention_bytes=100_000)
    count = fill(lambda _: jobs.append(VALUE[:20_000]))
    with bounded(path), store.share_group("g", jobs, dead_letter=dead) as group:
        for job in group.records(until="end"):
            group.reject(job)
    assert dead.end_offsets() == {0: count}


def test_appends_make_room_between_the_steps_of_a_purge(open_store: OpenStore, path: Path) -> None:
    store = open_store(path, max_store_bytes=BOUND, durability="none")
    readings = store.topic("readings", retention_bytes=1)
    users = store.topic("users", key_index=True)
    for number in range(30):
        users.append(VALUE, key=b"ann")
        if not number % 10:
            users.append(b"a secret", key=b"bob")
    users.delete_key(b"bob")

    def append(_done: int, total: int) -> None:
        for _ in range(30 if total > 2 else 0):  # the cleaning before counts the two logs
            readings.append(VALUE * 2)

    assert not store.compact(purge=True, progress=append).problems
    assert readings.end_offsets()[0] * 2 * len(VALUE) > BOUND
    assert [record.value for record in users.read()] == [VALUE] * 30
    assert not any(b"a secret" in file.read_bytes() for file in journal_files(path))


def test_a_vacuum_does_not_join_a_logs_copies_in_one_segment(open_store: OpenStore, tmp_path: Path) -> None:
    store = open_store(path := tmp_path / "s.klite", max_store_bytes=2 * BOUND, durability="none")
    for name in ("kept", "deleted") * 60:
        store.topic(name).append(VALUE)
    store.delete_topic("deleted")
    store.compact(purge=True)
    for _ in range(30):
        store.topic("kept").append(VALUE)
    store.close()
    before, after, _ = kafkalite.vacuum(path)
    assert after < before
    assert {region.size for region in engine_of(open_store(path)).journal.segments.regions()} == {FIRST_SIZE}


@pytest.mark.parametrize("size", [100, 300_000])
def test_a_refused_append_measures_the_store_once_for_each_remedy(
    open_store: OpenStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    store = open_store(tmp_path / "store", max_store_bytes=BOUND, durability="none")
    topic = store.topic("events")
    for fill_size in (300_000, 10_000, 100):
        value = random.randbytes(fill_size)
        fill(lambda _, value=value: topic.append(value))  # type: ignore[misc]
    segments = engine_of(store).journal.segments
    used_bytes = Mock(wraps=segments.used_bytes)
    monkeypatch.setattr(segments, "used_bytes", used_bytes)

    with pytest.raises(StoreFullError):
        topic.append(random.randbytes(size))

    assert 0 < used_bytes.call_count <= 12
