"""What the groups of this process need to know about sends in asyncio tasks (`common.unstored_sends`)."""

import asyncio
import threading
from collections.abc import Sequence
from typing import Any, Final

from kafkalite.api import producer as sync
from kafkalite.api.writing.delivery import Delivery
from kafkalite.common.unstored_sends import ERROR_GRACE_SECONDS, POLL_SECONDS, unstored_sends
from kafkalite.system import clock
from kafkalite.system.clock import Deadline

RETRIEVAL_POLL_SECONDS: Final = 0.1
"""How often to check whether a task's exception was retrieved. asyncio has no callback for that."""


class WaitingSend:
    """A `Send` for a call whose records are not all in batches yet. It holds back groups until the call has ended."""

    def __init__(self, producer: sync.Producer, topic: object) -> None:
        self._producer = producer
        self._topic = topic
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.get_ident()

    def __enter__(self) -> None:
        if self._producer._waits_for_acks:
            unstored_sends.add(self)

    def __exit__(self, *_: object) -> None:
        unstored_sends.remove([self])

    @property
    def destination(self) -> str:
        """The topic and the store, for messages."""
        return f"topic {getattr(self._topic, 'name', self._topic)!r} of {self._producer._backend.location}"

    def is_abandoned(self) -> bool:
        """Return whether the task can no longer finish its call."""
        return not self._loop.is_running()

    def stop_lingering(self) -> None:
        """Do nothing: there is no batch yet."""

    def wait(self, deadline: Deadline) -> None:
        """Commit the records that have reached their batches, and give the task time to add the others."""
        if self.is_abandoned() or threading.get_ident() == self._loop_thread:  # the task cannot continue meanwhile
            unstored_sends.remove([self])
            return
        self._producer._seal_all()
        self._producer._commit(deadline)
        clock.sleep(POLL_SECONDS)


def take_errors_once_handled(deliveries: Sequence[Delivery[Any]]) -> None:
    """Let groups pass the failed sends whose error the current task is raising, unless no code receives that error.

    An error that ends its task, as in `create_task(producer.send(…))`, counts only when it is retrieved from the task.
    """
    task = asyncio.current_task()
    if task is None or not unstored_sends.barriers:
        return
    loop = task.get_loop()
    grace_period = Deadline(ERROR_GRACE_SECONDS)

    def take_errors() -> None:
        for delivery in deliveries:
            delivery._pending.take_error(delivery._token)

    def check() -> None:
        # asyncio sets this flag while it would log "Task exception was never retrieved".
        if not task._log_traceback:
            # A `TaskGroup` that has retrieved the error cancels its parent. That must reach the group first.
            loop.call_soon(take_errors)
        elif not grace_period.passed():
            loop.call_later(RETRIEVAL_POLL_SECONDS, check)

    loop.call_soon(loop.call_soon, check)  # after the callbacks of a task that ends now
