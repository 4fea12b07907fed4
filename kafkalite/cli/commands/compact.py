"""`kafkalite compact`: remove expired and superseded records now, and free disk space."""

import rich_click as click

from kafkalite.cli import disk_report
from kafkalite.cli.app import examples, fail
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.options import json_option, open_store, store_or_url_argument
from kafkalite.cli.output import plural, print_fields, print_json, print_message, size
from kafkalite.cli.progress_bar import progress_callback


@click.command(
    cls=StoreCommand, epilog=examples("kafkalite compact shop.klite", "kafkalite compact shop.klite --purge")
)
@store_or_url_argument
@click.option("--purge", is_flag=True, help="Also erase removed records from the files, on all replicas.")
@json_option
def compact(store: str, *, purge: bool, as_json: bool) -> None:
    """Clean the store now: apply retention and compaction, merge small batches, and free disk space.

    Compacted topics keep the latest record of each key, and other topics what their retention settings allow.
    Applications that use such topics also do this periodically. Other processes may keep using the store.

    "freed" is how much smaller the store has become on disk, as `du` shows it.

    A purge is complete if the exit status is 0: no removed value or header is left in any file of the store.
    It says how many erased keys remain until `kafkalite vacuum`. It removes expired tombstones even if a group has not
    read them, and names those groups.
    """
    bytes_before = disk_report.total_bytes(store)
    with open_store(store, write=True) as opened, progress_callback(f"compacting {store}", "items") as on_progress:
        report = opened.compact(purge=purge, progress=on_progress)

    # The report counts whole segments. Copies, preallocation, and closing the store change the disk space too.
    bytes_after = disk_report.total_bytes(store)
    if bytes_before is not None and bytes_after is not None:
        report = report._replace(freed_bytes=max(0, bytes_before - bytes_after))

    if as_json:
        print_json(report._asdict())
    else:
        print_fields(
            {
                "expired": plural(report.expired, "record"),
                "superseded": plural(report.superseded, "record"),
                "merged": plural(report.merged, "batch", "batches"),
                "freed": size(report.freed_bytes),
            }
        )
        for message in (*report.problems, *report.notes):
            print_message(message)
    if report.problems:
        fail()
