"""The records that a member of a share group has acquired, from their arrival to their written acknowledgement.

    ready  --take-->  in flight  --accept, release, reject-->  pending  --exchange-->  written

A record that is released or returned becomes available to the group again. Only a release counts its delivery.

`progress` decides which records of a poll's list are accepted. Of the others, the one at which the loop was left is
released, and those that it never reached are returned.

The next acquisition writes the pending acknowledgements; without one, the background thread does so within 100 ms. A
member acquires as many records as it processes in about `BATCH_SECONDS`, so slow work is shared evenly and fast work
needs few commits. Ready records that were never delivered return to the group, and that delivery does not count.

Unless the member has a time limit, the background thread renews the locks of its in-flight and pending records. It
names them, so that a lock which the member does not know of, as after Ctrl-C in an exchange, still expires. In a pool,
the supervisor renews the locks instead.

An acknowledgement that finishes a record waits for the earlier sends of this process (`api.writing.unstored_sends`).
The member acquires no records meanwhile.

Sends are numbered in order. `sends.holds_back(number)` tells whether any up to that number is unstored or has failed,
and `sends.check()` raises `DeliveryError` if the program has ignored the error of a failed one.

`_exchange_lock` lets one thread at a time exchange with the backend: an application thread or the background thread.
`_lock` briefly guards the ready, in-flight and pending records, and is acquired second.
"""

import math
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import repeat
from typing import Any, Final, NamedTuple

from kafkalite.api.groups.loops import Loops, PolledRecords
from kafkalite.api.groups.progress import Progress, Reach
from kafkalite.api.writing import write_order
from kafkalite.api.writing.unstored_sends import POLL_SECONDS, SendBarrier, unstored_sends
from kafkalite.backend import calls
from kafkalite.backend.protocols import (
    Acknowledgement,
    AcknowledgeType,
    AcquiredBatch,
    Backend,
    Exchange,
    ShareConfig,
    ShareEnds,
    Source,
)
from kafkalite.errors import (
    ClosedError,
    DeserializationError,
    InvalidRecordStateError,
    KafkaliteError,
    KafkaTimeoutError,
    text_of,
)
from kafkalite.formats.records.dead_letter import undecodable
from kafkalite.model import Record, ShareRecord, TopicPartition
from kafkalite.runtime import mutex
from kafkalite.runtime.log import Outage, rarely
from kafkalite.runtime.noop import never
from kafkalite.system import background, clock, forking, lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import NO_LOGS, Wait

MAX_ACQUIRED: Final = 4096
MAX_ACQUIRED_BYTES: Final = 4 << 20
BATCH_SECONDS: Final = 0.1
PREFETCH_SECONDS: Final = 0.5
"""How long a member keeps records that it has not started. After that, other workers may acquire them."""
PRIORITY_PREFETCH_SECONDS: Final = 0.08
"""`PREFETCH_SECONDS` for any member with priorities. With the next exchange, an urgent record waits at most 100 ms."""
WRITE_SECONDS: Final = 0.1
"""How long acknowledgements may be pending before the background thread writes them."""
RETRY_SECONDS: Final = 1.0
RENEW_SECONDS: Final = 5.0
"""How often a member without a time limit renews its locks. They last at least six times as long."""
SEND_WAIT_SECONDS: Final = 1.0
"""The longest single wait for earlier sends. After it, `stop` and a canceled task are noticed."""
_FINISHING_TYPES: Final = AcknowledgeType.ACCEPT, AcknowledgeType.REJECT

_new_tuple = tuple.__new__
"""Creates a named tuple without calling its `__new__`, which is Python code and too slow for each record."""


class AcquiredRecord(NamedTuple):
    """An acquired record. If it cannot be deserialized, `error` is raised in its place."""

    partition: TopicPartition
    record: ShareRecord[Any, Any]
    error: DeserializationError | None
    until_ms: int
    """When the record's lock expires, unless it is renewed."""
    was_delivered: bool = False
    """Whether an earlier poll left the record in flight. That delivery counts, even if the record is ready again."""


class PolledList(NamedTuple):
    """The list that a poll has returned, and the program's loops over it."""

    records: list[ShareRecord[Any, Any]]
    loops: Loops
    progress: Progress


