"""A worker's side of a consumer group: which records are next, and what their outcome does to their partition.

Its `Order` says which records may run, and keeps the confirmed positions. Only a single record uses up attempts:

    what has failed                                    what follows
    a single record, or a transaction's first one      a retry; without attempts left, what `on_error` says
    a later record of a transaction                    the records before it run again, and are committed
    a batch                                            its halves run; with `RetryAfter` or `Defer`, it waits as a whole
    a commit, by a conflict, fencing or an outage      the same records run again, unless they were stored

The supervisor keeps the `History` of the records that have failed, so a partition can move to another worker while one
waits for its retry. It has no history of other pools; `crash_marks` tell of their crashes.

With order by key, a commit's metadata lists the finished records after the offset (`finished_note`). `ends` is None
except in a burst.
"""

import logging
from bisect import bisect_left
from collections.abc import Collection, Hashable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from kafkalite import errors
from kafkalite.api.batches import RecordBatch, decode_batch, unshare_columns
from kafkalite.api.consumer_group import Callback, ConsumerGroup
from kafkalite.api.groups.batch_timer import BatchTimer
from kafkalite.api.retries import expires_within
from kafkalite.api.store import Store
from kafkalite.backend import retry_note, wait_notes
from kafkalite.backend.protocols import MemberOffsets, Subscription
from kafkalite.formats.records.dead_letter import undecodable, with_traceback
from kafkalite.model import Record, TopicPartition
from kafkalite.runtime.log import rarely
from kafkalite.runtime.noop import always
from kafkalite.system import clock
from kafkalite.system.backoff import Backoff
from kafkalite.system.clock import Deadline
from kafkalite.workers import finished_note
from kafkalite.workers.attempt import Attempt
from kafkalite.workers.burst import Burst
from kafkalite.workers.crash_marks import RANGE_RECORDS, CrashMark, CrashMarks
from kafkalite.workers.failures import NO_EXCEPTION, AttemptFailure, failure_with_stack
from kafkalite.workers.history import NO_HISTORY, BatchLimit, History, PartitionHistory
from kafkalite.workers.key_order import LOOKAHEAD_RECORDS, KeyOrder
from kafkalite.workers.messages import (
    BatchFailed,
    HistoryRequest,
    Job,
    Retrying,
    TurnRequest,
    position_text,
)
from kafkalite.workers.order import AttemptRecords, Ends, Order, owns
from kafkalite.workers.partition_order import PartitionOrder
from kafkalite.workers.reporting import fail_pool, give_up, log_failure
from kafkalite.workers.supervisor_link import SupervisorLink
from kafkalite.workers.suspects import MAX_CRASHES
from kafkalite.workers.transactions import Transactions
from kafkalite.workers.work import POLL_SECONDS, RunningAttempts, log_retry, retry_or_discard

MAX_CONFLICTS: Final = 10
"""After this many conflicts in a row, a batch is halved. Halving it sooner made contended pipelines far slower."""
MAX_ERROR_RERUNS: Final = 3
"""How often an exception after outdated reads uses no attempt. The handler itself may have changed those keys."""
CONFLICT_BACKOFF: Final = Backoff(initial=0.002, factor=2, maximum=0.25, jitter=1)
OUTAGE_SECONDS: Final = 0.25
"""The pause after a commit that the store could not accept for now."""
OUTAGE_BACKOFF: Final = Backoff(initial=OUTAGE_SECONDS, factor=2, maximum=10, jitter=0)
"""The same for a transaction, whose handler runs again each time."""
OUTSIDE_KILLS: Final = (
    " (a kill from outside, such as kill -9 or the out-of-memory killer, counts too; in that case, run the pool again)"
)
"""The note for a record that has killed its workers. A pool cannot tell such a kill from a crash of the handler."""
SLOW_CALL_MS: Final = 5000
"""A call that has run for this long is noted with its offset. The calls are checked at the same interval."""
LETTER_RETRY_SECONDS: Final = 5.0
MAX_SLEEP_SECONDS: Final = 0.2
"""The longest wait during which a worker notices neither a stop nor a rebalance."""
RESOLVE_SECONDS: Final = 15.0
"""The timeout of each request for the outcome of a commit."""
_OUTAGES: Final = (errors.TransientError, errors.NotLeaderError, errors.KafkaTimeoutError, errors.SequenceError)
_CONFLICTS: Final = (errors.OffsetConflictError, errors.NotScheduledError)
_REFUSED_RECORDS: Final = (errors.RecordTooLargeError, errors.InvalidRecordError, errors.InvalidTimestampError)
"""The errors of a commit that the output of a single record can cause."""


