"""`kafkalite sql`."""

import json
from pathlib import Path

import pytest

import kafkalite
from kafkalite.cli.sql_shell.text import is_write
from tests.kit.table import for_each
from tests.unit.cli.conftest import Run

duckdb = pytest.importorskip("duckdb")


@pytest.fixture
def shop(path: Path) -> Path:
    with kafkalite.connect(path) as store:
        orders = store.topic("orders", value=kafkalite.JSON)
        orders.append({"item": "tea", "amount": 1500}, headers={"a": b"1"}, timestamp_ms=0)
        orders.append({"item": "pot, red", "amount": None}, timestamp_ms=0)
    return path


def test_it_prints_a_table(run: Run, shop: Path) -> None:
    result = run("sql", shop, "SELECT item, amount, _timestamp, _headers FROM orders")
    assert result.exit_code == 0
    assert result.stderr == ""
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


@pytest.mark.parametrize(
    ("options", "expected"), [([], "'=a,b,c,d\n'@x,'+y,-5,-2.5\n"), (["--raw"], "=a,b,c,d\n@x,+y,-5,-2.5\n")]
)
def test_csv_has_no_formulas_unless_it_is_raw(
    run: Run, shop: Path, tmp_path: Path, options: list[str], expected: str
) -> None:
    query = """SELECT '@x' AS "=a", '+y'::BLOB AS b, -5 AS c, -2.5 AS d"""

    printed = run("sql", shop, query, "--csv", *options).stdout
    run("sql", shop, query, "--output", tmp_path / "output.csv", *options)
    run("sql", shop, f"COPY ({query}) TO '{tmp_path}/copy.csv'", *options)

    assert printed == expected
    assert (tmp_path / "output.csv").read_text() == expected
    assert (tmp_path / "copy.csv").read_text() == expected


def test_it_prints_rows_as_they_come(run: Run, shop: Path) -> None:
    text = "SELECT item, amount FROM orders EMIT CHANGES LIMIT 2"
    assert run("sql", shop, text).stdout == "item        amount\ntea         1500\npot, red    -\n"
    assert run("sql", shop, text, "--csv").stdout == 'item,amount\ntea,1500\n"pot, red",\n'


@pytest.mark.parametrize("name", ["columns", "keys", "key", "deleted"])
def test_a_column_may_have_the_name_of_an_attribute_of_rows(run: Run, shop: Path, name: str) -> None:
    result = run("sql", shop, f'SELECT 3 AS "{name}"', "--csv")

    assert result.stdout == f"{name}\n3\n"


def test_an_error_is_one_line(run: Run, shop: Path) -> None:
    result = run("sql", shop, "SELECT * FROM ordrs")
    assert result.exit_code == 1
    assert result.stdout == ""
    assert "ordrs does not exist" in result.stderr
    assert result.stderr.count("\n") == 1
    assert run("sql", shop, "SELECT 1", "--csv", "--json").exit_code == 2


def test_queries_come_from_standard_input(run: Run, shop: Path) -> None:
    """A `;` ends a query, except in a string; the last one needs none."""
    result = run("sql", shop, "--csv", input="SELECT ';' AS a,\n  2 AS b;\n\nSHOW TABLES; SELECT 3 AS c")
    assert result.exit_code == 0
    assert result.stdout == "a,b\n;,2\nname\norders\nc\n3\n"
    assert result.stderr == ""
    assert run("sql", shop, input="-- one;\nSELECT 1 AS a; /* ; */ ;\n-- two\n").stdout == "a\n1\n"


def test_the_first_wrong_query_of_a_script_ends_it(run: Run, shop: Path) -> None:
    result = run("sql", shop, input="SELECT 1 AS a;\nSELECT * FROM ordrs;\nSELECT 2 AS b;")
    assert result.exit_code == 1
    assert result.stdout == "a\n1\n"
    assert "ordrs does not exist" in result.stderr


def test_insert_once_exits_and_the_next_run_resumes(run: Run, shop: Path) -> None:
    text = "INSERT INTO dear SELECT * FROM orders WHERE amount > 1000 EMIT CHANGES"
    for written in (1, 0):
        lines = run("sql", shop, text, "--once", "--json").stdout.splitlines()
        assert sum(json.loads(line)["written"] for line in lines) == written
    assert run("consume", shop, "dear").stdout == '{"item":"tea","amount":1500}\n'


def test_the_keys_of_a_map_may_be_dates(run: Run, shop: Path) -> None:
    text = "SELECT MAP {DATE '2026-01-01': 7} AS days"
    assert json.loads(run("sql", shop, text, "--json").stdout) == {"days": {"2026-01-01": 7}}
    assert run("sql", shop, text).stdout.splitlines()[1] == '{"2026-01-01": 7}'


