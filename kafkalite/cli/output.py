"""Output for all commands: formatted on a terminal, plain in a pipe.

Results go to standard output, everything else (notes, progress) to standard error.

    print_table(columns, rows)      a table; in a pipe aligned columns of plain text, never cut off
    print_fields(pairs)             names and values, one per line
    print_json(value)               one JSON value on one line; bytes as text, see `json_member`
    print_line(text)                one line
    print_message(*lines)           a message on standard error
    progress(what, total, unit)     a bar that appears after a second, only on a terminal
    count  size  format_…           human-readable numbers

They all escape control characters, including line breaks, and interpret no markup.
rich adds color on a terminal unless NO_COLOR is set. If the output pipe is closed, printing raises
BrokenPipeError, which the root command handles quietly.
"""

import base64
import contextlib
import json
import logging
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Final, Literal

import rich_click as click
from rich.console import Console
from rich.markup import escape
from rich.progress import (
    BarColumn,
    DownloadColumn,
    MofNCompleteColumn,
    Progress,
    ProgressColumn,
    SpinnerColumn,
    Task,
    TaskProgressColumn,
    TextColumn,
    TimeElapsedColumn,
    TransferSpeedColumn,
)
from rich.table import Table
from rich.text import Text

from kafkalite.model import utc_time
from kafkalite.runtime.log import UNPRINTABLE, printable
from kafkalite.runtime.log import plural as plural  # noqa: PLC0414  (commands use it from here)
from kafkalite.system import log_lines

Unit = Literal["bytes", "items", "percent"]
SILENT_SECONDS: Final = 1.0
STEP_SECONDS: Final = 0.1
_SIZES: Final = ("B", "KiB", "MiB", "GiB", "TiB", "PiB")


def console() -> Console:
    """Return a console for the current standard output."""
    return Console(highlight=False, soft_wrap=True)


def is_terminal() -> bool:
    """Return whether standard output is a terminal."""
    return console().is_terminal


# Results


def print_table(columns: Sequence[str], rows: Sequence[Sequence[object]], *, right: Sequence[str] = ()) -> None:
    """Print a table with rich on a terminal, or as plain columns in a pipe. Columns in `right` are right-aligned."""
    if is_terminal():
        Console(highlight=False).print(table_of(columns, rows, right=right))
    else:
        _print_plain(columns, [[_cell(value) for value in row] for row in rows], right)


def table_of(columns: Sequence[str], rows: Sequence[Sequence[object]], *, right: Sequence[str] = ()) -> Table:
    """Return the table that `print_table` shows on a terminal."""
    table = Table(box=None, pad_edge=False, header_style="bold", padding=(0, 2, 0, 0))
    for column in columns:
        title = Text(printable(column))
        justify: Literal["left", "right"] = "right" if column in right else "left"
        table.add_column(title, justify=justify, overflow="fold", no_wrap=column == "ID")
    for row in rows:
        table.add_row(*(Text(_cell(value)) for value in row))
    return table


def _cell(value: object) -> str:
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, int):
        return count(value)
    return printable(str(value))


def _print_plain(columns: Sequence[str], rows: Sequence[Sequence[str]], right: Sequence[str]) -> None:
    widths = [max(map(len, column)) for column in zip(columns, *rows, strict=True)]
    for row in (columns, *rows):
        cells = [
            text.rjust(width) if column in right else text.ljust(width)
            for text, width, column in zip(row, widths, columns, strict=True)
        ]
        print_line("  ".join(cells).rstrip())


def print_fields(pairs: Mapping[str, object]) -> None:
    """Print names and aligned values, one pair per line. A list has a line for each item."""
    width = max(map(len, pairs), default=0)
    screen = console()
    for name, value in pairs.items():
        items = value if isinstance(value, list) and value else [value]
        first, *more = map(_cell, items)
        screen.print(Text.assemble((printable(name).ljust(width), "bold"), "  ", first))
        for line in more:
            screen.print(Text(" " * (width + 2) + line))


def print_heading(text: str) -> None:
    """Print an empty line and a heading."""
    screen = console()
    screen.print()
    screen.print(Text(printable(text), style="bold"))


def print_json(value: object) -> None:
    """Print a JSON value on one line. Bytes become text; `json_member` converts them without loss."""
    click.echo(printable_json(json.dumps(value, ensure_ascii=False, separators=(", ", ": "), default=_as_json)))


def printable_json(line: str) -> str:
    """Escape the control characters that JSON allows in strings. The value stays the same."""
    if line.isprintable():
        return line
    return re.sub(UNPRINTABLE, lambda match: f"\\u{ord(match[0]):04x}", line)


def print_line(text: str = "") -> None:
    """Print one line."""
    click.echo(printable(text))


