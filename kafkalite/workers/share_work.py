"""A worker's side of a share group: which record is next, and how its outcome is acknowledged.

A record that fails is released with a delay, and any worker may receive it later. The group counts deliveries,
including those that killed a worker, and archives a record at `max_delivery_count`.

A member cannot outlive one of its topics. If one is deleted, the worker exits, and its successor finds them by name.
"""

import logging
from typing import Any, Final

from kafkalite.api.retries import MIN_DEFERRAL
from kafkalite.api.share_group import ShareGroup
from kafkalite.backend import AcknowledgeType, Backend, ShareConfig
from kafkalite.common.backoff import Backoff
from kafkalite.errors import InvalidRecordStateError, UnknownTopicError
from kafkalite.formats.records.dead_letter import undecodable, with_traceback
from kafkalite.model import Record, ShareRecord, TopicPartition
from kafkalite.system import clock
from kafkalite.system.clock import Deadline
from kafkalite.workers import recall
from kafkalite.workers.attempt import NO_EXCEPTION, Attempt, AttemptFailure, Worker
from kafkalite.workers.link import SupervisorLink
from kafkalite.workers.messages import FETCH_MS, FINISHED_COUNT, LETTERS, RECALLS, Job, TurnRequest, position_text

HEAD_START: Final = Backoff(initial=0.03, jitter=0.9)
"""How long an idle local worker that defers records leaves a due one to the others, which may be able to run it. It
would always be faster than a remote one."""
TOPIC_SECONDS: Final = 0.5
"""How often to look for a topic that does not exist yet, or for the end of an open transaction."""


def with_current_topics(config: ShareConfig, backend: Backend) -> ShareConfig:
    """Return a configuration with the topics that have its names now. Raises `UnknownTopicError`."""
    find = backend.topics.get
    sources = [one._replace(topic=find(one.topic.name)) for one in config.sources]
    return config._replace(sources=sources, dead_letter=config.dead_letter and find(config.dead_letter.name))


def _wait_for_topics(config: ShareConfig, backend: Backend, link: SupervisorLink, *, may_wait: bool) -> ShareConfig:
    """Return `with_current_topics` once they exist. No producer would create a dead letter topic, so that fails."""
    is_logged = False
    while not link.is_stopping:
        try:
            return with_current_topics(config, backend)
        except UnknownTopicError as error:
            if not may_wait or (config.dead_letter and config.dead_letter.name not in backend.topics.names()):
                link.fail(f"a worker cannot join its group: {error}")
            elif not is_logged:
                link.log(logging.WARNING, f"waiting until a deleted topic is created again: {error}")
            is_logged = True
        clock.sleep(TOPIC_SECONDS)
    raise SystemExit(0)


