"""Helpers that perform a worker pool's operations on a task, one step at a time."""

import base64
import os
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

from msgspec.structs import replace

from kafkalite import Defer
from kafkalite.tasks import Task, TaskResult, Tasks, worker_notes
from kafkalite.tasks.runner import Runner
from kafkalite.tasks.worker_notes import WorkerIds

DAY = 86400
LARGE_TEXT = "x" * 1000
"""As an argument, this gets a record of its own."""


def declare(app: Tasks, function: Callable[..., Any], name: str = "job", **options: Any) -> Task[..., Any]:
    return cast("Task[..., Any]", app.task(name=name, **options)(function))


def throw(error: BaseException) -> Any:
    raise error


def random_text(size: int) -> str:
    """Return text that takes at least this many bytes, even if it is compressed."""
    return base64.b64encode(os.urandom(size)).decode()


def deliver(to: Tasks | Runner, result: TaskResult[Any], generation: int = 0, count: int = 1) -> float | None:
    """Pass a task's record to a worker, by default a new one. Return its deferral in seconds, if it has one."""
    worker = to._runner() if isinstance(to, Tasks) else to
    record: Any = SimpleNamespace(key=result.id.encode(), value=b"%d job" % generation, delivery_count=count)
    try:
        worker.handle(record)
    except Defer as deferred:
        return deferred.seconds
    return None


def lose_worker(app: Tasks, result: TaskResult[Any], worker: Runner | None = None) -> Runner:
    """Start a task in a worker that never stores an outcome."""
    task = app.task_store.unfinished(result.id)
    assert task
    worker = worker or app._runner()
    worker._start(task)
    return worker


def start_with_lease(app: Tasks, result: TaskResult[Any], worker_id: str) -> None:
    """Start a task as a worker does that is connected to a server."""
    task = app.task_store.unfinished(result.id)
    assert task
    app.task_store.save(task, replace(task.state, status="RUNNING", worker_ids=[worker_id], has_lease=True))


def mark_timed_out(app: Tasks, result: TaskResult[Any], *, in_other_worker: bool = False) -> None:
    """Do what the pool of a RUNNING task does before it kills a worker for the task's timeout."""
    host, _pid, pool_id = result.state.worker_ids[-1].rsplit("-", 2)
    pid = os.getpid() + 1 if in_other_worker else os.getpid()
    worker_notes.mark_timed_out(app.task_store, WorkerIds(host, pool_id), f"task job {result.id}", pid, "the stack")


def errors_of(result: TaskResult[Any]) -> list[str]:
    return [error.exception_class_path.rpartition(".")[2] for error in result.state.errors]


def entries(app: Tasks, kind: str) -> list[bytes]:
    """Return the keys of the entries of one kind."""
    keys = [record.key for record in app.task_store.topics.keys.items() if record.key]
    return [key for key in keys if key.startswith(b'["%s"' % kind.encode())]


def redeployed(app: Tasks, **options: Any) -> Tasks:
    """Return an application without tasks on the same store."""
    other = Tasks("unused.klite", **options)
    other._connection = app._connection
    return other
