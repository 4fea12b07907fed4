'''Splits a CSV file into blocks of whole rows, and those into cells. Needs pyarrow (extra `sql`).

Arrow does not report which cells were quoted. So each quote is tripled before the text is parsed, which leaves the
quotes in the cell. Such a *marked* cell starts with a quote only if it was quoted, and `unmark` returns its text:

    in the file     marked          text
    12              12              12
    "12"            "12"            12
    "a,b"           "a,b"           a,b
    5" disk         5""" disk       5" disk

Arrow also accepts a quote that is never closed, and knows no line numbers. Python's `csv` supplies both.
'''

import csv
import io
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import chain, islice
from typing import IO, Final

import pyarrow as pa
from pyarrow import compute
from pyarrow import csv as arrow_csv

from kafkalite.cli.csv_layout import Layout, TableError

BLOCK_CHARACTERS: Final = 1 << 20
QUOTE: Final = '"'
TRIPLED_QUOTE: Final = 3 * QUOTE
_BLANK_CELL: Final = r'^([ \t]*|"[ \t]*")$'


@dataclass
class Block:
    """Whole rows of a file, with tripled quotes."""

    text: str
    first_line: int
    layout: Layout

    def cells(self, width: int) -> pa.RecordBatch:
        """Return the marked cells of the rows that are not blank. Raises `TableError` for a row of another width."""
        data = self._without_spacing().encode()
        names = list(map(str, range(width)))
        syntax = arrow_csv.ParseOptions(
            delimiter=self.layout.separator, newlines_in_values=True, invalid_row_handler=self._skip_blank
        )
        try:
            table = arrow_csv.read_csv(
                pa.py_buffer(data),
                arrow_csv.ReadOptions(column_names=names, use_threads=False, block_size=len(data) + 1),
                syntax,
                arrow_csv.ConvertOptions(column_types=dict.fromkeys(names, pa.string()), check_utf8=False),
            )
        except pa.ArrowInvalid:
            self._check_widths(width)
            raise
        return _without_blank_rows(pa.record_batch([column.combine_chunks() for column in table.columns], names))

    def place_of(self, index: int) -> str:
        """Return the line on which a row of `cells` starts."""
        line, _ = next(islice(self._filled_rows(), index, None))
        return f"line {line}"

    def _without_spacing(self) -> str:
        """Return the text without the spaces that precede its cells, which Arrow cannot skip."""
        if not self.layout.is_spaced:
            return self.text
        cell_start = rf"(?<![^{re.escape(self.layout.separator)}\r\n])"
        return re.sub(rf'{cell_start} *((?:"[^"]*")*)', r"\1", self.text)

    def _filled_rows(self) -> Iterator[tuple[int, list[str]]]:
        for line, _, cells in _rows(io.StringIO(self.text, newline=""), self.layout, self.first_line):
            if not _is_blank(cells):
                yield line, cells

    def _skip_blank(self, row: arrow_csv.InvalidRow) -> str:
        return "skip" if _is_blank(row.text.split(self.layout.separator)) else "error"

    def _check_widths(self, width: int) -> None:
        separator = self.layout.separator
        for line, cells in self._filled_rows():
            if len(cells) != width:
                raise TableError(
                    f"the header has {width} columns, but this row has {len(cells)}, split at {separator!r}: "
                    "give it one cell for each column, and quote cells that contain the separator. If the file was "
                    "misread, pass --separator or --header-line",
                    f"line {line}",
                )


class BlockReader:
    """One pass over a file. Reading raises `TableError`."""

    def __init__(self, text: IO[str], layout: Layout) -> None:
        """Read the header from `text`, which is at the start of the file and does not translate line ends."""
        self._text = text
        self._layout = layout
        self._lines = (line.replace(QUOTE, TRIPLED_QUOTE) for line in iter(text.readline, ""))

        for _ in range(layout.header_line - 1):
            text.readline()
        _, self._next_line, header = next(_rows(self._lines, self._layout, layout.header_line))
        self.names: list[str] = [name.strip() for name in unmark(pa.array(header, pa.string())).to_pylist()]

    def __iter__(self) -> Iterator[Block]:
        while text := self._text.read(BLOCK_CHARACTERS) + self._text.readline():
            if QUOTE in text:
                text = self._complete_last_row(text.replace(QUOTE, TRIPLED_QUOTE))
            yield Block(text, self._next_line, self._layout)
            self._next_line += text.count("\n")
            if "\r" in text:
                self._next_line += text.count("\r") - text.count("\r\n")

    def _complete_last_row(self, text: str) -> str:
        """Check the quotes of `text`, and add the following lines that belong to its last quoted cell."""
        lines = io.StringIO(text, newline="").readlines()
        end_line = self._next_line + len(lines)
        added_lines = []

        def following_lines() -> Iterator[str]:
            for line in self._lines:
                added_lines.append(line)
                yield line

        for _, next_line, _ in _rows(chain(lines, following_lines()), self._layout, self._next_line):
            if next_line >= end_line:
                break
        return text + "".join(added_lines)


def limit_cells(max_record_bytes: int) -> None:
    """Bound the text that a quote which is never closed makes Python's `csv` read. This affects the whole process."""
    csv.field_size_limit(min(len(TRIPLED_QUOTE) * max_record_bytes + BLOCK_CHARACTERS, 2**31 - 1))


def unmark(cells: pa.Array) -> pa.Array:
    """Return the text of marked cells."""
    is_quoted = compute.starts_with(cells, QUOTE)
    if is_quoted.true_count:
        cells = compute.if_else(is_quoted, compute.utf8_slice_codeunits(cells, 1, -1), cells)
    return compute.replace_substring(cells, TRIPLED_QUOTE, QUOTE)


def _rows(lines: Iterable[str], layout: Layout, first_line: int) -> Iterator[tuple[int, int, list[str]]]:
    """Yield the number of each row's first line, that of the line after the row, and its cells."""
    reader = csv.reader(lines, delimiter=layout.separator, skipinitialspace=layout.is_spaced, strict=True)
    line = first_line
    try:
        for cells in reader:
            next_line = first_line + reader.line_num
            yield line, next_line, cells
            line = next_line
    except csv.Error as error:
        if "field limit" in str(error):
            message = "a quote is never closed, or a cell exceeds max_message_bytes: close it, or increase that limit"
        else:
            message = 'a quote is never closed, or is inside a quoted cell: close it, or write it twice, as ""'
        raise TableError(message, f"line {line}") from error


def _is_blank(cells: list[str]) -> bool:
    return all(re.fullmatch(_BLANK_CELL, cell) for cell in cells)


def _without_blank_rows(batch: pa.RecordBatch) -> pa.RecordBatch:
    is_blank = pa.repeat(pa.scalar(value=True), len(batch))
    for cells in batch.columns:
        is_blank = compute.and_(is_blank, compute.match_substring_regex(cells, _BLANK_CELL))
        if not is_blank.true_count:
            return batch
    return batch.filter(compute.invert(is_blank))
