"""Queries with EMIT CHANGES."""

import datetime as dt
import pickle
from collections.abc import Callable
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import QueryError, UnknownTopicError, UnsupportedError
from tests.unit.local.read.waiting import on_wait
from tests.unit.sql.changes_kit import shop, take

__all__ = ["shop"]  # fixtures

pytestmark = pytest.mark.store("memory")

pytest.importorskip("duckdb")

Open = Callable[..., kafkalite.Store]


def test_each_match_comes_as_it_arrives(store: kafkalite.Store) -> None:
    orders = store.topic("orders", value=kafkalite.JSON)
    orders.append_many([{"amount": 5}, {"amount": 2000}])
    changes = store.sql("SELECT amount, _offset FROM orders WHERE amount > 1000 EMIT CHANGES;")
    assert changes.columns == ("amount", "_offset")
    assert next(changes) == (2000, 1)
    with on_wait(lambda: orders.append_many([{"amount": 1}, {"amount": 3000}, {"amount": 4000}])):
        assert take(changes, 2) == [(3000, 3), (4000, 4)]


def test_a_topic_may_be_empty_at_first(store: kafkalite.Store) -> None:
    orders = store.topic("orders", value=kafkalite.JSON)
    changes = store.sql("SELECT amount FROM orders EMIT CHANGES LIMIT 2")
    with on_wait(lambda: orders.append_many([{"amount": 1}, {"amount": 2}, {"amount": 3}])):
        assert list(changes) == [(1,), (2,)]


def test_now_is_when_the_query_begins(store: kafkalite.Store) -> None:
    orders = store.topic("orders", value=kafkalite.JSON)
    orders.append({"n": 1})
    changes = store.sql("SELECT n FROM orders WHERE _timestamp > now() AND n <> $n EMIT CHANGES", {"n": 3})
    later = int(dt.datetime.now(dt.UTC).timestamp() * 1000) + 5
    orders.append_many([{"n": 2}, {"n": 3}, {"n": 4}], timestamps_ms=[later] * 3)
    assert take(changes, 2) == [(2,), (4,)]


def test_groups_are_updated(store: kafkalite.Store) -> None:
    orders = store.topic("orders", value=kafkalite.JSON)
    orders.append_many([{"item": "tea", "n": 4}, {"item": "pot", "n": 1}, {"item": "tea", "n": None}])
    text = """
        SELECT item, count(*) AS c, sum(n) AS s, min(n) AS low, max(n) + 1 AS high, avg(n) AS mean
        FROM orders GROUP BY item HAVING count(*) > 1 EMIT CHANGES
    """
    changes = store.sql(text)
    assert next(changes) == ("tea", 3 - 1, 4, 4, 5, 4.0)
    orders.append_many([{"item": "tea", "n": 2}, {"item": None, "n": 1}])
    assert next(changes) == ("tea", 3, 6, 2, 5, 3.0)
    orders.append_many([{"item": None, "n": 7}])
    assert next(changes) == (None, 2, 8, 1, 8, 4.0)


def test_windows(store: kafkalite.Store) -> None:
    orders = store.topic("groups", value=kafkalite.JSON)
    orders.append_many([{"n": 1}, {"n": 2}, {"n": 3}], timestamps_ms=[0, 59_000, 61_000])
    text = (
        "SELECT time_bucket(INTERVAL 1 MINUTE, _timestamp) AS minute, sum(n) FROM groups GROUP BY minute EMIT CHANGES"
    )
    changes = store.sql(text)
    first = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)
    assert sorted(take(changes, 2)) == [(first, 3), (first + dt.timedelta(minutes=1), 3)]
    orders.append({"n": 4}, timestamp_ms=30_000)
    assert next(changes) == (first, 7)


def test_names_may_have_the_topic_in_front(store: kafkalite.Store) -> None:
    store.topic("orders", value=kafkalite.JSON).append({"n": 3})
    assert next(store.sql("SELECT n, sum(orders.n) FROM orders GROUP BY orders.n EMIT CHANGES")) == (3, 3)
    assert next(store.sql("SELECT o.n, sum(n) FROM orders o WHERE o.n > 1 GROUP BY n EMIT CHANGES")) == (3, 3)


