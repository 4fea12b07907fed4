"""A worker's side of a share group: which record is next, and how its outcome is acknowledged.

A record that fails is released with a delay, and any worker may receive it later. The group counts deliveries,
including those that ended in a crash, and archives a record at `max_delivery_count`. With concurrency, the crash in a
record's last attempt may be another record's fault. So the group then allows one spare delivery.

A member cannot outlive one of its topics. If one is deleted, the worker exits, and its successor finds them by name.

A burst needs another lap if compaction has overtaken it. `work.Work` documents the public methods of `ShareWork`.
"""

import logging
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Final

from kafkalite.api.handle import DEFAULT_TIMEOUT
from kafkalite.api.retries import MIN_DEFERRAL
from kafkalite.api.share_group import ShareGroup
from kafkalite.api.store import Store
from kafkalite.backend.protocols import Acknowledgement, AcknowledgeType, Backend, Exchange, ShareConfig
from kafkalite.errors import ConfigError, InvalidRecordStateError, KafkaliteError, UnknownTopicError
from kafkalite.formats.records.dead_letter import undecodable, with_traceback
from kafkalite.model import Record, ShareRecord, TopicPartition
from kafkalite.runtime.noop import always
from kafkalite.system import clock
from kafkalite.system.backoff import Backoff
from kafkalite.system.clock import Deadline
from kafkalite.workers import recall
from kafkalite.workers.attempt import Attempt
from kafkalite.workers.failures import NO_EXCEPTION, AttemptFailure
from kafkalite.workers.messages import Job, Turn, TurnEnded, TurnRequest, position_text
from kafkalite.workers.reporting import fail_pool, give_up, log_failure
from kafkalite.workers.supervisor_link import SupervisorLink
from kafkalite.workers.work import RunningAttempts, retry_or_discard

HEAD_START: Final = Backoff(initial=0.03, jitter=0.9)
"""How long an idle local worker that defers records leaves a due one to the others, which may be able to run it. It
would always be faster than a remote one."""
TOPIC_SECONDS: Final = 0.5
"""How often to look for a topic that does not exist yet, or for the end of an open transaction."""
RECALL_POLL_SECONDS: Final = 0.001


def with_current_topics(config: ShareConfig, backend: Backend) -> ShareConfig:
    """Return a configuration with the topics that have its names now. Raises `UnknownTopicError`."""
    find_topic = backend.topics.get
    sources = [source._replace(topic=find_topic(source.topic.name)) for source in config.sources]
    config = config._replace(sources=sources)
    if config.dead_letter is not None:
        config = config._replace(dead_letter=find_topic(config.dead_letter.name))
    return config


def _wait_for_topics(config: ShareConfig, backend: Backend, link: SupervisorLink, *, may_wait: bool) -> ShareConfig:
    """Return `with_current_topics` once they exist. No producer would create a dead letter topic, so that fails."""
    is_logged = False
    while not link.is_stopping:
        try:
            return with_current_topics(config, backend)
        except UnknownTopicError as error:
            lacks_dead_letter = config.dead_letter is not None and config.dead_letter.name not in backend.topics.names()
            if lacks_dead_letter or not may_wait:
                fail_pool(link, f"a worker cannot join its group: {error}", error)
            elif not is_logged:
                link.log(logging.WARNING, f"waiting until a deleted topic is created again: {error}")

        is_logged = True
        clock.sleep(TOPIC_SECONDS)
    raise SystemExit(0)


