"""The supervisor's side of each kind of group: the checks before the start, and what it does for its workers.

The supervisor is not a member. It keeps its workers' memberships or locks alive, because a thread of the worker could
not: a handler may hold the GIL for minutes.

In a consumer group, the attempts of a record are in its `History`. A share group counts deliveries itself, so there the
supervisor acknowledges the records of a worker that is about to be killed.

This module uses two acknowledgements that Kafka lacks. RETURN makes a record available without counting its delivery.
EXCUSE leaves it locked, but the delivery does not count if its owner dies or the lock expires.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from typing import Any, Final

from kafkalite.api.consumer_group import ConsumerGroup
from kafkalite.api.groups.acquisitions import PREFETCH_SECONDS
from kafkalite.api.groups.failed_jobs import dead_letter_topic
from kafkalite.api.groups.subscription import check_topics, error_settings
from kafkalite.api.handle import DEFAULT_TIMEOUT
from kafkalite.api.share_group import ShareGroup
from kafkalite.backend.calls import within
from kafkalite.backend.catch_up import GroupLaps
from kafkalite.backend.protocols import (
    MAX_DELIVERY_COUNT,
    Acknowledgement,
    AcknowledgeType,
    Backend,
    Exchange,
    ShareConfig,
)
from kafkalite.backend.scheduled import due_of
from kafkalite.backend.topic_state import TopicState
from kafkalite.config import SETTINGS
from kafkalite.errors import (
    ConcurrentUseError,
    ConfigError,
    GroupNotFoundError,
    KafkaliteError,
    StorePermissionError,
    UnknownTopicError,
    UnsupportedError,
    WorkerError,
)
from kafkalite.formats.records.dead_letter import with_traceback
from kafkalite.model import TopicPartition
from kafkalite.runtime.log import log, plural, warn_caller
from kafkalite.runtime.noop import never
from kafkalite.system import clock, signals
from kafkalite.system.member_file import new_pool_id
from kafkalite.workers import recall
from kafkalite.workers.consumer_work import ConsumerWork
from kafkalite.workers.in_flight import Call
from kafkalite.workers.messages import Handling, Job, RecordId
from kafkalite.workers.process import WorkerProcess
from kafkalite.workers.share_work import TOPIC_SECONDS, ShareWork, with_current_topics
from kafkalite.workers.supervisor_link import log_id_of
from kafkalite.workers.suspects import SUSPECT_CRASHES
from kafkalite.workers.timeouts import Timeout

_log: Final = log("kafkalite.workers")
DEFAULT_RETRIES: Final = 4
DEFAULT_LOCK_MS: Final = 30_000
"""How long the locks of a frozen worker last, unless the group has an `acquire_timeout_ms`."""
MIN_LOCK_MS: Final = 2000
"""A shorter lock could expire between two rounds of the supervisor."""
CALL_SECONDS: Final = 0.4
"""How long a write for the workers may block the supervisor."""
RECALL_MS: Final = 1000 * PREFETCH_SECONDS + 100
"""By then, a worker that can run has returned its prefetched records itself."""
KILL_SECONDS: Final = 1.0
"""The shortest delay of a record that is released just before its worker is killed."""
DUE_POLL_SECONDS: Final = 0.1

AnyGroup = ConsumerGroup[Any, Any] | ShareGroup[Any, Any]
_Acknowledgements = dict[TopicPartition, list[Acknowledgement]]


class PooledConsumerGroup:
    """A consumer group."""

    has_exclusive_partitions = True

    def __init__(
        self, group: ConsumerGroup[Any, Any], handling: Handling, retries: int | None, on_error: Any, dead_letter: Any
    ) -> None:
        _refuse_entered(group, is_entered=group._session.member is not None)
        group._store._handle.check_writable()

        self._group = group
        self.backend = group._backend
        self.laps: GroupLaps | None = None
        self.timeout_ms: int = group.settings["session_timeout_ms"]
        """How long a renewal lasts."""
        self.job = Job(
            connect=self.backend.opener(),
            make_work=ConsumerWork,
            group_id=group.group_id,
            subscription=group._session.subscription,
            settings=_error_settings(group, on_error, dead_letter) | {"pool_id": new_pool_id()},
            callbacks=(group._session.on_assigned, group._session.on_revoked, group._session.on_lost),
            max_attempts=_attempts(DEFAULT_RETRIES if retries is None else retries),
            handling=handling,
        )

    def prepare(self, workers: int, until: object, must_stop: Callable[[], bool]) -> bool:
        """Wait for the topics, and find the ends. Return False if the pool is stopped first."""
        topics = self.backend.topics
        subscription = self._group._session.subscription
        dead_letter = self.job.settings["dead_letter"]
        if dead_letter is not None:
            topics.get(dead_letter)  # No producer will create this topic, so its absence is an error at once.

        self._group._session.store_own_sends()
        _warn_of_new_store(self.backend, subscription.names(topics.names))
        awaited_names = subscription.serdes if until is None else ()
        if not wait_for_topics(awaited_names, topics.get, must_stop):
            return False

        check_topics(self.backend, subscription, dead_letter)
        _warn_of_idle_workers(self._group, workers)
        if until == "end":
            self.laps = _laps(self.backend, self.job.group_id, subscription.names(topics.names))
        return True

    def inherited_suspects(self) -> set[RecordId]:
        """Return the records that may have killed earlier pools. Here, the workers find them by their `crash_marks`."""
        return set()

    def renew(self, member_ids: set[str]) -> None:
        """Keep these members in the group."""
        self.backend.admin.renew_members(member_ids)

    def remove_dead(self, processes: Sequence[WorkerProcess]) -> None:
        """Remove dead workers from the group now. If that fails, the group removes them later."""
        member_ids = [process.member_id for process in processes if process.member_id]
        with suppress(KafkaliteError):
            self.backend.admin.remove_dead_members(self.job.group_id, member_ids)

    def recall(self, process: WorkerProcess, *, is_ending: bool) -> None:
        """Do nothing: no other worker may have the records of a worker's partitions."""

    def prepare_kill(self, process: WorkerProcess, timeouts: Sequence[Timeout]) -> None:
        """Do nothing: the worker removes its own marks, and its successor finds the timeouts in the history."""

    def archives_after_crash(self, _call: Call) -> bool:
        """Return False: the worker's successor decides what becomes of the record."""
        return False


