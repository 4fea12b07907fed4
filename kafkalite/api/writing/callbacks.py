"""The callbacks of one producer's deliveries. They run in a dedicated thread, so a slow one delays no commit."""

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Final

from kafkalite.errors import KafkaTimeoutError
from kafkalite.system.background import BackgroundThread
from kafkalite.system.clock import Deadline

_is_in_producer_callback: Final = ContextVar("kafkalite.is_in_producer_callback", default=False)
is_in_producer_callback: Final = _is_in_producer_callback.get
"""Returns whether a producer's callback is running, for which its other callbacks and its `flush` wait."""


class Callbacks:
    """Runs callbacks in order, and tracks those that have not returned."""

    def __init__(self) -> None:
        self._thread: BackgroundThread | None = None
        self._unfinished: set[object] = set()
        """A token for each callback that was submitted, and has not returned."""

    def submit(self, call: Callable[[], object]) -> None:
        """Schedule a callback."""
        if self._thread is None:
            self._thread = BackgroundThread("kafkalite-callbacks")

        token = object()
        self._unfinished.add(token)
        self._thread.after(0, partial(self._run, call, token))

    def _run(self, call: Callable[[], object], token: object) -> None:
        reset_token = _is_in_producer_callback.set(True)
        try:
            call()
        finally:
            self._unfinished.discard(token)
            _is_in_producer_callback.reset(reset_token)

    def are_pending(self) -> bool:
        """Return whether a callback was submitted, and has not returned."""
        return bool(self._unfinished)

    def wait(self, deadline: Deadline, *, has_unsubmitted: bool) -> None:
        """Wait until the callbacks submitted so far have returned.

        Args:
            deadline: When to stop waiting.
            has_unsubmitted: Whether a batch has its outcome, but may not have submitted its callbacks yet.

        Raises:
            KafkaTimeoutError: A callback has not returned.
        """
        # `finish` waits for the tasks that the thread has so far, and returns False after the timeout. It does not stop
        # the thread.
        timed_out = self._thread is not None and not self._thread.finish(deadline.timeout())
        # With a short timeout, even an idle thread may not respond in time. That alone is no error.
        has_running_callback = timed_out and bool(self._unfinished)
        if has_running_callback or has_unsubmitted:
            raise KafkaTimeoutError(
                "a delivery's callback is still running: allow more time, or check why the callback is slow"
            )
