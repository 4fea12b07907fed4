"""A burst ends when each task is finished, is scheduled for later, or has been blocked again in this pool."""

from typing import Final

from kafkalite import KafkaliteError
from kafkalite.tasks import unique_keys
from kafkalite.tasks.logs import logger
from kafkalite.tasks.queues import Subscription
from kafkalite.tasks.state import TaskState, now, seconds_until_due
from kafkalite.tasks.task_store import TaskStore
from kafkalite.tasks.topics import level_of

MAX_REPORTED: Final = 20


class Burst:
    """Decides when a pool with `burst=True` stops."""

    def __init__(self, tasks: TaskStore, subscription: Subscription) -> None:
        self._tasks = tasks
        self._subscription = subscription
        self._began = now()
        self._awaited_id: str | None = None
        """The newest task that was still to run. While it is, there is no need to read the others."""
        self._was_last_scan_empty = False
        self.blocked: list[TaskState] = []

    def is_over(self) -> bool:
        """Return whether to stop the pool."""
        try:
            return not self._is_still_awaited() and self._scan()
        except KafkaliteError:
            return False  # The next call tries again.

    def _is_still_awaited(self) -> bool:
        if self._awaited_id is None:
            return False
        task = self._tasks.unfinished(self._awaited_id)
        return task is not None and self._is_awaited(task.state)

    def _scan(self) -> bool:
        """Read all unfinished tasks of the pool's queues, and return whether the burst is over."""
        topic_names = set(self._subscription.current_names())
        remaining = [
            state
            for state in self._tasks.find("READY", "RUNNING")
            if self._tasks.topics.queue_topic_name(state.queue_name, level_of(state)) in topic_names
        ]
        self._awaited_id = next((state.id for state in remaining if self._is_awaited(state)), None)
        self.blocked = [state for state in remaining if state.is_blocked]

        # One scan can miss a task that another has just enqueued, so it takes two in a row.
        is_empty = self._awaited_id is None
        is_over = is_empty and self._was_last_scan_empty
        self._was_last_scan_empty = is_empty
        return is_over

    def _is_awaited(self, state: TaskState) -> bool:
        """Return whether the burst must continue for this task."""
        if state.status != "READY":
            return not state.is_finished
        if unique_keys.awaited_task(self._tasks.topics, state) is not None:
            return False  # If the other task can run, it is awaited itself.
        if state.blocked_at is not None:
            # These are the times of its last and its first block. It gets a second try, and one by this pool.
            was_blocked_once = state.blocked_at == state.blocked_since
            return was_blocked_once or state.blocked_at < self._began
        return state.retry_at is not None or seconds_until_due(state) <= 0

    def log_blocked(self) -> None:
        """Warn of the tasks that the workers could not run."""
        for state in self.blocked[:MAX_REPORTED]:
            logger.warning("%s is still READY: %s", state, state.reason)
        if self.blocked:
            logger.warning("tasks that could not run: %d; `kafkalite tasks list` shows them", len(self.blocked))
