"""`kafkalite repair`: make a damaged store usable again, keep the original, and list what is lost."""

import rich_click as click

import kafkalite
from kafkalite.cli.app import examples, fail
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.commands.check import lost_as_json, print_lost, print_section
from kafkalite.cli.options import json_option, store_argument
from kafkalite.cli.output import print_fields, print_heading, print_json, print_message, print_table, size
from kafkalite.cli.progress_bar import progress_callback
from kafkalite.reports import RepairReport

OUTCOMES = {
    "healthy": "no damage: {change}",
    "index": "the journal is undamaged; the index {was} rebuilt",
    "journal": "{was} rebuilt around the damage",
}


@click.command(
    cls=StoreCommand,
    epilog=examples(
        "kafkalite repair --dry-run shop.klite", "kafkalite repair shop.klite", "kafkalite repair data/ --json"
    ),
)
@store_argument
@click.option(
    "--dry-run", is_flag=True, help="Only print what a repair would do. The exit status is 1 if a repair is needed."
)
@json_option
def repair(store: str, *, dry_run: bool, as_json: bool) -> None:
    """Repair a store that no process has open.

    A wrong index is rebuilt. A damaged journal is copied, without the damaged parts, into a new store that replaces it.
    The original is kept next to it, as STORE.damaged-1. The output lists what is lost: topic, partition, offsets,
    bytes. An undamaged store is not changed, except that one from an earlier release is migrated.
    """
    with progress_callback(f"reading {store}", "bytes") as on_progress:
        report = kafkalite.repair(store, dry_run=dry_run, progress=on_progress)
    if as_json:
        print_json(_fields(report))
    else:
        _print(report)
    if dry_run and not report.ok:
        fail()


def _fields(report: RepairReport) -> dict[str, object]:
    return {
        "store": str(report.path),
        "outcome": report.outcome,
        "dry_run": report.dry_run,
        "is_migrated": report.is_migrated,
        "kept": None if report.kept is None else str(report.kept),
        "segments": report.segments,
        "batches": report.batches,
        "records": report.records,
        "bytes": report.bytes,
        "damaged_bytes": report.damaged_bytes,
        "is_exact": report.is_exact,
        "problems": report.problems,
        "damages": [damage._asdict() for damage in report.damages],
        "lost": [lost_as_json(lost) for lost in report.lost],
        "torn": [
            {
                "position": torn.position,
                "is_certain": torn.is_certain,
                "kept": [lost_as_json(kept) for kept in torn.kept],
            }
            for torn in report.torn
        ],
        "recovered": report.recovered,
    }


def _print(report: RepairReport) -> None:
    change = "migrated to the current format" if report.is_migrated else "nothing was changed"
    shown: dict[str, object] = {
        "store": report.path,
        "result": OUTCOMES[report.outcome].format(was="would be" if report.dry_run else "was", change=change),
        "segments": report.segments,
        "batches": report.batches,
        "records": report.records,
        "bytes": f"{report.bytes:,} ({size(report.bytes)})",
    }
    if report.kept is not None:
        shown["original"] = report.kept
    print_fields(shown)

    print_section("Why", report.problems)
    if report.damages:
        print_heading(f"Damage: {report.damaged_bytes:,} bytes")
        rows = [(str(damage.segment), str(damage.byte), str(damage.size), damage.what) for damage in report.damages]
        print_table(("segment", "byte", "bytes", "what"), rows, right=("segment", "byte", "bytes"))
    print_lost("Lost", report.lost)
    print_section("Partially lost commits", report.torn)
    for line in report.warnings():
        print_message(line)
