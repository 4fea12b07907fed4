"""`kafkalite work`: a pool of processes that pass the records of a consumer group or share group to a function.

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
from types import ModuleType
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
from kafkalite.errors import ConfigError
from kafkalite.system import log_lines
from kafkalite.system.backoff import backoff_of
from kafkalite.workers import PoolStatus, pool
from kafkalite.workers.arguments import MAX_CONCURRENCY, MAX_RECORDS_PER_CALL, MAX_WORKERS
from kafkalite.workers.groups import is_drained, wait_for_topics

BACKOFF: Final = "'initial=1, factor=5, maximum=600, jitter=0.2'"
TYPES: Final[dict[str, Any]] = {
    "bytes": None,
    "str": str,
    "int": int,
    "uuid": UUID,
    "json": kafkalite.JSON,
    "msgpack": kafkalite.MSGPACK,
}


def _parse_backoff(_: click.Context, __: click.Parameter, text: str | None) -> kafkalite.Backoff | None:
    """Parse --backoff: seconds, or the fields of a `Backoff`."""
    if text is None:
        return None

    try:
        if "=" not in text:
            return backoff_of(float(text))
        pairs = (part.partition("=") for part in text.split(","))
        fields = {name.strip(): float(number) for name, _, number in pairs}
        return kafkalite.Backoff(**fields)
    except ConfigError as error:
        raise click.BadParameter(str(error)) from error
    except (TypeError, ValueError) as error:
        raise click.BadParameter(
            f"{text!r} is not valid: pass a number of seconds, or one or more of the settings {BACKOFF}"
        ) from error


@click.command(
    cls=ServiceCommand,
    epilog=examples(
        "kafkalite work shop.klite billing:bill --group billing --topic orders --workers 4",
        "kafkalite work shop.klite billing:bill -g billing -t orders --retries 5 --dead-letter orders.failed",
        "kafkalite work shop.klite billing:bill -g billing -t orders --value billing:Order --burst",
        "kafkalite work shop.klite ledger:book -g books -t payments --transactional",
        "kafkalite work shop.klite warehouse:insert -g loaders -t orders --max-records 1000 --max-wait 0.5",
        "kafkalite work shop.klite customers:notify -g notices -t orders --ordering key --concurrency 32",
        "kafkalite work shop.klite mails:send --share -g senders -t mails --workers 8",
        "kafkalite work shop.klite hooks:post --share -g hooks -t events --concurrency 50 --lifespan hooks:client",
    ),
)
@store_or_url_argument
@click.argument("handler", metavar="MODULE:FUNCTION")
@click.option(
    "-g",
    "--group",
    required=True,
    metavar="GROUP",
    shell_complete=complete_group,
    help="The consumer group that the workers join, or with --share the share group.",
)
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    required=True,
    metavar="TOPIC",
    shell_complete=complete_topic,
    help="A topic to read. May be repeated.",
)
@click.option(
    "--share",
    "is_share_group",
    is_flag=True,
    help="Use a share group, which works as a job queue: any worker may get any record, and records are not processed "
    "in order.",
)
@click.option(
    "--priority",
    is_flag=True,
    help="With --share: prefer the records of topics that are listed earlier, instead of reading the topics in turn.",
)
@click.option(
    "-w",
    "--workers",
    "--processes",
    "-p",
    "workers",
    type=click.IntRange(1, MAX_WORKERS),
    default=1,
    show_default=True,
    metavar="N",
    help="The number of worker processes.",
)
@click.option(
    "--concurrency",
    type=click.IntRange(1, MAX_CONCURRENCY),
    default=1,
    show_default=True,
    metavar="N",
    help="How many calls of the function each worker runs at a time, in threads unless the function is async. At most "
    "one call runs per partition, unless you pass --ordering key or --share.",
)
@click.option(
    "--ordering",
    type=click.Choice(["partition", "key"]),
    help="Which records run one at a time and in order: those of a partition, or those of a key. [default: partition]",
)
@click.option(
    "--transactional",
    is_flag=True,
    help="Process each record exactly once. The function also takes `tx`, a transaction that commits what it sends "
    "together with the offsets.",
)
@click.option(
    "--max-records",
    type=click.IntRange(1, MAX_RECORDS_PER_CALL),
    metavar="N",
    help="Call the function with batches of up to this many records. If you pass only --max-wait, the limit is "
    "max.poll.records.",
)
@click.option(
    "--max-wait",
    type=click.FloatRange(min=0),
    metavar="SECONDS",
    help="Call the function with batches, and wait this long for one to fill. If you pass only --max-records, there is "
    "no wait.",
)
@click.option(
    "--lifespan",
    metavar="MODULE:FUNCTION",
    help="Code that runs when each worker starts and stops: a generator function, or a function that returns a context "
    "manager. What it yields is passed as the second argument to the function that processes records.",
)
@click.option(
    "--retries",
    type=click.IntRange(min=0),
    default=4,
    show_default=True,
    metavar="N",
    help="How many times to retry a failed record.",
)
@click.option(
    "--backoff",
    callback=_parse_backoff,
    metavar="DELAYS",
    help="The delays between attempts: a number of seconds for a fixed delay, or one or more settings of an "
    f"exponential backoff, whose defaults are {BACKOFF}.",
)
@click.option(
    "--job-timeout",
    type=click.FloatRange(min=0, min_open=True),
    metavar="SECONDS",
    help="Fail an attempt that takes longer than this. An async function is canceled. With any function, the "
    "worker process is replaced. [default: no limit]",
)
@click.option(
    "--max-jobs",
    type=click.IntRange(min=1),
    metavar="N",
    help="Replace a worker with a new process after this many calls of the function. [default: no limit]",
)
@click.option(
    "--on-error",
    type=click.Choice(["raise", "skip", "dead_letter"]),
    help="What happens to records that failed every time, killed three workers, or cannot be decoded: exit "
    "with the error (raise, the default), log and skip them, or send them to --dead-letter. With --share, the "
    "default is dead_letter, and raise is not possible.",
)
@click.option(
    "--dead-letter",
    metavar="TOPIC",
    shell_complete=complete_topic,
    help="The topic that receives the records that failed; this sets --on-error to dead_letter. With --share, the "
    "default is GROUP.dead-letters, which is created with unlimited retention.",
)
@click.option(
    "--burst",
    is_flag=True,
    help="Exit once all records that existed at startup are processed. With --share, exit once no job is waiting or "
    "running, including those that were added since.",
)
@click.option(
    "--value",
    default="bytes",
    show_default=True,
    metavar="TYPE",
    help=f"The type of a record's value for the function: {', '.join(TYPES)}, or a class or serde of a module, such as "
    "shop:Order.",
)
@click.option(
    "--key", default="bytes", show_default=True, metavar="TYPE", help="The type of a record's key, as for --value."
)
@click.option(
    "--path",
    "path",
    type=click.Path(exists=True, file_okay=False),
    default=".",
    show_default=True,
    help="The first directory to search for the module.",
)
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
    ordering: Literal["partition", "key"] | None,
    transactional: bool,
    max_records: int | None,
    max_wait: float | None,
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

    To run background tasks instead, use `kafkalite tasks run`.

    The function takes a record, or a batch of records with --max-records or --max-wait. When it returns, they count as
    processed. If it raises an exception, they are retried up to --retries times. After SIGTERM or Ctrl-C, workers
    finish their in-flight records.

    -c sets consumer settings, such as -c auto.offset.reset=latest. With --share, the only setting is
    -c acquire.timeout.ms=30000, after which the records of a stopped pool are redelivered.

    Without --burst, the command waits for topics that do not exist yet. The topic of --dead-letter must exist.
    """
    if verbose:
        logging.root.setLevel(logging.DEBUG)

    function = load_handler(handler, path)
    types = {"key": _load_type(key, path), "value": _load_type(value, path)}
    options["begin"] = partial(log_lines.start_worker, logging.root.level, as_json=log_lines.is_json())
    options["dead_letter"] = dead_letter
    if lifespan is not None:
        options["lifespan"] = load_handler(lifespan, path)

    has_batches = max_records is not None or max_wait is not None
    _check_mode(ordering, is_share_group=is_share_group, transactional=transactional, has_batches=has_batches)
    _check_queue_options(on_error, is_share_group=is_share_group, priority=priority)
    share_settings = _share_settings(settings) if is_share_group else {}

    started = monotonic()
    with open_store(store, write=True) as opened, live_display() as live:
        if live is not None:
            view = _StatusView(opened, group)
            options["watch"] = lambda status: live.update(view.render(status), refresh=True)

        if dead_letter is not None and dead_letter not in opened.topics():
            raise CommandFailedError(
                f"there is no topic {dead_letter!r} for dead letters: create it with `kafkalite topic create "
                f"{opened.location} {dead_letter}`"
            )
        if not burst and not wait_for_topics(topics, partial(opened.topic, create=False)):
            return
        handles = [opened.topic(get_topic(opened, name).name, create=False, **types) for name in topics]

        if is_share_group:
            queue = opened.share_group(group, handles, priority=priority, **share_settings)
            if burst:
                options["until"] = partial(is_drained, queue)
            status = pool.run(queue, function, on_error=on_error, **options)
        else:
            members = opened.consumer_group(group, handles, config=settings)
            if burst:
                options["until"] = "end"
            if ordering is not None:
                options["ordering"] = ordering
            if has_batches:
                options["max_records"] = members.settings["max_poll_records"] if max_records is None else max_records
            if max_wait is not None:
                options["max_wait"] = max_wait
            status = pool.run(members, function, on_error=on_error, transactional=transactional, **options)

    output.print_message(_summary(status, monotonic() - started))


