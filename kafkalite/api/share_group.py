"""ShareGroup: a job queue over topics (KIP-932). `acquisitions` tracks the member's records.

Members acquire records from the same partitions. An acquired record is locked for one member, which accepts it,
releases it for another delivery, or rejects it. The record also becomes available again when the member's process exits
or is frozen, or after `acquire_timeout_ms` if that is set. Records are not processed in order, even within a partition.

An iteration with `until="end"` reads in laps. The first lap goes to the end offsets at its start. If compaction has
meanwhile replaced unread records with later ones, another lap goes to those (`catch_up`).

A signal handler's `close()` ends the wait of a `@lifecycle.resumable` method, which then runs again from its start.
"""

import threading
from collections.abc import Callable, Iterable, Iterator
from datetime import timedelta
from functools import partial
from typing import Any, Final, Literal, Self

from kafkalite.api import enclosing, rules
from kafkalite.api.enclosing import may_be_enclosed
from kafkalite.api.groups.acquisitions import Acquisitions, Unacknowledged
from kafkalite.api.groups.closer import Closer
from kafkalite.api.groups.failed_jobs import default_topic_of_loop
from kafkalite.api.groups.loops import PolledRecords
from kafkalite.api.groups.subscription import check_dead_letter
from kafkalite.api.handle import Owner
from kafkalite.api.retries import EXPIRES, MIN_DEFERRAL, expires_within
from kafkalite.api.topic import Topic
from kafkalite.backend import calls
from kafkalite.backend.catch_up import GroupLaps
from kafkalite.backend.protocols import (
    MAX_ACQUIRE_TIMEOUT_MS,
    MAX_DELIVERY_COUNT,
    AcknowledgeType,
    Backend,
    ShareConfig,
    ShareMember,
)
from kafkalite.config import MAX_DELAY_MS
from kafkalite.errors import ClosedError, ConcurrentUseError, ConfigError, ForkedError, noted_on
from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.model import Record, ShareRecord, TopicPartition
from kafkalite.runtime import mutex
from kafkalite.runtime.habits import AnswersHabits
from kafkalite.runtime.noop import do_nothing
from kafkalite.runtime.scalars import accepts_numpy
from kafkalite.system import exiting, forking, lifecycle
from kafkalite.system.backoff import Backoff
from kafkalite.system.clock import Deadline, check_timeout

MAX_POLL_RECORDS: Final = 2**31 - 1
MAX_ITERATED_RECORDS: Final = 2**63 - 1
MAX_DELAY_SECONDS: Final = MAX_DELAY_MS // 1000
_UNLIMITED: Final = -1


