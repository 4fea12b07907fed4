"""Finds the separator and the header of a CSV file, from its first rows.

    sep=;                   optional: names the separator, as for Excel
    Sales in March          optional: a title, or several lines of it

    item;price, EUR         the header
    tea;1,50

The separator is the one that splits the header and the rows evenly. Where two readings remain, the file is refused.
"""

import csv
import io
import re
from collections import Counter
from contextlib import suppress
from typing import Final, NamedTuple

SEPARATORS: Final = ",;\t|"
SAMPLE_CHARACTERS: Final = 1 << 16
MAX_TITLE_ROWS: Final = 20

_SEPARATOR_LINE: Final = re.compile(r'"?sep=([\t -~])"?[,;\t|]*(\r\n|\r|\n)', re.IGNORECASE)
_NUMBER_OR_TIME: Final = re.compile(r"\s*[-+]?[0-9][-+0-9.,:/ TZ]*")
_MISSING: Final = re.compile(r"\s*(#?n/?a|null|nan)?\s*", re.IGNORECASE)


class TableError(Exception):
    """A table file is refused. The message has the cause and the remedy, and `place` is such as "line 3"."""

    def __init__(self, message: str, place: str | None = None) -> None:
        super().__init__(message)
        self.place = place


class Layout(NamedTuple):
    """Where a file's table starts, and how it is split. Lines count from 1."""

    separator: str
    header_line: int
    has_title: bool
    is_spaced: bool
    """Whether spaces follow each separator, as in "a, b", and are no part of the cells."""


class _Row(NamedTuple):
    line: int
    cells: list[str]
    follows_blank: bool


class _Reading(NamedTuple):
    """The rows of the sample under one separator."""

    separator: str
    title: list[_Row]
    header: _Row
    body: list[_Row]

    @property
    def width(self) -> int:
        return len(self.header.cells)

    @property
    def even_share(self) -> float:
        """The share of the rows that are as wide as the header."""
        even_rows = [row for row in self.body if len(row.cells) == self.width]
        return len(even_rows) / len(self.body) if self.body else 1

    @property
    def is_spaced(self) -> bool:
        return self.width > 1 and all(cell.startswith(" ") for cell in self.header.cells[1:])

    @property
    def splits_prose(self) -> bool:
        """Whether the header has commas only as a sentence does, as in "price, EUR"."""
        return self.separator == "," and self.is_spaced


def find_layout(sample: str, default_separator: str, separator: str | None, header_line: int | None) -> Layout:
    """Complete what the user has stated with what the first lines of a file show. Raises `TableError`."""
    first_line = header_line or 1
    if separator_line := _SEPARATOR_LINE.match(sample):
        separator = separator or separator_line[1]
        first_line = header_line or 2

    readings = {}
    for candidate in separator or SEPARATORS:
        rows = [row for row in _split(sample, candidate) if row.line >= first_line]
        # A row of only separators is blank, whichever of them the file uses.
        while rows and not "".join(rows[0].cells).strip(SEPARATORS + " "):
            del rows[0]
        if rows:
            title_rows = 0 if header_line else _count_title_rows(rows)
            readings[candidate] = _Reading(candidate, rows[:title_rows], rows[title_rows], rows[title_rows + 1 :])
    if not readings:
        raise TableError("it has no header: a table starts with a row of column names")

    tables = [reading for reading in readings.values() if reading.width > 1]
    if default_separator == "\t" and not separator:
        tables = [reading for reading in tables if not reading.splits_prose]
    if tables:
        best = _choose(tables)
        if not header_line:
            _check_header(best)
    else:
        best = readings.get(default_separator) or next(iter(readings.values()))
        if not separator and not header_line:
            _check_one_column(list(readings.values()))
    return Layout(best.separator, best.header.line, has_title=bool(best.title), is_spaced=best.is_spaced)


def _split(sample: str, separator: str) -> list[_Row]:
    """Return the rows that are not blank."""
    reader = csv.reader(io.StringIO(sample, newline=""), delimiter=separator)
    rows = []
    line = 1
    follows_blank = False
    with suppress(csv.Error):  # A cell is too large. That is reported when the rows are read.
        for cells in reader:
            is_blank = not "".join(cells).strip()
            if not is_blank:
                rows.append(_Row(line, cells, follows_blank))
            follows_blank = is_blank
            line = reader.line_num + 1
    return rows


def _count_title_rows(rows: list[_Row]) -> int:
    """Return how many rows precede the header. That is 0 unless something sets them apart from the table."""
    widths = Counter(len(row.cells) for row in rows)
    width = max(widths, key=lambda width: (widths[width], width))

    count = 0
    for row in rows[:MAX_TITLE_ROWS]:
        is_padded = bool(row.cells[0].strip()) and not "".join(row.cells[1:]).strip()
        if len(row.cells) >= width and not is_padded:
            break
        count += 1
    if count in (0, len(rows)) or len(rows[count].cells) != width:
        return 0

    title, header, body = rows[:count], rows[count], rows[count + 1 :]
    if not body or _NUMBER_OR_TIME.fullmatch(header.cells[0]):
        return 0
    has_only_names = not _has_number(header) and all(header.cells[1:])
    if has_only_names and (header.follows_blank or any(map(_has_number, body))):
        return count

    # The header resembles its rows, as in a table of only text, so the title has to be evident.
    is_heading = all(" " in row.cells[0].strip() and not "".join(row.cells[1:]).strip() for row in title)
    return count if is_heading and width > 2 else 0


def _has_number(row: _Row) -> bool:
    return any(map(_NUMBER_OR_TIME.fullmatch, row.cells))


def _choose(tables: list[_Reading]) -> _Reading:
    """Return the best of the readings that split the header. Raises `TableError` if two are equally good."""

    def rank(reading: _Reading) -> tuple[float, ...]:
        is_tab = reading.separator == "\t"  # Unlike the other separators, a tab is hardly ever part of a name.
        return (reading.even_share, -reading.header.line, is_tab, not reading.splits_prose, reading.width)

    best, *others = sorted(tables, key=rank, reverse=True)
    if others and rank(others[0]) == rank(best):
        raise TableError(
            f"both {best.separator!r} and {others[0].separator!r} split it into {best.width} columns: "
            "pass --separator with the right one",
            f"line {best.header.line}",
        )
    return best


def _check_header(reading: _Reading) -> None:
    """Refuse a header that may be a title of several cells, because the next row has names above numbers."""
    if len(reading.body) < 2:
        return
    header = reading.header
    first_row, *rows = reading.body
    has_only_names = not _has_number(first_row) and not any(map(_MISSING.fullmatch, first_row.cells))
    is_set_apart = first_row.follows_blank or not header.cells[-1].strip()
    if has_only_names and is_set_apart and all(map(_has_number, rows)):
        raise TableError(
            f"it may be a title, or the header: pass --header-line {first_row.line} to skip it, or --header-line "
            f"{header.line} to keep it",
            f"line {header.line}",
        )


def _check_one_column(readings: list[_Reading]) -> None:
    """Refuse a file that may as well be a title above a table: several words, and then rows that split evenly."""
    for reading in readings:
        widths = {len(row.cells) for row in reading.body}
        is_table = len(reading.body) > 1 and len(widths) == 1 and widths != {1}
        # Commas that split a row are refused when it is read, and in a TSV file they are text.
        if is_table and reading.separator != "," and " " in reading.header.cells[0].strip():
            raise TableError(
                f"{reading.header.cells[0]!r} may be a title, or the name of the only column: pass --header-line "
                f"{reading.body[0].line} to skip it, or --header-line {reading.header.line} to read one column",
                f"line {reading.header.line}",
            )
