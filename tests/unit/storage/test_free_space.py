"""What counts as free space, and how often a rejected write triggers a cleaning."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage.cleaner import cleaner
from kafkalite.storage.cleaner.scheduler import cleaner_of
from tests.conftest import OpenStore
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.free_space_kit import BOUND, HALF, fill, offer


@pytest.fixture
def store(open_store: OpenStore, path: Path) -> kafkalite.Store:
    opened = open_store(path, max_store_bytes=BOUND, durability="none")
    opened.topic("t")
    return opened


def test_scheduled_records_count_with_their_reserve(store: kafkalite.Store) -> None:
    assert HALF // 4 <= fill(store, delay=60) <= HALF // 3


def test_the_index_of_another_topic_counts(store: kafkalite.Store) -> None:
    store.topic("other", key_index=True).append_many([b""] * 30_000, keys=[b"%d" % number for number in range(30_000)])
    assert 0 < fill(store) < HALF * 3 // 4


def test_small_commits_are_checked_too(store: kafkalite.Store) -> None:
    assert all(offer(store, 1) for _ in range(3))
    assert not offer(store, 1, 0.9999)


@pytest.mark.real_time
def test_concurrent_commits_do_not_exceed_the_limit(store: kafkalite.Store) -> None:
    with ThreadPoolExecutor(8) as pool:
        count = sum(pool.map(fill, [store] * 8))
    assert HALF - 3 <= count == store.topic("t").end_offsets()[0] <= HALF


def test_expired_records_are_free(store: kafkalite.Store, manual_clock: ManualClock) -> None:
    store.topic("t").alter(retention_ms=1000)
    for _ in range(5):
        assert fill(store) >= HALF - 3
        manual_clock.advance(2)


def test_superseded_records_never_refuse_a_fast_writer(store: kafkalite.Store) -> None:
    store.topic("t").alter(cleanup_policy="compact")
    assert all(offer(store, key=b"k") for _ in range(5 * HALF))


@pytest.mark.parametrize("is_large", [False, True])
def test_small_tombstones_free_large_values(store: kafkalite.Store, manual_clock: ManualClock, is_large: bool) -> None:
    store.topic("t").alter(cleanup_policy="compact")
    count = fill(store)
    for number in range(count):
        store.topic("t").append(None, key=b"%d" % number)
    manual_clock.advance(1)
    if is_large:
        with patch.object(cleaner, "MAX_INLINE_BOUND", 0):
            assert not offer(store, key=b"k")
            manual_clock.advance(1)
            assert offer(store, key=b"k")
    assert fill(store) >= count - 2


def test_repeated_refusals_do_not_clean_again(store: kafkalite.Store) -> None:
    fill(store)
    own = cleaner_of(engine_of(store))
    with patch.object(own, "_clean", wraps=own._clean) as clean:
        assert not any(offer(store) for _ in range(50))
    assert clean.call_count <= 1