class ShareWork:
    """The records of a share group. The methods are those of `ConsumerWork`."""

    def __init__(self, store: Worker, job: Job, link: SupervisorLink) -> None:
        self._job = job
        self._link = link
        self._worker = store
        self._recalls = 0
        self._is_local = not store._handle.backend.is_remote
        self._has_deferred = False
        self._ends: dict[TopicPartition, int] = {}
        config = job.subscription
        assert isinstance(config, ShareConfig)
        config = _wait_for_topics(config, store._handle.backend, link, may_wait=not job.handling.is_finite)
        self.group: ShareGroup[Any, Any] = ShareGroup(store, config, is_worker=True)
        self._acquisitions = self.group._acquisitions
        self.sends = self._acquisitions.sends
        self.has_dead_letter = config.dead_letter is not None
        self._letters_before: int = link.words[LETTERS]

    def maintain(self) -> None:
        """Publish how many records this member archived, including those that killed other workers."""
        if self.has_dead_letter:
            self._link.words[LETTERS] = self._letters_before + self.group.archived_count

    def close(self) -> None:
        """Publish the last counts, and report the last handled records."""
        self.maintain()
        self._link.report_handled()

    def take(self, free: int, *, may_wait: bool) -> Attempt | None:
        """Return the next record. With concurrency, acquire only as many as there are `free` seats."""
        acquisitions = self._acquisitions
        while not self._link.is_stopping:
            self.maintain()
            item = acquisitions.take()
            if item is None:
                count = free if self._job.handling.concurrency > 1 else acquisitions.next_count()
                try:
                    if not self._fetch(count, may_wait=may_wait):
                        if not may_wait or self._link.is_stopping:
                            break
                        if not self._is_finished():
                            clock.sleep(TOPIC_SECONDS)
                        elif not self._begin_lap():
                            break
                except UnknownTopicError as error:
                    self._link.log(logging.WARNING, f"leaving the group: {error}")
                    self._link.stop()
            elif item.error is None:
                if attempt := self._attempt(item.record):
                    return attempt
            else:
                self._reject(item.record, position_text(item.record[:3]), undecodable(item.error))
        return None

    def _fetch(self, count: int, *, may_wait: bool) -> bool:
        """Write the acknowledgements and acquire records, as `recall` requires."""
        self._link.report_handled()
        words = self._link.words
        with self._worker.between_tasks():
            self._recalls = words[RECALLS]
            if self._recalls % 2:
                clock.sleep(0.001)
                return True
            words[FETCH_MS] = clock.awake_ms() if count > 1 or not may_wait else 0
            found = self._acquisitions.fetch(count, self._job.ends, Deadline(None if may_wait else 0))
            words[FINISHED_COUNT] = 0
            self._acquisitions.names.clear()
        if self._has_deferred and may_wait and not self._acquisitions._ready and self._is_local:
            before, self._ends = self._ends, self._acquisitions.member.end_offsets()
            if before == self._ends:  # no new record has ended the wait
                clock.sleep(HEAD_START.delay(1))
        return found

    def _begin_lap(self) -> bool:
        """Continue to later ends if compaction has overtaken the group. Return whether it has."""
        ends = self._link.next_ends(self._job.ends)
        if ends is None:
            return False
        self._job = self._job._replace(ends=ends)
        return True

    def _is_finished(self) -> bool:
        """Return whether no record is left before the ends. An iteration ends at a Kafka client's open transaction."""
        member, ends = self._acquisitions.member, self._job.ends or {}
        # A topic may have been replaced by a shorter one.
        left = {name: min(end, ends.get(name, 0)) for name, end in member.end_offsets().items()}
        return all(
            one["start offset"] >= left.get(TopicPartition(one["topic"], one["partition"]), 0)
            for one in member.describe()
        )

    def _attempt(self, record: ShareRecord[Any, Any]) -> Attempt | None:
        """Return the attempt at a record, or else defer it: it is a suspect, and must wait."""
        link = self._link
        link.identify(self._acquisitions.member.member_id)
        log_id = link.log_id(record.topic, record.partition)
        number, turn = record.delivery_count, None
        if number > 1:
            turn = link.ask(TurnRequest(log_id, record.offset, number >= self._job.max_attempts))
        if turn and turn.delay:
            self._acknowledge(record, AcknowledgeType.RETURN, turn.delay)
            return None
        if turn and turn.is_alone:  # it must not be recalled while it waits for the other tasks
            recall.add_finished(link.words, log_id, record.offset)
        if self._is_local:
            self._acquisitions.wait_for_write()
        return Attempt(record, log_id, number, turn, self.group._config.retention_ms(record.topic), self._recalls)

    def accept(self, attempt: Attempt) -> None:
        """Accept a record."""
        if attempt.record.topic in self._job.compacted_topics:
            self._link.record_handled(attempt.record)
        self._acknowledge(attempt.record, AcknowledgeType.ACCEPT)

    def put_back(self, attempt: Attempt) -> None:
        """Return a record to the group, without counting the delivery."""
        self._acknowledge(attempt.record, AcknowledgeType.RETURN)

    def retry(self, attempt: Attempt, seconds: float, *, is_counted: bool) -> None:
        """Release a record with a delay."""
        if is_counted:
            self._acknowledge(attempt.record, AcknowledgeType.RELEASE, seconds)
        else:
            self._has_deferred = True
            self._acknowledge(attempt.record, AcknowledgeType.RETURN, max(seconds, MIN_DEFERRAL))

    def discard(self, attempt: Attempt, failure: AttemptFailure) -> None:
        """Reject a record that has failed permanently."""
        why = f"failed at delivery {attempt.number} of {self._job.max_attempts} with {failure.text}"
        self._reject(attempt.record, self._job.handling.name(attempt.record), why, failure)

    def abandon(self, attempt: Attempt, cause: AttemptFailure) -> None:
        """Reject a record in its last delivery before the worker exits, which would only release it."""
        if attempt.number >= self._job.max_attempts:
            self.discard(attempt, cause)

    def _reject(self, record: Record[Any, Any], name: str, why: str, failure: AttemptFailure = NO_EXCEPTION) -> None:
        if self._acknowledge(record, AcknowledgeType.REJECT, message=with_traceback(why, failure.traceback)):
            where = "sent to the dead letter topic" if self.has_dead_letter else "there is no dead letter topic"
            self._link.log(logging.ERROR, f"{name} {why}; archived, {where}{failure.lines}")

    def _acknowledge(
        self, record: Record[Any, Any], kind: AcknowledgeType, delay: float = 0.0, message: str | None = None
    ) -> bool:
        recall.add_finished(self._link.words, self._link.log_id(record.topic, record.partition), record.offset)
        if self._job.handling.name_of is not None:
            self._acquisitions.names[record[:3]] = self._job.handling.name(record)
        try:
            self._acquisitions.acknowledge(record, kind, delay, message)
        except InvalidRecordStateError:
            self._link.log(logging.WARNING, f"{self._job.handling.name(record)} lost its lock, and was delivered again")
            return False
        return True
