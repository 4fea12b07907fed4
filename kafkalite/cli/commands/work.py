"""`kafkalite work`: a pool of worker processes, which pass the records of a consumer group or share group to a
function.

The command line follows those of dramatiq and celery: MODULE:FUNCTION, found from the working directory; `--processes`;
log lines on standard error. The first SIGTERM or Ctrl-C lets workers finish their in-flight records; the second kills
them. On a terminal, a table shows the workers and the lag.
"""

import importlib
import logging
import sys
from collections.abc import Callable, Sequence
from difflib import get_close_matches
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Any, Final, Literal
from uuid import UUID

import rich_click as click
from rich.console import Group
from rich.text import Text

import kafkalite
from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError, examples
from kafkalite.cli.commands.group import complete_group
from kafkalite.cli.options import complete_topic, get_topic, open_store, settings_option, store_or_url_argument
from kafkalite.cli.service import ServiceCommand, live_display
from kafkalite.common.backoff import backoff_of
from kafkalite.errors import ConfigError
from kafkalite.system import log_lines
from kafkalite.workers import PoolStatus, pool
from kafkalite.workers.arguments import MAX_CONCURRENCY, MAX_WORKERS
from kafkalite.workers.groups import wait_for_topics

BACKOFF: Final = "'initial=1, factor=5, maximum=600, jitter=0.2'"
TYPES: Final[dict[str, Any]] = {
    "bytes": None,
    "str": str,
    "int": int,
    "uuid": UUID,
    "json": kafkalite.JSON,
    "msgpack": kafkalite.MSGPACK,
}


def _backoff(_: click.Context, __: click.Parameter, text: str | None) -> kafkalite.Backoff | None:
    """Parse --backoff: seconds, or the fields of a `Backoff`."""
    if text is None:
        return None
    try:
        if "=" not in text:
            return backoff_of(float(text))
        pairs = (part.partition("=") for part in text.split(","))
        return kafkalite.Backoff(**{name.strip(): float(number) for name, _, number in pairs})
    except ConfigError as error:
        raise click.BadParameter(str(error)) from error
    except (TypeError, ValueError) as error:
        raise click.BadParameter(f"{text!r} is not valid: pass seconds, or some of {BACKOFF}") from error


