"""A worker's side of a consumer group: which record is next, and what its outcome does to its partition.

A partition has at most one record in flight, and its position stays at that record until it is finished. So the order
holds, and no commit passes an unfinished record. The partition is paused while its record runs or waits for a retry,
and the other partitions continue.

A record that has failed is put back, and is read again when it is due. Its `History` goes to the supervisor, so a
partition can move to another worker during the wait. After each rebalance, a worker requests the history of a partition
again. A record without attempts left goes to the dead letter topic, is skipped, or stops the pool (`on_error`).

With until="end", a worker stays until the whole group has committed the pool's end offsets. Until then it may inherit
partitions: from other workers, from another pool, or from dead members whose sessions have yet to expire.
"""

import logging
from collections.abc import Hashable
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from kafkalite.api.batches import decode_batch
from kafkalite.api.consumer_group import Callback, ConsumerGroup
from kafkalite.backend import Fetched, Subscription
from kafkalite.common.backoff import Backoff
from kafkalite.errors import DeserializationError, FencedMemberError, KafkaliteError, RecordTooLargeError
from kafkalite.formats.records.dead_letter import undecodable, with_traceback
from kafkalite.model import TopicPartition
from kafkalite.noop import always
from kafkalite.system import clock
from kafkalite.system.clock import Deadline
from kafkalite.workers.attempt import NO_EXCEPTION, Attempt, AttemptFailure, Worker
from kafkalite.workers.link import SupervisorLink
from kafkalite.workers.messages import (
    LETTERS,
    MAX_KILLS,
    History,
    HistoryRequest,
    Job,
    Retrying,
    TurnRequest,
    position_text,
)
from kafkalite.workers.suspects import WINDOW, Mark

NO_POLL_LIMIT_MS: Final = 2**31 - 1
POLL_SECONDS: Final = 0.02
"""How often a worker looks for new records and rebalances while tasks are running. An idle worker does not poll."""
END_BACKOFF: Final = Backoff(initial=0.01, factor=1.5, maximum=0.5, jitter=0)
"""How often a worker that has reached its ends checks whether the other members have."""
END_LOG_CHECKS: Final = 20
REFETCH_MS: Final = 400
"""After a longer wait, a member on a connection discards the records that it has fetched: they may be deleted."""
RECHECK_MS: Final = 5000
"""How often a record that waits for its retry is read again. If it was deleted, its partition continues."""
_NO_MARK: Final = -1, Mark()


class _Taken(NamedTuple):
    """One record, with its partition's key and position."""

    partition: Hashable
    position: int
    fetched: Fetched

    @property
    def offset(self) -> int:
        return self.fetched.columns.offsets[0]


