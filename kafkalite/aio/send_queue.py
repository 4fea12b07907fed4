"""The send queue of an asyncio producer.

A send waits here if `buffer_memory` is full, the index is busy, the store is remote, the caller is another thread, an
earlier send is in the send queue, or the task's sends through another producer come first. Each call then gets a place,
which holds back the groups of this process until its records are stored. The batches cannot do that alone, because they
may be opened much later.

A place has *pieces*: calls of the blocking producer, with serialized records. A thread makes them, place by place, so
it does not matter if the loop is blocked or has stopped. `send` has one piece. `send_many` adds a piece for each chunk
of its iterables, whenever the previous one has joined its batches. Its place is open until then.

A generator may be endless, so a long one moves to a new place for each chunk, and lets later calls pass. The groups
still wait for its end, by way of a `_WholeCall`.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from kafkalite.aio.serializing import ChunkReader, LazyReader
from kafkalite.aio.task_sends import SendFailure
from kafkalite.api import producer as sync
from kafkalite.api.writing.delivery import NO_OFFSET, Delivery, Failed, Failure
from kafkalite.api.writing.send_owners import SendOwner, current_owner
from kafkalite.api.writing.unstored_sends import POLL_SECONDS, RETRY_SECONDS, FailedSend, unstored_sends
from kafkalite.api.writing.write_order import EarlierSends
from kafkalite.config import MIB
from kafkalite.errors import ClosedError, KafkaliteError, KafkaTimeoutError
from kafkalite.model import Record
from kafkalite.runtime import interrupts, mutex
from kafkalite.runtime.generators import copy_context_with_blocks
from kafkalite.system import clock, forking
from kafkalite.system.background import BackgroundThread
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.threads import call_in_loop

MAX_RECORDS_IN_PLACE: Final = 100_000
"""A generator with more records may be endless. Later sends, reads and direct writes wait only for those taken."""
MAX_BYTES_IN_PLACE: Final = 100 * MIB
"""The same limit in bytes."""
MEMORY_POLL_SECONDS: Final = 0.1
"""How often the send queue's thread checks for memory, even if nothing woke it."""


class ProducerFailure(SendFailure):
    """The first error of a producer's call, and all of its failed records."""

    def __init__(self, error: BaseException, on_taken: Callable[[Any], None]) -> None:
        super().__init__(error, on_taken)
        self.deliveries: list[Delivery[Any]] = []
        """The deliveries whose commits have failed."""
        self.refused: list[Failure] = []
        """The records that have reached no batch."""
        self.owner: SendOwner | None = None
        self.is_raised = False

    def failures(self) -> list[Failure]:
        """Return the refused records. The batches report the others."""
        return self.refused

    def assign_to(self, owner: SendOwner | None) -> None:
        """Leave a finished call's failure to the pool's attempt that has made the call, if any."""
        self.owner = owner
        if owner is not None:
            owner.add_async_failure(self)

    def mark_reported(self) -> None:
        """Keep `flush` and `close` from raising the errors of the batches again."""
        for delivery in self.deliveries:
            delivery._pending.error_of(delivery._token)


class Call:
    """One call of `send` or `send_many`, and its outcome."""

    def __init__(self, topic: object, lock: mutex.RLock, earlier_sends: EarlierSends | None) -> None:
        self.earlier_sends = earlier_sends
        """The task's sends through another producer, until they are stored. The call's records must follow them."""
        self.topic_name = str(getattr(topic, "name", topic))
        self.owner = current_owner()
        self._lock = lock
        self._callbacks: list[Callable[[], None]] = []
        self.is_done = False
        self.bulk_send: BulkSend | None = None
        """The bulk send of a `send_many`, until it ends."""
        self.unfinished_places = 0
        self.results: list[Any] = []
        """The result of each stored piece, in order."""
        self.failure: ProducerFailure | None = None
        self.is_canceled = False
        self.is_refused = False
        """Whether the blocking producer has refused a piece."""

    def when_done(self, callback: Callable[[], None]) -> None:
        """Run a function in the thread that completes the call, or at once if it is done."""
        with self._lock:
            if self.is_done:
                callback()
            else:
                self._callbacks.append(callback)

    def finish_place(self) -> None:
        """Count a place that has its outcome. The caller holds the send queue's lock."""
        self.unfinished_places -= 1
        if not self.unfinished_places:
            if self.failure is not None:
                self.failure.assign_to(self.owner)
            self.is_done = True
            while self._callbacks:
                callback = self._callbacks.pop()
                callback()

    def cancel(self) -> None:
        """Take no more records from iterables that may never end."""
        self.is_canceled = True


