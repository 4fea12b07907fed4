"""Answers a program's requests for a consumer group's records: it waits for them, takes them and decodes them.

A request confirms only the records that were delivered to the same requester: one iterator, or all calls of `poll`.
That is how a new loop gets the in-flight records again. If a rebalance callback polls, those records are confirmed when
the enclosing loop continues.

`on_error` determines what happens to a record that cannot be deserialized. If the error is raised, the position stays
at that record, so each request that reaches it raises the error again.

`calls.within(deadline, work, ...)` applies the deadline to every request that `work` makes to a server. A signal
handler's `close()` is deferred while a call is running. So that it need not wait for a record,
`lifecycle.before_waiting()` then unwinds the `@lifecycle.resumable` method, which runs again after the close.
"""

from bisect import bisect_left
from collections.abc import Callable, Hashable, Iterator
from functools import partial
from typing import Any, Final, Literal

from kafkalite.api import enclosing
from kafkalite.api.batches import RecordBatch, decode_batch
from kafkalite.api.enclosing import may_be_enclosed
from kafkalite.api.groups.batch_timer import BatchTimer
from kafkalite.api.groups.in_flight import InFlight, InFlightBatch
from kafkalite.api.groups.loops import Loops
from kafkalite.api.groups.positions import Positions
from kafkalite.api.groups.session import Call, Session
from kafkalite.api.groups.subscription import CHOICES
from kafkalite.api.handle import DEFAULT_TIMEOUT
from kafkalite.backend import calls
from kafkalite.backend.catch_up import MovingEnds, has_gaps
from kafkalite.backend.dead_letter import dead_letter as dead_letter_append
from kafkalite.backend.encoder import TopicEncoder
from kafkalite.backend.operation import Priority
from kafkalite.backend.protocols import Fetched, LetterCommit, Member, MemberOffsets
from kafkalite.errors import (
    CorruptRecordError,
    DeserializationError,
    FencedMemberError,
    KafkaTimeoutError,
    OutcomeUnknownError,
    RecordTooLargeError,
)
from kafkalite.formats.records.dead_letter import undecodable
from kafkalite.formats.serde import resolve, resolve_key
from kafkalite.model import Record
from kafkalite.runtime.log import rarely
from kafkalite.runtime.noop import do_nothing
from kafkalite.system import lifecycle
from kafkalite.system.clock import Deadline

Ends = MovingEnds[Any] | None
"""The offsets at which an iteration ends, by the member's keys of partitions."""
POLL: Final = "poll"
"""The requester of every `poll`, so that each call confirms the records of the previous one."""
_LOGGED_ACTIONS: Final = {"skip": "skipped", "dead_letter": "sent to the dead letter topic"}


