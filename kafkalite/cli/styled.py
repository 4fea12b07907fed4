"""Output for a terminal, with rich. That is slow to import, so `output` imports this module only for a terminal."""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, Literal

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

from kafkalite.runtime.log import printable

SILENT_SECONDS: Final = 1.0
STEP_SECONDS: Final = 0.1


def console(*, stderr: bool = False) -> Console:
    """Return a console for the current standard output, or standard error."""
    return Console(stderr=stderr, highlight=False, soft_wrap=True)


def print_labeled(label: str, text: str, style: str, *, stderr: bool) -> None:
    """Print a line that begins with a label in this style."""
    console(stderr=stderr).print(Text.assemble((label, style), text))


def table(columns: Sequence[str], rows: Sequence[Sequence[str]], right: Sequence[str]) -> Table:
    """Return a table. The columns in `right` are right-aligned."""
    styled_table = Table(box=None, pad_edge=False, header_style="bold", padding=(0, 2, 0, 0))
    for column in columns:
        title = Text(printable(column))
        justify: Literal["left", "right"] = "right" if column in right else "left"
        styled_table.add_column(title, justify=justify, overflow="fold", no_wrap=column == "ID")
    for row in rows:
        styled_table.add_row(*map(Text, row))
    return styled_table


def print_table(styled_table: Table) -> None:
    """Print a table within the terminal's width."""
    Console(highlight=False).print(styled_table)


@contextlib.contextmanager
def progress(what: str, total: int | None, unit: str) -> Iterator[Callable[[int], None]]:
    """Implement `output.progress`."""
    bar = Progress(*_columns(total, unit), console=Console(stderr=True), transient=True)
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


def _columns(total: int | None, unit: str) -> list[Any]:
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
        return Text(f"{round(task.speed):,}/s" if task.speed else "", style="progress.data.speed")