class Unacknowledged:
    """The in-flight records of one iterator, or of the last `poll`."""

    __slots__ = ("is_poll", "polled", "records")

    def __init__(self, *, is_poll: bool = False) -> None:
        self.records: dict[tuple[str, int, int], AcquiredRecord] = {}
        """The records by topic, partition and offset."""
        self.is_poll = is_poll
        self.polled: PolledList | None = None


class Acquisitions:
    """The records of one member. Any thread may call `stop`, `acknowledge` and `commit`."""

    def __init__(self, backend: Backend, config: ShareConfig, *, is_worker: bool) -> None:
        """`is_worker` means that a pool's supervisor renews the locks."""
        self.member = backend.share_member(config._replace(is_worker=is_worker, isolates_retries=is_worker))
        self.sends = SendBarrier(f"share group {config.group_id!r}")
        self._last_send = 0
        """The number of the last send that the pending acknowledgements wait for."""
        self.forks = forking.forks
        self.archived_count = 0
        self.stop_requested = False
        self.in_flight = Unacknowledged()
        self.sleep: Wait | None = None
        """Replaces the backend's own way to sleep; asyncio sets one that raises."""
        self.names: dict[tuple[str, int, int], str] = {}
        """A pool's names for the jobs whose acknowledgements are pending, by topic, partition and offset."""

        self._backend = backend
        self._group_id = config.group_id
        self.topic_names = [source.topic.name for source in config.sources]
        self._request_after_sends: Deadline | None = None
        """The deadline of the last request for records that has stored the sends to these topics."""
        self._outage = Outage(f"acknowledging records of share group {config.group_id!r}")
        self._is_worker = is_worker
        self._is_closed = False

        self._prefetch_seconds = PRIORITY_PREFETCH_SECONDS if config.has_priority else PREFETCH_SECONDS
        """How long records may stay ready before they are returned to the group."""
        self._prefetch_end_ms = math.inf
        """When to return the ready records, by `_now_ms`."""
        self._sizer = AcquisitionSizer()
        self._record_bytes: dict[TopicPartition, int] = {}
        """The approximate size of a record in the last batch from each partition."""

        self._exchange_lock = mutex.RLock()
        self._lock = mutex.RLock()
        lifecycle.register_lock(self._exchange_lock)
        lifecycle.register_lock(self._lock)
        self._ready: deque[AcquiredRecord] = deque()
        self._pending: dict[TopicPartition, list[Acknowledgement]] = {}
        self._refusals: list[str] = []
        """Descriptions of the acknowledgements that were refused since the last `commit`."""
        self._is_write_scheduled = False
        self._is_renewal_scheduled = False
        self._remote_call = calls.Resumable()

    @property
    def is_usable(self) -> bool:
        """Whether this is the process that created the member, and the store is still open."""
        return self.forks == forking.forks and self._backend.is_open

    @property
    def _are_locks_renewed(self) -> bool:
        """Whether in-flight records stay locked after their `until_ms`."""
        return self._is_worker or not self.member.has_time_limit

    def _now_ms(self) -> int:
        """Read the clock by which the records' locks expire."""
        if self._backend.is_remote:
            # A server keeps running while this machine is suspended, so that time counts.
            return clock.boot_ms()
        return clock.awake_ms()

    def reconfigure(self, config: ShareConfig) -> None:
        """Use another dead letter topic. The member must not have joined yet."""
        config = config._replace(is_worker=self._is_worker, isolates_retries=self._is_worker)
        self.member = self._backend.share_member(config)

    def join(self) -> None:
        """Join the group."""
        self.member.join()
        self.sends.open(backend=None if self._is_worker else self._backend)

    def store_sends_to_topics(self, timeout: float | None = None) -> None:
        """Try briefly to store the sends to the member's topics. It ignores a failure, so as to drain a full store."""
        write_order.sends_to(self._backend, self.topic_names).try_store(timeout)

    def leave(self) -> None:
        """Write the acknowledgements, release the in-flight records, return the ready ones, and leave the group."""
        self._is_closed = True
        self.sends.begin_exit(is_clean=False)
        self.member.wake()
        with self._lock:
            self._return_unreached()
            for acquired in self.in_flight.records.values():
                self._add_pending(acquired, AcknowledgeType.RELEASE)
            self.in_flight.records.clear()
            self._queue_returns()

        try:
            if self.sends.holds_back(self._last_send):
                self.sends.flush_before_leaving()
        finally:
            self.sends.close()
            if self.sends.holds_back(self._last_send):
                self._return_finished()
            self._exchange(is_last=True)

    def _return_finished(self) -> None:
        """Have the finished records delivered again, because their sends were not stored. That counts no delivery."""
        with self._lock:
            for acknowledgements in self._pending.values():
                for index, acknowledgement in enumerate(acknowledgements):
                    if acknowledgement.type in _FINISHING_TYPES:
                        acknowledgements[index] = acknowledgement._replace(type=AcknowledgeType.RETURN, message=None)
            self._last_send = 0

    def stop(self) -> None:
        """Stop the running loop. This takes no lock, so a signal handler may call it."""
        self.stop_requested = True
        self.member.wake()

    # Delivering

    def switch_to(self, in_flight: Unacknowledged) -> None:
        """Start an iterator or a poll, which first gets the records that a poll has left in flight.

        The record at which an iterator was left may have failed, so it is released, and the delivery limit applies.
        A record that could not be deserialized is rejected, so that the new loop does not raise it again.
        """
        with self._lock:
            self._return_unreached()
            for acquired in reversed(self.in_flight.records.values()):
                if acquired.error is not None:
                    self._add_pending(acquired, AcknowledgeType.REJECT)
                elif self.in_flight.is_poll:
                    self._ready.appendleft(acquired._replace(was_delivered=True))
                else:
                    self._add_pending(acquired, AcknowledgeType.RELEASE)
            self.in_flight.records.clear()
            self.in_flight = in_flight

        if self._pending:
            self._schedule_write()

    def track(self, records: list[ShareRecord[Any, Any]]) -> PolledRecords[ShareRecord[Any, Any]]:
        """Return a poll's in-flight records as a list whose loops decide which of them are accepted."""
        loops = Loops()
        self.in_flight.polled = PolledList(records, loops, Progress(len(records)))
        return PolledRecords.of(records, loops)

    def confirm(self, *, is_poll: bool) -> None:
        """Finish the in-flight records, because the program asks for more.

        A poll does not confirm the records of an iterator, nor an iterator those of a poll.
        """
        in_flight = self.in_flight
        if in_flight.is_poll is not is_poll:
            return

        polled = in_flight.polled
        if polled is not None:
            rest = polled.progress.rest_at_request(polled.loops.furthest())
            if rest.current is None and rest.ahead:
                # The loop was never advanced. Unless some delivery counts, that could repeat forever.
                rest = Reach(rest.ahead[0], rest.ahead[1:])
            self._confirm_list(polled, rest)
        elif in_flight.records:
            self._accept_in_flight()

    def confirm_at_exit(self) -> None:
        """Accept the records that a loop over a poll's list has passed, because the block has ended normally."""
        polled = self.in_flight.polled
        if polled is None or self._is_closed:
            return
        furthest = polled.loops.furthest()
        # Without a loop, any record may have been used. So `leave` releases them all, which counts their deliveries.
        if furthest is not None:
            self._confirm_list(polled, polled.progress.rest_at_exit(furthest))

    def _confirm_at_commit(self) -> None:
        """Confirm a poll's list, unless the program is still looping over it, or is acknowledging it by itself."""
        with self._lock:
            polled = self.in_flight.polled
            if polled is None or polled.loops.running():
                return
            # Such a program may have handed the other records to threads, which commit as each of them finishes.
            has_own_acknowledgements = len(self.in_flight.records) < len(polled.records)
            if not has_own_acknowledgements:
                self.confirm(is_poll=True)

    def _confirm_list(self, polled: PolledList, rest: Reach) -> None:
        """Accept the in-flight records of a poll's list, except for `rest`."""
        with self._lock:
            if rest.current is not None:
                self._give_back([polled.records[rest.current]], AcknowledgeType.RELEASE)
            self._give_back([polled.records[index] for index in rest.ahead], AcknowledgeType.RETURN)
            self.in_flight.polled = None
            polled.loops.clear()
            self._accept_in_flight()

    def _return_unreached(self) -> None:
        """End a poll's list unconfirmed, and return the records that no loop has reached. The caller holds `_lock`."""
        polled = self.in_flight.polled
        if polled is None:
            return

        furthest = polled.loops.furthest()
        if furthest is not None:
            self._give_back([polled.records[index] for index in furthest.ahead], AcknowledgeType.RETURN)
        self.in_flight.polled = None
        polled.loops.clear()

    def _give_back(self, records: Iterable[Record[Any, Any]], kind: AcknowledgeType) -> None:
        """Release or return those of these records that are still in flight. The caller holds `_lock`."""
        for record in records:
            acquired = self.in_flight.records.pop((record.topic, record.partition, record.offset), None)
            if acquired is not None:
                self._add_pending(acquired, AcknowledgeType.RELEASE if acquired.was_delivered else kind)

    def _accept_in_flight(self) -> None:
        """Accept the in-flight records, and reject those that could not be deserialized.

        Raises `InvalidRecordStateError` afterward if the broker's time limit has passed. The user has not chosen that
        limit, and would not know that the work is repeated.
        """
        late_record = None
        with self._lock:
            records = self.in_flight.records
            if self.member.has_imposed_limit:
                now_ms = self._now_ms()
                late_record = next((entry.record for entry in records.values() if entry.until_ms <= now_ms), None)

            for acquired in records.values():
                kind = AcknowledgeType.ACCEPT if acquired.error is None else AcknowledgeType.REJECT
                self._add_pending(acquired, kind)
            records.clear()

        self._schedule_write()
        if late_record is not None:
            raise self._expiry_error(late_record)

    def take(self) -> AcquiredRecord | None:
        """Put the next ready record in flight, and return it, if there is one. Skips those whose locks have expired."""
        if self.sends.failed:
            self.sends.check()

        now_ms = self._now_ms()
        with self._lock:
            if now_ms >= self._prefetch_end_ms:
                self._end_prefetch()

            while self._ready:
                acquired = self._ready.popleft()
                if acquired.until_ms > now_ms or (acquired.was_delivered and self._are_locks_renewed):
                    record = acquired.record
                    self.in_flight.records[record.topic, record.partition, record.offset] = acquired
                    return acquired
                if self._is_worker:
                    # The supervisor has probably renewed the lock, so the record would not become available by itself.
                    self._add_pending(acquired, AcknowledgeType.RETURN)
        return None

    def wait_for_write(self) -> None:
        """Wait for the background thread's exchange, if one is running.

        A worker calls this before a job. A job that holds the GIL would stall that thread under the store's lock.
        """
        with self._exchange_lock:
            pass

    def put_back(self, acquired: AcquiredRecord) -> None:
        """Make an in-flight record the next ready one."""
        record = acquired.record
        with self._lock:
            del self.in_flight.records[record.topic, record.partition, record.offset]
            self._ready.appendleft(acquired)

    def withdraw(self) -> None:
        """Return all records to the group, even those in flight: the task that they were taken for was canceled."""
        with self._lock:
            self._ready.extendleft(reversed(self.in_flight.records.values()))
            self.in_flight.records.clear()
        self.return_ready()

    def return_ready(self) -> None:
        """Return the ready records to the group, and write the acknowledgements."""
        with self._lock:
            self._queue_returns()
        if self._exchange() is None:
            self._schedule_write()

    def _queue_returns(self) -> None:
        """Queue the acknowledgements that return the ready records to the group. The caller holds `_lock`."""
        for acquired in self._ready:
            kind = AcknowledgeType.RELEASE if acquired.was_delivered else AcknowledgeType.RETURN
            self._add_pending(acquired, kind)
        self._ready.clear()

    # Acknowledging

    def acknowledge(
        self, record: Record[Any, Any], kind: AcknowledgeType, delay: float = 0.0, message: str | None = None
    ) -> None:
        """Acknowledge an in-flight record whose lock has not expired. `message` goes into its dead letter."""
        if delay:
            # This raises `UnsupportedError` if the backend cannot delay a record.
            self.member.check_delay()

        with self._lock:
            acquired = self.in_flight.records.pop((record.topic, record.partition, record.offset), None)
            if acquired is None:
                raise InvalidRecordStateError(
                    f"{_describe(record)} is not in flight: it is already finished, or will be delivered again; "
                    "acknowledge each record once, before you ask for more"
                )
            if acquired.until_ms <= self._now_ms() and not self._are_locks_renewed:
                raise self._expiry_error(record)
            delay_ms = math.ceil(delay * 1000)
            self._add_pending(acquired, kind, delay_ms, message)
        self._schedule_write()

    def _expiry_error(self, record: Record[Any, Any]) -> InvalidRecordStateError:
        """Return the error for a record that was finished after the member's time limit."""
        if self.member.has_imposed_limit:
            remedy = (
                "kafkalite cannot renew locks on Apache Kafka, so increase the group's share.record.lock.duration.ms, "
                "produce slow jobs in smaller batches, or keep the queue in a kafkalite store or server"
            )
        else:
            remedy = "allow more time with acquire_timeout_ms=, or omit that limit"
        return InvalidRecordStateError(
            f"{_describe(record)} was in flight until its lock expired, and will be delivered again: {remedy}"
        )

    def commit(self) -> None:
        """Write the acknowledgements now. Raises `InvalidRecordStateError` for those refused since the last call."""
        self.sends.check()
        self._confirm_at_commit()
        while self._exchange() is None:
            self.sends.flush()

        with self._lock:
            refusals, self._refusals = self._refusals, []
        if refusals:
            raise InvalidRecordStateError(
                f"the share group {self._group_id!r} did not confirm some acknowledgements ({'; '.join(refusals)}), so "
                "expect these records again; a lock ends at acquire_timeout_ms, or if its process is frozen"
            )

    def _add_pending(
        self, acquired: AcquiredRecord, kind: AcknowledgeType, delay_ms: int = 0, message: str | None = None
    ) -> None:
        """Queue an acknowledgement, merged with the previous one if possible. The caller holds `_lock`."""
        if acquired.error is not None and kind is AcknowledgeType.REJECT:
            message = undecodable(acquired.error)
        if kind in _FINISHING_TYPES:
            self._last_send = unstored_sends.last_number

        offset = acquired.record.offset
        pending = self._pending.setdefault(acquired.partition, [])
        # This runs for each record, so one slice compares the fields `last`, `type`, `delay_ms` and `message`.
        if pending and message is None and pending[-1][1:] == (offset - 1, kind, delay_ms, None):
            pending[-1] = _new_tuple(Acknowledgement, (pending[-1].first, offset, kind, delay_ms, None))
        else:
            pending.append(Acknowledgement(offset, offset, kind, delay_ms, message))

    def _schedule_write(self) -> None:
        """Have the background thread write the acknowledgements, unless an exchange does so first."""
        if not self._is_write_scheduled:
            self._is_write_scheduled = True
            background.after(WRITE_SECONDS, _weak_task(self._write_pending))

    def _write_pending(self, *, is_scheduled: bool = True) -> None:
        """Write the pending acknowledgements in the background thread, and try again later if that fails.

        Without `is_scheduled`, this is not the task of `_schedule_write`. That task may still be to come, and its flag
        stays set, because a second one would double the commits.
        """
        if is_scheduled:
            self._is_write_scheduled = False
        if self._is_closed or not self.is_usable or not self._pending:
            return

        try:
            # The background thread has other tasks, so it must not wait for sends.
            if self._exchange(send_timeout=0) is None:
                self._schedule_write()
        except ClosedError:
            return
        except Exception as error:  # noqa: BLE001
            # The acknowledgements stay pending. If the error persists, `commit` and `close` raise it.
            self._outage.fail(error)
            self._is_write_scheduled = True
            background.after(RETRY_SECONDS, _weak_task(self._write_pending))

    # Renewing

    def _schedule_renewal(self) -> None:
        if not self._is_renewal_scheduled and not self.member.has_time_limit:
            background.after(RENEW_SECONDS, _weak_task(self._keep_locks))
            self._is_renewal_scheduled = True

    def _keep_locks(self) -> None:
        """Renew the locks in the background thread, and schedule the next renewal, while the member has records."""
        with self._lock:
            self._is_renewal_scheduled = False
            has_records = bool(self._ready or self.in_flight.records or self._pending)
            if self._is_closed or not self.is_usable or not has_records:
                return
            self._schedule_renewal()

        try:
            self._renew()
        except ClosedError:
            return
        except KafkaliteError as error:
            rarely.warning("share group %r could not renew the locks of its records: %s", self._group_id, error)

    def _renew(self) -> None:
        """Renew the locks of the records that were delivered. Unlike other exchanges, this waits for no sends."""
        with self._exchange_lock:
            with self._lock:
                left_in_flight = [acquired for acquired in self._ready if acquired.was_delivered]
                renewals = _renewals([*self.in_flight.records.values(), *left_in_flight], self._pending)
            if not renewals or self._is_closed:
                return

            # A refused renewal is not reported, because the record's acknowledgement will be.
            exchange = Exchange(renewals)
            self.member.exchange(exchange)
            self.archived_count += exchange.archived_count
            if exchange.has_lost_locks:
                with self._lock:
                    self._ready.clear()

    # Acquiring

    def next_count(self) -> int:
        """Return how many records to acquire next, based on the member's pace and the size of the records."""
        record_bytes = max(self._record_bytes.values(), default=0)
        max_count = MAX_ACQUIRED_BYTES // max(1, record_bytes)
        return max(1, min(self._sizer.next(), max_count))

    def fetch(self, max_records: int, ends: ShareEnds, deadline: Deadline) -> bool:
        """Acquire records, or wait until there may be some. Return False if there is nothing more to wait for."""
        if not self._flush_sends(deadline):
            return not deadline.passed()

        may_have_records = self.exchange_within(partial(self._acquire, max_records, ends), deadline)
        if may_have_records is None:
            # The server did not respond before the deadline.
            return False
        if may_have_records:
            return True

        # Sends that are stuck get one attempt in each request.
        if deadline is not self._request_after_sends and write_order.has_sends(self._backend, self.topic_names):
            self._request_after_sends = deadline
            self.store_sends_to_topics(deadline.timeout())
            return True
        return self.member.wait(
            ends, deadline, is_stopping=lambda: self.stop_requested or self._is_closed, sleep=self.sleep
        )

    def _flush_sends(self, deadline: Deadline) -> bool:
        """Wait briefly for the sends that hold back the acknowledgements. Return whether they are stored."""
        if not self.sends.holds_back(self._last_send):
            return True
        if self.sends.try_flush(min(SEND_WAIT_SECONDS, deadline.left()), self._last_send):
            return True

        self.sends.check()
        self.sends.check_space()
        # If a signal handler has called `close()`, this unwinds the current request, so that the close can run.
        lifecycle.before_waiting()
        # Another thread may be about to take the error of its send.
        clock.sleep(POLL_SECONDS)
        if self.sleep is not None and not deadline.passed():
            # With asyncio this returns control to the event loop, which notices a canceled task.
            self.sleep(NO_LOGS, never, Deadline(0))
        return False

    def exchange_within(self, exchange: Callable[[], bool | None], deadline: Deadline) -> bool | None:
        """Call a function that exchanges with the backend, and return its result.

        Returns None if a server has not responded by the deadline, and False after an earlier timeout. A late request
        continues in a thread, and the next call gets its result, because abandoning it would lose all locks.
        """
        if not self._backend.is_remote or self._is_worker:
            return exchange()

        with suppress(KafkaTimeoutError):
            return bool(calls.within(deadline, self._remote_call.run, exchange))
        if deadline.passed():
            return None
        return False

    def _acquire(self, max_records: int, ends: ShareEnds) -> bool:
        """Write the acknowledgements, and acquire records. Return False if the caller has to wait for records."""
        exchange = self._exchange(max_records, ends)
        if exchange is None:
            # Another thread has just acknowledged a record whose sends are not stored, so the caller must try again.
            return True

        if self._backend.is_remote:
            # Refresh the topics' settings now: `release` needs the current retention, and must not block.
            topics = {batch.fetched.source.topic for batch in exchange.acquired}
            for topic in topics:
                with suppress(KafkaliteError):
                    self._backend.topics.recent(topic)
        return bool(exchange.acquired)

    def _exchange(
        self,
        max_records: int = 0,
        ends: ShareEnds = None,
        *,
        is_last: bool = False,
        send_timeout: float = SEND_WAIT_SECONDS,
    ) -> Exchange | None:
        """Write the acknowledgements, and acquire records. Returns None if earlier sends still prevent that.

        `ends` has the offsets before which records are acquired, or is None for no limit. With `is_last`, the member
        leaves the group afterward. `send_timeout` is how many seconds to wait for the earlier sends.
        """
        self.sends.try_flush(send_timeout, self._last_send)
        with self._exchange_lock:
            if self._is_closed and not is_last:
                raise ClosedError(f"the share group {self._group_id!r} was closed during this call")

            with self._lock:
                if self.sends.holds_back(self._last_send):
                    return None
                # One statement moves the acknowledgements, so that an interrupt finds them in exactly one place.
                exchange, self._pending = Exchange(self._pending, max_records, ends, is_last), {}
            try:
                # The member writes the outcome into `exchange` as it proceeds, so that is valid after an error too.
                self.member.exchange(exchange)
            finally:
                self._apply_outcome(exchange)

        # If earlier writes have failed, this logs that they work again.
        self._outage.end()
        return exchange

    def _apply_outcome(self, exchange: Exchange) -> None:
        """Apply the outcome of an exchange, which may have failed partway."""
        self.archived_count += exchange.archived_count
        with self._lock:
            if not exchange.is_acknowledged:
                # Queue the unwritten acknowledgements again, before those that other threads have added since.
                for partition, acknowledgements in exchange.acknowledgements.items():
                    self._pending[partition] = [*acknowledgements, *self._pending.get(partition, ())]
                    self._schedule_renewal()
            if exchange.has_lost_locks:
                self._ready.clear()

        reason = "the connection was lost" if exchange.has_lost_locks else "the lock was no longer held"
        for partition, acknowledgement in exchange.refused:
            # Neither of these has a result to lose: a returned record is to be delivered again anyway, and a skipped
            # offset has no record.
            if acknowledgement.type not in (AcknowledgeType.RETURN, AcknowledgeType.SKIP):
                self._report_refusal(partition, acknowledgement, reason)

        if exchange.acquired:
            self._add_ready(exchange.acquired)

    def _report_refusal(self, partition: TopicPartition, acknowledgement: Acknowledgement, reason: str) -> None:
        """Log a refused acknowledgement, and keep its description for the error of the next `commit`."""
        topic, number = partition
        first = acknowledgement.first
        last = acknowledgement.last
        job_names = (self.names.get((topic, number, offset)) for offset in range(first, last + 1))
        subject = text_of(", ".join(name for name in job_names if name))
        if not subject:
            subject = f"offsets {first} to {last} of topic {topic!r}, partition {number}"

        description = f"{acknowledgement.type} {subject}: {reason}"
        rarely.warning("share group %r could not %s", self._group_id, description)
        with self._lock:
            self._refusals.append(description)

    def _add_ready(self, batches: Sequence[AcquiredBatch]) -> None:
        """Deserialize the records that were just acquired, and make them ready."""
        records: list[AcquiredRecord] = []
        for batch in batches:
            partition = TopicPartition(batch.fetched.source.topic.name, batch.fetched.partition)
            self._record_bytes[partition] = batch.record_bytes
            records += _deserialize(partition, batch)

        # A single record needs no time limit, because one record of each acquisition is always delivered.
        may_return_some = len(records) > 1
        with self._lock:
            self._sizer.begin(len(records))
            self._ready.extend(records)
            self._schedule_renewal()
            if may_return_some:
                self._prefetch_end_ms = self._now_ms() + 1000 * self._prefetch_seconds
            else:
                self._prefetch_end_ms = math.inf

        if may_return_some:
            background.after(self._prefetch_seconds, _weak_task(self._check_prefetch, self._prefetch_end_ms))

    def _check_prefetch(self, end_ms: float) -> None:
        """Give up the ready records at their time limit, in the background thread: the member may be in a long job."""
        with self._lock:
            if end_ms != self._prefetch_end_ms:
                # The ready records belong to a later acquisition.
                return
            has_returned_records = self._end_prefetch()

        if has_returned_records:
            self._write_pending(is_scheduled=False)

    def _end_prefetch(self) -> bool:
        """Give the ready records back to the group, so that a slow job delays neither them nor more urgent ones.

        Returns whether it did: at least one record of each acquisition is delivered first. The caller holds `_lock`.
        """
        if not self._ready or self._ready[0].was_delivered:
            return False
        if not self._sizer.give_up(len(self._ready)):
            return False
        self._queue_returns()
        return True