class PooledShareGroup:
    """A share group. The attributes and methods are those of `PooledConsumerGroup`."""

    has_exclusive_partitions = False

    def __init__(
        self, group: ShareGroup[Any, Any], handling: Handling, retries: int | None, on_error: Any, dead_letter: Any
    ) -> None:
        group._check_open()
        _refuse_entered(group, is_entered=group._is_entered)
        group._backend.check_open()
        group._acquisitions.member.renew((), DEFAULT_TIMEOUT)  # This fails if the backend cannot renew locks.

        config = _share_config(group, retries, on_error, dead_letter)
        max_attempts = config.max_delivery_count
        if handling.concurrency > 1 and max_attempts < MAX_DELIVERY_COUNT:
            # `share_work` explains the spare delivery.
            config = config._replace(max_delivery_count=max_attempts + 1)

        self._group = group
        self._config = config
        self.backend = group._backend
        self._member = self.backend.share_member(config)
        """It never joins the group, and only acts for the workers."""
        self.laps: GroupLaps | None = None
        self.timeout_ms = _lock_ms(config)
        self.job = Job(
            connect=self.backend.opener(),
            make_work=ShareWork,
            group_id=group.group_id,
            subscription=config,
            settings={},
            callbacks=(None, None, None),
            max_attempts=max_attempts,
            handling=handling,
        )

    def prepare(self, _workers: int, until: object, _must_stop: Callable[[], bool]) -> bool:
        """Find the ends."""
        _warn_of_new_store(self.backend, [source.topic.name for source in self._config.sources])
        self._group._acquisitions.store_sends_to_topics()
        if until == "end":
            _wait_for_due_records(self.backend, [source.topic for source in self._config.sources])
            self.laps = self._group._laps(self._member)
        return True

    def warn_of_added_jobs(self) -> None:
        """Warn if jobs remain after the pool has reached its ends. Its caller may expect an empty queue."""
        try:
            lags = within(clock.Deadline(CALL_SECONDS), self._member.lag)
        except KafkaliteError:
            return  # The pool has done its work, so a failed check must not fail it.

        job_count = sum(lags.values())
        if job_count > 0:
            _log.warning(
                "the pool of group %r leaves %s unfinished, because until='end' excludes jobs that are added after "
                "the start: to finish those too, use `kafkalite work --share --burst`, or tasks with run(burst=True)",
                self.job.group_id,
                plural(job_count, "job"),
            )

    def change_topics(self, group: ShareGroup[Any, Any]) -> None:
        """Give future workers the topics of another group with the same id."""
        self._config = self._config._replace(sources=group._config.sources)
        self._member = self.backend.share_member(self._config)
        self.job = self.job._replace(subscription=self._config)

    def _records(self, is_wanted: Callable[[dict[str, Any]], bool]) -> dict[RecordId, TopicPartition]:
        """Return the records of some spans, each with its partition. A span is a range of records in one state."""
        records = {}
        for state in self._member.describe():
            partition = TopicPartition(state["topic"], state["partition"])
            log_id = log_id_of(*partition)
            for span in filter(is_wanted, state["spans"]):
                for offset in range(span["first"], span["last"] + 1):
                    records[log_id, offset] = partition
        return records

    def _locked_by(self, process: WorkerProcess) -> dict[RecordId, TopicPartition]:
        """Return the records that a worker has acquired and not acknowledged, according to the group."""
        self.renew(set())  # During an outage this fails soon, unlike the next call.
        return self._records(lambda span: span.get("owner") == process.member_id)

    def inherited_suspects(self) -> set[RecordId]:
        """Return the records that were delivered repeatedly, and that no running member holds."""
        # With few attempts, a record must become a suspect before its last one.
        min_deliveries = max(1, min(SUSPECT_CRASHES, self.job.max_attempts - 1))
        try:
            (group,) = self.backend.admin.groups([self.job.group_id])
            member_ids = {member.member_id for member in group.members}

            def is_suspect(span: dict[str, Any]) -> bool:
                return span["deliveries"] >= min_deliveries and span.get("owner") not in member_ids

            return set(self._records(is_suspect))
        except KafkaliteError:  # Usually the group is new.
            return set()

    def renew(self, member_ids: set[str]) -> None:
        """Renew the locks of these members."""
        try:
            self._member.renew(member_ids, CALL_SECONDS)
        except UnknownTopicError:
            # The topic may have been created again.
            self._member = self.backend.share_member(with_current_topics(self._config, self.backend))
            raise

    def remove_dead(self, processes: Sequence[WorkerProcess]) -> None:
        """Do nothing: a share group notices that itself."""

    def recall(self, process: WorkerProcess, *, is_ending: bool) -> None:
        """Return the records that a worker cannot start. Check again whenever its acquisition is twice as old.

        If the worker has died, the server or another member may have released them already, which counts a delivery.
        """
        memory = process.memory
        fetch_ms = memory.header.fetch_ms
        now_ms = clock.awake_ms()
        age_at_last_check_ms = process.recall_checked_ms - fetch_ms
        is_due = is_ending or now_ms - fetch_ms >= max(RECALL_MS, 2 * age_at_last_check_ms)
        if not fetch_ms or not is_due or not process.calls():
            return

        process.recall_checked_ms = now_ms
        locked = self._locked_by(process)
        if locked.keys() <= recall.started(memory):
            return

        with recall.recalling(memory.header):
            # The worker may have started more records before it saw the recall.
            unstarted = locked.keys() - recall.started(memory)
            returns = {record: _acknowledgement(record, AcknowledgeType.RETURN) for record in unstarted}
            self._acknowledge(process, locked, returns)

    def prepare_kill(self, process: WorkerProcess, timeouts: Sequence[Timeout]) -> None:
        """Have a kill of this worker count no delivery, except those of the calls that have timed out."""
        locked = self._locked_by(process)
        acknowledgements = {record: _acknowledgement(record, AcknowledgeType.EXCUSE) for record in locked}

        counts_own_attempts = self.job.handling.framework is not None
        for timeout in timeouts:
            if timeout.call.record in locked and not counts_own_attempts:
                acknowledgements[timeout.call.record] = self._failed_delivery(timeout)
        self._acknowledge(process, locked, acknowledgements)

    def archives_after_crash(self, call: Call) -> bool:
        """Return whether a crash during this call has used up its record's last delivery."""
        return call.attempt >= self._config.max_delivery_count

    def _failed_delivery(self, timeout: Timeout) -> Acknowledgement:
        """Return the acknowledgement of a call that has timed out: RELEASE, or REJECT after its last attempt."""
        job = self.job
        call = timeout.call
        if call.attempt < job.max_attempts:
            seconds = max(KILL_SECONDS, job.handling.backoff.delay(call.attempt))
            return _acknowledgement(call.record, AcknowledgeType.RELEASE)._replace(delay_ms=round(1000 * seconds))

        reason = f"failed at delivery {call.attempt} of {job.max_attempts} with a timeout after {call.limit_text(job)}"
        message = with_traceback(reason, timeout.stack)
        return _acknowledgement(call.record, AcknowledgeType.REJECT)._replace(message=message)

    def _acknowledge(
        self,
        process: WorkerProcess,
        partitions: Mapping[RecordId, TopicPartition],
        acknowledgements: Mapping[RecordId, Acknowledgement],
    ) -> None:
        """Write acknowledgements on behalf of a worker. `partitions` has the partition of each record."""
        by_partition: _Acknowledgements = {}
        for record in sorted(acknowledgements):
            by_partition.setdefault(partitions[record], []).append(acknowledgements[record])
        if not by_partition:
            return

        exchange = Exchange(by_partition)
        self._member.acknowledge_for(process.member_id, exchange, CALL_SECONDS)
        if self._config.dead_letter is not None:
            process.supervisor_letters += exchange.archived_count


