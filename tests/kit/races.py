"""Pause a thread at a hook, as a busy machine would by chance."""

import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final

from kafkalite import Delivery, Store
from kafkalite.api.store import engine_of
from kafkalite.system.clock import Deadline

PATIENCE_S: Final = 60.0


class Pause:
    """A hook that blocks its callers until `resume`."""

    def __init__(self) -> None:
        self._reached = threading.Event()
        self._resumed = threading.Event()

    def __call__(self) -> None:
        self._reached.set()
        assert self._resumed.wait(PATIENCE_S), "the thread was never resumed"

    def resume(self) -> None:
        self._resumed.set()

    @contextmanager
    def running(self, work: Callable[[], object]) -> Iterator[None]:
        """Run `work` in a thread. The block starts when the hook is reached, and resumes the thread when it ends."""
        thread = threading.Thread(target=work)
        thread.start()
        try:
            assert self._reached.wait(PATIENCE_S), "the hook was never reached"
            yield
        finally:
            self.resume()
            thread.join()


def holding_write(store: Store) -> AbstractContextManager[None]:
    """Hold the write lock in another thread, as a process that was stopped within a commit does."""
    pause = Pause()

    def decide(_: object) -> list[Any]:
        pause()
        return []

    return pause.running(lambda: engine_of(store).decide(decide))


def paused_after_outcome(delivery: Delivery[Any]) -> AbstractContextManager[None]:
    """Commit a lingering record in another thread, which pauses as soon as the delivery is done."""
    pause = Pause()
    pending = delivery._pending
    pending.when_done(pause)
    return pause.running(lambda: pending.wait(Deadline(None)))
