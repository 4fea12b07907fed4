"""Settles the types of a CSV file's columns, and converts their cells. Needs pyarrow (extra `sql`).

A column starts with a list of possible types. Each block of cells removes those that a cell does not fit, and the first
one that remains at the end of the file is the column's. If none remains, the column is text. Cells are *marked*, as
`csv_blocks` defines.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import pyarrow as pa
from pyarrow import compute, csv

from kafkalite.api.writing.tables import TIME_REWRITES
from kafkalite.cli.csv_blocks import QUOTE, unmark
from kafkalite.cli.csv_layout import TableError

_NULLS: Final = pa.array(csv.ConvertOptions().null_values)
"""What stands for a missing value in a column that is not text, such as NA and NULL."""

_DATE: Final = r"\d{4}-\d\d-\d\d"
_TIME: Final = r"\d\d(:\d\d(:\d\d(\.\d+)?)?)?"
_PADDED: Final = r"^\+|^-?0\d"  # a phone number, a postal code
_INEXACT: Final = (
    rf"{_PADDED}|^-?\d{{16}}|^[-0.,]*[1-9][.,]?(\d[.,]?){{16,}}[1-9]0*$|[eE][-+]?(30[89]|3[1-9]\d|[4-9]\d\d|\d{{4}})"
)
"""Matches a number with more digits, or a larger exponent, than a float holds."""
_CODE: Final = r"^\d+E\d+$"  # Programs write an exponent with a sign, or after a decimal point.
_GROUPED: Final = r"[1-9]\d{0,2}(\.\d{3})+"
_NANOSECONDS: Final = r"\.\d{6}0*[1-9]"


@dataclass(frozen=True)
class CellType:
    """A type that cells can be converted to."""

    arrow: pa.DataType
    pattern: str
    """Matches all of a cell that can be converted."""
    lossy: str | None = None
    """Matches a part of a cell that would lose characters. Only a declared type accepts such a cell."""
    rewrites: tuple[tuple[str, str], ...] = ()
    """Regular expressions and their replacements, which turn a cell into what Arrow parses."""

    def convert(self, texts: pa.Array) -> pa.Array:
        """Convert cells that match the pattern. Raises `ArrowInvalid` for a value such as February 30."""
        for pattern, replacement in self.rewrites:
            texts = compute.replace_substring_regex(texts, pattern, replacement)
        if pa.types.is_time(self.arrow):
            texts = texts.cast(pa.timestamp("us"))  # Arrow parses a time only after a date.
        return texts.cast(self.arrow)

    def fits(self, texts: pa.Array) -> bool:
        """Return whether all cells can be converted."""
        if compute.match_substring_regex(texts, f"^({self.pattern})$").false_count:
            return False
        try:
            self.convert(texts)
        except pa.ArrowInvalid:
            return False
        return True

    def loses_characters(self, texts: pa.Array) -> bool:
        """Return whether the conversion would drop a part of any cell."""
        return self.lossy is not None and _any_matches(texts, self.lossy)


INTEGER: Final = CellType(pa.int64(), r"[-+]?\d+", _PADDED, ((r"^\+", ""),))
FLOAT: Final = CellType(pa.float64(), r"[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?", f"{_INEXACT}|{_CODE}")
DECIMAL_COMMA: Final = CellType(
    pa.float64(), rf"[-+]?(\d+|{_GROUPED})(,\d+)?([eE][-+]?\d+)?", rf"{_INEXACT}|{_CODE}|\.", ((r"\.", ""), (",", "."))
)
BOOLEAN: Final = CellType(pa.bool_(), r"(?i:true|false|0|1)", r"\d")
DATE: Final = CellType(pa.date32(), rf"{_DATE}|\d{{8}}", r"\d{8}", ((r"^(\d{4})(\d\d)(\d\d)$", r"\1-\2-\3"),))
TIME: Final = CellType(pa.time64("us"), r"\d\d:\d\d(:\d\d)?", None, (("^(.)", r"1970-01-01 \1"),))
LOCAL_TIMESTAMP: Final = CellType(pa.timestamp("us"), f"{_DATE}([T ]{_TIME})?", _NANOSECONDS, TIME_REWRITES)
ZONED_TIMESTAMP: Final = CellType(
    pa.timestamp("us", "UTC"),
    rf"{_DATE}[T ]{_TIME}(Z| UTC| ?[-+]\d\d(:?\d\d)?)",
    _NANOSECONDS,
    TIME_REWRITES,
)

INFERRED: Final = (INTEGER, FLOAT, BOOLEAN, DATE, TIME, LOCAL_TIMESTAMP, ZONED_TIMESTAMP)
TIMESTAMPS: Final = (INTEGER, FLOAT, DATE, LOCAL_TIMESTAMP, ZONED_TIMESTAMP)
DECLARED: Final[dict[str, tuple[Sequence[CellType], str]]] = {
    "text": ((), "text"),
    "integer": ((INTEGER,), "an integer of 64 bits"),
    "float": ((FLOAT,), "a number such as 1234.5"),
    "decimal-comma": ((DECIMAL_COMMA,), "a number such as 1234,5 or 1.234,5"),
    "boolean": ((BOOLEAN,), "true or false"),
    "date": ((DATE,), "a date such as 2024-03-04 or 20240304"),
    "time": ((TIME,), "a time such as 13:30:00"),
    "timestamp": ((LOCAL_TIMESTAMP, ZONED_TIMESTAMP), "an ISO 8601 time, with a zone in all rows or in none"),
}
"""The possible types and a description, by the name that `--column-type` takes."""


@dataclass
class Column:
    """What the cells so far show about a column."""

    name: str
    types: Sequence[CellType]
    """The types that fit all of them, best first."""
    requirement: str | None = None
    """What each cell has to be, and the remedy, if the column must not fall back to text."""
    is_key: bool = False
    keeps_nanoseconds: bool = False
    """Whether times that are finer than microseconds make the column text, although it has a `requirement`."""
    stays_text: bool = False
    is_empty: bool = True
    has_value: bool = False
    has_quoted_text: bool = False
    has_bare_number: bool = False
    has_decimal_comma: bool = False
    """Whether a cell has a comma that cannot be a thousands separator."""
    has_decimal_point: bool = False
    """The same for a point."""
    grouped_cell: str | None = None
    """A cell such as 1.234, whose point may be a thousands separator."""

    @property
    def arrow_type(self) -> pa.DataType:
        """The type of what `convert` returns."""
        return self.types[0].arrow if self.types else pa.string()

    def observe(self, cells: pa.Array) -> None:
        """Narrow the types by further cells. Raises `TableError`."""
        cells = compute.unique(cells)
        texts = unmark(cells)
        values = _values(texts).drop_null()
        self._narrow(values)

        is_quoted = compute.starts_with(cells, QUOTE)
        self.is_empty &= not _any_matches(texts, r"\S")
        self.has_value |= len(values) > 0
        self.has_quoted_text |= _any_matches(texts.filter(is_quoted), ".")
        self.has_bare_number = self.has_bare_number or _any_matches(cells, r"^ *-?\d+([.,]\d+)? *$")
        if DECIMAL_COMMA in self.types:
            self.has_decimal_comma |= _any_matches(values, r",(\d\d?|\d{4,})($|[eE])|^-?(0|\d{4,}),")
        if FLOAT in self.types:
            self._observe_points(values)
        if self.keeps_nanoseconds:
            self.stays_text |= _any_matches(values, _NANOSECONDS)
        if self.is_key and self.types:
            self.stays_text |= not self._keeps_text(cells, texts)

    def _observe_points(self, values: pa.Array) -> None:
        with_points = values.filter(compute.match_substring(values, "."))
        grouped = with_points.filter(compute.match_substring_regex(with_points, f"^-?{_GROUPED}$"))
        self.has_decimal_point |= len(grouped) < len(with_points)
        if len(grouped):
            self.grouped_cell = grouped[0].as_py()

    def _narrow(self, values: pa.Array) -> None:
        fitting = [cell_type for cell_type in self.types if cell_type.fits(values)]
        if self.requirement is None:
            fitting = [cell_type for cell_type in fitting if not cell_type.loses_characters(values)]
        elif not fitting:
            raise TableError(f"the column {self.name!r} has {values[-1].as_py()[:80]!r}, but needs {self.requirement}")
        self.types = fitting

    def _keeps_text(self, cells: pa.Array, texts: pa.Array) -> bool:
        """Return whether the converted cells give the same keys as their text."""
        if self.types[0] not in (INTEGER, DATE):
            return False
        keys = self.convert(cells).cast(pa.string()).fill_null("")
        return bool(keys.equals(texts))

    def convert(self, cells: pa.Array) -> pa.Array:
        """Convert cells to the best remaining type."""
        if not self.types:
            return as_texts(cells)
        encoded = cells.dictionary_encode()  # Most columns repeat their cells, so each is converted only once.
        return self.types[0].convert(_values(unmark(encoded.dictionary))).take(encoded.indices)


def as_texts(cells: pa.Array) -> pa.Array:
    """Convert cells to text. Only a bare empty cell is null."""
    return compute.if_else(compute.equal(cells, ""), None, unmark(cells))


def settle(columns: Sequence[Column], separator: str) -> None:
    """Apply the rules that depend on the whole file, once the columns have observed all of it. Raises `TableError`."""
    # A program that quotes some cells and leaves numbers bare marks text with its quotes.
    quotes_mean_text = any(column.has_bare_number for column in columns)
    for column in columns:
        is_text = not column.has_value or (quotes_mean_text and column.has_quoted_text)
        if column.stays_text or (is_text and column.requirement is None):
            column.types = ()

    # A file has one decimal mark. With the other one, 1.234 or 1,234 may be a thousand times as much.
    inferred = [column for column in columns if column.types and column.requirement is None]
    uses_commas = any(column.types[0] is DECIMAL_COMMA and column.has_decimal_comma for column in inferred)
    doubtful_type = FLOAT if uses_commas else DECIMAL_COMMA
    for column in inferred:
        if column.types[0] is doubtful_type:
            column.types = ()

    # Semicolons are the separator of countries in which a point separates thousands.
    floats = [column for column in inferred if column.types and column.types[0] is FLOAT]
    if separator == ";" and not any(column.has_decimal_point for column in floats):
        for column in floats:
            if column.grouped_cell is not None:
                raise TableError(
                    f"the column {column.name!r} has {column.grouped_cell!r}, whose point may separate thousands: pass "
                    f"--column-type {column.name}=decimal-comma if it does, or else --column-type {column.name}=float"
                )


def _values(texts: pa.Array) -> pa.Array:
    """Return cells without surrounding spaces, and with nulls for missing values."""
    trimmed = compute.ascii_trim(texts, " \t")
    return compute.if_else(compute.is_in(trimmed, _NULLS), None, trimmed)


def _any_matches(texts: pa.Array, pattern: str) -> bool:
    return bool(compute.match_substring_regex(texts, pattern).true_count)
