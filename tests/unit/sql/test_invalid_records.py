"""A malformed or mistyped record fails every kind of query, unless that names `_error`."""

from collections.abc import Callable

import pytest

import kafkalite
from kafkalite.errors import QueryError

pytest.importorskip("duckdb")

from tests.unit.sql.kit import latest
from tests.unit.sql.persistent_kit import TOTALS, add, run, values

pytestmark = pytest.mark.store("memory")

JOIN = "SELECT cents, city FROM payments JOIN shops ON payments._key = shops._key"


@pytest.fixture
def payments(store: kafkalite.Store) -> None:
    store.topic("payments").append_many([b'{"cents": 100}', b'{"cents": 5000', b'{"cents": 20}'])


@pytest.mark.usefixtures("payments")
@pytest.mark.parametrize("read", [list, next, kafkalite.QueryResult.arrow])
def test_a_sum_fails(store: kafkalite.Store, read: Callable[..., object]) -> None:
    with pytest.raises(QueryError, match=r"topic 'payments', partition 0, offset 1: .*WHERE _error IS NULL"):
        read(store.sql("SELECT sum(cents) FROM payments"))


@pytest.mark.usefixtures("payments")
@pytest.mark.parametrize("emit", ["", "EMIT CHANGES LIMIT 3"])
@pytest.mark.parametrize(
    "query",
    [
        "SELECT cents FROM payments WHERE cents > 1000",
        "SELECT * FROM payments WHERE cents > 1000",
        "SELECT * EXCLUDE (_error) FROM payments",
    ],
)
def test_a_query_that_does_not_ask_for_the_error_fails(store: kafkalite.Store, query: str, emit: str) -> None:
    with pytest.raises(QueryError, match="offset 1"):
        list(store.sql(f"{query} {emit}"))


@pytest.mark.usefixtures("payments")
@pytest.mark.parametrize("emit", ["", "EMIT CHANGES LIMIT 2"])
def test_a_query_can_skip_invalid_records(store: kafkalite.Store, emit: str) -> None:
    assert list(store.sql(f"SELECT cents FROM payments WHERE _error IS NULL {emit}")) == [(100,), (20,)]


@pytest.mark.usefixtures("payments")
def test_a_query_that_uses_no_field_counts_every_record(store: kafkalite.Store) -> None:
    assert list(store.sql("SELECT count(*) FROM payments")) == [(3,)]


def test_a_persistent_query_stops_at_a_mistyped_record_until_it_has_a_policy(store: kafkalite.Store) -> None:
    add(store, 100)
    store.sql(f"CREATE {TOTALS}")
    add(store, "5,000", 20)

    with pytest.raises(QueryError, match=r"offset 1: 'amount' is \"5,000\""):
        run(store)
    assert latest(store, "totals")[b"tea"]["total"] == 100

    store.sql("CREATE OR REPLACE " + TOTALS.replace(" AS ", " WITH (on_error = 'dead_letter') AS ", 1))

    assert run(store)["totals"]["failed"] == 1
    assert latest(store, "totals")[b"tea"]["total"] == 120
    assert values(store, "totals.dlq") == [{"item": "tea", "amount": "5,000"}]


def test_a_join_fails_while_a_current_row_of_its_table_is_invalid(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kafkalite.formats.tables.chunk.CHUNK_RECORDS", 1)
    store.topic("payments").append(b'{"cents": 100}', key=b"a")
    shops = store.topic("shops", cleanup_policy="compact")
    shops.append_many([b'{"city": "Oslo"}', b"{broken"], keys=[b"b", b"a"])

    with pytest.raises(QueryError, match=r"joined.* 'shops', partition 0, offset 1"):
        next(store.sql(f"{JOIN} WHERE payments._error IS NULL EMIT CHANGES"))
    assert next(store.sql(f"{JOIN} WHERE shops._error IS NOT NULL EMIT CHANGES")) == (100, None)

    shops.append(b'{"city": "Rome"}', key=b"a")

    assert next(store.sql(f"{JOIN} EMIT CHANGES")) == (100, "Rome")


def test_a_persistent_query_does_not_store_infinity_as_null(store: kafkalite.Store) -> None:
    store.topic("stock", value=kafkalite.JSON).append_many([{"count": 2}, {"count": 0}])
    store.sql("CREATE STREAM shares AS SELECT 1 / count AS share FROM stock EMIT CHANGES")

    with pytest.raises(QueryError, match=r"offset 1: .*infinity"):
        run(store)

    assert values(store, "shares") == [{"share": 0.5}]