class AcquisitionSizer:
    """How many records to acquire at a time: as many as the member processes in `BATCH_SECONDS`, found by doubling."""

    __slots__ = ("_acquired_count", "_start_time", "_target_count")

    def __init__(self) -> None:
        self._target_count = 1
        self._acquired_count = 0
        """The size of the acquisition that is being timed, or 0 if there is none."""
        self._start_time = 0.0

    def begin(self, count: int) -> None:
        """Start timing the records that were just acquired."""
        self._acquired_count = count
        self._start_time = clock.monotonic()

    def give_up(self, unused_count: int) -> bool:
        """Acquire only as many records next time as were used now. Return False, and change nothing, if none was."""
        if unused_count >= self._acquired_count:
            return False
        self._target_count = self._acquired_count - unused_count
        self._acquired_count = 0
        return True

    def next(self) -> int:
        """Return how many records to acquire next, now that the previous ones are processed."""
        if self._acquired_count:
            # The target stays as it is while the time is within a factor of two of `BATCH_SECONDS`.
            seconds = clock.monotonic() - self._start_time
            if seconds > 2 * BATCH_SECONDS:
                self._target_count = max(1, int(self._acquired_count * BATCH_SECONDS / seconds))
            elif seconds < BATCH_SECONDS / 2 and self._acquired_count >= self._target_count:
                self._target_count = min(MAX_ACQUIRED, self._target_count * 2)
            self._acquired_count = 0
        return self._target_count


