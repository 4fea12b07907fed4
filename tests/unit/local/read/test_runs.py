"""A *run* is a sequence of small batches that are decoded together.

It yields the same records as decoding each batch, in fewer calls, and no more records than the reader requested.
"""

import asyncio
import random

import pytest

from kafkalite import Store, aio
from kafkalite.api.store import engine_of
from kafkalite.errors import CorruptRecordError, DeserializationError
from kafkalite.formats.records import batch, envelope, native, runs
from kafkalite.formats.records.envelope import NO_TIMESTAMPS
from kafkalite.local.read.log_reader import LogReader
from kafkalite.storage.index.index import BatchRow
from tests.kit.cost import cost_of
from tests.unit.local.read.runs_kit import mixed_log, rows_of, singles
from tests.unit.storage.kit import LOG, flip, frames_of

pytestmark = pytest.mark.store("file", "directory", durability="none")


pytest.importorskip("crc32c", reason="CRC-32C needs the wire extra")


def test_readers_and_groups_get_the_records_of_a_mixed_log(store: Store, seed: int) -> None:
    chance = random.Random(seed)
    model, _ = mixed_log(store, chance)
    topic = store.topic("t")
    assert rows_of(topic.read()) == model
    assert len(list(topic.batches())) < 90
    for _ in range(10):
        start, end = sorted(chance.sample(range(model[-1][0]), 2))
        assert rows_of(topic.read(start=start, until=end)) == [row for row in model if start <= row[0] < end]
    with store.consumer_group("g", topic) as group:
        rows = []
        while polled := group.poll(0, max_records=(limit := chance.choice((1, 2, 7, 100)))):
            assert len(polled) <= limit
            rows += rows_of(polled)
    assert rows == model


@pytest.mark.parametrize(
    ("leader_epoch", "attributes", "payload"),
    [(1, 0, b"\x95\x91\xc0\xc0\xc0\xc0\xc0"), (0, NO_TIMESTAMPS, b"\x95\x91\xc0\xc0\xc0\xc0\xc0"), (0, 0, b"\x95\x91")],
    ids=["another epoch", "no timestamps", "malformed"],
)
def test_a_run_ends_before_a_batch_that_differs(leader_epoch: int, attributes: int, payload: bytes) -> None:
    plain = [envelope.to_bytes(native.encode([b"v"], base_timestamp=5), offset) for offset in (0, 1, 3)]
    odd = envelope.to_bytes(envelope.seal(payload, 1, 5, 5, attributes), 2, leader_epoch)
    header, columns, added = runs.extend(*batch.decode(plain[0]), map(memoryview, (plain[1], odd, plain[2])))
    assert header.last_offset == 1
    assert list(columns.offsets) == [0, 1]
    assert added == 1


def test_a_run_is_limited_in_records_and_in_uncompressed_bytes(store: Store) -> None:
    assert list(map(len, singles(store, 600).batches())) == [500, 100]
    topic = store.topic("z", compression_type="zstd")
    for _ in range(10):
        topic.append(bytes(100_000))
    assert list(map(len, topic.batches())) == [4, 4, 2]


def test_damage_in_a_run_costs_only_its_batch(store: Store) -> None:
    records = singles(store, 9).read()
    damaged = frames_of(store.path, LOG)[4].position + 105
    flip(store.path, damaged)
    assert [next(records).offset for _ in range(4)] == [0, 1, 2, 3]
    with pytest.raises(CorruptRecordError, match="offsets 4 to 4"):
        next(records)
    assert [record.offset for record in records] == [5, 6, 7, 8]
    flip(store.path, damaged)


def test_a_batch_that_has_moved_ends_a_run_and_is_looked_up_again(store: Store) -> None:
    reader = LogReader(engine_of(store), singles(store, 6)._state, 0, 0)
    assert reader.has_next()
    row = BatchRow(*reader._rows[2])
    reader._rows[2] = row._replace(position=row.position + 8)
    assert [list(run.columns.offsets) for run in iter(reader.next_run, None)] == [[0, 1, 2], [3, 4, 5]]


def test_a_run_of_a_group_stops_at_the_end_that_was_taken_at_the_call(store: Store) -> None:
    topic = singles(store, 3)
    with store.consumer_group("g", topic) as group:
        batches = group.batches(until="end")
        topic.append(b"late")
        assert [list(run.offsets) for run in batches] == [[0, 1, 2]]


@pytest.mark.real_time
def test_an_undecodable_record_in_a_run_costs_only_itself_with_asyncio(store: Store) -> None:
    for value in (b"a", b"b", b"\xff", b"c"):
        store.topic("t").append(value)

    async def read() -> None:
        async with aio.connect(store.path) as same:
            batches = (await same.topic("t", value=str)).batches()
            assert list((await anext(batches)).values) == ["a", "b"]
            with pytest.raises(DeserializationError, match="offset 2"):
                await anext(batches)
            assert [list(run.values) async for run in batches] == [["c"]]

    asyncio.run(read())


def test_a_record_of_a_run_costs_a_few_calls(store: Store) -> None:
    """Batch by batch, a record costs about 40. A share group costs the most, because it checks each record's lock."""
    max_calls = 10
    topic = singles(store, 400)
    with store.consumer_group("g", topic) as group, store.share_group("s", topic) as jobs:
        for read in (
            lambda: list(topic.read()),
            lambda: list(group.records(until="end")),
            lambda: jobs.poll(max_records=400),
        ):
            assert cost_of(read).calls < 400 * max_calls


def test_a_reader_of_one_record_decodes_one_batch(store: Store) -> None:
    topic = singles(store, 50)
    with store.consumer_group("g", topic) as group, store.share_group("s", topic) as jobs:
        for read in (
            lambda: list(topic.read(start=3, until=4)),
            lambda: group.poll(max_records=1),
            lambda: list(group.records(until="end", max_records=1)),
            lambda: jobs.poll(max_records=1),
        ):
            functions = cost_of(read).by_function
            assert native.stored_columns.__code__ in functions
            assert runs.extend.__code__ not in functions
