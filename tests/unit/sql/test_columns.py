"""The columns of a topic. Type inference must never change a result."""

import datetime as dt
import enum
import json
import random
import re
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Literal

import pytest

import kafkalite
from kafkalite.errors import QueryError

pytest.importorskip("duckdb")

import duckdb

from kafkalite.formats.tables import declared
from kafkalite.formats.tables.chunk import Chunk, from_batches
from kafkalite.formats.tables.layout import Layout
from kafkalite.sql.columns import declared_types, type_name
from kafkalite.sql.topics import SourceTopic

SEEDS = 22
PADDING = 6
"""The number of ordinary records that keep another one out of the sample."""


@pytest.fixture
def store(open_store: Callable[..., kafkalite.Store], monkeypatch: pytest.MonkeyPatch) -> kafkalite.Store:
    """A store whose queries have small samples, chunks and fetches."""
    monkeypatch.setattr("kafkalite.formats.tables.layout.SAMPLE_RECORDS", 2)
    monkeypatch.setattr("kafkalite.formats.tables.chunk.CHUNK_RECORDS", 4)
    monkeypatch.setattr("kafkalite.sql.query.FETCH_ROWS", 3)
    return open_store(":memory:")


def fill(store: kafkalite.Store, values: list[Any], name: str = "t") -> None:
    for value in values:
        store.topic(name).append(value if isinstance(value, bytes | None) else json.dumps(value).encode())


def hide(store: kafkalite.Store, usual: Any, *odd: Any) -> None:
    """Write odd records where the sample does not see them. The first has the offset `PADDING`."""
    fill(store, [usual] * PADDING + list(odd) + [usual] * PADDING)


def declare(store: kafkalite.Store, columns: str, *, fixed: bool = True, topic_id: str | None = None) -> None:
    value = {"topic_id": topic_id or store.topic("t").topic_id, "types": declared_types(columns), "fixed": fixed}
    store.topic(declared.TOPIC, value=kafkalite.JSON, cleanup_policy="compact").append(value, key=b"columns:t")


def last_chunk(store: kafkalite.Store, *values: Any) -> Chunk:
    start = store.topic("t").end_offsets()
    fill(store, list(values))
    (chunk,) = from_batches(store.topic("t").batches(start=start))
    return chunk


# The usual value of x, the odd ones, and the type that holds them all. `...` is a missing field.
DATA: list[tuple[Any, list[Any], str]] = [
    (1, [2.5], "DOUBLE"),
    (1, [2**70 + 1, -(2**63) - 1], "HUGEINT"),
    (1, [2**53 + 1], "BIGINT"),
    (1, [2**53 + 1, 0.5], "VARCHAR"),
    (1, [10**40], "VARCHAR"),
    (1, ["refund", {"id": 1.5}], "VARCHAR"),
    ("a", [True, 1e21], "VARCHAR"),
    (None, [2], "BIGINT"),
    (None, ["refund"], "VARCHAR"),
    (None, [{"id": 7}, [1]], "JSON"),
    (..., [2, 2.5], "DOUBLE"),
]
QUERIES = [
    "SELECT n, x FROM t",
    "SELECT * EXCLUDE (_key, _partition, _offset, _timestamp, _headers, _error) FROM t",
    "SELECT x FROM t WHERE n < 2",
    "SELECT x FROM t ORDER BY n DESC LIMIT 2",
    "SELECT x, count(*) FROM t GROUP BY x",
    "SELECT DISTINCT typeof(x) FROM t",
    "SELECT a.x FROM t a JOIN t b ON a.n = b.n + 1 WHERE b.n = 0",
    "SELECT x FROM t WHERE n IN (SELECT 1)",
]
NUMBER_QUERIES = [
    "SELECT sum(x), max(x + 1) FROM t",
    "SELECT n FROM t WHERE x = 2.5 LIMIT 3",
    "SELECT n FROM t WHERE x > 2 AND x < 3",
    "SELECT n FROM t WHERE x = 2.5 OR _offset < 1",
]
OTHER_QUERIES = {
    "VARCHAR": ["SELECT n FROM t WHERE x LIKE 'ref%'", "SELECT n FROM t WHERE x = 'refund'"],
    "JSON": ["SELECT x->>'id' FROM t WHERE x IS NOT NULL"],
}