def _describe(record: Record[Any, Any]) -> str:
    return f"offset {record.offset} of topic {record.topic!r}, partition {record.partition},"


def _renewals(
    records: Iterable[AcquiredRecord], pending: Mapping[TopicPartition, Sequence[Acknowledgement]]
) -> dict[TopicPartition, list[Acknowledgement]]:
    """Return the acknowledgements that renew the locks of these records, one for each run of offsets."""
    renewals = {
        partition: [Acknowledgement(entry.first, entry.last, AcknowledgeType.RENEW) for entry in acknowledgements]
        for partition, acknowledgements in pending.items()
    }
    for acquired in records:
        offset = acquired.record.offset
        runs = renewals.setdefault(acquired.partition, [])
        if runs and runs[-1].last == offset - 1:
            runs[-1] = runs[-1]._replace(last=offset)
        else:
            runs.append(Acknowledgement(offset, offset, AcknowledgeType.RENEW))
    return renewals


def _weak_task(method: Callable[..., None], *arguments: object) -> Callable[[], None]:
    """Return a background task that does not keep the method's object alive."""
    reference = weakref.WeakMethod(method)

    def task() -> None:
        live_method = reference()
        if live_method is not None:
            live_method(*arguments)

    return task


def _deserialize(partition: TopicPartition, batch: AcquiredBatch) -> list[AcquiredRecord]:
    """Deserialize a batch by columns. If that fails, deserialize each record, so that only invalid ones get errors."""
    source = batch.fetched.source
    columns = batch.fetched.columns
    keys: Sequence[Any] = columns.keys
    values: Sequence[Any] = columns.values
    try:
        if not source.key.is_identity:
            keys = source.key.deserialize_many(columns.keys)
        if not source.value.is_identity:
            values = source.value.deserialize_many(columns.values)
    except DeserializationError:
        raw_records = _share_records(partition, batch, columns.keys, columns.values)
        return [
            _deserialize_one(source, AcquiredRecord(partition, record, None, batch.until_ms)) for record in raw_records
        ]

    records = _share_records(partition, batch, keys, values)
    # Each row has the fields of an `AcquiredRecord`.
    rows = zip(repeat(partition), records, repeat(None), repeat(batch.until_ms), repeat(False))
    return [_new_tuple(AcquiredRecord, row) for row in rows]