@lifecycle.guarded(exempt=("archived_count", "run"))
@rules.declared
class ShareGroup[K, V](metaclass=AnswersHabits, built_from=ShareConfig):
    """A member of a share group: a job queue over topics (KIP-932).

    Create one with `Store.share_group`, and use it in a single `with` block. Requesting the next record
    accepts the previous one. Exiting the block normally accepts the records that a loop over a `poll` has passed. All
    other in-flight records are delivered again. Each record is delivered at least once, in no particular order.

    A member keeps its records however long they take, unless `acquire_timeout_ms` is set or its process is frozen for
    45 s. Apache Kafka limits that time, and a request for more records raises `InvalidRecordStateError` after it.

    Acknowledgements are not part of a transaction. So inside a transaction of the same store, requesting records,
    `accept`, `reject` and `commit` raise `TransactionStateError`. Put the transaction inside the loop.

    No record is acknowledged before the earlier sends of this process's producers are stored. If such a send fails, and
    the program does not take the error from it, reading, committing and closing raise `DeliveryError`. Those records
    are then delivered again.

    One thread at a time may request records. Any thread may acknowledge them, or call `commit`, `stop` and `close`.

    Attributes:
        group_id: The name of the group (`group.id`).
    """

    def __init__(self, store: Owner, config: ShareConfig, *, is_worker: bool = False) -> None:
        # If this method raises, `__del__` must find nothing to close.
        self._closed = True
        self._store = store
        """Keeps the store open as long as this group is in use."""
        self._handle = store._handle
        self._backend = store._handle.backend
        self._config = config
        self._is_worker = is_worker
        self.group_id = config.group_id

        self._acquisitions = Acquisitions(self._backend, config, is_worker=is_worker)
        self._stop_state = self._acquisitions
        """Its `stop_requested` also stops the workers of `run`."""
        self._closer = Closer(config.group_id, threading.current_thread)
        self._leave_lock = mutex.RLock()
        self._busy = mutex.Lock()
        """Held while a thread requests records."""
        self._wait_for_pool: Callable[[], object] = do_nothing
        """While `run` is running, this waits briefly until the pool has noticed a `stop`."""
        self._is_entered = False
        self._closed = False

    def __repr__(self) -> str:
        status = ", closed" if self._closed else ""
        return f"<ShareGroup {self.group_id!r} of {self._backend.location!r}{status}>"

    @property
    @rules.other
    def archived_count(self) -> int:
        """The number of records that this member archived because they were rejected or reached the delivery limit."""
        return self._acquisitions.archived_count

    # What `api.rules` needs to know

    def _topic_names(self) -> Iterable[str]:
        return self._acquisitions.topic_names

    def _confirms_itself(self) -> bool:
        return True

    def _is_in_transaction(self) -> bool:
        return False

    # Membership

    @rules.membership
    def __enter__(self) -> Self:
        self._check_open()
        if not self._is_entered:
            self._choose_dead_letter_topic()
            self._acquisitions.join()
            self._is_entered = True
        return self

    def _choose_dead_letter_topic(self) -> None:
        """Use the default topic if none was named. For a worker, its pool has chosen, and may discard failed jobs."""
        if self._is_worker or self._config.dead_letter is not None:
            return
        topic = default_topic_of_loop(self._backend, self._config)
        if topic is not None:
            self._config = self._config._replace(dead_letter=topic)
            self._acquisitions.reconfigure(self._config)

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        try:
            self._begin_exit(is_clean=error is None)
        finally:
            with noted_on(error, "leaving the share group"):
                self.close()

    def _begin_exit(self, *, is_clean: bool) -> None:
        """Record how the block has ended, before the member is closed. This does not block."""
        self._acquisitions.sends.begin_exit(is_clean=is_clean)
        if is_clean and self._acquisitions.is_usable:
            self._acquisitions.confirm_at_exit()

    def __del__(self) -> None:
        if not getattr(self, "_closed", True) and self._is_entered and self._acquisitions.is_usable:
            exiting.leaked(self, self.close)

    @rules.other
    def close(self) -> None:
        """Write the acknowledgements, release all other records, and leave the group. Later calls do nothing.

        A loop over the group in another thread ends, and a `poll` that waits there returns an empty list. The record
        that such a loop is processing will be delivered again; to let it finish, call `stop` instead.

        Raises:
            KafkaliteError: The acknowledgements could not be written. The member has left anyway, and the records will
                be delivered again.
        """
        # Closing the whole store is not a regular end for a loop, which then has to raise `ClosedError`.
        if not self._handle.is_closed:
            self._closer.record()
        self._close()

    def _close(self) -> None:
        """Leave the group, without recording who has closed it."""
        if not self._is_entered or not self._acquisitions.is_usable:
            self._closed = True
            return

        # The thread whose loop this ends may close the store next. It has to wait for the last acknowledgements.
        with self._leave_lock:
            if not self._closed:
                self._closed = True
                self._acquisitions.leave()

    @rules.other
    def stop(self) -> None:
        """Stop the running iteration, `poll` or `run`, or else the next one, as if there were no more records.

        Requesting the next record still accepts the in-flight one. Any thread or signal handler may call this.
        """
        if self._acquisitions.is_usable:
            self._acquisitions.stop()
            self._wait_for_pool()

    def _check_open(self) -> None:
        if self._acquisitions.forks != forking.forks:
            raise ForkedError(
                f"the share group {self.group_id!r} belongs to the parent process: create another one in the child"
            )
        if self._closed or not self._backend.is_open:
            raise ClosedError(f"the share group {self.group_id!r} is closed: get another with store.share_group()")

    def _checked_acquisitions(self) -> Acquisitions:
        self._check_open()
        if not self._is_entered:
            raise ClosedError(
                f"the share group {self.group_id!r} is used outside its block: enter it with `with`, or get its lag "
                f"without joining from store.admin.groups({self.group_id!r})"
            )
        return self._acquisitions

    # Requesting records

    def __iter__(self) -> Iterator[ShareRecord[K, V]]:
        """Iterate over the records, waiting for new ones until `stop` is called. Same as `records()`."""
        return self.records()

    @rules.iteration
    def records(
        self, until: Literal["end"] | None = None, *, max_records: int | None = None, timeout: float | None = None
    ) -> Iterator[ShareRecord[K, V]]:
        """Iterate over the records as they become available. Requesting the next one accepts the previous one.

        The record at which a previous iterator was left is released, which uses up one of its deliveries.

        Args:
            until: With "end", stop when all records that exist now are finished, by any member. That includes waiting
                for records that other members hold or have delayed. With `None`, wait for new records.
            max_records: Stop after this many records. `None` means no limit.
            timeout: Stop after this many seconds without a record. `None` waits forever.

        Returns:
            An iterator, which remains usable after it raises an error.

        Raises:
            ConfigError: An argument is not valid.
            UnsupportedError: `until` is "end", and the store is an Apache Kafka cluster.
            DeserializationError: Raised by the iterator in place of a record. Requesting the next one rejects it.
            KafkaliteError: The iterator raises the other errors of `poll` too.
        """
        check_reading(until, max_records, timeout)
        self._closer.check_open()
        # The timeout also limits the lookup of the end offsets, but `patiently` allows that at least a few seconds.
        iteration = calls.patiently(timeout, self._begin_iteration, until, max_records)

        # Unlike a generator, this iterator can continue after an error. It ends when `_next` returns None.
        return iter(partial(self._next, iteration, timeout), None)

    def _begin_iteration(self, until: Literal["end"] | None, max_records: int | None) -> "IterationState":
        """Return the state of a new iteration. With `until="end"`, this looks up the end offsets, which may block."""
        laps = None
        if until == "end":
            laps = self._laps(self._checked_acquisitions().member)
        return IterationState(laps, max_records)

    def _laps(self, member: ShareMember) -> GroupLaps:
        """Return the current ends of the group's partitions, and watch those that compaction may move."""

        def start_offsets() -> dict[TopicPartition, int]:
            return {TopicPartition(row["topic"], row["partition"]): row["start offset"] for row in member.describe()}

        topics = self._backend.topics
        ends = member.end_offsets()
        states = [topics.recent(source.topic) for source in self._config.sources]
        return GroupLaps(topics, states, ends, start_offsets)

    @lifecycle.resumable
    @rules.poll
    def poll(self, timeout: float | None = 1.0, *, max_records: int = 500) -> list[ShareRecord[K, V]]:
        """Accept the records of the previous `poll` that your loop has passed, and return more.

        If an exception or `break` has ended that loop, the record at which it was left is released, and those that it
        never reached are delivered again without using an attempt. A peek, such as `any(...)`, counts as such a loop,
        so peek at `records[:]` instead. If there was no loop, all records are accepted. What you have accepted,
        released or rejected yourself stays so.

        A record that was delivered before is returned alone. Only those that were released with a delay may come
        together with others, except in their last delivery.

        Args:
            timeout: Seconds to wait for the first record. `None` waits forever.
            max_records: The maximum number of records to return (`max.poll.records`).

        Returns:
            The records. The list is empty after the timeout, or after `stop`.

        Raises:
            ConfigError: An argument is not valid.
            DeserializationError: The next record cannot be deserialized. The next `poll` rejects it.
            CorruptRecordError: A record batch is damaged. Its records are released.
            InvalidRecordStateError: On Apache Kafka, the previous records took longer than the broker's locks last.
            UnknownTopicError: One of the group's topics, or its dead letter topic, was deleted.
            ConcurrentUseError: Another thread is requesting records from this member.
            ClosedError: The member is closed, or is used outside its `with` block.
            ForkedError: The member belongs to the parent process.
        """
        _check_number("max_records", max_records, MAX_POLL_RECORDS)
        check_timeout(timeout)
        deadline = Deadline(timeout)
        acquisitions = self._checked_acquisitions()

        with self._closer, self._exclusive():
            acquisitions.confirm(is_poll=True)
            acquisitions.switch_to(Unacknowledged(is_poll=True))

            records: list[ShareRecord[K, V]] = []
            while not acquisitions.stop_requested and len(records) < max_records:
                acquired = acquisitions.take()
                if acquired is None:
                    # A poll waits only for its first record.
                    if records or not acquisitions.fetch(max_records, None, deadline):
                        break
                    # The group may have been closed during the wait.
                    self._checked_acquisitions()
                elif acquired.error is None:
                    records.append(acquired.record)
                elif records:
                    # Return the valid records first. The next poll raises the error.
                    acquisitions.put_back(acquired)
                    break
                else:
                    raise acquired.error

            # A `stop` stays in effect until a poll has reported it with an empty list.
            if not records:
                acquisitions.stop_requested = False
                return PolledRecords()
            return acquisitions.track(records)

        # `_closer` has suppressed an error, because another thread has closed the group.
        return []

    @lifecycle.resumable
    def _next(self, iteration: "IterationState", timeout: float | None) -> ShareRecord[K, V] | None:
        """Accept the iteration's previous record, and wait for the next one. Returns None at the end."""
        if iteration.is_over:
            return None

        # This `try` stands in for `with self._closer`, which would cost two calls for each record.
        try:
            self._checked_acquisitions()
            with self._exclusive():
                deadline = None
                while (record := self._next_ready(iteration)) is None:
                    if deadline is None:
                        deadline = Deadline(timeout)
                    if not self._fetch(iteration, deadline):
                        self._end_iteration(iteration, deadline)
                        return None
                    # The group may have been closed during the wait.
                    self._checked_acquisitions()
                return record
        except ClosedError:
            if self._closer.is_another_caller():
                return None
            raise

    def _end_iteration(self, iteration: "IterationState", deadline: Deadline) -> None:
        """Write the acknowledgements, and return the undelivered records, so that other members can acquire them."""
        acquisitions = self._acquisitions
        iteration.is_over = True
        acquisitions.stop_requested = False
        acquisitions.exchange_within(acquisitions.return_ready, deadline)
        # This raises `DeliveryError` if a send of this process has failed, and the program has ignored its error.
        acquisitions.sends.check()

    def _next_ready(self, iteration: "IterationState") -> ShareRecord[K, V] | None:
        """Accept the iteration's previous record, and return the next one if it is already acquired.

        The group must be entered. This takes no lock of the store, so asyncio calls it in the event loop.
        """
        if may_be_enclosed():
            enclosing.refuse_delivery(self._backend, self.group_id)

        acquisitions = self._acquisitions
        if acquisitions.in_flight is not iteration.in_flight:
            # This iterator takes over from another one, or from a poll.
            acquisitions.switch_to(iteration.in_flight)
        acquisitions.confirm(is_poll=False)

        if acquisitions.stop_requested or not iteration.remaining_count:
            return None
        acquired = acquisitions.take()
        if acquired is None:
            return None
        iteration.remaining_count -= 1
        if acquired.error is not None:
            raise acquired.error

        record: ShareRecord[K, V] = acquired.record
        # Deliveries matter only in compacted topics. Testing for those here saves a call for each record.
        if iteration.laps is not None and iteration.laps.compacted_topics:
            # If compaction removes this record later, that is no reason for another lap.
            iteration.laps.record_delivery(record.topic, record.partition, record.offset)
        return record

    def _fetch(self, iteration: "IterationState", deadline: Deadline) -> bool:
        """Acquire more records, or wait for them. Return False if the iteration has to end."""
        acquisitions = self._acquisitions
        if acquisitions.stop_requested or not iteration.remaining_count:
            return False

        count = acquisitions.next_count()
        if iteration.remaining_count > 0:
            count = min(count, iteration.remaining_count)

        if iteration.laps is None:
            return acquisitions.fetch(count, None, deadline)
        if acquisitions.fetch(count, iteration.laps.ends, deadline):
            return True
        if deadline.passed() and self._backend.is_remote:
            # The server may be down, so do not ask it whether another lap is needed.
            return False
        # This moves the ends and returns True only if compaction has replaced unread records.
        return iteration.laps.begin_next()

    def _exclusive(self) -> mutex.Lock:
        """Return the lock to hold while requesting records. Raises `ConcurrentUseError` if another thread holds it."""
        if self._busy.locked():
            raise ConcurrentUseError(
                f"another thread is using this member of share group {self.group_id!r}: create one for each thread"
            )
        return self._busy

    # Acknowledging

    @rules.progress
    def accept(self, record: Record[K, V]) -> None:
        """Mark a record as processed.

        The acknowledgement is written within 100 ms, or by `commit`. If the process is killed before that, the record
        is delivered again.

        Args:
            record: An in-flight record of this member.

        Raises:
            InvalidRecordStateError: The record is not in flight for this member, or its lock has expired.
        """
        self._checked_acquisitions().acknowledge(_checked_record(record), AcknowledgeType.ACCEPT)

    @rules.other
    def release(self, record: Record[K, V], delay: float | timedelta = 0.0) -> None:
        """Have a record delivered again, to any member. At `max_delivery_count`, it is archived instead.

        Args:
            record: An in-flight record of this member.
            delay: Seconds, or a `timedelta`, before the record is available again; at most one year. The delay survives
                restarts, and holds up no other record. If retention would remove the record first, it goes to the dead
                letter topic now, if there is one.

        Raises:
            ConfigError: An argument is not valid, or `delay` is as long as the topic's `retention_ms`.
            InvalidRecordStateError: The record is not in flight for this member, or its lock has expired.
            UnsupportedError: `delay` is not 0, and the store is an Apache Kafka cluster.
        """
        self._give_back(record, AcknowledgeType.RELEASE, delay)

    @rules.other
    def defer(self, record: Record[K, V], delay: float | timedelta) -> None:
        """Have a record delivered again later, without counting this delivery: a rate limit is reached, for example.

        A record can be deferred any number of times. Otherwise this is like `release`.

        Args:
            record: An in-flight record of this member.
            delay: Seconds, or a `timedelta`, before the record is available again; at most one year.

        Raises:
            ConfigError: An argument is not valid, or `delay` is as long as the topic's `retention_ms`.
            InvalidRecordStateError: The record is not in flight for this member, or its lock has expired.
            UnsupportedError: The store is an Apache Kafka cluster.
        """
        self._give_back(record, AcknowledgeType.RETURN, delay)

    def _give_back(self, record: Record[K, V], kind: AcknowledgeType, delay: float | timedelta) -> None:
        """Make a record available again after a delay. `RELEASE` counts its delivery, and `RETURN` does not."""
        seconds = delay.total_seconds() if isinstance(delay, timedelta) else delay
        is_number = isinstance(seconds, int | float) and not isinstance(seconds, bool)
        if not is_number or not 0 <= seconds <= MAX_DELAY_SECONDS:
            raise ConfigError(f"delay={delay!r} is not valid: pass seconds, 0 to {MAX_DELAY_SECONDS}")
        acquisitions = self._checked_acquisitions()
        record = _checked_record(record)

        if seconds:
            retention_ms = self._config.retention_ms(record.topic)
            if 1000 * seconds >= retention_ms:
                raise ConfigError(
                    f"delay={delay!r} is not less than retention_ms={retention_ms} of topic {record.topic!r}, so the "
                    "record would be removed first: pass a shorter delay, or increase the retention"
                )
            if self._config.dead_letter is not None and expires_within(seconds, record, retention_ms):
                acquisitions.acknowledge(record, AcknowledgeType.REJECT, message=f"was released, but {EXPIRES}")
                return

        if kind is AcknowledgeType.RETURN:
            # Without any delay, the deferred record would come next again, and starve the others.
            seconds = max(seconds, MIN_DEFERRAL)
        acquisitions.acknowledge(record, kind, seconds)

    @rules.progress
    def reject(self, record: Record[K, V]) -> None:
        """Archive a record that cannot be processed, and copy it to the dead letter topic if there is one.

        Args:
            record: An in-flight record of this member.

        Raises:
            InvalidRecordStateError: The record is not in flight for this member, or its lock has expired.
        """
        self._checked_acquisitions().acknowledge(_checked_record(record), AcknowledgeType.REJECT)

    @rules.progress
    def commit(self) -> None:
        """Write all acknowledgements now. When this returns, they are as durable as any other commit to the store.

        After a loop over a `poll`, this first accepts what the next `poll` would. It does not inside that loop, or if
        you have acknowledged any of those records yourself.

        Raises:
            InvalidRecordStateError: Since the last call, acknowledgements arrived after their locks had expired, or
                may have been lost with a connection. Expect those records again. The others are written.
            StoreBusyError: The write lock was not available in time. The acknowledgements remain queued.
            StoreFullError: The disk is full. The acknowledgements remain queued.
        """
        self._checked_acquisitions().commit()

    # Workers

    @accepts_numpy
    @rules.change.advising("run the pool outside the transaction")
    def run(
        self,
        handler: Callable[[ShareRecord[K, V]], object] | Callable[[ShareRecord[K, V], Any], object],
        *,
        workers: int = 1,
        concurrency: int = 1,
        lifespan: Callable[[], object] | None = None,
        retries: int | None = None,
        backoff: Backoff | float | None = None,
        job_timeout: float | None = None,
        max_jobs: int | None = None,
        on_error: Literal["skip", "dead_letter"] | None = None,
        dead_letter: str | Topic[Any, Any] | None = None,
        until: Literal["end"] | None = None,
    ) -> None:
        """Process the group's records in worker processes, until SIGTERM, Ctrl-C or `stop`.

        Call it outside a `with` block: each worker is a member of its own. The first signal lets workers finish their
        in-flight records, and a second one kills them. Workers that crash are replaced. The pool renews a record's
        lock for as long as its handler runs.

        A record whose handler raises is delivered again, to any worker, after a delay. A record whose worker crashes
        is delivered again too, which also uses up a retry. When it has no retries left, or if it cannot be
        deserialized, a record is logged and archived, and copied to the dead letter topic.

        The pool may run in any thread, but handles signals only in the main one. It also stops when the main thread
        ends or the store is closed, and then kills the workers that are still busy after 5 s.

        Args:
            handler: A function, plain or `async def`, that takes a record, and accepts it by returning. Workers import
                it, so define it at the top level of a module.
            workers: The number of processes, 1 to 256.
            concurrency: How many calls each worker runs at a time, 1 to 1000. Calls of a blocking handler run in
                threads, which share the lifespan's value.
            lifespan: Each worker's startup and shutdown: a module-level generator function that yields once, or a
                function that returns a context manager. It may be asynchronous if the handler is. What it yields,
                unless that is `None`, is the handler's second argument.
            retries: How many times to retry a record after the handler raises. `None` means the group's
                `max_delivery_count` minus one, which is 4 by default.
            backoff: The delays between attempts: a `Backoff`, or seconds for a fixed delay. `None` means `Backoff()`:
                about 1 s, 5 s, 25 s and 125 s. A handler may raise `RetryAfter`, `Defer` or `DoNotRetry` instead.
            job_timeout: Seconds that one call of the handler may take, or `None` for no limit. Exceeding it is a failed
                attempt. An async handler is canceled, and has 5 s to clean up. With any handler, the worker
                is replaced, and is killed when its other calls have finished, at the latest after a minute.
            max_jobs: Replace a worker with a new process after this many calls of the handler, failed ones included,
                which frees memory that the handler leaks. `None` means no limit.
            on_error: With "skip", discard a record that has failed permanently. `None` means "dead_letter".
            dead_letter: The dead letter topic or its name. `None` uses the group's, or else `<group>.dead-letters`,
                which the pool creates with unlimited retention.
            until: With "end", return when the records that existed at the start are finished. Later ones, even those
                that the handler adds, are left for the next run, with a warning. To finish them too, use
                `kafkalite work --share --burst`, or tasks with `run(burst=True)`. With `None`, wait for new records.

        Raises:
            ConfigError: An argument is not valid, workers cannot import the handler, or the pool cannot create or use
                `<group>.dead-letters`.
            ConcurrentUseError: The group is used in a `with` block.
            UnknownTopicError: The dead letter topic does not exist.
            WorkerError: Workers cannot start, the lifespan raised an exception, or the handler returned work that has
                not run, such as a coroutine or a generator.
            UnsupportedError: The store is an Apache Kafka cluster.
            SystemExit: With until="end", SIGTERM stopped the pool before the end. Ctrl-C raises `KeyboardInterrupt`.
        """
        from kafkalite.workers import pool  # noqa: PLC0415  (multiprocessing is slow to import)

        pool.run(
            self,
            handler,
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

    # Inspecting

    @rules.membership
    def lag(self) -> dict[TopicPartition, int]:
        """Count the unfinished records: those not delivered yet, in flight, or waiting to be delivered again.

        Returns:
            The count for each partition of the group's topics.

        Raises:
            UnsupportedError: The store is an Apache Kafka cluster.
        """
        acquisitions = self._checked_acquisitions()
        lags = acquisitions.member.lag()
        return dict(sorted(lags.items()))

    @rules.other
    def describe(self) -> list[dict[str, object]]:
        """Return the state of the group's partitions, for debugging.

        Returns:
            For each partition, a dict with "topic", "partition", "start offset", "end offset", "spans" and "delayed".
            A span is a range of records between these offsets: "first", "last", "state", "deliveries", and, if it is
            locked, "owner" and "until" (milliseconds since the store's host booted). "delayed" counts the records that
            are waiting for a retry, which the spans omit or show as acknowledged.

        Raises:
            UnsupportedError: The store is an Apache Kafka cluster.
        """
        return self._checked_acquisitions().member.describe()


class IterationState:
    """One iterator's progress."""

    __slots__ = ("in_flight", "is_over", "laps", "remaining_count")

    def __init__(self, laps: GroupLaps | None, max_records: int | None) -> None:
        self.laps = laps
        """Where the iteration ends, or None if it waits for new records."""
        self.remaining_count = _UNLIMITED if max_records is None else max_records
        """How many more records the iterator may return. Any negative number means that there is no limit."""
        self.in_flight = Unacknowledged()
        self.is_over = False


def check_settings(
    group_id: str, max_delivery_count: int = 1, acquire_timeout_ms: int | None = None, priority: object = False
) -> None:
    """Raise `InvalidGroupIdError` or `ConfigError` for settings that no share group can have."""
    check_group_id(group_id)
    if not isinstance(priority, bool):
        raise ConfigError(f"priority={priority!r} is not valid: pass True, and list the most urgent topic first")
    _check_number("max_delivery_count", max_delivery_count, MAX_DELIVERY_COUNT)
    if acquire_timeout_ms is not None:
        _check_number("acquire_timeout_ms", acquire_timeout_ms, MAX_ACQUIRE_TIMEOUT_MS)


def check_reading(until: object, max_records: int | None, timeout: float | None) -> None:
    """Raise `ConfigError` for invalid arguments of `records`."""
    if until not in ("end", None):
        raise ConfigError(f"until={until!r} is not valid: pass 'end', or None to wait for more")
    if max_records is not None:
        _check_number("max_records", max_records, MAX_ITERATED_RECORDS)
    check_timeout(timeout)


def _check_number(name: str, value: Any, maximum: int) -> None:
    if type(value) is not int or not 1 <= value <= maximum:
        raise ConfigError(f"{name}={value!r} is not valid: pass an int, 1 to {maximum}")


def _checked_record[K, V](record: Record[K, V]) -> Record[K, V]:
    if not isinstance(record, Record):
        raise ConfigError(f"record={record!r} is not valid: pass a record that this share group delivered")
    return record


def topic_list(topics: Any) -> list[Any]:
    """Return the `topics` argument of `Store.share_group` as a list."""
    if isinstance(topics, Iterable) and not isinstance(topics, str | bytes | Topic):
        return list(topics)
    return [topics]


def check_topics(backend: Backend, names: list[str], dead_letter: str | None) -> None:
    """Raise `ConfigError` for topics that a share group cannot have."""
    if not names or len(set(names)) < len(names):
        raise ConfigError(f"topics={names!r} is not valid: pass at least one topic, each once")
    if dead_letter is not None:
        check_dead_letter(backend, dead_letter, names)
