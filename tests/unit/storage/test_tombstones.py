"""A full store accepts tombstones, up to a limit that leaves room for offsets and the cleaner."""

import asyncio
import contextlib
import mmap
import random
from collections.abc import Callable
from itertools import count, islice
from pathlib import Path

import pytest

import kafkalite
import kafkalite.aio
from kafkalite import GroupMetadata, Store, StoreFullError
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Priority
from kafkalite.storage.journal.segment import FIRST_SIZE
from tests.conftest import OpenStore, require
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.space_kit import BOUND, VALUE, bounded, fill
from tests.unit.storage.tombstones_kit import (
    KEYS,
    ROUTES,
    assert_keys_are_freed,
    fill_table,
)

PAGE_FACTOR = mmap.PAGESIZE // 4096
"""Each scattered key changes a page of the index. With larger pages, as on macOS, fewer keys fit into one commit."""


@pytest.fixture
def store(open_store: OpenStore, path: Path) -> Store:
    if path.suffix == ".klite":
        require("holes")  # without them, a file that has reached its bound cannot give space to its index
    return open_store(path, max_store_bytes=BOUND, durability="none")


def assert_offsets_have_room(store: Store) -> None:
    """Commit more than the reserve has, so that the cleaner must free it again."""
    for offset in range(100):
        with store.transaction() as transaction:
            transaction.send_offsets({("table", 0): offset}, GroupMetadata("g"), metadata={("table", 0): "x" * 30_000})


@pytest.mark.parametrize("delete", ROUTES)
def test_a_full_table_can_delete_its_keys(store: Store, path: Path, delete: Callable[[Store], None]) -> None:
    fill_table(store)

    with bounded(path):
        delete(store)
        assert_keys_are_freed(store)


@pytest.mark.real_time
def test_keys_are_deleted_with_asyncio(store: Store, path: Path) -> None:
    async def delete() -> None:
        async with kafkalite.aio.connect(path) as async_store:
            table = await async_store.topic("table")
            for key in KEYS:
                await table.append(None, key=key)

    fill_table(store)

    asyncio.run(delete())

    assert_keys_are_freed(store)


def test_scattered_keys_of_a_large_key_index_are_deleted(store: Store) -> None:
    fill_table(store, 300, key_index=True)
    table = store.topic("table")
    keys = [record.key for record in table.read()]
    random.Random(1).shuffle(keys)

    delete_keys(store, keys[: len(keys) * 3 // 4], 50 // PAGE_FACTOR)

    table.append(VALUE, key=b"new")


def test_tombstones_stop_before_their_keys_enlarge_the_index(store: Store) -> None:
    fill_table(store, key_index=True)
    table = store.topic("table")
    table.append(None, key=KEYS[0] * 10)
    space = engine_of(store).space
    # Leave almost no room for tombstones, apart from the rest of the last segment.
    store.alter(max_store_bytes=BOUND + FIRST_SIZE - space.room(Priority.COPYING) % FIRST_SIZE + 30_000)
    unknown_keys = (b"%30d" % -number for number in count(1))

    with contextlib.suppress(StoreFullError):
        while True:
            table.append(bytes(10_000), key=next(unknown_keys))
    with contextlib.suppress(StoreFullError):
        while True:
            table.append_many([None] * 20, keys=list(islice(unknown_keys, 20)))

    assert_offsets_have_room(store)


def test_other_records_are_still_refused(store: Store) -> None:
    events = store.topic("events")
    fill_table(store)
    table = store.topic("table")
    table.append(None, key=b"a key that does not exist" * 10)

    with pytest.raises(StoreFullError):
        events.append_many([None] * len(KEYS), keys=KEYS)
    with pytest.raises(StoreFullError):
        table.append_many([None, VALUE], keys=KEYS[:2])
    with pytest.raises(StoreFullError):
        table.append(None, key=KEYS[0], delay=3600)


@pytest.mark.parametrize("key_index", [False, True])
def test_endless_tombstones_leave_room_for_offsets_and_the_cleaner(store: Store, path: Path, key_index: bool) -> None:
    fill_table(store, key_index=key_index)
    table = store.topic("table")
    unknown_keys = (b"%200d" % number for number in count())

    with bounded(path):
        assert fill(lambda _: table.append_many([None] * 50, keys=list(islice(unknown_keys, 50)))) > 0

        assert_offsets_have_room(store)
        store.delete_topic("table")
        store.topic("events").append(VALUE)


def fill_with_scattered_keys(store: Store, *, key_index: bool = True) -> list[bytes]:
    """Fill the store with long random keys and short values. Return the keys in another order."""
    table = store.topic("table", cleanup_policy="compact", key_index=key_index, delete_retention_ms=1000)
    generator = random.Random(1)
    fill(lambda _: table.append_many([bytes(20)] * 100, keys=[generator.randbytes(100) for _ in range(100)]))
    keys = [record.key for record in table.read() if record.key]
    generator.shuffle(keys)
    return keys


def delete_keys(store: Store, keys: list[bytes], batch_size: int) -> None:
    for start in range(0, len(keys), batch_size):
        batch_keys = keys[start : start + batch_size]
        store.topic("table").append_many([None] * len(batch_keys), keys=batch_keys)


def test_a_store_that_its_key_index_fills_can_be_emptied(store: Store, path: Path, manual_clock: ManualClock) -> None:
    keys = fill_with_scattered_keys(store)

    with bounded(path):
        delete_keys(store, keys, 100 // PAGE_FACTOR)
        store.compact()
        manual_clock.jump(2)
        store.compact()
        store.topic("table").append(VALUE, key=b"new")

    assert [record.key for record in store.topic("table").read()] == [b"new"]
    assert store.check().ok


@pytest.mark.gate
def test_a_refused_batch_of_tombstones_does_not_block_smaller_ones(store: Store) -> None:
    keys = fill_with_scattered_keys(store)[:2000]

    with pytest.raises(StoreFullError, match="fewer tombstones"):
        delete_keys(store, keys, 2000)
    assert store.topic("table").get(keys[0]) is not None
    delete_keys(store, keys, 50)

    assert store.topic("table").get(keys[0]) is None
    assert store.check().ok


@pytest.mark.gate
def test_keys_can_be_deleted_after_unknown_ones_have_expired(store: Store, manual_clock: ManualClock) -> None:
    keys = fill_with_scattered_keys(store)
    generator = random.Random(2)
    fill(lambda _: delete_keys(store, [generator.randbytes(100) for _ in range(20)], 20))

    for start in range(0, len(keys), 2000):
        store.compact()
        manual_clock.jump(2)
        store.compact()
        delete_keys(store, keys[start : start + 2000], 20)

    store.topic("table").append(VALUE, key=b"new")
    assert store.check().ok


def test_compacting_a_full_store_does_not_keep_moving_its_copies(store: Store) -> None:
    keys = fill_with_scattered_keys(store, key_index=False)
    bytes_before = engine_of(store).positions().bytes

    delete_keys(store, keys[:1000], 100)
    store.compact()

    assert engine_of(store).positions().bytes - bytes_before < 2 * BOUND
