"""Generated pairs of a streaming query and its data.

The reference is DuckDB's plain query over typed rows that never pass through kafkalite.
"""

import json
import random
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from decimal import Decimal
from functools import cache
from itertools import islice
from typing import Any

import duckdb
import pyarrow as pa

import kafkalite
from kafkalite.sql.catalog import Catalog
from kafkalite.sql.persistent import QueryExecution

START_MS = 1_700_000_000_000
TYPES = {"k": "VARCHAR", "i": "BIGINT", "f": "DOUBLE", "w": "DOUBLE", "z": "VARCHAR", "c": "VARCHAR", "b": "BOOLEAN"}
"""`w` has integers at first, `z` is null at first, and `c` is text that is mostly a number."""
CITIES = [("a", "Rome"), ("b", "Oslo"), ("é", None), ("a", "Bergen"), ("", "Oslo"), ("[null]", "Lima")]
"""The records of the joined table, in order. A tombstone for the key "b" follows."""

FILTERS = [
    *("i > 2", "i % 2 = 0", "f < 1.5", "k IN ('a', 'b')", "k IS NULL", "z LIKE 'x%'", "z IS NOT NULL", "w >= 2", "b"),
    *("NOT b OR i IS NULL", "t._key <> 'k1'", "t._offset % 3 <> 1", "t._offset >= 4", "coalesce(z, k) > 'a'", "false"),
    f"t._timestamp > epoch_ms({START_MS + 9000})::TIMESTAMPTZ",
]
SCALARS = [
    "k",
    "i",
    "f",
    "w",
    "z",
    "b",
    "i * 2 + 1",
    "upper(k)",
    "w / 2",
    "coalesce(z, 'none')",
    "[i, i + 1]",
    "t._key",
]
GROUPS = [
    "k",
    "i % 3",
    "b",
    "z",
    "w",
    "t._key",
    "t._partition",
    "f > 1",
    "upper(k)",
    "date_trunc('minute', t._timestamp)",
]
ADDITIVE = [
    *(
        "count(*)",
        "count(z)",
        "sum(i)",
        "sum(f)",
        "sum(w)",
        "avg(i)",
        "avg(f)",
        "sum(i) FILTER (b)",
        "sum(i) - count(k)",
    ),
    *("count(*) FILTER (z = 'xa')", "sum(i::DECIMAL(30, 2) * 0.25)", "coalesce(sum(w), -1)"),
]
EXTREMES = ["min(i)", "max(f)", "max(k)", "min(z)", "max(w) - min(w)", "max(t._timestamp)", "min(b)"]
EXTREMES += ["latest_by_offset(w)", "earliest_by_offset(z)", "latest_by_offset(k, false)", "earliest_by_offset(f)"]
HAVINGS = ["count(*) > 1", "count(*) % 2 = 1", "sum(i) > 3", "sum(w) < 6", "count(z) = 0", "avg(i) BETWEEN 1 AND 4"]


@dataclass
class Query:
    """The parts of a query over the topic `t`."""

    items: list[str]
    groups: list[str] | None
    """None if the query has no aggregates."""
    where: str
    having: str
    join: str
    window: tuple[int, int, int] | None
    """Size, advance and grace period in seconds."""
    is_final: bool
    skips: bool
    """Whether a cast of `c` fails for some records, which `on_error` leaves out."""

    def text(self, source: str = "t", window: str = "", more: Sequence[str] = ()) -> str:
        items = [f"{item} AS c{number}" for number, item in enumerate(self.items)]
        groups = [*(self.groups or ()), *more]
        return (
            f"SELECT {', '.join(items)} FROM {source} {self.join} {window} {self.where} "
            f"{'GROUP BY ' + ', '.join(groups) if groups else ''} {self.having}"
        )

    def streaming(self) -> str:
        window = ""
        if self.window is not None:
            size, advance, grace = self.window
            kind, step = ("TUMBLING", "") if size == advance else ("HOPPING", f", ADVANCE BY {advance} SECONDS")
            window = f"WINDOW {kind} (SIZE {size} SECONDS{step}, GRACE PERIOD {grace} SECONDS)"
        return f"{self.text(window=window)} EMIT {'FINAL' if self.is_final else 'CHANGES'}"