def _acknowledgement(record: RecordId, kind: AcknowledgeType) -> Acknowledgement:
    _, offset = record
    return Acknowledgement(offset, offset, kind)


# Topics and their ends


def _laps(backend: Backend, group_id: str, names: Iterable[str]) -> GroupLaps:
    """Return the current ends of a consumer group's partitions, and watch those that compaction may move."""
    topics = list(map(backend.topics.get, names))
    _wait_for_due_records(backend, topics)

    ends = {}
    for name, bounds in backend.topics.read_bounds(topics, is_committed=False).by_topic.items():
        for number, (start, end) in bounds.items():
            if start < end:
                ends[TopicPartition(name, number)] = end

    def committed_offsets() -> dict[TopicPartition, int]:
        try:
            (group,) = backend.admin.groups([group_id])
        except GroupNotFoundError:
            return {}
        return {TopicPartition(info.topic, info.partition): info.committed or 0 for info in group.partitions}

    return GroupLaps(backend.topics, topics, ends, committed_offsets)


def _wait_for_due_records(backend: Backend, topics: Iterable[TopicState]) -> None:
    """Wait until the scheduled records that are due now are in their topics."""
    now_ms = clock.now_ms()
    for topic in topics:
        awaited_key = b""
        deadline = clock.Deadline(DEFAULT_TIMEOUT)
        while rows := backend.topics.scheduled(topic, b""):
            first_key = rows[0][0]
            if due_of(first_key) > now_ms:
                break

            if first_key != awaited_key:
                # Records are being delivered, so the timeout starts again.
                awaited_key = first_key
                deadline = clock.Deadline(DEFAULT_TIMEOUT)
            elif deadline.passed():
                raise WorkerError(
                    f"scheduled records of topic {topic.name!r} are due, but the store is not delivering them: look "
                    "for the cause in the log of the process or server that has the store open"
                )
            clock.sleep(DUE_POLL_SECONDS)

    # A delivered record leaves the schedule at its commit, but is in its topic's offsets only after the flush.
    with suppress(UnsupportedError, StorePermissionError):  # Apache Kafka has no schedule, and a reader may not flush.
        backend.admin.flush(DEFAULT_TIMEOUT)


