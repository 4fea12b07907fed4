"""ConsumerGroup: makes the calling thread a group member, and delivers the records of its partitions.

This module has the public interface. The work is done by four parts, each of which uses only those before it:

    groups.session       the membership, its callbacks and its lock
    groups.positions     confirming, committing, seeking and rewinding
    groups.fetcher       waiting for records, and decoding them
    groups.transactions  the offsets that a transaction commits
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import chain, repeat
from operator import itemgetter
from types import TracebackType
from typing import Any, Final, Literal, Self, Unpack, overload

from kafkalite.api import rules
from kafkalite.api.batches import RecordBatch, runs, track_loops
from kafkalite.api.groups.batch_timer import BatchTimer
from kafkalite.api.groups.fetcher import POLL, Ends, Fetcher
from kafkalite.api.groups.in_flight import InFlightBatch
from kafkalite.api.groups.loops import PolledRecords
from kafkalite.api.groups.positions import Positions
from kafkalite.api.groups.session import Call, Session
from kafkalite.api.groups.transactions import TransactionOffsets
from kafkalite.api.handle import DEFAULT_TIMEOUT, Owner
from kafkalite.api.handlers import Handler, HandlerWithLifespan, TxHandler, TxHandlerWithLifespan
from kafkalite.api.options import BatchPoolOptions, PoolOptions
from kafkalite.api.topic import Topic
from kafkalite.backend.protocols import MemberOffsets, Subscription
from kafkalite.errors import (
    ConfigError,
    noted_on,
)
from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.model import Record, TopicPartition
from kafkalite.runtime.habits import AnswersHabits
from kafkalite.runtime.noop import do_nothing
from kafkalite.runtime.scalars import accepts_numpy
from kafkalite.system import exiting, forking, lifecycle
from kafkalite.system.backoff import Backoff
from kafkalite.system.clock import Deadline, check_timeout
from kafkalite.system.wakeup import Wait

Callback = Callable[["ConsumerGroup[Any, Any]", list[TopicPartition]], object]
CLOSE_TIMEOUT: Final = 5.0
"""Seconds that `close` waits for another thread's call to return."""

_progress: Final = rules.progress.advising("pass the group to store.transaction(group), which then commits its offsets")


