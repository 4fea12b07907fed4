"""Where a worker's attempts run: in the member's own thread, in other threads, or as tasks of an event loop.

The member's thread, which alone uses the group, calls all methods of an `Executor`.
"""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from queue import SimpleQueue
from typing import Final, Protocol

from kafkalite.api.writing.unstored_sends import unstored_sends
from kafkalite.runtime import mutex
from kafkalite.workers.attempt import Attempt, Outcome
from kafkalite.workers.handler import Handler
from kafkalite.workers.messages import position_text
from kafkalite.workers.supervisor_link import SupervisorLink
from kafkalite.workers.work import POLL_SECONDS, Work

PAUSE_SECONDS: Final = 0.05
"""How long the event loop waits for an acquisition from a local store."""


class Executor(Protocol):
    """Runs attempts, each of which reports its end through `Handler.ended`."""

    def start(self, attempt: Attempt) -> None:
        """Run an attempt, now or soon."""

    def paused(self, while_waiting: Callable[[], None]) -> AbstractContextManager[None]:
        """Return a block in which the attempts do not run, if they can be paused."""

    def close(self) -> None:
        """Cancel the attempts that are still running, if that is possible. It does not wait for them."""


class InMemberThread:
    """For a blocking handler without concurrency. It runs in the main thread, so it can use signals."""

    def __init__(self, handler: Handler, work: Work, link: SupervisorLink) -> None:
        self._handler = handler
        self._work = work
        self._link = link
        self._group_lock = mutex.Lock()
        """The member's thread holds this except while it is in the handler. Another thread may then use the group."""
        self._group_lock.acquire()
        link.on_stop_message = self._start_save

    def start(self, attempt: Attempt) -> None:
        # The sends of this process are numbered, so those after this number were made during the attempt.
        last_send = unstored_sends.last_number
        self._group_lock.release()
        try:
            self._handler.run(attempt)
        finally:
            self._group_lock.acquire()

        if attempt.outcome is not Outcome.HANDLED:
            # The retry or the dead letter makes up for the failed sends of this attempt. No other one was running, so
            # that includes the sends of threads without the handler's context, which have no `SendOwner`.
            self._work.sends.forget_failures_after(last_send)

    def _start_save(self) -> None:
        """Store the progress from another thread, because the worker may be killed before its handler returns."""
        threading.Thread(target=self._save_progress, name="kafkalite-worker-save", daemon=True).start()

    def _save_progress(self) -> None:
        with self._group_lock:
            self._work.save_progress()
            self._link.header.running_at_save = 1

    def paused(self, while_waiting: Callable[[], None]) -> AbstractContextManager[None]:
        return nullcontext()

    def close(self) -> None:
        """Do nothing: no attempt is running."""


class InThreads:
    """For a blocking handler with concurrency. A `ThreadPoolExecutor` takes too long for each of many short calls."""

    def __init__(self, handler: Handler) -> None:
        self._handler = handler
        self._inbox: SimpleQueue[Attempt | None] = SimpleQueue()
        self._used_seat_ids: set[int] = set()
        """There is one thread for each of these seats. The dispatcher takes a new seat only if all are in use."""

    def start(self, attempt: Attempt) -> None:
        if id(attempt.seat) not in self._used_seat_ids:
            self._used_seat_ids.add(id(attempt.seat))
            threading.Thread(target=self._run_all, name=f"kafkalite-handler-{len(self._used_seat_ids)}").start()
        self._inbox.put(attempt)

    def _run_all(self) -> None:
        while attempt := self._inbox.get():
            self._handler.run(attempt)
            del attempt  # An idle thread must not keep its last records in memory.

    def paused(self, while_waiting: Callable[[], None]) -> AbstractContextManager[None]:
        return nullcontext()

    def close(self) -> None:
        for _ in self._used_seat_ids:
            self._inbox.put(None)


class InEventLoop:
    """For an `async def` handler. The loop runs in the main thread, so no call of the group blocks it."""

    def __init__(self, handler: Handler, *, is_local: bool) -> None:
        self._handler = handler
        self._is_local = is_local
        self._loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[None]] = set()

    def start(self, attempt: Attempt) -> None:
        self._loop.call_soon_threadsafe(self._create_task, attempt)

    def _create_task(self, attempt: Attempt) -> None:
        handler = self._handler
        name = position_text(attempt.first_record[:3])
        task = asyncio.create_task(handler.run_async(attempt), name=name, context=handler.new_context(attempt))

        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        # This takes effect only if the task was canceled before it began, or has raised `SystemExit`.
        task.add_done_callback(lambda _: handler.end(attempt, Outcome.ABANDONED))

    @contextmanager
    def paused(self, while_waiting: Callable[[], None]) -> Iterator[None]:
        """Wait until all tasks have begun, so that a blocked event loop is given no more records.

        With a local store, also pause the loop: a task that holds the GIL would stop this thread under the write lock.
        """
        has_paused = threading.Event()
        may_resume = threading.Event()

        def pause() -> None:
            has_paused.set()
            if self._is_local:
                may_resume.wait(PAUSE_SECONDS)

        # A task begins in the loop's next turn, so the pause takes a turn more too.
        self._loop.call_soon_threadsafe(self._loop.call_soon, pause)
        try:
            while not has_paused.wait(POLL_SECONDS):
                while_waiting()
            yield
        finally:
            may_resume.set()

    def close(self) -> None:
        self._handler.is_abandoning = True
        self._loop.call_soon_threadsafe(self._cancel_tasks)

    def _cancel_tasks(self) -> None:
        for task in self._tasks:
            task.cancel()
