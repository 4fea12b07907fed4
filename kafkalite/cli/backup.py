"""`kafkalite backup`: copy a whole store while it is in use."""

import rich_click as click

from kafkalite.cli.advance import advancing
from kafkalite.cli.app import CommandFailedError, examples
from kafkalite.cli.options import json_option, open_store, store_argument
from kafkalite.cli.output import print_facts, print_json, size
from kafkalite.cli.service import ServiceCommand


@click.command(
    cls=ServiceCommand,
    epilog=examples(
        "kafkalite backup shop.klite shop-monday.klite",
        "kafkalite backup shop.klite backups/shop/",
        "kafkalite backup --check shop.klite shop-monday.klite",
    ),
)
@store_argument
@click.argument("target", type=click.Path())
@click.option("--check", "is_checked", is_flag=True, help="Then verify all records of the backup.")
@json_option
def backup(store: str, target: str, *, is_checked: bool, as_json: bool) -> None:
    """Copy a consistent snapshot of STORE to TARGET, which must not exist. Other processes may keep writing.

    A TARGET without a suffix, or with a trailing separator, is a directory; any other is a single file, regardless of
    the layout of STORE. A backup is a store: open it, or copy it to where you want to restore it. An interrupted backup
    leaves TARGET-unfinished, never a partial TARGET.
    """
    with open_store(store) as opened, advancing(f"copying {store}", "bytes") as on_progress:
        made = opened.backup(target, progress=on_progress)
    records = _checked(target) if is_checked else None
    if as_json:
        facts: dict[str, object] = {"path": str(made.path), "segments": made.segments, "bytes": made.bytes}
        print_json(facts if records is None else facts | {"checked_records": records})
        return
    shown: dict[str, object] = {"backup": made.path, "segments": made.segments, "journal": size(made.bytes)}
    print_facts(shown if records is None else shown | {"check": f"ok, {records:,} records"})


def _checked(target: str) -> int:
    """Check the backup and return the number of its records; raises `CommandFailedError` if it is damaged."""
    with open_store(target) as made:
        report = made.check()
    if not report.ok:
        raise CommandFailedError(f"the backup {target} was created, but has the same damage as the store: {report}")
    return report.records