def generate_query(chance: random.Random, *, is_table: bool, partitions: int, may_skip: bool) -> Query:
    join = "" if is_table or chance.random() < 0.8 else f"{chance.choice(['', 'LEFT'])} JOIN cities ON k = cities._key"
    skips = may_skip and not join and chance.random() < 0.25
    filters = [] if skips else chance.sample(FILTERS, chance.choice([0, 0, 1, 1, 2]))
    where = (
        "WHERE " + chance.choice([" AND ", " OR "]).join(f"({condition})" for condition in filters) if filters else ""
    )
    cities = ["city"] * bool(join)

    if chance.random() < 0.3:
        items = chance.sample(SCALARS, chance.randint(1, 3)) + cities + ["c::INTEGER"] * skips
        return Query(items, None, where, "", join, None, is_final=False, skips=skips)

    groups = chance.sample(GROUPS + cities * 5, chance.choice([0, 1, 1, 1, 2]))
    aggregates = chance.sample(ADDITIVE if is_table else ADDITIVE + EXTREMES, chance.randint(1, 3))
    items = [group for group in groups if chance.random() < 0.9] + aggregates + ["sum(c::INTEGER)"] * skips
    having = f"HAVING {chance.choice(HAVINGS)}" if chance.random() < 0.4 else ""

    window = None
    if not is_table and chance.random() < 0.45:
        size = chance.choice([4, 7, 10])
        grace = chance.choice([0, 3, 20]) if partitions == 1 else 20  # which is never exceeded
        window = (size, chance.choice([size, size, 2, 3]), grace)
        items.append("window_start")
    return Query(items, groups, where, having, join, window, bool(window) and chance.random() < 0.5, skips)


def by_sorting(call: re.Match[str]) -> str:
    """Define `latest_by_offset` and `earliest_by_offset` by sorting a group's records."""
    function = "last" if call[1] == "latest" else "first"
    rows = "" if call[3] else f"FILTER ({call[2]} IS NOT NULL)"
    return (
        f"if(count(DISTINCT t._partition) {rows} = 1, {function}({call[2]} ORDER BY t._offset) {rows}, "
        f"{function}({call[2]} ORDER BY t._timestamp, t._partition, t._offset) {rows})"
    )


@cache
def reference_database() -> duckdb.DuckDBPyConnection:
    database = duckdb.connect(config={"threads": 1})
    database.execute("SET TimeZone = 'UTC'; CREATE TABLE cities (_key VARCHAR, city VARCHAR)")
    database.executemany("INSERT INTO cities VALUES (?, ?)", [row for row in dict(CITIES).items() if row[0] != "b"])
    return database


def reference(query: Query, rows: list[dict[str, Any]], *, is_table: bool) -> list[tuple[Any, ...]]:
    """Return the plain query's result over these records."""
    database = reference_database()
    query = replace(
        query,
        items=[re.sub(r"(\w+)_by_offset\((\w)(, false)?\)", by_sorting, expression) for expression in query.items],
    )

    columns = TYPES | {"_key": "VARCHAR", "_partition": "INT", "_offset": "BIGINT", "ms": "BIGINT", "dead": "BOOLEAN"}
    database.register("texts", pa.table({"text": pa.array(map(json.dumps, rows), pa.string())}))
    typed = ", ".join(f"(text->>'{name}')::{kind} AS {name}" for name, kind in columns.items())
    source = f"SELECT {typed}, epoch_ms(ms)::TIMESTAMPTZ AS _timestamp FROM texts"
    if query.skips:
        source = f"FROM ({source}) WHERE c IS NULL OR TRY_CAST(c AS INTEGER) IS NOT NULL"
    if is_table:
        source = f"FROM ({source}) QUALIFY _offset = max(_offset) OVER (PARTITION BY _key)"
    database.execute(f"CREATE OR REPLACE TABLE records AS FROM ({source}) WHERE NOT dead")

    if query.window is None:
        return database.execute(query.text("records t")).fetchall()

    size, advance, grace = query.window
    closes = f"window_start + INTERVAL {size + grace} SECOND"
    source = f"""
        FROM (SELECT *, max(_timestamp) OVER (PARTITION BY _partition ORDER BY _offset) AS stream_time FROM records)
        JOIN (
            SELECT DISTINCT time_bucket(INTERVAL {advance} SECOND, epoch_ms(range)::TIMESTAMPTZ) AS window_start
            FROM range({START_MS - 40_000}, {START_MS + 400_000}, 1000)
        ) ON _timestamp >= window_start AND _timestamp < window_start + INTERVAL {size} SECOND
        WHERE {closes} > stream_time {f"AND {closes} <= (SELECT max(_timestamp) FROM records)" * query.is_final}
    """
    return database.execute(query.text(f"({source}) t", more=["window_start"])).fetchall()


def comparable(value: Any) -> Any:
    """Return a value of DuckDB or of JSON in one form."""
    if isinstance(value, datetime):
        return value.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    if isinstance(value, list):
        return tuple(map(comparable, value))
    if type(value) in (int, float, Decimal):
        return float(f"{float(value):.{12}g}") + 0.0
    return value


def in_order(rows: Sequence[Sequence[Any]]) -> list[tuple[Any, ...]]:
    return sorted((tuple(map(comparable, row)) for row in rows), key=repr)