class ConsumerWork:
    """The records of a consumer group."""

    def __init__(self, store: Worker, job: Job, link: SupervisorLink) -> None:
        self._job = job
        self._link = link
        self._finish = store.finish
        settings = job.settings | {"max_poll_interval_ms": NO_POLL_LIMIT_MS}
        assigned, revoked, lost = job.callbacks
        if job.handling.is_async:  # with callbacks, no partition is taken from the member without its consent
            revoked, lost = partial(self._release, revoked), partial(self._release, lost or revoked)
        assert isinstance(job.subscription, Subscription)
        self.group: ConsumerGroup[Any, Any] = ConsumerGroup(
            store, job.group_id, job.subscription, settings, (assigned, revoked, lost), is_worker=True
        )
        self.sends = self.group._sends
        self.has_dead_letter = settings["dead_letter"] is not None
        self._ends: dict[Any, int] | None = None
        """The member's own, which may be later than the pool's."""
        self._limits: dict[Any, int] = dict(job.ends or {})
        self._end_checks = 0
        self._epoch = "", -1
        self._next_fetch = Deadline(0)
        self._taken: dict[Attempt, _Taken] = {}
        self._histories: dict[int, History] = {}
        """By log id, since the last rebalance."""
        self._due_ms: dict[Hashable, int] = {}
        """When to resume each partition that waits for a retry."""
        self._to_refetch: set[Hashable] = set()
        self._marks: dict[Hashable, tuple[int, Mark]] = {}
        """The last mark that this worker committed in each partition, with its offset."""
        self._found: dict[Hashable, tuple[int, Mark]] = {}
        """The same for the marks of workers that have died."""
        self._has_suspects = False

    def maintain(self) -> None:
        """Apply changes of the group, and resume the partitions whose retries are due."""
        member = self.group._checked_member()
        self.sends.check()
        member.sync()
        epoch = member.member_id, member.epoch
        is_new = epoch != self._epoch
        if is_new:
            self._epoch = epoch
            self._link.identify(epoch[0])
            self._histories.clear()
        if self._due_ms:
            now_ms = clock.boot_ms()
            for partition in [one for one, due_ms in self._due_ms.items() if is_new or due_ms <= now_ms]:
                del self._due_ms[partition]
                if partition in self._to_refetch and partition in member.positions:
                    member.confirm_up_to(partition, member.positions[partition], is_consumed=False)
                self._to_refetch.discard(partition)
                member.paused.discard(partition)

    def close(self) -> None:
        """Report the last handled records."""
        self._link.report_handled()

    def _release(self, callback: "Callback | None", group: Any, partitions: list[TopicPartition]) -> None:
        """Finish the in-flight records of partitions before another worker gets them, if that was not postponed."""
        self._finish(lambda attempt: attempt.record[:2] in partitions)
        with suppress(KafkaliteError):  # then the next owner repeats these records
            group.commit()
        if callback is not None:
            callback(group, partitions)

    # Taking records

    def take(self, _free: int, *, may_wait: bool) -> Attempt | None:
        """Return the next record. Returns None at the end, when stopping, or if there is none and it may not wait."""
        member, link = self.group._checked_member(), self._link
        while not link.is_stopping:
            if self._ends is None and self._job.ends is not None:
                self._ends = member.end_offsets()
            self.maintain()
            if (partition := member.ready(self._ends)) is not None:
                if self._ends is not None:
                    topic, number = member.owned[partition]
                    if (limit := self._limits.get((topic.name, number), 0)) < self._ends[partition]:
                        self._ends[partition] = limit
                        continue
                fetched = member.take(partition, 1, self._ends)
                attempt = fetched and self._attempt(_Taken(partition, member.positions[partition], fetched))
                if attempt is not None:
                    return attempt
            elif not may_wait:
                if not self._next_fetch.passed():
                    break
                member.wait(self._ends, Deadline(0))  # fetches, and commits
                self._next_fetch = Deadline(POLL_SECONDS)
            else:
                link.report_handled()
                due_ms = min(self._due_ms.values(), default=None)
                next_retry = Deadline(None if due_ms is None else max(0, due_ms - clock.boot_ms()) / 1000)
                if member.wait(self._ends, next_retry) or next_retry.passed():
                    continue
                if self._is_group_done() and not self._begin_lap():
                    break
        return None

    def _begin_lap(self) -> bool:
        """Continue to later ends if compaction has overtaken the group. Return whether it has."""
        ends = self._link.next_ends(self._job.ends)
        if ends is None:
            return False
        self._job = self._job._replace(ends=ends)
        self._limits = dict(ends)
        self._ends = None
        self._end_checks = 0
        return True

    def _is_group_done(self) -> bool:
        """Return whether the group has finished all records before the pool's ends. If not, sleep briefly."""
        backend, left = self.group._backend, dict(self._job.ends or {})
        for one in backend.admin.groups([self._job.group_id])[0].partitions if left else ():
            name = TopicPartition(one.topic, one.partition)
            if one.lag == 0 or max(one.start, one.committed or 0) >= min(one.end, left.get(name, 0)):
                left.pop(name, None)
            elif one.owner == self.group.member_id and self._end_checks >= END_LOG_CHECKS:
                self._limits[name] = one.end  # only a later record can take its offset past a transaction's marker
        existing = backend.topics.names() if left else ()
        if not (waiting := [name for name in left if name.topic in existing]):
            return True
        self._end_checks += 1
        if self._end_checks == END_LOG_CHECKS:
            self._link.log(logging.INFO, f"waiting for the other members of the group: {len(waiting)} partitions left")
        clock.sleep(END_BACKOFF.delay(self._end_checks))
        self._ends = None
        return False

    def _attempt(self, taken: _Taken) -> Attempt | None:
        """Return the attempt at a record, or else release its partition: it is not due yet, or gets no attempt."""
        topic, number = taken.fetched.source.topic, taken.fetched.partition
        log_id = self._link.log_id(topic.name, number, topic.topic_id)
        offset = taken.offset
        known = self._histories.get(log_id) or self._link.ask(HistoryRequest(log_id, offset))
        if known is None:
            self._release_partition(taken, is_finished=False)
            self._link.stop()
            return None
        if log_id not in self._histories:
            self._find_mark(taken.partition)
        self._histories[log_id] = known
        history = known.of(offset)
        found_at, found = self._found.get(taken.partition, _NO_MARK)
        if found_at == offset and not history.attempts:  # a timeout leaves its mark too
            history = history._replace(kills=max(history.kills, found.kills))
        if history.kills:
            self._has_suspects = True
        if history.kills >= MAX_KILLS or history.attempts >= self._job.max_attempts:
            self._discard_poison_record(taken, history)
            return None
        if history.due_ms and history.due_ms > clock.boot_ms():
            self._wait(taken, history.due_ms)
            return None
        try:
            record = decode_batch(taken.fetched)[0]
        except DeserializationError as error:
            self._discard(taken, undecodable(error), 0)
            return None
        is_last = history.kills + 1 >= MAX_KILLS
        turn = self._link.ask(TurnRequest(log_id, offset, is_last, history.kills)) if history.kills else None
        if turn and turn.delay:
            self._wait(taken, clock.boot_ms() + round(1000 * turn.delay), keeps_mark=True)
            return None
        attempt = Attempt(record, log_id, history.attempts + 1, turn, topic.retention_ms)
        self._taken[attempt] = taken
        member = self.group._checked_member()
        member.paused.add(taken.partition)
        member.busy.add(taken.partition)
        if turn and turn.is_alone:
            self._finish(always)  # first, so that the mark counts no death that another record causes
        if found.kills and found.covers(offset):
            self._mark(taken, Mark(history.kills + 1, found.end))
        elif history.kills or not self._marks.get(taken.partition, _NO_MARK)[1].covers(offset):
            self._mark(taken, Mark(history.kills + 1, offset + WINDOW))
        return attempt

    # Marks

    def _find_mark(self, partition: Hashable) -> None:
        """Look for the mark of a previous owner."""
        with suppress(KafkaliteError):  # then one death is not counted
            offset, metadata = self.group._checked_member().committed_metadata(partition)
            found = offset, Mark.parse(metadata)
            if found[1].kills and found != self._marks.get(partition):
                self._found[partition] = found

    def _mark(self, taken: _Taken, mark: Mark) -> None:
        self._marks[taken.partition] = taken.offset, mark
        self._commit(taken, taken.offset, str(mark))

    def _unmark(self, taken: _Taken, *, is_finished: bool) -> None:
        """Remove the mark of a record that has not killed the worker. A first start may wait for the next commit."""
        kills = 0
        for marks in (self._marks, self._found):
            offset, mark = marks.get(taken.partition, _NO_MARK)
            if offset == taken.offset:
                kills = max(kills, mark.kills)
                marks[taken.partition] = -1, mark
        if kills > is_finished:
            self._commit(taken, taken.offset + is_finished, "")

    def _commit(self, taken: _Taken, offset: int, metadata: str) -> None:
        if not self.sends.try_flush():
            return
        with suppress(KafkaliteError):  # a full disk or a rebalance must not stop the work
            member = self.group._checked_member()
            member.commit({taken.partition: offset}, {taken.partition: metadata}, is_explicit=True)

    # Outcomes

    def accept(self, attempt: Attempt) -> None:
        """Confirm a record."""
        if attempt.record.topic in self._job.compacted_topics:
            self._link.record_handled(attempt.record)
        self._release_partition(self._taken.pop(attempt), is_finished=True)

    def put_back(self, attempt: Attempt) -> None:
        """Leave a record to the next worker, without counting the attempt."""
        self._release_partition(self._taken.pop(attempt), is_finished=False)

    def retry(self, attempt: Attempt, seconds: float, *, is_counted: bool) -> None:
        """Deliver a record again after a delay."""
        taken, due_ms = self._taken.pop(attempt), clock.boot_ms() + round(1000 * seconds) + 1
        before = self._histories.get(attempt.log_id, History()).of(taken.offset)
        attempts = attempt.number if is_counted else attempt.number - 1
        history = self._histories[attempt.log_id] = before._replace(attempts=attempts, due_ms=due_ms)
        self._link.send(Retrying(attempt.log_id, history))
        self._wait(taken, due_ms)

    def discard(self, attempt: Attempt, failure: AttemptFailure) -> None:
        """Apply `on_error` to a record that has failed permanently."""
        why = f"failed {attempt.number} times, most recently with {failure.text}"
        self._discard(self._taken.pop(attempt), why, attempt.number, failure)

    def abandon(self, attempt: Attempt, cause: AttemptFailure) -> None:
        """Do nothing before the worker exits: the supervisor counts that against the record."""

    def _is_current(self, taken: _Taken) -> bool:
        """Return whether the partition is still at this record. It may have been lost, truncated or replaced."""
        member = self.group._checked_member()
        return (
            member.positions.get(taken.partition) == taken.position
            and member.owned[taken.partition][0].topic_id == taken.fetched.source.topic.topic_id
        )

    def _release_partition(self, taken: _Taken, *, is_finished: bool, keeps_mark: bool = False) -> None:
        member = self.group._checked_member()
        if self._is_current(taken):
            member.confirm_up_to(taken.partition, taken.offset + is_finished, is_consumed=is_finished)
            if (self._has_suspects or not is_finished) and not keeps_mark:
                self._unmark(taken, is_finished=is_finished)
        member.paused.discard(taken.partition)
        member.busy.discard(taken.partition)

    def _wait(self, taken: _Taken, due_ms: int, *, keeps_mark: bool = False) -> None:
        is_current = self._is_current(taken)
        self._release_partition(taken, is_finished=False, keeps_mark=keeps_mark)
        if is_current:
            self.group._checked_member().paused.add(taken.partition)
            self._due_ms[taken.partition] = min(due_ms, clock.boot_ms() + RECHECK_MS)
            if due_ms > clock.boot_ms() + REFETCH_MS:
                self._to_refetch.add(taken.partition)

    def _discard_poison_record(self, taken: _Taken, history: History) -> None:
        why, attempts = f"killed its worker {history.kills} times", history.kills
        if history.attempts >= self._job.max_attempts:
            attempts = history.attempts
            why = f"failed {attempts} times, most recently by exceeding {history.limit}"
        self._discard(taken, why, attempts)
        with suppress(FencedMemberError):  # the supervisor forgets this record when a later one kills a worker
            self.group.commit()

    def _discard(self, taken: _Taken, why: str, attempts: int, failure: AttemptFailure = NO_EXCEPTION) -> None:
        """Skip a record, send it to the dead letter topic, or stop the pool."""
        link, target, lines = self._link, self._job.settings["dead_letter"], failure.lines
        place = taken.fetched.source.topic.name, taken.fetched.partition, taken.offset
        name = position_text(place)
        with suppress(DeserializationError):
            name = self._job.handling.name(decode_batch(taken.fetched)[0]) if self._job.handling.name_of else name
        text, is_finished = f"{name} {why}", False
        if self._job.settings["on_error"] == "skip":
            link.log(logging.ERROR, f"{text}; skipped{lines}")
            is_finished = True
        elif target is None:
            link.fail(f"{text}; there is no dead letter topic", place, lines)
        else:
            try:
                self.group._send_dead_letter(
                    taken.partition, taken.fetched, with_traceback(why, failure.traceback), attempts
                )
            except FencedMemberError:
                link.log(logging.WARNING, f"{text}; another worker owns it now")
            except RecordTooLargeError as error:
                link.fail(f"{text}; it does not fit the dead letter topic: {error}", place, lines)
            else:
                link.words[LETTERS] += 1
                link.log(logging.ERROR, f"{text}; sent to {target!r}{lines}")
                is_finished = True
        self._release_partition(taken, is_finished=is_finished)
