"""The command `kafkalite_worker`, its pool, and what its workers do around each task."""

import logging
from functools import partial
from typing import Any

from django import conf, db
from django.core import cache, checks, exceptions, management
from django.utils import timezone, translation

from kafkalite.contrib.django import compat, startup
from kafkalite.contrib.django.backend import KafkaliteBackend, stores
from kafkalite.errors import ConfigError, KafkaliteError
from kafkalite.log import sanitize
from kafkalite.system import init_process
from kafkalite.tasks import pool
from kafkalite.tasks.options import check_options


class Command(management.BaseCommand):  # type: ignore[misc]
    """The management command."""

    help = "Run tasks in worker processes. SIGTERM or Ctrl-C lets running tasks finish, and a second one kills them."

    def add_arguments(self, parser: Any) -> None:
        """Declare the options. In a worker, `manage.py` has done its part by now, so this runs the tasks."""
        startup.resume()
        add = parser.add_argument
        add("-w", "--workers", type=int, default=1, metavar="N", help="Worker processes. Default: 1.")
        add("-q", "--queue", action="append", metavar="NAME", help="A queue to run; may be repeated. Default: QUEUES.")
        add("--backend", default="default", metavar="ALIAS", help="The backend in TASKS. Default: default.")
        add("--burst", action="store_true", help="Exit once no task is due or waits for a retry.")
        add("--job-timeout", type=float, metavar="SECONDS", help="Fail a task that takes longer, and kill its worker.")
        add("--max-jobs", type=int, metavar="N", help="Replace a worker after this many tasks.")
        add("--reload", action="store_true", help="Restart when a source file changes. For development.")

    def handle(self, **options: Any) -> None:
        """Run the pool until it is stopped."""
        (begin := partial(configure_logging, options["verbosity"]))()
        others = {name: options[name] for name in ("workers", "burst", "max_jobs", "reload")}
        try:
            run(options["backend"], options["job_timeout"], queues=options["queue"], begin=begin, **others)
        except (exceptions.ImproperlyConfigured, KafkaliteError) as error:
            raise management.CommandError(str(error)) from error


@init_process.terminable()
def run(alias: str = "default", timeout: Any = None, *, queues: Any = (), begin: Any = None, **options: Any) -> Any:
    """Run a backend's tasks, as `Tasks.run` does. Workers call `begin` once Django is set up. Raises `ConfigError`."""
    check_options(timeout=timeout)
    backend, name = compat.tasks.task_backends[alias], f"task backend {alias!r}"
    if not isinstance(backend, KafkaliteBackend):
        raise ConfigError(f"{name} is not a KafkaliteBackend: change its BACKEND in TASKS, or pass --backend")
    if (connection := backend._connection()).location == ":memory:":
        raise ConfigError(f"{name} has a temporary store: use a path as its STORE, or call its run_due() in a test")
    known = list(conf.settings.TASKS[alias].get("QUEUES", backend.queues))
    if not (queues or known):
        raise ConfigError(f"{name} accepts any queue, because its QUEUES is empty: pass --queue for each one to run")
    known += connection.open().other_queues(known) if known else []
    if known and (unknown := set(queues or ()) - set(known)):
        raise ConfigError(f"{name} has no queue {min(unknown)!r}: its QUEUES are {sorted(backend.queues)}")
    db.connections.close_all()  # a system check may have opened one
    has_threads = options.get("concurrency", 1) != 1
    start = partial(_start, alias, connection, timeout, begin or configure_logging, has_threads=has_threads)
    set_up, max_crashes = partial(startup.begin, startup.script()), backend._limits.max_lost_workers
    return pool.run(connection.open(), start, queues or known, begin=set_up, max_crashes=max_crashes, **options)


def configure_logging(verbosity: int = 1) -> None:
    """Log to standard error, unless the project's `LOGGING` has a handler on the root logger."""
    handler = logging.StreamHandler()
    handler.setLevel(level := (logging.WARNING, logging.INFO, logging.DEBUG)[min(verbosity, 2)])
    # With DEBUG, Django prints its own records.
    handler.addFilter(lambda it: not (conf.settings.DEBUG and it.name.startswith("django.")) and sanitize(it))
    logging.basicConfig(level=level, handlers=[handler], format="%(asctime)s %(levelname)s %(name)s: %(message)s")


def _start(alias: str, connection: Any, timeout: float | None, begin: Any, *, has_threads: bool) -> pool.Handler:
    """Prepare a worker. It gets the pool's connection, since the settings on disk may name another store by now."""
    backend = compat.tasks.task_backends[alias]
    stores[backend._key] = connection
    begin()
    checks.run_checks(tags=["urls"])  # as in any command, this imports the views, which may connect receivers
    if not has_threads:
        # Django keeps its cache clients in a context variable. One that a task creates would last only for that task.
        cache.caches.all()
    return partial(handle, backend=backend, runner=backend._runner(timeout))


def handle(record: Any, backend: KafkaliteBackend, runner: Any = None) -> None:
    """Run a task unless it is finished. Database connections are treated as in a request."""
    db.reset_queries()
    db.close_old_connections()
    try:
        (runner or backend._runner()).handle(record)
    finally:
        for one in db.connections.all(initialized_only=True):
            while one.atomic_blocks:  # the task has left it open, so later ones would wait for its commit
                one.atomic_blocks[-1].__exit__(Exception, None, None)
        db.close_old_connections()
        translation.deactivate()
        timezone.deactivate()
