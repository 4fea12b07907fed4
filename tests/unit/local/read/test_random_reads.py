"""Reads of random stores and batches agree with the independent reader. If those are damaged, reads fail cleanly."""

import contextlib
import random
import struct
from itertools import islice
from typing import Any

import pytest

from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.errors import CorruptRecordError, KafkaliteError, UnsupportedError
from kafkalite.formats.records import batch, envelope, native, runs
from kafkalite.local.read import table
from tests.kit import independent_reader
from tests.unit.local.read import hostile_kit

pytestmark = pytest.mark.store("file", "directory", durability="none")


@pytest.mark.parametrize(("partitions", "policy"), [(1, "delete"), (3, "delete"), (2, "compact,delete")])
def test_random_stores(store: Store, seed: int, partitions: int, policy: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    chance = random.Random(seed)
    topic = store.topic("t", partitions=partitions, key_index=True, retention_ms=-1, cleanup_policy=policy)

    for _ in range(40):
        for _ in range(6):
            hostile_kit.change(store, topic, chance)
        monkeypatch.setattr(table, "PAGE_RECORDS", chance.choice((512, 512, 7)))
        monkeypatch.setattr(table, "PAGE_BYTES", chance.choice((1 << 20, 3000)))

        for read in hostile_kit.random_reads(topic, chance, hostile_kit.logs_of(store, partitions)):
            assert read.rows() == read.expected


def test_a_damaged_frame_gives_the_right_records_or_an_error(store: Store, seed: int) -> None:
    chance = random.Random(seed)
    topic = hostile_kit.mixed_topic(store, chance)
    logs = hostile_kit.logs_of(store, 1)
    error_count = 0

    for _ in range(100):
        reads = hostile_kit.random_reads(topic, chance, logs)
        with hostile_kit.damaged(store, chance, "frame"):
            for read in reads:
                try:
                    assert read.rows() == read.expected
                except CorruptRecordError:
                    error_count += 1

    assert error_count


@pytest.mark.parametrize(
    ("kind", "errors"),
    [
        ("forged frame", (KafkaliteError,)),
        # The rows of the index have no checksum, and their sizes are not checked.
        ("index", (KafkaliteError, struct.error, IndexError)),
    ],
)
def test_reads_of_a_hostile_store_end_and_leave_no_trace(
    store: Store, seed: int, kind: str, errors: tuple[type[Exception], ...]
) -> None:
    chance = random.Random(seed)
    topic = hostile_kit.mixed_topic(store, chance)
    logs = hostile_kit.logs_of(store, 1)

    for _ in range(150):
        reads = hostile_kit.random_reads(topic, chance, logs)
        with hostile_kit.damaged(store, chance, kind):
            for read in reads:
                with contextlib.suppress(*errors):
                    read.rows()

        assert not engine_of(store).index.reading.is_own()
        for read in reads:
            assert read.rows() == read.expected


def test_a_hostile_batch_is_refused_or_decoded_correctly(seed: int) -> None:
    """Each batch is decoded alone, in a lookup and in a run."""
    chance = random.Random(seed)
    first_batch = batch.decode(envelope.to_bytes(native.encode([b"first"], base_timestamp=0)))
    valid_count = 0

    for sealed, deltas in islice(hostile_kit.random_batches(chance), 10_000):
        base_offset = chance.choice((1, 1, 1, 1, 1, 1, 2**40, 0, -1, 2**63 - 1))
        data = hostile_kit.stored(sealed, base_offset)
        offset = base_offset + chance.choice(deltas)

        _, run, joined_count = runs.extend(*first_batch, [data])
        try:
            header, columns = batch.decode(data)
        except CorruptRecordError, UnsupportedError:
            # A lookup checks only the record that it returns.
            with contextlib.suppress(CorruptRecordError, UnsupportedError):
                batch.records_at(data, [offset])
            continue
        if header.attributes & envelope.CONTROL:
            continue  # The independent reader skips these.

        valid_count += 1
        # Damage can remove the content size from a zstd frame, and leave its records intact.
        expected = list(independent_reader.records(data, max_unstated_size=1 << 24))
        assert list(zip(*columns, strict=True)) == expected
        assert batch.records_at(data, [offset])[1] == [row for row in expected if row[hostile_kit.OFFSET] == offset]
        assert list(zip(*run, strict=True))[1:] == (expected if joined_count else [])

    assert 1000 < valid_count < 9000