def _check_mode(ordering: str | None, *, is_share_group: bool, transactional: bool, has_batches: bool) -> None:
    """Refuse options that exclude each other. The pool would do so only after the command has waited for its topics."""
    needs_consecutive_records = transactional or has_batches
    if is_share_group and (needs_consecutive_records or ordering is not None):
        raise click.UsageError(
            "--transactional, --ordering, --max-records and --max-wait need a consumer group: remove them, or remove "
            "--share"
        )
    if ordering == "key" and needs_consecutive_records:
        raise click.UsageError(
            "--ordering key cannot be used with --transactional, --max-records or --max-wait, which need consecutive "
            "records: remove it, and add partitions for more parallelism"
        )


def _check_queue_options(on_error: str | None, *, is_share_group: bool, priority: bool) -> None:
    """Refuse the option that a job queue cannot have, and the one that needs a job queue."""
    if is_share_group and on_error == "raise":
        raise click.UsageError(
            "--on-error raise cannot be used with --share: omit it to keep failed jobs, or pass skip to discard them"
        )
    if priority and not is_share_group:
        raise click.UsageError("--priority applies only to a job queue: add --share")


def _share_settings(settings: dict[str, str]) -> dict[str, Any]:
    """Return the settings of a share group's members, from -c."""
    parsed = {}
    for dotted_name, text in settings.items():
        name = dotted_name.replace(".", "_")
        if name != "acquire_timeout_ms" or not text.isdecimal():
            raise click.UsageError(
                f"-c {name} cannot be used with --share, or is not a number: use -c acquire.timeout.ms=MILLISECONDS"
            )
        parsed[name] = int(text)
    return parsed