@click.command(
    cls=ServiceCommand,
    epilog=examples(
        "kafkalite work shop.klite billing:bill --group billing --topic orders --workers 4",
        "kafkalite work shop.klite billing:bill -g billing -t orders --retries 5 --dead-letter orders.failed",
        "kafkalite work shop.klite billing:bill -g billing -t orders --value billing:Order --burst",
        "kafkalite work shop.klite mails:send --share -g senders -t mails --workers 8",
        "kafkalite work shop.klite hooks:post --share -g hooks -t events --concurrency 50 --lifespan hooks:client",
    ),
)
@store_or_url_argument
@click.argument("handler", metavar="MODULE:FUNCTION")
@click.option(
    "-g", "--group", required=True, metavar="GROUP", shell_complete=complete_group, help="The group of the workers."
)
@click.option(
    "-t", "--topic", "topics", multiple=True, required=True, metavar="TOPIC", shell_complete=complete_topic,
    help="A topic to read. May be repeated.",
)  # fmt: skip
@click.option(
    "--share", "is_share_group", is_flag=True,
    help="The group is a share group, a job queue: workers share partitions, without ordering.",
)  # fmt: skip
@click.option("--priority", is_flag=True, help="With --share: take the topics in the order given, not in turns.")
@click.option(
    "-w", "--workers", "--processes", "-p", "workers", type=click.IntRange(1, MAX_WORKERS), default=1,
    show_default=True, metavar="N", help="Worker processes.",
)  # fmt: skip
@click.option(
    "--concurrency", type=click.IntRange(1, MAX_CONCURRENCY), default=1, show_default=True, metavar="N",
    help="Calls of an async function that each worker runs at a time. Without --share, at most one per partition.",
)  # fmt: skip
@click.option(
    "--lifespan", metavar="MODULE:FUNCTION",
    help="Each worker's startup and shutdown: a generator function, or one that returns a context manager. What it "
    "yields is the second argument of the function.",
)  # fmt: skip
@click.option(
    "--retries", type=click.IntRange(min=0), default=4, show_default=True, metavar="N",
    help="How many times to retry a failed record.",
)  # fmt: skip
@click.option(
    "--backoff", callback=_backoff, metavar="DELAYS",
    help=f"The delays between attempts: seconds for a fixed delay, or some of the defaults {BACKOFF}.",
)  # fmt: skip
@click.option(
    "--job-timeout", type=click.FloatRange(min=0, min_open=True), metavar="SECONDS",
    help="Fail an attempt that takes longer: cancel an async function, or else kill its worker. [default: no limit]",
)  # fmt: skip
@click.option(
    "--max-jobs", type=click.IntRange(min=1), metavar="N",
    help="Replace a worker with a new process after this many calls of the function. [default: no limit]",
)  # fmt: skip
@click.option(
    "--on-error", type=click.Choice(["raise", "skip", "dead_letter"]),
    help="What happens to records that failed every time, killed three workers, or cannot be decoded: exit "
    "with the error (raise, the default), log and skip them, or send them to --dead-letter. Not for "
    "--share, which discards them unless you pass --dead-letter.",
)  # fmt: skip
@click.option(
    "--dead-letter", metavar="TOPIC", shell_complete=complete_topic,
    help="The topic for such records; sets --on-error to dead_letter.",
)  # fmt: skip
@click.option("--burst", is_flag=True, help="Exit once all records that existed at startup are processed.")
@click.option(
    "--value", default="bytes", show_default=True, metavar="TYPE",
    help=f"The type of a record's value for the function: {', '.join(TYPES)}, or a class or serde of a module, such as "
    "shop:Order.",
)  # fmt: skip
@click.option("--key", default="bytes", show_default=True, metavar="TYPE", help="The type of its key, as for --value.")
@click.option(
    "--path", "path", type=click.Path(exists=True, file_okay=False), default=".", show_default=True,
    help="The first directory to search for the module.",
)  # fmt: skip
@click.option("-v", "--verbose", is_flag=True, help="The same as --log-level debug.")
@settings_option
def work(
    store: str,
    handler: str,
    *,
    group: str,
    topics: Sequence[str],
    is_share_group: bool,
    priority: bool,
    lifespan: str | None,
    on_error: Literal["raise", "skip", "dead_letter"] | None,
    dead_letter: str | None,
    burst: bool,
    value: str,
    key: str,
    path: str,
    verbose: bool,
    settings: dict[str, str],
    **options: Any,
) -> None:
    """Pass the records of topics to a Python function, in worker processes that share the partitions.

    The function takes a record; when it returns, the record is finished. After SIGTERM or Ctrl-C, workers finish their
    in-flight records. -c sets consumer settings, such as -c auto.offset.reset=latest. With --share, the only setting is
    -c acquire.timeout.ms=30000, after which the records of a stopped pool are redelivered.

    Without --burst, the command waits for topics that do not exist yet. The dead letter topic must exist.
    """
    if verbose:
        logging.root.setLevel(logging.DEBUG)
    begin = partial(log_lines.start_worker, logging.root.level, as_json=log_lines.is_json())
    found = load_handler(handler, path)
    options["lifespan"] = None if lifespan is None else load_handler(lifespan, path)
    options |= {"until": "end" if burst else None, "begin": begin, "dead_letter": dead_letter}
    types = {"key": _load_type(key, path), "value": _load_type(value, path)}
    if is_share_group and on_error is not None:
        raise click.UsageError(
            "--on-error cannot be used with --share: pass --dead-letter, or failed records are skipped"
        )
    if priority and not is_share_group:
        raise click.UsageError("--priority applies only to a job queue: add --share")
    limits = _share_settings(settings) if is_share_group else {}
    started = monotonic()
    with open_store(store, write=True) as opened, live_display() as live:
        view = _View(opened, group)
        watch = None if live is None else lambda status: live.update(view.drawn(status), refresh=True)
        if dead_letter is not None and dead_letter not in opened.topics():
            raise CommandFailedError(
                f"there is no topic {dead_letter!r} for dead letters: create it with `kafkalite topic create "
                f"{opened.location} {dead_letter}`"
            )
        if not burst and not wait_for_topics(topics, partial(opened.topic, create=False)):
            return
        handles = [opened.topic(get_topic(opened, name).name, create=False, **types) for name in topics]
        if is_share_group:
            queue = opened.share_group(group, handles, priority=priority, **limits)
            status = pool.run(queue, found, watch=watch, **options)
        else:
            members = opened.consumer_group(group, handles, config=settings)
            status = pool.run(members, found, on_error=on_error, watch=watch, **options)
    output.print_message(_summary(status, monotonic() - started))


