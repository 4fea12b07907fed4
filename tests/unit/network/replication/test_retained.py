"""Copies and scans while the cleaner runs: they block no append, and either return correct data or fail."""

import contextlib
import random
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import StoreBusyError
from kafkalite.network.replication import copying, leader, scrubber
from kafkalite.storage.copy import retained
from kafkalite.storage.index import checkpoint
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.repair import check
from kafkalite.system import disk
from kafkalite.system.locks import SegmentLocks
from tests.conftest import OpenStore
from tests.unit.network.replication.kit import Wire, transfer

VALUE_BYTES = 100_000
BOUND = 10 << 20
Model = dict[str, dict[int, bytes]]
Action = Callable[[], object]


class Workload:
    """A bounded store with a queue, a topic whose small batches the cleaner moves, and a model of both."""

    def __init__(self, store: kafkalite.Store, seed: int) -> None:
        self.store = store
        self.engine = engine_of(store)
        self._random = random.Random(seed)
        self.model: Model = {"queue": {}, "kept": {}}
        store.topic("kept", key_index=True)

    def append(self, count: int, *, keeps: int) -> None:
        """Append to both topics. Every append replaces the model, so an earlier one is a snapshot."""
        for _ in range(count):
            model = {}
            for name, size in (("kept", 10), ("queue", VALUE_BYTES)):
                value = self._random.randbytes(size)
                offset = self.store.topic(name).append(value, key=value[:1]).offset
                model[name] = self.model[name] | {offset: value}
            model["queue"] = dict(list(model["queue"].items())[-keeps:])
            self.store.topic("queue").delete_records({0: min(model["queue"])})
            self.model = model

    def clean(self) -> None:
        self.append(1, keeps=1)
        self.store.compact()

    def overrun(self) -> None:
        """Replace the queue's records by so many that both do not fit."""
        self.append(1, keeps=1)
        self.append(35, keeps=35)

    def numbers(self) -> list[int]:
        return [part.header.number for part in retained.current_parts(self.engine.positions, self.engine.journal)]