def _as_json(value: object) -> object:
    if isinstance(value, bytes | memoryview):
        return bytes(value).decode("utf-8", "backslashreplace")
    if isinstance(value, datetime):
        return value.isoformat()
    if isinstance(value, set | frozenset | range):
        return sorted(value)
    return str(value)


def json_member(name: str, value: bytes | None) -> dict[str, str | None]:
    """Return bytes as a JSON member, without loss: `name` as text, or `name_base64` if they are not UTF-8."""
    if value is None:
        return {name: None}
    try:
        return {name: value.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(value).decode()}


def json_content(key: bytes | None, value: bytes | None) -> dict[str, Any]:
    """Return the key and the value of a record as JSON members."""
    return json_member("key", key) | json_member("value", value)


def preview(data: bytes | None, length: int = 60) -> str:
    """Return the beginning of a key or value as one printable line."""
    if data is None:
        return ""

    # A character has up to four bytes. One more byte shows whether the text continues.
    text = data[: 4 * length + 1].decode(errors="replace")
    shown = "".join(char if char.isprintable() else "\N{REPLACEMENT CHARACTER}" for char in text[:length])
    if len(text) > length:
        shown += "…"
    return shown


def print_message(*lines: str) -> None:
    """Print a message on standard error."""
    text = "\n".join(map(printable, lines))
    if not log_lines.write_json(logging.INFO, text):
        Console(stderr=True, highlight=False, soft_wrap=True).print(Text(log_lines.redacted(text)))


# Progress


@contextlib.contextmanager
def progress(what: str, total: int | None = None, unit: Unit = "items") -> Iterator[Callable[[int], None]]:
    """Show progress: the block calls the given function with the amount done since the last call.

    The bar appears on standard error after a second, and is removed at the end. Without a terminal there is none.
    """
    screen = Console(stderr=True)
    if not screen.is_terminal:
        yield lambda _: None
        return

    bar = Progress(*_columns(total, unit), console=screen, transient=True)
    task = bar.add_task(escape(printable(what)), total=total)
    completed = 0
    next_update = bar.get_time() + SILENT_SECONDS

    def advance(done: int) -> None:
        nonlocal completed, next_update
        completed += done
        now = bar.get_time()
        if now >= next_update:
            next_update = now + STEP_SECONDS
            bar.update(task, completed=completed)
            bar.start()  # This does nothing once the bar has started.

    try:
        yield advance
    finally:
        bar.stop()


def _columns(total: int | None, unit: Unit) -> list[Any]:
    """Return the columns of a progress display. It has a bar only if the total is known."""
    columns: list[Any] = [SpinnerColumn(), TextColumn("{task.description}")]
    if total is not None:
        columns.append(BarColumn(bar_width=None))

    if unit == "bytes":
        columns += [DownloadColumn(binary_units=True), TransferSpeedColumn()]
    elif unit == "percent":
        columns.append(TaskProgressColumn())
    elif total is not None:
        columns += [MofNCompleteColumn(), _Rate()]
    else:
        columns += [TextColumn("{task.completed:,.0f}"), _Rate()]
    return [*columns, TimeElapsedColumn()]


class _Rate(ProgressColumn):
    """The rate per second."""

    def render(self, task: Task) -> Text:
        """Return the rate, once it is known."""
        return Text(f"{count(round(task.speed))}/s" if task.speed else "", style="progress.data.speed")


# Numbers


def count(number: int) -> str:
    """Format a number with thousands separators."""
    return f"{number:,}"


def size(number: float) -> str:
    """Format bytes: 512 B, 1.5 KiB, 12.3 MiB."""
    value = float(number)
    unit = 0
    while abs(value) >= 1023.95 and unit < len(_SIZES) - 1:  # 1023.95 would be printed as 1024.0.
        value /= 1024
        unit += 1
    return f"{value:.1f} {_SIZES[unit]}" if unit else f"{number:.0f} B"


def format_timestamp(timestamp_ms: int) -> str:
    """Format a timestamp (ms since 1970) in UTC, or as a number outside the years 1 to 9999."""
    try:
        time = utc_time(timestamp_ms)
    except ValueError:
        return str(timestamp_ms)
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def format_duration(seconds: float) -> str:
    """Format a duration: 12 ms, 3.4 s, 2 min 05 s, 3 h 20 min, 12 d 4 h."""
    if seconds < 1:
        return f"{seconds * 1000:.0f} ms"
    if seconds < 60:
        return f"{seconds:.1f} s"

    minutes = int(seconds // 60)
    hours = minutes // 60
    if minutes < 60:
        return f"{minutes} min {int(seconds % 60):02d} s"
    if hours < 24:
        return f"{hours} h {minutes % 60:02d} min"
    return f"{hours // 24} d {hours % 24} h"


def flush() -> None:
    """Flush standard output, so that a closed pipe is noticed here."""
    sys.stdout.flush()
