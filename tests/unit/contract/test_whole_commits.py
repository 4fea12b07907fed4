"""A read sees each commit entirely, or not at all.

The tests need no second process: a pair of records is committed after the snapshots of the index that a read takes.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from itertools import count
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.errors import UnknownTopicError
from kafkalite.local.read import key_list
from kafkalite.storage.engine import Engine
from tests.unit.contract.kit import SERVERS, blocking_only, only

in_this_process = only("file", "served")
on_kafkalite = only("file", *SERVERS)

MAX_COMMITS = 40
"""For one read, so that one which takes a snapshot for each commit still ends."""
BALANCE = "SELECT (SELECT sum(amount) FROM debits) - (SELECT sum(amount) FROM credits)"


@pytest.fixture
def writer(target: str, served_store: Store, store: Store) -> Iterator[Store]:
    """A blocking handle to the store, without a network."""
    if target.startswith("kafka://"):
        yield served_store
        return
    with kafkalite.connect(target) as handle:
        yield handle


@contextmanager
def after_each_snapshot(commit: Callable[[], object]) -> Iterator[None]:
    """Call `commit` whenever a thread has read the index."""
    read = Engine.read
    is_committing = threading.local()
    lock = threading.Lock()
    numbers = count()

    def read_and_commit(engine: Engine, *arguments: Any) -> Any:
        result = read(engine, *arguments)
        is_reader = not threading.current_thread().name.startswith(("kafkalite-cleaner", "kafkalite-background"))
        if is_reader and not getattr(is_committing, "value", False) and next(numbers) < MAX_COMMITS:
            is_committing.value = True
            try:
                with lock:
                    commit()
            finally:
                is_committing.value = False
        return result

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Engine, "read", read_and_commit)
        yield


def transfers(writer: Store, **settings: Any) -> Callable[[], None]:
    """Return a function that commits a debit and a credit, each with the number of the transfer as its amount."""
    topics = [writer.topic(name, partitions=1, key=str, value=dict, **settings) for name in ("debits", "credits")]
    numbers = count(1)

    def transfer() -> None:
        amount = next(numbers)
        with writer.transaction() as tx:
            for topic in topics:
                tx.send(topic, {"amount": amount}, key="a")

    transfer()
    return transfer


def pairs(writer: Store) -> Callable[[], None]:
    """Return a function that commits a new key to each partition of the topic "pairs"."""
    topic = writer.topic("pairs", partitions=2, key=str, value=int, key_index=True)
    numbers = count()
    candidates = [f"{number:04}" for number in range(400)]
    low_keys = (key for key in candidates if topic._encoder.partition_of(key.encode()) == 0)
    high_keys = (key for key in reversed(candidates) if topic._encoder.partition_of(key.encode()) == 1)

    def commit() -> None:
        number = next(numbers)
        with writer.transaction() as tx:
            tx.send(topic, number, key=next(low_keys))
            tx.send(topic, number, key=next(high_keys))

    for _ in range(40):
        commit()
    return commit


# One topic

COUNTS: dict[str, Callable[[Any], int]] = {
    "read": lambda topic: len(list(topic.read())),
    "batches": lambda topic: sum(map(len, topic.batches())),
    "reverse": lambda topic: len(list(topic.read(reverse=True))),
    "period": lambda topic: len(list(topic.read(start=timedelta(hours=1)))),
    "tail": lambda topic: len(list(topic.tail(1000))),
    "items": lambda topic: len(list(topic.items())),
    "keys": lambda topic: len(list(topic.keys())),
    "end_offsets": lambda topic: sum(topic.end_offsets().values()),
    "high_watermarks": lambda topic: sum(topic.end_offsets(isolation_level="read_uncommitted").values()),
}


@in_this_process
@pytest.mark.parametrize("read", COUNTS)
def test_a_read_of_a_topic_has_whole_commits(
    store: Store, writer: Store, read: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_list, "PAGE_ROWS", 1)
    commit = pairs(writer)
    topic = store.topic("pairs")

    # Each read meets only one commit, because the halves of several could add up to an even number.
    for skipped_count in range(8):
        numbers = count()
        with after_each_snapshot(lambda: next(numbers) == skipped_count and commit()):  # noqa: B023
            record_count = COUNTS[read](topic)

        assert record_count % 2 == 0


@on_kafkalite
def test_keys_are_those_at_the_call(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_list, "PAGE_ROWS", 1)
    table = store.topic("table", partitions=1, key=str, value=int | None, key_index=True)
    old_keys = [f"a{number:02}" for number in range(40)]
    table.append_many([1] * 40, keys=old_keys)
    table.append(None, key="deleted")

    keys = table.keys()
    first_key = next(keys)
    table.append_many([None, 2, 2], keys=["a39", "deleted", "new"])
    table.append_many([2] * 100, keys=["a38"] * 100)

    assert [first_key, *keys] == old_keys


@on_kafkalite
def test_keys_miss_none_that_compaction_has_replaced(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_list, "PAGE_ROWS", 1)
    table = store.topic("table", partitions=1, key=str, value=int, key_index=True, cleanup_policy="compact")
    old_keys = [f"a{number:02}" for number in range(40)]
    table.append_many([1] * 40, keys=old_keys)

    keys = table.keys()
    first_key = next(keys)
    table.append(2, key="a39")
    store.compact()

    assert [first_key, *keys] == old_keys


# Several topics


@in_this_process
def test_a_read_of_several_topics_has_whole_commits(store: Store, writer: Store) -> None:
    with after_each_snapshot(transfers(writer)):
        topics = [record.topic for record in store.read(["debits", "credits"])]

    assert topics.count("debits") == topics.count("credits")


@in_this_process
@blocking_only("the ends are found by the same code")
@pytest.mark.real_time
def test_a_group_ends_after_a_whole_commit(store: Store, writer: Store) -> None:
    transfer = transfers(writer)

    with store.consumer_group("g", ["debits", "credits"]) as group:
        with after_each_snapshot(transfer):
            records = group.records(until="end")
        topics = [record.topic for record in records]

    assert topics.count("debits") == topics.count("credits")


@on_kafkalite
def test_a_read_refuses_a_topic_that_was_replaced(store: Store) -> None:
    old = store.topic("events")
    store.delete_topic("events")
    new = store.topic("events")

    with pytest.raises(UnknownTopicError):
        store.read([new, old])


@only("served")
def test_a_client_asks_for_all_ends_in_one_request(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    from kafkalite.network.server.apis.admin import METHODS

    topics = [store.topic(name, partitions=3) for name in ("debits", "credits")]
    method = METHODS["Topics.read_bounds"]
    handler = Mock(wraps=method.handler)
    monkeypatch.setitem(METHODS, "Topics.read_bounds", method._replace(handler=handler))

    list(store.read(topics))

    assert handler.call_count == 1


# SQL

KINDS: dict[str, dict[str, Any]] = {
    "stream": {},
    "table": {"cleanup_policy": "compact"},
    "indexed table": {"cleanup_policy": "compact", "key_index": True},
}
QUERIES = [
    BALANCE,
    "SELECT max(d.amount) - max(c.amount) FROM debits d JOIN credits c USING (_key)",
    "SELECT (SELECT max(amount) FROM debits WHERE _key = 'a') - (SELECT max(amount) FROM credits WHERE _key = 'a')",
    "SELECT (SELECT max(amount) FROM debits WHERE _key = 'a') - (SELECT max(amount) FROM debits)",
]


@in_this_process
@pytest.mark.parametrize("kind", KINDS)
def test_a_query_has_whole_commits(store: Store, writer: Store, kind: str) -> None:
    pytest.importorskip("duckdb")
    transfer = transfers(writer, **KINDS[kind])

    for query in QUERIES:
        with after_each_snapshot(transfer):
            rows = list(store.sql(query))

        assert rows == [(0,)], query


@on_kafkalite
@pytest.mark.parametrize("kind", KINDS)
def test_a_query_has_the_records_at_its_call(store: Store, kind: str) -> None:
    pytest.importorskip("duckdb")
    topic = store.topic("t", partitions=1, key=str, value=dict | None, **KINDS[kind])
    topic.append_many([{"n": 1}] * 3, keys=["changed", "deleted", "same"])
    scan = store.sql("SELECT _key, n FROM t ORDER BY 1")
    lookups = [store.sql("SELECT n FROM t WHERE _key = ?", [key]) for key in ("changed", "deleted", "new")]

    topic.append_many([{"n": 2}, None, {"n": 2}], keys=["changed", "deleted", "new"])

    assert list(scan) == [("changed", 1), ("deleted", 1), ("same", 1)]
    assert [list(lookup) for lookup in lookups] == [[(1,)], [(1,)], []]


@on_kafkalite
@pytest.mark.parametrize("kind", ["table", "indexed table"])
def test_a_query_misses_no_key_that_compaction_has_replaced(store: Store, kind: str) -> None:
    pytest.importorskip("duckdb")
    topic = store.topic("t", partitions=1, key=str, value=dict, **KINDS[kind])
    topic.append_many([{"n": 1}] * 2, keys=["changed", "same"])
    scan = store.sql("SELECT _key FROM t ORDER BY 1")
    lookup = store.sql("SELECT count(*) FROM t WHERE _key = 'changed'")

    topic.append({"n": 2}, key="changed")
    store.compact()

    assert list(scan) == [("changed",), ("same",)]
    assert list(lookup) == [(1,)]


@on_kafkalite
@blocking_only("the sends of asyncio must be awaited")
def test_a_query_first_stores_the_sends_to_all_of_its_topics(store: Store) -> None:
    pytest.importorskip("duckdb")
    topics = [store.topic(name, value=dict) for name in ("debits", "credits")]

    with store.producer(linger_ms=60_000) as producer:
        for topic in topics:
            producer.send(topic, {"amount": 1})
        rows = list(store.sql("SELECT (SELECT count(*) FROM debits), (SELECT count(*) FROM credits)"))

    assert rows == [(1, 1)]