def test_records_are_joined_with_the_state_of_now(store: kafkalite.Store, shop: Any) -> None:
    orders, customers = shop
    inner = store.sql("SELECT n, city FROM orders JOIN customers ON orders._key = customers._key EMIT CHANGES")
    left = store.sql("SELECT o.n, c.city FROM Orders o LEFT JOIN customers c ON o._key = c._key EMIT CHANGES")
    assert take(inner, 2) == [(1, "Oslo"), (2, "Rome")]
    assert take(left, 3) == [(1, "Oslo"), (2, "Rome"), (3, None)]
    customers.append({"city": "Bergen"}, key=b"alice")
    customers.append_many([{"city": "Paris"}, None], keys=[b"bob", b"bob"])
    orders.append_many([{"n": 4}, {"n": 5}, {"n": 6}], keys=[b"bob", b"alice", b"carol"])
    assert next(inner) == (5, "Bergen")
    assert take(left, 3) == [(4, None), (5, "Bergen"), (6, None)]


def test_joined_records_have_groups(store: kafkalite.Store, shop: Any) -> None:
    orders, customers = shop
    changes = store.sql("""
        SELECT city, count(*) AS many, sum(o.n) AS total, o._partition
        FROM orders o JOIN customers c ON o._key = c._key WHERE o.n <> $n
        GROUP BY c.city, o._partition HAVING sum(n) > 1 EMIT CHANGES
    """, {"n": 7})  # fmt: skip
    assert next(changes) == ("Rome", 1, 2, 0)
    customers.append({"city": "Rome"}, key=b"alice")
    orders.append_many([{"n": 7}, {"n": 8}], keys=[b"alice", b"alice"])
    assert next(changes) == ("Rome", 2, 10, 0)


def test_a_joined_topic_may_be_empty_at_first(store: kafkalite.Store, shop: Any) -> None:
    prices = store.topic("prices", value=kafkalite.JSON, cleanup_policy="compact")
    changes = store.sql("""
        SELECT n, city, price FROM orders JOIN customers USING (_key) LEFT JOIN prices ON n = prices._key::INT
        EMIT CHANGES
    """)
    assert take(changes, 2) == [(1, "Oslo", None), (2, "Rome", None)]
    prices.append({"price": 30}, key=b"2")
    shop[0].append({"n": 2}, key=b"bob")
    assert next(changes) == (2, "Rome", 30)


def test_a_joined_table_widens(store: kafkalite.Store, shop: Any) -> None:
    orders, customers = shop
    customers.append({"city": "Oslo", "rate": None}, key=b"alice")
    changes = store.sql("SELECT n * rate FROM orders JOIN customers USING (_key) EMIT CHANGES")
    assert take(changes, 2) == [(None,), (None,)]
    for rate in (2, 0.5):
        customers.append({"rate": rate}, key=b"bob")
        orders.append({"n": 3}, key=b"bob")
        assert next(changes) == (3 * rate,)


def test_a_row_that_leaves_the_result_is_retracted_once(store: kafkalite.Store, shop: Any) -> None:
    _, customers = shop
    changes = store.sql("SELECT _key AS name, city FROM customers WHERE city = 'Oslo' EMIT CHANGES")
    assert changes.may_retract
    row = next(changes)
    assert row == ("alice", "Oslo")
    assert row.key == b"alice"
    assert row.deleted is False
    customers.append_many([{"city": "Bergen"}, None], keys=[b"alice", b"bob"])  # bob was never in the result
    row = pickle.loads(pickle.dumps(next(changes)))
    assert row == ("alice", None)
    assert row.key == b"alice"
    assert row.deleted is True
    customers.append_many([None, {"city": "Oslo"}], keys=[b"alice", b"carol"])
    assert next(changes) == ("carol", "Oslo")


