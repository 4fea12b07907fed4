"""The page of background tasks."""

from collections.abc import Iterable, Iterator
from itertools import islice
from operator import attrgetter
from typing import Final, Literal

import kafkalite
from kafkalite.console.listing import Row
from kafkalite.tasks import counting, display, topics
from kafkalite.tasks.state import TaskState
from kafkalite.tasks.task_store import TaskStore, has_name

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
        backlog = counting.estimated_backlog(tasks.topics)
        ready = counting.ready_tasks(tasks.topics) if backlog <= counting.MAX_COUNTED else None
        running = list(tasks.find("RUNNING"))
        failed_count, is_failed_capped = counting.capped_failed_count(tasks.topics)
        counts = {
            "READY": backlog if ready is None else len(ready),
            "RUNNING": len(running),
            "SUCCESSFUL": len(tasks.topics.result_offsets("SUCCESSFUL")),
            "FAILED": failed_count,
        }

        states: Iterable[TaskState]
        if status == "READY":
            states = _last_in_queues(tasks) if ready is None else ready
            is_list_partial = ready is None
        elif status == "RUNNING":
            states = running
            is_list_partial = False
        else:
            states = tasks.topics.finished(status, max_records=counting.MAX_COUNTED)
            is_list_partial = len(tasks.topics.result_offsets(status)) > counting.MAX_COUNTED

        selected = (state for state in states if state.status == status and has_name(state, name or None))
        rows = [
            [task.id, task.name[:200], task.time.isoformat(), task.reason[:300], task.is_canceled]
            for task in islice(selected, MAX_LISTED)
        ]
        return {
            "prefixes": prefixes,
            "prefix": tasks.prefix,
            "counts": counts,
            "is_ready_estimated": ready is None,
            "is_failed_capped": is_failed_capped,
            "is_list_partial": is_list_partial,
            "rows": rows,
        }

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


def _last_in_queues(tasks: TaskStore) -> Iterator[TaskState]:
    """Yield the unfinished tasks among the last `MAX_LISTED` of each queue, newest first."""
    records = []
    for queue in tasks.topics.existing_queues():
        start = max(queue.beginning_offsets()[0], queue.end_offsets()[0] - MAX_LISTED)
        records += list(queue.read(0, start=start))
    records.sort(key=attrgetter("timestamp_ms", "offset"), reverse=True)

    # A task that was retried can have several records.
    for task_id in dict.fromkeys(map(topics.id_of, records)):
        task = tasks.unfinished(task_id)
        if task is not None:
            yield task.state
