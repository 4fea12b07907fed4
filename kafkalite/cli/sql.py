"""`kafkalite sql`: run queries over topics, and print their rows as tables, CSV or JSON."""

import contextlib
import csv
import json
import re
import sqlite3
import sys
from collections.abc import Iterator, Sequence
from datetime import datetime
from decimal import Decimal
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import rich_click as click

from kafkalite import KafkaliteError
from kafkalite.cli import output
from kafkalite.cli.app import examples, show_error
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.options import json_option, open_store, store_or_url_argument
from kafkalite.console.display import for_json

if TYPE_CHECKING:
    from kafkalite import QueryResult

MIN_WIDTH: Final = 10
"""The minimum width of a column in streaming output."""
PROMPT: Final = "sql> "
NOTHING: Final = re.compile(r"(?:\s|;|--.*|/\*(?:.|\n)*?\*/)*+")
"""Text without a query."""


@click.command(
    cls=StoreCommand,
    epilog=examples(
        "kafkalite sql shop.klite 'SELECT * FROM orders LIMIT 10'",
        "kafkalite sql shop.klite 'SELECT item, sum(amount) FROM orders GROUP BY item'",
        "kafkalite sql shop.klite 'SELECT * FROM orders WHERE _timestamp > now() - INTERVAL 1 HOUR' --csv > orders.csv",
        "kafkalite sql shop.klite 'DESCRIBE orders'",
        "kafkalite sql shop.klite 'SELECT * FROM orders WHERE amount > 1000 EMIT CHANGES'",
        "kafkalite sql shop.klite",
        "kafkalite sql shop.klite < report.sql",
    ),
)
@store_or_url_argument
@click.argument("query", required=False)
@click.option("--once", is_flag=True, help="Stop an INSERT once it has read all existing records.")
@click.option("--csv", "as_csv", is_flag=True, help="Print CSV with a header.")
@json_option
def sql(store: str, query: str | None, *, once: bool, as_csv: bool, as_json: bool) -> None:
    """Run an SQL query over topics.

    Without QUERY, it prompts for queries until Ctrl-D, or reads them from standard input. Each ends with a semicolon.

    Each topic is a table. Its columns are the fields of its JSON values, and _key, _partition, _offset, _timestamp,
    _headers and _error. The SQL is DuckDB's. A name with characters other than letters, digits and _ needs double
    quotes: "order-events".

    A query that ends in EMIT CHANGES prints each match as it arrives, until Ctrl-C. INSERT INTO topic SELECT … EMIT
    CHANGES appends the matches to another topic, and prints how many records were read, written, and are still to be
    read.
    """
    if as_csv and as_json:
        raise click.UsageError("--csv and --json both set the format: omit one")
    run = partial(_run, store, once=once, as_csv=as_csv, as_json=as_json)
    if query is not None:
        run(query)
        return
    open_store(store).close()  # fail early if it cannot be opened
    is_asking = sys.stdin.isatty()
    for one in _queries():
        try:
            run(one)
        except KafkaliteError as error:
            if not is_asking:
                raise
            show_error(error)
        except KeyboardInterrupt:  # stops the query, which may be endless
            if not is_asking:
                raise


def _queries() -> Iterator[str]:
    """Yield the queries in standard input. The last one needs no semicolon."""
    text = ""
    for line in _lines():
        *parts, rest = line.split(";")
        for part in parts:
            text += f"{part};"
            if sqlite3.complete_statement(text):  # the `;` is not in a string or comment
                if not NOTHING.fullmatch(text):
                    yield text
                text = ""
        text += rest
    if not NOTHING.fullmatch(text):
        yield text


def _lines() -> Iterator[str]:
    if not sys.stdin.isatty():
        yield from sys.stdin
        return
    output.note("a query ends with a semicolon; SHOW TABLES; lists the topics; Ctrl-D or exit quits")
    with contextlib.suppress(ImportError):
        import readline  # noqa: F401, PLC0415  (adds line editing and history to `input`)
    while True:
        try:
            line = input(PROMPT)
        except EOFError:
            click.echo()
            return
        if line.strip(" .;").lower() in ("exit", "quit"):
            return
        yield f"{line}\n"


def _run(store: str, query: str, *, once: bool, as_csv: bool, as_json: bool) -> None:
    with open_store(store, write="INSERT" in query.upper()) as opened:
        result = opened.sql(query)
        rows = _to_the_end(result) if once and "lag" in result.columns else result
        if as_json:
            for row in rows:
                output.print_json(for_json(dict(row)))
        elif as_csv:
            _print_csv(result, rows)
        elif result.is_endless:
            _print_rows(rows)
        else:
            _print_table(result)


def _to_the_end(progress: "QueryResult") -> Iterator[Any]:
    """Yield the progress of an INSERT until it has read everything."""
    for row in progress:
        yield row
        if row["lag"] == 0:
            return


def _print_csv(result: "QueryResult", rows: Iterator[Any]) -> None:
    lines = csv.writer(sys.stdout, lineterminator="\n")
    names = result.columns
    if names:
        lines.writerow(names)
    for row in rows:
        if not names:  # they were not known before the first record
            names = row.columns
            lines.writerow(names)
        lines.writerow(map(_text, row))
        if result.is_endless:
            output.flush()


def _print_table(result: "QueryResult") -> None:
    rows = list(result)
    numbers = [name for name, *column in zip(result.columns, *rows, strict=True) if _are_numbers(column)]
    output.print_table(result.columns, [[_text(value) for value in row] for row in rows], right=numbers)


def _print_rows(rows: Iterator[Any]) -> None:
    """Print each row as it arrives. A column becomes wider when a value needs it."""
    widths: list[int] = []
    for row in rows:
        cells = [_text(value) or "-" for value in row]
        if not widths:
            widths = [max(MIN_WIDTH, len(name)) for name in row.columns]
            _print_cells(row.columns, widths)
        widths = [max(width, len(cell)) for width, cell in zip(widths, cells, strict=True)]
        _print_cells(cells, widths)


def _print_cells(cells: Sequence[str], widths: Sequence[int]) -> None:
    click.echo("  ".join(cell.ljust(width) for cell, width in zip(cells, widths, strict=True)).rstrip())


def _are_numbers(column: Sequence[Any]) -> bool:
    return all(isinstance(value, int | float | Decimal | None) and not isinstance(value, bool) for value in column)


def _text(value: Any) -> str | None:
    """Format a value as text, or return None for a null. Nested values are JSON."""
    if isinstance(value, datetime):
        return value.isoformat(sep=" ")
    if isinstance(value, dict | list):
        return json.dumps(for_json(value), ensure_ascii=False, default=str)
    return None if value is None else str(value)