def test_a_deleted_row_leaves_no_rounding_error(store: kafkalite.Store) -> None:
    table = store.topic("t", value=kafkalite.optional(kafkalite.JSON), cleanup_policy="compact")
    table.append_many([{"x": 1e300}, {"x": 0.1}], keys=[b"large", b"small"])
    changes = store.sql("SELECT sum(x), avg(x), count(*) FROM t EMIT CHANGES")
    assert next(changes) == (1e300, 5e299, 2)
    table.append(None, key=b"large")
    assert next(changes) == (0.1, 0.1, 1)
    table.append(None, key=b"small")
    assert next(changes) == (None, None, 0)


def test_a_new_field_adds_a_column_to_a_star(store: kafkalite.Store) -> None:
    orders = store.topic("orders", value=kafkalite.JSON)
    changes = store.sql("SELECT * FROM orders EMIT CHANGES")
    assert changes.columns == ()
    for value in ({"n": 1}, {"n": "many", "note": "late"}):
        orders.append(value)
        assert dict(next(changes)).items() >= value.items()


def test_the_rows_before_a_failing_record_come_first(store: kafkalite.Store) -> None:
    store.topic("orders", value=kafkalite.JSON).append_many([{"n": n} for n in ("1", "2", "x", "4")])
    changes = store.sql("SELECT n::INT FROM orders EMIT CHANGES")
    assert take(changes, 2) == [(1,), (2,)]
    with pytest.raises(QueryError, match="topic 'orders', partition 0, offset 2: Conversion Error"):
        next(changes)


def test_records_that_the_condition_excludes_are_not_read(store: kafkalite.Store) -> None:
    orders = store.topic("orders", value=kafkalite.JSON)
    orders.append_many([{"n": n} for n in range(9)])
    progress = next(store.sql("INSERT INTO last SELECT n FROM orders WHERE _offset >= 7 EMIT CHANGES"))
    assert progress["lag"] == 2


def test_columns_have_the_names_of_other_queries(store: kafkalite.Store) -> None:
    store.topic("order-events", value=kafkalite.JSON).append({"n": 3, "item": "tea"}, headers={"a": b"b"})
    for text in (
        """SELECT N, n + 1, upper(item), _timestamp, _headers['a'], o.item FROM "order-events" o""",
        """SELECT upper(Item), N, count(*), sum(n) + 1 FROM "order-events" GROUP BY n, item""",
    ):
        row = next(store.sql(f"{text} EMIT CHANGES"))
        expected = next(store.sql(text))
        assert row.columns == expected.columns
        assert tuple(row) == tuple(expected)


def test_an_aggregate_of_everything(store: kafkalite.Store) -> None:
    orders = store.topic("orders", value=kafkalite.JSON)
    orders.append_many([{"n": 1}, {"n": 2}])
    assert next(store.sql("SELECT count(*) FROM orders GROUP BY 'all' EMIT CHANGES")) == (2,)
    changes = store.sql("SELECT count(*) FILTER (n > ?) AS many, max(n) FROM orders EMIT CHANGES", [1])
    assert next(changes) == (1, 2)
    orders.append({"n": 5})
    assert next(changes) == (2, 5)


