"""What the groups of this process need to know about sends in asyncio tasks.

A group stores its progress only after the earlier sends of its process are stored, so that a crash cannot lose their
records (`common.unstored_sends`). For that, each member has a *barrier*. A failed send holds it back until the program
has *taken* the error, that is, received it.

With asyncio, a send may be suspended before its records are in a batch, and its error may end an unawaited task.
"""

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
    """Holds back groups during its `with` block, for a send whose records are not all in batches yet.

    It implements the protocol `unstored_sends.Send`: a member that is about to store its progress calls
    `stop_lingering` and `wait` to get the records stored. `topic` is a blocking topic or a name.
    """

    def __init__(self, producer: sync.Producer, topic: object) -> None:
        self._producer = producer
        self._topic = topic
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.get_ident()

    def __enter__(self) -> None:
        if self._producer._waits_for_acks:  # A send with `acks=0` holds back no group.
            unstored_sends.add(self)

    def __exit__(self, *_: object) -> None:
        unstored_sends.remove([self])

    @property
    def destination(self) -> str:
        """The topic and the store, for messages."""
        topic_name = getattr(self._topic, "name", self._topic)
        return f"topic {topic_name!r} of {self._producer._backend.location}"

    def is_abandoned(self) -> bool:
        """Return whether the task can no longer finish its call."""
        return not self._loop.is_running()

    def stop_lingering(self) -> None:
        """Do nothing: there is no batch yet."""

    def wait(self, deadline: Deadline) -> None:
        """Commit the records that have reached their batches, and give the task time to add the others."""
        if self.is_abandoned() or threading.get_ident() == self._loop_thread:
            # The task cannot continue while its loop is stopped, or is blocked by this very call.
            unstored_sends.remove([self])
            return

        self._producer._seal_all()
        self._producer._commit(deadline)
        clock.sleep(POLL_SECONDS)


def take_errors_once_handled(deliveries: Sequence[Delivery[Any]]) -> None:
    """Let groups pass the failed sends whose error the current task is raising, unless no code receives that error.

    An error that ends its task, as in `create_task(producer.send(…))`, counts only when it is retrieved from the task.
    If that takes longer than `ERROR_GRACE_SECONDS`, the groups raise `DeliveryError` instead.
    """
    task = asyncio.current_task()
    if task is None or not unstored_sends.barriers:
        return

    loop = task.get_loop()
    grace_period = Deadline(ERROR_GRACE_SECONDS)

    def take_errors() -> None:
        for delivery in deliveries:
            delivery._pending.take_error(delivery._token)

    def check_retrieved() -> None:
        # asyncio sets this flag while it would log "Task exception was never retrieved".
        if not task._log_traceback:
            # A `TaskGroup` that has retrieved the error cancels its parent. That must reach the group first.
            loop.call_soon(take_errors)
        elif not grace_period.passed():
            loop.call_later(RETRIEVAL_POLL_SECONDS, check_retrieved)

    # Wait two iterations of the loop. If the error ends the task now, its done callbacks run in the first.
    loop.call_soon(loop.call_soon, check_retrieved)
