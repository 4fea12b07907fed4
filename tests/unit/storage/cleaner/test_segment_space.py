"""Segment space: which batches are worth moving, and that the disk space stays in bounds."""

from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.cleaner.segment_space import SegmentUsage, worth_moving, worth_rewriting
from tests.unit.storage.cleaner.cleaner_kit import used
from tests.unit.storage.kit import copied, values

SEGMENT_BYTES = 512 * 1024


def test_internal_logs_are_rewritten_only_if_the_gain_is_large() -> None:
    sizes = {1: 1000, 2: 1000, 3: 1000}
    usage = SegmentUsage(sizes, {2: 1}, {0: {1}, 1: {1, 2}})
    assert worth_rewriting(usage, {0: 100, 1: 100}) == {0, 1}
    assert worth_rewriting(usage, {0: 100, 1: 200}) == set()
    assert worth_rewriting(SegmentUsage(sizes, {2: 1}, {0: {2}}), {0: 1}) == set(), "it would free nothing"


def test_segments_with_the_fewest_live_bytes_are_moved_until_enough_is_live() -> None:
    sizes = dict.fromkeys(range(1, 7), 100)
    assert worth_moving(sizes, {}, 0.5) == set()
    assert worth_moving(sizes, {1: 10}, 0.5) == set(), "one segment is not counted"
    assert worth_moving(sizes, {1: 10, 2: 20, 3: 100}, 0.5) == set(), "130 live: 360 bytes are allowed"
    assert worth_moving(sizes, {1: 10, 2: 7, 3: 9, 4: 8}, 0.5) == {2, 3, 4}
    assert worth_moving(sizes, {1: 50, 2: 51, 3: 10, 4: 10}, 0.5) == {3}
    assert worth_moving(sizes, {1: 6, 2: 100}, 0.5) == {1}, "it costs next to nothing"
    assert worth_moving(sizes, dict.fromkeys(sizes, 1), 0.0) == set()


def test_sparse_records_do_not_pin_the_segments_of_a_busy_topic(
    path: Path, open_store: Callable[..., kafkalite.Store], tmp_path: Path
) -> None:
    store = open_store(path, segment_bytes=SEGMENT_BYTES, durability="none")
    kept = store.topic("kept")
    busy = store.topic("busy", retention_bytes=1)
    most = 0
    for life in range(12):
        kept.append(b"%d" % life, timestamp_ms=life)
        for _ in range(12):
            busy.append(bytes(100_000))
        cleaner_of(engine_of(store)).clean()
        most = max(most, used(path))
    assert most < 7 * SEGMENT_BYTES, "three that are written between two cleanings, and three"
    assert values(store, "kept") == [b"%d" % life for life in range(12)]
    assert [record.offset for record in kept.read(start=datetime.fromtimestamp(0.005, UTC))] == [*range(5, 12)]
    with kafkalite.connect(copied(path, tmp_path, "copy")) as again:
        assert values(again, "kept") == [b"%d" % life for life in range(12)]
        assert again.check().ok


def test_relocation_ignores_a_lowered_max_commit_bytes(path: Path, open_store: Callable[..., kafkalite.Store]) -> None:
    store = open_store(path, durability="none", segment_bytes=4 << 20, cleaner_min_live_ratio=0.9)
    kept = store.topic("kept", max_message_bytes=2 << 20)
    busy = store.topic("busy")
    for _ in range(6):
        kept.append(bytes(3 << 19))
        for _ in range(25):
            busy.append(bytes(100_000))
    store.alter(max_commit_bytes=1 << 20)
    store.delete_topic("busy")
    assert cleaner_of(engine_of(store)).clean().problems == ()
    assert store.admin.stats().segments <= 5
