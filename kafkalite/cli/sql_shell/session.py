"""Executes the statements of `kafkalite sql`, whether they come from an argument, a script or the shell.

COPY is handled here and not in `Store.sql`, which must never write files: the console passes it untrusted text.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from kafkalite import QueryResult, Row
from kafkalite.api.query_result import source_of
from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError
from kafkalite.cli.options import connect, is_url, open_store
from kafkalite.cli.sql_shell.result_output import Format, print_rows
from kafkalite.cli.sql_shell.text import Export, first_keyword, is_declaration, is_write, parse_copy

if TYPE_CHECKING:
    from kafkalite.sql.persistent import Insertion

MAX_CHARACTERS: Final = 2000
"""The limit for one value in a result whose number of rows is limited."""


class Terminated(KeyboardInterrupt):
    """The process received SIGTERM. It interrupts a statement as Ctrl-C does."""


class Printed(NamedTuple):
    """How much of a result was printed."""

    rows: int
    is_truncated: bool


@dataclass
class SqlSession:
    """A store and the output options. The store is open only during a statement, and writable only if necessary."""

    store: str
    row_format: Format = "table"
    once: bool = False
    """Whether an INSERT stops when it has caught up."""
    hands_over: bool = False
    """Whether a runner continues such an INSERT."""
    raw: bool = False
    """Whether CSV files keep text that a spreadsheet would run as a formula."""
    is_streaming: bool = False
    """Whether the latest statement runs until it is stopped."""

    def execute(self, statement: str, max_rows: int | None = None) -> Printed | None:
        """Execute a statement, and print its result. Return None if it has no rows to print, like CREATE or COPY.

        A finite query stops after `max_rows`.
        """
        keyword = first_keyword(statement)
        self.is_streaming = keyword == "INSERT"
        if keyword == "COPY":
            self.export(parse_copy(statement))
            return None

        needs_write = is_write(statement)
        opened = connect(self.store) if is_declaration(statement) else open_store(self.store, write=needs_write)
        with opened:
            result = opened.sql(statement)
            self.is_streaming = result.is_endless
            if self.once and keyword == "INSERT":
                insertion = cast("Insertion", source_of(result))
                insertion.purpose = "handover" if self.hands_over else "once"
            try:
                return self._print(result, keyword, None if result.is_endless else max_rows)
            finally:
                _print_warnings(result)

    def _print(self, result: QueryResult, keyword: str, max_rows: int | None) -> Printed | None:
        """Print a result, as for `execute`. In the table format, messages and plans are plain text."""
        if keyword in ("CREATE", "DROP") and self.row_format == "table":
            for row in result:
                output.print_line(row["message"])
            return None
        if keyword == "EXPLAIN" and self.row_format == "table":
            for row in result:  # the plan is a drawing of several lines
                for line in row[-1].splitlines():
                    output.print_line(line)
            return None

        rows = _until_caught_up(result) if self.once and keyword == "INSERT" else result
        if max_rows is None:
            return Printed(print_rows(result, rows, self.row_format), is_truncated=False)
        count = print_rows(result, islice(rows, max_rows), self.row_format, MAX_CHARACTERS)
        return Printed(count, is_truncated=next(rows, None) is not None)

    def export(self, export: Export) -> None:
        """Write the result of a query to a file."""
        query, path, file_format = export
        if is_write(query):
            raise CommandFailedError(f"{first_keyword(query)} has no result to export: use a SELECT")
        with open_store(self.store) as opened:
            if not is_url(self.store) and path.exists() and path.samefile(Path(self.store)):
                raise CommandFailedError(f"{path} is the store itself: export to another file")
            result = opened.sql(query)
            count = result.to_parquet(path) if file_format == "parquet" else result.to_csv(path, raw=self.raw)
        output.print_message(f"wrote {output.plural(count, 'row')} to {path}")


def _until_caught_up(progress: QueryResult) -> Iterator[Row]:
    for row in progress:
        yield row
        if row["lag"] == 0:
            return


def _print_warnings(result: QueryResult) -> None:
    for warning in result.warnings:
        output.print_message(f"warning: {warning}")
