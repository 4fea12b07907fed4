"""Sleeps until a task is finished.

On a local store, one waiter watches the topics of results, and looks up its task after each of them. That needs no
thread and no reader, but every result wakes it. So any other waiters follow their task's key, and share one scan.

The topic `states` has a record for each change of an unfinished task, and a tombstone once it is finished. So a task
has changed if its key's last record is no longer the one that the waiter has read, which is at `Unfinished.offset`.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

import kafkalite
from kafkalite import Record
from kafkalite.api.framework import Watch
from kafkalite.errors import OffsetOutOfRangeError
from kafkalite.runtime import mutex
from kafkalite.system import forking
from kafkalite.system.clock import Deadline
from kafkalite.tasks.topics import TaskTopics, Unfinished, key_of

STATES_PARTITION: Final = 0
"""All states are written to the first partition, even if the topic has more."""


class Waiters:
    """The threads and asyncio tasks of this process that wait for the results of one application."""

    def __init__(self, topics: TaskTopics, *, is_remote: bool) -> None:
        self._topics = topics
        self._watch = None if is_remote else Watch(topics.store, topics.results.values())
        self._reset()
        forking.reset_in_child(self._reset)

    def _reset(self) -> None:
        self._watch_lock = mutex.Lock()

    @contextmanager
    def _borrow_watch(self) -> Iterator[Watch | None]:
        """Provide the watch for a block, or None if there is none, or if another waiter has it."""
        lock = self._watch_lock
        if not lock.acquire(blocking=False):
            yield None
            return
        try:
            yield self._watch
        finally:
            lock.release()

    def wait(self, task: Unfinished, seconds: float) -> None:
        """Sleep until a task is finished, or for at most `seconds`.

        The sleep may end sooner, as after another change of the task. So the caller must look the task up again.
        """
        states = self._topics.states
        key = key_of(task.state.id)

        def has_changed() -> bool:
            return _has_changed(task, self._topics.get(states, key))

        # If the offset is out of range, the task's changes cannot be followed from there. The caller's next lookup
        # finds the current state.
        with self._borrow_watch() as watch, suppress(OffsetOutOfRangeError):
            if watch is not None:
                watch.wait_until(has_changed, Deadline(seconds))
            else:
                changes = states.read(STATES_PARTITION, key=key, start=task.offset + 1, until=None, timeout=seconds)
                next(changes, None)

    async def wait_async(self, store: "kafkalite.aio.Store", task: Unfinished, seconds: float) -> None:
        """Like `wait`, without blocking the event loop."""
        from kafkalite.aio.framework import wait_until  # noqa: PLC0415  (a blocking program needs no asyncio)

        states = kafkalite.aio.Topic(store, self._topics.states)
        key = key_of(task.state.id)

        async def has_changed() -> bool:
            record = await states.get(key, partition=STATES_PARTITION)
            return _has_changed(task, record)

        with self._borrow_watch() as watch, suppress(OffsetOutOfRangeError):  # See `wait` for this error.
            if watch is not None:
                await wait_until(store, watch, has_changed, Deadline(seconds))
            else:
                changes = states.read(STATES_PARTITION, key=key, start=task.offset + 1, until=None, timeout=seconds)
                await anext(changes, None)


def _has_changed(task: Unfinished, last_record: Record[bytes, Any] | None) -> bool:
    """Return whether a task has changed since it was read, given its key's last record, or None after a tombstone."""
    return last_record is None or last_record.offset != task.offset
