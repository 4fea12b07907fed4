"""Group commit for asyncio tasks: items submitted while one batch is being committed form the next batch.

One thread processes batches at a time, so items keep their order. Each item has its own outcome.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kafkalite.errors import ClosedError
from kafkalite.runtime import mutex
from kafkalite.system.loop.threads import COMMITS, Threads, call_in_loop

MAX_BATCH_BYTES: Final = 16 * 1024 * 1024
"""The maximum size of a batch, unless it is a single item."""


class _Entry[T, R](NamedTuple):
    item: T
    size: int
    future: "asyncio.Future[R]"


class BatchQueue[T, R]:
    """Passes items to `process` in batches, in a thread. Tasks of any event loop may share it.

    `process` returns one outcome per item. An outcome that is an exception is raised in the item's task. If `process`
    itself raises, that is the outcome of the whole batch.
    """

    def __init__(
        self, process: Callable[[Sequence[T]], Sequence[R | BaseException]], threads: Threads, pool: str = COMMITS
    ) -> None:
        self._process = process
        self._threads = threads
        self._pool = pool
        self._is_closed = False
        self.reset()

    def reset(self) -> None:
        """Start empty. Call this in a forked child: the parent processes the items that were queued."""
        self._guard = mutex.Condition()
        self._entries: deque[_Entry[T, R]] = deque()
        self._is_running = False
        """Whether a thread is processing batches, or has been asked to. `_guard` protects this and `_entries`."""
        self._scheduled_in: asyncio.AbstractEventLoop | None = None
        """The event loop in which a call of `_start` is pending."""

    @property
    def is_idle(self) -> bool:
        """Whether all items have been processed."""
        return not self._entries and not self._is_running

    def submit(self, item: T, size: int) -> "asyncio.Future[R]":
        """Queue an item of `size` bytes, and return its future outcome. Canceling that does not withdraw the item."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[R] = loop.create_future()
        with self._guard:
            if self._is_closed:
                future.set_exception(
                    ClosedError("the store was closed during the call: open it again with aio.connect()")
                )
                return future
            self._entries.append(_Entry(item, size, future))

        if self._scheduled_in is not loop:
            self._scheduled_in = loop
            # Start only after the loop's other ready tasks have run, so that their items join the same batch.
            loop.call_soon(self._start)
        return future

    def close(self) -> None:
        """Process every item submitted so far, and fail all later ones. This blocks: call it in a thread."""
        with self._guard:
            self._is_closed = True
            self._guard.wait_for(lambda: not self._is_running)
            self._is_running = True
        self._process_batches()

    def _start(self) -> None:
        """Have a thread process the queued items, unless one is doing so already."""
        self._scheduled_in = None
        with self._guard:
            if self._is_running or not self._entries:
                return
            self._is_running = True

        try:
            self._threads.start(self._process_batches, self._pool)
        except ClosedError:
            # The store is being closed, and `close` processes the remaining items.
            with self._guard:
                self._is_running = False
                self._guard.notify_all()

    def _process_batches(self) -> None:
        """Process batches until the queue is empty. The caller has set `_is_running`."""
        while batch := self._next_batch():
            outcomes_by_loop = defaultdict(list)
            for entry, outcome in self._outcomes(batch):
                outcomes_by_loop[entry.future.get_loop()].append((entry.future, outcome))

            # A future may be resolved only in its own loop, which is woken once for the whole batch.
            for loop, outcomes in outcomes_by_loop.items():
                call_in_loop(loop, _resolve, outcomes)

    def _outcomes(self, batch: Sequence[_Entry[T, R]]) -> Sequence[tuple[_Entry[T, R], R | BaseException]]:
        """Process a batch, and return each entry with its result or its exception."""
        try:
            items = [entry.item for entry in batch]
            return list(zip(batch, self._process(items), strict=True))
        except BaseException as error:  # noqa: BLE001  (raised in every task)
            return [(entry, error) for entry in batch]

    def _next_batch(self) -> list[_Entry[T, R]]:
        """Take the next batch. If it is empty, `_is_running` has been cleared, and the caller must stop."""
        with self._guard:
            batch: list[_Entry[T, R]] = []
            size = 0
            while self._entries:
                size += self._entries[0].size
                if batch and size > MAX_BATCH_BYTES:
                    break
                batch.append(self._entries.popleft())

            if not batch:
                # The guard is still held, so `_start` sees this for any later item, and starts another thread.
                self._is_running = False
                self._guard.notify_all()
        return batch


def _resolve[R](outcomes: Sequence[tuple["asyncio.Future[R]", R | BaseException]]) -> None:
    """Pass each outcome to the task that waits for it. This runs in the futures' event loop."""
    for future, outcome in outcomes:
        if future.done():  # The task was canceled.
            continue
        if isinstance(outcome, BaseException):
            future.set_exception(outcome)
        else:
            future.set_result(outcome)
