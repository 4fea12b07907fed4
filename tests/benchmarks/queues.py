"""Job queues for `jobs`: each one enqueues a numbered job, and names the command that runs its workers.

A worker command imports `app.py`, which `jobs` writes to the queue's directory. The job only records its number and its
start time. The first `WORKERS` jobs then wait for the lock on the file `GATE`, so that the benchmark can build a
backlog for workers that are already running.
"""

import fcntl
import sqlite3
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from importlib import import_module, util
from pathlib import Path
from typing import Any, ClassVar, Final

import kafkalite
from kafkalite.tasks import Tasks
from tests.benchmarks.peers import PATIENCE_S, Peer, Redis
from tests.kit.procs import AckFile

WORKERS: Final = 2
GATE: Final = "gate"
STARTS: Final = "starts"
POLL_S: Final = 0.001
PREFETCH: Final = 128


class Queue(Peer):
    """One instance is one client."""

    source: ClassVar[str]
    """The end of `app.py`, which defines what the worker command loads."""
    command: ClassVar[str]
    """The arguments of `python -m`, in the queue's directory."""
    description: ClassVar[str]
    commands: ClassVar[int] = 1
    """How many times to run the command, to get `WORKERS` workers."""
    enqueue: Callable[[int], object]


def job_in(directory: Path) -> Callable[[int], None]:
    starts = AckFile(directory / STARTS)

    def job(number: int) -> None:
        starts.append(number, time.monotonic_ns())
        if number < WORKERS:
            with (directory / GATE).open() as gate:
                fcntl.flock(gate, fcntl.LOCK_SH)

    return job


class Kafkalite(Queue):
    name = module = "kafkalite"
    source = "job = queues.job_in(directory)\ndef handle(record): job(int(record.value))"
    command = f"kafkalite work store.klite app:handle --share --group workers --topic jobs --workers {WORKERS}"
    description = (
        '`kafkalite work --share` with its defaults. Flushed is `durability="commit"`, and unflushed is `"interval"`. '
        "A worker acquires and acknowledges short jobs in batches. If it is killed, its unacknowledged jobs run again, "
        "including some that it had finished."
    )

    def __init__(self, directory: Path, *, durable: bool) -> None:
        self.store = kafkalite.connect(directory / "store.klite", durability="commit" if durable else "interval")
        topic = self.store.topic("jobs")
        self.enqueue = lambda number: topic.append(b"%d" % number)

    def close(self) -> None:
        self.store.close()


class Huey(Queue):
    name = "huey on SQLite"
    module = "huey"
    source = "app = queues.Huey(directory, durable=durable).app"
    command = f"huey.bin.huey_consumer app.app -k process -w {WORKERS} --delay {POLL_S} --max-delay {POLL_S} --quiet"
    description = (
        "WAL mode. Flushed is `synchronous=FULL`, and unflushed is `OFF`, with which a power failure can corrupt the "
        f"database. Idle workers poll every {POLL_S * 1000:g} ms instead of the default 0.1 to 10 s. A job is deleted "
        "before it runs, so it is lost if its worker is killed."
    )

    @classmethod
    def version(cls) -> str:
        return f"{super().version()} on SQLite {sqlite3.sqlite_version}"

    def __init__(self, directory: Path, *, durable: bool) -> None:
        from huey import SqliteHuey

        self.app = SqliteHuey(filename=str(directory / "huey.db"), fsync=durable, results=False, timeout=PATIENCE_S)
        self.enqueue = self.app.task()(job_in(directory))
        self.close()  # the worker command forks, and a SQLite connection must not cross a fork

    def close(self) -> None:
        self.app.storage.close()


class Celery(Queue):
    name = "Celery on Redis"
    module = "celery"
    source = "app = queues.Celery(directory, durable=durable).app"
    command = f"celery -A app.app worker -c {WORKERS} --without-gossip --without-mingle --without-heartbeat"
    description = (
        "the prefork pool, a Unix socket and no result backend. Flushed is `appendfsync always`, and unflushed is "
        f"`everysec`. `worker_prefetch_multiplier` is {PREFETCH}, since Celery recommends a large value for short "
        "tasks. With `task_acks_late` and `task_reject_on_worker_lost`, a job runs again if its worker is killed; if "
        "the main process is killed too, only after the visibility timeout, by default one hour."
    )

    @classmethod
    def missing(cls) -> str | None:
        return super().missing() or Redis.missing()

    @classmethod
    def version(cls) -> str:
        return f"{super().version()} on Redis {Redis.version()}"

    @classmethod
    def running(cls, directory: Path, *, durable: bool) -> AbstractContextManager[None]:
        return Redis.running(directory, durable=durable, unflushed="everysec")

    def __init__(self, directory: Path, *, durable: bool) -> None:
        import celery

        self.app = celery.Celery(broker=f"redis+socket://{Redis._socket(directory)}")
        self.app.conf.update(
            task_acks_late=True,
            task_reject_on_worker_lost=True,
            task_ignore_result=True,
            worker_prefetch_multiplier=PREFETCH,
        )
        self.enqueue = self.app.task(job_in(directory), name="job", shared=False).delay

    def close(self) -> None:
        self.app.close()


def task_in(directory: Path) -> Callable[[int], int]:
    job = job_in(directory)

    def task(number: int) -> int:
        job(number)
        return number

    return task


class KafkaliteTasks(Queue):
    name = module = "kafkalite"
    source = "app = queues.KafkaliteTasks(directory, durable=durable).app"
    command = f"kafkalite tasks run app:app --workers {WORKERS} --log-level warning"
    description = '`kafkalite tasks run`. Flushed is `durability="commit"`, and unflushed is `"interval"`.'

    def __init__(self, directory: Path, *, durable: bool) -> None:
        self.app = Tasks(directory / "store.klite", config={"durability": "commit" if durable else "interval"})
        self.enqueue = self.app.task(task_in(directory)).enqueue

    def close(self) -> None:
        self.app.close()


