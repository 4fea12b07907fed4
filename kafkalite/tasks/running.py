"""Finds the RUNNING tasks without reading the backlog.

The commit that starts a task also writes its id to a *slot*: a key of the compacted topic `running`. A process reuses a
slot only once it knows that its task has stopped running. So each RUNNING task is in a slot, and there are about as
many slots as tasks can run at once. The end of a task writes nothing here: readers look up its state.
"""

import secrets
from contextlib import suppress

from kafkalite import OffsetConflictError
from kafkalite.system import lifecycle
from kafkalite.tasks.topics import TaskTopics, Unfinished


class Slots:
    """The slots of this process. Threads may share this."""

    def __init__(self) -> None:
        self._reset()
        lifecycle.reset_in_child(self._reset)

    def _reset(self) -> None:
        self._free: list[bytes] = []
        self._by_task_id: dict[str, bytes] = {}

    def reserve(self, task_id: str) -> bytes:
        """Return the slot to which the commit that starts a task must write its id."""
        slot = self._by_task_id.get(task_id)
        if slot is not None:
            return slot  # An earlier commit has failed.

        try:
            slot = self._free.pop()
        except IndexError:
            slot = secrets.token_hex(8).encode()
        self._by_task_id[task_id] = slot
        return slot

    def release(self, task_id: str) -> None:
        """Reuse the slot of a task that is known not to be running here."""
        slot = self._by_task_id.pop(task_id, None)
        if slot is not None:
            self._free.append(slot)


def running_tasks(topics: TaskTopics) -> list[Unfinished]:
    """Return the RUNNING tasks, except any whose slot an operator has deleted."""
    values = dict.fromkeys(bytes(slot.value) for slot in topics.running.items())
    tasks = [_running_task(topics, value) for value in values]
    return [task for task in tasks if task is not None]


def remove_idle_slots(topics: TaskTopics) -> None:
    """Delete the slots whose tasks are not running, so that those of former workers do not accumulate."""
    for slot in list(topics.running.items()):
        if _running_task(topics, bytes(slot.value)) is None:
            with suppress(OffsetConflictError):
                topics.running.append(None, key=slot.key, partition=0, expected_key_offset=slot.offset)


def _running_task(topics: TaskTopics, value: bytes) -> Unfinished | None:
    task = topics.unfinished(value.decode(errors="replace"))
    if task is None or task.state.status != "RUNNING":
        return None
    return task
