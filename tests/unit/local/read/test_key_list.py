"""Listing keys costs what its result does, and is not disturbed by writers or by the cleaner."""

from itertools import islice
from typing import Any
from unittest import mock

import pytest

from kafkalite import Store, Topic
from kafkalite.api.store import engine_of
from kafkalite.local.read import key_list, table
from kafkalite.storage import batch_reads
from kafkalite.storage.index import key_index

LONG = b"x" * 300


def filled(store: Store, keys: list[bytes], **settings: Any) -> Topic[bytes, bytes | None]:
    topic = store.topic("t", key_index=True, **settings)
    topic.append_many([b"value"] * len(keys), keys=keys)
    return topic


@pytest.mark.parametrize("other_count", [100, 10_000])
def test_a_prefix_visits_only_its_own_rows_and_reads_no_record(store: Store, other_count: int) -> None:
    wanted = [b"m/%03d" % number for number in range(100)]
    others = [b"%c/%d" % (b"az"[number % 2], number) for number in range(other_count)]
    topic = filled(store, others + wanted * 3, partitions=4)

    with (
        mock.patch.object(key_index, "_unpack", wraps=key_index._unpack) as unpack_row,
        mock.patch.object(batch_reads, "records_at") as read_records,
    ):
        assert list(topic.keys(prefix=b"m/")) == wanted

    assert unpack_row.call_count == 100
    assert read_records.call_count == 0


@pytest.mark.parametrize("count", [2000, 10_000])
def test_the_first_keys_take_one_page(store: Store, count: int) -> None:
    keys = [b"%05d" % number for number in range(count)]
    topic = filled(store, keys, partitions=4)

    with mock.patch.object(key_index, "_unpack", wraps=key_index._unpack) as unpack_row:
        assert list(islice(topic.keys(), 20)) == keys[:20]

    assert unpack_row.call_count <= key_list.PAGE_ROWS


@pytest.mark.parametrize("count", [60, 600])
def test_each_long_key_is_read_once(store: Store, count: int) -> None:
    keys = [LONG + b"%03d" % number for number in range(count)]
    topic = filled(store, keys, partitions=2)

    with mock.patch.object(batch_reads, "records_at", wraps=batch_reads.records_at) as read_records:
        assert list(topic.keys()) == keys

    assert read_records.call_count == count


def test_a_page_of_long_keys_is_limited_in_bytes(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table, "PAGE_BYTES", 500)
    keys = [b"a", *(LONG + b"%d" % number for number in range(9)), b"z"]
    topic = filled(store, keys)

    first_page = key_list.page(engine_of(store), topic._state, b"", b"")

    assert sum(map(len, first_page.keys)) < 1000
    assert list(topic.keys()) == keys


def test_keys_that_stay_are_listed_once_while_others_change(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_list, "PAGE_ROWS", 16)
    keys = sorted([b"%02d" % number for number in range(30)] + [LONG + b"%02d" % number for number in range(20)])
    topic = filled(store, keys, cleanup_policy="compact", min_cleanable_dirty_ratio=0.0)

    listed = []
    listing = topic.keys()
    for key in listing:
        listed.append(key)
        if len(listed) % 10 == 0:
            topic.append_many([b"newer"] * len(keys), keys=keys)
            topic.delete_key(key)
            store.compact()

    assert listed == keys
