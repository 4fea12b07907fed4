"""`kafkalite check`: verify a whole store, and report damage."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import rich_click as click

import kafkalite
from kafkalite.cli.app import examples, fail
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.options import json_option, store_argument
from kafkalite.cli.output import (
    plural,
    print_fields,
    print_heading,
    print_json,
    print_line,
    print_message,
    print_table,
    size,
)
from kafkalite.cli.progress_bar import progress_callback
from kafkalite.model import INTERNAL_TOPICS
from kafkalite.reports import CheckReport

LOST_COLUMNS = ("topic", "partition", "log", "first offset", "last offset")
NUMBERS = LOST_COLUMNS[1:]


@click.command(cls=StoreCommand, epilog=examples("kafkalite check shop.klite", "kafkalite check data/ --json"))
@store_argument
@json_option
def check(store: str, *, as_json: bool) -> None:
    """Read and verify a whole store: every record, every offset, every row of the index.

    Other processes may keep using the store. A store that cannot be opened is read as far as possible, and the output
    says what `repair` would do. Nothing is changed. The exit status is 1 if there is damage, and 0 if there is none.
    """
    with progress_callback(f"reading {store}", "bytes") as on_progress:
        report = kafkalite.check(store, progress=on_progress)
    if as_json:
        print_json(report_as_json(store, report))
    else:
        _print(store, report)
    if not report.ok:
        fail()


def report_as_json(store: str, report: CheckReport) -> dict[str, Any]:
    """Convert a report to a JSON object."""
    return {
        "store": str(Path(store).absolute()),
        "ok": report.ok,
        "cannot_open": report.cannot_open or None,
        "segments": report.segments,
        "batches": report.frames,
        "records": report.records,
        "bytes": report.bytes,
        "index_rows": report.rows,
        "topics": report.topics,
        "logs": report.logs,
        "problems": report.problems,
        "lost": [lost_as_json(lost) for lost in report.lost],
        "notes": report.notes,
    }


def lost_as_json(lost: Any) -> dict[str, Any]:
    """Convert a range of lost offsets to a JSON object."""
    topic = INTERNAL_TOPICS[lost.log_id] if lost.log_id < len(INTERNAL_TOPICS) else lost.topic
    return {
        "topic": topic,
        "partition": lost.partition,
        "log": lost.log_id,
        "first_offset": lost.first,
        "last_offset": lost.last,
    }


def print_lost(heading: str, lost: Any) -> None:
    """Print a table of lost offsets under a heading, if there are any."""
    if lost:
        print_heading(heading)
        rows = [["-" if value is None else str(value) for value in lost_as_json(offsets).values()] for offsets in lost]
        print_table(LOST_COLUMNS, rows, right=NUMBERS)


def print_section(heading: str, lines: Sequence[object]) -> None:
    """Print lines under a heading, if there are any."""
    if lines:
        print_heading(heading)
        for line in lines:
            print_line(str(line))


def _print(store: str, report: CheckReport) -> None:
    print_fields(
        {
            "store": store,
            "result": "ok" if report.ok else plural(len(report.problems), "problem"),
            "segments": report.segments,
            "batches": report.frames,
            "records": report.records,
            "bytes": f"{report.bytes:,} ({size(report.bytes)})",
            "index rows": report.rows,
            "topics": report.topics,
            "logs": report.logs,
        }
    )
    print_section("Cannot be opened" if report.cannot_open else "Problems", report.problems)
    print_lost("Lost in an earlier repair", report.lost)
    for line in report.notes:
        print_message(line)
    if report.cannot_open:
        print_message(f"kafkalite repair --dry-run {store}  shows what a repair would keep and lose")
