"""`kafkalite vacuum`: erase removed records, and shrink a store to the size of its contents."""

import rich_click as click

import kafkalite
from kafkalite.cli.app import examples
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.options import json_option, store_argument
from kafkalite.cli.output import print_fields, print_json, print_message, size
from kafkalite.cli.progress_bar import progress_callback


@click.command(cls=StoreCommand, epilog=examples("kafkalite vacuum shop.klite"))
@store_argument
@json_option
def vacuum(store: str, *, as_json: bool) -> None:
    """Erase removed records and their keys, and shrink the store. No process may have the store open.

    This does what `kafkalite compact --purge` does, and rebuilds the index. The file of a single-file store never
    gets shorter by itself, so this command also replaces it with a shorter one.
    """
    with progress_callback(f"vacuuming {store}", "bytes") as on_progress:
        report = kafkalite.vacuum(store, progress=on_progress)
    if as_json:
        print_json(report._asdict())
    else:
        print_fields({"before": size(report.bytes_before), "after": size(report.bytes_after)})
        for problem in report.problems:
            print_message(problem)
