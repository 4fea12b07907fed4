"""Background tasks for any Python application: results, retries, delays, cron, and writes that commit once.

    from kafkalite.tasks import Tasks

    app = Tasks("jobs.klite")

    @app.task(retries=3)
    def add(a: int, b: int) -> int:
        return a + b

    add.enqueue(1, 2).get(timeout=5)  # with `kafkalite tasks run MODULE:app` running

Names and statuses are those of `django.tasks`. From the bottom up:

    the stored tasks                                   running them
    state         what is stored about a task          context       `TaskContext`
    topics        where it is stored                   call          calls a function within its timeout
    counting      counts tasks; see also `running`     worker_notes  why a worker was killed
    unique_keys   one task for each key                leases        one copy of a task, despite a server's outage
    retention     when results are deleted             runner        one attempt, and what follows from its outcome
    task_store    each change of a state               cron          enqueues periodic tasks
    display       describes a task for people          monitor       cancels running tasks, and finds new `queues`
    connection    opens the store on first use         pool          worker processes; see also `burst`, `reloading`
    waiting       sleeps until a task is finished
    participant   what tasks do during a commit

The API is on top of both. `kafkalite.contrib.django` is another one.

    conversion    converts one value by its annotation
    decorators    calls a function whose decorators may supply arguments
    signature     converts arguments and results by a function's annotations
    result        `TaskResult`
    task          `Task`, whose `options` are checked as Django's are
    app           `Tasks`
"""

from kafkalite.errors import TaskFailedError, TaskNotFoundError
from kafkalite.tasks.app import Tasks
from kafkalite.tasks.context import TaskContext
from kafkalite.tasks.result import TaskResult
from kafkalite.tasks.state import TaskError, TaskState
from kafkalite.tasks.task import Task

__all__ = [
    "Task",
    "TaskContext",
    "TaskError",
    "TaskFailedError",
    "TaskNotFoundError",
    "TaskResult",
    "TaskState",
    "Tasks",
]
