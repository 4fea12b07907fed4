"""Background tasks for any Python application: results, retries, delays, cron, and writes that commit once.

    from kafkalite.tasks import Tasks

    app = Tasks("jobs.klite")

    @app.task(retries=3)
    def add(a: int, b: int) -> int:
        return a + b

    add.enqueue(1, 2).get(timeout=5)  # with `kafkalite tasks run MODULE:app` running

Names and statuses are those of `django.tasks`. `kafkalite.contrib.django` is another API for the same stored tasks.

Modules:

    app           `Tasks`
    task          `Task`
    options       the options of both, and their checks
    result        `TaskResult`
    context       `TaskContext`
    signature     converts arguments and results by a function's annotations
    conversion    converts one value
    decorators    calls a function whose decorators may supply arguments

    state         what is stored about a task
    topics        where it is stored
    task_store    each change of a task's state
    unique_keys   runs the tasks of a unique key one at a time
    participant   what tasks do during a commit
    retention     when results are deleted
    connection    opens the store on first use

    waiting       sleeps until a task is finished
    running       finds the running tasks
    counting      counts tasks
    display       describes a task for people

    runner        one attempt, and what follows from its outcome
    call          calls a function within its timeout
    pool          the worker processes
    queues        the topics that a pool reads
    monitor       what the pool's own process does, such as canceling running tasks
    leases        keeps a task from running twice at once during a server's outage
    worker_notes  why a worker was killed
    cron          enqueues periodic tasks
    burst         decides when a burst ends
    stopping      passes `Tasks.stop` on to the pools
    reloading     restarts a pool when its code changes
    logs          the logger

Terms:

    *plain task*         A task with no delay, no unique key and small arguments.
    *holder*             An unfinished task with a unique key. While it waits, a new task with that key is not stored.
    *blocked*            Said of a task that a worker cannot run for now, for example because its code is missing.
    *rerun*              A repeated call of a task that counts neither as a failure nor as a lost worker.
    *bookkeeping entry*  A value in the topic `keys`, such as a list of holders, a lease, or the progress of cron.
    *running key*        A key of the topic `running`, whose value is the id of a task that has started.

Attempt, burst and overdue are terms of `workers`. In flight and scheduled are from `backend`, and backlog from `local`.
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
