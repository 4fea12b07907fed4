"""Output for all commands: formatted on a terminal, plain in a pipe.

Results go to standard output, everything else (notes, progress) to standard error.

    print_table(columns, rows)      a table; in a pipe aligned columns of plain text, never cut off
    print_fields(pairs)             names and values, one per line
    print_json(value)               one JSON value on one line; bytes as text, see `json_member`
    print_line(text)                one line
    print_message(*lines)           a message on standard error
    print_error(error)              an error on standard error
    progress(what, total, unit)     a bar that appears after a second, only on a terminal
    count  size  format_…           human-readable numbers

They all escape control characters, including line breaks, and interpret no markup.
rich adds color on a terminal unless NO_COLOR is set. If the output pipe is closed, printing raises
BrokenPipeError, which the root command handles quietly.
"""

# ruff: noqa: PLC0415  (rich and logging are slow to import, and most commands in a pipe need neither)

import base64
import json
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, Literal

import rich_click as click

from kafkalite.model import utc_time
from kafkalite.runtime.log import ERROR, INFO, UNPRINTABLE, printable
from kafkalite.runtime.log import plural as plural  # noqa: PLC0414  (commands use it from here)
from kafkalite.runtime.noop import do_nothing
from kafkalite.system import disk

if TYPE_CHECKING:
    from rich.table import Table

Unit = Literal["bytes", "items", "percent"]
_TERMINAL_VARIABLES: Final = ("FORCE_COLOR", "TTY_COMPATIBLE")
"""With these, rich may treat a pipe as a terminal."""
_SIZES: Final = ("B", "KiB", "MiB", "GiB", "TiB", "PiB")


def is_terminal(*, stderr: bool = False) -> bool:
    """Return whether standard output is a terminal, or else standard error."""
    stream = sys.stderr if stderr else sys.stdout
    if stream is None or not (
        stream.isatty() or any(disk.environment_variable(name, "") for name in _TERMINAL_VARIABLES)
    ):
        return False

    from kafkalite.cli import styled

    return styled.console(stderr=stderr).is_terminal


# Results


def print_table(columns: Sequence[str], rows: Sequence[Sequence[object]], *, right: Sequence[str] = ()) -> None:
    """Print a table with rich on a terminal, or as plain columns in a pipe. Columns in `right` are right-aligned."""
    if is_terminal():
        from kafkalite.cli import styled

        styled.print_table(table_of(columns, rows, right=right))
    else:
        _print_plain(columns, _cells(rows), right)


def table_of(columns: Sequence[str], rows: Sequence[Sequence[object]], *, right: Sequence[str] = ()) -> "Table":
    """Return the table that `print_table` shows on a terminal."""
    from kafkalite.cli import styled

    return styled.table(columns, _cells(rows), right)


def _cells(rows: Sequence[Sequence[object]]) -> list[list[str]]:
    return [[_cell(value) for value in row] for row in rows]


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
    for name, value in pairs.items():
        items = value if isinstance(value, list) and value else [value]
        first, *more = map(_cell, items)
        _print_labeled(printable(name).ljust(width), f"  {first}")
        for line in more:
            click.echo(" " * (width + 2) + line)


def print_heading(text: str) -> None:
    """Print an empty line and a heading."""
    click.echo()
    _print_labeled(printable(text), "")


def _print_labeled(label: str, text: str, *, style: str = "bold", stderr: bool = False) -> None:
    """Print a line whose label has a style on a terminal."""
    if is_terminal(stderr=stderr):
        from kafkalite.cli import styled

        styled.print_labeled(label, text, style, stderr=stderr)
    else:
        click.echo(label + text, err=stderr)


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
    from kafkalite.system import log_lines

    text = "\n".join(map(printable, lines))
    if not log_lines.write_json(INFO, text):
        _print_labeled("", log_lines.redacted(text), stderr=True)


def print_error(error: Exception) -> None:
    """Print an error as one line on standard error, without its line breaks."""
    from kafkalite.system import log_lines

    message = " ".join(str(error).split())
    line = printable(log_lines.redacted(message)) or type(error).__name__
    if not log_lines.write_json(ERROR, line):
        _print_labeled("kafkalite: ", line, style="bold red", stderr=True)


# Progress


def progress(
    what: str, total: int | None = None, unit: Unit = "items"
) -> AbstractContextManager[Callable[[int], None]]:
    """Show progress: the block calls the given function with the amount done since the last call.

    The bar appears on standard error after a second, and is removed at the end. Without a terminal there is none.
    """
    if not is_terminal(stderr=True):
        return nullcontext(do_nothing)

    from kafkalite.cli import styled

    return styled.progress(what, total, unit)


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