def _deserialize_one(source: Source, acquired: AcquiredRecord) -> AcquiredRecord:
    """Deserialize one record of a batch that cannot be deserialized as a whole. If it is invalid, set its `error`."""
    record = acquired.record
    try:
        key = source.key.deserialize(record.key)
        value = source.value.deserialize(record.value)
    except DeserializationError as error:
        location = f"topic {record.topic!r}, partition {record.partition}, offset {record.offset}"
        record_error = DeserializationError(
            f"{location}: {error}; the record is rejected when you ask for more records", record
        )
        record_error.__cause__ = error
        return acquired._replace(error=record_error)

    row = (record.topic, record.partition, record.offset, record.timestamp_ms, key, value, record.headers)
    return acquired._replace(record=_share_record(row, record.delivery_count))


def _share_records(
    partition: TopicPartition, batch: AcquiredBatch, keys: Sequence[Any], values: Sequence[Any]
) -> Iterator[ShareRecord[Any, Any]]:
    """Return the records of a batch, with these keys and values."""
    columns = batch.fetched.columns
    rows = zip(
        repeat(partition.topic),
        repeat(partition.partition),
        columns.offsets,
        columns.timestamps_ms,
        keys,
        values,
        columns.headers,
    )
    return map(_share_record, rows, repeat(batch.delivery_count))


def _share_record(row: tuple[Any, ...], delivery_count: int) -> ShareRecord[Any, Any]:
    """Create a record from the fields of a `Record`. The delivery count is an attribute, not part of the tuple."""
    record: ShareRecord[Any, Any] = _new_tuple(ShareRecord, row)
    record.delivery_count = delivery_count
    return record