class HueyTasks(Huey):
    source = "app = queues.HueyTasks(directory, durable=durable).app"
    command = f"huey.bin.huey_consumer app.app -k process -w {WORKERS} --quiet"
    description = "as above, but with results, and with its default polling."

    def __init__(self, directory: Path, *, durable: bool) -> None:
        from huey import SqliteHuey

        self.app = SqliteHuey(filename=str(directory / "huey.db"), fsync=durable, timeout=PATIENCE_S)
        self.enqueue = self.app.task()(task_in(directory))
        self.close()


class DjangoQueue(Queue):
    """A backend of `django.tasks`. `app.py` is the settings module, and a client needs a process of its own."""

    @classmethod
    def missing(cls) -> str | None:
        return super().missing() or (None if util.find_spec("django") else "no module django: install the 'dev' extra")

    @classmethod
    def settings(cls, directory: Path, *, durable: bool) -> dict[str, Any]:
        raise NotImplementedError

    @classmethod
    def all_settings(cls, directory: Path, *, durable: bool) -> dict[str, Any]:
        quiet = {"version": 1, "disable_existing_loggers": False, "loggers": {"django": {"level": "WARNING"}}}
        return {"SECRET_KEY": "-", "DIRECTORY": directory, "LOGGING": quiet} | cls.settings(directory, durable=durable)

    def __init_subclass__(cls) -> None:
        cls.source = f"globals().update(queues.{cls.__name__}.all_settings(directory, durable=durable))"

    def __init__(self, directory: Path, *, durable: bool) -> None:
        import django
        from django.conf import settings
        from django.core.management import call_command

        settings.configure(**(django_settings := self.all_settings(directory, durable=durable)))
        django.setup()
        if "DATABASES" in django_settings:
            call_command("migrate", verbosity=0)
        self.enqueue = import_module("tests.benchmarks.django_job").job.enqueue

    def close(self) -> None:
        """The process exits."""


class DjangoOnKafkalite(DjangoQueue):
    name = module = "kafkalite"
    command = f"django kafkalite_worker --settings app --workers {WORKERS} -v 0"
    description = (
        '`manage.py kafkalite_worker`. Flushed is `durability="commit"`, and unflushed is `"interval"`. A task runs '
        "again if its worker is killed."
    )

    @classmethod
    def settings(cls, directory: Path, *, durable: bool) -> dict[str, Any]:
        options = {"STORE": directory / "store.klite", "CONFIG": {"durability": "commit" if durable else "interval"}}
        options["TASK_MODULES"] = ["tests.benchmarks.django_job"]
        backend = {"BACKEND": "kafkalite.contrib.django.KafkaliteBackend", "OPTIONS": options}
        return {"INSTALLED_APPS": ["kafkalite.contrib.django"], "TASKS": {"default": backend}}


class DjangoOnHuey(DjangoQueue):
    name = "huey on SQLite"
    module = "huey"
    command = f"django run_huey --settings app -k process -w {WORKERS} --delay {POLL_S} --max-delay {POLL_S} --quiet"
    description = (
        "huey's own backend for `django.tasks`, in WAL mode. Flushed is `synchronous=FULL`, and unflushed is `OFF`. "
        f"Idle workers poll every {POLL_S * 1000:g} ms instead of the default 0.1 to 10 s. A task remains RUNNING if "
        "its worker is killed."
    )

    @classmethod
    def settings(cls, directory: Path, *, durable: bool) -> dict[str, Any]:
        from huey import SqliteHuey

        # A worker deletes a job, and then writes its state. If that write times out on SQLite's lock, the job is lost.
        app = SqliteHuey(filename=str(directory / "huey.db"), fsync=durable, timeout=PATIENCE_S)
        app.storage.close()  # as in `Huey`
        backend = {"BACKEND": "huey.contrib.djhuey.tasks_backend.HueyBackend"}
        return {"INSTALLED_APPS": ["huey.contrib.djhuey"], "HUEY": app, "TASKS": {"default": backend}}


class DjangoOnDatabase(DjangoQueue):
    name = "django-tasks-db on SQLite"
    module = "django_tasks_db"
    command = f"django db_worker --settings app --interval {POLL_S} --no-startup-delay -v 0"
    commands = WORKERS
    description = (
        "WAL mode, with persistent connections. Flushed is `synchronous=FULL`, and unflushed is `OFF`. Idle workers "
        f"poll every {POLL_S * 1000:g} ms instead of the default 1 s. A task remains RUNNING if its worker is killed."
    )

    @classmethod
    def settings(cls, directory: Path, *, durable: bool) -> dict[str, Any]:
        pragmas = f"PRAGMA journal_mode=WAL; PRAGMA synchronous={'FULL' if durable else 'OFF'}"
        database = {
            "ENGINE": "django.db.backends.sqlite3", "NAME": directory / "site.sqlite3", "CONN_MAX_AGE": None,
            "OPTIONS": {"init_command": pragmas, "timeout": 60},
        }  # fmt: skip
        tasks = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}
        return {"INSTALLED_APPS": ["django_tasks_db"], "DATABASES": {"default": database}, "TASKS": tasks}


QUEUES: Final = (Kafkalite, Huey, Celery)
TASK_QUEUES: Final = (KafkaliteTasks, HueyTasks)
DJANGO_QUEUES: Final = (DjangoOnKafkalite, DjangoOnHuey, DjangoOnDatabase)
