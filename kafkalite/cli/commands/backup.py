"""`kafkalite backup`: copy a whole store while it is in use, once or continuously."""

import contextlib
from time import sleep
from typing import Any

import rich_click as click
from click import get_current_context
from click.core import ParameterSource

from kafkalite.api.store import engine_of
from kafkalite.cli.app import CommandFailedError, examples
from kafkalite.cli.backup_options import MakeUploader, last_upload_failed, uploader_for, uploader_options
from kafkalite.cli.options import json_option, open_store, store_argument
from kafkalite.cli.output import print_fields, print_json, print_message, size
from kafkalite.cli.progress_bar import progress_callback
from kafkalite.cli.service import ServiceCommand, showing_log
from kafkalite.reports import BackupReport
from kafkalite.system import signals


@click.command(
    cls=ServiceCommand,
    epilog=examples(
        "kafkalite backup shop.klite shop-monday.klite",
        "kafkalite backup shop.klite backups/shop/",
        "kafkalite backup --check shop.klite shop-monday.klite",
        "kafkalite backup shop.klite s3://bucket/shop --follow",
    ),
)
@store_argument
@click.argument("target", type=click.Path())
@click.option("--check", "is_checked", is_flag=True, help="After copying, verify all records of the backup.")
@click.option("-f", "--follow", is_flag=True, help="With a URL: keep uploading new commits until SIGTERM or Ctrl-C.")
@click.option(
    "--take-over",
    is_flag=True,
    help="With a URL that STORE was restored from: replace the original store. Needed once.",
)
@uploader_options()
@json_option
def backup(
    store: str,
    target: str,
    *,
    is_checked: bool,
    follow: bool,
    take_over: bool,
    upload_settings: dict[str, Any],
    as_json: bool,
) -> None:
    """Copy a consistent snapshot of STORE to TARGET, which must not exist. Other processes may keep writing.

    A TARGET without a suffix, or with a trailing separator, is a directory; any other is a single file, regardless of
    the layout of STORE. A backup is a store: open it, or copy it to where you want to restore it. An interrupted backup
    leaves TARGET-unfinished, never a partial TARGET.

    TARGET may also be an s3://, gs://, az:// or file:// URL, with credentials in the environment. The first upload is a
    snapshot, and later ones add the commits since. `kafkalite restore` creates a store from it.
    """
    if "://" in target and not target.startswith("kafka://"):
        if is_checked:
            raise click.UsageError("--check needs a path: to verify the backup at a URL, run `kafkalite restore`")
        make_uploader = uploader_for(target, {**upload_settings, "take_over": take_over})
        _upload(store, make_uploader, follow=follow)
        if follow:
            return
        if as_json:
            print_json({"uploaded": target})
        else:
            print_fields({"uploaded": target})
        return

    # Only the command line counts, because the settings in a configuration file are meant for that file's URL.
    source_of = get_current_context().get_parameter_source
    if any(source_of(name) is ParameterSource.COMMANDLINE for name in ("follow", *upload_settings)):
        raise click.UsageError("--follow and its settings need a URL as TARGET, such as file:///mnt/backups/shop")
    if source_of("take_over") is ParameterSource.COMMANDLINE:
        raise click.UsageError("--take-over needs a URL as TARGET: the one from which STORE was restored")

    with open_store(store) as opened, progress_callback(f"copying {store}", "bytes") as on_progress:
        report = opened.backup(target, progress=on_progress)
    records = _check_backup(target) if is_checked else None
    _print_report(report, records, as_json=as_json)


def _print_report(report: BackupReport, checked_records: int | None, *, as_json: bool) -> None:
    fields: dict[str, object]
    if as_json:
        fields = {"path": str(report.path), "segments": report.segments, "bytes": report.bytes}
        if checked_records is not None:
            fields["checked_records"] = checked_records
        print_json(fields)
    else:
        fields = {"backup": report.path, "segments": report.segments, "journal": size(report.bytes)}
        if checked_records is not None:
            fields["check"] = f"ok, {checked_records:,} records"
        print_fields(fields)


def _upload(store: str, make_uploader: MakeUploader, *, follow: bool) -> None:
    """Upload once, or until interrupted."""
    with showing_log(), open_store(store, write=True) as opened:
        uploader = make_uploader(opened)
        if engine_of(opened).is_following:
            uploader.sync()  # This raises an error that says how to back up a replicated store.
        if not follow:
            try:
                uploader.sync()
            finally:
                uploader.release()  # No later upload is expected, so the store need not keep segments for one.
            return

        signals.terminate_like_ctrl_c()
        with uploader, contextlib.suppress(KeyboardInterrupt):
            print_message(f"{store} is backed up continuously; press Ctrl-C to stop")
            while uploader.error is None:
                sleep(signals.WAIT_SECONDS)
        if not uploader.close():
            raise last_upload_failed(store)


def _check_backup(target: str) -> int:
    """Check the backup and return the number of its records; raises `CommandFailedError` if it is damaged."""
    with open_store(target) as opened:
        report = opened.check()
    if not report.ok:
        raise CommandFailedError(f"the backup {target} was created, but has the same damage as the store: {report}")
    return report.records