@lifecycle.guarded(exempt=("member_id", "assignment", "run", "run_batches"))
@rules.declared
class ConsumerGroup[K, V](metaclass=AnswersHabits, built_from=Subscription):
    """A member of a consumer group, created by `Store.consumer_group`.

    Use it in a `with` block, from one thread at a time; any thread may call `stop` or `close`. Iterating over it yields
    records until `stop()` is called.

    Delivery is at least once. Requesting more records confirms the previous ones, and confirmed offsets are committed
    automatically (`enable_auto_commit`). After a `break` or an exception, the in-flight record is delivered again.
    With auto-commit, leaving the block normally also confirms the records of a list or batch that a loop has passed,
    and requesting records inside a transaction of the same store raises `TransactionStateError`.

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

        self.group_id = group_id
        self.settings = dict(settings)
        self._store = store
        self._handle = store._handle
        self._backend = store._handle.backend
        self._is_worker = is_worker
        """Whether this member runs in a worker process of a pool."""
        self._is_exit_normal = False
        """Whether the `with` block has ended without an exception, which a plain `close()` cannot tell."""
        self._wait_for_pool: Callable[[], object] = do_nothing
        """While `run` is running, this waits briefly until the pool has noticed a `stop`."""

        self._session = Session(self, store, group_id, subscription, self.settings, callbacks, wait)
        self._stop_state = self._session
        """Its `stop_requested` also stops the workers of `run`."""
        self._positions = Positions(self._session)
        self._fetcher = Fetcher(self._session, self._positions)
        self._transaction = TransactionOffsets(self._session, self._positions)
        store._handle.children.add(self)

    def __del__(self) -> None:
        # The attributes are missing if `__init__` has raised.
        session = getattr(self, "_session", None)
        if session is not None and session.member is not None and session.forks == forking.forks:
            # The background thread closes a leaked group, and a callback could block it.
            session.on_revoked = None
            exiting.leaked(self, self.close)

    def __repr__(self) -> str:
        status = "" if self._session.member else ", not entered"
        return f"<ConsumerGroup {self.group_id!r}{status}>"

    # What `api.rules` needs to know

    def _topic_names(self) -> tuple[str, ...]:
        return self._session.topics_with_sends()

    def _confirms_itself(self) -> bool:
        return bool(self.settings["enable_auto_commit"])

    def _is_in_transaction(self) -> bool:
        return self._transaction.is_open()

    # Entering and leaving

    def __enter__(self) -> Self:
        self.join()
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        self._begin_exit(error)
        with noted_on(error, f"leaving group {self.group_id!r}"):
            self.close()
        # A `stop` that was meant for this block must not stop a later `run`.
        self._session.stop_requested = False

    def _begin_exit(self, error: BaseException | None) -> None:
        """Record how the `with` block has ended, for the `close` that follows."""
        self._is_exit_normal = error is None
        self._session.sends.begin_exit(is_clean=error is None)

    @rules.membership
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
        with Call(self._session, needs_member=False):
            if self._session.member is None:
                self._is_exit_normal = False
                self._positions.reset()
                self._session.join(is_worker=self._is_worker)

    @rules.other
    def close(self) -> None:
        """Leave the group and release its partitions. Calling it again does nothing.

        With auto-commit, confirmed offsets are committed first. If a rebalance callback calls this, the call that ran
        the callback raises `ClosedError`.

        A loop over the group in another thread ends, and a `poll` that waits there returns an empty list. The record
        that such a loop is processing will be delivered again; to let it finish, call `stop` instead.
        """
        # Closing the whole store is not a regular end for a loop, which then has to raise `ClosedError`.
        if not self._handle.is_closed:
            self._session.closer.record()

        try:
            self._close()
        finally:
            if self._session.member is not None:
                # Another thread's call did not return in time, so the group is still open.
                self._session.closer.reset()

    def _close(self) -> None:
        """Commit the confirmed offsets, run `on_revoked` and leave, without recording who has closed the group."""
        session = self._session
        # This check takes no lock, which a callback that is closing the store may hold in another thread.
        if session.has_left:
            return
        if session.is_inherited() or not self._backend.is_open:
            # The membership belongs to the parent process, or has ended with the store.
            session.member = None
            session.sends.close()
            return

        # A thread whose loop was ended by `close` leaves its block next, while the last commit may still be running.
        timeout = DEFAULT_TIMEOUT if session.closer.is_another_caller() else CLOSE_TIMEOUT
        with Call(session, needs_member=False, timeout=timeout):
            # The membership is checked under the lock, because another thread may be joining or leaving.
            if not self.member_id:
                return
            self._positions.begin_leaving(confirms_passed=self._is_exit_normal and self.settings["enable_auto_commit"])
            # An async requester refers to this group, and that cycle would keep the group's store from being freed.
            self._fetcher.requester = None
            session.leave(commits=self._positions.offsets_in_doubt is None)

    @rules.other
    def stop(self) -> None:
        """Stop the iteration as if there were no more records. Safe to call from any thread or signal handler.

        Outside a `with` block, this stops `run`, or else the next `run`, whose thread may just be starting.
        """
        self._session.stop()
        self._wait_for_pool()

    # Records

    def __iter__(self) -> Iterator[Record[K, V]]:
        """Iterate over the records, waiting for new ones until `stop` is called. Same as `records()`."""
        return self.records()

    @rules.iteration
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
            DeserializationError: A record does not match the topic's types, and `on_error` is "raise". The record is
                not confirmed, so it comes again. To get past it, use `on_error="skip"`, `dead_letter` or `seek`.
            OffsetOutOfRangeError: A position is out of range, and `auto_offset_reset` does not allow resetting it.
            ConfigError: An argument is invalid.
        """
        _check_reading(until, max_records, timeout)
        requester = object()
        ends = self._fetcher.ends(until, timeout)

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

    # Iterators call the next three methods, and so keep the group alive.

    @lifecycle.resumable
    def _next_run(
        self, requester: object, ends: Ends, timeout: float | None, limit: int | None
    ) -> Iterator[Record[K, V]] | None:
        return self._fetcher.next_run(requester, ends, timeout, limit)

    @lifecycle.call
    def _confirm(self, requester: object) -> None:
        self._fetcher.confirm(requester)

    @lifecycle.resumable
    def _next_batch(
        self, requester: object, ends: Ends, deadline: Deadline, timer: BatchTimer | None
    ) -> RecordBatch[K, V] | None:
        delivery = self._fetcher.next_batch(requester, ends, None, deadline, timer)
        if delivery is None:
            return None
        batch, loops = delivery
        track_loops(batch, loops)
        return batch

    @rules.iteration
    def batches(
        self,
        *,
        until: Literal["end"] | None = None,
        timeout: float | None = None,
        max_records: int | None = None,
        max_wait: float = 0.0,
    ) -> Iterator[RecordBatch[K, V]]:
        """Read batches from this member's partitions. Requesting the next batch confirms the previous one.

        If your loop over a batch or its columns is left early, only the records before its current one are confirmed,
        and the rest comes again, as in `poll`. A new iterator confirms nothing of an earlier iterator's batch.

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
            DeserializationError: A record does not match the topic's types, and `on_error` is "raise". The record is
                not confirmed, so it comes again. To get past it, use `on_error="skip"`, `dead_letter` or `seek`.
            OffsetOutOfRangeError: A position is out of range, and `auto_offset_reset` does not allow resetting it.
            ConfigError: An argument is invalid.
            UsageError: Loops were left at the same record five times in a row. Nothing was confirmed, and the count
                starts again. For a peek such as `any(…)`, use `batch[:]`. To retry without a limit, use `records`.
        """
        _check_reading(until, None, timeout)
        timer = self._batch_timer(max_records, max_wait)
        requester = object()
        ends = self._fetcher.ends(until, timeout)

        # Unlike a generator, this iterator can continue after an error.
        return iter(lambda: self._next_batch(requester, ends, Deadline(timeout), timer), None)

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
    @rules.poll
    def poll(self, timeout: float | None = 1.0, *, max_records: int | None = None) -> list[Record[K, V]]:
        """Fetch the next records, and confirm those returned by the previous call.

        If an exception or `break` has ended your loop over that list, only the records before its current one are
        confirmed, and the rest comes again. Of several loops, the furthest decides. Without any, all are confirmed.

        Args:
            timeout: Seconds to wait for the first record. `None` waits forever.
            max_records: The maximum number of records to return. `None` uses `max_poll_records`.

        Returns:
            Records from a single partition, in order. The list is empty after a timeout or `stop()`.

        Raises:
            DeserializationError: A record does not match the topic's types, and `on_error` is "raise". The record is
                not confirmed, so it comes again. To get past it, use `on_error="skip"`, `dead_letter` or `seek`.
            OffsetOutOfRangeError: A position is out of range, and `auto_offset_reset` does not allow resetting it.
            ConfigError: An argument is invalid.
            UsageError: Loops were left at the same record five times in a row. Nothing was confirmed, and the count
                starts again. For a peek such as `any(…)`, use `batch[:]`. To retry without a limit, use `records`.
        """
        limit = self._batch_size(max_records)
        check_timeout(timeout)
        self._session.closer.check_open()

        delivery = self._fetcher.next_batch(POLL, None, limit, Deadline(timeout))
        if delivery is None:
            return PolledRecords()
        batch, loops = delivery
        # Given the batch itself, the list would make two slow calls of its `__len__`.
        return PolledRecords.of(iter(batch), loops)

    # Offsets

    @_progress
    def commit(
        self,
        offsets: Mapping[TopicPartition, int] | None = None,
        *,
        metadata: Mapping[TopicPartition, str] | None = None,
    ) -> None:
        """Store this process's earlier sends, then commit offsets and wait for the result (Kafka's `commitSync`).

        Args:
            offsets: The next offset to read, by partition. `None` commits all delivered records, including the
                in-flight one. After `poll` or `batches`, that is the whole batch, unless your loop over it was left
                early: then it is the records before that loop's current one. The same holds inside a loop, until it is
                at the last record.
            metadata: Strings to store with `offsets`, by partition.

        Raises:
            FencedMemberError: This member does not own all the partitions, or lost one after its records were
                delivered. Nothing was committed.
            TransactionStateError: An open transaction controls this member's offsets, or the call is inside a loop over
                a batch that is not the last one.
            DeliveryError: An earlier send of this process has failed, and its error was not taken.
            KafkaTimeoutError: Earlier sends were not stored within 30 s, or the broker did not respond in time.
        """
        self._commit(offsets, metadata, self._positions.commit_limits(offsets))

    def _commit(
        self,
        offsets: Mapping[TopicPartition, int] | None,
        metadata: Mapping[TopicPartition, str] | None,
        limits: Mapping[InFlightBatch, int],
    ) -> None:
        """Commit, given the `commit_limits` at the time of the program's call."""
        with Call(self._session):
            self._transaction.refuse_call("commit()")
            self._positions.commit(offsets, metadata, limits)

    # The asyncio API needs the guard and the rules. `commit` has its own, and saves the cost of second ones.
    _guarded_commit = lifecycle.call(_progress(_commit))

    @rules.other
    def committed(self) -> dict[TopicPartition, int | None]:
        """Look up the group's committed offsets.

        Returns:
            The committed offset of each of this member's partitions, or `None` for a partition without one.
        """
        with Call(self._session):
            member = self._session.checked_member()
            return {partition: member.committed(key) for key, partition in self._session.partitions().items()}

    @rules.other
    def position(self) -> dict[TopicPartition, int]:
        """Look up this member's positions.

        Returns:
            The offset of the next record in each assigned partition. An in-flight record still counts as the next one.

        Raises:
            KafkaTimeoutError: The rewind after a failed or aborted transaction is still pending. Try again.
        """
        with Call(self._session):
            return self._positions.current()

    @property
    @rules.other
    def member_id(self) -> str:
        """This member's id in the group, or an empty string if it has not joined."""
        member = self._session.member
        return member.member_id if member is not None else ""

    @property
    @rules.other
    def assignment(self) -> list[TopicPartition]:
        """The partitions currently assigned to this member, sorted."""
        return self._session.assignment()

    @rules.seek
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
        with Call(self._session):
            self._transaction.refuse_call("seek()")
            self._positions.seek(partition, offset)

    @rules.other
    def pause(self, partitions: Iterable[TopicPartition]) -> None:
        """Suspend delivery from partitions until `resume` is called. They remain assigned to this member.

        Args:
            partitions: The partitions to pause.

        Raises:
            FencedMemberError: A partition is not assigned to this member.
        """
        with Call(self._session):
            paused = self._session.checked_member().paused
            paused.update([self._session.key_of(partition) for partition in partitions])
            if self._session.in_flight is not None and self._session.in_flight.partition in paused:
                self._session.in_flight.interrupt()

    @rules.other
    def resume(self, partitions: Iterable[TopicPartition]) -> None:
        """Resume delivery from paused partitions.

        Args:
            partitions: The partitions to resume. Those that are not paused are ignored.

        Raises:
            FencedMemberError: A partition is not assigned to this member.
        """
        with Call(self._session):
            paused = self._session.checked_member().paused
            paused.difference_update([self._session.key_of(partition) for partition in partitions])

    @rules.membership
    def lag(self) -> dict[TopicPartition, int]:
        """Measure the lag from this member's positions. `Admin.groups` measures it from the committed offsets.

        Returns:
            The number of offsets left to read in each assigned partition.
        """
        with Call(self._session):
            positions = self.position()
            lags = {}
            for key, partition in self._session.partitions().items():
                _, end = self._session.checked_member().bounds(key)
                lags[partition] = max(0, end - positions[partition])
            return lags

    @rules.other
    def members(self) -> dict[str, list[TopicPartition]]:
        """List the members of the group.

        Returns:
            The assigned partitions, by member id.
        """
        with Call(self._session):
            return self._session.checked_member().members()

    # Transactions: the protocol `transaction.OffsetOwner`

    def _begin_transaction(self) -> None:
        self._transaction.begin()

    def _transaction_offsets(self) -> MemberOffsets | None:
        return self._transaction.offsets()

    def _end_transaction(self, offsets: Mapping[Any, int], *, is_committed: bool) -> None:
        self._transaction.end(offsets, is_committed=is_committed)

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
    @rules.change.advising("run the pool outside the transaction")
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
    @rules.change.advising("run the pool outside the transaction")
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


def _check_reading(until: object, max_records: int | None, timeout: float | None) -> None:
    """Raise `ConfigError` for invalid arguments of `records`."""
    if until not in ("end", None):
        raise ConfigError(f"until={until!r} is not valid: pass 'end', or None to read forever")
    if max_records is not None and (type(max_records) is not int or max_records < 0):
        raise ConfigError(f"max_records={max_records!r} is not valid: pass an int, 0 or more, or None")
    check_timeout(timeout)
