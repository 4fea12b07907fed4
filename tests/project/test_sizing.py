"""The sizes that `docs/how-to/retention.md` states are those of a real store."""

from pathlib import Path
from typing import Literal

import pytest

import kafkalite


def journal_bytes_per_record(count: int, size: int, compression: Literal["none", "zstd"] = "none") -> float:
    """Measure one batch of `count` records, with keys of 8 bytes and values of `size` bytes."""
    frame_header_bytes = 40
    with kafkalite.connect(":memory:") as store:
        topic = store.topic("sized", compression_type=compression)
        before = store.check().bytes
        values = [(b'{"order": %08d}' % number * size)[:size] for number in range(count)]
        topic.append_many(values, keys=[b"%08d" % number for number in range(count)])
        return (frame_header_bytes + store.check().bytes - before) / count


@pytest.mark.parametrize(
    ("count", "expected"),
    [
        (1, [129.0, 219.0, 1120.0]),
        (10, [32.7, 122.7, 1023.7]),
        (100, [23.1, 113.1, 1014.1]),
        (1000, [22.1, 112.1, 1013.1]),
    ],
)
def test_larger_batches_take_fewer_bytes_per_record(count: int, expected: list[float]) -> None:
    assert [round(journal_bytes_per_record(count, size), 1) for size in (10, 100, 1000)] == expected


def test_compression_shrinks_a_batch() -> None:
    assert journal_bytes_per_record(100, 100, "zstd") < journal_bytes_per_record(100, 100) / 2


def test_a_batch_takes_about_90_bytes_of_the_index(tmp_path: Path) -> None:
    index = tmp_path / "sized.klite-index" / "index"
    with kafkalite.connect(tmp_path / "sized.klite", durability="none") as store:
        topic = store.topic("one-by-one")
        before = index.stat().st_size
        for _ in range(10_000):
            topic.append(b"x" * 100)
        assert 60 < (index.stat().st_size - before) / 10_000 < 120


def test_empty_partitions_take_no_space(tmp_path: Path) -> None:
    index = tmp_path / "wide.klite-index" / "index"
    with kafkalite.connect(tmp_path / "wide.klite", durability="none") as store:
        before = index.stat().st_size
        store.topic("wide", partitions=100_000)
        assert index.stat().st_size - before < 64 * 1024


def test_a_new_store_takes_less_than_600_kib(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "new.klite") as store:
        store.topic("orders").append(b"1")
    assert sum(path.stat().st_size for path in tmp_path.glob("new.klite*")) < 600 * 1024


def test_a_full_store_accepts_appends_again_after_records_are_deleted(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "gateway.klite", max_store_bytes=20_000_000, durability="none") as store:
        archive = store.topic("archive")
        with pytest.raises(kafkalite.StoreFullError):  # noqa: PT012  (any of the appends may be the one)
            for _ in range(400):
                archive.append_many([b"x" * 100] * 1000)
        archive.delete_records(archive.end_offsets())
        archive.append(b"new")
        assert [record.value for record in archive.read()] == [b"new"]