@pytest.mark.parametrize("seed", range(SEEDS))
def test_a_result_does_not_depend_on_where_odd_records_are(store: kafkalite.Store, seed: int) -> None:
    """The reference is DuckDB, over a table that it builds from the same JSON with the right type."""
    rng = random.Random(seed)
    usual, odd, sql_type = DATA[seed % len(DATA)]
    parts = [usual] * 20
    for value in odd:
        parts.insert(rng.randrange(len(parts) + 1), value)
    values = [{"n": number} if part is ... else {"n": number, "x": part} for number, part in enumerate(parts)]
    fill(store, values)
    with duckdb.connect(config={"threads": 1}) as reference:
        reference.execute(
            f"CREATE TABLE t AS SELECT (v->>'n')::BIGINT AS n, (v->>'x')::{sql_type} AS x, n AS _offset, "
            "0 AS _key, 0 AS _partition, 0 AS _timestamp, 0 AS _headers, 0 AS _error FROM unnest(?) AS _(v)",
            [list(map(json.dumps, values))],
        )
        for query in (rng.choice(QUERIES), rng.choice(OTHER_QUERIES.get(sql_type, NUMBER_QUERIES))):
            expected = sorted(map(repr, reference.execute(query).fetchall()))
            assert sorted(repr(tuple(row)) for row in store.sql(query)) == expected, (query, values)


