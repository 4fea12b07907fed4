"""The worker pool of an application's tasks: a share group over its queues, with cron and a `Monitor` beside it."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from kafkalite import ShareRecord
from kafkalite.system import init_process
from kafkalite.tasks import cron, worker_notes
from kafkalite.tasks.burst import Burst
from kafkalite.tasks.monitor import Monitor
from kafkalite.tasks.queues import Subscription
from kafkalite.tasks.reloading import supervise
from kafkalite.tasks.state import TaskState
from kafkalite.tasks.stopping import Stopper
from kafkalite.tasks.task_store import TaskStore
from kafkalite.workers.framework import run_pool

Handler = Callable[[ShareRecord[Any, Any]], object]


@init_process.terminable()
def run(
    tasks: TaskStore,
    start_worker: Callable[[], Handler],
    queues: Sequence[str],
    *,
    finds_queues: bool,
    names: Sequence[str],
    max_crashes: int,
    schedules: Sequence[cron.Schedule] = (),
    burst: bool = False,
    reload: bool = False,
    stopper: Stopper | None = None,
    **options: Any,
) -> list[TaskState]:
    """Run these queues, and with `finds_queues` all others. After a burst, return the tasks that are blocked.

    Each worker calls `start_worker`, which returns `Runner.handle` or a wrapper. `names` tell this application from
    others (`retention`). `options` are for `workers.run`.
    """
    stopper = stopper or Stopper()
    if reload and supervise(stopper):
        return []

    tasks.apply_settings(names)
    subscription = Subscription(tasks.topics, queues, finds_queues=finds_queues)
    group = subscription.group()
    monitor = Monitor(tasks, subscription, names, max_crashes)
    end = Burst(tasks, subscription)
    scheduler = cron.running(tasks, schedules, once=burst, queues=None if finds_queues else queues)

    with scheduler, stopper.watching(group):
        with monitor.running():
            run_pool(
                group,
                _handle,
                lifespan=partial(_lifespan, monitor.ids, start_worker),
                until=end.is_over if burst else None,
                on_error="skip",  # A failed task keeps its FAILED state, so it needs no dead letter.
                framework=monitor,
                **options,
            )
        if burst:
            # No pool may be running when the arguments expire by an earlier `result_ttl`.
            tasks.reschedule_arguments(lambda: stopper.is_requested)
            tasks.delete_orphaned_arguments(lambda: stopper.is_requested)

    end.log_blocked()
    return end.blocked


# In a worker


def _lifespan(ids: worker_notes.WorkerIds, start_worker: Callable[[], Handler]) -> Iterator[Handler]:
    worker_notes.join_pool(ids)
    yield start_worker()


def _handle(record: ShareRecord[Any, Any], handler: Handler) -> None:
    handler(record)
