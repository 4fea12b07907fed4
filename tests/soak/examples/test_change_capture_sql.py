"""Persistent queries over Debezium's change events equal PostgreSQL's aggregates, although they are killed.

Two connectors capture the same table. One topic is compacted, so queries read it as a table. The other has Debezium's
default settings and is a stream, in which a record that is processed twice changes the result.
"""

import json
import os
import random
import subprocess
import sys
import time
import uuid
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from decimal import Decimal
from pathlib import Path
from typing import Any, Final

import pytest

import kafkalite
from examples.ecosystem import change_capture
from kafkalite.errors import UnknownTopicError
from tests.kit import apache_kafka, budget
from tests.kit.ports import reserve_port
from tests.kit.postgres import postgres
from tests.kit.procs import Child

BACKLOG: Final = 10_000
"""The unread offsets of each topic when a runner starts: more than two chunks."""
TIMEOUT_SECONDS: Final = 300
TABLE = "shop.public.orders"
STREAM = "log.public.orders"
TABLE_SETTINGS: Final = {
    "decimal.handling.mode": "string",
    "topic.creation.default.cleanup.policy": "compact",
    "topic.creation.default.partitions": 3,
    "topic.creation.default.replication.factor": 1,
}
AMOUNT: Final = "(after->>'amount')::DECIMAL(18, 2)"
QUERIES: Final = {
    "totals": f"""
        SELECT after->>'customer' AS customer, count(*) AS n, count({AMOUNT}) AS priced, sum({AMOUNT}) AS total,
            avg({AMOUNT}) AS mean
        FROM "{TABLE}" WHERE op <> 'd' GROUP BY customer""",
    "regulars": f"""
        SELECT after->>'customer' AS customer, count(*) AS n
        FROM "{TABLE}" WHERE op <> 'd' GROUP BY customer HAVING count(*) > 20""",
    "net": f"""
        SELECT count(*) FILTER (op IN ('r', 'c')) - count(*) FILTER (op = 'd') AS n,
            sum((after->>'id')::INT) FILTER (op IN ('r', 'c'))
                - coalesce(sum((before->>'id')::INT) FILTER (op = 'd'), 0) AS ids
        FROM "{STREAM}" """,
}
SETUP: Final = """
    CREATE TABLE orders (id serial PRIMARY KEY, customer text, amount numeric(18, 2));
    INSERT INTO orders (customer, amount) SELECT 'leaves', 0.1 FROM generate_series(1, 30);
    INSERT INTO orders (customer, amount) VALUES ('disappears', 9.99), ('disappears', 10.5), ('unpriced', NULL),
        ('large', 9999999999999999.99), ('large', 0.02), (NULL, 1);
"""
CHANGES: Final = """
    INSERT INTO orders (customer, amount)
        SELECT 'c' || floor(random() * 20), CASE WHEN random() < 0.9 THEN random() * 1000 - 100 END
        FROM generate_series(1, 100);
    UPDATE orders SET amount = amount + 0.01 WHERE id > 36 AND random() < 0.25;
    UPDATE orders SET customer = 'c' || floor(random() * 20) WHERE id > 36 AND random() < 0.25;
    UPDATE orders SET id = DEFAULT WHERE id > 36 AND random() < 0.1;
    DELETE FROM orders WHERE id > 36 AND random() < 0.2;
"""


def psql(database: str, statements: str) -> str:
    command = ["psql", "-qAt", "-v", "ON_ERROR_STOP=1", "-c", statements, database]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def in_postgres(database: str, query: str) -> list[dict[str, Any]]:
    return list(json.loads(psql(database, f"SELECT json_agg(t) FROM ({query}) t"), parse_float=Decimal))


def wait_until(condition: Callable[[], object], pause_seconds: float = 0.2) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"the condition is still false after {TIMEOUT_SECONDS} s"
        time.sleep(pause_seconds)


