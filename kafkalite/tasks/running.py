"""Finds the RUNNING tasks without reading the backlog.

The commit that starts a task also writes its id to a running key. A process reuses such a key only once it knows that
its task has stopped running. So each RUNNING task has one, and there are about as many as tasks can run at once. The
end of a task writes nothing here: readers look up its state.
"""

import secrets
from contextlib import suppress

from kafkalite import OffsetConflictError
from kafkalite.system import forking
from kafkalite.tasks.topics import TaskTopics, Unfinished


class RunningKeys:
    """The running keys of this process. Threads may share this."""

    def __init__(self) -> None:
        self._reset()
        forking.reset_in_child(self._reset)

    def _reset(self) -> None:
        self._free: list[bytes] = []
        self._by_task_id: dict[str, bytes] = {}

    def reserve(self, task_id: str) -> bytes:
        """Return the running key to which the commit that starts a task must write its id."""
        key = self._by_task_id.get(task_id)
        if key is not None:
            return key  # An earlier commit has failed.

        try:
            key = self._free.pop()
        except IndexError:
            key = secrets.token_hex(8).encode()
        self._by_task_id[task_id] = key
        return key

    def release(self, task_id: str) -> None:
        """Reuse the running key of a task that is known not to be running here."""
        key = self._by_task_id.pop(task_id, None)
        if key is not None:
            self._free.append(key)


def running_tasks(topics: TaskTopics) -> list[Unfinished]:
    """Return the RUNNING tasks, except any whose running key an operator has deleted."""
    values = dict.fromkeys(bytes(record.value) for record in topics.running.items())
    tasks = [_running_task(topics, value) for value in values]
    return [task for task in tasks if task is not None]


def remove_idle_keys(topics: TaskTopics) -> None:
    """Delete the running keys whose tasks are not running, so that those of former workers do not accumulate."""
    for record in list(topics.running.items()):
        if _running_task(topics, bytes(record.value)) is None:
            with suppress(OffsetConflictError):
                topics.running.append(None, key=record.key, partition=0, expected_key_offset=record.offset)


def _running_task(topics: TaskTopics, value: bytes) -> Unfinished | None:
    task = topics.unfinished(value.decode(errors="replace"))
    if task is None or task.state.status != "RUNNING":
        return None
    return task
