"""`max_store_bytes`: a hard bound on all files, which refuses appends and never removes a record."""

import random
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

import pytest

import kafkalite
from kafkalite import StoreFullError
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append, Operation
from kafkalite.config import MIB
from kafkalite.errors import ConfigError
from kafkalite.storage import space
from kafkalite.storage.cleaner import segment_space
from kafkalite.storage.internal_logs import DELAYED_LOG
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import disk
from kafkalite.system.platform import native
from tests.conftest import has
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.kit import abandon, batch, reboot
from tests.unit.storage.space_kit import BOUND, VALUE, bounded, fill, size_of

Open = Callable[..., kafkalite.Store]


@pytest.fixture
def store(open_store: Open, path: Path) -> kafkalite.Store:
    return open_store(path, max_store_bytes=BOUND, durability="none")


def test_records_pass_through_a_small_store_without_a_regular_cleaning(store: kafkalite.Store, path: Path) -> None:
    clicks = store.topic("clicks", retention_bytes=MIB)
    kept = store.topic("kept")
    with bounded(path):
        for number in range(3 * BOUND // len(VALUE)):
            clicks.append(VALUE)
            if not number % 10:
                kept.append(b"%d" % number)
    assert [record.value for record in kept.read()] == [b"%d" % index for index in range(0, number + 1, 10)]
    assert len(list(clicks.read())) >= MIB // len(VALUE)


def test_a_full_store_refuses_records_keeps_all_and_can_be_consumed_and_trimmed(
    store: kafkalite.Store, path: Path
) -> None:
    topic = store.topic("t")
    with bounded(path):
        count = fill(lambda _: topic.append(VALUE))
        assert count * len(VALUE) > BOUND // 3
        fill(lambda _: topic.append(b"x" * 1000))

        for refused in (
            lambda: topic.append(VALUE, delay=timedelta(hours=1)),
            lambda: topic.append(VALUE, expected_end_offset=topic.end_offsets()[0]),
        ):
            with pytest.raises(StoreFullError):
                refused()

        # Groups can still store their progress.
        with store.consumer_group("g", topic) as group:
            consumed = list(group.records(until="end"))
            assert len(consumed) == topic.end_offsets()[0]
        with store.share_group("s", topic) as queue:
            queue.accept(queue.poll(max_records=1, timeout=1)[0])

        with pytest.raises(StoreFullError):  # also where the segment from the reserve has room
            topic.append(b"x")

        topic.delete_records({0: count // 2})
        topic.append(VALUE)

    assert disk.path_size(resolve(path).reserve) == space.RESERVE_BYTES


# A single file without holes once kept refusing appends. With a table, the run's seed does not choose the layout.
@pytest.mark.parametrize(
    ("path", "has_holes"),
    [("file", False), ("file", True), ("directory", True), pytest.param("directory", False, marks=pytest.mark.release)],
    indirect=["path"],
)
@pytest.mark.parametrize("is_killed", [False, True])
def test_reopening_a_full_store_does_not_use_up_its_reserve(
    store: kafkalite.Store,
    open_store: Open,
    path: Path,
    monkeypatch: pytest.MonkeyPatch,
    is_killed: bool,
    has_holes: bool,
) -> None:
    if not has_holes:
        monkeypatch.setattr(disk, "punch_hole", lambda *_: False)
    with bounded(path):
        for life in range(6):
            topic = store.topic("t")
            fill(lambda _, topic=topic: topic.append(VALUE))
            fill(lambda _, topic=topic: topic.append(b"x" * 2000))
            store.topic(f"new-{life}" * 30, partitions=2)
            if is_killed:
                abandon(store)
                reboot(monkeypatch)
            else:
                store.close()
            store = open_store(path)
        store.delete_topic("t")
        store.topic("t").append(VALUE)


def test_a_compacted_topic_is_compacted_before_an_append_is_refused(store: kafkalite.Store, path: Path) -> None:
    table = store.topic("table", cleanup_policy="compact", min_cleanable_dirty_ratio=1.0)
    chooser = random.Random(1)
    latest = {}
    with bounded(path):
        for number in range(600):
            key = b"%d" % chooser.randrange(100)
            latest[key] = b"%20000d" % number
            table.append(latest[key], key=key)
    assert {record.key: record.value for record in table.read()} == latest


def test_an_index_that_grew_in_a_burst_shrinks_when_its_space_is_needed(store: kafkalite.Store, path: Path) -> None:
    burst = store.topic("burst", key_index=True)
    index = resolve(path).index
    with bounded(path), store.consumer_group("g", store.topic("t")) as group:
        assert group.poll(timeout=0) == []
        fill(lambda n: burst.append_many([b""] * 2000, keys=[b"%d %d" % (n, key) for key in range(2000)]))
        grown = index.stat().st_size
        version = engine_of(store).last_transaction()
        assert grown > 2 * MIB
        store.delete_topic("burst")
        count = fill(lambda _: store.topic("t").append(VALUE))
        assert index.stat().st_size <= MIB
        assert engine_of(store).last_transaction() > version
        assert count * len(VALUE) > BOUND // 3
        assert len(list(group.records(until="end"))) == count


def test_an_index_that_another_process_keeps_from_shrinking_takes_nothing_from_the_reserve(
    store: kafkalite.Store, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    burst = store.topic("burst", key_index=True)
    topic = store.topic("t")
    fill(lambda n: burst.append_many([b""] * 2000, keys=[b"%d %d" % (n, key) for key in range(2000)]))
    monkeypatch.setattr(engine_of(store).locks.open, "try_exclusive", lambda: False)
    store.delete_topic("burst")
    fill(lambda _: topic.append(VALUE))
    held = disk.path_size(resolve(path).reserve)
    engine_of(store).allocator._shrink_index()
    assert resolve(path).index.stat().st_size > 2 * MIB
    assert disk.path_size(resolve(path).reserve) == held


def test_an_index_within_its_first_map_is_not_copied(store: kafkalite.Store, path: Path) -> None:
    """That gains nothing, and used up the reserve of a full disk."""
    topic = store.topic("t")
    topic.append_many([VALUE] * 20)
    before = disk.path_identity(resolve(path).index), disk.path_size(resolve(path).reserve)
    engine_of(store).allocator._shrink_index()
    assert (disk.path_identity(resolve(path).index), disk.path_size(resolve(path).reserve)) == before


def test_a_bound_that_is_set_later_frees_large_segments(open_store: Open, path: Path) -> None:
    store = open_store(path, durability="none")
    if path.is_file() and not has("holes"):
        pytest.skip("without holes, a single file keeps its space until a vacuum")
    topic = store.topic("t", retention_bytes=MIB)
    for _ in range(2 * BOUND // len(VALUE)):
        topic.append(VALUE)
    assert size_of(path) > 2 * BOUND
    store.alter(max_store_bytes=BOUND)
    for _ in range(3 * BOUND // len(VALUE)):
        topic.append(VALUE)
    assert size_of(path) <= BOUND


def test_a_checkpoint_gives_way_to_records(store: kafkalite.Store, path: Path) -> None:
    topic = store.topic("t")
    engine = engine_of(store)
    engine._take_checkpoint()
    assert resolve(path).checkpoint.exists()
    with bounded(path):
        fill(lambda _: topic.append(VALUE))
    assert not resolve(path).checkpoint.exists()


def test_the_bound_can_be_raised_and_removed_in_a_full_store(store: kafkalite.Store) -> None:
    topic = store.topic("t")
    fill(lambda _: topic.append(VALUE))
    for bound in (2 * BOUND, -1):
        store.alter(max_store_bytes=bound)
        for _ in range(BOUND // 2 // len(VALUE)):
            topic.append(VALUE)
    with pytest.raises(ConfigError, match="max_store_bytes=1000 is out of range"):
        store.alter(max_store_bytes=1000)


def test_an_operation_that_frees_space_overtakes_another_threads_append_that_needs_it(store: kafkalite.Store) -> None:
    topic = store.topic("t")
    engine = engine_of(store)
    fill(lambda _: topic.append(VALUE))
    waiting = Operation([Append(engine.topic("t").log_id(0), batch(VALUE))])
    engine.committer._queue.append(waiting)
    topic.delete_records(topic.end_offsets())
    store.topic("next")
    assert engine.commit(waiting).offsets == [topic.end_offsets()[0] - 1]


@pytest.mark.gate
@pytest.mark.parametrize("is_shuffled", [False, True])
def test_a_store_that_is_full_of_scheduled_records_delivers_all(
    store: kafkalite.Store, path: Path, manual_clock: ManualClock, is_shuffled: bool
) -> None:
    topic = store.topic("t", retention_bytes=1)
    chooser = random.Random(1)
    with bounded(path):
        count = fill(
            lambda _: topic.append_many([b"x" * 1000] * 10, delay=chooser.randint(1, 50) if is_shuffled else 1)
        )
        manual_clock.advance(60)
    assert topic.scheduled_count() == 0
    assert topic.end_offsets() == {0: 10 * count}


@pytest.mark.parametrize("settings", [{}, {"retention_bytes": 200_000}], ids=["permanent", "retention"])
def test_an_accepted_scheduled_record_has_room_for_its_delivery(
    store: kafkalite.Store, path: Path, manual_clock: ManualClock, settings: dict[str, int]
) -> None:
    topic = store.topic("t", config=settings)
    chooser = random.Random(2)
    with bounded(path):
        count = fill(lambda _: topic.append(b"x" * int(10 * 20_000 ** chooser.random()), delay=chooser.randint(1, 9)))
        manual_clock.advance(20)
    assert topic.scheduled_count() == 0
    assert topic.end_offsets() == {0: count}


@pytest.mark.parametrize("deleted", ["groups", "topic"])
@pytest.mark.parametrize("state", ["offsets", "retries"])
def test_a_store_that_groups_have_filled_can_delete_them(
    store: kafkalite.Store, path: Path, state: str, deleted: str
) -> None:
    topic = store.topic("t", partitions=500 if state == "offsets" else 1)
    topic.append_many([b"x"] * 2000)

    def retry_all(number: int) -> None:
        with store.share_group(f"g{number}", topic) as queue:
            while records := queue.poll(timeout=0, max_records=500):
                for record in records:
                    queue.release(record, delay=9999 + record.offset)
                queue.commit()

    offsets = {kafkalite.TopicPartition("t", partition): 0 for partition in range(500)}
    with bounded(path):
        fill(retry_all if state == "retries" else lambda number: store.admin.alter_offsets(f"g{number}", offsets))
        with pytest.raises(StoreFullError, match=r"delete the groups .*bytes reserved"):
            topic.append(b"x")
        for group in store.admin.groups() if deleted == "groups" else ():
            store.admin.delete_group(group.group_id)
        store.delete_topic("t")
        store.topic("other").append_many([VALUE] * 10)


def test_a_full_store_can_cancel_scheduled_records(store: kafkalite.Store, path: Path) -> None:
    topic = store.topic("t")
    with bounded(path):
        fill(lambda _: topic.append(VALUE, delay=9999))
        fill(lambda _: topic.append(VALUE[:5000]))
        assert {topic.cancel(record.schedule_id) for record in topic.scheduled()} == {True}
        topic.append(VALUE, delay=9999)


def test_the_scheduled_records_of_a_deleted_topic_give_way_at_once(store: kafkalite.Store) -> None:
    topic = store.topic("t")
    other = store.topic("other")
    fill(lambda _: topic.append_many([b"x" * 2000] * 50, delay=9999))
    store.delete_topic("t")
    other.append_many([VALUE] * 20)


def test_acknowledgments_of_a_full_store_never_use_up_its_reserve(open_store: Open, tmp_path: Path) -> None:
    store = open_store(tmp_path / "s.klite", max_store_bytes=BOUND, durability="none")
    topic = store.topic("t", merge_batches=False)
    count = fill(lambda _: topic.append(b"x" * 100))
    with store.share_group("g", topic) as queue:
        for record in queue.records(until="end"):
            queue.accept(record)
            queue.commit()
    assert record.offset == count - 1


def test_a_rebuilt_index_is_shrunk_to_fit_the_bound(store: kafkalite.Store, open_store: Open, path: Path) -> None:
    topic = store.topic("t", key_index=True)
    chooser = random.Random(1)
    fill(lambda _: topic.append_many([b""] * 500, keys=[chooser.randbytes(16) for _ in range(500)]))
    store.close()
    resolve(path).index.unlink()
    open_store(path)
    assert size_of(path) <= BOUND


def test_a_file_system_that_reports_no_sizes_is_not_full(
    open_store: Open, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(native, "space", lambda _: (0, 0))
    topic = open_store(path, durability="none").topic("t")
    assert [topic.append(VALUE).offset for _ in range(30)] == [*range(30)]


def test_a_store_whose_index_grows_first_gets_its_reserve(open_store: Open, path: Path) -> None:
    topic = open_store(path, durability="none").topic("t", key_index=True, compression_type="zstd")
    topic.append_many([b""] * 5000, keys=[b"%200d" % number for number in range(5000)])
    assert disk.path_size(resolve(path).reserve) == space.RESERVE_BYTES


@pytest.mark.parametrize("size", [1000, 150_000])
def test_the_cleaner_begins_no_rewrite_that_it_cannot_finish(store: kafkalite.Store, size: int) -> None:
    """An unfinished one frees nothing. It used up the reserve, and then no scheduled record could be delivered."""
    engine = engine_of(store)
    store.alter(max_store_bytes=4 * BOUND)
    for _ in range(3_000_000 // size):
        store.topic("t").append(b"x" * size, delay=9999)
    for extra in range(0, BOUND, MIB // 8):
        store.alter(max_store_bytes=max(BOUND, engine.space.used_bytes() + extra))
        before = engine.read(Snapshot.log_end_offset, DELAYED_LOG)
        if segment_space.rewrite(engine, DELAYED_LOG, segment_space._state_size(engine, DELAYED_LOG)):
            return
        assert engine.read(Snapshot.log_end_offset, DELAYED_LOG) == before
    pytest.fail("there never was enough room")