def _share_settings(given: dict[str, str]) -> dict[str, Any]:
    """Return the settings of a share group's members, from -c."""
    known = {name.replace(".", "_"): text for name, text in given.items()}
    for name, text in known.items():
        if name != "acquire_timeout_ms" or not text.isdecimal():
            raise click.UsageError(
                f"-c {name} cannot be used with --share, or is not a number: use -c acquire.timeout.ms=MILLISECONDS"
            )
    return {name: int(text) for name, text in known.items()}


def _load_type(name: str, path: str) -> Any:
    if name in TYPES:
        return TYPES[name]
    if ":" not in name:
        raise click.UsageError(f"{name!r} is not a type: use {', '.join(TYPES)}, or MODULE:CLASS, such as shop:Order")
    return load_handler(name, path)


def load_handler(name: str, path: str) -> Callable[[Any], object]:
    """Return the function that MODULE:FUNCTION names; raises `CommandFailedError`."""
    module_name, separator, function_name = name.partition(":")
    if not separator or not module_name or not function_name:
        raise click.UsageError(f"{name!r} is not MODULE:FUNCTION, such as billing:bill")
    sys.path.insert(0, str(Path(path).absolute()))  # workers get the same path
    try:
        module = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{module_name}.".startswith(f"{error.name}."):
            raise
        raise CommandFailedError(
            f"there is no module {module_name!r}: the search covers {Path(path).absolute()} (--path), then the "
            "directories in sys.path"
        ) from error
    found: Any = module
    for part in function_name.split("."):
        if not hasattr(found, part):
            near = get_close_matches(part, dir(found), n=1)
            hint = f"did you mean {near[0]!r}?" if near else "specify a top-level function"
            raise CommandFailedError(f"module {module_name!r} has no {part!r}: {hint}")
        found = getattr(found, part)
    return found  # type: ignore[no-any-return]  # `run` checks that it can be called


def _summary(status: PoolStatus, seconds: float) -> str:
    text = f"{output.plural(status.handled, 'record')} handled in {output.format_duration(seconds)}"
    text += f", {output.plural(status.letters, 'dead letter')}" if status.letters else ""
    return text + (f", {output.plural(status.restarts, 'worker')} restarted" if status.restarts else "")


class _View:
    """The table of the workers, with rates since it was last drawn."""

    def __init__(self, opened: kafkalite.Store, group: str) -> None:
        self._opened = opened
        self._group = group
        self._handled = 0
        self._at = monotonic()

    def drawn(self, status: PoolStatus) -> Group:
        """Draw the current state of the pool."""
        rows = []
        for one in status.workers:
            held = "" if one.in_flight is None else "{}-{} @{}".format(*one.in_flight)
            rows.append((one.number, str(one.pid or "-"), one.state, one.handled, held))
        table = output.table_of(("worker", "process", "state", "handled", "in flight"), rows, right=("handled",))
        return Group(table, Text(self._line(status), style="bold"))

    def _line(self, status: PoolStatus) -> str:
        now, handled = monotonic(), status.handled
        rate = (handled - self._handled) / max(now - self._at, 1e-9)
        self._at, self._handled = now, handled
        try:
            lag = output.count(self._opened.admin.groups(self._group)[0].lag)
        except kafkalite.KafkaliteError:  # the store is busy, or no worker has joined yet: the next line tries again
            lag = "?"
        text = f"{output.count(handled)} handled, {output.count(round(rate))}/s, lag {lag}"
        text += f", {output.count(status.retried)} retried" if status.retried else ""
        text += f", {output.plural(status.letters, 'dead letter')}" if status.letters else ""
        return text + ("; stopping" if status.is_stopping else "")
