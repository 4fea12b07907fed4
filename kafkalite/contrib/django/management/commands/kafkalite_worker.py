"""`manage.py kafkalite_worker`: a worker pool for the tasks of one backend."""

from argparse import ArgumentParser
from functools import partial
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError
from django.db import connections

from kafkalite import KafkaliteError
from kafkalite.contrib.django import worker
from kafkalite.contrib.django.backend import KafkaliteBackend
from kafkalite.contrib.django.compat import tasks


class Command(BaseCommand):  # type: ignore[misc]
    """The management command."""

    help = (
        "Run tasks in worker processes. After SIGTERM or Ctrl-C, workers finish their running tasks; a second signal "
        "kills them."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Declare the options."""
        add = parser.add_argument
        add("-w", "--workers", type=int, default=1, metavar="N", help="Worker processes. Default: 1.")
        add("-q", "--queue", action="append", metavar="NAME", help="A queue to run; may be repeated. Default: QUEUES.")
        add("--backend", default="default", metavar="ALIAS", help="The backend in TASKS. Default: default.")
        add("--burst", action="store_true", help="Exit once the tasks that were due at startup are finished.")
        add("--job-timeout", type=float, metavar="SECONDS", help="Kill a worker whose task takes longer.")
        add("--max-jobs", type=int, metavar="N", help="Replace a worker after this many tasks.")

    def handle(self, **options: Any) -> None:
        """Run the pool until it is stopped."""
        alias, verbosity = options["backend"], options["verbosity"]
        try:
            backend = tasks.task_backends[alias]
            queues = _queues(backend, options["queue"])
            worker.configure_logging(verbosity)
            connections.close_all()  # a system check may have opened one
            worker.share_group(backend, queues).run(
                worker.handle,
                lifespan=partial(worker.lifespan, type(backend), alias, backend.options, verbosity),
                until="end" if options["burst"] else None,
                **{name: options[name] for name in ("workers", "job_timeout", "max_jobs")},
            )
        except (ImproperlyConfigured, KafkaliteError) as error:
            raise CommandError(str(error)) from error


def _queues(backend: Any, given: list[str] | None) -> list[str]:
    """Return the queues to run. Raises `CommandError` if workers cannot run them."""
    name = f"task backend {backend.alias!r}"
    if not isinstance(backend, KafkaliteBackend):
        raise CommandError(f"{name} is not a KafkaliteBackend: change its BACKEND in TASKS, or pass --backend")
    if backend.location == ":memory:":
        raise CommandError(f"{name} has STORE=':memory:', which no other process can open: use a path")
    if not backend.queues and not given:
        raise CommandError(f"{name} accepts any queue, because its QUEUES is empty: pass --queue for each one to run")
    if backend.queues and (unknown := set(given or ()) - backend.queues):
        raise CommandError(f"{name} has no queue {min(unknown)!r}: its QUEUES are {sorted(backend.queues)}")
    return given or list(tasks.task_backends.settings[backend.alias].get("QUEUES", backend.queues))
