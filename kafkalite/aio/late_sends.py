"""The asyncio sends that cannot join a batch in the event loop.

Nearly every send joins its batch at once. One is late if it first needs a request for its topic's metadata, or the
commit of its task's sends through another producer. A thread then repeats it, as for any call that would wait. The
producer's next sends are late too until that is done, which keeps their order.
"""

import sys
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from threading import Thread
from typing import Any

from kafkalite.api.writing.buffer import SendBuffer
from kafkalite.api.writing.delivery import Delivery
from kafkalite.api.writing.failures import FailedRecords
from kafkalite.api.writing.pending_batch import NO_OFFSET, PendingBatch, after_all
from kafkalite.api.writing.producer_order import remember_producer, route_of, sends_to_follow
from kafkalite.api.writing.send_owners import current_owner
from kafkalite.api.writing.unstored_sends import POLL_SECONDS, destination_of, unstored_sends
from kafkalite.errors import KafkaliteError
from kafkalite.model import Record
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.threads import in_this_context

Joined = tuple[Delivery[Any], Sequence[PendingBatch]]
"""The delivery of a call, and the batches that have its records."""


def refusal(buffer: SendBuffer, error: BaseException, topic_name: str, key: object, value: object) -> FailedRecords:
    """Return the failure of a call whose records have reached no batch, and leave it to `flush` and `close`."""
    record = Record(topic_name, -1, NO_OFFSET, -1, key, value, ())
    size = sys.getsizeof(key) + sys.getsizeof(value)
    owner = current_owner()
    owners = {} if owner is None else {0: owner}
    failure = FailedRecords(error, [record], size, destination_of(topic_name, buffer.backend), owners)
    buffer.queue.failures.add(failure)
    buffer.has_memory()  # This drops older failures if necessary.
    return failure


class LateSend:
    """One late call. It is a `Send` of `api.writing.unstored_sends` from now until its batches have their outcomes."""

    partition = None
    sender: Thread | None = None

    def __init__(
        self, buffer: SendBuffer, topic_name: str, add: Callable[[], Joined], record: tuple[Any, Any] | None = None
    ) -> None:
        """`add` makes the call in a thread. `record` is the serialized key and value of a `send`."""
        self.backend = buffer.backend
        self.topic_name = topic_name
        self.holds_back_groups = buffer.holds_back_groups
        self.producer_token: object = buffer.token
        self.error: BaseException | None = None
        self.joined: Future[Joined | FailedRecords] = Future()
        self._buffer = buffer
        self._record = record
        self._batches: Sequence[PendingBatch] = ()

        # The sends to follow are fixed now. The thread would also find later ones, which may be waiting for this one.
        self._earlier = sends_to_follow(self.backend, topic_name, buffer.token, None)
        remember_producer(route_of(self.backend, topic_name), buffer.token)

        with buffer.lock:
            buffer.late_sends[self] = None
        unstored_sends.add(self)
        buffer.late_thread.after(0, in_this_context(lambda: self._join(add)))

    def _join(self, add: Callable[[], Joined]) -> None:
        """Add the records to their batches. Runs in the producer's thread for late sends."""
        buffer = self._buffer
        joined: Joined | FailedRecords
        try:
            if self._earlier is not None:
                # The next late sends rely on this wait too, so `max_block_ms` would be too short.
                self._earlier.store(Deadline(buffer.delivery_timeout))
            joined = add()
        except Exception as error:  # noqa: BLE001  (raised where the send is awaited)
            joined = refusal(buffer, error, self.topic_name, *(self._record or (None, None)))
            unstored_sends.finish(self, [joined])
        else:
            _, self._batches = joined
            after_all(self._batches, self._finish)

        with buffer.lock:
            del buffer.late_sends[self]
        self.joined.set_result(joined)

    def _finish(self) -> None:
        failures = [batch.failure for batch in self._batches if batch.failure is not None]
        if failures:
            self.error = failures[0].error
        unstored_sends.finish(self, failures)

    @property
    def is_stuck(self) -> bool:
        return any(batch.is_stuck for batch in self._batches)

    def may_have_any(self, keys: set[bytes]) -> bool:
        if self.joined.done():
            return any(batch.may_have_any(keys) for batch in self._batches)
        return self._record is None or self._record[0] in keys

    def stop_lingering(self) -> None:
        for batch in self._batches:
            batch.stop_lingering()

    def try_store(self, deadline: Deadline) -> KafkaliteError | None:
        """Work on whatever the records wait for. The event loop and its threads may be unable to help."""
        if self.joined.done():
            self.stop_lingering()
            return self._buffer.commit(deadline)

        with self._buffer.lock:
            first = next(iter(self._buffer.late_sends), self)
        if first._earlier is not None:
            for send in filter(unstored_sends.is_pending, first._earlier.sends):
                return send.try_store(deadline)
        # If Python has refused to start the thread, as it does at exit, this does the thread's work.
        self._buffer.late_thread.finish(POLL_SECONDS)
        return None