def is_drained(group: ShareGroup[Any, Any]) -> bool:
    """Return whether no job of a queue is waiting or running. This can be the `until` of its pool."""
    backend = group._backend
    try:
        config = with_current_topics(group._config, backend)
        member = backend.share_member(config)
        if any(member.lag().values()):
            return False

        # The last job may have scheduled another one that is already due.
        _wait_for_due_records(backend, [source.topic for source in config.sources])
        return not any(member.lag().values())
    except WorkerError:
        raise
    except KafkaliteError:
        return False  # The next call tries again.


def wait_for_topics(
    names: Iterable[str], find: Callable[[str], object], is_stopped: Callable[[], bool] = never
) -> bool:
    """Wait until `find` raises no `UnknownTopicError` for these topics. Return False if a signal or a stop is first."""

    def exists(name: str) -> bool:
        try:
            find(name)
        except UnknownTopicError:
            return False
        return True

    received: list[int] = []
    with recording_signals(received):
        missing = [name for name in names if not exists(name)]
        for name in missing:
            _log.warning("topic %r does not exist yet: waiting until it is created", name)
        while missing and not received and not is_stopped():
            clock.sleep(TOPIC_SECONDS)
            missing = [name for name in missing if not exists(name)]
    return not missing and not received


def recording_signals(received: list[int]) -> AbstractContextManager[None]:
    """Record SIGTERM and SIGINT during the block, if this thread can install handlers."""
    return signals.handling(signals.STOPPING, lambda number, _: received.append(number))


