"""`kafkalite sql`: run statements from an argument, a script or a shell, and run persistent queries as a service."""

import contextlib
import os
import signal
import stat
import sys
import threading
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final, NoReturn

import rich_click as click
from click.exceptions import Exit

from kafkalite import KafkaliteError
from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError, examples
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.input_files import STANDARD_INPUT, open_input
from kafkalite.cli.options import encoding_option, json_option, open_store, store_or_url_argument
from kafkalite.cli.service import query_runner_class, showing_log
from kafkalite.cli.sql_shell.session import SqlSession, Terminated
from kafkalite.cli.sql_shell.text import Export, format_of, statements
from kafkalite.runtime.extras import Extra
from kafkalite.system.signals import STOPPING, TERMINATION, handling

TERMINATED: Final = 128 + signal.SIGTERM
"""The exit status when SIGTERM cuts a finite statement short."""
STOP_SECONDS: Final = 8.0
"""How long a service waits for its queries to stop. Docker sends SIGKILL after 10 seconds."""


@click.command(
    cls=StoreCommand,
    epilog=examples(
        "kafkalite sql shop.klite",
        "kafkalite sql shop.klite 'SELECT item, sum(amount) FROM orders GROUP BY item'",
        "kafkalite sql shop.klite 'SELECT * FROM orders' --output orders.parquet",
        "kafkalite sql shop.klite 'SELECT * FROM orders WHERE amount > 1000 EMIT CHANGES'",
        "kafkalite sql shop.klite < report.sql",
        "kafkalite sql shop.klite --run",
    ),
)
@store_or_url_argument
@click.argument("query", required=False)
@click.option(
    "--run", is_flag=True, help="Run the persistent queries until SIGTERM or Ctrl-C. If you pass QUERY, it runs first."
)
@click.option("--once", is_flag=True, help="Stop --run or an INSERT once it has read all existing records.")
@click.option(
    "-o",
    "--output",
    "path",
    type=click.Path(dir_okay=False),
    metavar="FILE",
    help="Write the result to FILE.parquet or FILE.csv.",
)
@click.option("--csv", "as_csv", is_flag=True, help="Print CSV with a header.")
@click.option(
    "--raw", is_flag=True, help="In CSV, put no apostrophe before text that a spreadsheet would run as a formula."
)
@json_option
@encoding_option
def sql(
    store: str,
    query: str | None,
    *,
    run: bool,
    once: bool,
    path: str | None,
    as_csv: bool,
    raw: bool,
    as_json: bool,
    encoding: str | None,
) -> None:
    """Run SQL over topics.

    Without QUERY, it starts a shell, or reads a script from standard input. With --run, it reads standard input only
    if that is a file or QUERY is `-`. Each statement ends with a semicolon.

    Each topic is a table. Its columns are the fields of its values, and _key, _partition, _offset, _timestamp,
    _headers and _error. The SQL is DuckDB's. A name with characters other than letters, digits and _ needs double
    quotes: "order-events". COPY (SELECT …) TO 'FILE.parquet' exports a result, as --output does.

    A query that ends in EMIT CHANGES prints each change as it arrives, until Ctrl-C. CREATE STREAM … AS and CREATE
    TABLE … AS store such a query as a persistent query, and --run runs all persistent queries. INSERT INTO topic
    SELECT … EMIT CHANGES runs in the foreground, and prints its progress.
    """
    if as_csv and as_json:
        raise click.UsageError("--csv and --json both set the format: omit one")
    if path is not None and (run or as_csv or as_json):
        raise click.UsageError("--output cannot be combined with --run, --csv or --json: omit one")

    session = SqlSession(store, once=once, raw=raw)
    if as_csv:
        session.row_format = "raw_csv" if raw else "csv"
    elif as_json:
        session.row_format = "json"

    try:
        with handling(TERMINATION, _terminate):
            if path is not None:
                session.export(_export(query, encoding, path))
            elif run:
                _run_service(session, query, encoding)
            elif query is None and sys.stdin.isatty():
                _run_shell(session)
            else:
                _run_script(session, _script(query, encoding))
    except Terminated:
        raise Exit(0 if run or session.is_streaming else TERMINATED) from None


