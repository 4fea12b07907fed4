"""Rows as a table, for `repr` and for Jupyter. Showing an object consumes nothing, and shows errors without raising."""

from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Any, Final, Generic, NamedTuple, TypeVar

from kafkalite.errors import KafkaliteError
from kafkalite.log import printable
from kafkalite.model import Record

K = TypeVar("K")
V = TypeVar("V")

MAX_RECORDS: Final = 100
MAX_CELL: Final = 100
"""In characters."""


class Preview(NamedTuple):
    """The first rows of something."""

    columns: Sequence[str]
    rows: Sequence[Sequence[Any]]
    note: str

    def text(self) -> str:
        """Return aligned columns, with the note below them."""
        lines = [list(map(_cell, row)) for row in (self.columns, *self.rows)] if self.columns else []
        widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
        return "\n".join([*("  ".join(map(str.ljust, line, widths)).rstrip() for line in lines), printable(self.note)])

    def html(self) -> str:
        """Return a table, with the note below it."""
        from html import escape  # noqa: PLC0415  (slow to import)

        def line(tag: str, row: Sequence[Any]) -> str:
            return "<tr>" + "".join(f"<{tag}>{escape(_cell(value))}</{tag}>" for value in row) + "</tr>"

        body = "".join(line("td", row) for row in self.rows)
        return (
            f"<table><thead>{line('th', self.columns)}</thead><tbody>{body}</tbody></table><p>{escape(self.note)}</p>"
        )


def _cell(value: object) -> str:
    text = str(value[: MAX_CELL + 1] if isinstance(value, bytes | str) else value)
    shown = "".join(one if one.isprintable() else repr(one)[1:-1] for one in text[:MAX_CELL])
    return shown + "…" * (len(text) > MAX_CELL)


def plural(count: int, noun: str) -> str:
    """Return a number with its noun, such as "1,200 rows"."""
    return f"{count:,} {noun}{'s' * (count != 1)}"


class Tail(Iterator[Record[K, V]], Generic[K, V]):
    """An iterator of records that can show the next ones."""

    def __init__(self, records: Iterator[Record[K, V]]) -> None:
        self._records = records
        self._ahead: list[Record[K, V] | KafkaliteError] = []
        """What was read only to show it. An error is raised when the iteration gets to it."""

    def __next__(self) -> Record[K, V]:
        found = self._ahead.pop(0) if self._ahead else next(self._records)
        if isinstance(found, KafkaliteError):
            raise found
        return found

    def preview(self) -> Preview:
        """Read ahead, up to the first error."""
        if not any(isinstance(one, KafkaliteError) for one in self._ahead):
            try:
                self._ahead.extend(islice(self._records, MAX_RECORDS + 1 - len(self._ahead)))
            except KafkaliteError as error:
                self._ahead.append(error)
        records = (one for one in self._ahead[:MAX_RECORDS] if not isinstance(one, KafkaliteError))
        rows = [(one.partition, one.offset, _time(one), one.key, one.value) for one in records]
        rest = [f"then {one!r}" if isinstance(one, KafkaliteError) else "and more" for one in self._ahead[len(rows) :]]
        note = ", ".join(chain([plural(len(rows), "record")], rest))
        return Preview(("partition", "offset", "timestamp", "key", "value"), rows, f"({note})")

    def __repr__(self) -> str:
        return self.preview().text()

    def _repr_html_(self) -> str:
        return self.preview().html()


def _time(record: Record[Any, Any]) -> object:
    try:
        return record.timestamp.isoformat(" ", "milliseconds")
    except (OverflowError, ValueError):  # after the year 9999
        return record.timestamp_ms
