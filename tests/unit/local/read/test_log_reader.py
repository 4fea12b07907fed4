"""`LogReader` starts at any offset or timestamp, reads only published batches, and handles missing data."""

import errno
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append, Operation
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import CorruptRecordError, OffsetOutOfRangeError, StoreFullError, UnknownTopicError
from kafkalite.formats.records.native import Columns
from kafkalite.local.read import log_reader
from kafkalite.local.read.log_reader import LogReader
from kafkalite.storage import catalog, catalog_changes
from kafkalite.storage.catalog import CATALOG_LOG
from kafkalite.storage.engine import Engine
from kafkalite.storage.index.index import BatchRow
from kafkalite.system import disk
from tests.kit.faults import Injector, Kind
from tests.unit.storage.kit import LOG, append, batch, flip, frames_of


def offsets(engine: Engine, start: int, partition: int = 0) -> list[int]:
    batch_reader = LogReader(engine, engine.topic("t"), partition, start)
    read: list[int] = []
    while (fetched := batch_reader.next_batch()) is not None:
        read += fetched.columns.offsets
    return read


@pytest.fixture
def topic(engine: Engine) -> TopicState:
    """A topic of batches with 1, 2 … 6 records: offsets 0 to 20."""
    state = catalog_changes.create_topic(engine, "t", 2, {})
    for count in range(1, 7):
        engine.commit(append(*[b"%d" % count] * count, base_timestamp=count * 100))
    return state


def test_reading_begins_with_the_batch_that_holds_the_offset(engine: Engine, topic: TopicState) -> None:
    bases = [0, 1, 3, 6, 10, 15]
    for start in range(21):
        base = max(base for base in bases if base <= start)
        assert offsets(engine, start) == list(range(base, 21))
    assert offsets(engine, 21) == []
    assert offsets(engine, 0, partition=1) == []


def test_reader_at_the_end_continues_after_an_append(engine: Engine, topic: TopicState) -> None:
    batch_reader = LogReader(engine, topic, 0, 21)
    assert not batch_reader.has_next()
    assert batch_reader.next_batch() is None
    engine.commit(append(b"more"))
    assert batch_reader.has_next()
    fetched = batch_reader.next_batch()
    assert fetched is not None
    assert list(fetched.columns.values) == [b"more"]
    assert batch_reader.offset == 22


def test_a_read_that_the_system_refuses_may_be_tried_again(engine: Engine, topic: TopicState) -> None:
    batch_reader = LogReader(engine, topic, 0, 0)
    engine.journal._maps.clear()
    no_map = Kind("no map", ("read" if disk.MAPS_PIN_SPACE else "map").__eq__, errno.EMFILE, fails_reads=True)
    with Injector(no_map, 1), pytest.raises(StoreFullError, match="ulimit -n"):
        batch_reader.next_batch()
    fetched = batch_reader.next_batch()
    assert fetched is not None
    assert list(fetched.columns.offsets) == [0]


def test_only_what_is_published_is_read(engine: Engine, topic: TopicState) -> None:
    engine.committer.submit([append(b"not yet")], 60)
    assert offsets(engine, 0) == list(range(21))
    assert log_reader.bounds(engine, topic, [0, 1]) == {0: (0, 21), 1: (0, 0)}
    assert log_reader.offset_at(engine, topic, 0, 10_000) == 21
    engine.flush()
    assert offsets(engine, 0) == list(range(22))


def test_removed_offsets_are_out_of_range(engine: Engine, topic: TopicState) -> None:
    batch_reader = LogReader(engine, topic, 0, 0)
    engine.commit(Operation([Append(CATALOG_LOG, catalog.batch_of([catalog.start_fact(LOG, 6)]))]))
    with pytest.raises(OffsetOutOfRangeError, match=r"removed: .* is 6"):
        batch_reader.next_batch()
    assert log_reader.bounds(engine, topic, [0]) == {0: (6, 21)}
    assert offsets(engine, 6) == list(range(6, 21))
    assert log_reader.offset_at(engine, topic, 0, 0) == 6


