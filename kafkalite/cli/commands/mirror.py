"""`kafkalite mirror`: continuously copy topics and group offsets from one store to another."""

import contextlib
from time import monotonic
from typing import Any, Final

import rich_click as click
from rich.live import Live
from rich.text import Text

from kafkalite.cli import output
from kafkalite.cli.app import examples
from kafkalite.cli.options import read_settings
from kafkalite.cli.service import ServiceCommand, live_display
from kafkalite.mirror import Mirror, Status
from kafkalite.runtime.log import printable
from kafkalite.system import signals

DRAW_SECONDS: Final = 0.5


def _renames(_: click.Context, __: click.Parameter, texts: tuple[str, ...]) -> dict[str, str]:
    renames: dict[str, str] = {}
    for text in texts:
        old, _equals, new = text.partition("=")
        if not old or not new or renames.get(old, new) != new:
            raise click.BadParameter(f"{text!r} is not valid: pass OLD=NEW, once for each topic")
        renames[old] = new
    return renames


@click.command(
    cls=ServiceCommand,
    log_level="warning",
    epilog=examples(
        "kafkalite mirror shop.klite copy.klite",
        "kafkalite mirror shop.klite copy.klite --once",
        "kafkalite mirror shop.klite kafka://kafka-1:9092 -t 'orders-*' -x '*-test'",
        "kafkalite mirror gateway.klite kafka://center:9092 --prefix berlin.",
    ),
)
@click.argument("source", metavar="FROM", type=click.Path())
@click.argument("target", metavar="TO", type=click.Path())
@click.option("--once", is_flag=True, help="Exit once all existing records are copied.")
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    metavar="PATTERN",
    help="Topics to copy: a name, or a shell pattern in quotes. May be repeated; the default is all topics.",
)
@click.option("-x", "--exclude", multiple=True, metavar="PATTERN", help="Topics to exclude. May be repeated.")
@click.option(
    "--rename", multiple=True, callback=_renames, metavar="OLD=NEW", help="Copy topic OLD to NEW. May be repeated."
)
@click.option("--prefix", default="", help="Text to put before the names of the topics that are not renamed.")
@click.option(
    "--name",
    default="",
    help="A name for this mirror, which must stay the same in every run. If several sources are copies of the same "
    "store, give each of their mirrors a different name. A mirror with a name copies no group offsets, and shows in "
    "FROM as the group kafkalite-mirror-NAME, for which delete_finished and tombstones wait.",
)
@click.option(
    "--sync-settings", is_flag=True, help="Also change the settings and partition counts of topics that exist in TO."
)
@click.option(
    "--from-config",
    "source_config",
    type=click.File("rb"),
    callback=read_settings,
    metavar="FILE",
    help="Connection settings for FROM, such as a login, one NAME=VALUE per line.",
)
@click.option(
    "--to-config",
    "target_config",
    type=click.File("rb"),
    callback=read_settings,
    metavar="FILE",
    help="Connection settings for TO, in the format of --from-config.",
)
def mirror(source: str, target: str, *, once: bool, topics: tuple[str, ...], **options: Any) -> None:
    """Copy topics from FROM to TO, each record exactly once, and follow new records until Ctrl-C.

    FROM and TO are a file, a directory, or a cluster: kafka://HOST:PORT.

    Consumer groups resume in TO where they are in FROM, and so do share groups between kafkalite stores. A group that
    TO uses itself is never moved. A topic that the mirror creates gets the settings that it has in FROM. Several
    sources can write into one topic. Applications may use both stores.

    Scheduled records, users and ACLs are not copied. The command reports them.

    After an interruption, the same command resumes where it stopped.
    """
    signals.terminate_like_ctrl_c()
    with live_display() as live:
        line = _Line(f"{source} to {target}", live)

        running = Mirror(source, target, topics or ("*",), progress=line.draw, **options)
        if once:
            running.run(until="end")
        else:
            with contextlib.suppress(KeyboardInterrupt):
                running.run(until=None)

    output.print_message(f"{output.plural(line.records, 'record')} copied to {target}")
    for description in running.not_copied:
        output.print_message(f"not copied: {description}")


class _Line:
    """Keeps the number of copied records, and on a terminal draws it with the rate and the lag."""

    def __init__(self, what: str, live: Live | None) -> None:
        self.records = 0
        self._what = what
        self._live = live
        self._drawn_at = monotonic()
        self._drawn_records = 0

    def draw(self, status: Status) -> None:
        """Take the mirror's latest status, and redraw at most once in `DRAW_SECONDS`."""
        self.records = status.records
        elapsed = monotonic() - self._drawn_at
        if self._live is None or elapsed < DRAW_SECONDS:
            return

        rate = output.count(round((status.records - self._drawn_records) / elapsed))
        text = f"{self._what}: {output.plural(status.records, 'record')}, {rate}/s, lag {output.count(status.lag)}"
        self._live.update(Text(printable(text), style="bold"), refresh=True)
        self._drawn_at = monotonic()
        self._drawn_records = status.records
