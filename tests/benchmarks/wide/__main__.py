"""Measures the chosen rows, and prints their table."""

import argparse
import contextlib
import os
import sqlite3
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, field
from importlib import import_module, metadata
from pathlib import Path
from typing import Final

from tests.benchmarks import report, wide
from tests.benchmarks.wide import inputs
from tests.benchmarks.wide.excerpt import Excerpt
from tests.benchmarks.wide.rows import ROWS, Result, Row, measure

MARK: Final = "<!-- wide: `python -m tests.benchmarks.wide --markdown` writes what follows -->"
SUBJECTS: Final = ("processes", "reading", "writing", "sql", "groups", "maintenance", "aio", "remote")
"""The modules that register rows."""


@dataclass
class Outcome:
    note: str
    results: list[tuple[Row, Result]] = field(default_factory=list)

    def table(self) -> list[list[str]]:
        lines = [["Work", "Input", "kafkalite, ms", "Peer", "Peer, ms", "kafkalite / peer", "Memory, MB"]]
        for row, (own_seconds, peer_seconds, own_bytes) in self.results:
            own_ms = report.number(own_seconds * 1000)
            peer_ms = report.number(peer_seconds * 1000)
            quotient = report.number(own_seconds / peer_seconds)
            lines.append([row.name, str(row.data), own_ms, row.peer_name, peer_ms, quotient, f"{own_bytes / 1e6:.0f}"])
        return lines

    def notes(self) -> list[str]:
        return [self.note]


def all_rows() -> list[Row]:
    for subject in SUBJECTS:
        import_module(f"{wide.__name__}.{subject}")
    return ROWS


def selects(pattern: str, row: Row) -> bool:
    return row.name == pattern or (pattern.endswith("-") and row.name.startswith(pattern))


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure, and print the table."""
    parser = argparse.ArgumentParser(description=wide.__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="ROW", help="a name that ends in - selects a family, as in cli-")
    parser.add_argument("--scale", type=float, default=1, metavar="FACTOR", help="multiplies the size of each input")
    parser.add_argument("--markdown", type=Path, metavar="PAGE", help="also write an excerpt into this page")
    report.add_directory_option(parser)
    options = parser.parse_args(arguments)

    rows = all_rows()
    for name in options.names:
        if not any(selects(name, row) for row in rows):
            parser.error(f"there is no row {name!r}: choose from {' '.join(dict.fromkeys(row.name for row in rows))}")
    if options.names:
        rows = [row for row in rows if any(selects(name, row) for name in options.names)]

    # An installed package has bytecode, so its commands do not compile their modules each time.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

    peers = [f"SQLite {sqlite3.sqlite_version}", f"DuckDB {metadata.version('duckdb')}"]
    outcome = Outcome(
        f"{report.Conditions(options.directory).describe(peers)} CPU time; the best of up to three turns."
    )
    with (
        tempfile.TemporaryDirectory(prefix="kafkalite-benchmark-", dir=options.directory) as directory,
        contextlib.chdir(directory),
    ):
        inputs.scaled.cache_clear()  # The files of an earlier run are gone.
        for row in rows:
            scaled_row = row._replace(data=inputs.scaled(row.data, options.scale))
            outcome.results.append((scaled_row, measure(scaled_row)))
            print(*outcome.table()[-1], sep=" | ", file=sys.stderr, flush=True)

    report.show(outcome)
    if options.markdown:
        report.renew(options.markdown, Excerpt(outcome.results, outcome.note), MARK)
    return 0


if __name__ == "__main__":
    sys.exit(main())
