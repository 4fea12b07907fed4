"""`kafkalite sql` with persistent queries and retractions. Signals are tested in `tests/integration`."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite.cli.sql_shell.result_output import Format, print_rows
from tests.unit.cli.conftest import Run

pytest.importorskip("duckdb")

LARGE = "CREATE STREAM large AS SELECT * FROM orders WHERE amount > 1000 EMIT CHANGES"


@pytest.fixture
def shop(path: Path) -> Path:
    with kafkalite.connect(path) as store:
        store.topic("orders", value=kafkalite.JSON).append_many([{"item": "tea", "amount": n} for n in (1500, 2)])
    return path


def test_a_declaration_creates_the_store_and_prints_a_sentence(run: Run, path: Path) -> None:
    assert run("sql", path, LARGE).exit_code == 1
    assert not path.exists()
    result = run("sql", path, input="-- first\ncreate stream orders (id BIGINT);")
    assert result.exit_code == 0
    assert result.stdout.count("\n") == 1
    assert path.exists()
    assert "orders" in result.stdout


@pytest.mark.real_time
def test_run_once_catches_up_and_shows_the_queries(run: Run, shop: Path) -> None:
    result = run("sql", shop, "-", "--run", "--once", input=LARGE)
    assert result.exit_code == 0, result.output
    assert result.stdout.endswith(run("sql", shop, "SHOW QUERIES").stdout)
    assert run("consume", shop, "large").stdout == '{"item":"tea","amount":1500}\n'


@pytest.mark.real_time
def test_a_failed_query_is_exit_status_1(run: Run, shop: Path) -> None:
    create = "CREATE STREAM numbers AS SELECT item::INTEGER AS n FROM orders EMIT CHANGES"
    assert run("sql", shop, create).exit_code == 0
    result = run("sql", shop, "--run", "--once")
    assert result.exit_code == 1
    assert "numbers" in result.stdout
    assert "tea" in result.stderr


@pytest.mark.parametrize(
    ("row_format", "expected"),
    [
        ("table", ["item        n", "tea         1", "tea         -           <TOMBSTONE>"]),
        ("csv", ["item,n,_deleted", "tea,1,false", "tea,,true"]),
        ("json", ['{"item": "tea", "n": 1}', '{"item": "tea", "n": null, "_deleted": true}']),
    ],
)
def test_a_retraction_is_marked(row_format: Format, expected: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with kafkalite.connect(":memory:") as store:
        orders = store.topic("orders", value=kafkalite.JSON)
        orders.append({"item": "tea"})
        result = store.sql("SELECT item, count(*) AS n FROM orders GROUP BY item HAVING count(*) < 2 EMIT CHANGES")
        first = next(result)
        orders.append({"item": "tea"})
        print_rows(result, iter([first, next(result)]), row_format)
    assert capsys.readouterr().out.splitlines() == expected


def test_warnings_go_to_standard_error(run: Run, path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("clicks").append_many([b"{}"] * 3, timestamps_ms=[0, 5000, 1])
    window = "WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 0 SECONDS)"

    result = run("sql", path, f"SELECT count(*) FROM clicks {window} EMIT FINAL LIMIT 1")

    assert result.exit_code == 0
    assert "warning: records that arrive after their window has closed" in result.stderr


def test_a_malformed_record_fails_a_query_and_an_export(run: Run, path: Path, tmp_path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("orders").append_many([b'{"n": 1}', b'{"n": 2}', b"{not JSON"])
    export = tmp_path / "orders.csv"

    query_result = run("sql", path, "SELECT sum(n) FROM orders")
    export_result = run("sql", path, "SELECT * FROM orders", "--output", export)

    assert query_result.exit_code == 1
    assert "offset 2" in query_result.stderr
    assert export_result.exit_code == 1
    assert not export.exists()


COUNTS = "SELECT count(*) AS n FROM clicks WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 0 SECONDS) EMIT FINAL"


@pytest.fixture
def clicks(path: Path) -> Path:
    """A topic with a late record, and an empty partition."""
    with kafkalite.connect(path) as store:
        store.topic("clicks", partitions=2).append_many([b"{}"] * 3, timestamps_ms=[0, 5000, 1], partition=0)
    return path


@pytest.mark.real_time
def test_the_last_line_counts_the_late_records(run: Run, clicks: Path) -> None:
    result = run("sql", clicks, f"CREATE TABLE counts AS {COUNTS}", "--run", "--once")

    assert "1 late record:" in result.stderr.splitlines()[-1]


def test_an_insert_that_runs_once_does_not_wait_for_an_empty_partition(run: Run, clicks: Path) -> None:
    run("sql", clicks, f"INSERT INTO counts {COUNTS}", "--once")

    assert '"n":1' in run("consume", clicks, "counts").stdout


@pytest.mark.parametrize("options", [(), ("--dry-run",)])
def test_resend_refuses_late_records(run: Run, clicks: Path, options: tuple[str, ...]) -> None:
    run("sql", clicks, f"INSERT INTO counts WITH (query_id = 'q') {COUNTS}", "--once")

    result = run("resend", clicks, "q.late", *options)

    assert result.exit_code != 0
    assert "late record" in result.stderr


JOIN_SCRIPT = """
    CREATE TABLE totals AS SELECT item, sum(amount) AS total FROM orders GROUP BY item;
    INSERT INTO shares SELECT total FROM orders JOIN totals ON orders.item = totals.item EMIT CHANGES;
"""


def test_an_insert_that_runs_once_fails_if_nobody_fills_its_table(run: Run, shop: Path) -> None:
    result = run("sql", shop, JOIN_SCRIPT, "--once")

    assert result.exit_code != 0
    assert "'totals'" in result.stderr


@pytest.mark.real_time
def test_a_script_leaves_a_waiting_join_to_the_runner(run: Run, shop: Path) -> None:
    run("sql", shop, JOIN_SCRIPT, "--run", "--once")

    assert run("consume", shop, "shares").stdout == '{"total":1502}\n' * 2
