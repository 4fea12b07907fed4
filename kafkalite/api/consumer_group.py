"""ConsumerGroup: makes the calling thread a group member, and delivers the records of its partitions.

What the program does next decides whether the in-flight records are confirmed:

    requesting more records        confirms the records delivered previously
    break, an exception, leaving   confirm nothing: the in-flight record is redelivered to the next loop or member
    polling in a callback          those records are confirmed when the enclosing loop continues

`on_error` determines what happens to a record that cannot be deserialized. If the error is raised, the record is in
flight like any other, but any request for more records confirms it, even from a new loop. The error is therefore raised
again only if the member leaves the group first.

A request confirms only the records that were delivered to the same requester, which is how a new loop gets the in-
flight record again.

A loop receives its records in runs (`groups.in_flight`). The backend's `Member` stores the confirmed positions and
commits them. When the group changes, it interrupts the run, and applies the change before the next one. It identifies
each partition by an opaque key.

`poll` and `batches` deliver a whole batch at once. While the program is in a loop over it (`groups.batch_loops`), a
commit stops before that loop's current record, and a transaction is refused, because it needs the exact confirmed
position.

After a transaction that failed, or a commit whose outcome is unknown, the positions in memory mean nothing. The member
must rewind to the committed offsets. Until that has succeeded, it delivers nothing, commits nothing and applies no
change of the group.

No offset may be committed before the earlier sends of this process's producers are stored, or a crash would lose the
output for records that count as processed. `_sends.flush()` stores those sends. `_sends.check()` does not wait: it
raises `DeliveryError` if a send has failed, and the program has ignored its error.

`calls.within(deadline, work, ...)` applies the deadline to every request that `work` makes to a server. A signal
handler's `close()` is deferred while a call is running. So that it need not wait for a record,
`lifecycle.before_waiting()` then unwinds the `@lifecycle.resumable` method, which runs again after the close.
"""

import contextlib
import threading
import weakref
from bisect import bisect_left
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from functools import cached_property, partial
from itertools import chain, repeat
from operator import itemgetter
from types import TracebackType
from typing import Any, Final, Generic, Literal, Self, TypeVar, Unpack, overload

from kafkalite.api import enclosing
from kafkalite.api.batches import RecordBatch, decode_batch, runs, unshare_columns
from kafkalite.api.enclosing import may_be_enclosed
from kafkalite.api.groups.batch_loops import BatchLoops, PolledRecords, UnreachedWarning
from kafkalite.api.groups.batch_timer import BatchTimer
from kafkalite.api.groups.closer import Closer
from kafkalite.api.groups.in_flight import InFlight, InFlightBatch
from kafkalite.api.groups.subscription import CHOICES, check_topics
from kafkalite.api.handle import DEFAULT_TIMEOUT, Owner
from kafkalite.api.handlers import Handler, HandlerWithLifespan, TxHandler, TxHandlerWithLifespan
from kafkalite.api.options import BatchPoolOptions, PoolOptions
from kafkalite.api.topic import Topic
from kafkalite.api.writing.unstored_sends import SendBarrier
from kafkalite.backend import calls
from kafkalite.backend.catch_up import MovingEnds, has_gaps
from kafkalite.backend.dead_letter import dead_letter as dead_letter_append
from kafkalite.backend.encoder import TopicEncoder
from kafkalite.backend.offsets import check_offsets, check_partition
from kafkalite.backend.operation import Priority
from kafkalite.backend.protocols import Fetched, LetterCommit, Member, MemberConfig, MemberOffsets, Subscription
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import (
    ClosedError,
    ConcurrentUseError,
    ConfigError,
    CorruptRecordError,
    DeserializationError,
    FencedMemberError,
    ForkedError,
    KafkaTimeoutError,
    NotEnoughReplicasError,
    OffsetOutOfRangeError,
    OutcomeUnknownError,
    RecordTooLargeError,
    StoreBusyError,
    TransactionStateError,
    noted_on,
)
from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.formats.records.dead_letter import undecodable
from kafkalite.formats.serde import resolve, resolve_key
from kafkalite.model import Record, TopicPartition
from kafkalite.runtime.habits import AnswersHabits
from kafkalite.runtime.log import Outage, rarely, warn_caller
from kafkalite.runtime.noop import do_nothing, never
from kafkalite.runtime.scalars import accepts_numpy
from kafkalite.system import clock, lifecycle
from kafkalite.system.backoff import Backoff
from kafkalite.system.clock import Deadline, check_timeout
from kafkalite.system.wakeup import NO_LOGS, Wait

K = TypeVar("K")
V = TypeVar("V")

Callback = Callable[["ConsumerGroup[Any, Any]", list[TopicPartition]], object]
Ends = MovingEnds[Any] | None
"""The offsets at which an iteration ends, by the member's keys of partitions."""
CLOSE_TIMEOUT: Final = 5.0
"""Seconds that `close` waits for another thread's call to return."""
POLL: Final = "poll"
"""The requester of every `poll`, so that each call confirms the records of the previous one."""
ANY_REQUESTER: Final = "anybody"
"""The requester after an error was raised: any later request confirms the record, even from a new loop."""
REWIND_TIMEOUTS: Final = Backoff(initial=1, factor=2, maximum=15, jitter=0)
"""The timeout of each attempt to rewind. A poll's own timeout may be too short for a slow disk."""
REWIND_BACKOFF_SECONDS: Final = 0.1
MAX_COMMITS_OF_A_BATCH: Final = 2
"""More commits of one batch cause a warning. A correct program may commit twice, the second time when it stops."""
_UNAVAILABLE_ERRORS: Final = KafkaTimeoutError, NotEnoughReplicasError, OutcomeUnknownError, StoreBusyError
_LOGGED_ACTIONS: Final = {"skip": "skipped", "dead_letter": "sent to the dead letter topic"}


