"""The SQL shell, with prompt_toolkit's pipe input.

`tests/integration/cli/sql_shell/test_shell.py` uses a real terminal.
"""

import io
import re
import sys
from collections.abc import Callable
from contextlib import closing, redirect_stderr, redirect_stdout
from functools import partial
from pathlib import Path

import pytest
from prompt_toolkit.application import create_app_session
from prompt_toolkit.completion import CompleteEvent
from prompt_toolkit.document import Document
from prompt_toolkit.input import create_pipe_input
from prompt_toolkit.output import DummyOutput
from rich.cells import cell_len

import kafkalite
from kafkalite.cli.sql_shell.completion import KEYWORD_STYLE, STYLES, SqlCompleter, SqlLexer
from kafkalite.cli.sql_shell.result_output import print_rows
from kafkalite.cli.sql_shell.session import SqlSession
from kafkalite.cli.sql_shell.shell import Shell
from tests.kit.table import for_each

pytest.importorskip("duckdb")
pytestmark = pytest.mark.real_time

Type = Callable[[str], str]
CTRL_C = "\x03"
CTRL_D = "\x04"


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture(autouse=True)
def environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"XDG_STATE_HOME": str(tmp_path / "state"), "TERM": "dumb", "COLUMNS": "80"}.items():
        monkeypatch.setenv(name, value)


@pytest.fixture
def shop(path: Path) -> Path:
    with kafkalite.connect(path) as store:
        store.topic("orders", value=kafkalite.JSON).append({"item": "tea", "amount": 3, "unit price": 2, "group": 1})
        store.topic("order-events", value=kafkalite.JSON).append({"action": "paid", "item": "tea"})
    return path


@pytest.fixture
def type_in(shop: Path) -> Type:
    """Type keys into a new shell, and return what it printed."""

    def run(keys: str) -> str:
        screen = Terminal()
        with create_pipe_input() as pipe, create_app_session(pipe, DummyOutput()):
            pipe.send_text(keys + CTRL_D)
            with redirect_stdout(screen), redirect_stderr(screen):
                Shell(SqlSession(str(shop))).run()
        return re.sub(r"\([\d.]+ m?s\)", "(time)", screen.getvalue())

    return run


def test_errors_and_ctrl_c_keep_the_shell(type_in: Type) -> None:
    shown = type_in(f"SELECT 'canceled'\r{CTRL_C}SELECT nope;\r.bad\rhelp\rSELECT ';' AS a,\rNULL AS b, '' AS c;\r")
    assert "canceled" not in shown
    assert all(text in shown for text in ("error: Binder Error", "'.bad' is not", "Ctrl-R"))
    assert shown.endswith("a     b  c\n;  NULL\n1 row (time)\n")


@pytest.mark.needs("modes")
def test_the_history_is_saved_in_a_private_file(type_in: Type, tmp_path: Path) -> None:
    type_in("SELECT\r6 * 7;\r")
    path = tmp_path / "state" / "kafkalite" / "sql_history"
    assert "+SELECT\n+6 * 7;\n" in path.read_text()
    assert path.stat().st_mode & 0o777 == 0o600


def test_the_shell_works_without_a_history_file(type_in: Type, tmp_path: Path) -> None:
    (tmp_path / "state").touch()
    shown = type_in("SELECT 6 * 7;\r.quit\rSELECT 'too late';\r")
    assert "XDG_STATE_HOME" in shown
    assert "42" in shown
    assert "too late" not in shown


def test_a_huge_result_is_cut_off(type_in: Type) -> None:
    shown = type_in("FROM range(1000000000000);\r.maxrows 2\rSELECT repeat('12345 ', 100000) FROM range(2);\r")
    assert "   39\nfirst 40 rows (time)\nThere are more rows" in shown
    assert shown.endswith("characters)\n2 rows (time)\n")
    assert len(shown) < 10_000
    assert set(re.findall(r"\b12\d+", shown)) == {"12345"}


def test_no_width_splits_a_number(shop: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    numbers = [str(2**100), "-1234567890.0123456789", "1.5e-07", "987654321012", "987654321013"]
    query = f"""
        SELECT {numbers[0]} AS a_rather_long_column_name, {numbers[1]} AS b, {numbers[2]} AS c,
            [{numbers[3]}, {numbers[4]}] AS d, repeat('茶', 30) AS e
    """
    with kafkalite.connect(shop) as store:
        result = store.sql(query)
        rows = list(result)
    for width in range(1, 180):
        monkeypatch.setenv("COLUMNS", str(width))
        with redirect_stdout(Terminal()):
            print_rows(result, iter(rows), "table")
            shown = sys.stdout.getvalue()
        assert all(number in shown for number in numbers), width
        assert shown.count("茶") == 30
        too_long = [line for line in shown.splitlines() if cell_len(line) > width]
        assert all(" " not in line for line in too_long), width  # a single word, which cannot fit
    assert len(shown.splitlines()) == 2


def test_completion(shop: Path) -> None:
    cases = [
        ("sel|", ["select"]),
        ("SELECT * FROM ord|", ['"order-events"', "orders"]),
        ("SELECT * FROM order-e|", ['"order-events"']),
        ('DESCRIBE "order-|', ['"order-events"']),
        ("SELECT am|", ["amount"]),
        ("SELECT ite|", ["item"]),
        ("SELECT act| FROM orders", []),
        ("SELECT uni| FROM Orders", ['"unit price"', "union"]),
        ('SELECT "a| FROM orders', ['"amount"']),
        ("SELECT * FROM orders WHERE GRO|", ['"group"', "GROUP"]),
        ('SELECT e.a| FROM orders o JOIN "order-events" AS e USING (item)', ["action"]),
        ('SELECT * FROM "order-events" e, orders o WHERE o.a|', ["amount"]),
        ("SELECT o.am|", ["amount"]),
        ('FROM "order-events"; SELECT act| FROM orders; FROM "order-events"', []),
        ("SELECT 'am|", []),
        ("SELECT 1 -- am|", []),
    ]
    with closing(SqlCompleter(partial(kafkalite.connect, shop, read_only=True))) as completer:

        def check(case: tuple[str, list[str]]) -> None:
            text, expected = case
            document = Document(text.replace("|", ""), text.index("|"))
            assert [completion.text for completion in completer.get_completions(document, CompleteEvent())] == expected

        for_each(cases)(check)()


def test_highlighting_spans_lines() -> None:
    line = SqlLexer().lex_document(Document("select 'a\nfrom' x"))
    assert [[part for part in line(number) if part[0]] for number in (0, 1)] == [
        [(KEYWORD_STYLE, "select"), (STYLES["string"], "'a")],
        [(STYLES["string"], "from'")],
    ]
