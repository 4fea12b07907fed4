"""What all objects of one asynchronous store share: the engine, the threads, the loop's watch."""

import asyncio
import contextlib
from typing import Final

from kafkalite.aio.threads import READS, Threads
from kafkalite.aio.waiting import Watch
from kafkalite.api import store as sync
from kafkalite.errors import ClosedError
from kafkalite.storage.engine import Engine

TURNS: Final = 3
"""How many turns of the loop a look-up waits for another thread's, before a thread waits for it. Look-ups take
microseconds; only a backup needs longer.
"""


class Host:
    """A store in a process, as its asynchronous handles see it."""

    waits_in_threads = False
    """Whether the loop cannot watch for records, so that a thread has to wait."""

    def __init__(self, store: sync.Store, threads: Threads) -> None:
        self.store = store
        self.engine: Engine = store._engine
        self.threads = threads
        self.is_closed = False
        self._watch: Watch | None = None
        self.engine.after_fork(self._begin)

    def _begin(self) -> None:
        """Start anew in a forked child, which has other threads and loops."""
        self.threads.begin()
        self._watch = None

    def use(self) -> None:
        """Raise `ClosedError` unless the store is open."""
        if self.is_closed:
            raise ClosedError(f"the store {self.store.path} is closed: open it again with aio.connect()")

    def watch(self) -> Watch:
        """The watch of the running loop."""
        loop = asyncio.get_running_loop()
        if self._watch is None or self._watch.loop is not loop:
            self._abandon_closed_loop()
            self._watch = Watch(self.engine, loop)
        return self._watch

    def may_look(self) -> bool:
        """Whether a look-up in the index can start at once."""
        return self.engine.can_read_now()

    async def until_may_look(self) -> None:
        """Wait until a look-up can start. A backup locks the index while it copies it; a forked child opens the index
        anew.
        """
        for _ in range(TURNS):
            if self.may_look():
                return
            await asyncio.sleep(0)
        while not self.may_look():
            await self.threads.call(self.engine.wait_until_readable, READS)

    def close(self) -> None:
        """Refuse new calls, and wake the tasks that wait: they raise `ClosedError`."""
        self.is_closed = True
        self._abandon_closed_loop()
        if self._watch is not None:
            with contextlib.suppress(RuntimeError):
                self._watch.wake_all()

    def _abandon_closed_loop(self) -> None:
        if self._watch is not None and self._watch.loop.is_closed():
            self._watch.abandon()
