"""Whole processes: a short script, and the command line."""

import csv
import os
import subprocess
import sys
from pathlib import Path

import kafkalite
from tests.benchmarks.wide.inputs import (
    AGGREGATE,
    COLUMNS,
    COMMAND,
    HEADERS,
    LARGE,
    LARGE_64,
    MEDIUM,
    MEDIUM_64,
    ONE,
    SMALL,
    WIDE,
    database,
)
from tests.benchmarks.wide.rows import fresh, row


def process(*arguments, stdin=os.devnull):
    """Return a side that runs a program. In its arguments, NEW becomes an unused path."""

    def side(clock):
        name = fresh("")
        words = [word.replace("NEW", name) for word in arguments]
        with Path(stdin).open() as source, clock:
            subprocess.run(words, stdin=source, stdout=subprocess.DEVNULL, check=True)

    return side


def python(code, *arguments):
    return process(sys.executable, "-c", code, *arguments)


APPEND_ONE = """import sys, kafkalite
with kafkalite.connect(sys.argv[1]) as store:
    store.topic("orders", key=str, value=kafkalite.JSON).append({"id": 1}, key="a")"""
INSERT_ONE = """import sys, json, sqlite3
db = sqlite3.connect(sys.argv[1])
db.executescript("PRAGMA journal_mode=WAL; CREATE TABLE IF NOT EXISTS orders(key, value)")
with db: db.execute("INSERT INTO orders(key, value) VALUES (?, ?)", ("a", json.dumps({"id": 1})))
db.close()"""
CLICK_HELP = "import click; click.group()(lambda: None)(['--help'])"
DUCKDB_QUERY = "import sys, duckdb; print(duckdb.sql(sys.argv[1]).fetchall())"


@row("start", "sqlite3", ONE, LARGE_64)
def start(data):
    """Import, connect, append one record and exit."""
    return python(APPEND_ONE, data.new_store()), python(INSERT_ONE, data.new_db())


@row("reopen", "sqlite3", MEDIUM_64)
def reopen(data):
    """Connect, append one record and close, 20 times in one process."""

    def ours(clock):
        path = data.new_store()
        with clock:
            for _ in range(20):
                with kafkalite.connect(path) as store:
                    data.topic(store).append({"id": 1}, key="a")

    def peer(clock):
        path = data.new_db()
        with clock:
            for _ in range(20):
                with database(path) as db:
                    data.insert(db, [{"id": 1}], ["a"], [0], None)

    return ours, peer


@row("cli-help", "bare click", ONE)
def cli_help(_):
    return process(COMMAND, "--help"), python(CLICK_HELP)


@row("cli-produce", "sqlite3 shell", LARGE)
def cli_produce(data):
    ours = process(COMMAND, "produce", "NEW.klite", "orders", "--create", "-q", stdin=data.lines)
    return ours, process("sqlite3", "NEW.db", "CREATE TABLE t(value)", ".mode tabs", f".import {data.lines} t")


@row("cli-produce-json", "jq", HEADERS)
def cli_produce_json(data):
    dump = Path(fresh(".jsonl"))
    dump.write_bytes(subprocess.check_output([COMMAND, "consume", data.store, "orders", "--json"]))
    ours = process(COMMAND, "produce", "NEW.klite", "orders", "--create", "-q", "--json", stdin=dump)
    return ours, process("jq", "-c", ".", stdin=dump)


@row("cli-consume", "sqlite3 shell", LARGE)
def cli_consume(data):
    return process(COMMAND, "consume", data.store, "orders"), process("sqlite3", data.db, "SELECT value FROM orders")


@row("cli-consume-json", "sqlite3 shell", LARGE, WIDE)
def cli_consume_json(data):
    query = "SELECT id, part, key, ts, CAST(value AS TEXT) FROM orders"
    return process(COMMAND, "consume", data.store, "orders", "--json"), process("sqlite3", "-json", data.db, query)


@row("cli-sql", "DuckDB, JSON", SMALL, LARGE)
def cli_sql(data):
    ours = process(COMMAND, "sql", data.store, AGGREGATE.format("orders"))
    return ours, python(DUCKDB_QUERY, AGGREGATE.format(f"'{data.lines}'"))


@row("cli-sql-csv", "DuckDB, JSON", LARGE)
def cli_sql_csv(data):
    ours = process(COMMAND, "sql", data.store, COLUMNS.format("orders"), "--csv")
    return ours, python("import sys, duckdb; duckdb.sql(sys.argv[1])", f"COPY (FROM '{data.lines}') TO 'NEW.csv'")


@row("cli-produce-csv", "sqlite3 shell", MEDIUM, LARGE)
def cli_produce_csv(data):
    path = Path(fresh(".csv"))
    with path.open("w", newline="") as file:
        writer = csv.DictWriter(file, data.values[0])
        writer.writeheader()
        writer.writerows(data.values)

    ours = process(COMMAND, "produce", "NEW.klite", "orders", str(path), "--create", "-q")
    return ours, process("sqlite3", "NEW.db", f".import --csv {path} orders")