class _Piece(NamedTuple):
    add: Callable[[], Delivery[Any]]
    deadline: Deadline
    """When the piece fails if there is still no memory for it."""


class Place:
    """A call's position in the send queue. It implements `Send` and `FailedSend` of `api.writing.unstored_sends`."""

    def __init__(self, send_queue: "SendQueue", call: Call, key: Any, value: Any) -> None:
        """`key` and `value` are those of `send`: serialized, unless that has failed. A bulk send has None."""
        self._send_queue = send_queue
        self.backend = send_queue.producer._backend
        self.call = call
        self.topic_name = call.topic_name
        self.holds_back_groups = send_queue.producer._waits_for_acks
        self.producer_token = send_queue.producer._token
        self.sender: threading.Thread | None = None
        self.key = key
        self.value = value
        self.is_bulk_send = call.bulk_send is not None
        self.is_open = True
        self.is_queued = True
        self.pieces: list[_Piece] = []
        self.pending_deliveries = 0
        self.whole_call: _WholeCall | None = None
        """What holds back the groups for a generator, if this is its newest place. It shares this place's outcome."""

    @property
    def cluster_id(self) -> str:
        return self.backend.admin.cluster_id()

    def may_have_any(self, keys: set[bytes]) -> bool:
        if self.is_bulk_send:
            # Its keys are unknown until they are all in batches, which then answer for themselves.
            return self.is_queued
        return isinstance(self.key, bytes) and self.key in keys

    @property
    def destination(self) -> str:
        return f"topic {self.call.topic_name!r} of {self.backend.location}"

    def is_abandoned(self) -> bool:
        return not self.backend.is_open

    def stop_lingering(self) -> None:
        """Do nothing: `wait` seals the batches, which may not exist yet."""

    def wait(self, deadline: Deadline) -> KafkaliteError | None:
        return self._send_queue.advance(self, deadline)

    @property
    def error(self) -> BaseException | None:
        """The error of a failed commit. A record that was refused, as an invalid one is, concerns only its sender."""
        failure = self.call.failure
        if failure is None or not failure.deliveries:
            return None
        return failure.error

    def is_error_taken(self) -> bool:
        assert self.call.failure is not None
        return self.call.failure.is_taken()

    def is_error_ignored(self) -> bool:
        """Return whether the call's owner has ignored the error. Without an owner, a task may still await the send."""
        owner = self.call.owner
        return owner is not None and owner.is_ignoring_errors() and not self.is_error_taken()

    def untaken_failures(self) -> list[Failure]:
        assert self.call.failure is not None
        return [(self.as_record(), self.call.failure.error)]

    def as_record(self) -> Record[Any, Any]:
        """Describe the send for a `DeliveryError`. Its partition and timestamp are unknown."""
        return Record(self.call.topic_name, -1, NO_OFFSET, -1, self.key, self.value, ())


class _WholeCall:
    """A `Send` for all records of a generator, including those that it has yet to produce. Only groups wait for it."""

    def __init__(self, place: Place) -> None:
        self.topic_name = place.topic_name
        self.holds_back_groups = True
        self.producer_token = place.producer_token
        self.sender = place.sender
        self.move_to(place)

    def move_to(self, place: Place) -> None:
        """Follow the generator to its newest place."""
        self._place = place
        place.whole_call = self

    def wait(self, deadline: Deadline) -> KafkaliteError | None:
        place = self._place
        bulk_send = place.call.bulk_send
        if bulk_send is not None and place.is_open and bulk_send.is_taking_here():
            # The generator itself makes a group commit. That can wait only for the records so far.
            bulk_send.split_for_groups()
        return place.wait(deadline)

    def __getattr__(self, name: str) -> Any:
        """In all other respects, this is its place."""
        return getattr(self._place, name)


