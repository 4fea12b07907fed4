"""A key index counts toward its topic's `retention_bytes`, so that it cannot fill a bounded store."""

from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.storage.cleaner import key_index_size
from kafkalite.storage.journal.place import resolve
from tests.conftest import OpenStore
from tests.unit.storage.space_kit import BOUND, bounded

RETENTION = 200_000
KEY_LENGTH = 100
RETAINED_KEYS = RETENTION // 350
"""A record takes about 104 bytes of its batch, and its key 246 bytes of the index."""


def append_keys(topic: kafkalite.Topic[Any, Any], numbers: range, length: int = KEY_LENGTH, batch: int = 20) -> None:
    for first in numbers[::batch]:
        keys = [b"%*d" % (length, number) for number in range(first, first + batch)]
        topic.append_many([b""] * batch, keys=keys)


def assert_retention_is_filled(topic: kafkalite.Topic[Any, Any]) -> None:
    assert 0.98 * RETAINED_KEYS <= len(list(topic.read())) <= 1.08 * RETAINED_KEYS


@pytest.mark.gate
@pytest.mark.parametrize(
    ("key_length", "count", "partitions", "settings"),
    [
        pytest.param(10, 80_000, 1, {}, id="short keys"),
        pytest.param(250, 20_000, 1, {"compression_type": "zstd"}, id="the journal hardly grows"),
        pytest.param(300, 20_000, 4, {}, id="long keys in partitions", marks=pytest.mark.full),
        pytest.param(10, 80_000, 1, {"cleanup_policy": "compact,delete"}, id="compacted", marks=pytest.mark.full),
    ],
)
def test_a_topic_that_retains_a_quarter_of_the_bound_never_fills_the_store(
    open_store: OpenStore, path: Path, key_length: int, count: int, partitions: int, settings: dict[str, Any]
) -> None:
    store = open_store(path, max_store_bytes=BOUND, durability="none")
    retention_bytes = BOUND // 4 // partitions
    topic = store.topic("t", partitions=partitions, key_index=True, retention_bytes=retention_bytes, **settings)

    with bounded(path):
        append_keys(topic, range(count), key_length, batch=100)

    assert sum(topic.end_offsets().values()) == count


def test_an_index_that_is_added_later_counts(store: kafkalite.Store) -> None:
    topic = store.topic("t", retention_bytes=RETENTION, merge_batches=False)
    append_keys(topic, range(1500))
    assert store.compact().expired == 0

    topic.alter(key_index=True)
    store.compact()

    assert_retention_is_filled(topic)


def test_a_rebuilt_index_counts(open_store: OpenStore, path: Path) -> None:
    store = open_store(path, durability="none")
    append_keys(store.topic("t", key_index=True, retention_bytes=RETENTION, merge_batches=False), range(1500))
    store.close()
    resolve(path).index.unlink()

    store = open_store(path)
    store.compact()

    assert_retention_is_filled(store.topic("t"))


def test_records_of_a_known_key_count_only_with_their_entries(store: kafkalite.Store) -> None:
    topic = store.topic("t", key_index=True, retention_bytes=RETENTION, merge_batches=False)
    for _ in range(100):
        topic.append_many([b""] * 200, keys=[b"k"] * 200)

    store.compact()

    # A record takes 5 bytes of its batch, and 16 of the index.
    assert len(list(topic.read())) == pytest.approx(RETENTION / 21, rel=0.08)


def test_removed_entries_no_longer_count(store: kafkalite.Store) -> None:
    topic = store.topic("t", key_index=True, retention_bytes=RETENTION, merge_batches=False)
    topic.append(b"oldest", key=b"ann")
    topic.append_many([b""] * 8000, keys=[b"k"] * 8000)
    store.compact()

    topic.delete_key(b"k")
    topic.append(bytes(RETENTION * 3 // 4), key=b"bob")

    assert store.compact().expired == 0


def test_a_few_appends_cause_no_new_measurement(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    measure = Mock(wraps=key_index_size.measure)
    monkeypatch.setattr(key_index_size, "measure", measure)
    topic = store.topic("t", key_index=True, retention_bytes=RETENTION, merge_batches=False)

    for numbers in range(1000), range(1000, 1040), range(1040, 1080):
        append_keys(topic, numbers)
        store.compact()

    assert measure.call_count == 1
