"""The options of a continuous backup, for `kafkalite backup`, `serve` and `cluster run`."""

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import rich_click as click

import kafkalite
from kafkalite.cli.app import CommandFailedError
from kafkalite.cli.options import require_extra
from kafkalite.cli.position import duration_ms

if TYPE_CHECKING:
    from kafkalite.backup import Uploader

MakeUploader = Callable[[kafkalite.Store], "Uploader"]
Command = Callable[..., None]

SETTINGS: Final = {
    "interval": "The time between uploads; by default 1s.",
    "retention": "How far into the past the store can be restored; by default 7d.",
    "snapshot_interval": "The time between snapshots; by default 1d.",
    "max_retained_bytes": (
        "How many bytes of deleted records may be kept on disk because they are not uploaded yet; by default 1 GiB."
    ),
}


def last_upload_failed(store: str) -> CommandFailedError:
    """Return the error of a command whose uploader was closed before it had uploaded everything."""
    return CommandFailedError(f"the backup lacks the last commits of {store}: run this command again")


def _parse_seconds(_context: click.Context, _option: click.Parameter, text: str | None) -> float | None:
    if text is None:
        return None
    try:
        return duration_ms(text) / 1000
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


def uploader_options(prefix: str = "") -> Callable[[Command], Command]:
    """Add an option for each setting. The command receives those that were given as `upload_settings`."""

    def decorate(command: Command) -> Command:
        @functools.wraps(command)
        def run(**options: Any) -> None:
            values = {name: options.pop(prefix + name) for name in SETTINGS}
            command(**options, upload_settings={name: value for name, value in values.items() if value is not None})

        for name, help_text in reversed(SETTINGS.items()):
            flag = f"--{prefix}{name}".replace("_", "-")
            if name.endswith("bytes"):
                click.option(flag, metavar="BYTES", type=click.IntRange(0), help=help_text)(run)
            else:
                click.option(flag, metavar="DURATION", callback=_parse_seconds, help=help_text)(run)
        return run

    return decorate


def uploader_for(url: str, settings: dict[str, Any]) -> MakeUploader:
    """Return a function that creates the uploader of a store. Raises `ConfigError` for a bad URL."""
    require_extra("kafkalite.backup")
    from kafkalite.backup import Uploader  # noqa: PLC0415  (it needs the extra)
    from kafkalite.backup.bucket import Bucket  # noqa: PLC0415  (as above)
    from kafkalite.backup.shipper import MIN_RETENTION  # noqa: PLC0415  (as above)

    if settings.get("retention", MIN_RETENTION) < MIN_RETENTION:
        raise click.UsageError(f"the backup's retention is {settings['retention']:g}s: pass {MIN_RETENTION:g}s or more")
    Bucket(url)  # This validates the URL before the command opens the store.
    return functools.partial(Uploader, url=url, **settings)


def backup_options(command: Command) -> Command:
    """Add `--backup URL` and its settings. The command receives `backup`: a `MakeUploader`, or None."""

    @functools.wraps(command)
    def run(*, backup: str | None, upload_settings: dict[str, Any], **options: Any) -> None:
        if backup is None and upload_settings:
            first_setting = next(iter(upload_settings)).replace("_", "-")
            raise click.UsageError(f"--backup-{first_setting} needs --backup URL")

        make_uploader = None if backup is None else uploader_for(backup, upload_settings)
        command(**options, backup=make_uploader)

    text = "Back up the store continuously to this s3://, gs://, az:// or file:// URL; see `kafkalite backup`."
    return click.option("--backup", metavar="URL", help=text)(uploader_options("backup_")(run))