@lifecycle.guarded(exempt=("member_id", "assignment", "run", "run_batches"))
class ConsumerGroup(Generic[K, V], metaclass=AnswersHabits, built_from=Subscription):
    """A member of a consumer group, created by `Store.consumer_group`.

    Use it in a `with` block, from one thread at a time; any thread may call `stop` or `close`. Iterating over it yields
    records until `stop()` is called.

    Delivery is at least once. Requesting more records confirms the previous ones, and confirmed offsets are committed
    automatically (`enable_auto_commit`). After a `break` or an exception, the in-flight record is delivered again.
    With auto-commit, requesting records inside a transaction of the same store raises `TransactionStateError`.

    No offset is committed before the earlier sends of this process's producers are stored, as in Kafka Streams. If such
    a send fails, and the program does not take the error from it, reading, committing and closing raise
    `DeliveryError`. The next member then gets those records again.

    Methods that need a membership raise `ClosedError` outside the block, `ConcurrentUseError` on concurrent use, and
    `ForkedError` in a forked child. Over `kafka://`, any call that contacts a broker can raise `KafkaTimeoutError`.

    Attributes:
        group_id: The group id.
        settings: The member's settings, including defaults.
    """

    def __init__(
        self,
        store: Owner,
        group_id: str,
        subscription: Subscription,
        settings: Mapping[str, Any],
        callbacks: tuple[Callback | None, Callback | None, Callback | None] = (None, None, None),
        *,
        wait: Wait | None = None,
        is_worker: bool = False,
    ) -> None:
        check_group_id(group_id)
        _check_callbacks(callbacks)

        self.group_id = group_id
        self.settings = dict(settings)
        self._store = store
        self._backend = store._handle.backend
        self._subscription = subscription
        self._on_assigned, self._on_revoked, self._on_lost = callbacks
        self._wait = wait
        """asyncio's replacement for sleeping, or None in the blocking API."""
        self._is_worker = is_worker
        """Whether this member runs in a worker process of a pool."""
        self._forks = lifecycle.forks
        """`lifecycle.forks` is higher in a forked child, so a difference means that this object was inherited."""

        self._member: Member[Any] | None = None
        self._sends = SendBarrier(f"group {group_id!r}")
        """Keeps offsets from being committed before the earlier sends of this process are stored."""
        self._in_flight: InFlight | InFlightBatch | None = None
        # The loops over the batch of the last request, and those over earlier batches, as after
        # `records += group.poll()`. Unlike `_in_flight`, they outlast a rewind or a seek.
        self._batch_loops: BatchLoops | None = None
        self._earlier_loops = BatchLoops()
        self._taking_from: Hashable = None
        """The partition whose records are being taken. If that is interrupted, its reader is ahead of its position."""
        self._requester: object = None
        """The requester that received the in-flight records."""
        self._stop_requested = False
        self._wait_for_pool: Callable[[], object] = do_nothing
        """While `run` is running, this waits briefly until the pool has noticed a `stop`."""

        self._transaction_member: Member[Any] | None = None
        """The member whose offsets an open transaction will commit."""
        self._is_batch_contested = False
        """Whether a second transaction has asked for the batch of the open one, which then has only a part of it."""
        self._has_withdrawn_records = False
        """Whether a failed transaction has taken back the records of the last request, which the program still has."""
        self._offsets_in_doubt: Mapping[Any, int] | None = None
        """None unless the member has to rewind. Then these are the offsets that its last commit may have stored."""
        self._rewind_attempt = 1
        self._resolve_call = calls.Resumable()
        """Continues a rewind's wait for a commit in a thread if its caller times out, for the next attempt to use."""
        self._rewind_outage = Outage("rewinding a member of a consumer group")

        self._check_delivery: Callable[[], None] = do_nothing
        """Raises an error if a request would confirm records whose output is in the enclosing transaction."""
        if self.settings["enable_auto_commit"]:
            self._check_delivery = partial(enclosing.refuse_delivery, self._backend, group_id)

        self._closer = Closer(group_id, threading.current_thread)
        """As a context manager, it suppresses the errors that another thread's `close` causes in a request."""
        self._has_left = False
        self._callback_depth = 0
        self._lock = threading.RLock()
        """Held during each call (`_Call`). It is reentrant, because rebalance callbacks may commit and seek."""
        store._handle.children.add(self)

    def __del__(self) -> None:
        # The attributes are missing if `__init__` has raised.
        if getattr(self, "_member", None) is not None and self._forks == lifecycle.forks:
            # The background thread closes a leaked group, and a callback could block it.
            self._on_revoked = None
            lifecycle.leaked(self, self.close)

    def __repr__(self) -> str:
        status = "" if self._member else ", not entered"
        return f"<ConsumerGroup {self.group_id!r}{status}>"

    # Entering and leaving

    def __enter__(self) -> Self:
        self.join()
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        self._sends.begin_exit(is_clean=error is None)
        with noted_on(error, f"leaving group {self.group_id!r}"):
            self.close()
        # A `stop` that was meant for this block must not stop a later `run`.
        self._stop_requested = False

    def join(self) -> None:
        """Join the group, as entering the block does. Does nothing if already joined.

        Raises:
            UnknownTopicError: A subscribed topic or the dead letter topic does not exist.
            ConfigError: The group subscribes to its own dead letter topic, or that topic is compacted or has a lower
                `max_message_bytes` than one that the group reads.
            FencedMemberError: The member was fenced while joining.
            UnsupportedError: Over `kafka://`, the assignor is a function, or the broker does not offer `group_protocol`
                with this assignor.
        """
        with _Call(self, needs_member=False):
            if self._member is not None:
                return

            self._stop_requested = False
            self._offsets_in_doubt = None
            self._has_withdrawn_records = False
            self._has_left = False
            self._closer.reset()
            check_topics(self._backend, self._subscription, self.settings["dead_letter"], is_worker=self._is_worker)

            config = MemberConfig(
                self.group_id,
                self._subscription,
                self.settings,
                _Listener(self),
                self._sends,
                self._wait,
                self._is_worker,
            )
            self._member = member = self._backend.member(config)
            try:
                self._sends.open(self._wake)
                # `sync` applies the group's assignment, and runs the rebalance callbacks.
                member.sync()
            except BaseException:
                self._leave(member, is_final=True)
                raise

    def close(self) -> None:
        """Leave the group and release its partitions. Calling it again does nothing.

        With auto-commit, confirmed offsets are committed first. If a rebalance callback calls this, the call that ran
        the callback raises `ClosedError`.

        A loop over the group in another thread ends, and a `poll` that waits there returns an empty list. The record
        that such a loop is processing will be delivered again; to let it finish, call `stop` instead.
        """
        # Closing the whole store is not a regular end for a loop, which then has to raise `ClosedError`.
        if not self._store._handle.is_closed:
            self._closer.record()

        try:
            self._close()
        finally:
            if self._member is not None:
                # Another thread's call did not return in time, so the group is still open.
                self._closer.reset()

    def _close(self) -> None:
        """Commit the confirmed offsets, run `on_revoked` and leave, without recording who has closed the group."""
        # This check takes no lock, which a callback that is closing the store may hold in another thread.
        if self._has_left:
            return
        if self._forks != lifecycle.forks or not self._backend.is_open:
            # The membership belongs to the parent process, or has ended with the store.
            self._member = None
            self._sends.close()
            return

        # A thread whose loop was ended by `close` leaves its block next, while the last commit may still be running.
        timeout = DEFAULT_TIMEOUT if self._closer.is_another_caller() else CLOSE_TIMEOUT
        with _Call(self, needs_member=False, timeout=timeout):
            # The membership is checked under the lock, because another thread may be joining or leaving.
            if not self.member_id:
                return
            member = self._checked_member()
            self._interrupt()
            self._store_position(confirms=False)

            # `on_revoked` may commit, which is then part of leaving. It may also call `close`, which must not run it
            # again.
            self._sends.begin_exit(is_clean=False)
            on_revoked, self._on_revoked = self._on_revoked, None
            try:
                if self._offsets_in_doubt is None:
                    if self.settings["enable_auto_commit"] and member.uncommitted(member.positions):
                        self._sends.flush_before_leaving()
                    member.commit_confirmed()
                if on_revoked is not None and member.positions:
                    with enclosing.suspended():
                        on_revoked(self, self.assignment)
            finally:
                self._on_revoked = on_revoked
                is_static_member = self.settings["group_instance_id"] is not None
                self._leave(member, is_final=not is_static_member)

    def _leave(self, member: Member[Any], *, is_final: bool) -> None:
        """End the membership. Without `is_final`, a static member's partitions wait for its return."""
        if self._member is not member:
            # A callback has already closed the group.
            return

        # An async requester refers to this group, and that cycle would keep the member's file mapped.
        self._member = self._in_flight = self._batch_loops = self._requester = None
        enclosing.on_next_entry.pop(id(self), None)
        self._sends.close()
        member.leave(is_final=is_final)
        self._has_left = True

    def stop(self) -> None:
        """Stop the iteration as if there were no more records. Safe to call from any thread or signal handler.

        Outside a `with` block, this stops `run`, or else the next `run`, whose thread may just be starting.
        """
        self._stop_requested = True
        self._wake()
        self._wait_for_pool()

    def _wake(self) -> None:
        """End the current run of records, or the wait for one. Any thread or signal handler may call this."""
        member = self._member
        self._interrupt()
        if member is not None and self._backend.is_open:
            member.wake()

    def _interrupt(self) -> None:
        """End the current run before its next record. This takes no lock, so it reads `_in_flight` only once."""
        in_flight = self._in_flight
        if in_flight is not None:
            in_flight.interrupt()

    # Records

    def __iter__(self) -> Iterator[Record[K, V]]:
        """Iterate over the records, waiting for new ones until `stop` is called. Same as `records()`."""
        return self.records()

    def records(
        self, *, until: Literal["end"] | None = None, max_records: int | None = None, timeout: float | None = None
    ) -> Iterator[Record[K, V]]:
        """Read records from this member's partitions. Requesting the next record confirms the previous one.

        Args:
            until: "end" stops after the records that are visible at the time of the call, according to
                `isolation_level`, or after their replacements if compaction removes them first. `None` keeps waiting
                for new records.
            max_records: Stop after this many records. `None` means no limit.
            timeout: Stop after this many seconds without a record. `None` waits forever.

        Returns:
            An iterator of records, ordered within each partition.

        Raises:
            DeserializationError: A record does not match the topic's types, and `on_error` is "raise". The next request
                continues after that record, even in a new loop.
            OffsetOutOfRangeError: A position is out of range, and `auto_offset_reset` does not allow resetting it.
            ConfigError: An argument is invalid.
        """
        _check_reading(until, max_records, timeout)
        requester = object()
        ends = self._ends(until, timeout)

        # All these iterators are written in C, so no Python code runs between the records of a run.
        next_run = partial(self._next_run, requester, ends, timeout, max_records)
        records = chain.from_iterable(runs(next_run))
        if max_records is None:
            return records

        # This is `islice(records, max_records)`, except that it can continue after an error.
        counted_records = zip(repeat(None, max_records), records, strict=False)
        first_records = map(itemgetter(1), counted_records)

        # `_confirm` returns None, so this iterator calls it once, and yields nothing.
        confirm_at_end: Iterator[Record[K, V]] = iter(partial(self._confirm, requester), None)
        return chain(first_records, confirm_at_end)

    @lifecycle.call
    def _confirm(self, requester: object) -> None:
        """Confirm the last record when a caller asks for more than `max_records`."""
        with self._closer, _Call(self):
            self._check_delivery()
            if self._requester in (requester, ANY_REQUESTER):
                self._store_position(confirms=True)
                self._sends.check()

    def batches(
        self,
        *,
        until: Literal["end"] | None = None,
        timeout: float | None = None,
        max_records: int | None = None,
        max_wait: float = 0.0,
    ) -> Iterator[RecordBatch[K, V]]:
        """Read batches from this member's partitions. Requesting the next batch confirms all of the previous one.

        With `max_records` and `max_wait`, this is the safe way to collect records for a bulk insert. Records that you
        collect in a list of your own are confirmed before you have written them.

        Args:
            until: "end" stops after the records that are visible at the time of the call, according to
                `isolation_level`, or after their replacements if compaction removes them first. `None` keeps waiting
                for new records.
            timeout: Stop after this many seconds without a record. `None` waits forever.
            max_records: The size of a full batch (`max.poll.records`). With `None`, batches come as they are stored or
                fetched, or have up to `max_poll_records` if there is a `max_wait`.
            max_wait: Seconds that a partition's records may wait for their batch to become full. Meanwhile they stay in
                the topic. With `until="end"`, the last batch does not wait.

        Returns:
            An iterator of batches. Each has consecutive records of one partition.

        Raises:
            DeserializationError: A record does not match the topic's types, and `on_error` is "raise". The next request
                continues after that record, even in a new loop.
            OffsetOutOfRangeError: A position is out of range, and `auto_offset_reset` does not allow resetting it.
            ConfigError: An argument is invalid.
        """
        _check_reading(until, None, timeout)
        timer = self._batch_timer(max_records, max_wait)
        requester = object()
        ends = self._ends(until, timeout)

        # Unlike a generator, this iterator can continue after an error.
        return iter(lambda: self._next_batch(requester, ends, None, Deadline(timeout), timer), None)

    def _batch_timer(self, max_records: int | None, max_wait: float) -> BatchTimer | None:
        """Validate these arguments of `batches`. Returns None for their defaults."""
        if type(max_wait) not in (int, float) or not max_wait >= 0:
            raise ConfigError(f"max_wait={max_wait!r} is not valid: pass seconds, 0 or more")
        if max_records is None and max_wait == 0:
            return None
        return BatchTimer(self._batch_size(max_records), max_wait)

    def _batch_size(self, max_records: int | None) -> int:
        """Validate `max_records`, and return it or its default."""
        size = self.settings["max_poll_records"] if max_records is None else max_records
        if type(size) is not int or size < 1:
            raise ConfigError(f"max_records={max_records!r} is not valid: pass 1 or more")
        return size

    @lifecycle.resumable
    def poll(self, timeout: float | None = 1.0, *, max_records: int | None = None) -> list[Record[K, V]]:
        """Fetch the next records, and confirm those returned by the previous call.

        That confirms the whole list, even if an exception or `break` has ended your loop over it: the remaining records
        are skipped, with a logged warning. Catch exceptions inside the loop, or use `records`.

        Args:
            timeout: Seconds to wait for the first record. `None` waits forever.
            max_records: The maximum number of records to return. `None` uses `max_poll_records`.

        Returns:
            Records from a single partition, in order. The list is empty after a timeout or `stop()`.

        Raises:
            DeserializationError: A record does not match the topic's types, and `on_error` is "raise". The next request
                continues after that record, even in a new loop.
            OffsetOutOfRangeError: A position is out of range, and `auto_offset_reset` does not allow resetting it.
            ConfigError: An argument is invalid.
        """
        limit = self._batch_size(max_records)
        check_timeout(timeout)
        self._closer.check_open()

        batch = self._take_batch(POLL, None, limit, Deadline(timeout))
        if batch is None:
            return PolledRecords()

        # Given the batch itself, the list would make two slow calls of its `__len__`.
        records = PolledRecords(iter(batch))
        records._loops = self._batch_loops
        return records

    def _take_batch(
        self, requester: object, ends: Ends, limit: int | None, deadline: Deadline, timer: BatchTimer | None = None
    ) -> RecordBatch[K, V] | None:
        """Confirm the requester's previous batch, and return the next one. Returns None at the end, or the deadline."""
        with self._closer, _Call(self):
            self._begin_request(requester)
            next_records = self._take_next(ends, limit, deadline, timer)
            if next_records is None:
                return None

            fetched, batch = next_records
            self._in_flight = InFlightBatch(self._taking_from, fetched)
            self._batch_loops = BatchLoops()
            # The program never sees the batch of a poll, only a list of its records.
            if requester is not POLL:
                unshare_columns(batch)
                batch._loops = self._batch_loops
            return batch

        # `_closer` has suppressed an error, because another thread has closed the group.
        return None

    # The iterators of `batches` need this guard. `poll` has its own, and saves the cost of a second one.
    _next_batch = lifecycle.resumable(_take_batch)

    @lifecycle.resumable
    def _next_run(
        self, requester: object, ends: Ends, timeout: float | None, limit: int | None = None
    ) -> Iterator[Record[K, V]] | None:
        """Confirm the requester's previous records, and return the next run. Returns None at the end, or a timeout."""
        with self._closer, _Call(self):
            self._begin_request(requester)
            next_records = self._take_next(ends, limit, Deadline(timeout))
            if next_records is None:
                return None

            fetched, batch = next_records
            # The run passes each offset to this function before it delivers the record, which confirms the earlier
            # records.
            store_offset = self._checked_member().tracker(self._taking_from)
            self._in_flight = run = InFlight(self._taking_from, fetched, batch, store_offset, self._check_delivery)
            if self.settings["enable_auto_commit"]:
                # The program may begin a transaction in the middle of the run, and ask for the next record inside it.
                enclosing.on_next_entry[id(self)] = run.check_each_record

            # If `_wake` was called while the records were being taken, it found no run to interrupt.
            if self._stop_requested or self._sends.needs_check:
                run.interrupt()
            return run.records

        # `_closer` has suppressed an error, because another thread has closed the group.
        return None

    def _take_next(
        self, ends: Ends, limit: int | None, deadline: Deadline, timer: BatchTimer | None = None
    ) -> tuple[Fetched, RecordBatch[K, V]] | None:
        """Wait for the next records, and return them both raw and decoded. Their partition is then `_taking_from`.

        Returns None at the end, at the deadline, or after `stop`.
        """
        while True:
            partition = calls.within(deadline, self._next_partition, ends, deadline, timer)
            if partition is None:
                return None

            try:
                next_records = self._take(partition, limit, ends, deadline, timer)
            except (KafkaTimeoutError, OutcomeUnknownError):
                # The commit of a dead letter ran out of time. The next call resolves its outcome.
                if self._backend.is_remote and deadline.passed():
                    return None
                raise
            if next_records is not None:
                return next_records

    def _begin_request(self, requester: object) -> None:
        """Confirm the records last delivered to this requester, and make it the current one."""
        if may_be_enclosed():
            self._check_delivery()
        self._store_position(confirms=self._requester in (requester, ANY_REQUESTER))
        self._requester = requester
        # A pool's handlers work on earlier batches while their member continues. The pool tracks their progress.
        if self._batch_loops is not None and not self._is_worker:
            self._batch_loops.move_to(self._earlier_loops)
        self._batch_loops = None
        self._has_withdrawn_records = False

    def _ends(self, until: Literal["end"] | None, timeout: float | None = None) -> Ends:
        """Return the current end of each subscribed partition, or None to read without an end."""
        self._refuse_forked()
        self._backend.check_open()
        self._closer.check_open()
        if until is None:
            return None

        # `patiently` allows a few seconds even if `timeout` is shorter.
        end_offsets = calls.patiently(timeout, self._checked_member().end_offsets)
        return MovingEnds(self._backend.topics, end_offsets)

    def _next_partition(self, ends: Ends, deadline: Deadline, timer: BatchTimer | None) -> Hashable:
        """Wait for a partition with records, and return its key. Returns None at the end, the deadline, or `stop`."""
        requester = self._requester
        while True:
            member = self._checked_member()
            if self._offsets_in_doubt is not None and not self._wait_for_rewind(deadline):
                return None
            # `check` does nothing unless one of these is set. Testing them here saves a call for each request.
            if self._sends.failed or self._sends.needs_check:
                self._sends.check()

            # `sync` runs the rebalance callbacks. If one of them polls, it changes the requester, and leaves records in
            # flight. Those are confirmed now that the enclosing loop asks for more.
            member.sync()
            if self._in_flight is not None:
                self._store_position(confirms=self._requester in (POLL, ANY_REQUESTER))
            self._requester = requester

            if self._stop_requested:
                self._stop_requested = False
                return None

            lifecycle.before_waiting()
            partition: Hashable = member.ready(ends)
            if partition is not None and timer is not None and self._needs_backlogs(member, timer):
                partition = timer.due_partition(member, ends)
                if partition is None:
                    self._sleep(timer.seconds_to_wait())
                    continue
            if partition is not None:
                return partition

            # At the ends or the deadline, `wait` makes the automatic commit, and returns False.
            if member.wait(ends, deadline):
                continue

            # At the end, the member has flushed the last sends, which may have failed.
            self._sends.check()
            if ends is None or deadline.passed():
                return None
            # Compaction may have replaced unread records with later ones. The iteration then continues to those.
            if not ends.extend_at_end(member.positions, member.owned):
                return None

    def _needs_backlogs(self, member: Member[Any], timer: BatchTimer) -> bool:
        """Return whether the timer has to count the unread records before a ready partition is read."""
        # The timer also lets partitions take turns, and a remote member fills its buffer while it counts.
        return timer.max_wait > 0 or len(member.positions) > 1 or self._backend.is_remote

    def _sleep(self, seconds: float) -> None:
        """Sleep briefly. With asyncio, `_wait` raises to end the blocking call, so that a canceled task is noticed."""
        # An event loop takes over the waiting only for a local store.
        if self._wait is None or self._backend.is_remote:
            clock.sleep(seconds)
        if self._wait is not None:
            # No append and no condition ends this wait, only the time.
            self._wait(NO_LOGS, never, Deadline(seconds))

    def _take(
        self, partition: Hashable, limit: int | None, ends: Ends, deadline: Deadline, timer: BatchTimer | None
    ) -> tuple[Fetched, RecordBatch[K, V]] | None:
        """Take a partition's next records, up to the first that cannot be decoded, and return them raw and decoded.

        Returns None if there are none, or if `on_error` has disposed of the first one.
        """
        member = self._checked_member()
        position = member.positions[partition]
        self._taking_from = partition
        try:
            if timer is None:
                fetched = member.take(partition, limit, ends)
            else:
                fetched = member.take_batch(partition, timer.max_records, ends)
        except CorruptRecordError:
            # The reader has moved past the damage, and must not be returned to it.
            self._taking_from = None
            raise

        # Compaction may have removed the missing offsets in favor of records after the end.
        if ends is not None and (fetched is None or has_gaps(position, fetched.columns.offsets)):
            ends.extend({partition: position}, member.owned)
        if fetched is None:
            self._taking_from = None
            return None

        try:
            return fetched, decode_batch(fetched)
        except DeserializationError as error:
            if error.record is None:
                # The records can be decoded one by one, so the user's serde is inconsistent, and no record is to blame.
                raise
            valid_count = bisect_left(fetched.columns.offsets, error.record.offset)
            if not valid_count:
                # `shorten` keeps the first record, and puts the others back to be taken next.
                invalid_record = member.shorten(partition, fetched, 1)
                calls.within(deadline, self._handle_undecodable, partition, invalid_record, error)
                return None

        # Deliver the valid records first. The next request starts at the invalid one.
        fetched = member.shorten(partition, fetched, valid_count)
        return fetched, decode_batch(fetched)

    def _handle_undecodable(self, partition: Hashable, fetched: Fetched, error: DeserializationError) -> None:
        """Apply `on_error` to the partition's next record, which cannot be decoded."""
        policy = self.settings["on_error"]
        message = str(error)
        self._in_flight = InFlightBatch(partition, fetched)

        if policy == "dead_letter":
            try:
                next_offset = fetched.columns.offsets[0] + 1
                self._send_dead_letter(
                    partition, fetched, undecodable(error), delivery_count=0, next_offset=next_offset
                )
            except RecordTooLargeError as size_error:
                # Apache Kafka refuses a dead letter that its added headers have made too large.
                policy = "raise"
                message = f"{message}; it does not fit the dead letter topic: {size_error}"
            except BaseException as failure:
                self._store_position(confirms=False)
                if isinstance(failure, FencedMemberError):
                    # Another member owns the partition now, and will handle the record.
                    return
                raise

        if policy == "raise":
            self._requester = ANY_REQUESTER
            message += "; reading continues with the next record"
            if not self.settings["dead_letter"]:
                message += f". To avoid this error, pass {CHOICES}"
            raise DeserializationError(message, error.record) from error

        rarely.warning(
            "group %r: %s; %s", self.group_id, message, _LOGGED_ACTIONS[policy], is_essential=policy == "skip"
        )
        self._store_position(confirms=True)

    def _send_dead_letter(
        self, partition: Hashable, fetched: Fetched, reason: str, delivery_count: int, next_offset: int
    ) -> None:
        """Append the first of these records to the dead letter topic, and commit an offset in the same transaction."""
        member = self._checked_member()
        topics = self._backend.topics
        letter_topic = topics.get(self.settings["dead_letter"])
        # The letter copies the serialized key and value, so the encoder gets the serdes for plain bytes.
        encoder = TopicEncoder(letter_topic, resolve_key(None), resolve(None), topics.current)
        source = (fetched.source.topic.name, fetched.partition)
        letter = dead_letter_append(encoder, source, fetched.columns, 0, self.group_id, delivery_count, reason)

        # The offset also passes all earlier records, so whatever was sent for those must be stored first.
        self._sends.flush()

        # A `LetterCommit` is exempt from the limits on a user's records. The priority lets it use a part of a full
        # store's reserve.
        commit = LetterCommit([letter], priority=Priority.COPYING)
        commit.member_offsets = MemberOffsets(member, {partition: next_offset})
        try:
            self._store._handle.writer.commit_transaction(commit, DEFAULT_TIMEOUT)
        except BaseException as error:
            # An interrupt, such as Ctrl-C, reports an unknown outcome as its cause.
            if isinstance(error, OutcomeUnknownError) or isinstance(error.__cause__, OutcomeUnknownError):
                self._begin_rewind(commit.member_offsets.offsets)
            raise
        member.record_commit(commit.member_offsets.offsets)

    def _store_position(self, *, confirms: bool) -> None:
        """Store the position of the in-flight records: after the last one, or with `confirms=False` before it."""
        member = self._member
        in_flight = self._in_flight
        partition = self._taking_from

        if member is not None and in_flight is None and partition in member.positions:
            # Taking records was interrupted before any was delivered. Return the reader to the position.
            member.confirm_up_to(partition, member.positions[partition], is_consumed=False)
        if member is not None and in_flight is not None and in_flight.partition in member.positions:
            if confirms and self._batch_loops is not None:
                self._warn_of_unreached_records()
            position = in_flight.position(confirms=confirms)
            # Unless all records that were taken are consumed, the member reads again from `position`.
            member.confirm_up_to(in_flight.partition, position, is_consumed=position > in_flight.offsets[-1])

        # These are cleared last, so that the next call repeats the work if Ctrl-C interrupts this one.
        self._in_flight = self._taking_from = None

    def _refuse_forked(self) -> None:
        if self._forks != lifecycle.forks:
            raise ForkedError(
                f"this member of group {self.group_id!r} belongs to the parent process: create another one in the child"
            )

    def _checked_member(self) -> Member[Any]:
        member = self._member
        if member is None:
            raise ClosedError(
                f"group {self.group_id!r} is used outside of its block: enter it with `with`, or get its lag "
                f"without joining from store.admin.groups({self.group_id!r})"
            )
        return member

    # Offsets

    def commit(
        self,
        offsets: Mapping[TopicPartition, int] | None = None,
        *,
        metadata: Mapping[TopicPartition, str] | None = None,
    ) -> None:
        """Store this process's earlier sends, then commit offsets and wait for the result (Kafka's `commitSync`).

        Args:
            offsets: The next offset to read, by partition. `None` commits all delivered records, including the
                in-flight one. After `poll` or `batches`, that is the whole batch. Inside a loop over the batch, it is
                only the records before the current one, until the loop is at the last record.
            metadata: Strings to store with `offsets`, by partition.

        Raises:
            FencedMemberError: This member does not own all the partitions, or lost one after its records were
                delivered. Nothing was committed.
            TransactionStateError: An open transaction controls this member's offsets, or the call is inside a loop over
                a batch that is not the last one.
            DeliveryError: An earlier send of this process has failed, and its error was not taken.
            KafkaTimeoutError: Earlier sends were not stored within 30 s, or the broker did not respond in time.
        """
        self._commit(offsets, metadata, self._commit_limits(offsets))

    def _commit_limits(self, offsets: Mapping[TopicPartition, int] | None) -> dict[InFlightBatch, int]:
        """Return the in-flight batch with the offset to commit, if the program is in a loop over it. Takes no lock."""
        if offsets is None and self._earlier_loops and self._earlier_loops.have_records_ahead():
            raise TransactionStateError(
                f"commit() covers all records that group {self.group_id!r} has delivered, but a loop or an iterator "
                "over those of an earlier poll is unfinished: commit after its end, or pass the offsets to commit"
            )

        batch = self._in_flight
        loops = self._batch_loops
        if not loops or not isinstance(batch, InFlightBatch):
            return {}
        return {batch: loops.commit_limit(batch.position(confirms=True))}

    def _commit(
        self,
        offsets: Mapping[TopicPartition, int] | None,
        metadata: Mapping[TopicPartition, str] | None,
        limits: Mapping[InFlightBatch, int],
    ) -> None:
        """Commit, given the `_commit_limits` at the time of the program's call."""
        with _Call(self):
            member = self._checked_member()
            self._refuse_transaction("commit()")
            advice = "pass the group to store.transaction(group), which then commits its offsets"
            enclosing.refuse_write(self._backend, "group.commit()", advice)
            enclosing.refuse_progress_in_iterable(self.group_id)
            self._rewind(DEFAULT_TIMEOUT)
            self._sends.flush()

            if offsets is not None:
                checked_offsets, checked_metadata = check_offsets(offsets, metadata)
                offsets_by_key = {self._key_of(partition): offset for partition, offset in checked_offsets.items()}
                metadata_by_key = {self._key_of(partition): text for partition, text in checked_metadata.items()}
                member.commit(offsets_by_key, metadata_by_key, is_explicit=True)
                return

            in_flight = self._in_flight
            delivered_offsets = self._delivered_offsets(member)
            if isinstance(in_flight, InFlightBatch) and in_flight in limits:
                # A second loop over the batch must not take back what the first one has committed.
                offset = max(limits[in_flight], in_flight.position(confirms=False))
                member.commit(delivered_offsets | {in_flight.partition: offset}, {}, is_explicit=False)
                in_flight.commit_up_to(offset)
            else:
                self._warn_of_commits_within_a_batch()
                self._warn_of_unreached_records()
                member.commit(delivered_offsets, {}, is_explicit=False)
                if in_flight is not None:
                    in_flight.commit()

            # The member sets this flag when it loses a partition with uncommitted records. If it stayed set, the next
            # transaction would fail.
            member.has_forfeited = False

    # The asyncio API needs this guard. `commit` has its own, and saves the cost of a second one.
    _guarded_commit = lifecycle.call(_commit)

    def _warn_of_commits_within_a_batch(self) -> None:
        """Warn a program that seems to commit each record of a batch, although its first commit has covered them all.

        Its loop is one that the group cannot see, as over `sorted(batch)` or `batch.values`. An error would be worse:
        it would stop the program in the middle of a batch that is already committed.
        """
        batch = self._in_flight
        if self._is_worker or not isinstance(batch, InFlightBatch):
            return

        if batch.commit_count == MAX_COMMITS_OF_A_BATCH and len(batch.offsets) > 1:
            warn_caller(
                f"group {self.group_id!r} keeps committing the same {len(batch.offsets)} records. Except in a loop "
                "directly over the result of poll() or batches(), a commit or a transaction covers all of it, so a "
                "crash would lose the records that are not processed yet. Commit once after the last record of each "
                "batch, or iterate with `for record in group`, where a commit covers only the records so far"
            )

    def _warn_of_unreached_records(self) -> None:
        """Warn if the in-flight batch, which is about to be confirmed, has records that its loops never reached."""
        loops = self._batch_loops
        if loops is None or self._in_flight is None or self._is_worker:
            return
        if loops and not self.settings["enable_auto_commit"]:
            # An unfinished loop may still continue, and no commit passes it until then.
            return

        if unreached_count := loops.take_unreached_count():
            self._unreached_warning.issue(unreached_count)

    @cached_property
    def _unreached_warning(self) -> UnreachedWarning:
        return UnreachedWarning(self.group_id)

    def _refuse_transaction(self, call: str) -> None:
        if self._transaction_member is not None:
            raise TransactionStateError(
                f"{call} cannot be called on {self!r} while a transaction holds its offsets: commit or abort the "
                "transaction first"
            )

    def _delivered_offsets(self, member: Member[Any]) -> dict[Any, int]:
        """Return the offsets after the uncommitted records that were delivered, including the in-flight one."""
        offsets = member.uncommitted(member.positions)
        if self._in_flight is not None:
            offsets[self._in_flight.partition] = self._in_flight.position(confirms=True)
        return offsets

    def _uncommitted_offsets(self, member: Member[Any]) -> dict[Any, int]:
        """Like `_delivered_offsets`, but without the in-flight record's offset if that is committed already."""
        offsets = dict(member.positions)
        if self._in_flight is not None:
            offsets[self._in_flight.partition] = self._in_flight.position(confirms=True)
        return member.uncommitted(offsets)

    def committed(self) -> dict[TopicPartition, int | None]:
        """Look up the group's committed offsets.

        Returns:
            The committed offset of each of this member's partitions, or `None` for a partition without one.
        """
        with _Call(self):
            member = self._checked_member()
            return {partition: member.committed(key) for key, partition in self._partitions().items()}

    def position(self) -> dict[TopicPartition, int]:
        """Look up this member's positions.

        Returns:
            The offset of the next record in each assigned partition. An in-flight record still counts as the next one.

        Raises:
            KafkaTimeoutError: The rewind after a failed or aborted transaction is still pending. Try again.
        """
        with _Call(self):
            self._rewind(DEFAULT_TIMEOUT)
            positions = dict(self._checked_member().positions)
            if self._in_flight is not None:
                positions[self._in_flight.partition] = self._in_flight.position(confirms=False)
            return {partition: positions[key] for key, partition in self._partitions().items()}

    @property
    def member_id(self) -> str:
        """This member's id in the group, or an empty string if it has not joined."""
        return self._member.member_id if self._member is not None else ""

    @property
    def assignment(self) -> list[TopicPartition]:
        """The partitions currently assigned to this member, sorted."""
        return sorted(self._partitions().values())

    def seek(self, partition: TopicPartition, offset: int | Literal["earliest", "latest"]) -> None:
        """Move this member's position in a partition. With auto-commit, the new position is also committed.

        Args:
            partition: An assigned partition. Its in-flight record, if any, is not confirmed.
            offset: The next offset to read, "earliest" or "latest".

        Raises:
            OffsetOutOfRangeError: The offset is outside the partition's range.
            FencedMemberError: The partition is not assigned to this member.
            TransactionStateError: An open transaction controls this member's offsets.
            KafkaTimeoutError: The rewind after a failed or aborted transaction is still pending. Try again.
        """
        with _Call(self):
            member = self._checked_member()
            self._refuse_transaction("seek()")
            if self.settings["enable_auto_commit"]:
                enclosing.refuse_write(self._backend, "the commit of group.seek()")
            self._rewind(DEFAULT_TIMEOUT)

            key = self._key_of(partition)
            first, end = member.bounds(key)
            if offset == "latest" and self.settings["isolation_level"] == "read_committed":
                # `end` is the high watermark. This member may read only up to the last stable offset.
                topic, number = member.owned[key]
                _, end = self._backend.topics.stable_bounds(topic, [number])[number]

            target: Any = offset
            if isinstance(offset, str):
                target = {"earliest": first, "latest": end}.get(offset, offset)
            if type(target) is not int or not first <= target <= end:
                topic_name, number = partition
                raise OffsetOutOfRangeError(
                    f"offset {offset!r} is outside of {topic_name!r}, partition {number}, which has offsets "
                    f"{first} to {end}"
                )

            if self.settings["enable_auto_commit"]:
                # The seek commits the new position, which must not pass a send that is not stored.
                self._sends.flush()
            if self._in_flight is not None and self._in_flight.partition == key:
                self._in_flight.interrupt()
                self._store_position(confirms=False)
            member.seek(key, target)
            self._has_withdrawn_records = False

    def pause(self, partitions: Iterable[TopicPartition]) -> None:
        """Suspend delivery from partitions until `resume` is called. They remain assigned to this member.

        Args:
            partitions: The partitions to pause.

        Raises:
            FencedMemberError: A partition is not assigned to this member.
        """
        with _Call(self):
            paused = self._checked_member().paused
            paused.update([self._key_of(partition) for partition in partitions])
            if self._in_flight is not None and self._in_flight.partition in paused:
                self._in_flight.interrupt()

    def resume(self, partitions: Iterable[TopicPartition]) -> None:
        """Resume delivery from paused partitions.

        Args:
            partitions: The partitions to resume. Those that are not paused are ignored.

        Raises:
            FencedMemberError: A partition is not assigned to this member.
        """
        with _Call(self):
            paused = self._checked_member().paused
            paused.difference_update([self._key_of(partition) for partition in partitions])

    def lag(self) -> dict[TopicPartition, int]:
        """Measure the lag from this member's positions. `Admin.groups` measures it from the committed offsets.

        Returns:
            The number of offsets left to read in each assigned partition.
        """
        with _Call(self):
            positions = self.position()
            lags = {}
            for key, partition in self._partitions().items():
                _, end = self._checked_member().bounds(key)
                lags[partition] = max(0, end - positions[partition])
            return lags

    def members(self) -> dict[str, list[TopicPartition]]:
        """List the members of the group.

        Returns:
            The assigned partitions, by member id.
        """
        with _Call(self):
            return self._checked_member().members()

    def _partitions(self) -> dict[Hashable, TopicPartition]:
        """Return this member's partitions by their keys. Any thread may call this."""
        member = self._member
        if member is None:
            return {}

        # Both mappings are copied, and may disagree, because the member's thread may be changing them.
        owned = dict(member.owned)
        partitions = {}
        for key in list(member.positions):
            if key in owned:
                topic, number = owned[key]
                partitions[key] = TopicPartition(topic.name, number)
        return partitions

    def _key_of(self, partition: TopicPartition) -> Hashable:
        """Return the member's key for one of its partitions. Raises `FencedMemberError` for any other partition."""
        name, number = check_partition(partition)
        owned: Mapping[Hashable, tuple[TopicState, int]] = self._checked_member().owned
        for key, (topic, owned_number) in owned.items():
            if topic.name == name and owned_number == number:
                return key
        raise FencedMemberError(
            f"{name!r}, partition {number}, is not assigned to this member: its partitions are {self.assignment}"
        )

    # Transactions

    def _begin_transaction(self) -> None:
        """Let a transaction commit this member's offsets. Until it ends, the member keeps its partitions."""
        if self.settings["enable_auto_commit"]:
            raise ConfigError(
                f"group {self.group_id!r} commits its offsets itself: pass enable_auto_commit=False to "
                "consumer_group(), so that the transaction can commit them"
            )

        with _Call(self):
            member = self._checked_member()
            if self._transaction_member is not None:
                self._is_batch_contested = isinstance(self._in_flight, InFlightBatch)
                raise TransactionStateError(
                    f"group {self.group_id!r} is already in a transaction, which covers all of its delivered records: "
                    "use one transaction for the whole batch, also if several tasks work on it"
                )
            self._is_batch_contested = False
            self._refuse_unfinished_loop()
            self._warn_of_commits_within_a_batch()

            # Apply the group's changes before the partitions are held, but not if that could release the partition of
            # a record that was delivered and is not committed.
            is_rebalancing = self._callback_depth > 0
            must_rewind = self._offsets_in_doubt is not None
            if not is_rebalancing and not must_rewind and not self._uncommitted_offsets(member):
                member.sync()

            self._transaction_member = member
            member.hold(True)

    def _refuse_unfinished_loop(self) -> None:
        """Refuse a transaction inside a loop over a batch. An iterator does not tell which records are processed."""
        if self._batch_loops or self._earlier_loops:
            raise TransactionStateError(
                f"a transaction with group {self.group_id!r} covers the whole batch from poll() or batches(), but a "
                "loop or an iterator over that batch is unfinished. For one transaction per record, use `for record in "
                "group.records():`. For one per batch, put `with store.transaction(group):` around the loop"
            )

    def _check_transaction_input(self) -> None:
        """Refuse a commit whose offsets would not be those of the records that the transaction has processed."""
        if self._batch_loops or self._earlier_loops:
            raise TransactionStateError(
                f"a transaction with group {self.group_id!r} covers the whole batch, but an iterator over that batch "
                "is unfinished: read it to its end, as zip(…, strict=True) does, or keep it in no variable. For one "
                "transaction per record, use `for record in group.records():`"
            )
        if self._is_batch_contested:
            raise TransactionStateError(
                f"several transactions were begun for one batch of group {self.group_id!r}, but the first would "
                "commit all of it: use one transaction for the whole batch, also if several tasks work on it"
            )
        if self._has_withdrawn_records:
            raise TransactionStateError(
                f"group {self.group_id!r} delivers the records of its failed transaction again, so repeating that "
                "transaction would store their output twice: continue the loop over the group, or poll again. To "
                "skip a record, first move past it with group.seek()"
            )

    def _transaction_offsets(self) -> MemberOffsets | None:
        """Return the offsets for the transaction to commit, if any. Raises `FencedMemberError`, `ClosedError`."""
        with _Call(self):
            member = self._checked_member()
            # `has_forfeited` means that a partition was revoked while delivered records were uncommitted.
            if member is not self._transaction_member or member.has_forfeited:
                raise FencedMemberError(
                    f"this member was removed from group {self.group_id!r}, or lost partitions after their records "
                    "were delivered, and other members get those records: iterate again, and begin the transaction "
                    "before you take records"
                )
            self._check_transaction_input()

            if self._offsets_in_doubt is not None:
                return None
            offsets = self._uncommitted_offsets(member)
            if not offsets:
                return None
            self._warn_of_unreached_records()
            self._sends.flush()

            # After a seek backward, the transaction may end exactly at the committed offset. It would then leave no
            # trace from which `_rewind` learns its outcome. So the offset where it started is committed first.
            replay_starts = {}
            for key, seek_offset in list(member.seek_offsets.items()):
                has_advanced = key in offsets and seek_offset != offsets[key]
                if has_advanced and member.committed(key) == offsets[key]:
                    replay_starts[key] = seek_offset
            if replay_starts:
                member.commit(replay_starts, {}, is_explicit=True)
            return MemberOffsets(member, offsets)

    def _end_transaction(self, offsets: Mapping[Any, int], *, is_committed: bool) -> None:
        """Release the member from its transaction, and rewind it unless that was committed.

        With `is_committed`, the transaction has stored `offsets`. Otherwise it may have, and they are empty if it has
        certainly stored nothing.
        """
        member, self._transaction_member = self._transaction_member, None
        if member is None:
            return
        member.hold(False)
        member.has_forfeited = False
        if member is not self._member or not self._backend.is_open:
            return

        if is_committed:
            # The commit has succeeded, so an error here must not make it look like a failure.
            with contextlib.suppress(ClosedError, ConcurrentUseError), _Call(self):
                member.record_commit(offsets)
                if self._in_flight is not None:
                    self._in_flight.commit()
            return

        if self._offsets_in_doubt is None:
            if self._in_flight is not None or member.uncommitted(member.positions):
                self._has_withdrawn_records = True
                # Any unfinished loop began in the failed transaction, and its records will be delivered again.
                self._earlier_loops.clear()
                if self._batch_loops is not None:
                    self._batch_loops.clear()
            self._begin_rewind(offsets)
            if not offsets:
                # No outcome has to be waited for, so try to rewind now. If that fails, the next request tries again.
                with contextlib.suppress(*_UNAVAILABLE_ERRORS), _Call(self):
                    self._rewind(REWIND_TIMEOUTS.initial)

    def _begin_rewind(self, offsets: Mapping[Any, int]) -> None:
        """Drop the in-flight records, and deliver no more until `_rewind`. `offsets` may have been committed."""
        # One statement assigns all three, so that Ctrl-C cannot pair these offsets with an earlier rewind's call.
        self._offsets_in_doubt, self._rewind_attempt, self._resolve_call = offsets, 1, calls.Resumable()
        self._interrupt()
        self._in_flight = self._taking_from = None

    def _rewind(self, timeout: float) -> None:
        """Return to the committed offsets, if `_begin_rewind` has asked for that. Raises `KafkaTimeoutError`."""
        offsets = self._offsets_in_doubt
        if offsets is None:
            return

        member = self._checked_member()
        try:
            if offsets:
                # The committed offsets are reliable only once the last commit is visible, or can no longer be stored.
                wait_for_outcome = partial(self._store._handle.writer.resolve_in_doubt, timeout)
                self._resolve_call.run(wait_for_outcome, is_repeatable=True)

                # `member.rewind` returns to the target of a seek, unless it knows of a later commit in that partition.
                seek_keys = offsets.keys() & member.seek_offsets.keys()
                stored_offsets = {key: offsets[key] for key in seek_keys if member.committed(key) == offsets[key]}
                member.record_commit(stored_offsets)
            member.rewind(timeout)
        except _UNAVAILABLE_ERRORS as error:
            raise KafkaTimeoutError(
                f"group {self.group_id!r} cannot tell where to continue after its last transaction ({error}): try again"
            ) from error
        self._offsets_in_doubt = None

    def _wait_for_rewind(self, deadline: Deadline) -> bool:
        """Try to rewind until that succeeds. Return False at the deadline, or after `stop`."""
        while not self._stop_requested:
            lifecycle.before_waiting()
            try:
                self._rewind(REWIND_TIMEOUTS.delay(self._rewind_attempt))
            except KafkaTimeoutError as error:
                self._rewind_outage.fail(error)
                self._rewind_attempt += 1
            else:
                self._rewind_outage.end()
                return True

            if deadline.passed():
                break
            self._sleep(min(REWIND_BACKOFF_SECONDS, deadline.left()))

        self._stop_requested = False
        return False

    # Workers

    @overload
    def run(
        self,
        handler: Handler[Record[K, V]],
        *,
        transactional: Literal[False] = False,
        ordering: Literal["partition", "key"] = "partition",
        lifespan: None = None,
        **options: Unpack[PoolOptions[Topic[Any, Any]]],
    ) -> None: ...
    @overload
    def run(
        self,
        handler: HandlerWithLifespan[Record[K, V]],
        *,
        transactional: Literal[False] = False,
        ordering: Literal["partition", "key"] = "partition",
        lifespan: Callable[[], object],
        **options: Unpack[PoolOptions[Topic[Any, Any]]],
    ) -> None: ...
    @overload
    def run(
        self,
        handler: TxHandler[Record[K, V]],
        *,
        transactional: Literal[True],
        ordering: Literal["partition"] = "partition",
        lifespan: None = None,
        **options: Unpack[PoolOptions[Topic[Any, Any]]],
    ) -> None: ...
    @overload
    def run(
        self,
        handler: TxHandlerWithLifespan[Record[K, V]],
        *,
        transactional: Literal[True],
        ordering: Literal["partition"] = "partition",
        lifespan: Callable[[], object],
        **options: Unpack[PoolOptions[Topic[Any, Any]]],
    ) -> None: ...
    @accepts_numpy
    def run(
        self,
        handler: Callable[..., object],
        *,
        transactional: bool = False,
        ordering: Literal["partition", "key"] = "partition",
        workers: int = 1,
        concurrency: int = 1,
        lifespan: Callable[[], object] | None = None,
        retries: int | None = None,
        backoff: Backoff | float | None = None,
        job_timeout: float | None = None,
        max_jobs: int | None = None,
        on_error: Literal["raise", "skip", "dead_letter"] | None = None,
        dead_letter: "str | Topic[Any, Any] | None" = None,
        until: Literal["end"] | None = None,
    ) -> None:
        """Process the group's records in worker processes until SIGTERM, Ctrl-C or `stop()`.

        Call this instead of entering the group. Crashed workers are restarted. On a signal, workers finish their
        in-flight records; a second signal terminates them immediately. A worker stays in the group while its handler
        runs, regardless of `max_poll_interval_ms`. Failures are logged, or printed on standard error if the
        application has not configured logging.

        A record fails permanently if all its attempts fail, if it crashes its worker or the whole pool three times, or
        if it cannot be deserialized. If neither `on_error` nor `dead_letter` is passed, the group's settings apply.

        The pool may run in any thread, but handles signals only in the main one. It also stops when the main thread
        ends or the store is closed, and then kills the workers that are still busy after 5 s.

        Args:
            handler: A module-level function, plain or `async def`, that takes a `Record`. Returning confirms it.
            transactional: Process each record exactly once. The handler also gets the keyword argument `tx`: a
                `Transaction`, or an `aio.Transaction` if it is `async def`. The pool commits what it sends through `tx`
                together with the offsets. Consecutive records share a transaction, so a call that has returned may be
                repeated, along with its effects outside `tx`.
            ordering: "partition" runs each partition's records one at a time, in order. "key" does that for each key,
                so one partition can use all of `concurrency`; records without a key then have no order. "key" cannot
                be used with `transactional`.
            workers: The number of processes to spawn.
            concurrency: How many calls each worker runs at a time, 1 to 1000. They are for different partitions, or
                with `ordering="key"` for different keys. Calls of a blocking handler run in threads, which share the
                lifespan's value.
            lifespan: Each worker's startup and shutdown: a module-level generator function that yields once, or a
                function that returns a context manager. It may be asynchronous if the handler is. What it yields,
                unless that is `None`, is the handler's second argument.
            retries: How many times to retry a record after the handler raises. `None` means 4. Only its own
                partition waits.
            backoff: The delays between attempts: a `Backoff`, or seconds for a fixed delay. `None` means `Backoff()`:
                about 1 s, 5 s, 25 s and 125 s. A handler may raise `RetryAfter`, `Defer` or `DoNotRetry` instead.
            job_timeout: Seconds that one call of the handler may take, or `None` for no limit. Exceeding it is a failed
                attempt. An async handler is canceled, and has 5 s to clean up. With any handler, the worker
                is replaced, and is killed when its other calls have finished, at the latest after a minute.
            max_jobs: Replace a worker with a new process after this many calls of the handler, failed ones included,
                which frees memory that the handler leaks. `None` means no limit.
            on_error: What to do with a permanently failed record: "raise" stops the pool, "skip" logs the record, and
                "dead_letter" sends it to the dead letter topic in the same commit as its offset.
            dead_letter: The dead letter topic or its name. Implies `on_error="dead_letter"`.
            until: "end" returns when the group, including any other members, has finished the records that existed at
                the start. Later ones, even those that the handler adds, are left for the next run. For jobs that add
                jobs, use a share group with `kafkalite work --share --burst`, or tasks with `run(burst=True)`.
                `None` keeps running, and first waits for topics that do not exist yet.

        Raises:
            WorkerError: A record failed permanently and `on_error` is "raise", no worker could start, the lifespan
                raised an exception, or the handler returned work that has not run, such as a coroutine or a generator.
            ConfigError: An argument is invalid, or the handler is not importable or has the wrong parameters. Also for
                `enable_auto_commit=False` without `transactional`, and `isolation_level="read_uncommitted"` with it.
            ConcurrentUseError: This member is already in use.
            UnknownTopicError: The dead letter topic does not exist; or another one does not, and `until` is "end".
            SystemExit: With until="end", SIGTERM stopped the pool before the end. Ctrl-C raises `KeyboardInterrupt`.
        """
        from kafkalite.workers import pool  # noqa: PLC0415  (multiprocessing is slow to import)

        pool.run(
            self,
            handler,
            transactional=transactional,
            ordering=ordering,
            workers=workers,
            concurrency=concurrency,
            lifespan=lifespan,
            retries=retries,
            backoff=backoff,
            job_timeout=job_timeout,
            max_jobs=max_jobs,
            on_error=on_error,
            dead_letter=dead_letter,
            until=until,
        )

    @overload
    def run_batches(
        self,
        handler: Handler[RecordBatch[K, V]],
        *,
        transactional: Literal[False] = False,
        lifespan: None = None,
        **options: Unpack[BatchPoolOptions[Topic[Any, Any]]],
    ) -> None: ...
    @overload
    def run_batches(
        self,
        handler: HandlerWithLifespan[RecordBatch[K, V]],
        *,
        transactional: Literal[False] = False,
        lifespan: Callable[[], object],
        **options: Unpack[BatchPoolOptions[Topic[Any, Any]]],
    ) -> None: ...
    @overload
    def run_batches(
        self,
        handler: TxHandler[RecordBatch[K, V]],
        *,
        transactional: Literal[True],
        lifespan: None = None,
        **options: Unpack[BatchPoolOptions[Topic[Any, Any]]],
    ) -> None: ...
    @overload
    def run_batches(
        self,
        handler: TxHandlerWithLifespan[RecordBatch[K, V]],
        *,
        transactional: Literal[True],
        lifespan: Callable[[], object],
        **options: Unpack[BatchPoolOptions[Topic[Any, Any]]],
    ) -> None: ...
    @accepts_numpy
    def run_batches(
        self,
        handler: Callable[..., object],
        *,
        max_records: int | None = None,
        max_wait: float = 0.0,
        transactional: bool = False,
        workers: int = 1,
        concurrency: int = 1,
        lifespan: Callable[[], object] | None = None,
        retries: int | None = None,
        backoff: Backoff | float | None = None,
        job_timeout: float | None = None,
        max_jobs: int | None = None,
        on_error: Literal["raise", "skip", "dead_letter"] | None = None,
        dead_letter: "str | Topic[Any, Any] | None" = None,
        until: Literal["end"] | None = None,
    ) -> None:
        """Process the group's records in batches, in worker processes, until SIGTERM, Ctrl-C or `stop()`.

        This is `run` for a handler that is faster with many records at a time, such as a load into a database. Call it
        instead of entering the group. A batch has consecutive records of one partition, and at most 8 MiB. Offsets are
        committed after each batch.

        If the handler raises, times out or crashes its worker, the batch is halved until the record at fault is alone.
        Only then does it use up attempts, and finally fail permanently. The other records are therefore handled again,
        so a write to another system must be atomic or idempotent.

        Args:
            handler: A module-level function, plain or `async def`, that takes a `RecordBatch`. Returning confirms all
                of its records.
            max_records: The maximum number of records in a batch. `None` means the group's `max_poll_records`, which
                is 500 by default.
            max_wait: Seconds that a smaller batch waits for more records. With 0, it has those that are available.
            transactional: Process each record exactly once. The handler also gets the keyword argument `tx`: a
                `Transaction`, or an `aio.Transaction` if it is `async def`. The pool commits what it sends through `tx`
                together with the batch's offsets.
            workers: The number of processes to spawn.
            concurrency: How many calls each worker runs at a time, 1 to 1000. They are for different partitions. Calls
                of a blocking handler run in threads, which share the lifespan's value.
            lifespan: Each worker's startup and shutdown: a module-level generator function that yields once, or a
                function that returns a context manager. It may be asynchronous if the handler is. What it yields,
                unless that is `None`, is the handler's second argument.
            retries: How many times to retry a batch of one record after the handler raises. `None` means 4. Only its
                own partition waits.
            backoff: The delays between those attempts: a `Backoff`, or seconds for a fixed delay. `None` means
                `Backoff()`: about 1 s, 5 s, 25 s and 125 s. `RetryAfter` and `Defer` delay a batch without halving it.
            job_timeout: Seconds that one call of the handler may take for its whole batch, or `None` for no limit.
            max_jobs: Replace a worker with a new process after this many calls of the handler, failed ones included,
                which frees memory that the handler leaks. `None` means no limit.
            on_error: What to do with a permanently failed record: "raise" stops the pool, "skip" logs the record, and
                "dead_letter" sends it to the dead letter topic in the same commit as its offset.
            dead_letter: The dead letter topic or its name. Implies `on_error="dead_letter"`.
            until: "end" returns when the group, including any other members, has finished the records that existed at
                the start. Later ones, even those that the handler adds, are left for the next run. For jobs that add
                jobs, use a share group with `kafkalite work --share --burst`, or tasks with `run(burst=True)`.
                `None` keeps running, and first waits for topics that do not exist yet.

        Raises:
            WorkerError: A record failed permanently and `on_error` is "raise", no worker could start, the lifespan
                raised an exception, or the handler returned work that has not run, such as a coroutine or a generator.
            ConfigError: An argument is invalid, or the handler is not importable or has the wrong parameters. Also for
                `enable_auto_commit=False` without `transactional`, and `isolation_level="read_uncommitted"` with it.
            ConcurrentUseError: This member is already in use.
            UnknownTopicError: The dead letter topic does not exist; or another one does not, and `until` is "end".
            SystemExit: With until="end", SIGTERM stopped the pool before the end. Ctrl-C raises `KeyboardInterrupt`.
        """
        from kafkalite.workers import pool  # noqa: PLC0415  (multiprocessing is slow to import)

        if max_records is None:
            max_records = self.settings["max_poll_records"]

        pool.run(
            self,
            handler,
            max_records=max_records,
            max_wait=max_wait,
            transactional=transactional,
            workers=workers,
            concurrency=concurrency,
            lifespan=lifespan,
            retries=retries,
            backoff=backoff,
            job_timeout=job_timeout,
            max_jobs=max_jobs,
            on_error=on_error,
            dead_letter=dead_letter,
            until=until,
        )