class ShareWork:
    """The `Work` of a share group. Each attempt has one record."""

    def __init__(self, store: Store, running: RunningAttempts, job: Job, link: SupervisorLink) -> None:
        self._store = store
        self._running = running
        self._job = job
        self._link = link
        self._is_local = not store._backend.is_remote

        self._ends = job.ends
        self._recalls = 0
        """The value of `Header.recalls` before the last acquisition."""
        self._has_deferred = False
        """Whether the handler has ever raised `Defer` in this worker."""
        self._last_end_offsets: dict[TopicPartition, int] = {}

        assert isinstance(job.subscription, ShareConfig)
        self._create_group(
            _wait_for_topics(job.subscription, store._backend, link, may_wait=not job.handling.is_finite)
        )

    def _create_group(self, config: ShareConfig) -> None:
        self._config = config
        self._group: ShareGroup[Any, Any] = ShareGroup(self._store, config, is_worker=True)
        self._acquisitions = self._group._acquisitions
        self.sends = self._acquisitions.sends
        self.has_dead_letter = config.dead_letter is not None

    @contextmanager
    def joined(self) -> Iterator[None]:
        with ExitStack() as stack:
            try:
                stack.enter_context(self._group)
            except ConfigError:
                if self._config.max_delivery_count == self._job.max_attempts:
                    raise
                # An administrator has set the group's limit, which leaves no spare delivery.
                self._create_group(self._config._replace(max_delivery_count=self._job.max_attempts))
                stack.enter_context(self._group)

            self._link.stop_group = self._group.stop
            yield
        self.maintain()

    def maintain(self) -> None:
        """Publish how many records this member has archived, including those that killed other workers."""
        if self.has_dead_letter:
            self._link.header.letters = self._group.archived_count

    def save_progress(self) -> None:
        """Write the acknowledgements, and return the records that have not started."""
        with suppress(KafkaliteError):  # They stay pending.
            self._acquisitions.return_ready()
        self.maintain()

    # Taking records

    def take(self, free_seats: int, *, may_wait: bool) -> Attempt | None:
        while not self._link.is_stopping:
            self.maintain()
            acquired = self._acquisitions.take()

            if acquired is None:
                if not self._refill(free_seats, may_wait=may_wait):
                    return None
            elif acquired.error is not None:
                self._reject(
                    acquired.record,
                    position_text(acquired.record[:3]),
                    undecodable(acquired.error),
                    error=acquired.error,
                )
            elif attempt := self._new_attempt(acquired.record):
                return attempt
        return None

    def _refill(self, free_seats: int, *, may_wait: bool) -> bool:
        """Acquire records, or wait for some. Return False if `take` has none to return."""
        # With concurrency, a record that has no seat could wait for a long time, while other workers are idle.
        count = free_seats if self._job.handling.concurrency > 1 else self._acquisitions.next_count()
        try:
            if self._fetch(count, may_wait=may_wait):
                return True
            if not may_wait or self._link.is_stopping:
                return False
            return not self._is_burst_over()
        except UnknownTopicError as error:
            self._link.log(logging.WARNING, f"leaving the group: {error}")
            self._link.stop()
            return False

    def _fetch(self, count: int, *, may_wait: bool) -> bool:
        """Write the acknowledgements and acquire records, as `recall` requires. Return whether there may be some."""
        self._link.report_handled()
        header = self._link.header
        with self._running.paused():
            if self._link.is_stopping:
                return False
            self._recalls = header.recalls
            # The supervisor increments this counter before and after it takes back records that have not started.
            is_being_recalled = self._recalls % 2 == 1
            if is_being_recalled:
                clock.sleep(RECALL_POLL_SECONDS)
                return True

            starts_at_once = count == 1 and may_wait
            header.fetch_ms = 0 if starts_at_once else clock.awake_ms()
            may_have_records = self._acquisitions.fetch(count, self._ends, Deadline(None if may_wait else 0))
            header.exempt_count = 0
            self._acquisitions.names.clear()

        if self._has_deferred and may_wait and not self._acquisitions._ready and self._is_local:
            self._give_head_start()
        return may_have_records

    def _give_head_start(self) -> None:
        """Sleep briefly if a wait was ended by a deferred record, and not by a new one."""
        end_offsets = self._acquisitions.member.end_offsets()
        if end_offsets == self._last_end_offsets:
            clock.sleep(HEAD_START.delay(1))
        self._last_end_offsets = end_offsets

    def _is_burst_over(self) -> bool:
        """Return whether a worker that finds no more records before the ends may exit."""
        if not self._has_finished_lap():
            # A Kafka client's open transaction hides the other records.
            clock.sleep(TOPIC_SECONDS)
            return False

        # Compaction may have replaced unread records with later ones.
        next_ends = self._link.next_ends(self._ends)
        if next_ends is None:
            return True
        self._ends = next_ends
        return False

    def _has_finished_lap(self) -> bool:
        """Return whether the group has finished all records before the ends, including those of other workers."""
        member = self._acquisitions.member
        pool_ends = self._ends or {}
        # A topic may have been replaced by a shorter one.
        ends = {name: min(end, pool_ends.get(name, 0)) for name, end in member.end_offsets().items()}
        return all(
            state["start offset"] >= ends.get(TopicPartition(state["topic"], state["partition"]), 0)
            for state in member.describe()
        )

    def _new_attempt(self, record: ShareRecord[Any, Any]) -> Attempt | None:
        """Return an attempt at a record. Otherwise it is a suspect, which was deferred or rejected."""
        link = self._link
        link.identify(self._acquisitions.member.member_id)
        log_id = link.log_id(record.topic, record.partition)

        turn = None
        if record.delivery_count > 1:
            # A crash in this delivery fails the record. With a framework, only crashes count as deliveries.
            framework = self._job.handling.framework
            last_delivery = self._config.max_delivery_count if framework is None else framework.max_crashes
            turn = link.ask(TurnRequest(log_id, record.offset, is_last=record.delivery_count >= last_delivery))
        if turn is not None and not self._wait_for_turn(record, log_id, turn):
            return None

        if self._is_local:
            self._acquisitions.wait_for_write()
        number = min(record.delivery_count, self._job.max_attempts)  # The spare delivery repeats the last attempt.
        retention_ms = self._config.retention_ms(record.topic)
        attempt = Attempt((record,), record, log_id, number, turn, retention_ms, self._recalls)
        if self._job.handling.concurrency > 1:
            attempt.size_bytes = self._acquisitions._record_bytes[TopicPartition(record.topic, record.partition)]
        return attempt

    def _wait_for_turn(self, record: ShareRecord[Any, Any], log_id: int, turn: Turn) -> bool:
        """Return True when a record may run, or else acknowledge it."""
        if turn.delay:
            self._acknowledge(record, AcknowledgeType.RETURN, turn.delay)
            return False

        limit = self._job.max_attempts
        is_spare_delivery = record.delivery_count > limit
        if is_spare_delivery and turn.has_crashed_alone:
            reason = f"failed at delivery {limit} of {limit}, because its worker died"
            self._reject(record, self._job.handling.name(record), reason)
            self._link.send(TurnEnded(log_id, record.offset))
            return False

        if turn.is_excused:
            self._excuse(record)
        if turn.is_alone and not self._running.is_idle():
            # While it waits for the other attempts, the record must neither be recalled, nor fail if they crash.
            recall.exempt(self._link.header, log_id, record.offset)
            if is_spare_delivery:
                self._excuse(record)
            self._running.wait_for(always)
            self.save_progress()  # Otherwise its own crash would repeat them.
        return True

    def _excuse(self, record: Record[Any, Any]) -> None:
        """Keep the group from counting this delivery after a crash. The supervisor still counts a crash of its own."""
        member = self._acquisitions.member
        excuse = Acknowledgement(record.offset, record.offset, AcknowledgeType.EXCUSE)
        exchange = Exchange({TopicPartition(record.topic, record.partition): [excuse]})
        with suppress(KafkaliteError):
            member.acknowledge_for(member.member_id, exchange, DEFAULT_TIMEOUT)

    # Outcomes

    def accept(self, attempt: Attempt) -> None:
        record = attempt.first_record
        if record.topic in self._job.compacted_topics:
            self._link.record_handled(record.topic, record.partition, [record.offset])
        self._acknowledge(record, AcknowledgeType.ACCEPT)
        self._link.header.handled += 1

    def fail(self, attempt: Attempt, failure: AttemptFailure) -> None:
        retry_or_discard(self, attempt, failure, self._job, self._link)

    def put_back(self, attempt: Attempt) -> None:
        self._acknowledge(attempt.first_record, AcknowledgeType.RETURN)

    def retry(self, attempt: Attempt, seconds: float, *, is_counted: bool) -> None:
        if is_counted:
            self._acknowledge(attempt.first_record, AcknowledgeType.RELEASE, seconds)
        else:
            self._has_deferred = True
            self._acknowledge(attempt.first_record, AcknowledgeType.RETURN, max(seconds, MIN_DEFERRAL))

    def discard(self, attempt: Attempt, failure: AttemptFailure) -> None:
        reason = f"failed at delivery {attempt.number} of {self._job.max_attempts} with {failure.text}"
        self._reject(
            attempt.first_record, self._job.handling.name(attempt.first_record), reason, failure, attempt.error
        )

    def abandon(self, attempt: Attempt, cause: AttemptFailure) -> None:
        """Reject a record in its last attempt, so that its dead letter has the cause. The exit would release it."""
        if attempt.number >= self._job.max_attempts:
            self.discard(attempt, cause)

    def _reject(
        self,
        record: Record[Any, Any],
        name: str,
        reason: str,
        failure: AttemptFailure = NO_EXCEPTION,
        error: BaseException | None = None,
    ) -> None:
        """Archive a record, and report its permanent failure, unless it has lost its lock. `name` is for the log."""
        if not self._acknowledge(record, AcknowledgeType.REJECT, message=with_traceback(reason, failure.traceback)):
            return

        assert isinstance(record, ShareRecord)
        number = min(record.delivery_count, self._job.max_attempts)
        error = give_up(self._job, self._job.attempt_info(record[:3], number), f"{name} {reason}", failure, error)

        where = "sent to the dead letter topic" if self.has_dead_letter else "there is no dead letter topic"
        text = f"{name} {reason}; archived, {where}"
        log_failure(self._link, logging.ERROR, text, error, failure.lines, is_discarded=not self.has_dead_letter)

    def _acknowledge(
        self, record: Record[Any, Any], kind: AcknowledgeType, delay: float = 0.0, message: str | None = None
    ) -> bool:
        """Queue an acknowledgement. Return False if the record has lost its lock."""
        handling = self._job.handling
        recall.exempt(self._link.header, self._link.log_id(record.topic, record.partition), record.offset)
        if handling.framework is not None:
            self._acquisitions.names[record[:3]] = handling.name(record)

        try:
            self._acquisitions.acknowledge(record, kind, delay, message)
        except InvalidRecordStateError:
            self._link.log(logging.WARNING, f"{handling.name(record)} lost its lock, and was delivered again")
            return False
        return True