@pytest.fixture
def work(open_store: OpenStore, path: Path, seed: int, monkeypatch: pytest.MonkeyPatch) -> Workload:
    monkeypatch.setattr(check, "PROGRESS_BYTES", segment.FIRST_SIZE)
    monkeypatch.setattr(copying, "CHUNK_BYTES", segment.FIRST_SIZE // 2)
    new_workload = Workload(open_store(path, max_store_bytes=BOUND, durability="none"), seed)
    new_workload.append(35, keeps=35)
    return new_workload


def assert_equal(path: Path, model: Model) -> None:
    """Compare a closed store with a model, before and after its index is rebuilt."""
    for _ in range(2):
        with kafkalite.connect(path, create=False) as store:
            assert store.check().problems == []
            is_equal = {
                name: {record.offset: record.value for record in store.topic(name).read()} for name in model
            } == model
            assert is_equal
        resolve(path).index.unlink()


def once(action: Action) -> Callable[..., object]:
    pending = [action]
    return lambda *_: pending and pending.pop()()


def back_up(work: Workload, target: Path, meanwhile: Action) -> None:
    work.store.backup(target, progress=lambda *_: meanwhile())


def replicate(work: Workload, target: Path, meanwhile: Action) -> None:
    transfer(work.store, target, Wire(meanwhile))


def verify(work: Workload, _: Path, meanwhile: Action) -> None:
    assert work.store.check(progress=lambda *_: meanwhile()).problems == []


def scrub(work: Workload, _: Path, meanwhile: Action) -> None:
    for _size in scrubber.verify(work.engine):
        meanwhile()


@contextlib.contextmanager
def at_step(step: str, action: Action) -> Iterator[None]:
    first = once(action)
    disk.on_fault_point = lambda name: first() if name == step else None
    try:
        yield
    finally:
        disk.on_fault_point = None


@pytest.mark.parametrize("copy", [back_up, replicate])
def test_a_copy_with_a_cleaning_after_each_segment_equals_the_model(
    work: Workload, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, copy: Any
) -> None:
    model = work.model
    before = work.numbers()
    oldest = []
    release = retained.RetainedJournal.release_oldest

    def release_and_clean(journal: retained.RetainedJournal) -> None:
        release(journal)
        work.clean()
        oldest.append(work.numbers()[0])

    monkeypatch.setattr(retained.RetainedJournal, "release_oldest", release_and_clean)
    copy(work, tmp_path / "copy", lambda: None)
    assert oldest[:-1] == before[1:], "each segment is freed once it is copied, and no earlier"
    assert_equal(tmp_path / "copy", model)


@pytest.mark.parametrize("copy", [back_up, replicate, verify])
def test_appends_continue_and_nothing_is_evicted_while_the_bound_allows(
    work: Workload, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, copy: Any
) -> None:
    monkeypatch.setattr(retained, "MAX_ATTEMPTS", 1)
    copy(work, tmp_path / "copy", once(lambda: work.append(BOUND // VALUE_BYTES, keeps=2)))


def test_a_thorough_cleaning_comes_before_an_eviction(work: Workload, tmp_path: Path) -> None:
    def fill() -> None:
        work.clean()
        lazy = work.store.topic("lazy", cleanup_policy="compact", min_cleanable_dirty_ratio=1.0)
        for _ in range(60):
            lazy.append(random.randbytes(VALUE_BYTES), key=b"k")

    model = work.model
    back_up(work, tmp_path / "copy", once(fill))
    assert_equal(tmp_path / "copy", model)


def test_an_evicted_backup_restarts(work: Workload, tmp_path: Path) -> None:
    back_up(work, tmp_path / "copy", once(work.overrun))
    assert_equal(tmp_path / "copy", work.model)


def test_a_backup_notices_an_eviction_of_the_segment_that_it_has_open(work: Workload, tmp_path: Path) -> None:
    with retained.RetainedJournal(work.engine.positions, work.engine.journal, work.engine.place) as journal:
        journal.snapshot(work.engine.positions().tail)
        journal.release_oldest()
        work.overrun()
        with pytest.raises(retained.EvictedError):
            journal.release_oldest()


def test_an_eviction_before_the_headers_are_read_is_noticed(work: Workload) -> None:
    with retained.RetainedJournal(work.engine.positions, work.engine.journal, work.engine.place) as journal:
        tail = work.engine.positions().tail
        work.overrun()
        with pytest.raises(retained.EvictedError):
            journal.snapshot(tail)


def test_one_large_commit_evicts(work: Workload, tmp_path: Path) -> None:
    def commit() -> None:
        work.clean()
        with work.store.transaction() as transaction:
            for _ in range(28):
                transaction.send(large, random.randbytes(VALUE_BYTES))

    large = work.store.topic("large")
    back_up(work, tmp_path / "copy", once(commit))
    assert_equal(tmp_path / "copy", work.model)


@pytest.mark.gate
def test_an_evicted_check_reports_no_damage(work: Workload, tmp_path: Path) -> None:
    verify(work, tmp_path, once(work.overrun))


@pytest.mark.parametrize("path", ["directory"], indirect=True)  # as every replica
def test_the_scrubber_takes_no_freed_segment_for_damage(work: Workload, tmp_path: Path) -> None:
    scrub(work, tmp_path, once(work.overrun))


@pytest.mark.parametrize("copy", [back_up, verify])
def test_repeated_evictions_are_an_error(work: Workload, tmp_path: Path, copy: Any) -> None:
    with pytest.raises(StoreBusyError, match=r"out of space.*max_store_bytes"):
        copy(work, tmp_path / "copy", work.overrun)
    assert not list(tmp_path.glob("copy*"))
    assert not work.engine.locks.retained(work.numbers())


def test_a_host_refuses_an_evicted_copy(work: Workload, tmp_path: Path) -> None:
    wire: Any = Wire(once(work.overrun))
    with pytest.raises(retained.EvictedError):
        copying.send(work.engine, wire, 1)
    with pytest.raises(ConnectionError, match="incomplete"):
        wire.deliver(tmp_path / "copy")
    transfer(work.store, tmp_path / "copy")
    assert_equal(tmp_path / "copy", work.model)


def test_a_replica_that_catches_up_retains_only_what_it_lacks(work: Workload) -> None:
    retention = leader._Retention(work.engine)
    numbers = work.numbers()
    retention.begin(segment.position_of(numbers[1], 100), 0)
    work.append(8, keeps=1)
    for first in numbers[1:4]:
        retention.advance(segment.position_of(first, 100))
        work.store.compact()
        assert work.numbers() == list(range(first, work.numbers()[-1] + 1))
    retention.update(0)
    work.store.compact()
    assert work.numbers()[0] > numbers[-1]


@pytest.mark.parametrize("kept", [slice(2, 4), slice(2, None)])
def test_segments_are_freed_around_retained_ones(open_store: OpenStore, path: Path, seed: int, kept: slice) -> None:
    work = Workload(open_store(path, segment_bytes=segment.FIRST_SIZE), seed)
    queue = work.store.topic("queue")
    for _ in range(35):
        queue.append(random.randbytes(VALUE_BYTES))
    numbers = work.numbers()[kept]
    with contextlib.closing(SegmentLocks(work.engine.place.file)) as locks:
        locks.retain(numbers[0], numbers[-1] + 1)
        work.clean()
        assert work.numbers()[: len(numbers)] == numbers
        work.store.close()
    assert_equal(path, work.model)


@pytest.mark.parametrize(("removed", "first_retained"), [([], 3), ([4], 5)])
def test_a_retained_segment_may_be_off_the_path_after_an_interrupted_cleaning(
    open_store: OpenStore,
    path: Path,
    seed: int,
    monkeypatch: pytest.MonkeyPatch,
    removed: list[int],
    first_retained: int,
) -> None:
    work = Workload(open_store(path, segment_bytes=segment.FIRST_SIZE), seed)
    for _ in range(35):
        work.store.topic("queue").append(random.randbytes(VALUE_BYTES))
    with contextlib.closing(SegmentLocks(work.engine.place.file)) as locks:
        locks.retain(2, 3)
        with monkeypatch.context() as patch:
            patch.setattr(work.engine.journal, "remove", set)  # the links are written, but all segments stay
            work.clean()
        assert [number for number in work.numbers() if number < 6] == [2]
        work.engine.journal.remove(removed)
        locks.retain(first_retained)
        work.clean()
        assert 2 not in work.numbers()
        work.store.close()
    assert_equal(path, work.model)


def test_no_copy_begins_while_a_segment_is_being_freed(work: Workload) -> None:
    place = work.engine.place
    with retained.freeing(place, work.engine.journal.store_id, {2: 0}, evicts=False), pytest.raises(StoreBusyError):
        SegmentLocks(place.file).retain(0, timeout=0)


@pytest.mark.usefixtures("regular_first_segment")
def test_a_purge_names_the_segments_that_a_copy_retains(work: Workload, tmp_path: Path) -> None:
    def purge() -> None:
        work.clean()
        (problem,) = work.store.compact(purge=True).problems
        assert "reading segments [1, 2," in problem

    model = work.model
    back_up(work, tmp_path / "copy", once(purge))
    assert_equal(tmp_path / "copy", model)
    assert not work.store.compact(purge=True).problems


@pytest.mark.parametrize("copy", [back_up, verify])
def test_other_threads_append_while_the_index_is_copied(work: Workload, tmp_path: Path, copy: Any) -> None:
    with ThreadPoolExecutor() as pool, at_step("copy index", lambda: pool.submit(work.append, 1, keeps=1).result(60)):
        copy(work, tmp_path / "copy", lambda: None)
    assert len(work.model["queue"]) == 1


def test_an_append_takes_the_space_of_an_unfinished_checkpoint(work: Workload) -> None:
    place = work.engine.place
    with pytest.raises(FileNotFoundError), contextlib.closing(SegmentLocks(place.file)) as locks:  # noqa: PT012
        locks.retain(0)  # so that an ordinary cleaning is not enough
        checkpoint.take(work.engine.index, place, lambda _: work.overrun())
    assert not place.checkpoint.exists()
