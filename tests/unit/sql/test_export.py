"""`QueryResult.to_parquet` and `to_csv`. DuckDB reads the files back, and compares them with its own result."""

import asyncio
import csv
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite import aio
from tests.kit.table import for_each

duckdb = pytest.importorskip("duckdb")

SCALARS = r"""
    sum(9223372036854775807) AS total, 12345678901234567890.1234567890 AS exact, 0.0000000001 AS tiny,
    TIMESTAMPTZ '2026-03-01 12:30:00.123456+00' AS moment, DATE '2026-03-01' AS day, '{"a": [1]}'::JSON AS document,
    '\xFF\x00\x5Cx41'::BLOB AS data, '' AS empty, NULL::VARCHAR AS missing, e'a,"b"\nc é' AS text, true AS flag
"""


@pytest.fixture
def store() -> Iterator[kafkalite.Store]:
    with kafkalite.connect(":memory:") as opened:
        opened.topic("orders", value=kafkalite.JSON).append_many([{"n": 1}, {"n": 2}])
        yield opened


def test_parquet_keeps_values_and_types(store: kafkalite.Store, tmp_path: Path) -> None:
    query = rf"SELECT {SCALARS}, MAP {{'k': '\xFF'::BLOB}} AS m, [1.50] AS l, {{'a': 1}} AS s, 1 AS total FROM range(3)"
    assert store.sql(query).to_parquet(tmp_path / "out.parquet") == 1
    with duckdb.connect() as database:
        expected = database.sql(query)
        exported = database.read_parquet(str(tmp_path / "out.parquet"))
        assert exported.fetchall() == expected.fetchall()
        assert exported.columns == [*expected.columns[:-1], "total_1"]
        assert list(map(str, exported.types)) == ["DECIMAL(38,0)", *map(str, expected.types[1:])]


def test_csv_keeps_values(store: kafkalite.Store, tmp_path: Path) -> None:
    query = f"SELECT {SCALARS}, INTERVAL 50 HOUR AS later, -INTERVAL 90 MINUTE AS earlier FROM range(3)"
    assert store.sql(query).to_csv(tmp_path / "out.csv") == 1
    with duckdb.connect() as database:
        expected = database.sql(query)
        types = dict(zip(expected.columns, map(str, expected.types), strict=True))
        exported = database.read_csv(str(tmp_path / "out.csv"), header=True, dtype=types, allow_quoted_nulls=False)
        assert exported.fetchall() == expected.fetchall()


def test_csv_neutralizes_formulas_unless_it_is_raw(store: kafkalite.Store, tmp_path: Path) -> None:
    formulas = ['=HYPERLINK("a","b")', "@SUM(A1)", "+SUM(A1)", "-2+SUM(A1)", " =A1", "\t=A1", "\r=A1", "\uff1dA1"]
    others = ["a=b", "'quoted'", "-2.50"]
    store.topic("texts", value=dict).append_many({"text": text} for text in formulas + others)

    def exported(*, raw: bool) -> list[str]:
        store.sql("SELECT text FROM texts ORDER BY _offset").to_csv(tmp_path / "out.csv", raw=raw)
        with (tmp_path / "out.csv").open(encoding="utf-8", newline="") as file:
            return [row["text"] for row in csv.DictReader(file)]

    assert exported(raw=False) == [f"'{text}" for text in formulas] + others
    assert exported(raw=True) == formulas + others


def test_a_failed_export_leaves_the_existing_file(store: kafkalite.Store, tmp_path: Path) -> None:
    path = tmp_path / "out"
    path.write_text("old")

    def check(case: tuple[str, str, str]) -> None:
        method, query, message = case
        with pytest.raises(kafkalite.KafkaliteError, match=message):
            getattr(store.sql(query), method)(path)
        assert list(tmp_path.iterdir()) == [path]
        assert path.read_text() == "old"

    cases = [
        ("to_csv", "SELECT error('bad ' || n) FROM orders", "bad 1"),
        ("to_parquet", "SELECT error('bad ' || n) FROM orders", "bad 1"),
        ("to_csv", "SELECT n FROM orders EMIT CHANGES", "does not end"),
        ("to_parquet", "SELECT n FROM orders EMIT CHANGES", "does not end"),
        ("to_parquet", "SELECT [INTERVAL 1 HOUR] AS waits", "'waits' has the type INTERVAL"),
        ("to_parquet", f"SELECT {2**128 - 1}::UHUGEINT AS large", "'large' has the type UHUGEINT"),
        ("to_parquet", f"SELECT {10**38}::HUGEINT AS large", "'large' .*38 digits"),
    ]
    for_each(cases)(check)()


def test_the_target_must_be_a_file_and_keeps_its_mode(store: kafkalite.Store, tmp_path: Path) -> None:
    result = store.sql("SELECT n FROM orders WHERE n > 5")
    with pytest.raises(FileNotFoundError, match=r"missing\W+out\.csv"):
        result.to_csv(tmp_path / "missing" / "out.csv")
    with pytest.raises(OSError, match="Not a regular file"):
        result.to_csv(tmp_path)
    private = tmp_path / "private.csv"
    private.touch(0o600)
    mode = private.stat().st_mode
    assert result.to_csv(private) == 0
    assert private.read_text() == "n\n"
    assert private.stat().st_mode == mode


def test_the_text_of_a_query_cannot_write_a_file(store: kafkalite.Store, tmp_path: Path) -> None:
    with pytest.raises(kafkalite.KafkaliteError):
        store.sql(f"COPY (SELECT 1) TO '{tmp_path}/out.csv'")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.real_time
def test_asyncio_exports(tmp_path: Path) -> None:
    async def export() -> tuple[int, int]:
        async with aio.connect(":memory:") as store:
            result = await store.sql("SELECT 7 AS n")
            return await result.to_csv(tmp_path / "out.csv"), await result.to_parquet(tmp_path / "out.parquet")

    assert asyncio.run(export()) == (1, 1)
    with duckdb.connect() as database:
        assert (
            database.sql(f"FROM '{tmp_path}/out.csv' UNION ALL FROM '{tmp_path}/out.parquet'").fetchall() == [(7,)] * 2
        )
