"""Rows as a table, for `repr` and for Jupyter. Showing an object consumes nothing, and shows errors without raising."""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from kafkalite.errors import KafkaliteError
from kafkalite.model import Record
from kafkalite.runtime.habits import refuse_pickling
from kafkalite.runtime.log import plural, printable

MAX_RECORDS: Final = 100
"""The most records that the preview of a `Tail` shows."""
MAX_CELL_CHARACTERS: Final = 100


class Preview(NamedTuple):
    """The first rows of a query's result or of an iterator of records."""

    columns: Sequence[str]
    rows: Sequence[Sequence[Any]]
    caption: str

    def text(self) -> str:
        """Return aligned columns, with the caption below them."""
        if not self.columns:
            return printable(self.caption)

        table = [list(map(_cell_text, row)) for row in (self.columns, *self.rows)]
        widths = [max(map(len, column)) for column in zip(*table, strict=True)]

        lines = []
        for row in table:
            cells = [cell.ljust(width) for cell, width in zip(row, widths, strict=True)]
            lines.append("  ".join(cells).rstrip())
        lines.append(printable(self.caption))
        return "\n".join(lines)

    def html(self) -> str:
        """Return a table, with the caption below it."""
        from html import escape  # noqa: PLC0415  (slow to import)

        def html_row(tag: str, row: Sequence[Any]) -> str:
            cells = "".join(f"<{tag}>{escape(_cell_text(value))}</{tag}>" for value in row)
            return f"<tr>{cells}</tr>"

        head = html_row("th", self.columns)
        body = "".join(html_row("td", row) for row in self.rows)
        return f"<table><thead>{head}</thead><tbody>{body}</tbody></table><p>{escape(self.caption)}</p>"


def _cell_text(value: object) -> str:
    """Return a value as one line of printable text. A long one is cut, and ends in an ellipsis."""
    if isinstance(value, bytes | str):
        # Avoid converting a large value. One extra character is enough to show that it is too long.
        value = value[: MAX_CELL_CHARACTERS + 1]
    text = str(value)

    cell = "".join(map(_escape_unprintable, text[:MAX_CELL_CHARACTERS]))
    if len(text) > MAX_CELL_CHARACTERS:
        cell += "…"
    return cell


def _escape_unprintable(character: str) -> str:
    if character.isprintable():
        return character
    return repr(character).strip("'")


class Tail[K, V](Iterator[Record[K, V]]):
    """The iterator that `Topic.tail` returns. It can show its next records without consuming them."""

    __reduce__ = refuse_pickling("reader")

    def __init__(self, records: Iterator[Record[K, V]]) -> None:
        self._records = records
        self._ahead: list[Record[K, V] | KafkaliteError] = []
        """The records that were read only to show them. The last entry may be an error, which is raised in its turn."""

    def __next__(self) -> Record[K, V]:
        if not self._ahead:
            return next(self._records)

        entry = self._ahead.pop(0)
        if isinstance(entry, KafkaliteError):
            raise entry
        return entry

    def preview(self) -> Preview:
        """Return the next records as a table. Its caption says whether more records or an error follow."""
        self._read_ahead()
        records = [entry for entry in self._ahead[:MAX_RECORDS] if not isinstance(entry, KafkaliteError)]
        rows = [(record.partition, record.offset, _shown_time(record), record.key, record.value) for record in records]

        caption = plural(len(rows), "record")
        for entry in self._ahead[len(rows) :]:
            if isinstance(entry, KafkaliteError):
                caption += f", then {entry!r}"
            else:
                caption += ", and more"
        return Preview(("partition", "offset", "timestamp", "key", "value"), rows, f"({caption})")

    def _read_ahead(self) -> None:
        """Fill `_ahead` with one record more than a preview shows, but stop at the first error."""
        if any(isinstance(entry, KafkaliteError) for entry in self._ahead):
            return

        missing_count = MAX_RECORDS + 1 - len(self._ahead)
        try:
            self._ahead.extend(islice(self._records, missing_count))
        except KafkaliteError as error:
            self._ahead.append(error)

    def __repr__(self) -> str:
        return self.preview().text()

    def _repr_html_(self) -> str:
        return self.preview().html()


def _shown_time(record: Record[Any, Any]) -> str | int:
    """Return a record's timestamp as text, or in milliseconds if it is after the year 9999, where `datetime` ends."""
    try:
        return record.timestamp.isoformat(" ", "milliseconds")
    except OverflowError, ValueError:
        return record.timestamp_ms
