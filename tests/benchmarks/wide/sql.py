"""SQL and data frames, beside DuckDB on JSON lines or on a table of its own."""

import kafkalite
from tests.benchmarks.wide.inputs import (
    AGGREGATE,
    COLUMNS,
    FILTER,
    HEADERS,
    KEYED_64,
    LARGE,
    LARGE_64,
    MEDIUM,
    SMALL_64,
    WIDE,
    Data,
)
from tests.benchmarks.wide.reading import reading
from tests.benchmarks.wide.rows import fresh, row


def querying(data, query, times):
    def side(clock):
        with kafkalite.connect(data.store) as store:
            list(store.sql("SELECT 1"))
            with clock:
                return [[tuple(r) for r in store.sql(query.format("orders"))] for _ in range(times)]

    return side


def querying_duckdb(data, query, times):
    import duckdb

    def side(clock):
        with duckdb.connect() as db, clock:
            return [db.sql(query.format(f"'{data.lines}'")).fetchall() for _ in range(times)]

    return side


def querying_table(data, query, times):
    import duckdb

    def side(clock):
        with duckdb.connect() as db:
            db.from_arrow(data.table.append_column("_key", [data.keys])).create("orders")
            with clock:
                return [db.sql(query.format("orders")).fetchall() for _ in range(times)]

    return side


@row("sql-filter", "DuckDB, JSON", LARGE_64, WIDE)
def sql_filter(data):
    return querying(data, FILTER, 2), querying_duckdb(data, FILTER, 2)


@row("sql-aggregate", "DuckDB, JSON", SMALL_64, LARGE, HEADERS)
def sql_aggregate(data):
    return querying(data, AGGREGATE, 2), querying_duckdb(data, AGGREGATE, 2)


@row("sql-small", "DuckDB, table", Data(100))
def sql_small(data):
    """Run ten queries on a small topic, as a dashboard does."""
    return querying(data, AGGREGATE, 10), querying_table(data, AGGREGATE, 10)


@row("sql-by-key", "DuckDB, table", KEYED_64)
def sql_by_key(data):
    """Count one key's records, ten times."""
    query = f"SELECT count(*) FROM {{}} WHERE _key = '{data.keys[-1]}'"
    return querying(data, query, 10), querying_table(data, query, 10)


@row("sql-join", "DuckDB, JSON", MEDIUM, LARGE)
def sql_join(data):
    """Join each order with the next one."""
    query = "SELECT a.city, max(b.amount) FROM {0} a JOIN {0} b ON b.id = a.id + 1 GROUP BY a.city ORDER BY a.city"
    return querying(data, query, 2), querying_duckdb(data, query, 2)


@row("sql-rows", "DuckDB, JSON", LARGE)
def sql_rows(data):
    """Fetch all rows as Python objects."""
    return querying(data, COLUMNS, 1), querying_duckdb(data, COLUMNS, 1)


@row("to-arrow", "DuckDB, JSON", LARGE, WIDE)
def to_arrow(data):
    import duckdb

    def peer(clock):
        with duckdb.connect() as db, clock:
            return db.sql(f"FROM '{data.lines}'").to_arrow_table().num_rows

    return reading(data, lambda topic: range(topic.to_arrow().read_all().num_rows)), peer


@row("append-table", "DuckDB, JSON", LARGE, LARGE_64, WIDE)
def append_table(data):
    import duckdb

    table = data.table

    def ours(clock):
        with kafkalite.connect(fresh(".klite")) as store:
            topic = store.topic("orders", partitions=data.partitions)
            with clock:
                topic.append_table(table, key="note")

    def peer(clock):
        with duckdb.connect() as db, clock:
            db.register("frame", table)
            db.execute(f"COPY frame TO '{fresh('.jsonl')}'")

    return ours, peer
