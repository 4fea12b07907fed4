"""Reverse reads of logs with a Kafka client's transactions, or with damage."""

from itertools import islice
from typing import Any

import pytest

from kafkalite import Store
from kafkalite.api import reverse
from kafkalite.api.store import engine_of
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import control, native
from kafkalite.storage.journal import frame
from tests.kit.damage import flip
from tests.unit.local.read.kit import Wire
from tests.unit.storage.kit import LOG, frames_of, where


@pytest.mark.parametrize("first_bytes", [1, reverse.FIRST_SCAN_BYTES])
def test_only_committed_records_are_returned(store: Store, first_bytes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reverse, "FIRST_SCAN_BYTES", first_bytes)
    topic = store.topic("t")
    committed = Wire(engine_of(store), native.encode, 5)
    aborted = Wire(engine_of(store), native.encode, 6)
    committed.send(b"a", b"b")
    aborted.send(b"aborted")
    topic.append(b"c")
    committed.send(b"d")
    aborted.end(control.ABORT)
    committed.end(control.COMMIT)

    assert [record.value for record in topic.read(reverse=True)] == [b"d", b"c", b"b", b"a"]
    assert [record.value for record in topic.read(reverse=True, until=4)] == [b"c", b"b", b"a"]


@pytest.mark.store("file", "directory")
@pytest.mark.parametrize("options", [{}, {"key": b"k"}], ids=["scan", "key"])
def test_the_records_after_damage_come_before_its_error(store: Store, options: dict[str, Any]) -> None:
    topic = store.topic("t", key_index=True)
    for value in b"a", b"b", b"c", b"d":
        topic.append(value, key=b"k")
    damaged_byte = where(store.path, frames_of(store.path, LOG)[1].position + frame.HEADER_SIZE + 30)
    flip(*damaged_byte)

    records = topic.read(**options, reverse=True)

    assert [record.value for record in islice(records, 2)] == [b"d", b"c"]
    with pytest.raises(CorruptRecordError, match="offsets 1 to 1"):
        next(records)
    assert [record.value for record in topic.read(**options, reverse=True, until=1)] == [b"a"]
    flip(*damaged_byte)  # The fixture checks the store.