# Arguments


def _refuse_entered(group: AnyGroup, *, is_entered: bool) -> None:
    if is_entered:
        raise ConcurrentUseError(
            f"group {group.group_id!r} is already in use in a `with` block: run() starts members of its own, so call "
            "it outside `with`"
        )


def _warn_of_new_store(backend: Backend, topic_names: Iterable[str]) -> None:
    """Warn if a pool may have the wrong store: a relative path names another one in each working directory."""
    if not backend.has_created_store:
        return

    topics = backend.topics
    for name in set(topic_names).intersection(topics.names()):
        topic = topics.get(name)
        bounds = topics.bounds(topic, range(topic.partition_count))
        if any(end > 0 for _, end in bounds.values()) or topics.scheduled_count(topic):
            return

    _log.warning(
        "this process has created the store %s, and the pool finds no work in it: if your application writes to "
        "another store, use the same absolute path in both",
        backend.location,
    )


def _warn_of_idle_workers(group: "ConsumerGroup[Any, Any]", workers: int) -> None:
    """Warn when there are more workers than partitions: a partition has one worker."""
    topics = group._backend.topics
    partitions = sum(topics.get(name).partition_count for name in group._session.subscription.names(topics.names))
    if workers > partitions > 0:
        noun = "partition" if partitions == 1 else "partitions"
        warn_caller(
            f"group {group.group_id!r} has {workers} workers for {partitions} {noun}, and a partition has one worker "
            f"at a time: {workers - partitions} will have nothing to do; add partitions with "
            "topic.alter(partitions=...), run more calls in each worker with ordering='key' and concurrency, or use a "
            "share group, whose workers take records from the same partitions"
        )


def _attempts(retries: object, max_attempts: int | None = None) -> int:
    """Return how many times a record is attempted. Raises `ConfigError`."""
    if type(retries) is not int or retries < 0 or (max_attempts is not None and retries >= max_attempts):
        valid = "0 or more" if max_attempts is None else f"0 to {max_attempts - 1}"
        raise ConfigError(f"retries={retries!r} is not valid: pass {valid}")
    return retries + 1


def _lock_ms(config: ShareConfig) -> int:
    """Return how long a worker's locks last after the supervisor has renewed them."""
    if config.acquire_timeout_ms is None:
        return DEFAULT_LOCK_MS
    return max(config.acquire_timeout_ms, MIN_LOCK_MS)


def _share_config(group: "ShareGroup[Any, Any]", retries: int | None, on_error: Any, dead_letter: Any) -> ShareConfig:
    """Return the group's configuration, with the pool's delivery limit and dead letter topic."""
    config = group._config._replace(acquire_timeout_ms=_lock_ms(group._config))
    if retries is not None:
        config = config._replace(max_delivery_count=_attempts(retries, MAX_DELIVERY_COUNT))
    return config._replace(dead_letter=dead_letter_topic(group._backend, config, on_error, dead_letter))


def _error_settings(group: "ConsumerGroup[Any, Any]", on_error: str | None, dead_letter: Any) -> dict[str, Any]:
    """Return the group's settings, with `on_error` and `dead_letter` replaced if they were passed."""
    if on_error is None and dead_letter is None:
        return group.settings
    if on_error is not None:
        SETTINGS["group"]["on_error"].check(on_error)
    return group.settings | error_settings(on_error, dead_letter)
