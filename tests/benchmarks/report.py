"""Formats the results as a table, for a terminal or in Markdown, and as JSON.

Each column has a system's median. The columns of the peers add its ratio to kafkalite's.
"""

import os
import platform
import statistics
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Protocol

from tests.benchmarks.experiments import Effort, Row
from tests.benchmarks.peers import PEERS, Kafkalite, Machine, Peer

HOW_TO_READ = "In parentheses: the measurement divided by kafkalite's."
BEGIN = "<!-- benchmarks: `python -m tests.benchmarks --markdown` writes what follows -->"
END = "<!-- end of benchmarks -->"
PIPED_COLUMNS = 140
NOTHING = "-"

Samples = dict[type[Peer], list[float]]


class Report(Protocol):
    """What can be printed, and written into a page."""

    def table(self) -> list[list[str]]: ...

    def notes(self) -> Iterable[str]: ...


class Outcome:
    """Samples by row and peer, in the order of the rounds."""

    def __init__(self, effort: Effort, peers: Sequence[type[Peer]] = PEERS) -> None:
        self.peers = peers
        self.effort = effort
        self.load = os.getloadavg()[0]
        self.rows: dict[Row, Samples] = {}
        self.missing = {peer: reason for peer in peers if (reason := peer.missing())}

    def add(self, peer: type[Peer], rows: Sequence[Row], figures: Sequence[float]) -> None:
        for row, figure in zip(rows, figures, strict=True):
            self.rows.setdefault(row, {}).setdefault(peer, []).append(figure)

    def notes(self) -> Iterator[str]:
        """What a reader has to know about these measurements."""
        yield HOW_TO_READ
        versions = ", ".join(
            f"{peer.name} {peer.version()}" for peer in self.peers if peer not in (Machine, *self.missing)
        )
        yield (
            f"Measured on {time.strftime('%Y-%m-%d')}: {os.cpu_count()} processors, load {self.load:.1f} at the start, "
            f"{platform.system()} {platform.release()}, Python {platform.python_version()}; {versions}. "
            f"Medians of {self.effort.rounds} round{'s' if self.effort.rounds > 1 else ''}."
        )
        for peer, reason in self.missing.items():
            yield f"Not measured: {peer.name} ({reason})."

    def table(self) -> list[list[str]]:
        """Headings, then a line for each row."""
        peers = [peer for peer in self.peers if peer not in self.missing]
        lines = [["Measurement", *(peer.name for peer in peers)]]
        for row, samples in self.rows.items():
            medians = {peer: statistics.median(measurements) for peer, measurements in samples.items()}
            cells = (
                f"{number(medians[peer])} ({ratio(medians[peer] / medians[Kafkalite])}x)"
                if peer in medians
                else NOTHING
                for peer in peers[1:]
            )
            lines.append([f"{row.name}, {row.unit}", number(medians[Kafkalite]), *cells])
        return lines

    def document(self) -> dict[str, Any]:
        """Everything as plain data."""
        return {
            "notes": list(self.notes()),
            "rows": {
                row.name: {
                    "unit": row.unit,
                    "less_is_better": row.is_cost,
                    "samples": {peer.name: figures for peer, figures in samples.items()},
                    "medians": {peer.name: statistics.median(figures) for peer, figures in samples.items()},
                }
                for row, samples in self.rows.items()
            },
        }


def number(value: float) -> str:
    if value >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def ratio(value: float) -> str:
    return f"{value:.0f}" if value >= 10 else f"{value:.1f}" if value >= 0.95 else f"{value:.2f}"


def markdown(outcome: Report) -> str:
    headings, *lines = outcome.table()
    widths = [max(map(len, column)) for column in zip(headings, *lines, strict=True)]
    rule = ["-" * widths[0], *(f"{'-' * (width - 1)}:" for width in widths[1:])]
    table = [[line[0].ljust(widths[0]), *map(str.rjust, line[1:], widths[1:])] for line in (headings, rule, *lines)]
    return "\n\n".join(("\n".join(f"| {' | '.join(line)} |" for line in table), *outcome.notes())) + "\n"


def renew(page: Path, outcome: Report, mark: str = BEGIN) -> None:
    """Put the table between `mark` and `END` in a page; raises `ValueError` if it lacks them."""
    text = page.read_text("utf-8")
    before, begin, rest = text.partition(mark)
    _, end, after = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"{page} has no place for the table: give it the lines {mark!r} and {END!r}")
    page.write_text(f"{before}{begin}\n\n{markdown(outcome)}\n{end}{after}", "utf-8")


def show(outcome: Report) -> None:
    """Print the table, by rich if it is installed."""
    try:
        from rich.console import Console
        from rich.table import Table
    except ImportError:
        sys.stdout.write(markdown(outcome))
        return
    headings, *lines = outcome.table()
    table = Table(*headings[:1])
    for heading in headings[1:]:
        table.add_column(heading, justify="right")
    for line in lines:
        table.add_row(*line)
    # Into a file or a pipe rich would assume 80 columns.
    console = Console(width=None if sys.stdout.isatty() else PIPED_COLUMNS, highlight=False)
    console.print(table, *outcome.notes(), sep="\n")
