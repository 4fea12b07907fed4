"""Statements whose topics are recreated or trimmed while they hold a position."""

import json
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import ProducerFencedError, QueryError

pytest.importorskip("duckdb")

from kafkalite.errors import OffsetOutOfRangeError, UnknownTopicError
from kafkalite.formats.tables import chunk
from kafkalite.local.groups.admin import read_offsets
from kafkalite.sql.persistent import QueryExecution
from kafkalite.sql.stream import TopicStream
from kafkalite.sql.topics import SourceTopic
from tests.conftest import OpenStore
from tests.kit.manual_clock import ManualClock
from tests.unit.sql.kit import catch_up

COPY = "INSERT INTO out SELECT * FROM t EMIT CHANGES"


@pytest.fixture
def store(open_store: OpenStore, monkeypatch: pytest.MonkeyPatch) -> kafkalite.Store:
    monkeypatch.setattr(chunk, "CHUNK_RECORDS", 2)
    return open_store(":memory:")


def add(store: kafkalite.Store, numbers: range, **options: Any) -> None:
    for number in numbers:
        store.topic("t").append(b'{"n":%d}' % number, key=b"%d" % number, **options)


def copied(store: kafkalite.Store) -> list[int]:
    return sorted(json.loads(record.value or b"")["n"] for record in store.topic("out").read())


@pytest.mark.usefixtures("stored_batches")
def test_the_commit_for_a_replaced_log_is_refused(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    add(store, range(6))
    running = iter(store.sql(COPY))
    next(running), next(running)
    (name,) = [group.group_id for group in store.admin.groups()]
    (before,) = read_offsets(engine_of(store), name).values()
    commit = QueryExecution._commit

    def late(*arguments: Any) -> None:
        store.delete_topic("t")
        add(store, range(2, 6))
        commit(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(QueryExecution, "_commit", late)
        with pytest.raises(UnknownTopicError):
            next(running)
    assert {committed.metadata for committed in read_offsets(engine_of(store), name).values()} <= {before.metadata}
    assert catch_up(store, COPY)["read"] == 4
    assert copied(store) == list(range(6))


@pytest.mark.parametrize("is_running", [True, False])
def test_a_statement_that_retention_overtakes_stops(store: kafkalite.Store, is_running: bool) -> None:
    add(store, range(2))
    running = iter(store.sql(COPY))
    next(running), next(running)
    add(store, range(2, 8))
    store.topic("t").delete_records({0: 6})
    with pytest.raises(OffsetOutOfRangeError, match="offsets 2 to 5 of topic 't', partition 0 were removed"):
        next(running if is_running else store.sql(COPY))
    assert next(store.sql("SHOW QUERIES"))["status"] == "failed"
    store.admin.alter_offsets(store.admin.groups()[0].group_id, {kafkalite.TopicPartition("t", 0): 6})
    catch_up(store, COPY)
    assert copied(store) == [0, 1, 6, 7]
    assert next(store.sql("SHOW QUERIES"))["status"] == "ok"


@pytest.mark.gate
@pytest.mark.parametrize("deleted", [b"0", b"unknown"])
@pytest.mark.parametrize("later", [range(0), range(5, 7)])
def test_a_statement_that_has_missed_a_tombstone_stops(
    store: kafkalite.Store, manual_clock: ManualClock, deleted: bytes, later: range
) -> None:
    table = store.topic("t", cleanup_policy="compact", delete_retention_ms=0)
    add(store, range(2))
    catch_up(store, COPY)
    table.append(None, key=deleted)
    add(store, later)
    remove_tombstones(store, manual_clock, "t")
    if deleted == b"unknown":
        assert catch_up(store, COPY)["read"] == len(later)
        return
    for _ in range(2):
        with pytest.raises(OffsetOutOfRangeError, match=r"tombstone: .*key b'0'"):
            catch_up(store, COPY)


def remove_tombstones(store: kafkalite.Store, clock: ManualClock, name: str) -> None:
    for _ in range(2):
        clock.advance(1)
        store.compact(purge=True)  # Only a purge overtakes a statement's group.
    assert all(record.value for record in store.topic(name).read())


def test_a_joined_topic_is_loaded_again_if_a_tombstone_may_be_gone(
    store: kafkalite.Store, manual_clock: ManualClock
) -> None:
    names = store.topic("names", cleanup_policy="compact", delete_retention_ms=0)
    names.append_many([b'{"name":"old"}'] * 2, keys=[b"0", b"1"])
    add(store, range(1))
    rows = store.sql("SELECT n, name FROM t LEFT JOIN names USING (_key) EMIT CHANGES")
    assert next(rows) == (0, "old")
    names.append(None, key=b"0")
    remove_tombstones(store, manual_clock, "names")
    add(store, range(2))
    assert next(rows) == (0, None)
    assert next(rows) == (1, "old")


def test_a_table_refuses_a_key_in_two_partitions(store: kafkalite.Store) -> None:
    statement = "INSERT INTO out SELECT count(*) AS n FROM t EMIT CHANGES"
    store.topic("t", partitions=3, cleanup_policy="compact")
    add(store, range(6))
    catch_up(store, statement)
    add(store, range(8))
    catch_up(store, statement)
    assert next(store.sql("SELECT n FROM out")) == (8,)
    add(store, range(1), partition=(next(store.topic("t").read(key=b"0")).partition + 1) % 3)
    with pytest.raises(QueryError, match="two rows"):
        catch_up(store, statement)


def test_a_statement_follows_partitions_that_are_added(store: kafkalite.Store) -> None:
    add(store, range(1))
    rows = store.sql("SELECT n, _partition FROM t EMIT CHANGES")
    assert tuple(next(rows)) == (0, 0)
    store.topic("t").alter(partitions=2)
    add(store, range(1, 2), partition=1)
    assert tuple(next(rows)) == (1, 1)


@pytest.mark.usefixtures("stored_batches")
def test_a_second_run_on_the_same_store_fences_the_first(store: kafkalite.Store) -> None:
    add(store, range(4))
    first = store.sql(COPY)
    next(first), next(first)
    assert catch_up(store, COPY)["read"] == 2
    with pytest.raises(ProducerFencedError):
        next(first)
    assert copied(store) == list(range(4))


def test_a_partition_that_is_added_during_a_poll_is_read(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = store.topic("t", cleanup_policy="compact")
    stream = TopicStream(SourceTopic(store, "t", ()))
    stream.seek({})
    poll = chunk.ChunkFollower.poll

    def add_and_poll(follower: chunk.ChunkFollower) -> chunk.Chunk | None:
        if topic.partition_count == 1:
            topic.alter(partitions=2)
            add(store, range(1), partition=1)
        return poll(follower)

    monkeypatch.setattr(chunk.ChunkFollower, "poll", add_and_poll)
    for _ in range(2):
        if polled := stream.poll():
            stream.advance(polled)

    assert stream.positions == {0: 0, 1: 1}