@pytest.mark.parametrize(
    ("text", "part"),
    [
        ("SELECT n FROM orders ORDER BY n", "ORDER BY"),
        ("SELECT DISTINCT n FROM orders", "DISTINCT"),
        ("SELECT n FROM orders LIMIT 3", "LIMIT"),
        ("SELECT a.n FROM orders a ASOF JOIN orders b ON a.n >= b.n", "examples/stream_processing"),
        ("SELECT a.n FROM orders a JOIN orders b ON a.n = b.n", "examples/stream_processing"),
        (
            "SELECT a.n FROM orders a JOIN stock b ON a.n = b.n JOIN orders c ON a.n = c.n",
            "stream-stream join (JOIN orders",
        ),
        ("SELECT a.n FROM orders a FULL JOIN stock b ON a.n = b.n", "FULL JOIN stock b"),
        ("SELECT a.n FROM orders a, stock b", ", stock b"),
        ("SELECT a.n FROM orders a JOIN (SELECT 1 AS n) b ON a.n = b.n", "(SELECT 1 AS n)"),
        ("SELECT n FROM (SELECT 1 AS n)", "(SELECT 1 AS n)"),
        ("WITH x AS (SELECT 1) SELECT n FROM orders", "WITH"),
        ("SELECT n FROM orders UNION SELECT 1", "UNION"),
        ("SELECT n, row_number() OVER () FROM orders", "row_number() OVER ()"),
        ("SELECT n FROM orders WHERE n IN (SELECT 1)", "SELECT 1"),
        ("SELECT n, median(n + 1) FROM orders GROUP BY n", "median(n + 1)"),
        ("SELECT count(DISTINCT n) FROM orders", "count(DISTINCT n)"),
        ("SELECT max(n, 2) FROM orders", "max(n, 2)"),
        ("SELECT n FROM orders GROUP BY ROLLUP (n)", "GROUP BY"),
        ("SELECT * FROM orders GROUP BY ALL", "SELECT *"),
        ("SELECT a.n FROM stock a JOIN stock b ON a.n = b.n", "two tables"),
        ("SELECT a.n FROM orders a JOIN orders b WITHIN 1 HOUR ON a.n = b.n", "kafkalite.streams"),
        ("SELECT max(n) FROM stock", "max(n)"),
        ("SELECT unnest([n, n]) FROM stock", "unnest"),
        ("SELECT count(*) FROM stock WINDOW TUMBLING (SIZE 1 HOUR, GRACE PERIOD 1 DAY)", "time_bucket"),
        ("SELECT count(*) FROM orders WINDOW SESSION (1 HOUR)", "examples/stream_processing"),
        ("SELECT n FROM orders WINDOW TUMBLING (SIZE 1 HOUR, GRACE PERIOD 1 DAY)", "without an aggregate"),
        ("SELECT n FROM orders WHERE random() < 0.5", "random()"),
        ("SELECT n FROM orders WHERE _timestamp > ago(INTERVAL 1 HOUR)", "now()"),
        ("SELECT geomean(n) FROM orders", "geomean(n)"),
        ("SELECT latest_by_offset(n) FROM stock", "latest_by_offset(n)"),
        ("SELECT n FROM orders TABLESAMPLE 10%", "orders"),
        ("SELECT n FROM orders PARTITION BY n", "AS _key"),
        ("INSERT INTO x (n) SELECT n FROM orders", "list of columns"),
    ],
)
def test_what_is_not_supported_is_named(store: kafkalite.Store, text: str, part: str) -> None:
    store.topic("orders", value=kafkalite.JSON).append({"n": 1})
    store.topic("stock", value=kafkalite.JSON, cleanup_policy="compact").append({"n": 1}, key=b"a")
    with pytest.raises(UnsupportedError) as raised:
        store.sql(f"{text} EMIT CHANGES")
    assert part in str(raised.value)


def test_an_invalid_query_fails_immediately(store: kafkalite.Store) -> None:
    store.topic("orders", value=kafkalite.JSON).append({"n": 1})
    for text, error in [
        ("SELECT n FRM orders", QueryError),
        ("SELECT m FROM orders", QueryError),
        ("SELECT n, count(*) FROM orders", QueryError),
        ("SELECT n FROM orders WHERE n = ?", QueryError),
        ("SELECT n FROM ordrs", UnknownTopicError),
        ("", QueryError),
        ("SELECT '\ud800'", QueryError),
    ]:
        with pytest.raises(error):
            store.sql(f"{text} EMIT CHANGES")
    with pytest.raises(UnsupportedError, match="iterate"):
        store.sql("SELECT n FROM orders EMIT CHANGES").arrow()


def test_a_field_may_be_null_at_first(store: kafkalite.Store) -> None:
    orders = store.topic("orders", value=kafkalite.JSON)
    orders.append({"coupon": None, "n": None})
    coupons = store.sql("SELECT coupon FROM orders WHERE coupon = 'X' EMIT CHANGES")
    largest = store.sql("SELECT max(n) FROM orders EMIT CHANGES")
    assert next(largest) == (None,)
    orders.append_many([{"coupon": "Y", "n": 9}, {"coupon": "X", "n": 10}])
    assert next(coupons) == ("X",)
    assert next(largest) == (10,)
