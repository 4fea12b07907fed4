"""ConsumerGroup: makes the calling thread a group member, and delivers the records of its partitions.

    requesting more records        confirms the records delivered previously
    break, an exception, leaving   confirm nothing: the in-flight record is redelivered to the next loop or member
    polling in a callback          those records are confirmed when the enclosing loop continues

`on_error` determines what happens to a record that cannot be deserialized. If the error is raised, the record is in
flight like any other, but any request for more records confirms it, even from a new loop. The error is therefore raised
again only if the member leaves the group first.

Records are delivered in runs (`in_flight`). The backend's `Member` stores the confirmed positions and commits them.
When the group changes, it interrupts the run, and applies the change before the next one.

After a transaction that failed, or a commit whose outcome is unknown, the positions in memory mean nothing. The member
then delivers nothing, commits nothing and applies no change of the group, until `_rewind` has succeeded.
"""

import contextlib
import threading
import weakref
from bisect import bisect_left
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from functools import partial
from itertools import chain, repeat
from operator import itemgetter
from types import TracebackType
from typing import Any, Final, Generic, Literal, Self, TypeVar

from kafkalite.api.batches import RecordBatch, decode_batch, runs
from kafkalite.api.groups.batch_timer import BatchTimer
from kafkalite.api.groups.closer import Closer
from kafkalite.api.groups.in_flight import InFlight, InFlightBatch
from kafkalite.api.groups.subscription import CHOICES, check_topics
from kafkalite.api.habits import AnswersHabits
from kafkalite.api.handle import DEFAULT_TIMEOUT, Owner
from kafkalite.api.topic import Topic
from kafkalite.backend import Fetched, LetterCommit, Member, MemberConfig, MemberOffsets, Subscription
from kafkalite.catch_up import MovingEnds, has_gaps
from kafkalite.common import calls
from kafkalite.common.backoff import Backoff
from kafkalite.common.dead_letter import dead_letter as dead_letter_append
from kafkalite.common.encoder import TopicEncoder
from kafkalite.common.offsets import check_offsets, check_partition
from kafkalite.common.operation import Priority
from kafkalite.common.topic_state import TopicState
from kafkalite.common.unstored_sends import SendBarrier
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
from kafkalite.log import Outage, rarely
from kafkalite.model import Record, TopicPartition
from kafkalite.noop import never
from kafkalite.scalars import accepts_numpy
from kafkalite.system import clock, lifecycle
from kafkalite.system.clock import Deadline, check_timeout
from kafkalite.system.wakeup import NO_LOGS, Wait

K = TypeVar("K")
V = TypeVar("V")

Callback = Callable[["ConsumerGroup[Any, Any]", list[TopicPartition]], object]
Ends = MovingEnds[Any] | None
"""The offsets at which an iteration ends, by the member's keys of partitions."""
CLOSE_TIMEOUT: Final = 5.0
POLL: Final = "poll"
"""The requester of every `poll`, so that each call confirms the records of the previous one."""
ANY_REQUESTER: Final = "anybody"
"""The requester after an error was raised: any later request confirms the record, even from a new loop."""
REWIND_TIMEOUTS: Final = Backoff(initial=1, factor=2, maximum=15, jitter=0)
"""The timeout of each attempt to rewind. A poll's own timeout may be too short for a slow disk."""
REWIND_BACKOFF_SECONDS: Final = 0.1
_UNAVAILABLE: Final = KafkaTimeoutError, NotEnoughReplicasError, OutcomeUnknownError, StoreBusyError
_ACTIONS: Final = {"skip": "skipped", "dead_letter": "sent to the dead letter topic"}


