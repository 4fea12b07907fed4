"""`examples/pipeline` loads the rows that DuckDB computes from the same lines."""

import sqlite3
import subprocess
import sys
from collections import Counter
from contextlib import closing
from pathlib import Path

import duckdb
import pytest

import kafkalite
from examples.flights.flights import HEADER, read_flights
from examples.pipeline.stages import Topics
from tests.project.docs_kit import ROOT


@pytest.mark.parametrize(
    ("options", "total_miles"),
    [
        pytest.param([], "sum(distance) OVER (PARTITION BY tailnum ORDER BY line)", id="stateful"),
        pytest.param(["--stateless"], "NULL", id="stateless"),
    ],
)
def test_each_flight_is_loaded_once(tmp_path: Path, options: list[str], total_miles: str) -> None:
    csv_path = tmp_path / "flights.csv"
    store_path = tmp_path / "flights.klite"
    database_path = tmp_path / "flights.db"
    csv_path.write_bytes(b"\n".join([HEADER, *(row.line for row in read_flights(limit=3000).rows)]))
    with kafkalite.connect(store_path) as store:
        Topics(store).lines.append("damaged")

    arguments = [store_path, "--flights", csv_path, "--database", database_path, "--workers", "2", *options]
    subprocess.run([sys.executable, "-m", "examples.pipeline", *arguments], cwd=ROOT, timeout=300, check=True)

    query = f"""
        SELECT tailnum, carrier, distance, {total_miles}
        FROM (SELECT *, row_number() OVER () AS line FROM read_csv(?, nullstr = 'NA'))
        WHERE dep_time IS NOT NULL
    """
    with duckdb.connect() as reference:
        expected = reference.execute(query, [str(csv_path)]).fetchall()
    with closing(sqlite3.connect(database_path)) as database:
        loaded = database.execute("SELECT aircraft, carrier, miles, total_miles FROM flights").fetchall()
    with kafkalite.connect(store_path) as store:
        failed = [letter.record.value for letter in kafkalite.dead_letters(store, "failed")]

    assert Counter(loaded) == Counter(expected)
    assert failed == [b"damaged"]
