"""A lookup by key reads about its own record, however that was written, and maps no segment."""

from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest import mock

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.formats.records.split import LOOKUP_BATCH_BYTES, LOOKUP_BATCH_RECORDS
from kafkalite.mirror import Mirror
from kafkalite.storage import batch_reads, stats
from kafkalite.storage.cleaner import segment_space
from kafkalite.storage.journal import journal
from kafkalite.system import disk
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.cleaner.merging_kit import stored

pytestmark = pytest.mark.store("file", "directory", durability="interval")

COUNT = 400
KEYS = [b"%d" % (number // 2) for number in range(COUNT)]
VALUES = [b"%100d" % number for number in range(COUNT)]
HEADERS = [{"n": b"%d" % number} for number in range(COUNT)]


def append_many(store: Store) -> None:
    ranges = store.topic("t").append_many(VALUES, keys=KEYS, headers=HEADERS, expected_end_offset=0)
    assert ranges[0] == range(COUNT)


def send_each(store: Store) -> None:
    with store.producer(linger_ms=3_600_000) as producer:
        deliveries = [
            producer.send("t", value, key=key, headers=headers)
            for key, value, headers in zip(KEYS, VALUES, HEADERS, strict=True)
        ]
    assert [delivery.result().offset for delivery in deliveries] == list(range(COUNT))


def send_in_transaction(store: Store) -> None:
    with store.transaction() as transaction:
        transaction.send_many("t", VALUES, keys=KEYS, headers=HEADERS)


def mirror_into(store: Store) -> None:
    with TemporaryDirectory() as directory, kafkalite.connect(Path(directory, "source.klite")) as source:
        append_many(source)
        Mirror(source.location, store.location).run(until="end")


WRITERS = [append_many, send_each, send_in_transaction, mirror_into]


def assert_stored_for_lookups(store: Store) -> None:
    topic = store.topic("t")
    max_count = LOOKUP_BATCH_BYTES // len(VALUES[0])

    assert max(header.count for header in stored(store)) <= max_count
    assert [(record.key, record.value) for record in topic.read()] == list(zip(KEYS, VALUES, strict=True))
    assert [dict(record.headers)["n"] for record in topic.read(key=b"150")] == [b"300", b"301"]


@pytest.mark.parametrize("codec", ["none", "zstd"])
@pytest.mark.parametrize("write", WRITERS)
def test_every_writer_stores_small_batches(store: Store, write: Callable[[Store], None], codec: Any) -> None:
    store.topic("t", key_index=True, compression_type=codec)

    write(store)

    assert_stored_for_lookups(store)


@pytest.mark.real_time
@pytest.mark.parametrize("write", WRITERS)
def test_a_server_stores_small_batches(store: Store, write: Callable[[Store], None]) -> None:
    store.topic("t", key_index=True)

    with kafkalite.serve(store, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
        write(remote)

    assert_stored_for_lookups(store)


def test_delayed_records_are_stored_in_small_batches(store: Store, manual_clock: ManualClock) -> None:
    store.topic("t", key_index=True).append_many(VALUES, keys=KEYS, headers=HEADERS, delay=1)

    manual_clock.advance(2)

    assert_stored_for_lookups(store)


def test_a_large_record_has_a_batch_of_its_own(store: Store) -> None:
    topic = store.topic("t", key_index=True)

    topic.append_many([b"a", b"b", bytes(100_000), b"c"], keys=[b"a", b"b", b"large", b"c"])

    assert [header.count for header in stored(store)] == [2, 1, 1]


def test_tiny_records_are_limited_by_their_number(store: Store) -> None:
    store.topic("t", key_index=True).append_many([b""] * 2000, keys=[b"k"] * 2000)

    assert max(header.count for header in stored(store)) == LOOKUP_BATCH_RECORDS


def test_a_topic_without_a_key_index_keeps_large_batches(store: Store) -> None:
    append_many(store)

    assert len(stored(store)) == 1


def test_lookups_map_no_segment_and_keep_few_files_open(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "MAX_LOOKUP_FILES", 2)
    with kafkalite.connect(path, durability="none") as store:
        topic = store.topic("t", key_index=True)
        for number in range(5):
            topic.append(b"%d" % number, key=b"k")
            segment_space.roll(engine_of(store))

    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        with monkeypatch.context() as patch:
            patch.delattr(disk, "map_read_only")
            values = [record.value for record in topic.read(key=b"k")]
            latest = topic.get(b"k")
        open_files = {fd for _, (fd, _, _) in engine_of(store).journal._lookup_files.values()}

    assert values == [b"0", b"1", b"2", b"3", b"4"]
    assert latest is not None
    assert latest.value == b"4"
    assert len(open_files) <= 2


def test_the_stores_of_a_process_share_the_limit_on_open_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "MAX_LOOKUP_FILES", 3)
    with kafkalite.connect(tmp_path / "first") as first, kafkalite.connect(tmp_path / "second") as second:
        for store in (first, second):
            topic = store.topic("t", key_index=True)
            for _ in range(3):
                topic.append(b"value", key=b"k")
                segment_space.roll(engine_of(store))
            assert len(list(topic.read(key=b"k"))) == 3

        open_count = sum(len(engine_of(store).journal._lookup_files) for store in (first, second))

    assert open_count <= 3


def test_statistics_read_few_of_the_small_batches(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stats, "ROWS_PER_CHUNK", 4)
    topic = store.topic("t", key_index=True)
    append_many(store)
    topic.delete_key(b"50")
    topic.delete_records({0: 3})

    with mock.patch.object(batch_reads, "read_summary", wraps=batch_reads.read_summary) as read_summary:
        [partition] = store.admin.partition_stats("t")

    assert partition.records == len(list(topic.read()))
    assert read_summary.call_count < len(stored(store)) / 2