@lifecycle.guarded(exempt=("member_id", "assignment", "run"))
class ConsumerGroup(Generic[K, V], metaclass=AnswersHabits, built_from=Subscription):
    """A member of a consumer group, created by `Store.consumer_group`.

    Use it in a `with` block, from one thread at a time; any thread may call `stop` or `close`. Iterating over it yields
    records until `stop()` is called.

    Delivery is at least once. Requesting more records confirms the previous ones, and confirmed offsets are committed
    automatically (`enable_auto_commit`). After a `break` or an exception, the in-flight record is delivered again.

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
        for callback in callbacks:
            if callback is not None and not callable(callback):
                raise ConfigError(
                    f"the callback {callback!r} is not valid: pass a function of the group and partitions"
                )
        self.group_id = group_id
        self.settings = dict(settings)
        self._store = store
        self._backend = store._handle.backend
        self._subscription = subscription
        self._on_assigned, self._on_revoked, self._on_lost = callbacks
        self._wait = wait
        self._is_worker = is_worker
        self._forks = lifecycle.forks
        self._member: Member[Any] | None = None
        self._sends = SendBarrier(f"group {group_id!r}")
        self._in_flight: InFlight | InFlightBatch | None = None
        self._taking: Hashable = None
        """The partition whose records are being taken. If that is interrupted, its reader is ahead of its position."""
        self._requester: object = None
        self._stop_requested = False
        self._held: Member[Any] | None = None
        """The member whose offsets an open transaction will commit."""
        self._in_doubt: Mapping[Any, int] | None = None
        """While the member has to rewind: the offsets that its last commit may have stored."""
        self._rewind_attempt, self._resolving = 1, calls.Resumable()
        self._rewinding = Outage("rewinding a member of a consumer group")
        self._closer = Closer(group_id, threading.current_thread)
        self._has_left = False
        self._callback_depth = 0
        self._lock = threading.RLock()  # callbacks may commit and seek
        store._handle.children.add(self)

    def __del__(self) -> None:
        if getattr(self, "_member", None) is not None and self._forks == lifecycle.forks:
            self._on_revoked = None  # a callback could block the background thread
            lifecycle.leaked(self, self.close)

    def __repr__(self) -> str:
        return f"<ConsumerGroup {self.group_id!r}{'' if self._member else ', not entered'}>"

    # Entering and leaving

    def __enter__(self) -> Self:
        self.join()
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        self._sends.is_exit_clean = error is None
        with noted_on(error, f"leaving group {self.group_id!r}"):
            self.close()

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
            self._stop_requested, self._in_doubt = False, None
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
        if not self._store._handle.is_closed:  # closing the whole store is not a regular end for its readers
            self._closer.record()
        try:
            self._close()
        finally:
            if self._member is not None:  # another thread's call did not return in time
                self._closer.reset()

    def _close(self) -> None:
        if self._has_left:  # without the lock, which a callback that is closing the store may hold in another thread
            return
        if self._forks != lifecycle.forks or not self._backend.is_open:
            self._member = None
            self._sends.close()
            return

        # A thread whose loop was ended by `close` leaves its block next, while the last commit may still be running.
        timeout = DEFAULT_TIMEOUT if self._closer.is_another_caller() else CLOSE_TIMEOUT
        with _Call(self, needs_member=False, timeout=timeout):
            if not self.member_id:  # checked under the lock, because another thread may be joining or leaving
                return
            member = self._checked_member()
            self._interrupt()
            self._store_position(confirms=False)
            self._sends.is_leaving = True  # `on_revoked` may commit
            on_revoked, self._on_revoked = self._on_revoked, None  # it may call `close` too
            try:
                if self._in_doubt is None:
                    if self.settings["enable_auto_commit"] and member.uncommitted(member.positions):
                        self._sends.flush_before_leaving()
                    member.commit_confirmed()
                if on_revoked is not None and member.positions:
                    on_revoked(self, self.assignment)
            finally:
                self._on_revoked = on_revoked
                self._leave(member, is_final=self.settings["group_instance_id"] is None)

    def _leave(self, member: Member[Any], *, is_final: bool) -> None:
        if self._member is member:  # unless a callback has closed the group
            # An async iterator refers to this group, and that cycle would keep the member's file mapped.
            self._member = self._in_flight = self._requester = None
            self._sends.close()
            member.leave(is_final=is_final)
            self._has_left = True

    def stop(self) -> None:
        """Stop the iteration as if there were no more records. Safe to call from any thread or signal handler."""
        self._stop_requested = True
        self._wake()

    def _wake(self) -> None:
        """End the current run of records, or the wait for one. Any thread or signal handler may call this."""
        member = self._member
        self._interrupt()
        if member is not None and self._backend.is_open:
            member.wake()

    def _interrupt(self) -> None:
        run = self._in_flight
        if run is not None:
            run.interrupt()

    # Records

    def __iter__(self) -> Iterator[Record[K, V]]:
        """All records, without an end; waits while there are none. `stop()` ends it."""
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
        requester, ends = object(), self._ends(until, timeout)
        found = chain.from_iterable(runs(partial(self._next_run, requester, ends, timeout, max_records)))
        if max_records is None:
            return found
        some = map(itemgetter(1), zip(repeat(None, max_records), found, strict=False))  # `islice` ends at an error
        return chain(some, iter(partial(self._confirm, requester), None))  # calls it once, and yields nothing

    @lifecycle.call
    def _confirm(self, requester: object) -> None:
        """Confirm the last record when a caller asks for more than `max_records`."""
        with self._closer, _Call(self):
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
        size = self.settings["max_poll_records"] if max_records is None else max_records
        if type(size) is not int or size < 1:
            raise ConfigError(f"max_records={max_records!r} is not valid: pass 1 or more")
        return size

    @lifecycle.resumable
    def poll(self, timeout: float | None = 1.0, *, max_records: int | None = None) -> list[Record[K, V]]:
        """Fetch the next records, and confirm those returned by the previous call.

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
        batch = self._next_batch(POLL, None, limit, Deadline(timeout))
        return [] if batch is None else list(batch)

    @lifecycle.resumable
    def _next_batch(
        self, requester: object, ends: Ends, limit: int | None, deadline: Deadline, timer: BatchTimer | None = None
    ) -> RecordBatch[K, V] | None:
        with self._closer, _Call(self):
            self._begin_request(requester)
            if (taken := self._take_next(ends, limit, deadline, timer)) is None:
                return None
            self._in_flight = InFlightBatch(self._taking, taken[0])
            return taken[1]
        return None  # another thread has closed the group

    @lifecycle.resumable
    def _next_run(
        self, requester: object, ends: Ends, timeout: float | None, limit: int | None = None
    ) -> Iterator[Record[K, V]] | None:
        """Return the next run of records, or None at the end."""
        with self._closer, _Call(self):
            self._begin_request(requester)
            if (taken := self._take_next(ends, limit, Deadline(timeout))) is None:
                return None
            self._in_flight = run = InFlight(self._taking, *taken, self._checked_member().tracker(self._taking))
            if self._stop_requested or self._sends.needs_check:
                run.interrupt()
            return run.records
        return None  # another thread has closed the group

    def _take_next(
        self, ends: Ends, limit: int | None, deadline: Deadline, timer: BatchTimer | None = None
    ) -> tuple[Fetched, RecordBatch[K, V]] | None:
        """Wait for the next records, whose partition is then `_taking`. Returns None at the end, or the deadline."""
        while (partition := calls.within(deadline, self._next_partition, ends, deadline, timer)) is not None:
            try:
                if (taken := self._take(partition, limit, ends, deadline, timer)) is not None:
                    return taken
            except (KafkaTimeoutError, OutcomeUnknownError):  # of a dead letter, which the next call resolves
                if self._backend.is_remote and deadline.passed():
                    break
                raise
        return None

    def _begin_request(self, requester: object) -> None:
        """Confirm the records last delivered to this requester, and make it the current one."""
        self._store_position(confirms=self._requester in (requester, ANY_REQUESTER))
        self._requester = requester

    def _ends(self, until: Literal["end"] | None, timeout: float | None = None) -> Ends:
        """Return the current end of each subscribed partition, or None to read without an end."""
        self._refuse_forked()
        self._backend.check_open()
        self._closer.check_open()
        if until is None:
            return None
        return MovingEnds(self._backend.topics, calls.patiently(timeout, self._checked_member().end_offsets))

    def _next_partition(self, ends: Ends, deadline: Deadline, timer: BatchTimer | None) -> Hashable:
        """Wait for a partition that has records. Returns None at the end, or when the deadline passes."""
        requester = self._requester
        while True:
            member = self._checked_member()
            if self._in_doubt is not None and not self._wait_for_rewind(deadline):
                return None
            if self._sends.failed or self._sends.needs_check:  # saves a call for each request
                self._sends.check()
            member.sync()
            if self._in_flight is not None:  # a callback asked for records, and now the loop asks for more
                self._store_position(confirms=self._requester in (POLL, ANY_REQUESTER))
            self._requester = requester
            if self._stop_requested:
                self._stop_requested = False
                return None
            lifecycle.before_waiting()
            partition: Hashable = member.ready(ends)
            if partition is not None and timer is not None:
                partition = timer.due_partition(member, ends)
                if partition is None:
                    self._sleep(timer.seconds_to_wait())
                    continue
            if partition is not None:
                return partition

            if member.wait(ends, deadline):
                continue
            self._sends.check()  # at the end, the member has flushed the last sends
            if ends is None or deadline.passed() or not ends.extend_at_end(member.positions, member.owned):
                return None

    def _sleep(self, seconds: float) -> None:
        """Sleep briefly. With asyncio this ends the step, so that a canceled task is noticed."""
        if self._wait is None or self._backend.is_remote:  # an event loop waits only for a local store
            clock.sleep(seconds)
        if self._wait is not None:
            self._wait(NO_LOGS, never, Deadline(seconds))

    def _take(
        self, partition: Hashable, limit: int | None, ends: Ends, deadline: Deadline, timer: BatchTimer | None
    ) -> tuple[Fetched, RecordBatch[K, V]] | None:
        """Take a partition's next records, up to the first that cannot be decoded. None if there are none."""
        member = self._checked_member()
        position = member.positions[partition]
        self._taking = partition
        try:
            if timer is None:
                fetched = member.take(partition, limit, ends)
            else:
                fetched = member.take_batch(partition, timer.max_records, ends)
        except CorruptRecordError:  # the reader has moved past the damage
            self._taking = None
            raise
        if ends is not None and (fetched is None or has_gaps(position, fetched.columns.offsets)):
            ends.extend({partition: position}, member.owned)
        if fetched is None:
            self._taking = None
            return None
        try:
            return fetched, decode_batch(fetched)
        except DeserializationError as error:
            if error.record is None:  # one by one they can be decoded: the user's serde is not consistent
                raise
            good = bisect_left(fetched.columns.offsets, error.record.offset)
            if not good:
                calls.within(
                    deadline, self._handle_undecodable, partition, member.shorten(partition, fetched, 1), error
                )
                return None
        fetched = member.shorten(partition, fetched, good)
        return fetched, decode_batch(fetched)

    def _handle_undecodable(self, partition: Hashable, fetched: Fetched, error: DeserializationError) -> None:
        """Apply `on_error` to the partition's next record, which cannot be decoded."""
        policy, text = self.settings["on_error"], str(error)
        self._in_flight = InFlightBatch(partition, fetched)
        if policy == "dead_letter":
            try:
                self._send_dead_letter(partition, fetched, undecodable(error), 0)
            except RecordTooLargeError as too_large:  # on Apache Kafka
                policy, text = "raise", f"{text}; it does not fit the dead letter topic: {too_large}"
            except BaseException as failure:
                self._store_position(confirms=False)
                if isinstance(failure, FencedMemberError):  # another member owns the partition now
                    return
                raise
        if policy == "raise":
            self._requester = ANY_REQUESTER
            fix = "" if self.settings["dead_letter"] else f". To avoid this error, pass {CHOICES}"
            raise DeserializationError(f"{text}; reading continues with the next record{fix}", error.record) from error
        rarely.warning("group %r: %s; %s", self.group_id, text, _ACTIONS[policy])
        self._store_position(confirms=True)

    def _send_dead_letter(self, partition: Hashable, fetched: Fetched, why: str, tries: int) -> None:
        """Append the first of these records to the dead letter topic, and commit its offset in the same transaction."""
        member, topics = self._checked_member(), self._backend.topics
        source, number, columns = fetched.source, fetched.partition, fetched.columns
        target = TopicEncoder(
            topics.get(self.settings["dead_letter"]), resolve_key(None), resolve(None), topics.current
        )
        letter = dead_letter_append(target, (source.topic.name, number), columns, 0, self.group_id, tries, why)
        self._sends.flush()
        commit = LetterCommit([letter], priority=Priority.COPYING)
        commit.member_offsets = MemberOffsets(member, {partition: columns.offsets[0] + 1})
        try:
            self._store._handle.writer.commit_transaction(commit, DEFAULT_TIMEOUT)
        except BaseException as error:
            if any(isinstance(one, OutcomeUnknownError) for one in (error, error.__cause__)):
                self._begin_rewind(commit.member_offsets.offsets)
            raise
        member.record_commit(commit.member_offsets.offsets)

    def _store_position(self, *, confirms: bool) -> None:
        """Store the position of the in-flight records: after the last one, or with `confirms=False` before it."""
        member, run, taking = self._member, self._in_flight, self._taking
        if member is not None and run is None and taking in member.positions:
            member.confirm_up_to(taking, member.positions[taking], is_consumed=False)
        if member is not None and run is not None and run.partition in member.positions:
            position = run.position(confirms=confirms)
            member.confirm_up_to(run.partition, position, is_consumed=position > run.columns[-1])
        self._in_flight = self._taking = None  # last: if Ctrl-C interrupts this, the next call repeats it

    def _refuse_forked(self) -> None:
        if self._forks != lifecycle.forks:
            raise ForkedError(f"this membership of {self.group_id!r} is the parent process's: join in the child")

    def _checked_member(self) -> Member[Any]:
        if (member := self._member) is None:
            raise ClosedError(f"group {self.group_id!r} is used outside of its block: enter it with `with`")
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
                in-flight one.
            metadata: Strings to store with `offsets`, by partition.

        Raises:
            FencedMemberError: This member does not own all the partitions, or lost one after its records were
                delivered. Nothing was committed.
            TransactionStateError: An open transaction controls this member's offsets.
            DeliveryError: An earlier send of this process has failed, and its error was not taken.
            KafkaTimeoutError: Earlier sends were not stored within 30 s, or the broker did not respond in time.
        """
        with _Call(self):
            member = self._checked_member()
            self._refuse_transaction("commit()")
            self._rewind(DEFAULT_TIMEOUT)
            self._sends.flush()
            if offsets is not None:
                wanted, texts = check_offsets(offsets, metadata)
                by_key = {self._key_of(one): offset for one, offset in wanted.items()}
                member.commit(by_key, {self._key_of(one): text for one, text in texts.items()}, is_explicit=True)
                return
            member.commit(self._delivered(member), {}, is_explicit=False)
            member.has_forfeited = False
            if self._in_flight is not None:
                self._in_flight.commit()

    def _refuse_transaction(self, call: str) -> None:
        if self._held is not None:
            raise TransactionStateError(f"{call} of {self!r} while a transaction holds its offsets: end that first")

    def _delivered(self, member: Member[Any]) -> dict[Any, int]:
        """Return the offsets after the uncommitted records that were delivered, including the in-flight one."""
        offsets = member.uncommitted(member.positions)
        if self._in_flight is not None:
            offsets[self._in_flight.partition] = self._in_flight.position(confirms=True)
        return offsets

    def committed(self) -> dict[TopicPartition, int | None]:
        """Look up the group's committed offsets.

        Returns:
            The committed offset of each of this member's partitions, or `None` for a partition without one.
        """
        with _Call(self):
            member = self._checked_member()
            return {name: member.committed(key) for key, name in self._partitions().items()}

    def position(self) -> dict[TopicPartition, int]:
        """Look up this member's positions.

        Returns:
            The offset of the next record in each assigned partition. An in-flight record still counts as the next one.

        Raises:
            KafkaTimeoutError: The rewind after a failed or aborted transaction is still pending. Try again.
        """
        with _Call(self):
            self._rewind(DEFAULT_TIMEOUT)
            found = dict(self._checked_member().positions)
            if self._in_flight is not None:
                found[self._in_flight.partition] = self._in_flight.position(confirms=False)
            return {name: found[key] for key, name in self._partitions().items()}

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
            self._rewind(DEFAULT_TIMEOUT)
            key = self._key_of(partition)
            first, end = member.bounds(key)
            if offset == "latest" and self.settings["isolation_level"] == "read_committed":
                topic, number = member.owned[key]
                _, end = self._backend.topics.stable_bounds(topic, [number])[number]
            wanted: Any = {"earliest": first, "latest": end}.get(offset, offset) if isinstance(offset, str) else offset
            if type(wanted) is not int or not first <= wanted <= end:
                raise OffsetOutOfRangeError(
                    f"offset {offset!r} is outside of {partition[0]!r}, partition {partition[1]}, which has offsets "
                    f"{first} to {end}"
                )
            if self.settings["enable_auto_commit"]:
                self._sends.flush()
            if self._in_flight is not None and self._in_flight.partition == key:
                self._in_flight.interrupt()
                self._store_position(confirms=False)
            member.seek(key, wanted)

    def pause(self, partitions: Iterable[TopicPartition]) -> None:
        """Suspend delivery from partitions until `resume` is called. They remain assigned to this member.

        Args:
            partitions: The partitions to pause.

        Raises:
            FencedMemberError: A partition is not assigned to this member.
        """
        with _Call(self):
            paused = self._checked_member().paused
            paused.update([self._key_of(one) for one in partitions])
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
            self._checked_member().paused.difference_update([self._key_of(one) for one in partitions])

    def lag(self) -> dict[TopicPartition, int]:
        """Measure the lag from this member's positions. `Admin.groups` measures it from the committed offsets.

        Returns:
            The number of offsets left to read in each assigned partition.
        """
        with _Call(self):
            positions = self.position()
            ends = {name: self._checked_member().bounds(key)[1] for key, name in self._partitions().items()}
            return {name: max(0, end - positions[name]) for name, end in ends.items()}

    def members(self) -> dict[str, list[TopicPartition]]:
        """List the members of the group.

        Returns:
            The assigned partitions, by member id.
        """
        with _Call(self):
            return self._checked_member().members()

    def _partitions(self) -> dict[Hashable, TopicPartition]:
        """Return this member's partitions by their keys. Any thread may call this."""
        if (member := self._member) is None:
            return {}
        owned = dict(member.owned)
        return {
            key: TopicPartition(owned[key][0].name, owned[key][1]) for key in list(member.positions) if key in owned
        }

    def _key_of(self, partition: TopicPartition) -> Hashable:
        name, number = check_partition(partition)
        owned: Mapping[Hashable, tuple[TopicState, int]] = self._checked_member().owned
        for key, (topic, other) in owned.items():
            if (topic.name, other) == (name, number):
                return key
        raise FencedMemberError(
            f"{name!r}, partition {number}, is not this member's: its partitions are {self.assignment}"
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
            if self._held is not None:
                raise TransactionStateError(f"group {self.group_id!r} is already in a transaction: end that one first")
            is_rebalancing = self._callback_depth > 0
            if not is_rebalancing and self._in_doubt is None and not member.uncommitted(self._delivered(member)):
                member.sync()  # otherwise this could release an in-flight record
            self._held = member
            member.hold(True)

    def _transaction_offsets(self) -> MemberOffsets | None:
        """Return the offsets for the transaction to commit. Raises `FencedMemberError`, `ClosedError`."""
        with _Call(self):
            member = self._checked_member()
            if member is not self._held or member.has_forfeited:
                raise FencedMemberError(
                    f"this member was removed from group {self.group_id!r}, or lost partitions after their records "
                    "were delivered, and other members get those records: iterate again, and begin the transaction "
                    "before you take records"
                )
            offsets = member.uncommitted(self._delivered(member)) if self._in_doubt is None else {}
            if offsets:
                self._sends.flush()
            # A replay that ends at the committed offset would leave no trace from which `_rewind` learns its outcome.
            replays = {key: at for key, at in member.seek_offsets.items() if key in offsets and at != offsets[key]}
            if replays := {key: at for key, at in replays.items() if member.committed(key) == offsets[key]}:
                member.commit(replays, {}, is_explicit=True)
            return MemberOffsets(member, offsets) if offsets else None

    def _end_transaction(self, offsets: Mapping[Any, int], *, is_committed: bool) -> None:
        """Record the offsets that the transaction has committed; or else rewind, given those that it may have."""
        member, self._held = self._held, None
        if member is None:
            return
        member.hold(False)
        member.has_forfeited = False
        if member is not self._member or not self._backend.is_open:
            return
        if is_committed:
            with contextlib.suppress(ClosedError, ConcurrentUseError), _Call(self):  # the commit has succeeded
                member.record_commit(offsets)
                if self._in_flight is not None:
                    self._in_flight.commit()
            return
        if self._in_doubt is None:
            self._begin_rewind(offsets)
            if not offsets:
                with contextlib.suppress(*_UNAVAILABLE), _Call(self):
                    self._rewind(REWIND_TIMEOUTS.initial)

    def _begin_rewind(self, in_doubt: Mapping[Any, int]) -> None:
        self._in_doubt, self._rewind_attempt, self._resolving = in_doubt, 1, calls.Resumable()
        self._interrupt()
        self._in_flight = self._taking = None

    def _rewind(self, timeout: float) -> None:
        """Return to the offsets that the store has, if that is due. Raises `KafkaTimeoutError`."""
        member, offsets = self._checked_member(), self._in_doubt
        if offsets is None:
            return
        try:
            if offsets:
                self._resolving.run(partial(self._store._handle.writer.resolve_in_doubt, timeout), is_repeatable=True)
                sought = offsets.keys() & member.seek_offsets.keys()
                member.record_commit({key: offsets[key] for key in sought if member.committed(key) == offsets[key]})
            member.rewind(timeout)
        except _UNAVAILABLE as error:
            raise KafkaTimeoutError(
                f"group {self.group_id!r} cannot tell where to continue after its last transaction ({error}): try again"
            ) from error
        self._in_doubt = None

    def _wait_for_rewind(self, deadline: Deadline) -> bool:
        """Try to rewind until that succeeds. Return False at the deadline, or after `stop`."""
        while not self._stop_requested:
            lifecycle.before_waiting()
            try:
                self._rewind(REWIND_TIMEOUTS.delay(self._rewind_attempt))
            except KafkaTimeoutError as error:
                self._rewinding.fail(error)
                self._rewind_attempt += 1
            else:
                self._rewinding.end()
                return True
            if deadline.passed():
                break
            self._sleep(min(REWIND_BACKOFF_SECONDS, deadline.left()))
        self._stop_requested = False
        return False

    # Workers

    @accepts_numpy
    def run(
        self,
        handler: Callable[[Record[K, V]], object] | Callable[[Record[K, V], Any], object],
        *,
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
        runs, regardless of `max_poll_interval_ms`.

        A record fails permanently if all its attempts fail, if it crashes its worker or the whole pool three times, or
        if it cannot be deserialized. If neither `on_error` nor `dead_letter` is passed, the group's settings apply.

        Args:
            handler: A module-level function, plain or `async def`, that takes a record. Returning confirms the record.
            workers: The number of processes to spawn.
            concurrency: How many calls of an async handler each worker runs at a time, 1 to 1000. They are for
                different partitions, so each partition stays in order.
            lifespan: Each worker's startup and shutdown: a module-level generator function that yields once, or a
                function that returns a context manager. It may be asynchronous if the handler is. What it yields,
                unless that is `None`, is the handler's second argument.
            retries: How many times to retry a record after the handler raises. `None` means 4. Only its own
                partition waits.
            backoff: The delays between attempts: a `Backoff`, or seconds for a fixed delay. `None` means `Backoff()`:
                about 1 s, 5 s, 25 s and 125 s. A handler may raise `RetryAfter`, `Defer` or `DoNotRetry` instead.
            job_timeout: Seconds that one call of the handler may take, or `None` for no limit. Exceeding it is a failed
                attempt. An async handler is canceled; the worker is killed if it blocks, or has not ended 5 s later.
            max_jobs: Replace a worker with a new process after this many calls of the handler, failed ones included,
                which frees memory that the handler leaks. `None` means no limit.
            on_error: What to do with a permanently failed record: "raise" stops the pool, "skip" logs the record, and
                "dead_letter" sends it to the dead letter topic in the same commit as its offset.
            dead_letter: The dead letter topic or its name. Implies `on_error="dead_letter"`.
            until: "end" returns when the group, including any other members, has finished the records that existed at
                the start. `None` keeps running, and first waits for topics that do not exist yet.

        Raises:
            WorkerError: A record failed permanently and `on_error` is "raise", no worker could start, the lifespan
                raised an exception, or the handler returned an awaitable.
            ConfigError: An argument is invalid, the handler is not importable, or `enable_auto_commit` is false.
            ConcurrentUseError: This member is already in use.
            UnknownTopicError: The dead letter topic does not exist; or another one does not, and `until` is "end".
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


def _check_reading(until: object, max_records: int | None, timeout: float | None) -> None:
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
        if (group := self._group()) is not None and group._on_assigned is not None:
            self._run(group._on_assigned, group, partitions)

    def on_revoked(self, partitions: list[TopicPartition]) -> None:
        if (group := self._group()) is not None and group._on_revoked is not None:
            self._run(group._on_revoked, group, partitions)

    def on_lost(self, partitions: list[TopicPartition]) -> None:
        if (group := self._group()) is not None:
            group._interrupt()
            group._in_flight = None
            if partitions and (callback := group._on_lost or group._on_revoked) is not None:
                self._run(callback, group, partitions)

    @staticmethod
    def _run(callback: Callable[..., object], group: ConsumerGroup[Any, Any], partitions: list[TopicPartition]) -> None:
        """Run a callback. If it closes the group, abort the rebalance, which would otherwise join again."""
        member = group._member
        group._callback_depth += 1
        try:
            calls.unlimited(callback, group, partitions)
        finally:
            group._callback_depth -= 1
        if group._member is not member:
            raise ClosedError(f"group {group.group_id!r} was closed by its rebalance callback")

    def interrupt(self) -> None:
        if (group := self._group()) is not None:
            group._interrupt()

    def is_stopping(self) -> bool:
        return (group := self._group()) is None or group._stop_requested


class _Call:
    """One call on a group. It refuses a second thread, a forked child, a closed store, and a group not entered."""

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
        """For `close`: stop the thread that uses the group, and return whether it finished its call in time."""
        if not self._timeout:
            return False
        self._group.stop()
        return self._group._lock.acquire(timeout=self._timeout)

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._group._lock.release()