def test_a_topic_deleted_under_a_reader(engine: Engine, topic: TopicState) -> None:
    batch_reader = LogReader(engine, topic, 0, 0)
    catalog_changes.delete_topic(engine, "t")
    with pytest.raises(UnknownTopicError, match="deleted"):
        batch_reader.next_batch()


def test_a_damaged_batch_is_an_error_and_its_neighbors_are_read(path: Path) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        for name in (b"A", b"B", b"C"):
            topic.append(name)
        second = frames_of(path, LOG)[1].position
        for at in (0, 8, 39, 41, 70, 101, 103):
            flip(path, second + at)
            with pytest.raises(CorruptRecordError, match=r"topic 't', partition 0, offsets 1 to 1"):
                list(topic.read())
            assert [record.value for record in topic.read(0, start=2)] == [b"C"]
            assert [record.value for record in topic.read(0, until=1)] == [b"A"]
            flip(path, second + at)
        assert [record.value for record in topic.read()] == [b"A", b"B", b"C"]
        assert store.check().ok


def test_moved_batch_is_looked_up_again(engine: Engine, topic: TopicState, monkeypatch: pytest.MonkeyPatch) -> None:
    batch_reader = LogReader(engine, topic, 0, 0)
    assert batch_reader.has_next()
    rows = map(BatchRow._make, batch_reader._rows)
    batch_reader._rows = [row._replace(position=row.position + 8) for row in rows]
    fetched = batch_reader.next_batch()
    assert fetched is not None
    assert list(fetched.columns.offsets) == [0]


def test_more_batches_than_one_lookup_returns(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    catalog_changes.create_topic(engine, "t", 1, {})
    engine.commit(Operation([Append(LOG, batch(b"x")) for _ in range(100)]))
    monkeypatch.setattr(log_reader, "LOOKUP_ROWS", 7)
    assert offsets(engine, 0) == list(range(100))
    monkeypatch.setattr(log_reader, "LOOKUP_BYTES", 1)
    assert offsets(engine, 3) == list(range(3, 100))


@pytest.fixture(scope="module")
def timed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[kafkalite.Store]:
    with kafkalite.connect(tmp_path_factory.mktemp("timed") / "s.klite", durability="none") as store:
        yield store
        assert store.check().ok


@given(st.lists(st.lists(st.integers(0, 40), min_size=1, max_size=5), max_size=8), st.data())
@settings(max_examples=60)
def test_a_time_is_the_first_record_at_or_after_it(
    timed: kafkalite.Store, batches: list[list[int]], data: st.DataObject
) -> None:
    name = f"t{len(timed.topics())}"
    topic = timed.topic(name)
    for stamps in batches:
        topic.append_many([b"x"] * len(stamps), timestamps_ms=stamps)
    whole = [stamp for stamps in batches for stamp in stamps]
    for stamp in {0, 41, data.draw(st.integers(0, 41)), *whole}:
        expected = next((offset for offset, at in enumerate(whole) if at >= stamp), len(whole))
        assert log_reader.offset_at(engine_of(timed), topic._state, 0, stamp) == expected


@given(
    st.lists(st.integers(0, 30), unique=True, min_size=1).map(sorted),
    st.integers(0, 31),
    st.none() | st.integers(0, 31),
)
def test_between_keeps_the_offsets_asked_for(found: list[int], start: int, end: int | None) -> None:
    columns = Columns(found, [n * 2 for n in found], [b"%d" % n for n in found], [None] * len(found), [()] * len(found))
    cut = log_reader.between(columns, start, end)
    expected = [offset for offset in found if offset >= start and (end is None or offset < end)]
    assert list(cut.offsets) == expected
    assert list(cut.timestamps_ms) == [offset * 2 for offset in expected]
    assert list(cut.keys) == [b"%d" % offset for offset in expected]
    assert len(cut.values) == len(cut.headers) == len(expected)