def _load_type(name: str, path: str) -> Any:
    if name in TYPES:
        return TYPES[name]
    if ":" not in name:
        raise click.UsageError(f"{name!r} is not a type: use {', '.join(TYPES)}, or MODULE:CLASS, such as shop:Order")
    return load_handler(name, path)


def load_handler(
    name: str, path: str, *, kind: str = "function", example: str = "billing:bill"
) -> Callable[[Any], object]:
    """Return what MODULE:FUNCTION names; raises `CommandFailedError`. `kind` and `example` are for the messages."""
    module_name, separator, function_name = name.partition(":")
    if not separator or not module_name or not function_name:
        raise click.UsageError(f"{name!r} is not MODULE:{kind.upper()}, such as {example}")

    target: Any = _import_module(module_name, Path(path).absolute())
    for attribute in function_name.split("."):
        if not hasattr(target, attribute):
            similar_names = get_close_matches(attribute, dir(target), n=1)
            hint = f"did you mean {similar_names[0]!r}?" if similar_names else f"specify a top-level {kind}"
            raise CommandFailedError(f"module {module_name!r} has no {attribute!r}: {hint}")
        target = getattr(target, attribute)
    return target  # type: ignore[no-any-return]  # `run` checks that it can be called


def _import_module(name: str, directory: Path) -> ModuleType:
    # The directory stays in `sys.path`, which the workers inherit.
    sys.path.insert(0, str(directory))
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{name}.".startswith(f"{error.name}."):
            # The module exists, and one of its own imports failed. The traceback shows which.
            raise
        raise CommandFailedError(
            f"there is no module {name!r}: the search covers {directory} (--path), then the directories in sys.path"
        ) from error


def _summary(status: PoolStatus, seconds: float) -> str:
    text = f"{output.plural(status.handled, 'record')} handled in {output.format_duration(seconds)}"
    if status.letters:
        text += f", {output.plural(status.letters, 'dead letter')}"
    if status.restarts:
        text += f", {output.plural(status.restarts, 'worker')} restarted"
    return text


class _StatusView:
    """The table of the workers, and a line with the pool's totals."""

    def __init__(self, store: kafkalite.Store, group_id: str) -> None:
        self._store = store
        self._group_id = group_id
        self._previous_handled = 0
        self._previous_time = monotonic()

    def render(self, status: PoolStatus) -> Group:
        """Draw the current state of the pool."""
        rows = []
        for worker in status.workers:
            process = str(worker.pid) if worker.pid else "-"
            in_flight = "" if worker.in_flight is None else "{}-{} @{}".format(*worker.in_flight)
            rows.append((worker.number, process, worker.state, worker.handled, in_flight))

        table = output.table_of(("worker", "process", "state", "handled", "in flight"), rows, right=("handled",))
        return Group(table, Text(self._totals_text(status), style="bold"))

    def _totals_text(self, status: PoolStatus) -> str:
        rate = self._measure_rate(status.handled)
        text = f"{output.count(status.handled)} handled, {output.count(rate)}/s, lag {self._lag_text()}"
        if status.retried:
            text += f", {output.count(status.retried)} retried"
        if status.letters:
            text += f", {output.plural(status.letters, 'dead letter')}"
        if status.is_stopping:
            text += "; stopping"
        return text

    def _measure_rate(self, handled: int) -> int:
        """Return the records per second since the previous call."""
        now = monotonic()
        seconds = max(now - self._previous_time, 1e-9)
        rate = (handled - self._previous_handled) / seconds

        self._previous_time = now
        self._previous_handled = handled
        return round(rate)

    def _lag_text(self) -> str:
        try:
            return output.count(self._store.admin.groups(self._group_id)[0].lag)
        except kafkalite.KafkaliteError:
            # The store is busy, or no worker has joined yet. The next refresh tries again.
            return "?"