def test_types_are_final_before_the_first_row(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """The topic is larger than what DuckDB reads ahead."""
    monkeypatch.undo()
    usual = [json.dumps({"x": 1, "text": "a" * 200}).encode()]
    for values in (usual * 60_000, [b'{"x": 2.5, "late": 1}'], usual * 600):
        for start in range(0, len(values), 2000):
            store.topic("t").append_many(values[start : start + 2000])
    assert repr(next(store.sql("SELECT x, text FROM t"))["x"]) == "1.0"
    assert "late" not in store.sql("SELECT * FROM t LIMIT 10").columns  # it did not read the whole topic


def test_a_star_has_every_field_of_its_rows(store: kafkalite.Store) -> None:
    hide(store, {"a": 1, "never": None}, *({f"late{number}": number} for number in range(5)))
    names = ["a", "never", *(f"late{number}" for number in range(5))]
    assert list(store.sql("SELECT * FROM t LIMIT 12").columns[:7]) == names
    assert store.sql("FROM t").arrow().column_names[:7] == names
    assert [row[:2] for row in store.sql("DESCRIBE t")][1:3] == [("never", "JSON"), ("late0", "BIGINT")]
    assert list(store.sql("SELECT a AS late1 FROM t WHERE late1 = 1")) == [(None,)]


def test_a_column_that_is_always_null_fits_any_expression(store: kafkalite.Store) -> None:
    fill(store, [{"x": None}])
    assert list(store.sql("SELECT x + 1, x LIKE 'x', x = 'X', x->>'id', sum(x) OVER () FROM t")) == [(None,) * 5]


def test_mixed_values_are_the_text_that_duckdb_extracts(store: kafkalite.Store) -> None:
    parts = [
        '"a"',
        "1.50",
        "1e3",
        "1e20",
        "1e21",
        "1e-6",
        "1.25e-7",
        "-0.0",
        "1e999",
        "true",
        '{"a": [1.0, "\\u00e9"]}',
    ]
    fill(store, [b'{"x": %s}' % part.encode() for part in parts])
    rows = list(store.sql("SELECT x, _value->>'x' FROM t"))
    assert [row[0] for row in rows] == [row[1] for row in rows]


@pytest.mark.parametrize(
    "query",
    [
        "SELECT max(x) FROM t",
        "SELECT arg_min(n, x) FROM t",
        "SELECT * FROM t ORDER BY x",
        "SELECT n, x FROM t ORDER BY 2",
        "SELECT x FROM t UNION SELECT 'a' ORDER BY ALL",
        "SELECT n FROM t WHERE x > '5'",
        "SELECT n FROM t WHERE x = ?",
        "SELECT n FROM t WHERE x IN (n, 5)",
        "SELECT rank() OVER (ORDER BY t.x) FROM t",
        "WITH c(y) AS (SELECT coalesce(x, '0') FROM t) SELECT min(z) FROM (SELECT y AS z FROM c)",
    ],
)
def test_a_mixed_column_is_not_treated_as_numbers(store: kafkalite.Store, query: str) -> None:
    hide(store, {"n": 1, "x": 9}, {"x": "n/a"})
    with pytest.raises(QueryError, match=r"""'t' .* partition 0, offset 6 has "n/a".*TRY_CAST"""):
        list(store.sql(query, [9] * query.count("?")))


def test_a_cast_makes_a_mixed_column_usable(store: kafkalite.Store) -> None:
    hide(store, {"x": 9}, {"x": "n/a"}, {"x": 10})
    assert list(store.sql("SELECT TRY_CAST(x AS INT) AS x FROM t ORDER BY x DESC LIMIT 1")) == [(10,)]
    for query in ("SELECT sum(x) FROM t", "SELECT x::INT FROM t"):
        with pytest.raises(QueryError, match='offset 6 has "n/a"'):
            list(store.sql(query))


def test_replaced_records_of_a_compacted_topic_do_not_count(store: kafkalite.Store) -> None:
    store.topic("t", value=kafkalite.JSON, cleanup_policy="compact").append_many(
        [{"x": "a"}, {"x": 1}], keys=[b"k"] * 2
    )
    assert list(store.sql("SELECT max(x) FROM t")) == [(1,)]


@pytest.mark.parametrize(("name", "field"), [("t", "T"), ("_key", "_key")])
def test_an_ambiguous_name_is_an_error(store: kafkalite.Store, name: str, field: str) -> None:
    hide(store, {"t": 1}, {field: 2})
    with pytest.raises(QueryError, match=f"ambiguous.*_value->>'{field}'"):
        list(store.sql(f"SELECT {name}, t FROM t AS s"))
    assert 2 in next(store.sql("SELECT * FROM t WHERE _offset = 6"))[:2]


def test_odd_names_can_be_read(store: kafkalite.Store) -> None:
    names = ['a"b', "a.b", ".c", "a b", "it's", "\\", "\n", "😀", "É", "é"]
    hide(store, {"n": 0}, {name: number for number, name in enumerate(["", "\0", *names])})
    quoted = ['"' + name.replace('"', '""') + '"' for name in names]
    condition = " AND ".join(f"{name} > 1" for name in quoted)
    assert list(store.sql(f"SELECT {', '.join(quoted)} FROM t WHERE {condition}")) == [tuple(range(2, 12))]
    assert next(store.sql("SELECT * FROM t WHERE n IS NULL"))[1:13] == tuple(range(12))


def test_too_many_fields_must_be_named(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kafkalite.formats.tables.layout.MAX_FIELDS", 2)
    hide(store, {"a": 1, "b": 2}, {"c": 3})
    result = store.sql("SELECT sum(c) FROM t")
    assert list(result) == [(3,)]
    assert result.warnings == []
    with pytest.raises(QueryError, match="such as 'c'"):
        list(store.sql("SELECT * FROM t"))


def test_only_the_fields_that_a_query_uses_must_be_valid(store: kafkalite.Store) -> None:
    hide(store, {"x": 1}, None, b"{broken", b'{"x": "\xff"}', b'{"x": 1, "other": "\xff"}')

    with pytest.raises(QueryError, match="topic 't', partition 0, offset 7"):
        list(store.sql("SELECT sum(x) FROM t"))
    with pytest.raises(QueryError, match="topic 't', partition 0, offset 8"):
        list(store.sql("SELECT sum(x) FROM t WHERE _offset > 7"))
    assert list(store.sql("SELECT sum(x) FROM t WHERE _offset = 9")) == [(1,)]
    assert list(store.sql("SELECT sum(x), count(_error) FROM t WHERE _offset IN (6, 7, 8)")) == [(None, 2)]


def test_binary_keys_stay_distinct(store: kafkalite.Store) -> None:
    keys = [b"\xff", b"\\xff", (2**24).to_bytes(8, "big")]
    store.topic("t").append_many([b"\xfe"] * 3, keys=keys)
    assert list(store.sql("SELECT count(DISTINCT _key), list(_key_bytes), max(_value_bytes) FROM t")) == [
        (3, keys, b"\xfe")
    ]


def test_declared_columns_never_widen(store: kafkalite.Store) -> None:
    first = (
        b'{"orderId": 1, "price": 10.5, "at": "2026-03-01T12:00:00Z", "tags": ["a"], "to": {"City": "Oslo"}, "t": 1}'
    )
    fill(store, [first, b'{"ORDERID": 2.5, "price": 0.125, "T": 3, "extra": 1}'])
    declare(
        store,
        'orderid BIGINT, price DECIMAL(9,2), at TIMESTAMP, tags ARRAY<STRING>, "to" STRUCT<city TEXT>, "T" STRING',
    )
    rows = list(store.sql("SELECT *, _error AS reason FROM t"))
    assert [row[:7] for row in rows] == [
        (1, Decimal("10.50"), dt.datetime(2026, 3, 1, 12), ["a"], {"city": "Oslo"}, None, None),  # noqa: DTZ001
        (None, None, None, None, None, "3", None),
    ]
    assert rows[0]["_error"] is None
    assert re.fullmatch(r"'orderid'.* 2\.5\b.*BIGINT", rows[1]["_error"])
    assert store.topic("t").to_arrow(keep_invalid=True).read_all()["price"].to_pylist() == [Decimal("10.50"), None]


def test_starting_types_widen_and_stale_ones_are_ignored(store: kafkalite.Store) -> None:
    fill(store, [{"price": "1.125", "n": 2**40}])
    declare(store, "price DECIMAL(9,2), n INTEGER", fixed=False)
    assert list(store.sql("SELECT price, n FROM t")) == [(Decimal("1.125"), 2**40)]
    declare(store, "price DECIMAL(9,2)", topic_id="another")
    assert list(store.sql("SELECT price FROM t")) == [("1.125",)]
    store.topic("_sql-state")
    assert list(store.sql("SHOW TABLES")) == [("t",)]


def test_type_names_are_those_of_duckdb() -> None:
    types = ["INT", "UBIGINT", "HUGEINT", "REAL", "NUMERIC(9, 2)", "DECIMAL", "TIMESTAMPTZ", "TIME", "BYTEA", "UUID"]
    types += ["DOUBLE PRECISION", "JSON", "TEXT[][]", "MAP(TEXT, INT)", 'STRUCT(a DATE, "b c" BOOL[])']
    with duckdb.connect(config={"threads": 1}) as reference:
        for text in types:
            name = declared_types(f"x {text}")["x"]
            expected, actual = reference.sql(f"SELECT NULL::{text}, NULL::{name}").types
            assert actual == expected
            assert type_name(str(expected)) == name
    assert type_name("INTERVAL") is None


@pytest.mark.parametrize(
    ("columns", "message"),
    [
        ("id BIGINT PRIMARY KEY", "the column _key"),
        ("id BIGINT, ID INT", "declared twice"),
        ("_offset BIGINT", "every topic has it"),
        ("id NUMBER", "expected a type .* found 'NUMBER'"),
        ("id BIGINT,", "expected a column name"),
        ("price DECIMAL(40,2)", "from 1 to 38"),
        ("counts MAP<INT, INT>", "use VARCHAR"),
    ],
)
def test_invalid_declarations(columns: str, message: str) -> None:
    with pytest.raises(QueryError, match=message):
        declared_types(columns)


class Size(enum.IntEnum):
    SMALL = 9
    LARGE = 10


@dataclass
class Sale:
    price: Decimal
    time: dt.datetime
    data: bytes
    size: Size
    state: Literal["open", "paid"]
    count: int


def test_a_typed_handle_gives_sql_types(store: kafkalite.Store) -> None:
    topic = store.topic("t", key=kafkalite.json(str), value=Sale)
    noon = dt.datetime(2026, 3, 1, 12)  # noqa: DTZ001
    topic.append(Sale(Decimal("9.99"), noon, b"\xff", Size.SMALL, "open", 1), key="a")
    topic.append(Sale(Decimal("10.500000000001"), noon, b"\x00", Size.LARGE, "paid", 2**64), key="b")
    query = "SELECT max(price), max(hour(time)), max(data), max(size), max(state), sum(count), max(_key) FROM t"
    assert list(store.sql(query, topics=[topic])) == [
        (Decimal("10.500000000001"), 12, b"\xff", 10, "paid", 2**64 + 1, "b")
    ]


def test_pinned_columns_do_not_become_text(store: kafkalite.Store) -> None:
    fill(store, [{"n": 1, "text": "a", "empty": None}])
    layout = SourceTopic(store, "t", []).layout(["n", "empty"])
    version = layout.version
    chunk = last_chunk(store, {"n": 2.5, "text": 1, "empty": True}, {"n": "x", "late": 1})
    batch, invalid, _ = layout.read(chunk, ["n", "text", "empty"], find_fields=True, pinned=True)
    assert batch.to_pydict() == {"n": [2.5, None], "text": ["1", None], "empty": [True, None]}
    assert list(invalid) == [1]
    assert layout.version > version
    assert layout.types() == {"n": "DOUBLE", "text": "VARCHAR", "empty": "BOOLEAN", "late": "BIGINT", "_key": "VARCHAR"}


def test_known_types_are_restored_without_the_handle(store: kafkalite.Store) -> None:
    topic = store.topic("t", key=int, value=kafkalite.JSON)
    topic.append({"n": 1}, key=7)
    known = SourceTopic(store, "t", [topic]).layout(()).types()
    topic.append({"n": "x"}, key=8)
    layout: Layout = SourceTopic(store, "t", []).layout((), known)
    (chunk,) = from_batches(store.topic("t").batches())
    assert layout.types() == known
    assert layout.read(chunk, ["_key", "n"], pinned=True).batch.to_pydict() == {"_key": [7, 8], "n": [1, None]}


def test_a_subquery_finds_a_field_that_the_sample_missed(store: kafkalite.Store) -> None:
    """Otherwise the name would refer to the outer query's column."""
    store.topic("t", value=kafkalite.JSON).append_many([{"a": 1}] * 600 + [{"b": 5}] + [{"a": 1}] * 600)
    store.topic("u", value=kafkalite.JSON).append_many([{"b": 7}, {"b": 5}])
    assert list(store.sql("SELECT b FROM u WHERE b IN (SELECT b FROM t)")) == [(5,)]


def test_json_is_not_used_as_a_struct_or_a_list(store: kafkalite.Store) -> None:
    store.topic("t", value=kafkalite.JSON).append_many([{"o": {"p": p, "s": "abc"}, "l": [p, 0]} for p in (9, 10)])
    for item in ("max(o.p)", "count(t.o.p)", "o.p IS NULL", "o.s LIKE 'a%'", "max(o['p'])", "len(l)", "l[1]"):
        with pytest.raises(QueryError, match=r"is JSON.*json_array_length"):
            store.sql(f"SELECT {item} FROM t")
    query = "SELECT max(o.p::INT), max((l->>0)::INT), max(json_array_length(l)), count(o), max(o.s->>'$') FROM t"
    assert list(store.sql(query)) == [(10, 10, 2, 2, "abc")]


def fill_amounts(store: kafkalite.Store) -> None:
    """Create the topic `x`, whose `amount` is mixed, and `y`, which has only the ids."""
    store.topic("x", value=kafkalite.JSON).append_many(
        [{"id": 1, "amount": 9}, {"id": 2, "amount": 10}, {"id": 3, "amount": "n/a"}]
    )
    store.topic("y", value=kafkalite.JSON).append_many([{"id": 1}, {"id": 2}, {"id": 3}])


@pytest.mark.parametrize(
    "query",
    [
        "SELECT COLUMNS('amount') FROM x ORDER BY 1",
        "SELECT COLUMNS('a.*t$') FROM x ORDER BY 1",
        "SELECT COLUMNS(['amount', 'id']) FROM x ORDER BY 1",
        "SELECT COLUMNS(lambda c: c = 'amount') FROM x ORDER BY 1",
        "SELECT COLUMNS('^id$'), amount FROM x ORDER BY 2",
        "SELECT COLUMNS('^(amount)$') AS \"new_\\1\" FROM x ORDER BY new_amount",
        "SELECT COLUMNS('^id$|amount')::VARCHAR, amount FROM x ORDER BY 3",
        "SELECT max(COLUMNS('amount')) FROM x",
        "SELECT id FROM x ORDER BY COLUMNS('amount')",
        "SELECT * LIKE 'am%' FROM x ORDER BY 1",
        "SELECT * NOT SIMILAR TO 'id' FROM x ORDER BY 1",
        "SELECT * EXCLUDE (x.id) FROM x ORDER BY 1",
        "SELECT * RENAME (x.amount AS price) FROM x ORDER BY price",
        "SELECT * FROM (SELECT * RENAME (a.amount AS n) FROM (SELECT 1 AS amount) a, x) ORDER BY amount",
        "SELECT * REPLACE (0 AS id) FROM (SELECT id FROM y) a, x ORDER BY 2",
        "SELECT * FROM (SELECT id FROM y) a JOIN (SELECT id, amount FROM x) b USING (id) ORDER BY 2",
        "SELECT * FROM (SELECT id FROM y) a NATURAL JOIN (SELECT id, amount FROM x) b ORDER BY 2",
        "SELECT * FROM (SELECT 'a' AS amount) a FULL JOIN x USING (amount) ORDER BY 1",
        "SELECT *, a.amount FROM (SELECT id, amount FROM x) a SEMI JOIN y USING (id) ORDER BY 3",
        "SELECT *, a.amount FROM (SELECT id, amount FROM x) a ANTI JOIN y ON false ORDER BY 3",
        "SELECT * FROM range(1), x ORDER BY 3",
        "SELECT unnest({'a': 1, 'b': 2}), amount FROM x ORDER BY 3",
        "SELECT s.*, amount FROM (SELECT {'a': 1} AS s, amount FROM x) ORDER BY 2",
        "SELECT amount FROM x ORDER BY #1",
        "SELECT max(#2) FROM x",
        "SELECT max(price) FROM (SELECT COLUMNS('a.*t$') FROM x) t(price)",
        "SELECT 'a' AS price UNION ALL SELECT COLUMNS('a.*t$') FROM x ORDER BY price",
    ],
)
def test_a_mixed_column_is_followed_through_a_star(store: kafkalite.Store, query: str) -> None:
    fill_amounts(store)

    with pytest.raises(QueryError, match="order numbers as text"):
        list(store.sql(query))


@pytest.mark.parametrize(
    "query",
    [
        "SELECT COLUMNS('^id$') FROM x ORDER BY ALL",
        "SELECT id, amount FROM x ORDER BY COLUMNS('^id$')",
        "SELECT COLUMNS('.') FROM x ORDER BY id",
        "SELECT id, COLUMNS('a.*t$') FROM x ORDER BY 1",
        "SELECT * EXCLUDE (x.amount) FROM x ORDER BY ALL",
        "SELECT * FROM x JOIN y USING (id) ORDER BY 1",
        "SELECT * FROM y SEMI JOIN x USING (id) ORDER BY ALL",
        "SELECT id FROM range(1) r(n), x ORDER BY n, id",
        "SELECT id, count(x.*) FROM x GROUP BY id ORDER BY ALL",
    ],
)
def test_a_star_does_not_keep_other_columns_from_being_ordered(store: kafkalite.Store, query: str) -> None:
    fill_amounts(store)

    rows = list(store.sql(query))

    assert [row[0] for row in rows] == [1, 2, 3]