class Case:
    """A topic with generated records, and a query over it."""

    def __init__(self, store: kafkalite.Store, seed: int, *, is_persistent: bool) -> None:
        self.store = store
        self.chance = random.Random(seed)
        chance = self.chance
        self.is_table = chance.random() < 0.4
        partitions = chance.choice([1, 1, 3])
        self.query = generate_query(chance, is_table=self.is_table, partitions=partitions, may_skip=is_persistent)
        self.topic = store.topic("t", partitions=partitions, cleanup_policy="compact" if self.is_table else "delete")
        self.rows: list[dict[str, Any]] = []
        cities = store.topic("cities", cleanup_policy="compact")
        values = [json.dumps({"city": city}).encode() for _, city in CITIES]
        cities.append_many([*values, None], keys=[key.encode() for key, _ in CITIES] + [b"b"])
        if chance.random() < 0.25:
            columns = ", ".join(f"{name} {kind}" for name, kind in TYPES.items())
            store.sql(f"CREATE {'TABLE' if self.is_table else 'STREAM'} t ({columns})")
        self.append(chance.choice([0, 1, 6]))

    def append(self, count: int) -> None:
        chance = self.chance
        for _ in range(count):
            is_later = len(self.rows) > 12
            value: dict[str, Any] = {
                "k": chance.choice(["a", "a", "b", "é", "", "[null]", None]),
                "i": chance.choice([None, -3, 0, 1, 2, 3, 5, 2**31]),
                "f": chance.choice([None, 0.1, 0.0, 1.25, 2.5, 1e-3] + [1e22] * self.is_table),
                "w": chance.choice([None, 1, 2, 4] + [0.5, 2.0] * is_later),
                "z": chance.choice([None] + ["xa", "xb", "y"] * is_later),
                "c": chance.choice(["1", "20", "3", None, "n/a"]),
                "b": chance.choice([True, False, None]),
            }

            if self.rows and chance.random() < 0.2:
                del value[chance.choice(list(value))]

            is_dead = bool(self.rows) and chance.random() < (0.25 if self.is_table else 0.1)
            key = f"k{chance.randrange(7)}"
            ms = START_MS + 1500 * len(self.rows) - chance.randrange(9000)
            at = self.topic.append(None if is_dead else json.dumps(value).encode(), key=key.encode(), timestamp_ms=ms)
            position = {"_key": key, "_partition": at.partition, "_offset": at.offset, "ms": ms, "dead": is_dead}
            self.rows.append(position if is_dead else value | position)

    def expected(self, ends: dict[int, int] | None = None) -> list[tuple[Any, ...]]:
        rows = [row for row in self.rows if ends is None or row["_offset"] < ends[row["_partition"]]]
        return in_order(reference(self.query, rows, is_table=self.is_table))

    def applied(self) -> list[tuple[Any, ...]]:
        """Return the result of applying the target's records."""
        target = self.store.topic("target", value=kafkalite.optional(kafkalite.JSON))
        records = list(target.read())
        if self.is_table or self.query.groups is not None:
            records = list({record.key: record for record in records}.values())
        return in_order([list(record.value.values()) for record in records if record.value is not None])


def check_persistent(store: kafkalite.Store, seed: int) -> None:
    """Run a query with restarts at random points. After each, the target is the result over the consumed records."""
    case = Case(store, seed, is_persistent=True)
    query = case.query
    chance = case.chance
    kind = "TABLE" if case.is_table or query.groups is not None else "STREAM"
    statement = chance.choice(["INSERT INTO target {} {}", f"CREATE {kind} target {{}} AS {{}}"])
    statement = statement.format("WITH (on_error = 'skip')" * query.skips, query.streaming())
    store.sql(statement)
    (definition,) = Catalog(store).queries.values()

    for rounds_left in reversed(range(4)):
        case.append(chance.randrange(14))
        with QueryExecution(store, definition, (), is_finite=True) as run:
            for _ in range(chance.randrange(5) if rounds_left else 1000):
                if run.lag:
                    run.step()

        (group,) = store.admin.groups()
        if not (run.lag and query.is_final and case.topic.partition_count > 1):  # then windows close later
            ends = {partition.partition: partition.committed or 0 for partition in group.partitions}
            actual = case.applied()
            expected = case.expected(ends)
            is_pending = run.lag and query.groups == [] and not run.counts["read"] and not actual
            assert is_pending or actual == expected, f"seed {seed}: {statement}\n{actual}\n{expected}"

        if not run.lag and not query.skips and chance.random() < 0.2:
            store.compact()
    assert not run.lag


def check_transient(store: kafkalite.Store, seed: int) -> None:
    """Apply the rows of a SELECT by their keys, until they are the expected result. Otherwise this times out."""
    case = Case(store, seed, is_persistent=False)
    changes = store.sql(case.query.streaming())
    case.append(30)
    # All records exist before the first is read, so the last windows need not wait for partitions to become idle.
    if event_time := changes._source._pipeline.event_time:  # type: ignore[attr-defined]
        event_time._idle_seconds = 0
    expected = case.expected()
    result: dict[Any, Any] = {}
    for number, row in enumerate(islice(changes, 10_000 if expected else 0)):
        if row.deleted:
            del result[row.key]
        else:
            result[number if row.key is None else row.key] = row
        if in_order(list(result.values())) == expected:
            return
    assert not expected
