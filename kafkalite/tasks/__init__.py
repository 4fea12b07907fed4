"""Background tasks for any Python application: results, retries, delays, cron, and steps that commit once.

    from kafkalite.tasks import Tasks

    app = Tasks("jobs.klite")

    @app.task(retries=3)
    def add(a: int, b: int) -> int:
        return a + b

    add.enqueue(1, 2).get(timeout=5)  # with `kafkalite tasks run MODULE:app` running

Names and statuses are those of `django.tasks`. From the bottom up:

    state         what is stored about a task
    task_store    the topics, and each change of a state
    runner        one attempt at a task, and what follows from its outcome
    cron          enqueues periodic tasks
    pool          worker processes; `reloading` restarts them
    options       the checks of options
    signature     converts arguments and results by a function's annotations
    result        `TaskResult`
    task          `Task`
    app           `Tasks`

`kafkalite.contrib.django` takes the place of `signature` and all that follows it.
"""

from kafkalite.errors import TaskFailedError, TaskNotFoundError
from kafkalite.tasks.app import Tasks
from kafkalite.tasks.result import TaskResult
from kafkalite.tasks.runner import TaskContext
from kafkalite.tasks.state import TaskError, TaskState
from kafkalite.tasks.task import Task

__all__ = [
    "Task", "TaskContext", "TaskError", "TaskFailedError", "TaskNotFoundError", "TaskResult", "TaskState", "Tasks"
]  # fmt: skip