class SendQueue:
    """The places of one producer, in order, and its failures. Any thread may use it."""

    def __init__(self, producer: sync.Producer, commit_soon: Callable[[], None], can_add: Callable[[], bool]) -> None:
        """`can_add` returns whether adding a record now would not have to wait for a lookup."""
        self.producer = producer
        self._commit_soon = commit_soon
        self._can_add = can_add
        self.is_closing = False
        """Whether the asyncio producer's `close` is waiting for the last sends."""
        self._reset()
        forking.reset_in_child(self._reset)

    def _reset(self) -> None:
        """Start without sends. A forked child calls this too: the parent stores those."""
        self.places: deque[Place] = deque()
        self.failures: dict[ProducerFailure, None] = {}
        """The failures that the program has not taken, oldest first."""
        self._lock = mutex.RLock()
        """Guards the places and their calls. Its holder never calls the blocking producer."""
        self._memory_freed = threading.Event()
        self._thread = BackgroundThread("kafkalite-send-queue")
        self._is_adding = False
        """Whether a thread is adding pieces to batches, or is about to."""

    # Queuing

    def new_call(self, topic: object, earlier_sends: EarlierSends | None = None) -> Call:
        """Return a call that has no place yet."""
        return Call(topic, self._lock, earlier_sends)

    def add_record(self, call: Call, key: Any, value: Any, add: Callable[[], Delivery[Any]]) -> None:
        """Queue a call of `send`."""
        with self._lock:
            place = self.open_place(call, key, value)
            try:
                self._queue_piece(place, add)
            finally:
                self.close_place(place)

    def add_invalid(self, topic: object, key: Any, value: Any, error: Exception) -> Call:
        """Register a call that has failed at once. It holds back the groups too, because nothing may ever await it."""
        place = self.open_place(self.new_call(topic), key, value)
        self.refuse(place, error)
        self.close_place(place)
        return place.call

    def open_place(self, call: Call, key: Any = None, value: Any = None) -> Place:
        """Give a call the last place. Later sends wait until it is closed."""
        place = Place(self, call, key, value)
        with self._lock:
            call.unfinished_places += 1
            self.places.append(place)
            unstored_sends.add(place)
        return place

    def _queue_piece(self, place: Place, add: Callable[[], Delivery[Any]]) -> None:
        """Call `add` once it is the place's turn, and there is memory."""
        with self._lock:
            place.pieces.append(_Piece(add, Deadline(self.producer._max_block)))
            self._start_adding()

    def _start_adding(self) -> None:
        """Start the thread if the first place has a piece. The caller holds `_lock`."""
        if not self._is_adding and self.places and self.places[0].pieces:
            self._thread.after(0, self._add_pieces)
            self._is_adding = True

    def add_chunk(self, place: Place, add: Callable[[], Delivery[Any]]) -> None:
        """Add a piece of a bulk send. If nothing has to wait, this saves the thread's turn."""
        is_next = self.places[0] is place and not place.pieces and place.call.earlier_sends is None
        if is_next and self._can_add() and self.producer._has_memory():
            self._add_to_batches(place, add)
        else:
            self._queue_piece(place, add)

    def close_place(self, place: Place) -> None:
        """Let the later sends follow the pieces that a place has."""
        with self._lock:
            place.is_open = False
            if place.pieces:
                return

            self._dequeue(place)
            self._start_adding()

    def _dequeue(self, place: Place) -> None:
        self.places.remove(place)
        place.is_queued = False
        self._finish_if_complete(place)

    # Adding pieces to batches

    def _add_pieces(self) -> None:
        """Add pieces until the first place has none. Runs in the send queue's thread."""
        while place := self._next_place():
            self._add_to_batches(place, partial(self._add_in_turn, place.call, place.pieces[0]))

            with self._lock:
                # The piece is removed only now, so that nothing overtakes it.
                del place.pieces[0]
                if not place.pieces and not place.is_open:
                    self._dequeue(place)
                bulk_send = place.call.bulk_send
                if bulk_send is not None:
                    bulk_send.continue_soon()

    def _next_place(self) -> Place | None:
        with self._lock:
            if self.places and self.places[0].pieces:
                return self.places[0]
            self._is_adding = False
            return None

    def _add_in_turn(self, call: Call, piece: _Piece) -> Delivery[Any]:
        """Add a piece once the sends that it must follow are stored, and there is memory."""
        if call.earlier_sends is not None:
            # The sends that are queued after this one rely on this wait too, so `max_block_ms` would be too short.
            call.earlier_sends.store(Deadline(self.producer._delivery_timeout))
            call.earlier_sends = None

        while True:
            if not self.producer._has_memory():
                self._wait_for_memory(piece.deadline)
            try:
                return piece.add()
            except sync.BufferFull:
                continue  # The loop has added a record at the moment when another thread queued this one.

    def _wait_for_memory(self, deadline: Deadline) -> None:
        self._memory_freed.clear()
        while not self.producer._has_memory():
            self.producer._check_open()
            self._commit_soon()
            if deadline.passed():
                settings = self.producer.settings
                raise KafkaTimeoutError(
                    f"more than buffer_memory={settings['buffer_memory']} bytes still wait to be committed after "
                    f"max_block_ms={settings['max_block_ms']}: raise one of them, or check why the store is slow"
                )
            self._memory_freed.wait(min(deadline.left(), MEMORY_POLL_SECONDS))
            self._memory_freed.clear()

    def on_commit(self) -> None:
        """Wake the send queue's thread if a commit has freed the memory that it waits for."""
        if self.places and self.producer._has_memory():
            self._memory_freed.set()

    def _add_to_batches(self, place: Place, add: Callable[[], Delivery[Any]]) -> None:
        call = place.call
        if call.is_refused:
            return  # A later chunk must not follow a gap.
        try:
            delivery = add()
        except Exception as error:  # noqa: BLE001  (raised where the send is awaited)
            interrupts.reraise()
            call.is_refused = True
            self.refuse(place, error)
            return

        with self._lock:
            place.pending_deliveries += 1
            index = len(call.results)
            call.results.append(None)
        delivery._pending.when_done(partial(self._on_delivered, place, index, delivery))

    # Outcomes

    def _on_delivered(self, place: Place, index: int, delivery: Delivery[Any]) -> None:
        """Keep only the result of a stored piece, so that the memory of its records is freed."""
        pending = delivery._pending
        with self._lock:
            if pending.error is None:
                place.call.results[index] = pending.outcome_of(delivery._token)
            else:
                self._failure_of(place.call, pending.error).deliveries.append(delivery)
                if not place.is_bulk_send:
                    # The place holds back the groups, which would otherwise report the record twice.
                    pending.take_error(delivery._token)
            place.pending_deliveries -= 1
            self._finish_if_complete(place)

    def refuse(self, place: Place, error: BaseException) -> None:
        """Fail a call, some of whose records reach no batch."""
        with self._lock:
            self._failure_of(place.call, error).refused.append((place.as_record(), error))

    def _failure_of(self, call: Call, error: BaseException) -> ProducerFailure:
        if call.failure is None:
            call.failure = self.new_failure(error)
        return call.failure

    def new_failure(self, error: BaseException) -> ProducerFailure:
        """Return a failure that `close` and the groups report, unless the program receives its error."""
        failure = ProducerFailure(error, self._forget_failure)
        self.failures[failure] = None
        return failure

    def _forget_failure(self, failure: ProducerFailure) -> None:
        failure.mark_reported()
        self.failures.pop(failure, None)
        for delivery in failure.deliveries:
            delivery._pending.take_error(delivery._token)
        if failure.owner is not None:
            failure.owner.async_failures.discard(failure)
        unstored_sends.alert_members()

    def unreported_refusals(self) -> list[Failed]:
        """Return the failures that `flush` and `close` must report, and exempt the received errors of batches."""
        refused: list[Failed] = []
        for failure in list(self.failures):
            if failure.is_received():
                failure.mark_reported()
            else:
                refused.append(failure)
        return refused

    def _finish_if_complete(self, place: Place) -> None:
        """Publish a place's outcome if it has one. The caller holds `_lock`."""
        if place.is_queued or place.pending_deliveries:
            return

        # Groups learn the outcome first: a task that sees it may ask its group for the next record at once.
        call = place.call
        sends: list[FailedSend] = [place]
        if place.whole_call is not None:
            sends.append(place.whole_call)

        if call.failure is None:
            unstored_sends.remove(sends)
        else:
            for send in sends:
                unstored_sends.fail(send)
        call.finish_place()

    # Waiting, in any thread

    def advance(self, place: Place, deadline: Deadline) -> KafkaliteError | None:
        """Work on storing a place's records, or wait a moment. The loop and its threads may be unable to help.

        Returns the retriable error of a commit, if there is one.
        """
        error = self._advance_in_queue(place, deadline)
        if place.is_queued:
            return error
        return self._commit(deadline)

    def _commit(self, deadline: Deadline) -> KafkaliteError | None:
        self.producer._seal_all()
        error = self.producer._commit(deadline)
        self.on_commit()
        return error

    def _advance_in_queue(self, place: Place, deadline: Deadline) -> KafkaliteError | None:
        """Work on whatever keeps a place's records from their batches."""
        with self._lock:
            if not place.is_queued:
                return None
            first_place = self.places[0]
            bulk_send = first_place.call.bulk_send
            earlier_sends = first_place.call.earlier_sends
            needs_chunk = not first_place.pieces

        if earlier_sends is not None and (error := earlier_sends.advance(deadline)):
            return error

        if bulk_send is not None and needs_chunk and bulk_send.depends_on_this_thread():
            bulk_send.continue_here()
        elif needs_chunk:
            clock.sleep(POLL_SECONDS)
        else:
            # If Python has refused to start the thread, as it does at exit, this does the thread's work.
            self._thread.finish(POLL_SECONDS)

        if place.is_queued and not self.producer._has_memory():
            return self._commit(deadline)
        return None

    def drain(self, deadline: Deadline) -> None:
        """Wait until the sends that were called so far are in batches, or have failed."""
        with self._lock:
            places = list(self.places)

        for place in places:
            while place.is_queued:
                if self._advance_in_queue(place, deadline) is not None:
                    clock.sleep(min(RETRY_SECONDS, deadline.left()))
                if place.is_queued and deadline.passed():
                    raise KafkaTimeoutError(
                        f"a send to {place.destination} was not committed in the time allowed, and may still be: allow "
                        "more time, or check why the store is slow"
                    )


