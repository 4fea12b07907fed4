"""The command `kafkalite_worker`, its pool, and what its workers do around each task."""

import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from django import conf, db
from django.core import cache, checks, exceptions, management
from django.utils import timezone, translation

from kafkalite.contrib.django import compat, startup
from kafkalite.contrib.django.backend import KafkaliteBackend
from kafkalite.contrib.django.schedules import load_schedule
from kafkalite.errors import ConfigError, KafkaliteError
from kafkalite.runtime.log import sanitize
from kafkalite.system import init_process
from kafkalite.tasks import TaskState, pool
from kafkalite.tasks.connection import Connection
from kafkalite.tasks.options import check_options
from kafkalite.tasks.queues import check_queues
from kafkalite.tasks.runner import Runner

LEVELS_BY_VERBOSITY: Final = {0: logging.WARNING, 1: logging.INFO}


class Command(management.BaseCommand):  # type: ignore[misc]
    """The management command."""

    help = "Run tasks in worker processes. SIGTERM or Ctrl-C lets running tasks finish, and a second one kills them."

    def add_arguments(self, parser: Any) -> None:
        """Declare the options. In a worker, `manage.py` has done its part by now, so this runs the tasks."""
        startup.resume()

        add = parser.add_argument
        add("-w", "--workers", type=int, default=1, metavar="N", help="The number of worker processes. Default: 1.")
        add("-q", "--queue", action="append", metavar="NAME", help="A queue to run; may be repeated. Default: all.")
        add(
            "--backend",
            default="default",
            metavar="ALIAS",
            help="The alias of a backend in the TASKS setting. Default: 'default'.",
        )
        add("--burst", action="store_true", help="Exit once no task is due or is waiting for a retry.")
        add(
            "--job-timeout",
            type=float,
            metavar="SECONDS",
            help="Fail a task that runs longer than this, and kill its worker.",
        )
        add("--max-jobs", type=int, metavar="N", help="Replace a worker after this many tasks.")
        add(
            "--reload",
            action="store_true",
            help="Restart the workers when a source file changes. Use this only in development.",
        )

    def handle(self, **options: Any) -> None:
        """Run the pool until it is stopped."""
        set_up_logging = partial(configure_logging, options["verbosity"])
        set_up_logging()

        try:
            run(
                options["backend"],
                options["job_timeout"],
                queues=options["queue"] or (),
                begin=set_up_logging,
                workers=options["workers"],
                burst=options["burst"],
                max_jobs=options["max_jobs"],
                reload=options["reload"],
            )
        except (exceptions.ImproperlyConfigured, KafkaliteError) as error:
            raise management.CommandError(str(error)) from error


def configure_logging(verbosity: int = 1) -> None:
    """Log to standard error, unless the project's `LOGGING` has a handler on the root logger."""
    level = LEVELS_BY_VERBOSITY.get(verbosity, logging.DEBUG)
    handler = logging.StreamHandler()
    handler.setLevel(level)
    handler.addFilter(_is_not_printed_by_django)
    handler.addFilter(sanitize)
    logging.basicConfig(level=level, handlers=[handler], format="%(asctime)s %(levelname)s %(name)s: %(message)s")


def _is_not_printed_by_django(record: logging.LogRecord) -> bool:
    return not (conf.settings.DEBUG and record.name.startswith("django."))


# In the pool


@init_process.terminable()
def run(
    alias: str = "default",
    timeout: float | None = None,
    *,
    queues: Sequence[str] = (),
    begin: Callable[[], object] = configure_logging,
    **options: Any,
) -> list[TaskState]:
    """Run a backend's tasks, as `Tasks.run` does. Workers call `begin` once Django is set up. Raises `ConfigError`."""
    check_options(timeout=timeout)
    backend = _backend_named(alias)
    schedules = [load_schedule(alias, backend._options, name) for name in backend._options.cron]
    queues_to_run = _queues_to_run(backend, queues)

    # A system check or an import may have connected to a database, which this process does not need.
    db.connections.close_all()

    # Django has no list of a site's tasks, so the name of its settings tells it from other sites.
    site_name = conf.settings.SETTINGS_MODULE or "django"
    has_threads = options.get("concurrency", 1) != 1
    start_worker = partial(_start_worker, alias, backend._store.connection(), timeout, begin, has_threads=has_threads)
    return pool.run(
        backend.task_store,
        start_worker,
        queues_to_run,
        finds_queues=not queues,
        names=[site_name],
        schedules=schedules,
        begin=partial(startup.begin, startup.script_argv()),
        max_crashes=backend._options.limits.max_lost_workers,
        **options,
    )


def _backend_named(alias: str) -> KafkaliteBackend:
    """Return a backend whose tasks a pool can run. Raises `ConfigError`."""
    backend = compat.tasks.task_backends[alias]
    subject = f"task backend {alias!r}"
    if not isinstance(backend, KafkaliteBackend):
        raise ConfigError(f"{subject} is not a KafkaliteBackend: change its BACKEND in TASKS, or pass --backend")
    if backend._store.connection().location == ":memory:":
        raise ConfigError(f"{subject} has a temporary store: use a path as its STORE, or call its run_due() in a test")
    return backend


def _queues_to_run(backend: KafkaliteBackend, requested: Sequence[str]) -> Sequence[str]:
    """Return the requested queues, or else those of the settings. Raises `ConfigError`."""
    # `backend.queues` is a set, so only the setting has their order.
    configured = list(conf.settings.TASKS[backend.alias].get("QUEUES", backend.queues))

    # A backend whose `QUEUES` is empty accepts any queue.
    if configured:
        check_queues(backend.task_store.topics, requested, configured)
    return requested or configured or ["default"]


# In a worker


def _start_worker(
    alias: str, connection: Connection, timeout: float | None, begin: Callable[[], object], *, has_threads: bool
) -> pool.Handler:
    """Prepare a worker. It gets the pool's connection, since the settings on disk may name another store by now."""
    backend = compat.tasks.task_backends[alias]
    backend._store.use(connection)
    begin()

    # As in any command, this imports the views, which may connect receivers.
    checks.run_checks(tags=["urls"])

    if not has_threads:
        # Django keeps its cache clients in a context variable. One that a task creates would last only for that task.
        cache.caches.all()
    return partial(handle, runner=backend._runner(timeout))


def handle(record: Any, runner: Runner) -> None:
    """Run a task unless it is finished. Database connections are treated as in a request."""
    db.reset_queries()
    db.close_old_connections()
    try:
        runner.handle(record)
    finally:
        _roll_back_open_transactions()
        db.close_old_connections()
        translation.deactivate()
        timezone.deactivate()


def _roll_back_open_transactions() -> None:
    """Exit the `atomic()` blocks that a task has left open. What later tasks enqueue would wait for their commit."""
    for database in db.connections.all(initialized_only=True):
        while database.atomic_blocks:
            database.atomic_blocks[-1].__exit__(Exception, None, None)
