"""Queries share databases, one after the other, and see nothing of each other."""

import gc
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import kafkalite
from kafkalite.errors import QueryError

pytest.importorskip("duckdb")

from kafkalite.sql import database, lease, query, table
from tests.unit.sql.query_kit import store

__all__ = ["store"]  # fixtures

CATALOG = "SELECT table_name FROM information_schema.tables"


@pytest.fixture(autouse=True)
def created(monkeypatch):
    """The databases that the test's queries create."""
    databases = []

    def connect():
        databases.append(database.connect())
        return databases[-1]

    lease._kept.clear()
    monkeypatch.setattr(lease, "connect", connect)
    yield databases
    lease._kept.clear()


def shop(open_store, owner):
    store = open_store(":memory:")
    store.topic("orders", value=kafkalite.JSON).append({"owner": owner})
    return store


def test_consecutive_queries_create_one_database(store, created):
    for _ in range(3):
        assert list(store.sql("SELECT sum(id) FROM orders, range(2)")) == [(9900,)]

    assert len(created) == 1


def test_a_query_sees_no_topic_of_an_earlier_one(store, open_store, created):
    store.topic("odd-Name.1").append(b"{}")
    list(store.sql('SELECT count(*) FROM orders, "odd-Name.1"'))
    other = open_store(":memory:")

    assert list(other.sql(CATALOG)) == []
    assert len(created) == 1
    with pytest.raises(QueryError, match="orders does not exist"):
        other.sql("FROM memory.main.orders")


def test_open_results_keep_their_own_topics(open_store):
    results = [shop(open_store, owner).sql("SELECT owner FROM orders") for owner in range(5)]

    assert list(open_store(":memory:").sql(CATALOG)) == []
    assert [list(result) for result in results] == [[(owner,)] for owner in range(5)]
    assert results[0].arrow().to_pylist() == [{"owner": 0}]


@pytest.mark.real_time
def test_threads_see_their_own_stores(open_store):
    def owners(store):
        return {row.owner for _ in range(5) for row in store.sql("SELECT owner FROM orders")}

    stores = [shop(open_store, owner) for owner in range(4)]
    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(owners, stores)) == [{0}, {1}, {2}, {3}]


@pytest.mark.parametrize(
    ("change", "probe"),
    [
        ("EXPLAIN ANALYZE CREATE TABLE secret AS SELECT 1", CATALOG),
        ("EXPLAIN ANALYZE CREATE MACRO secret() AS 1", "SELECT proname FROM pg_proc WHERE proname = 'secret'"),
        ("EXPLAIN ANALYZE SET VARIABLE secret = 1", "SELECT 1 WHERE getvariable('secret') = 1"),
    ],
)
def test_a_change_to_the_database_ends_with_its_query(store, change, probe):
    store.sql(change)  # Preparing it has executed it.

    assert list(store.sql(probe)) == []


@pytest.mark.parametrize("text", ["FROM checkpoint()", "SELECT (SELECT count(*) FROM query('FROM checkpoint()'))"])
def test_a_table_function_that_may_change_the_database_gets_its_own(store, created, text):
    list(store.sql(text))

    assert len(created) == 2
    assert [loan.database for loan in lease._kept] == created[:1]


def test_a_random_seed_ends_with_its_query(store):
    numbers = set()
    for _ in range(2):
        list(store.sql("SELECT setseed(0.5)"))
        numbers.update(store.sql("SELECT random()"))

    assert len(numbers) == 2


def test_a_database_is_reused_after_an_abandoned_result_and_after_an_error(store, created):
    next(store.sql("SELECT id FROM orders, range(1000000000)"))
    with suppress(QueryError):
        list(store.sql("SELECT error('failed') FROM orders"))
    gc.collect()

    assert list(store.sql("SELECT count(*) FROM orders")) == [(100,)]
    assert len(created) == 1


def test_an_unusable_database_is_replaced(store, created):
    list(store.sql("SELECT 1"))
    created[0].close()

    assert list(store.sql("SELECT count(*) FROM orders")) == [(100,)]


def test_an_idle_database_keeps_no_table(store, monkeypatch):
    tables = weakref.WeakSet()

    def new_table(*arguments, **options):
        topic_table = table.TopicTable(*arguments, **options)
        tables.add(topic_table)
        return topic_table

    monkeypatch.setattr(query, "TopicTable", new_table)
    result = store.sql("SELECT sum(id) FROM orders")
    list(result)
    assert tables

    del result
    gc.collect()

    assert not tables


def test_only_a_few_databases_outlive_their_queries(store):
    results = [store.sql("SELECT 1") for _ in range(lease.MAX_KEPT_DATABASES + 2)]
    results.clear()

    assert len(lease._kept) == lease.MAX_KEPT_DATABASES


def test_the_database_of_a_long_query_is_not_kept(store, manual_clock, monkeypatch):
    scanner = table.TopicTable.scanner

    def slow_scanner(*arguments):
        manual_clock.jump(2 * lease.MAX_REUSABLE_SECONDS)
        return scanner(*arguments)

    monkeypatch.setattr(table.TopicTable, "scanner", slow_scanner)

    assert list(store.sql("SELECT sum(id) FROM orders")) == [(4950,)]
    assert not lease._kept


def test_a_topic_that_changes_gets_new_types(store):
    assert list(store.sql("SELECT typeof(max(id)) FROM orders")) == [("BIGINT",)]

    store.topic("orders", value=kafkalite.JSON).append({"id": 0.5})

    assert list(store.sql("SELECT typeof(max(id)) FROM orders")) == [("DOUBLE",)]