def test_numbers_stay_exact_and_null_differs_from_an_empty_string(run: Run, shop: Path) -> None:
    large = str(2**100)
    exact = "12345678901234567890.1234567890"
    text = f"SELECT {large} AS a, {exact} AS b, 0.0000000001 AS c, '' AS d, NULL AS d"
    assert run("sql", shop, text).stdout.splitlines()[1].split() == [large, exact, "0.0000000001", "-"]
    assert run("sql", shop, text, "--csv").stdout == f'a,b,c,d,d\n{large},{exact},0.0000000001,"",\n'
    row = json.loads(run("sql", shop, text, "--json").stdout)
    assert row == {"a": 2**100, "b": exact, "c": "0.0000000001", "d": "", "d_1": None}


def test_control_characters_are_escaped_in_results_and_errors(run: Run, shop: Path) -> None:
    value = "chr(27) || '[2J' || chr(155) || chr(10)"
    assert run("sql", shop, f'SELECT {value} AS "a\tb"').stdout == "a\\tb\n\\x1b[2J\\x9b\\n\n"
    assert run("sql", shop, f"SELECT {value} AS a", "--json").stdout == '{"a": "\\u001b[2J\\u009b\\n"}\n'
    assert "\\x1b[2J\\x9b" in run("sql", shop, f"SELECT error({value})").stderr


def test_semicolons_in_literals_and_comments_do_not_end_a_statement(run: Run, shop: Path) -> None:
    script = """SELECT $x$;'$x$ AS "a;", e'\\';' AS b /* /* ; */ ' */, ['];'][1] AS c; SELECT 2 AS d"""
    assert run("sql", shop, "-", "--csv", input=script).stdout == "a;,b,c\n;',';,];\nd\n2\n"


def test_the_first_keyword_determines_whether_a_statement_writes(run: Run, shop: Path) -> None:
    assert [is_write(text) for text in ("SELECT 'INSERT'", "-- a\n/* b */ drop STREAM s", "")] == [False, True, False]
    assert run("sql", shop, "SELECT * FROM (VALUES (0), (1)) t(lag)", "--once", "--csv").stdout == "lag\n0\n1\n"


def test_output_and_copy_export_the_result(run: Run, shop: Path, tmp_path: Path) -> None:
    query = "SELECT item, amount FROM orders WHERE item <> ')'"
    result = run("sql", shop, query, "--output", tmp_path / "a.parquet")
    assert result.exit_code == 0
    assert result.stdout == ""
    assert result.stderr == f"wrote 2 rows to {tmp_path / 'a.parquet'}\n"
    script = f"""
        copy ({query}) to '{tmp_path}/it''s.csv' (HEADER, DELIMITER ',');
        COPY orders TO '{tmp_path}/all' WITH (FORMAT 'parquet');
    """
    assert run("sql", shop, input=script).exit_code == 0
    assert (tmp_path / "it's.csv").read_text() == 'item,amount\ntea,1500\n"pot, red",\n'
    with duckdb.connect() as database:
        for name in "a.parquet", "all":
            rows = database.read_parquet(str(tmp_path / name)).select("item, amount").fetchall()
            assert rows == [("tea", 1500), ("pot, red", None)]


def test_the_export_of_a_whole_topic_keeps_its_tombstones(run: Run, shop: Path, tmp_path: Path) -> None:
    with kafkalite.connect(shop) as store:
        store.topic("orders").append(None, key=b"gone")
    script = f"COPY orders TO '{tmp_path}/topic.csv'; COPY (FROM orders) TO '{tmp_path}/query.csv';"
    assert run("sql", shop, input=script).exit_code == 0
    *rows, tombstone = (tmp_path / "topic.csv").read_text().splitlines()
    assert rows == (tmp_path / "query.csv").read_text().splitlines()
    assert ",gone," in tombstone


def test_an_invalid_export_writes_nothing(
    run: Run, shop: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "out").mkdir()
    monkeypatch.chdir(tmp_path / "out")

    def check(case: tuple[list[str], int, str]) -> None:
        arguments, status, message = case
        result = run("sql", shop, *arguments, env={"COLUMNS": "200"})
        assert result.exit_code == status
        assert list(Path().iterdir()) == []
        assert message in result.stderr

    cases = [
        (["SELECT 1", "-o", "a.txt"], 2, "use the extension"),
        (["SELECT 1; SELECT 2", "-o", "a.csv"], 2, "exactly one query"),
        (["SELECT 1", "-o", "a.csv", "--json"], 2, "cannot be combined"),
        (["DROP STREAM s", "-o", "a.csv"], 1, "no result to export"),
        (["COPY (SELECT * FROM orders EMIT CHANGES) TO 'a.csv'"], 1, "does not end"),
        (["COPY orders TO 'a.csv' (HEADER false)"], 1, "HEADER false"),
        (["COPY orders TO 'a.json'"], 1, "cannot determine the format"),
        (["COPY orders FROM 'a.csv'"], 1, "kafkalite produce"),
        (["COPY (SELECT 1 TO 'a.csv'"], 1, "this form of COPY"),
        ([f"COPY orders TO '{shop}' (FORMAT csv)"], 1, "the store itself"),
    ]
    for_each(cases)(check)()
