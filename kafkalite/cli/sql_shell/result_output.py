"""Prints the rows of a query as a table, CSV or JSON, without holding a large result in memory.

On a terminal, rows that are too wide for a table are printed with one field per line, like psql's expanded display.
A line never breaks inside a number. In a pipe, a row is always one line.

A row that a streaming query retracts is printed again, marked as deleted.
"""

import json
import re
import shutil
import sys
from collections.abc import Iterable, Iterator, Sequence
from decimal import Decimal
from itertools import islice
from typing import Final, Literal

import rich_click as click
from rich.cells import cell_len

from kafkalite import QueryResult
from kafkalite.api.query_result import Row, change_of
from kafkalite.cli import output, styled
from kafkalite.formats.row_text import as_text, csv_line, for_json, unique_names
from kafkalite.runtime.log import printable

Format = Literal["table", "csv", "raw_csv", "json"]

BATCH_ROWS: Final = 10_000
"""The number of rows that are measured before they are printed. A later batch may widen a column."""
MIN_STREAMING_WIDTH: Final = 10
"""The initial width of a column whose values are not known yet."""
GAP: Final = "  "
TOMBSTONE: Final = "<TOMBSTONE>"
DELETED: Final = "_deleted"
_UNBREAKABLE: Final = re.compile(r"[\w.:+-]+|.", re.ASCII)


def print_rows(result: QueryResult, rows: Iterator[Row], row_format: Format, max_characters: int | None = None) -> int:
    """Print rows of a result, and return their number. In a table, text is cut off after `max_characters`."""

    def new_printer() -> _Table | _Csv | _Json:
        if row_format == "table":
            return _Table(is_streaming=result.is_endless, max_characters=max_characters)
        if row_format in ("csv", "raw_csv"):
            return _Csv(may_retract=result.may_retract, raw=row_format == "raw_csv")
        return _Json()

    printer = new_printer()
    count = 0
    columns = result.columns if result.is_endless else ()
    if columns:
        _write(printer.lines(columns, []))

    batch_rows = 1 if result.is_endless else BATCH_ROWS
    while batch := list(islice(rows, batch_rows)):
        if batch[0].keys() != columns:
            # A streaming `SELECT *` gets a column for each new field, and with it a new header.
            printer = new_printer()
            columns = batch[0].keys()
        _write(printer.lines(columns, batch))
        count += len(batch)

    if not count and not result.is_endless:
        _write(printer.lines(result.columns, []))
    return count


def _write(lines: Iterable[str]) -> None:
    sys.stdout.writelines(f"{line}\n" for line in lines)
    output.flush()


class _Json:
    def lines(self, columns: Sequence[str], rows: Sequence[Row]) -> Iterator[str]:
        *names, deleted = unique_names([*columns, DELETED])
        for row in rows:
            members = dict(zip(names, map(for_json, row), strict=True))
            if change_of(row).deleted:
                members[deleted] = True
            yield output.printable_json(json.dumps(members, ensure_ascii=False))


class _Csv:
    """Prints CSV with a header. If rows may be retracted, each line has the additional column `DELETED`."""

    def __init__(self, *, may_retract: bool, raw: bool) -> None:
        self._raw = raw
        self._may_retract = may_retract
        self._has_header = False
        self._is_terminal = sys.stdout.isatty()

    def lines(self, columns: Sequence[str], rows: Sequence[Row]) -> Iterator[str]:
        if not self._has_header:
            self._has_header = True
            yield self._line([*columns, DELETED] if self._may_retract else columns)
        for row in rows:
            if self._may_retract:
                yield self._line([*row, "true" if change_of(row).deleted else "false"])
            else:
                yield self._line(row)

    def _line(self, values: Sequence[object]) -> str:
        line = csv_line(values, raw=self._raw)
        return printable(line) if self._is_terminal else line


