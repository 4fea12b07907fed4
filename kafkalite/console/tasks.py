"""The page of background tasks."""

from itertools import islice
from typing import Final, Literal

import kafkalite
from kafkalite.console.listing import Row
from kafkalite.tasks import display, topics
from kafkalite.tasks.task_store import TaskStore

MAX_LISTED: Final = 200


class TaskOperations:
    """The operations on the tasks of each application, which its prefix names."""

    def __init__(self, store: kafkalite.Store) -> None:
        self._store = store

    def _open(self, prefix: str) -> TaskStore:
        if prefix not in topics.prefixes(self._store):
            raise ValueError(f"there are no tasks with the prefix {prefix!r}")
        return TaskStore(self._store, prefix)

    def tasks(self, status: Literal["READY", "RUNNING", "SUCCESSFUL", "FAILED"], prefix: str, name: str) -> Row:
        """Count an application's tasks, by default those of the first, and list the newest ones of a status."""
        prefixes = topics.prefixes(self._store)
        if not prefixes:
            return {}

        tasks = self._open(prefix or prefixes[0])
        states = islice(tasks.find(status, name=name or None), MAX_LISTED)
        rows = [
            [task.id, task.name[:200], task.time.isoformat(), task.reason[:300], task.is_canceled] for task in states
        ]
        return {"prefixes": prefixes, "prefix": tasks.prefix, "counts": tasks.counts(), "rows": rows}

    def task(self, prefix: str, task_id: str) -> Row:
        """Describe a task."""
        tasks = self._open(prefix)
        state = tasks.get(task_id)
        if not state:
            raise ValueError(f"there is no task {task_id!r}: its result may have expired")
        return display.describe_fully(tasks, state)

    def change_tasks(self, prefix: str, action: Literal["retry", "cancel"], ids: list[str]) -> int:
        """Retry or cancel tasks, and return how many have changed."""
        tasks = self._open(prefix)
        if action == "retry":
            return len([task_id for task_id in ids if tasks.retry(task_id) == task_id])
        return len([task_id for task_id in ids if tasks.cancel(task_id)])