@dataclass(slots=True)
class _PartitionState:
    """What the worker knows about one of its partitions."""

    topic_id: bytes
    log_id: int
    history: PartitionHistory
    already_finished: set[int]
    """With order by key: the offsets that previous owners have finished, and that this worker has yet to skip."""
    conflicts: int = 0
    """This and the next two count the reruns since the last progress that have used no attempt, by cause."""
    error_reruns: int = 0
    refused_commits: int = 0
    slow_offset: int = -1
    """The last offset that was committed with the note of a slow call."""
    later_notes: dict[int, str] = field(default_factory=dict)
    """With order by key: the retry notes that wait until the earlier records are finished, by offset."""

    def reset_reruns(self) -> None:
        """Forget the reruns that have used no attempt, after progress or a failed attempt."""
        self.conflicts = 0
        self.error_reruns = 0
        self.refused_commits = 0


class ConsumerWork:
    """The `Work` of a consumer group."""

    def __init__(self, store: Store, running: RunningAttempts, job: Job, link: SupervisorLink) -> None:
        handling = job.handling
        self._store = store
        self._running = running
        self._job = job
        self._link = link

        self._auto_commits = not handling.is_transactional and not handling.orders_by_key
        self._controls_rebalances = not self._auto_commits or not handling.runs_in_member_thread
        """Whether `_on_release` runs before a partition moves. Otherwise the group may take idle ones at any time."""
        self._group = self._new_group()
        self._member = self._group._session.checked_member
        """Returns the group's `backend.Member`, which exists only inside `joined`."""
        self.sends = self._group._session.sends
        """Tracks what the handler has sent with producers. That must be stored before an offset is committed."""
        self.has_dead_letter = job.settings["dead_letter"] is not None

        self._timer = BatchTimer(handling.batch_size or job.settings["max_poll_records"], handling.max_wait)
        self._full_size, self._order = self._new_order()
        self._has_batches = self._full_size > 1 and not handling.orders_by_key
        commits_rarely = self._auto_commits and handling.batch_size is None
        self._range_size = RANGE_RECORDS if commits_rarely else self._full_size
        self._marks = CrashMarks(job.settings["pool_id"], self._commit_mark, commits_rarely=commits_rarely)
        self._burst = None if job.ends is None else Burst(store._backend, link, job.ends)
        self._transactions: Transactions | None = None
        if handling.is_transactional:
            self._transactions = Transactions(store, job.transactional_id, is_async=handling.is_async)

        self._epoch = -1
        """The member's epoch at the last `_notice_rebalance`."""
        self._next_fetch = Deadline(0)
        self._next_slow_check = Deadline(0)
        self._next_commit = Deadline(0)
        """After a failed commit of the positions, when to try again."""
        self._states: dict[Hashable, _PartitionState] = {}
        self._taken: dict[Attempt, AttemptRecords] = {}
        """The serialized records of each running attempt, which must be given back to the order."""

    def _new_group(self) -> ConsumerGroup[Any, Any]:
        """Create this worker's own group object, which has not joined yet."""
        job = self._job
        assert isinstance(job.subscription, Subscription)
        # A slow handler must not cost the worker its membership. The supervisor enforces the time limits instead.
        settings = job.settings | {"max_poll_interval_ms": -1, "enable_auto_commit": self._auto_commits}

        callbacks = job.callbacks
        if self._controls_rebalances:
            on_assigned, on_revoked, on_lost = callbacks
            callbacks = (
                partial(self._run_callback, on_assigned),
                partial(self._on_release, on_revoked, is_lost=False),
                partial(self._on_release, on_lost or on_revoked, is_lost=True),
            )
        return ConsumerGroup(self._store, job.group_id, job.subscription, settings, callbacks, is_worker=True)

    def _new_order(self) -> tuple[int, Order]:
        """Return how many records of a partition are normally taken at a time, and the order that takes them."""
        handling = self._job.handling
        if handling.orders_by_key:
            return max(LOOKAHEAD_RECORDS, handling.concurrency), KeyOrder(self._member, self._prepare_take, self.sends)
        if handling.batch_size is None and not handling.is_transactional:
            return 1, PartitionOrder(self._member, self._prepare_take, None)
        return self._timer.max_records, PartitionOrder(self._member, self._prepare_take, self._timer)

    # The membership

    @contextmanager
    def joined(self) -> Iterator[None]:
        with self._group:
            self._link.stop_group = self._group.stop
            yield

    def maintain(self) -> None:
        """Apply changes of the group, resume the records whose retries are due, and commit if that is due."""
        self.sends.check()
        self._member().sync()
        self._order.resume_due(is_rebalanced=self._notice_rebalance())
        if self._order.needs_commit() and self._next_commit.passed():
            self._commit_positions()
        if self._taken and self._next_slow_check.passed():
            self._note_slow_calls()

    def _note_slow_calls(self) -> None:
        """Commit a note for each slow call. Without one, its partition seems to wait for its turn."""
        self._next_slow_check = Deadline(SLOW_CALL_MS / 1000)
        for attempt, taken in self._taken.items():
            running_ms = clock.awake_ms() - attempt.seat.began_ms
            if running_ms < SLOW_CALL_MS or not self._is_oldest(taken):
                continue
            state = self._state_of(taken)
            has_retry_note = attempt.number > 1 or attempt.turn is not None
            if not has_retry_note and state.slow_offset != taken.offset:
                state.slow_offset = taken.offset
                self._marks.annotate(taken.partition, taken.offset, wait_notes.running(clock.now_ms() - running_ms))

    def _notice_rebalance(self) -> bool:
        """Return whether the group has changed since the last call."""
        member = self._member()
        if member.epoch == self._epoch:
            return False

        self._epoch = member.epoch
        self._link.identify(member.member_id)
        if not self._controls_rebalances:
            self._states.clear()  # Any partition may have had another owner in the meantime.
        return True

    def _on_release(self, callback: Callback | None, group: Any, names: list[TopicPartition], *, is_lost: bool) -> None:
        """Finish the work in partitions that another member gets next, or has got already if they are lost."""
        released_names = set(names)
        owned = self._member().owned
        partitions = {key for key, (topic, number) in owned.items() if (topic.name, number) in released_names}

        def is_released(attempt: Attempt) -> bool:
            return self._taken[attempt].partition in partitions

        try:
            self._running.wait_for(is_released)
        except Exception:
            # A member on a connection gives up the partitions before it raises this error again.
            self._running.abandon_all()
            raise

        if not is_lost:
            self._commit_positions()
            self._hand_over(partitions)

        self._order.release(partitions)
        for partition in partitions:
            self._states.pop(partition, None)
            self._marks.forget(partition)
        self._run_callback(callback, group, names)

    def _run_callback(self, callback: Callback | None, group: Any, names: list[TopicPartition]) -> None:
        if callback is None:
            return

        sought = self._member().sought
        sought.clear()
        try:
            with self._order.showing_positions():
                callback(group, names)
        finally:
            for partition in sought.intersection(self._states):
                self._states[partition].already_finished.clear()
        # After a `seek`, the partition's next records must not run beside its earlier ones.
        self._running.wait_for(lambda attempt: not self._order.is_current(self._taken[attempt]))

    def save_progress(self) -> None:
        """Commit the positions, and remove the marks of the in-flight records: a kill would not be their fault."""
        if self._link.is_aborted:
            return
        self._commit_positions()
        self._hand_over(self._states)

    def _hand_over(self, partitions: Collection[Hashable]) -> None:
        """Tell the next owner of these partitions that there was no crash, and which records it need not repeat."""
        positions = self._order.positions()
        for partition in partitions:
            if partition not in positions:
                continue
            if not self._link.is_aborted:
                self._marks.withdraw(partition, positions[partition])
            if self._finished_note(partition, positions[partition]):
                self._marks.commit_again(partition, positions[partition])

    # Commits outside of transactions. If one fails, the work continues, and a crash repeats more records.

    def _commit_positions(self) -> bool:
        """Commit the positions that have moved. Return whether all are committed now."""
        offsets = self._member().uncommitted(self._order.positions())
        if offsets and not self._try_commit(offsets, {}):
            self._next_commit = Deadline(OUTAGE_SECONDS)
            return False
        self._order.record_commit()
        self._commit_later_notes()
        return True

    def _note_retry(self, taken: AttemptRecords, note: str, *, is_oldest: bool) -> None:
        """Commit a record's retry note, or keep it until the record's offset can be committed."""
        state = self._states.get(taken.partition)  # The partition may have moved while the record waited for its turn.
        later_notes = {} if state is None else state.later_notes
        if is_oldest:
            later_notes.pop(taken.offset, None)
            self._marks.annotate(taken.partition, taken.offset, note)
        elif self._job.handling.orders_by_key:
            later_notes[taken.offset] = note

    def _commit_later_notes(self) -> None:
        """Commit the retry notes of the records that have become the oldest, and forget those of finished ones."""
        waiting = {partition: state for partition, state in self._states.items() if state.later_notes}
        positions = self._order.positions() if waiting else {}
        for partition in waiting.keys() & positions.keys():
            state = waiting[partition]
            position = positions[partition]
            if position in state.later_notes:
                self._marks.annotate(partition, position, state.later_notes[position])
            state.later_notes = {offset: note for offset, note in state.later_notes.items() if offset > position}

    def _commit_mark(self, partition: Hashable, offset: int, metadata: str) -> None:
        self._try_commit({partition: offset}, {partition: metadata + self._timer.note_at(partition, offset)})

    def _try_commit(self, offsets: Mapping[Any, int], metadata: Mapping[Any, str]) -> bool:
        """Store the handler's sends, and then commit offsets. Return whether they are committed."""
        # A commit whose outcome is unknown may have stored a later offset, which this one must not undo.
        if self._group._positions.offsets_in_doubt is not None or not self.sends.try_flush():
            return False

        try:
            self._commit_with_finished(offsets, metadata)
        except errors.FencedMemberError:
            return False
        except errors.KafkaliteError as error:
            self._link.log(logging.WARNING, f"offsets were not committed: {error}")
            return False
        return True

    def _commit_with_finished(self, offsets: Mapping[Any, int], metadata: Mapping[Any, str]) -> None:
        """Commit offsets, and add the finished records after them to their metadata, unless the broker refuses that."""
        commit = partial(self._member().commit, offsets, is_explicit=bool(metadata))
        extended = dict(metadata)
        for partition, offset in offsets.items():
            if note := self._finished_note(partition, offset):
                extended[partition] = metadata.get(partition, "") + note

        try:
            commit(extended)
        except errors.KafkaliteError as error:
            if extended == metadata or isinstance(error, (errors.FencedMemberError, *_OUTAGES)):
                raise
            commit(metadata)
            rarely.warning(
                "finished records may run again after a stop, because their offsets were not stored: %s; "
                "check that the broker's offset.metadata.max.bytes is at least 4096",
                error,
            )

    def _finished_note(self, partition: Hashable, position: int) -> str:
        """Return the note of a partition's finished records from this position on, or "" if there are none."""
        member = self._member()
        state = self._states.get(partition)
        if state is None or not owns(member, partition, state.topic_id):
            return ""

        _, number = member.owned[partition]
        finished = state.already_finished | self._order.finished_ahead(partition)
        return finished_note.encode(state.topic_id, number, position, finished)

    # Taking records

    def take(self, free_seats: int, *, may_wait: bool) -> Attempt | None:
        member = self._member()
        while not self._link.is_stopping:
            ends = None if self._burst is None else self._burst.ends(member)
            self.maintain()

            taken = self._order.take(ends)
            if taken is not None:
                attempt = self._new_attempt(taken)
                if attempt is not None:
                    return attempt
            elif self._may_take_now(ends):
                continue  # The member has passed offsets without records, or must sync first.
            elif may_wait:
                if not self._wait(ends):
                    return None
            elif self._next_fetch.passed():
                member.wait(ends, Deadline(0))  # This fetches, and makes the automatic commit.
                self._next_fetch = Deadline(POLL_SECONDS)
            else:
                return None
        return None

    def _may_take_now(self, ends: Ends) -> bool:
        """Return whether the member has unread records, other than those that wait for their batch to fill."""
        return not self._order.is_filling() and self._member().ready(ends) is not None

    def _wait(self, ends: Ends) -> bool:
        """Wait until there may be records to run, while none is running. Return False at the end of a burst."""
        member = self._member()
        self._link.identify(member.member_id)
        self._link.report_handled()
        self._group._session.store_own_sends()

        # This is None unless the worker has something to try again: a retry, an incomplete batch, or a commit.
        seconds = self._order.seconds_to_wait()
        if not self._auto_commits:
            if not self._commit_positions():
                seconds = OUTAGE_SECONDS
            elif self._may_take_now(ends):
                return True  # The commit has made room in a lookahead.

        deadline = Deadline(seconds)
        if not self._order.is_filling() and member.wait(ends, deadline):
            return True
        if seconds is not None:
            # The member does not wait if it has records for an incomplete batch, or has read up to its ends.
            clock.sleep(min(deadline.left(), MAX_SLEEP_SECONDS))
            return True

        assert self._burst is not None
        if not self._auto_commits:
            self._commit_positions()  # At the end, the member has passed the offsets that have no records.
        return not self._burst.is_over(member)

    def _prepare_take(self, partition: Hashable) -> int:
        """Load a partition's state if necessary. Return how many of its records to take, or 0 to choose again."""
        member = self._member()
        if member.epoch != self._epoch:
            return 0  # Counting the records of a batch has fetched more, which ran a rebalance.
        if self._burst is not None and self._burst.limit(member, partition):
            return 0

        topic, _ = member.owned[partition]
        state = self._states.get(partition)
        if state is None or state.topic_id != topic.topic_id:
            try:
                state = self._states[partition] = self._load_state(partition)
            except _OUTAGES as error:
                self._link.log(logging.WARNING, f"waiting to read which records are finished: {error}")
                clock.sleep(OUTAGE_SECONDS)
                return 0

        if self._full_size == 1 or self._marks.is_searching(partition, member.positions[partition]):
            return 1
        if state.history.batch_limit is not None:
            return state.history.batch_limit.size
        return self._full_size

    def _load_state(self, partition: Hashable) -> _PartitionState:
        """Find out what has happened to a partition's next records under its previous owners."""
        member = self._member()
        topic, number = member.owned[partition]
        position = member.positions[partition]
        log_id = self._link.log_id(topic.name, number, topic.topic_id)

        metadata = self._metadata_at(partition, position)
        mark = CrashMark.parse(position, metadata)
        self._marks.load(partition, mark)

        is_own_mark = self._marks.is_own(mark)
        request = HistoryRequest(log_id, position, earlier_crashes=0 if is_own_mark else mark.crashes)
        history = self._link.ask(request) or PartitionHistory()

        finished: set[int] = set()
        if self._job.handling.orders_by_key and partition not in member.seek_offsets:
            finished = finished_note.decode(topic.topic_id, number, position, metadata)
        return _PartitionState(topic.topic_id, log_id, history, finished)

    def _metadata_at(self, partition: Hashable, position: int) -> str:
        """Return the metadata of a partition's committed offset, or "" if that is not this position."""
        try:
            offset, metadata = self._member().committed_metadata(partition)
        except errors.KafkaliteError:
            if self._job.handling.orders_by_key:
                # This worker could repeat a key's earlier record, and the next one skip the key's later records.
                raise
            return ""  # Then one crash is not counted.
        return metadata if offset == position else ""

    def _new_attempt(self, taken: AttemptRecords) -> Attempt | None:
        """Return an attempt at records. Otherwise give them back: the first is not due yet, or gets no attempt."""
        state = self._states[taken.partition]
        offset = taken.offset
        if offset in state.already_finished:
            self._finish(taken, 1)
            state.already_finished.remove(offset)
            return None

        history = state.history.of(offset)
        if history is not NO_HISTORY and not self._check_history(taken, history):
            return None
        if state.history.records:
            self._isolate_failed_records(taken, state.history)
        records = self._decode(taken)
        if records is None:
            return None
        if self._job.handling.batch_size is not None:
            unshare_columns(records)

        # After a crash, the supervisor decides when the record may run again, and whether it must run alone.
        turn = self._link.ask(TurnRequest(state.log_id, offset)) if history.crashes else None
        if turn is not None and turn.delay:
            self._order.delay(taken, _due_ms(turn.delay))  # The record keeps its mark.
            return None
        if turn is not None and turn.is_alone:
            self._running.wait_for(always)
            self._mark(taken, history.crashes)
        else:
            # A higher count would tell the next pool that the record has run alone.
            self._mark(taken, min(history.crashes, MAX_CRASHES - 1))
        if history is not NO_HISTORY:
            self._note_lost_worker(taken, history, is_oldest=self._is_oldest(taken))

        retention_ms = taken.fetched.source.topic.retention_ms
        attempt = Attempt(records, records[0], state.log_id, history.attempts + 1, turn, retention_ms)
        if taken.size_bytes is not None:
            attempt.size_bytes = taken.size_bytes
        elif self._job.handling.concurrency > 1:
            attempt.size_bytes = taken.fetched.size_bytes()
        if self._transactions is not None:
            attempt.transaction = self._transactions.begin()
        self._taken[attempt] = taken
        return attempt

    def _check_history(self, taken: AttemptRecords, history: History) -> bool:
        """Return whether the first record may run now. Otherwise it is discarded or delayed."""
        if history.attempts >= self._job.max_attempts:
            reason = _failure_reason(history.attempts, f"by exceeding {history.exceeded_limit}")
            self._discard(taken, reason, history.attempts, failure_with_stack(reason, history.stack))
            return False
        if history.crashes >= MAX_CRASHES and history.has_crashed_alone:
            self._discard(taken, f"killed its worker {history.crashes} times", history.crashes, note=OUTSIDE_KILLS)
            return False
        if history.due_ms > clock.boot_ms():
            is_oldest = self._is_oldest(taken)
            self._delay(taken, history.due_ms)
            self._note_lost_worker(taken, history, is_oldest=is_oldest)
            return False
        return True

    def _note_lost_worker(self, taken: AttemptRecords, history: History, *, is_oldest: bool) -> None:
        """Commit the retry note for an attempt that has ended its worker, which could not do that itself."""
        if history.exceeded_limit:
            note = retry_note.encode(history.attempts, f"a timeout after {history.exceeded_limit}")
        elif history.crashes and not history.attempts:  # With both, it is unknown which came last.
            note = retry_note.encode(history.crashes, "a crash of its worker")
        else:
            return
        self._note_retry(taken, note, is_oldest=is_oldest)

    def _isolate_failed_records(self, taken: AttemptRecords, histories: PartitionHistory) -> None:
        """Shorten a batch so that a record with a history starts an attempt. One that has failed runs by itself."""
        offsets = taken.fetched.columns.offsets
        if len(offsets) == 1:
            return

        first_history = histories.of(offsets[0])
        if first_history.attempts or first_history.crashes:
            self._shorten(taken, 1)
            return
        later_offsets = [offset for offset in histories.records if offsets[0] < offset <= offsets[-1]]
        if later_offsets:
            self._shorten(taken, bisect_left(offsets, min(later_offsets)))

    def _shorten(self, taken: AttemptRecords, count: int) -> None:
        taken.fetched = self._member().shorten(taken.partition, taken.fetched, count)

    def _decode(self, taken: AttemptRecords) -> RecordBatch[Any, Any] | None:
        """Deserialize the records before the first invalid one. If there are none, discard that record."""
        offsets = taken.fetched.columns.offsets
        try:
            return decode_batch(taken.fetched)
        except errors.DeserializationError as error:
            if len(offsets) == 1:
                self._discard(taken, undecodable(error), 0, error=error)
                return None
            # The error names no record if the user's serde has refused a column, but accepted each of its entries.
            valid_count = 0 if error.record is None else bisect_left(offsets, error.record.offset)

        self._shorten(taken, max(1, valid_count))
        return self._decode(taken)

    def _mark(self, taken: AttemptRecords, crashes: int) -> None:
        """Commit a crash mark at the first record, if one is needed and no earlier record is unfinished."""
        if self._marks.is_needed(taken.partition, taken.offset, crashes) and self._is_oldest(taken):
            self._marks.write(taken.partition, taken.offset, crashes, self._range_size)

    def _is_oldest(self, taken: AttemptRecords) -> bool:
        """Return whether the first offset may be committed. With order by key, an earlier record may be unfinished."""
        return self._order.is_current(taken) and self._order.position_after(taken, 0) == taken.offset

    def _unmark(self, taken: AttemptRecords, finished_count: int) -> None:
        """Remove the crash mark of these records, if any, because they have not killed the pool."""
        if self._marks.is_marked(taken.partition, taken.offset) and self._order.is_current(taken):
            self._marks.remove(taken.partition, self._order.position_after(taken, finished_count))

    # Successful attempts

    def accept(self, attempt: Attempt) -> None:
        if attempt.transaction is not None and not self._commit_transaction(attempt):
            return

        taken = self._end(attempt)
        count = attempt.handled_count
        self._link.header.handled += count
        record = attempt.first_record
        if record.topic in self._job.compacted_topics:
            self._link.record_handled(record.topic, record.partition, taken.fetched.columns.offsets[:count])

        if self._has_batches:
            self._resize_batches(taken, count)
        self._finish(taken, count)
        # A handler of batches has each batch committed at once, without waiting for the automatic commit.
        if self._job.handling.batch_size is not None and self._auto_commits:
            self._commit_positions()

    def _resize_batches(self, taken: AttemptRecords, handled_count: int) -> None:
        """Choose the size of a partition's next batch, after a successful one."""
        history = self._state_of(taken).history
        limit = history.batch_limit
        offsets = taken.fetched.columns.offsets
        if handled_count < len(offsets):
            # The transaction has run out of time or room. Reading more records than fit is a waste. But the cause may
            # be a single slow record, after which many small transactions would be a greater one.
            history.batch_limit = BatchLimit(max(handled_count, len(offsets) // 2), end=0)
        elif limit is not None and offsets[-1] + 1 >= limit.end:
            size = 2 * limit.size
            history.batch_limit = BatchLimit(size, end=0) if size < self._full_size else None

    def _commit_transaction(self, attempt: Attempt) -> bool:
        """Return whether an attempt's transaction is stored. If not, its records have been given back."""
        assert attempt.transaction is not None
        taken = self._taken[attempt]
        if not self._order.is_current(taken):
            self.put_back(attempt)
            return False

        has_several_calls = self._job.handling.batch_size is None and attempt.handled_count > 1
        if has_several_calls and attempt.transaction.has_expected_offsets():
            # The last call's condition must also hold against what the earlier calls have sent, so commit those first.
            attempt.handled_count -= 1
            self._fail_later_record(attempt, NO_EXCEPTION)
            return False

        member = self._member()
        position = self._order.position_after(taken, attempt.handled_count)
        try:
            self.sends.flush()
            attempt.transaction.commit(MemberOffsets(member, {taken.partition: position}))
        except errors.OutcomeUnknownError:
            if not self._resolve_commit(taken.partition, position):
                self.put_back(attempt)
                return False
        except errors.KafkaliteError as error:
            self._handle_refused_commit(attempt, error)
            return False

        member.record_commit({taken.partition: position})
        return True

    def _handle_refused_commit(self, attempt: Attempt, error: errors.KafkaliteError) -> None:
        """Give back the records of a transaction that was not stored. The error decides whether they are at fault."""
        may_fit_in_halves = isinstance(error, errors.StoreFullError) and attempt.handled_count > 1
        if isinstance(error, _CONFLICTS):
            self._handle_conflict(attempt, error)
        elif isinstance(error, _REFUSED_RECORDS) or may_fit_in_halves:
            self._fail_records(attempt, attempt.handled_count, attempt.failure_of(error))
        elif isinstance(error, (errors.FencedMemberError, errors.UnknownTopicError, *_OUTAGES)):
            self._link.log(logging.WARNING, f"a transaction was not committed, and its records run again: {error}")
            state = self._state_of(self._taken[attempt])
            state.refused_commits += 1
            self._delay(self._end(attempt), _due_ms(OUTAGE_BACKOFF.delay(state.refused_commits)))
        elif isinstance(error, errors.UsageError | errors.StorePermissionError):
            # Every record would fail in the same way, and must not become a dead letter for that.
            fail_pool(self._link, f"a transaction cannot be committed: {error}", error)
            self.put_back(attempt)
        elif isinstance(error, errors.ProducerFencedError):
            # Apache Kafka does this after a transaction's timeout. The worker's successor claims the id again.
            self._link.log(logging.WARNING, f"leaving the group: {error}")
            self._link.stop()
            self.put_back(attempt)
        else:
            raise error

    def _resolve_commit(self, partition: Hashable, position: int) -> bool:
        """Return whether a commit of this position is stored, once the store can tell. A stop ends the wait."""
        # If this raises, the group stays in doubt, and commits nothing as it leaves.
        self._group._positions.offsets_in_doubt = {partition: position}
        while True:
            try:
                self._store._handle.writer.resolve_in_doubt(RESOLVE_SECONDS)
                committed = self._member().committed(partition)
            except (errors.OutcomeUnknownError, *_OUTAGES) as error:
                if self._link.is_stopping:
                    raise
                self._link.log(logging.WARNING, f"waiting for the outcome of a transaction: {error}")
                clock.sleep(OUTAGE_SECONDS)
            else:
                self._group._positions.offsets_in_doubt = None
                return committed == position

    def _handle_conflict(self, attempt: Attempt, error: errors.KafkaliteError) -> None:
        """Run the records again. If that keeps failing, the batch is too slow, or has a wrong expected offset."""
        assert attempt.transaction is not None
        state = self._state_of(self._taken[attempt])
        state.conflicts += 1

        if state.conflicts >= MAX_CONFLICTS and attempt.transaction.has_outdated_scans():
            # Any append changes what a scan has read, so in a busy topic the record would run forever.
            self._fail_records(attempt, attempt.handled_count, attempt.failure_of(error))
            return
        if state.conflicts > MAX_CONFLICTS:
            if attempt.handled_count > 1 or not attempt.transaction.has_outdated_reads():
                self._fail_records(attempt, attempt.handled_count, attempt.failure_of(error))
                return
            name = self._job.handling.name(attempt.first_record)
            self._link.log(logging.WARNING, f"{name} keeps running again, because the keys that it reads keep changing")
        self._delay(self._end(attempt), _due_ms(CONFLICT_BACKOFF.delay(state.conflicts)))

    # Failed attempts

    def fail(self, attempt: Attempt, failure: AttemptFailure) -> None:
        state = self._state_of(self._taken[attempt])
        transaction = attempt.transaction
        may_rerun = state.error_reruns < MAX_ERROR_RERUNS and not attempt.stack_at_timeout
        if transaction is not None and may_rerun and transaction.has_outdated_reads():
            # The handler may have seen an inconsistent state.
            state.error_reruns += 1
            self.put_back(attempt)
        elif self._job.handling.batch_size is not None:
            self._fail_records(attempt, attempt.seat.record_count, failure)
        elif attempt.handled_count:
            self._fail_later_record(attempt, failure)
        else:
            self._fail_records(attempt, 1, failure)

    def _fail_later_record(self, attempt: Attempt, failure: AttemptFailure) -> None:
        """Abort a transaction, and give the failed record a history, so that the next batch ends before it."""
        record = attempt.records[attempt.handled_count]
        seconds = self._requested_delay(attempt, record, failure)
        due_ms = 0 if seconds is None else _due_ms(seconds)
        self._record_retry(self._taken[attempt], record.offset, 0, due_ms)
        self.put_back(attempt)

    def _requested_delay(self, attempt: Attempt, record: Record[Any, Any], failure: AttemptFailure) -> float | None:
        """Return the seconds of a `RetryAfter` or `Defer`, unless the record needs an attempt to get a dead letter."""
        if failure.delay is None or failure.is_final:
            return None
        if self.has_dead_letter and expires_within(failure.delay, record, attempt.retention_ms):
            return None
        return failure.delay

    def _fail_records(self, attempt: Attempt, count: int, failure: AttemptFailure) -> None:
        """Deal with a failure that any of an attempt's first `count` records may have caused."""
        state = self._state_of(self._taken[attempt])
        if count == 1:
            state.reset_reruns()
            taken = self._taken[attempt]
            is_oldest = self._is_oldest(taken)
            retry_or_discard(self, attempt, failure, self._job, self._link)

            # The history has this attempt only if it has counted, and another one follows.
            if state.history.of(taken.offset).attempts == attempt.number:
                self._note_retry(taken, retry_note.encode(attempt.number, failure.kind), is_oldest=is_oldest)
            return

        record = attempt.first_record
        what = f"a batch of {count} records from {position_text(record[:3])} failed"
        seconds = self._requested_delay(attempt, record, failure)
        if seconds is None:
            self._link.log(
                logging.INFO, f"{what}: {failure.text}; retrying it in two halves, to find the record that fails"
            )
            state.history.halve_batch(record.offset, count)
            self._link.send(BatchFailed(state.log_id, record.offset, count))
            self.put_back(attempt)
            return

        if not failure.is_deferred:
            self._link.header.retried += 1
            log_retry(self._link, what, attempt, failure, seconds)
        self.retry(attempt, seconds, is_counted=False)

    def retry(self, attempt: Attempt, seconds: float, *, is_counted: bool) -> None:
        taken = self._end(attempt)
        attempts = attempt.number if is_counted else attempt.number - 1
        due_ms = _due_ms(seconds)
        self._record_retry(taken, taken.offset, attempts, due_ms)
        self._delay(taken, due_ms)

    def _record_retry(self, taken: AttemptRecords, offset: int, attempts: int, due_ms: int) -> None:
        if not self._order.is_current(taken):
            return
        state = self._state_of(taken)
        state.history.update(offset, attempts=attempts, due_ms=due_ms, exceeded_limit="")
        position = self._order.position_after(taken, 0)
        self._link.send(Retrying(state.log_id, offset, attempts, due_ms, position))

    def put_back(self, attempt: Attempt) -> None:
        self._finish(self._end(attempt), 0)

    def abandon(self, attempt: Attempt, cause: AttemptFailure) -> None:
        """Do nothing: the supervisor counts the exit as a crash."""

    def discard(self, attempt: Attempt, failure: AttemptFailure) -> None:
        reason = _failure_reason(attempt.number, f"with {failure.text}")
        self._discard(self._end(attempt), reason, attempt.number, failure, attempt.error)

    def _discard(
        self,
        taken: AttemptRecords,
        reason: str,
        attempts: int,
        failure: AttemptFailure = NO_EXCEPTION,
        error: BaseException | None = None,
        *,
        note: str = "",
    ) -> None:
        """Apply `on_error` to the first record: skip it, send it to the dead letter topic, or stop the pool.

        `note` follows the reason in the error of a pool that stops because it has no dead letter topic.
        """
        link = self._link
        letter_topic = self._job.settings["dead_letter"]
        position = (taken.fetched.source.topic.name, taken.fetched.partition, taken.offset)
        name = position_text(position)
        with suppress(errors.DeserializationError):
            name = self._job.handling.name(decode_batch(taken.fetched.part(0, 1))[0])
        text = f"{name} {reason}"

        # The failure is reported only once it is certain that the record does not run again.
        attempt_info = self._job.attempt_info(position, max(1, attempts))
        report = partial(give_up, self._job, attempt_info, text, failure, error)

        if self._job.settings["on_error"] == "skip":
            log_failure(link, logging.ERROR, f"{text}; skipped", report(), failure.lines, is_discarded=True)
            self._finish(taken, 1)
            self._commit_positions()  # The supervisor forgets the record's history, so a crash must not repeat it.
            return
        if letter_topic is None:
            fail_pool(link, f"{text}{note}; there is no dead letter topic", report(), failure.lines, position)
            self._finish(taken, 0)
            return

        try:
            self._send_dead_letter(taken, with_traceback(reason, failure.traceback), attempts)
        except errors.FencedMemberError:
            link.log(logging.WARNING, f"{text}; another worker owns it now")
            self._delay(taken, _due_ms(OUTAGE_SECONDS))
        except errors.TransientError as refusal:
            link.log(logging.WARNING, f"{text}; it runs again, because its dead letter was not stored: {refusal}")
            self._delay(taken, _due_ms(LETTER_RETRY_SECONDS))
        except errors.RecordTooLargeError as refusal:
            text += f"; it does not fit the dead letter topic: {refusal}"
            fail_pool(link, text, report(), failure.lines, position)
            self._finish(taken, 0)
        else:
            link.header.letters += 1
            log_failure(link, logging.ERROR, f"{text}; sent to {letter_topic!r}", report(), failure.lines)
            self._finish(taken, 1)

    def _send_dead_letter(self, taken: AttemptRecords, message: str, attempts: int) -> None:
        if not self._order.is_current(taken):
            raise errors.FencedMemberError("the worker has lost the partition")
        next_offset = self._order.position_after(taken, 1)
        self._group._fetcher.send_dead_letter(taken.partition, taken.fetched, message, attempts, next_offset)

    # Giving records back to the order

    def _state_of(self, taken: AttemptRecords) -> _PartitionState:
        return self._states[taken.partition]

    def _end(self, attempt: Attempt) -> AttemptRecords:
        """Abort an attempt's transaction unless it is committed, and return its records."""
        if attempt.transaction is not None:
            attempt.transaction.close()
        return self._taken.pop(attempt)

    def _finish(self, taken: AttemptRecords, count: int) -> None:
        """Finish the first `count` records, and let the others run again."""
        if count:
            state = self._state_of(taken)
            state.reset_reruns()
            state.history.records.pop(taken.offset, None)
        self._unmark(taken, count)
        self._order.finish(taken, count)

    def _delay(self, taken: AttemptRecords, due_ms: int) -> None:
        # With order by key, later records run meanwhile, and the mark stands for those too.
        is_searching = self._marks.is_searching(taken.partition, taken.offset)
        if is_searching or not self._job.handling.orders_by_key:
            self._unmark(taken, 0)
        self._order.delay(taken, due_ms)


def _failure_reason(attempts: int, cause: str) -> str:
    """Say how often a record has failed. `cause` describes the last failure, as in "with ValueError: too large"."""
    if attempts == 1:
        return f"failed once {cause}"
    return f"failed {attempts} times, most recently {cause}"


def _due_ms(seconds: float) -> int:
    """Return the time after a delay, in ms since boot. It is never early, although the clock is rounded down."""
    return clock.boot_ms() + round(1000 * seconds) + 1