def _check_callbacks(callbacks: Iterable[object]) -> None:
    for callback in callbacks:
        if callback is not None and not callable(callback):
            raise ConfigError(f"the callback {callback!r} is not valid: pass a function of the group and partitions")


def _check_reading(until: object, max_records: int | None, timeout: float | None) -> None:
    """Raise `ConfigError` for invalid arguments of `records`."""
    if until not in ("end", None):
        raise ConfigError(f"until={until!r} is not valid: pass 'end', or None to read forever")
    if max_records is not None and (type(max_records) is not int or max_records < 0):
        raise ConfigError(f"max_records={max_records!r} is not valid: pass an int, 0 or more, or None")
    check_timeout(timeout)


class _Listener:
    """Passes a member's events to the group. It does not keep the group alive."""

    def __init__(self, group: ConsumerGroup[Any, Any]) -> None:
        self._group = weakref.ref(group)
        self.has_callbacks = any((group._on_assigned, group._on_revoked, group._on_lost))
        self.has_on_revoked = group._on_revoked is not None

    def on_assigned(self, partitions: list[TopicPartition]) -> None:
        group = self._group()
        if group is not None and group._on_assigned is not None:
            self._run_callback(group._on_assigned, group, partitions)

    def on_revoked(self, partitions: list[TopicPartition]) -> None:
        group = self._group()
        if group is not None and group._on_revoked is not None:
            self._run_callback(group._on_revoked, group, partitions)

    def on_lost(self, partitions: list[TopicPartition]) -> None:
        """Drop the in-flight records, and call the user's `on_lost`. As in Kafka, that defaults to `on_revoked`."""
        group = self._group()
        if group is None:
            return

        group._interrupt()
        group._in_flight = None
        if partitions:
            callback = group._on_lost or group._on_revoked
            if callback is not None:
                self._run_callback(callback, group, partitions)

    @staticmethod
    def _run_callback(callback: Callback, group: ConsumerGroup[Any, Any], partitions: list[TopicPartition]) -> None:
        """Run a callback. If it closes the group, abort the rebalance, which would otherwise join again."""
        member = group._member
        group._callback_depth += 1
        try:
            # The deadline of the enclosing poll must not apply to the requests that the user's callback makes.
            with enclosing.suspended():
                calls.unlimited(callback, group, partitions)
        finally:
            group._callback_depth -= 1

        if group._member is not member:
            raise ClosedError(f"group {group.group_id!r} was closed by its rebalance callback")

    def interrupt(self) -> None:
        group = self._group()
        if group is not None:
            group._interrupt()

    def is_stopping(self) -> bool:
        group = self._group()
        return group is None or group._stop_requested


class _Call:
    """Holds a group's lock for one call.

    It refuses a forked child, a closed store, and with `needs_member` a group that was not entered. It also refuses a
    second thread, unless there is a `timeout`: it then stops the first thread, and waits that long for the lock.
    """

    __slots__ = ("_group", "_needs_member", "_timeout")

    def __init__(self, group: ConsumerGroup[Any, Any], needs_member: bool = True, timeout: float = 0) -> None:
        self._group = group
        self._needs_member = needs_member
        self._timeout = timeout

    def __enter__(self) -> None:
        group = self._group
        group._refuse_forked()
        if not group._backend.is_open:
            group._backend.check_open()
        if self._needs_member:
            group._checked_member()

        if not group._lock.acquire(blocking=False) and not self._stop_other_thread():
            raise ConcurrentUseError(
                f"another thread uses this member of group {group.group_id!r}: create one for each thread"
            )

    def _stop_other_thread(self) -> bool:
        """For `close`: stop the thread that uses the group, and return whether the lock was acquired in time."""
        if not self._timeout:
            return False
        self._group.stop()
        return self._group._lock.acquire(timeout=self._timeout)

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._group._lock.release()
