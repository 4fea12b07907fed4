"""`kafkalite tasks`: run an application's tasks, and list, show, retry and cancel those in a store.

Only `run` imports the application. The other commands cover every application in the store, Django's too.
"""

import heapq
import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from itertools import islice, repeat
from typing import Any, Final, get_args

import rich_click as click

from kafkalite import Store
from kafkalite.cli import output, position
from kafkalite.cli.app import CommandFailedError, LazyGroup, examples
from kafkalite.cli.options import json_option, open_store, store_or_url_argument
from kafkalite.cli.service import ServiceCommand
from kafkalite.system import log_lines
from kafkalite.tasks import Tasks, display
from kafkalite.tasks.state import Status, TaskState, now
from kafkalite.tasks.task_store import TaskStore
from kafkalite.tasks.topics import prefixes

STATUS: Final = click.Choice(get_args(Status), case_sensitive=False)
StoredTask = tuple[TaskStore, TaskState]
"""A task, with the application that it belongs to."""
TERMINAL_LIMIT: Final = 50


@click.group(cls=LazyGroup, epilog=examples("kafkalite tasks run shop:app", "kafkalite tasks list jobs.klite"))
def tasks() -> None:
    """Run background tasks, and list, show, retry and cancel them."""


@tasks.command(cls=ServiceCommand, section="tasks.run", epilog=examples("kafkalite tasks run shop:app --workers 4"))
@click.argument("app", metavar="MODULE:VARIABLE")
@click.option("-w", "--workers", default=1, show_default=True, metavar="N", help="The number of worker processes.")
@click.option(
    "--concurrency", default=1, show_default=True, metavar="N", help="How many tasks each worker runs at a time."
)
@click.option(
    "-q", "--queue", "queues", multiple=True, metavar="NAME", help="Run only the tasks of this queue. May be repeated."
)
@click.option("--burst", is_flag=True, help="Exit once no task is due and none is waiting for a retry.")
@click.option("--max-jobs", type=int, metavar="N", help="Replace a worker with a new process after this many tasks.")
@click.option("--reload", is_flag=True, help="Restart when a Python file below the working directory changes.")
def run(app: str, **options: Any) -> None:
    """Run the tasks and the cron schedules of a `Tasks` object, in worker processes.

    MODULE:VARIABLE says where the object is: shop:app is the variable `app` in the module `shop`.

    After SIGTERM or Ctrl-C, workers finish their running tasks. A second signal kills them.
    """
    from kafkalite.cli.commands.work import load_handler  # noqa: PLC0415  (the other commands need no pool)

    application: Any = load_handler(app, ".", kind="variable", example="shop:app")
    if isinstance(application, Tasks):
        options["imports"] = [app.partition(":")[0]]
    elif app != "kafkalite.contrib.django:app":
        raise CommandFailedError(f"{app} is a {type(application).__name__}: name your `kafkalite.tasks.Tasks` object")

    start_logging = partial(log_lines.start_worker, logging.root.level, as_json=log_lines.is_json())
    application.run(begin=start_logging, **options)


def _time(text: str) -> datetime:
    """Parse a point in time, or else a duration before now."""
    for sign in ("@", "@-"):
        with suppress(ValueError, OverflowError):
            value = position.parse(sign + text.removeprefix("@")).value
            if not text.isdecimal():  # a number without a unit would mean 1970
                return value if isinstance(value, datetime) else now() - value
    raise click.BadParameter(f"{text!r} is not a time: use 90m or 1d (before now), or 2026-01-05T09:30 (UTC)")


def _filters[F: Callable[..., Any]](command: F) -> F:
    for option in (
        click.option("--prefix", help="Only tasks of the application with this prefix, such as django.default."),
        click.option("--until", type=_time, metavar="TIME", help="Only tasks before this time, written as in --since."),
        click.option(
            "--since",
            type=_time,
            metavar="TIME",
            help="Only tasks since this time: a duration before now, such as 90m or 1d, or a time in UTC, such as "
            "2026-01-05T09:30.",
        ),
        click.option("--name", help="Only tasks with this name, with or without its module."),
        click.option("--status", multiple=True, type=STATUS, help="Only tasks with this status. May be repeated."),
    ):
        command = option(command)
    return command


def _find_tasks(store: Store, status: Sequence[Status], prefix: str | None, **filters: Any) -> Iterator[StoredTask]:
    known = prefixes(store)
    if prefix not in (None, *known):
        raise CommandFailedError(f"{store.location} has no tasks with the prefix {prefix!r}: its prefixes are {known}")
    applications = [TaskStore(store, name) for name in known if prefix in (None, name)]
    parts = [zip(repeat(application), application.find(*status, **filters)) for application in applications]
    return heapq.merge(*parts, key=lambda pair: pair[1].time, reverse=True)


def _by_id(store: Store, task_id: str) -> StoredTask:
    for prefix in prefixes(store):
        application = TaskStore(store, prefix)
        if state := application.get(task_id):
            return application, state
    raise CommandFailedError(f"there is no task {task_id!r} in {store.location}: its result may have expired")