def _terminate(_: int, __: object) -> NoReturn:
    raise Terminated


def _script(query: str | None, encoding: str | None) -> Iterator[str]:
    """Yield the statements of QUERY or of standard input."""
    if query is None or query == STANDARD_INPUT:
        with open_input(STANDARD_INPUT, encoding) as file:
            yield from statements(file.text())
    else:
        yield from list(statements([query])) or [query]  # An empty query is passed on, so that `Store.sql` reports it.


def _run_script(session: SqlSession, script: Iterable[str]) -> None:
    is_empty = True
    for statement in script:
        is_empty = False
        session.execute(statement)
    if is_empty:
        open_store(session.store).close()  # Even an empty script reports a missing store.


def _export(query: str | None, encoding: str | None, path: str) -> Export:
    file_format = format_of(path)
    if file_format is None:
        raise click.UsageError(f"cannot determine the format of {path!r}: use the extension .parquet or .csv")
    script = [] if query is None and sys.stdin.isatty() else list(_script(query, encoding))
    if len(script) != 1:
        raise click.UsageError(f"--output needs exactly one query, but there are {len(script)}")
    return Export(script[0], Path(path), file_format)


def _run_shell(session: SqlSession) -> None:
    with Extra("the SQL shell", "cli", "prompt-toolkit", error=CommandFailedError):
        from kafkalite.cli.sql_shell.shell import Shell  # noqa: PLC0415  (scripts do not wait for prompt_toolkit)
    Shell(session).run()


@contextlib.contextmanager
def _exiting_if_stuck(signals: list[int]) -> Iterator[None]:
    """Exit if the block continues long after a signal, waiting for a server. Commits are atomic, so that is safe."""
    finished = threading.Event()

    def watch() -> None:
        while not finished.wait(STOP_SECONDS / 10):
            if signals and not finished.wait(STOP_SECONDS):
                output.print_message(f"the queries have not stopped within {STOP_SECONDS:g} s: exiting without them")
                os._exit(TERMINATED)

    threading.Thread(target=watch, name="kafkalite-sql-exit", daemon=True).start()
    try:
        yield
    finally:
        finished.set()


def _run_service(session: SqlSession, query: str | None, encoding: str | None) -> None:
    """Execute the script, if there is one, and then run the persistent queries."""
    runner_class = query_runner_class()
    if query is not None or _is_stdin_a_file():
        # An INSERT in the script stops once it has caught up, and the runner then continues it.
        _run_script(replace(session, once=True, hands_over=True), _script(query, encoding))

    signals: list[int] = []
    with showing_log(), _exiting_if_stuck(signals), open_store(session.store, write=True) as opened:
        runner = runner_class(opened)

        def stop(number: int, _: object) -> None:
            if signals and number == signal.SIGINT:  # a second Ctrl-C does not wait
                raise KeyboardInterrupt
            signals.append(number)
            runner.stop()

        with handling(STOPPING, stop):
            if not session.once:
                output.print_message(f"running the persistent queries of {session.store}; press Ctrl-C to stop")
                runner.run()
            else:
                try:
                    runner.run(until="end")
                except KafkaliteError:
                    session.execute("SHOW QUERIES")
                    _print_late_count(runner.late_count)
                    raise

    is_interrupted = signal.SIGINT in signals
    if session.once and not is_interrupted:
        session.execute("SHOW QUERIES")
    _print_late_count(runner.late_count)
    if is_interrupted:
        raise KeyboardInterrupt


def _print_late_count(count: int) -> None:
    if count:
        output.print_message(f"left out {output.plural(count, 'late record')}: see each query's topic NAME.late")


def _is_stdin_a_file() -> bool:
    """Return whether standard input is a regular file. A service may inherit a pipe that is never closed."""
    try:
        return stat.S_ISREG(os.fstat(0).st_mode)
    except OSError:
        return False
