"""Stores that earlier code wrote still open, with all their contents. `tests/kit/golden_stores.py` writes them."""

import tarfile
from pathlib import Path

import pytest

from kafkalite.errors import UnknownTopicError
from kafkalite.storage.index import index
from kafkalite.storage.journal import superblock
from tests.conftest import OpenStore
from tests.kit.golden_stores import ARCHIVES, DUE, LAYOUTS, TIMESTAMP_MS

STORES = {path: (int(path.name.split("-")[1]), int(path.name.split("-")[3])) for path in sorted(ARCHIVES.iterdir())}
"""The format and the index schema of each archive."""


def test_the_current_format_and_index_schema_have_a_golden_store() -> None:
    hint = "commit the change, and run `python tests/kit/golden_stores.py HEAD`"
    assert (superblock.FORMAT_VERSION, index.SCHEMA) in STORES.values(), hint


@pytest.mark.parametrize("name", LAYOUTS)
@pytest.mark.parametrize("archive", STORES, ids=lambda path: path.name.removesuffix(".tar.xz"))
def test_a_golden_store_opens(tmp_path: Path, open_store: OpenStore, archive: Path, name: str) -> None:
    with tarfile.open(archive) as files:
        files.extraction_filter = getattr(tarfile, "data_filter", None)
        files.extractall(tmp_path)
    path = tmp_path / name
    version, schema = STORES[archive]
    slot = (path / "superblock" if path.is_dir() else path).read_bytes()
    # The fields' offsets are those in docs/format.md.
    assert int.from_bytes(slot[8:10]) == version
    assert int.from_bytes(slot[88:92]) == schema

    store = open_store(path, create=False)
    orders = store.topic("orders", create=False)
    (first,) = orders.read(0)
    assert first.key == b"alice"
    assert first.value == b"first"
    assert first.timestamp_ms == TIMESTAMP_MS
    assert list(first.headers) == [("trace", b"\x01")]
    assert [(record.offset, record.value) for record in orders.read(1)] == [
        (offset, b"%d" % offset) for offset in range(2, 5)
    ]
    assert orders.append(b"new", partition=1).offset == 5
    with pytest.raises(UnknownTopicError):
        store.topic("deleted", create=False)
    assert [record.value for record in store.topic("results").read()] == [b"committed"]
    with store.consumer_group("billing", "jobs") as group:
        assert [record.value for record in group.records(until="end")] == [b"c"]
    with store.share_group("workers", "jobs") as workers:
        assert sorted(record.offset for record in workers.records(until="end")) == [1, 2]
    table = store.topic("table")
    assert [(record.offset, record.value) for record in table.read() if record.value] == [(7, b"7"), (8, b"8")]
    assert {record.key: record.value for record in table.items()} == {b"1": b"7", b"2": b"8"}
    mails = store.topic("mails")
    assert [(record.deliver_at, record.value) for record in mails.scheduled()] == [(DUE, b"later")]
    assert not list(mails.read())
    is_canceled = mails.cancel(next(mails.scheduled()).schedule_id)
    assert is_canceled is True
    assert mails.scheduled_count() == 0
