"""The worker pool of an application's tasks: a share group over its queues, and a thread for cron."""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final

from kafkalite import KafkaliteError, ShareRecord, workers
from kafkalite.log import log
from kafkalite.system import init_process
from kafkalite.tasks.cron import Schedule
from kafkalite.tasks.reloading import supervise
from kafkalite.tasks.runner import LOGGER, PAUSE_SECONDS, process_name, rarely
from kafkalite.tasks.state import TaskState, now, seconds_until_due
from kafkalite.tasks.stopping import Stopper
from kafkalite.tasks.task_store import LEVELS, TaskStore, Unfinished, id_of

MAX_DELIVERIES: Final = 32767
"""The highest limit that a share group can have."""
MAX_SLEEP: Final = 5.0
"""Seconds. The clock may jump, and the machine may be suspended."""
MAX_REPORTED: Final = 20

Handler = Callable[[ShareRecord[Any, Any]], object]


@init_process.terminable()
def run(
    tasks: TaskStore,
    start_worker: Callable[[], Handler],
    queues: Sequence[str],
    *,
    schedules: Sequence[Schedule] = (),
    burst: bool = False,
    reload: bool = False,
    stopper: Stopper | None = None,
    **options: Any,
) -> list[TaskState]:
    """Run these queues, by priority and then in the order given. After a burst, return the tasks that are blocked.

    Each worker calls `start_worker`, which returns `Runner.handle` or a wrapper. `options` are for `workers.run`.
    """
    stopper = stopper or Stopper()
    if reload and supervise(stopper):
        return []
    tasks.apply_settings()
    topics = [tasks.queue(name, level) for level in LEVELS for name in dict.fromkeys(queues)]
    group = tasks.store.share_group(tasks.prefix, topics, priority=True, max_delivery_count=MAX_DELIVERIES)
    due, stopped, end = dict.fromkeys(schedules, now()), threading.Event(), _Burst(tasks, queues)
    _enqueue_due(tasks, due)
    if due and not burst:
        threading.Thread(target=_run_cron, args=(tasks, due, stopped), name="kafkalite-cron", daemon=True).start()
    try:
        with stopper.watching(group):
            workers.run(
                group,
                _handle,
                lifespan=partial(_lifespan, start_worker),
                until=end.is_reached if burst else None,
                on_error="skip",  # A failed task keeps its FAILED state, so it needs no dead letter.
                name_of=_name_of,
                on_timeout=partial(_mark_timed_out, tasks),
                on_excuse=partial(_excuse_worker, tasks),
                stores_own_sends=True,
                **options,
            )
    finally:
        stopped.set()
    for state in end.blocked[:MAX_REPORTED]:
        log(LOGGER).warning("%s is still READY: %s", state, state.reason)
    if end.blocked:
        log(LOGGER).warning("tasks that could not run: %d; `kafkalite tasks list` shows them", len(end.blocked))
    return end.blocked


class _Burst:
    """A burst ends when each task is finished, is scheduled for later, or has been blocked again in this pool."""

    def __init__(self, tasks: TaskStore, queues: Sequence[str]) -> None:
        self._tasks = tasks
        self._queues = queues
        self._began = now()
        self._awaited = "unknown"
        """The newest task that was still to run. While it is, there is no need to read the others."""
        self.blocked: list[TaskState] = []

    def is_reached(self) -> bool:
        with suppress(KafkaliteError):  # the next call tries again
            if not (found := self._tasks.unfinished(self._awaited)) or not self._is_awaited(found.state):
                left = [one for one in self._tasks.find("READY", "RUNNING") if one.queue_name in self._queues]
                was_empty = not self._awaited  # a scan is no snapshot, so it can miss the next step of a chain
                self._awaited = next((one.id for one in left if self._is_awaited(one)), "")
                self.blocked = [one for one in left if one.blocked_by]
                return was_empty and not self._awaited
        return False

    def _is_awaited(self, state: TaskState) -> bool:
        if state.status != "READY":
            return not state.is_finished
        if state.blocked_at:
            return state.blocked_at < self._began or state.blocked_at == state.blocked_since
        return bool(state.retry_at) or (seconds_until_due(state) <= 0 and not self._tasks.is_waiting_for_key(state))


def _enqueue_due(tasks: TaskStore, due: dict[Schedule, datetime]) -> None:
    for schedule, time in due.items():
        try:
            due[schedule] = schedule.advance(tasks) if time <= now() else time
        except (KafkaliteError, OverflowError, ValueError, StopIteration) as error:  # or its stored times are absurd
            rarely.warning("the schedule of task %s waits for the store: %s", schedule.name, error)
            due[schedule] = now() + timedelta(seconds=PAUSE_SECONDS)


def _run_cron(tasks: TaskStore, due: dict[Schedule, datetime], stopped: threading.Event) -> None:
    while not stopped.wait(min(MAX_SLEEP, (min(due.values()) - now()).total_seconds())):
        _enqueue_due(tasks, due)


def _name_of(record: ShareRecord[Any, Any]) -> str:
    return f"task {(record.value or b'').partition(b' ')[2][:200].decode(errors='ignore')} {id_of(record)}"


def _running_task(tasks: TaskStore, name: str, pid: int) -> Unfinished | None:
    """Return the task that has this result of `_name_of`, if it is running in a worker."""
    task = tasks.unfinished(name.rpartition(" ")[2])
    if task is not None and task.state.status == "RUNNING" and task.state.worker_ids[-1].startswith(process_name(pid)):
        return task
    return None


def _mark_timed_out(tasks: TaskStore, name: str, pid: int, stack: str) -> None:
    """Let the task's next worker tell a timeout from a crash."""
    # In an outage, the store may be the reason for the timeout. The kill then counts as a lost worker.
    with suppress(KafkaliteError):
        if tasks.is_responsive() and (task := _running_task(tasks, name, pid)):
            tasks.mark_timed_out(task, stack)


def _excuse_worker(tasks: TaskStore, names: list[str], pid: int) -> None:
    """Let the next workers of these tasks tell a deploy from a crash."""
    with suppress(KafkaliteError):  # Then a kill counts as a lost worker.
        for name in names:
            if task := _running_task(tasks, name, pid):
                tasks.excuse(task.state.worker_ids[-1])
                return


# In a worker


def _lifespan(start_worker: Callable[[], Handler]) -> Iterator[Handler]:
    yield start_worker()


def _handle(record: ShareRecord[Any, Any], handler: Handler) -> None:
    handler(record)