@contextmanager
def debezium(database: str, bootstrap: str, directory: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Run the example's worker with both connectors."""
    project = Path(change_capture.__file__).with_name("pom.xml").read_text()
    cache = Path(os.environ.get(apache_kafka.VARIABLE) or directory / "jars")
    jars = apache_kafka.fetched(cache / f"ecosystem-{zlib.crc32(project.encode()):08x}", project)
    port = reserve_port()
    settings = directory / "worker.properties"
    monkeypatch.setattr(change_capture, "REST", f"http://127.0.0.1:{port}")
    settings.write_text(change_capture.WORKER.format(bootstrap=bootstrap, rest=change_capture.REST))
    command = ["java", "-cp", f"{jars}/*", "org.apache.kafka.connect.cli.ConnectDistributed", str(settings)]
    with apache_kafka.running(command, port, directory / "connect.log"):
        common = change_capture.source(database) | {"tombstones.on.delete": True}
        change_capture.configure("table", common | TABLE_SETTINGS)
        change_capture.configure(
            "stream", common | {"topic.prefix": "log", "slot.name": "log", "publication.name": "log"}
        )
        yield


def has_record(store: kafkalite.Store, topic: str, text: bytes) -> bool:
    """Return whether one of the last committed records of a partition contains this text."""
    try:
        handle = store.topic(topic, create=False)
    except UnknownTopicError:
        return False
    start = {partition: max(0, end - 50) for partition, end in handle.end_offsets().items()}
    return any(text in (record.value or b"") for record in handle.read(start=start))


def wait_for_debezium(store: kafkalite.Store, database: str) -> None:
    """Wait until both topics have all changes so far. The lock waits for a writer that is still running."""
    marker = uuid.uuid4().hex
    psql(database, f"LOCK orders; INSERT INTO orders (customer) VALUES ('{marker}')")
    wait_until(lambda: all(has_record(store, topic, marker.encode()) for topic in (TABLE, STREAM)))


def ends(store: kafkalite.Store) -> dict[str, int]:
    """Return the sum of the end offsets of each query's source."""
    return {name: sum(store.topic(STREAM if name == "net" else TABLE).end_offsets().values()) for name in QUERIES}


def positions(store: kafkalite.Store) -> dict[str, int]:
    """Return the sum of each query's committed offsets."""
    groups = [group for group in store.admin.groups() if group.group_id.startswith("sql-")]
    return {
        group.group_id.split("-")[1]: sum(partition.committed or 0 for partition in group.partitions)
        for group in groups
    }


def kill_runner(store: kafkalite.Store, location: str, database: str, name: str, delay_seconds: float) -> bool:
    """Kill a runner soon after the first commit of one query. Return whether that query was still in its backlog."""
    # The writer can be faster than Debezium. Without this wait, Debezium's lag would grow with each runner.
    wait_for_debezium(store, database)

    before = positions(store)
    while ends(store)[name] - before[name] < BACKLOG:
        psql(database, CHANGES * 5)
        wait_for_debezium(store, database)
    backlog_end = ends(store)[name]
    with (
        Child([sys.executable, "-m", "kafkalite", "sql", location, "--run"]) as runner,
        Child(["psql", "-q", "-v", "ON_ERROR_STOP=1", database]) as writer,
    ):
        writer.say(f"DO $$ BEGIN {CHANGES} END $$ \\watch 0.5")
        wait_until(lambda: positions(store)[name] > before[name] or not runner.is_running(), 0.01)
        time.sleep(delay_seconds)
        assert runner.is_running(), runner.complaints
        runner.kill()
        assert not writer.complaints
    return positions(store)[name] < backlog_end


def catch_up_and_compare(store: kafkalite.Store, path: Path, database: str) -> None:
    """Wait for all changes so far, and compare each table with PostgreSQL."""
    wait_for_debezium(store, database)
    with Child([sys.executable, "-m", "kafkalite", "sql", str(path), "--run", "--once"]) as runner:
        runner.succeed(timeout=TIMEOUT_SECONDS)

    def compare(name: str, columns: str, query: str) -> None:
        actual = store.sql(f"SELECT {columns} FROM {name} ORDER BY 1").arrow().to_pylist()
        expected = in_postgres(database, f"{query} ORDER BY 1")
        for row in expected:
            if row.get("mean") is not None:
                row["mean"] = pytest.approx(float(row["mean"]), rel=1e-12)
        assert actual == expected

    groups = 'SELECT customer COLLATE "C", count(*) AS n{} FROM orders GROUP BY 1'
    amounts = ", count(amount) AS priced, sum(amount) AS total, avg(amount) AS mean"
    compare("totals", "customer, n, priced, total, mean", groups.format(amounts))
    compare("regulars", "customer, n", groups.format("") + " HAVING count(*) > 20")
    compare("net", "n, ids", "SELECT count(*) AS n, sum(id) AS ids FROM orders")


@pytest.mark.needs("javac", "mvn", "psql")
def test_tables_equal_postgres_after_kills(
    tmp_path: Path, open_to_all: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Runners alternate between the file and the server. Only a kill in the middle of a backlog counts."""
    path = tmp_path / "shop.klite"
    delays = random.Random(seed)
    total_kills = budget.size(6, release=20)  # six kill each query once on the file and once on the server
    with postgres(open_to_all) as database, kafkalite.connect(path) as store, kafkalite.serve(store, port=0) as server:

        def customers(name: str) -> set[str]:
            return {row["customer"] for row in store.sql(f"SELECT customer FROM {name}")}

        psql(database, SETUP)
        with debezium(database, server.bootstrap, tmp_path, monkeypatch):
            wait_until(lambda: all(has_record(store, topic, b"unpriced") for topic in (TABLE, STREAM)))
            for name, query in QUERIES.items():
                store.sql(f"CREATE TABLE {name} AS {query} EMIT CHANGES")
            catch_up_and_compare(store, path, database)
            assert "disappears" in customers("totals")
            assert "leaves" in customers("regulars")

            kills = attempts = 0
            while kills < total_kills:
                attempts += 1
                assert attempts <= 5 * total_kills, f"only {kills} kills have interrupted a query"
                location = f"kafka://{server.bootstrap}" if kills % 2 else str(path)
                kills += kill_runner(store, location, database, list(QUERIES)[kills % 3], delays.uniform(0, 0.1))

                # The customer "leaves" gradually loses 20 of its 30 orders, and "disappears" loses all of them halfway.
                psql(database, f"LOCK orders; DELETE FROM orders WHERE id <= {20 * kills // total_kills}")
                if kills >= total_kills // 2:
                    psql(database, "LOCK orders; DELETE FROM orders WHERE customer = 'disappears'")

            catch_up_and_compare(store, path, database)
        assert "disappears" not in customers("totals")
        assert "leaves" in customers("totals") - customers("regulars")
        queries = list(store.sql("SHOW QUERIES"))
        assert {(query["status"], query["failed"], query["invalid"]) for query in queries} == {("ok", 0, 0)}
        assert store.check().ok
        print(f"{attempts} kills, records read:", {query["name"]: query["read"] for query in queries})
