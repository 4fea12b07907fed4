"""Sleeps until a task is finished.

On a local store, one waiter watches the topics of results, and looks up its task after each of them. That needs no
thread and no reader, but every result wakes it. So any other waiters follow their task's key, and share one scan.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import kafkalite
from kafkalite.api.framework import Watch
from kafkalite.errors import OffsetOutOfRangeError
from kafkalite.system import lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.tasks.topics import TaskTopics, Unfinished, key_of


class Waiters:
    """The threads and asyncio tasks of this process that wait for the results of one application."""

    def __init__(self, topics: TaskTopics, *, is_remote: bool) -> None:
        self._topics = topics
        self._watch = None if is_remote else Watch(topics.store, topics.results.values())
        self._reset()
        lifecycle.reset_in_child(self._reset)

    def _reset(self) -> None:
        self._watch_lock = threading.Lock()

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
        """Implement `TaskStore.wait`."""
        states = self._topics.states
        key = key_of(task.state.id)

        def has_changed() -> bool:
            record = self._topics.get(states, key)
            return record is None or record.offset != task.offset

        with self._borrow_watch() as watch, suppress(OffsetOutOfRangeError):
            if watch is not None:
                watch.wait_until(has_changed, Deadline(seconds))
            else:
                changes = states.read(0, key=key, start=task.offset + 1, until=None, timeout=seconds)
                next(changes, None)

    async def wait_async(self, store: "kafkalite.aio.Store", task: Unfinished, seconds: float) -> None:
        """Implement `TaskStore.wait_async`."""
        from kafkalite.aio.framework import wait_until  # noqa: PLC0415  (a blocking program needs no asyncio)

        states = kafkalite.aio.Topic(store, self._topics.states)
        key = key_of(task.state.id)

        async def has_changed() -> bool:
            with self._topics.store.autocommit():
                record = await states.get(key, partition=0)
            return record is None or record.offset != task.offset

        with self._borrow_watch() as watch, suppress(OffsetOutOfRangeError):
            if watch is not None:
                await wait_until(store, watch, has_changed, Deadline(seconds))
            else:
                changes = states.read(0, key=key, start=task.offset + 1, until=None, timeout=seconds)
                await anext(changes, None)