class _Table:
    """Prints aligned columns. It keeps their widths from batch to batch, and they only grow."""

    def __init__(self, *, is_streaming: bool, max_characters: int | None) -> None:
        self._is_streaming = is_streaming
        self._max_characters = max_characters
        self._is_terminal = sys.stdout.isatty()
        self._has_styles = self._is_terminal and styled.console().color_system is not None
        self._null = "NULL" if self._is_terminal else "-"
        self._widths: list[int] = []
        self._is_right: list[bool] = []
        self._has_header = False
        self._count = 0

    def lines(self, columns: Sequence[str], rows: Sequence[Row]) -> Iterator[str]:
        """Yield the lines of a batch of rows, preceded by the header the first time that the table fits the screen."""
        names = [printable(name) for name in columns]
        cells = [[None if value is None else self._text(value) for value in row] for row in rows]
        self._measure(names, rows, cells)

        screen_width = shutil.get_terminal_size().columns if self._is_terminal else sys.maxsize
        spare_width = screen_width - sum(self._widths) - len(GAP) * (len(names) - 1)
        if spare_width >= 0 and not self._has_header:
            self._has_header = True
            yield self._bold(self._line(names))
        elif not rows and not self._is_streaming:
            yield from map(self._bold, names)

        for row, texts in zip(rows, cells, strict=True):
            self._count += 1
            marker = GAP + TOMBSTONE if change_of(row).deleted else ""
            if spare_width >= len(marker):
                yield self._line(texts, marker)
            else:
                yield from self._record(names, texts, marker, screen_width)

    def _text(self, value: object) -> str:
        text = as_text(value)
        if self._max_characters is not None and len(text) > self._max_characters and not _is_number(value):
            kept = text[: self._max_characters]
            # Digits at the cut are dropped, because a part of a number would read as another number.
            kept = kept.rstrip("0123456789.+-") or kept
            text = f"{kept}… ({output.plural(len(text), 'character')})"
        return printable(text)

    def _measure(self, names: Sequence[str], rows: Sequence[Row], cells: Sequence[Sequence[str | None]]) -> None:
        """Widen the columns for these rows. The first rows determine the alignment."""
        if not self._widths:
            self._widths = [MIN_STREAMING_WIDTH if self._is_streaming else 0] * len(names)
            self._is_right = [
                not self._is_streaming and all(row[index] is None or _is_number(row[index]) for row in rows)
                for index in range(len(names))
            ]
        self._widths = [
            max(width, *(cell_len(self._null if text is None else text) for text in column))
            for width, *column in zip(self._widths, names, *cells, strict=True)
        ]

    def _line(self, texts: Sequence[str | None], marker: str = "") -> str:
        parts = []
        for text, width, is_right in zip(texts, self._widths, self._is_right, strict=True):
            padding = " " * (width - cell_len(self._null if text is None else text))
            shown = self._dim(self._null) if text is None else text
            parts.append(padding + shown if is_right else shown + padding)
        return (GAP.join(parts) + marker).rstrip(" ")

    def _record(self, names: Sequence[str], texts: Sequence[str | None], marker: str, width: int) -> Iterator[str]:
        """Yield a row with one field per line. A value that does not fit next to its name goes below it."""
        title = f"-[ row {self._count}{marker} ]"
        yield from map(self._dim, _wrap(title.ljust(min(width, 40), "-"), width))

        indent = min(max(map(cell_len, names)), width // 2) + len(GAP)
        for name, text in zip(names, texts, strict=True):
            value = self._null if text is None else text
            lines = _wrap(value, width - indent)
            if cell_len(name + GAP) <= indent and all(indent + cell_len(line) <= width for line in lines):
                prefix = self._bold(name) + " " * (indent - cell_len(name))
                margin = " " * indent
            else:
                yield from map(self._bold, _wrap(name, width))
                lines = _wrap(value, width - len(GAP))
                has_room_for_gap = all(cell_len(GAP + line) <= width for line in lines)
                margin = GAP if has_room_for_gap else ""
                prefix = margin

            for line in lines:
                shown = self._dim(line) if text is None else line
                yield (prefix + shown).rstrip(" ")
                prefix = margin

    def _bold(self, text: str) -> str:
        return click.style(text, bold=True) if self._has_styles else text

    def _dim(self, text: str) -> str:
        return click.style(text, dim=True) if self._has_styles else text


def _is_number(value: object) -> bool:
    return isinstance(value, int | float | Decimal) and not isinstance(value, bool)


def _wrap(text: str, width: int) -> list[str]:
    """Break text into lines, but not inside a word or a number. One that exceeds the width gets its own line."""
    lines = [""]
    used = 0
    for part in _UNBREAKABLE.findall(text):
        size = cell_len(part)
        if used and used + size > width:
            lines.append("")
            used = 0
        lines[-1] += part
        used += size
    return lines