@tasks.command("list", epilog=examples("kafkalite tasks list jobs.klite --status failed --since 1d"))
@store_or_url_argument
@_filters
@click.option(
    "-n",
    "--limit",
    type=click.IntRange(0),
    metavar="N",
    help="List at most N tasks. The default is 50 on a terminal, and otherwise all.",
)
@json_option
def list_(store: str, *, limit: int | None, as_json: bool, **filters: Any) -> None:
    """List tasks, newest first. A task's time is when it finished, or else when it was enqueued."""
    with open_store(store) as opened:
        matching = _find_tasks(opened, **filters)
        if limit is None and output.is_terminal():
            limit = TERMINAL_LIMIT

        has_printed = False
        for application, state in islice(matching, limit):
            has_printed = True
            if as_json:
                output.print_json(display.describe(application, state))
            else:
                line = f"{state.id}  {state.time:%Y-%m-%dT%H:%M:%SZ}  {state.status:10}  {state.name}  {state.reason}"
                output.print_line(line.rstrip())

        if next(matching, None) is not None:
            output.print_message("there are more tasks: raise --limit to list them")
        elif not has_printed:
            output.print_message("there are no such tasks")


@tasks.command(epilog=examples("kafkalite tasks show jobs.klite 5d222ab3126c1be741da70e0423e1f21"))
@store_or_url_argument
@click.argument("task_id", metavar="ID")
@json_option
def show(store: str, task_id: str, *, as_json: bool) -> None:
    """Show a task's arguments, times and return value, what it is waiting for, and the traceback of each attempt."""
    with open_store(store) as opened:
        fields = display.describe_fully(*_by_id(opened, task_id))
    if as_json:
        output.print_json(fields)
        return

    errors = {f"error {number}": error for number, error in enumerate(fields.pop("errors", ()), 1)}
    errors["blocked_by"] = fields.pop("blocked_by", None)
    tracebacks = {name: error["traceback"].splitlines() for name, error in errors.items() if error}
    output.print_fields(fields | tracebacks)


@tasks.command(epilog=examples("kafkalite tasks retry jobs.klite --status failed --name resize"))
@store_or_url_argument
@click.argument("ids", nargs=-1, metavar="[ID]...")
@_filters
def retry(store: str, ids: Sequence[str], **filters: Any) -> None:
    """Run failed tasks again, chosen by id or by filters. A canceled task is retried only by its id."""
    _check_selection(ids, filters, ("FAILED",), "retried")
    _change(store, ids, filters | {"status": ("FAILED",)}, _retry, "retried")


@tasks.command(epilog=examples("kafkalite tasks cancel jobs.klite --name resize --since 1h"))
@store_or_url_argument
@click.argument("ids", nargs=-1, metavar="[ID]...")
@_filters
def cancel(store: str, ids: Sequence[str], **filters: Any) -> None:
    """Cancel tasks, chosen by id or by filters. Filters select running tasks only with --status running.

    A running task is stopped as after a timeout, and stays RUNNING until its code has stopped.
    """
    _check_selection(ids, filters, ("READY", "RUNNING"), "canceled")
    statuses = filters["status"] or ("READY",)
    if_running = bool(ids) or "RUNNING" in statuses
    _change(
        store,
        ids,
        filters=filters | {"status": statuses},
        change=partial(_cancel, if_running=if_running),
        done="canceled",
    )


def _check_selection(ids: Sequence[str], filters: dict[str, Any], statuses: Sequence[Status], done: str) -> None:
    has_filters = any(filters.values())
    if bool(ids) == has_filters or not set(filters["status"]) <= set(statuses):
        options = " ".join(f"--status {status.lower()}" for status in statuses)
        raise click.UsageError(f"pass either ids or filters; {options} selects all that can be {done}")


def _retry(application: TaskStore, state: TaskState) -> str | None:
    """Retry a task, or return why that is not possible."""
    task_id = application.retry(state.id)
    if task_id == state.id:
        return None
    if task_id is not None:
        return f"task {task_id} has the same unique key, and will run instead"
    if state.status != "FAILED":
        return f"it is {state.status}, not FAILED"
    return "its arguments are gone, or someone else has just retried it"


def _cancel(application: TaskStore, state: TaskState, *, if_running: bool) -> str | None:
    """Cancel a task, or return why that is not possible."""
    if application.cancel(state.id, if_running=if_running):
        return None

    current = application.get(state.id)
    if current is not None and current.is_canceled:
        return "it was already canceled"
    if current is not None and not current.is_finished:
        return "it has started; pass its id to stop it"
    return "it has already finished"


def _change(
    store: str,
    ids: Sequence[str],
    filters: dict[str, Any],
    change: Callable[[TaskStore, TaskState], str | None],
    done: str,
) -> None:
    """Apply `change` to the tasks with these ids, or else to those that match the filters, oldest first.

    `change` returns why it has left a task unchanged, or None. `done` is the word for messages, such as "retried". Only
    a task that was named by its id makes the command fail.
    """
    with open_store(store, write=True) as opened:
        if ids:
            chosen = [_by_id(opened, task_id) for task_id in dict.fromkeys(ids)]
        else:
            chosen = [
                (application, state) for application, state in _find_tasks(opened, **filters) if not state.is_canceled
            ]
            chosen.reverse()

        changed_count = 0
        with output.progress(done, len(chosen)) as advance:
            for application, state in chosen:
                obstacle = change(application, state)
                if obstacle is None:
                    changed_count += 1
                else:
                    output.print_message(f"{state} was not {done}: {obstacle}")
                advance(1)

    output.print_message(f"{output.plural(changed_count, 'task')} {done}")
    if ids and changed_count < len(chosen):
        raise SystemExit(1)
