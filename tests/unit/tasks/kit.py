"""What a pool does to a task, one step at a time."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

from kafkalite import Defer
from kafkalite.tasks import Task, TaskResult, Tasks
from kafkalite.tasks.runner import Runner


def declare(app: Tasks, function: Callable[..., Any], name: str = "job", **options: Any) -> Task[..., Any]:
    return cast("Task[..., Any]", app.task(name=name, **options)(function))


def throw(error: BaseException) -> Any:
    raise error


def deliver(to: Tasks | Runner, result: TaskResult[Any], generation: int = 0, count: int = 1) -> float | None:
    """Pass a task's record to a new worker. Return its deferral in seconds, or None if the record was accepted."""
    record: Any = SimpleNamespace(key=result.id.encode(), value=b"%d job" % generation, delivery_count=count)
    try:
        (to._runner() if isinstance(to, Tasks) else to).handle(record)
    except Defer as deferred:
        return deferred.seconds
    return None


def lose_worker(app: Tasks, result: TaskResult[Any]) -> Runner:
    """Start a task in a worker that never stores an outcome."""
    found = app.task_store.unfinished(result.id)
    assert found
    (runner := app._runner())._start(found)
    return runner


def errors_of(result: TaskResult[Any]) -> list[str]:
    return [one.exception_class_path.rpartition(".")[2] for one in result.state.errors]


def redeployed(app: Tasks, **options: Any) -> Tasks:
    """Return an application without tasks on the same store."""
    other = Tasks("unused.klite", **options)
    other._connection = app._connection
    return other