class Fetcher:
    """Delivers the records of one member."""

    def __init__(self, session: Session, positions: Positions) -> None:
        self._session = session
        self._positions = positions
        self.requester: object = None
        """The requester that received the in-flight records."""
        self.check_delivery: Callable[[], None] = do_nothing
        """Raises an error if a request would confirm records whose output is in the enclosing transaction."""
        if session.settings["enable_auto_commit"]:
            self.check_delivery = partial(enclosing.refuse_delivery, session.backend, session.group_id)

    def ends(self, until: Literal["end"] | None, timeout: float | None = None) -> Ends:
        """Return the current end of each subscribed partition, or None to read without an end."""
        session = self._session
        session.refuse_forked()
        session.backend.check_open()
        session.closer.check_open()
        if until is None:
            return None

        # `patiently` allows a few seconds even if `timeout` is shorter.
        end_offsets = calls.patiently(timeout, session.checked_member().end_offsets)
        return MovingEnds(session.backend.topics, end_offsets)

    def next_batch(
        self, requester: object, ends: Ends, limit: int | None, deadline: Deadline, timer: BatchTimer | None = None
    ) -> tuple[RecordBatch[Any, Any], Loops] | None:
        """Confirm the requester's previous batch, and return the next one with its loops, or None if there is none."""
        session = self._session
        with session.closer, Call(session):
            self._begin_request(requester)
            next_records = self._take_next(ends, limit, deadline, timer)
            if next_records is None:
                return None

            fetched, batch = next_records
            in_flight = InFlightBatch(self._positions.taking_from, fetched)
            session.in_flight = self._positions.batch = in_flight
            return batch, in_flight.loops

        # `closer` has suppressed an error, because another thread has closed the group.
        return None

    def next_run(
        self, requester: object, ends: Ends, timeout: float | None, limit: int | None = None
    ) -> Iterator[Record[Any, Any]] | None:
        """Confirm the requester's previous records, and return the next run. Returns None at the end, or a timeout."""
        session = self._session
        with session.closer, Call(session):
            self._begin_request(requester)
            next_records = self._take_next(ends, limit, Deadline(timeout))
            if next_records is None:
                return None

            fetched, batch = next_records
            # The run passes each offset to this function before it delivers the record, which confirms the earlier
            # records.
            store_offset = session.checked_member().tracker(self._positions.taking_from)
            session.in_flight = run = InFlight(
                self._positions.taking_from, fetched, batch, store_offset, self.check_delivery
            )
            if session.settings["enable_auto_commit"]:
                # The program may begin a transaction in the middle of the run, and ask for the next record inside it.
                enclosing.on_next_entry[id(session)] = run.check_each_record

            # If `wake` was called while the records were being taken, it found no run to interrupt.
            if session.stop_requested or session.sends.needs_check:
                run.interrupt()
            return run.records

        # `closer` has suppressed an error, because another thread has closed the group.
        return None

    def confirm(self, requester: object) -> None:
        """Confirm the last record when a caller asks for more than `max_records`."""
        session = self._session
        with session.closer, Call(session):
            self.check_delivery()
            if self.requester is requester:
                self._positions.store_position(confirms=True)
                session.sends.check()

    def _begin_request(self, requester: object) -> None:
        """Confirm the records last delivered to this requester, and make it the current one."""
        if may_be_enclosed():
            self.check_delivery()
        self._positions.begin_request(confirms=self.requester is requester)
        self.requester = requester

    def _take_next(
        self, ends: Ends, limit: int | None, deadline: Deadline, timer: BatchTimer | None = None
    ) -> tuple[Fetched, RecordBatch[Any, Any]] | None:
        """Wait for the next records, and return them both raw and decoded. Their partition is then `taking_from`.

        Returns None at the end, at the deadline, or after `stop`.
        """
        while True:
            partition = calls.within(deadline, self._next_partition, ends, deadline, timer)
            if partition is None:
                return None

            try:
                next_records = self._take(partition, limit, ends, deadline, timer)
            except KafkaTimeoutError, OutcomeUnknownError:
                # The commit of a dead letter ran out of time. The next call resolves its outcome.
                if self._session.backend.is_remote and deadline.passed():
                    return None
                raise
            if next_records is not None:
                return next_records

    def _next_partition(self, ends: Ends, deadline: Deadline, timer: BatchTimer | None) -> Hashable:
        """Wait for a partition with records, and return its key. Returns None at the end, the deadline, or `stop`."""
        session = self._session
        # Sends that cannot be stored are tried only once. Those after the start do not matter to a read with ends.
        may_store_sends = ends is None
        while True:
            member = session.checked_member()
            if self._positions.offsets_in_doubt is not None and not self._positions.wait_for_rewind(deadline):
                return None
            self._sync(member)
            if session.stop_requested:
                session.stop_requested = False
                return None

            lifecycle.before_waiting()
            partition: Hashable = member.ready(ends)
            has_records = partition is not None
            if has_records and timer is not None and self._needs_backlogs(timer):
                partition = timer.due_partition(member, ends)
            if partition is not None:
                return partition

            if may_store_sends and session.has_own_sends():
                may_store_sends = False
                session.store_own_sends(deadline.timeout())
                continue
            if has_records and timer is not None:
                session.sleep(timer.seconds_to_wait())
                continue

            # At the ends or the deadline, `wait` makes the automatic commit, and returns False.
            if member.wait(ends, deadline):
                continue

            # At the end, the member has flushed the last sends, which may have failed.
            session.sends.check()
            if ends is None or deadline.passed():
                return None
            # Compaction may have replaced unread records with later ones. The iteration then continues to those.
            if not ends.extend_at_end(member.positions, member.owned):
                return None

    def _sync(self, member: Member[Any]) -> None:
        """Raise the error of a failed send, and apply the group's changes."""
        session = self._session
        # `check` does nothing unless one of these is set. Testing them here saves a call for each request.
        if session.sends.failed or session.sends.needs_check:
            session.sends.check()
            if session.settings["enable_auto_commit"] and member.uncommitted(member.positions):
                session.sends.check_space()

        # `sync` runs the rebalance callbacks. If one of them polls, it changes the requester, and leaves records in
        # flight. Those are confirmed now that the enclosing loop asks for more.
        requester = self.requester
        member.sync()
        if session.in_flight is not None:
            self._positions.begin_request(confirms=self.requester is POLL)
        self.requester = requester

    def _needs_backlogs(self, timer: BatchTimer) -> bool:
        """Return whether the timer has to count the unread records before a ready partition is read."""
        # A remote member fills its buffer while it counts, and the timer lets its partitions take turns.
        return timer.max_wait > 0 or self._session.backend.is_remote

    def _take(
        self, partition: Hashable, limit: int | None, ends: Ends, deadline: Deadline, timer: BatchTimer | None
    ) -> tuple[Fetched, RecordBatch[Any, Any]] | None:
        """Take a partition's next records, up to the first that cannot be decoded, and return them raw and decoded.

        Returns None if there are none, or if `on_error` has disposed of the first one.
        """
        member = self._session.checked_member()
        position = member.positions[partition]
        self._positions.taking_from = partition
        try:
            if timer is None:
                fetched = member.take(partition, limit, ends)
            else:
                fetched = member.take_batch(partition, timer.max_records, ends)
        except CorruptRecordError:
            # The reader has moved past the damage, and must not be returned to it.
            self._positions.taking_from = None
            raise

        # Compaction may have removed the missing offsets in favor of records after the end.
        if ends is not None and (fetched is None or has_gaps(position, fetched.columns.offsets)):
            ends.extend({partition: position}, member.owned)
        if fetched is None:
            self._positions.taking_from = None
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
        session = self._session
        policy = session.settings["on_error"]
        message = str(error)
        session.in_flight = InFlightBatch(partition, fetched)

        if policy == "dead_letter":
            try:
                next_offset = fetched.columns.offsets[0] + 1
                self.send_dead_letter(partition, fetched, undecodable(error), delivery_count=0, next_offset=next_offset)
            except RecordTooLargeError as size_error:
                # Apache Kafka refuses a dead letter that its added headers have made too large.
                policy = "raise"
                message = f"{message}; it does not fit the dead letter topic: {size_error}"
            except BaseException as failure:
                self._positions.store_position(confirms=False)
                if isinstance(failure, FencedMemberError):
                    # Another member owns the partition now, and will handle the record.
                    return
                raise

        if policy == "raise":
            self._positions.store_position(confirms=False)
            message += "; the record is not confirmed, and comes again even if you catch this error. To get past it, "
            if session.settings["dead_letter"]:
                message += "use group.seek(), or pass on_error='skip' instead of dead_letter"
            else:
                message += f"pass {CHOICES}"
            raise DeserializationError(message, error.record) from error

        rarely.warning(
            "group %r: %s; %s", session.group_id, message, _LOGGED_ACTIONS[policy], is_essential=policy == "skip"
        )
        self._positions.store_position(confirms=True)

    def send_dead_letter(
        self, partition: Hashable, fetched: Fetched, reason: str, delivery_count: int, next_offset: int
    ) -> None:
        """Append the first of these records to the dead letter topic, and commit an offset in the same transaction."""
        session = self._session
        member = session.checked_member()
        topics = session.backend.topics
        letter_topic = topics.get(session.settings["dead_letter"])
        # The letter copies the serialized key and value, so the encoder gets the serdes for plain bytes.
        encoder = TopicEncoder(letter_topic, resolve_key(None), resolve(None), topics.current)
        source = (fetched.source.topic.name, fetched.partition)
        letter = dead_letter_append(encoder, source, fetched.columns, 0, session.group_id, delivery_count, reason)

        # The offset also passes all earlier records, so whatever was sent for those must be stored first.
        session.sends.flush()

        # A `LetterCommit` is exempt from the limits on a user's records. The priority lets it use a part of a full
        # store's reserve.
        commit = LetterCommit([letter], priority=Priority.COPYING)
        commit.member_offsets = MemberOffsets(member, {partition: next_offset})
        try:
            session.store._handle.writer.commit_transaction(commit, DEFAULT_TIMEOUT)
        except BaseException as error:
            # An interrupt, such as Ctrl-C, reports an unknown outcome as its cause.
            if isinstance(error, OutcomeUnknownError) or isinstance(error.__cause__, OutcomeUnknownError):
                self._positions.begin_rewind(commit.member_offsets.offsets)
            raise
        member.record_commit(commit.member_offsets.offsets)