class BulkSend:
    """Feeds the chunks of a `send_many` to the send queue. The loop runs its iterables, which may need that thread."""

    def __init__(
        self, send_queue: SendQueue, call: Call, reader: ChunkReader, send: Callable[..., Delivery[Any]]
    ) -> None:
        """`send` takes the columns of a chunk as keyword arguments."""
        self.loop: asyncio.AbstractEventLoop | None = None
        self._send_queue = send_queue
        self._call = call
        self._reader = reader
        self._send = send
        # The contexts are separate, so that a transaction inside the iterables does not enclose the earlier items.
        self._reading_context = copy_context_with_blocks()
        self._sending_context = copy_context_with_blocks()
        self._lock = mutex.Lock()
        """Held by the thread that takes a chunk."""
        self._taking_thread: int | None = None

    def start(self, loop: asyncio.AbstractEventLoop | None) -> None:
        """Take a place and the first chunk, and leave the other chunks to a loop."""
        self.loop = loop
        with self._lock:
            self._call.bulk_send = self
            self._place = self._send_queue.open_place(self._call)
            if isinstance(self._reader, LazyReader):
                self._hold_back_groups()
        self._continue()

    def _hold_back_groups(self) -> None:
        """Have the groups wait for the current place, and for all later ones."""
        if self._place.holds_back_groups:
            unstored_sends.hold_back_groups(_WholeCall(self._place))

    def is_taking_here(self) -> bool:
        """Return whether the caller runs inside the iterables."""
        return self._taking_thread == threading.get_ident()

    def split_for_groups(self) -> None:
        """From inside the iterables, let the groups treat the records so far as a call of their own."""
        self._send_chunk()
        earlier_place = self._place
        self._place = self._send_queue.open_place(self._call)
        self._hold_back_groups()
        self._send_queue.close_place(earlier_place)

    def continue_soon(self) -> None:
        """Have the loop take the next chunk."""
        if self.loop is not None:
            call_in_loop(self.loop, self._continue)

    def depends_on_this_thread(self) -> bool:
        """Return whether the bulk send would stand still while the calling thread waits."""
        if self._taking_thread is not None:
            return self.is_taking_here()
        return self.loop is None or not self.loop.is_running() or self.loop is asyncio._get_running_loop()

    def continue_here(self) -> None:
        """Take the next chunk. If the iterables themselves are waiting, move the rest to a new place."""
        if not self.is_taking_here():
            self._continue()
            return

        self._send_chunk()
        self._move_to_new_place()

    def _move_to_new_place(self) -> None:
        """Let the calls that wait for this bulk send follow the records that it has taken so far."""
        earlier_place = self._place
        self._place = self._send_queue.open_place(self._call)
        if earlier_place.whole_call is not None:
            earlier_place.whole_call.move_to(self._place)
            earlier_place.whole_call = None
        self._send_queue.close_place(earlier_place)

    def _continue(self) -> None:
        with self._lock:
            if self._call.bulk_send is None or self._place.pieces:
                return

            has_more = False
            try:
                self._taking_thread = threading.get_ident()
                if self._may_continue():
                    self._take_next_chunk()
                    has_more = not self._reader.is_exhausted
            except BaseException as error:
                self._send_queue.refuse(self._place, error)
                if not isinstance(error, Exception):
                    raise
                interrupts.reraise()
            finally:
                self._taking_thread = None
                if not has_more:
                    self._call.bulk_send = None
                    self._send_queue.close_place(self._place)

        if has_more and not self._place.pieces:
            self.continue_soon()

    def _may_continue(self) -> bool:
        if isinstance(self._reader, LazyReader):
            # The iterables may never end, and failed records stay in memory.
            return not self._call.is_canceled and self._call.failure is None
        return not self._call.is_refused

    def _take_next_chunk(self) -> None:
        """Take a chunk. A generator that may be endless yields its place first, or ends if the producer is closing."""
        reader = self._reader
        if not isinstance(reader, LazyReader) or not _may_be_endless(reader):
            self._reading_context.run(self._take_chunk)
            return

        # At exit, only the blocking store is closed.
        is_closing = self._send_queue.is_closing or self._send_queue.producer._handle.is_closed
        if not is_closing:
            self._move_to_new_place()
        self._reading_context.run(self._take_chunk)

        if is_closing and not reader.is_exhausted:
            raise ClosedError(
                "the producer is closed, but send_many has not reached the end of its generator, so only its first "
                f"{reader.record_count:,} records were sent to topic {self._call.topic_name!r}: await send_many, or "
                "cancel it, before you close or exit"
            )

    def _take_chunk(self) -> None:
        try:
            self._reader.fill_chunk()
        finally:
            # Even after an error, a group may have confirmed the input of the records that were taken.
            self._send_chunk()

    def _send_chunk(self) -> None:
        chunk = self._reader.pop_chunk()
        self._send_queue.add_chunk(self._place, partial(self._sending_context.copy().run, self._send, **chunk))


def _may_be_endless(reader: LazyReader) -> bool:
    return reader.record_count >= MAX_RECORDS_IN_PLACE or reader.byte_count >= MAX_BYTES_IN_PLACE
