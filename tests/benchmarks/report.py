"""Formats the results as a table, for a terminal or in Markdown.

`overview`, `wide`, `ledger`, `large` and `server` write their tables into `docs/benchmarks.md`. In them, every
number is a cost, and every ratio is kafkalite's cost divided by the peer's.
"""

import argparse
import os
import platform
import re
import sys
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, Protocol

import kafkalite
from kafkalite.system import disk

HEADING = "What is measured (lower is better)"
END = "<!-- end of benchmarks -->"
PIPED_COLUMNS = 180
NOTHING = "-"


class Report(Protocol):
    """What can be printed, and written into a page."""

    def table(self) -> list[list[str]]: ...

    def notes(self) -> Iterable[str]: ...


def add_directory_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--directory",
        type=Path,
        default=Path("/var/tmp"),  # /tmp is often in memory.
        metavar="PATH",
        help="where stores are created: the disk to measure; default: %(default)s",
    )


def describe_file_system(directory: Path) -> str:
    """Return the type of the file system. On ext4, the cost of a flush also depends on whether it has a journal."""
    kind = disk.file_system_type(directory)
    if kind != "ext4":
        return kind

    device = directory.stat().st_dev
    device_name = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve().name
    has_journal = any(Path("/proc/fs/jbd2").glob(f"{device_name}-*"))
    return "ext4 with a journal" if has_journal else "ext4 without a journal"


def describe_processors() -> str:
    """Return the number of processors, with their model where Linux names it."""
    cpu_info = Path("/proc/cpuinfo")
    model = re.search(r"^model name\s*: (.+)", cpu_info.read_text(), re.MULTILINE) if cpu_info.exists() else None
    return f"{os.cpu_count()} processors ({model[1] if model else platform.machine()})"


class Conditions:
    """Where a benchmark runs. Create it before measuring, because the benchmark itself raises the load."""

    def __init__(self, directory: Path) -> None:
        self.file_system = describe_file_system(directory)
        self.load = os.getloadavg()[0]

    def describe(self, peer_versions: Sequence[str]) -> str:
        """Return a sentence with the date, the machine, the file system and the versions."""
        versions = ", ".join([f"kafkalite {kafkalite.__version__}", *peer_versions])
        return (
            f"Measured on {time.strftime('%Y-%m-%d')}: {describe_processors()}, load {self.load:.1f} at the start, "
            f"{self.file_system}, Python {platform.python_version()}; {versions}."
        )


class Cost(NamedTuple):
    """A row of a `Comparison`. `peer` is `None` if only kafkalite was measured."""

    name: str
    unit: str
    own: float
    peer: float | None = None

    def cells(self) -> list[str]:
        own = f"{number(self.own)} {self.unit}".rstrip()
        if self.peer is None:
            return [self.name, own, NOTHING, NOTHING]

        # A file system in memory reads no bytes from a disk, so a cost can be zero.
        quotient = number(self.own / self.peer) if self.peer else NOTHING
        return [self.name, own, f"{number(self.peer)} {self.unit}", quotient]


@dataclass
class Comparison:
    """The costs of kafkalite and of one peer, with their ratios."""

    peer_name: str
    costs: Sequence[Cost]
    note: str

    def table(self) -> list[list[str]]:
        headings = [HEADING, "kafkalite", self.peer_name, f"kafkalite / {self.peer_name}"]
        return [headings, *(cost.cells() for cost in self.costs)]

    def notes(self) -> list[str]:
        return [self.note]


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
    table = [
        [line[0].ljust(widths[0]), *map(str.rjust, line[1:], widths[1:], strict=False)]
        for line in (headings, rule, *lines)
    ]
    return "\n\n".join(("\n".join(f"| {' | '.join(line)} |" for line in table), *outcome.notes())) + "\n"


def renew(page: Path, outcome: Report, mark: str) -> None:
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
