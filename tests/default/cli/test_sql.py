"""`kafkalite sql`."""

import json
from pathlib import Path

import pytest

import kafkalite
from tests.default.cli.conftest import Run

pytest.importorskip("duckdb")


@pytest.fixture
def shop(path: Path) -> Path:
    with kafkalite.connect(path) as store:
        orders = store.topic("orders", value=kafkalite.JSON)
        orders.append({"item": "tea", "amount": 1500}, headers={"a": b"1"}, timestamp_ms=0)
        orders.append({"item": "pot, red", "amount": None}, timestamp_ms=0)
    return path


def test_it_prints_a_table(run: Run, shop: Path) -> None:
    result = run("sql", shop, "SELECT item, amount, _timestamp, _headers FROM orders")
    assert (result.exit_code, result.stderr) == (0, "")
    assert result.stdout.splitlines() == [
        "item      amount  _timestamp                 _headers",
        'tea         1500  1970-01-01 00:00:00+00:00  {"a": "1"}',
        "pot, red       -  1970-01-01 00:00:00+00:00  {}",
    ]


def test_it_prints_csv_and_json(run: Run, shop: Path) -> None:
    text = "SELECT item, amount FROM orders"
    assert run("sql", shop, text, "--csv").stdout == 'item,amount\ntea,1500\n"pot, red",\n'
    lines = run("sql", shop, text, "--json").stdout.splitlines()
    assert [json.loads(line) for line in lines] == [
        {"item": "tea", "amount": 1500}, {"item": "pot, red", "amount": None},
    ]  # fmt: skip


def test_it_prints_rows_as_they_come(run: Run, shop: Path) -> None:
    text = "SELECT item, amount FROM orders EMIT CHANGES LIMIT 2"
    assert run("sql", shop, text).stdout == "item        amount\ntea         1500\npot, red    -\n"
    assert run("sql", shop, text, "--csv").stdout == 'item,amount\ntea,1500\n"pot, red",\n'


def test_what_is_wrong_is_one_line(run: Run, shop: Path) -> None:
    result = run("sql", shop, "SELECT * FROM ordrs")
    assert (result.exit_code, result.stdout) == (1, "")
    assert "ordrs does not exist" in result.stderr
    assert result.stderr.count("\n") == 1
    assert run("sql", shop, "SELECT 1", "--csv", "--json").exit_code == 2


def test_queries_come_from_standard_input(run: Run, shop: Path) -> None:
    """A `;` ends a query, except in a string; the last one needs none."""
    result = run("sql", shop, "--csv", input="SELECT ';' AS a,\n  2 AS b;\n\nSHOW TABLES; SELECT 3 AS c")
    assert (result.exit_code, result.stdout, result.stderr) == (0, "a,b\n;,2\nname\norders\nc\n3\n", "")
    assert run("sql", shop, input="-- one;\nSELECT 1 AS a; /* ; */ ;\n-- two\n").stdout == "a\n1\n"


def test_the_first_wrong_query_of_a_script_ends_it(run: Run, shop: Path) -> None:
    result = run("sql", shop, input="SELECT 1 AS a;\nSELECT * FROM ordrs;\nSELECT 2 AS b;")
    assert (result.exit_code, result.stdout) == (1, "a\n1\n")
    assert "ordrs does not exist" in result.stderr


def test_an_insert_once_ends_and_the_next_one_takes_what_came_since(run: Run, shop: Path) -> None:
    text = "INSERT INTO dear SELECT * FROM orders WHERE amount > 1000 EMIT CHANGES"
    for written in (1, 0):
        lines = run("sql", shop, text, "--once", "--json").stdout.splitlines()
        assert sum(json.loads(line)["written"] for line in lines) == written
    assert run("consume", shop, "dear").stdout == '{"item":"tea","amount":1500}\n'


def test_the_keys_of_a_map_may_be_dates(run: Run, shop: Path) -> None:
    text = "SELECT MAP {DATE '2026-01-01': 7} AS days"
    assert json.loads(run("sql", shop, text, "--json").stdout) == {"days": {"2026-01-01": 7}}
    assert run("sql", shop, text).stdout.splitlines()[1] == '{"2026-01-01": 7}'
