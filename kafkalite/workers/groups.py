"""The supervisor's side of each kind of group: the checks before the start, and what it does for its workers.

A consumer group has one `History` per partition, because only a partition's first unconfirmed record can be in flight.
It also holds that record's failed attempts, and lasts as long as the supervisor. A worker requests it before the first
record of a new partition. A dead worker's partition may be reassigned before the supervisor notices the death. So if
another worker's memory still has the record, the supervisor first waits for that worker to exit. The supervisor also
removes dead workers from the group immediately.

A share group counts deliveries itself. No record stops its pool: the group archives the record and continues.
"""

import warnings
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, suppress
from typing import Any, Final

from kafkalite.api.consumer_group import ConsumerGroup
from kafkalite.api.groups.acquisitions import PREFETCH_SECONDS
from kafkalite.api.groups.subscription import check_topics, error_settings
from kafkalite.api.handle import DEFAULT_TIMEOUT
from kafkalite.api.share_group import ShareGroup
from kafkalite.backend import MAX_DELIVERY_COUNT, Acknowledgement, AcknowledgeType, Backend, Exchange, ShareConfig
from kafkalite.catch_up import GroupLaps
from kafkalite.common.scheduled import due_of
from kafkalite.common.topic_state import TopicState
from kafkalite.config import SETTINGS
from kafkalite.errors import (
    ConcurrentUseError,
    ConfigError,
    GroupNotFoundError,
    KafkaliteError,
    UnknownTopicError,
    WorkerError,
)
from kafkalite.log import log
from kafkalite.model import TopicPartition
from kafkalite.noop import never
from kafkalite.system import clock, signals
from kafkalite.system.member_file import new_pool_id
from kafkalite.workers import recall
from kafkalite.workers.consumer_work import ConsumerWork
from kafkalite.workers.failed_jobs import dead_letter_topic
from kafkalite.workers.link import log_id_of
from kafkalite.workers.messages import (
    FETCH_MS,
    MAX_KILLS,
    Handling,
    Job,
)
from kafkalite.workers.share_work import TOPIC_SECONDS, ShareWork, with_current_topics
from kafkalite.workers.slot import Held, Slot

_log: Final = log("kafkalite.workers")
MIN_LOCK_MS: Final = 2000
"""A shorter lock could expire between two rounds of the supervisor."""
CALL_SECONDS: Final = 0.4
"""How long a write for the workers may block the supervisor."""
RECALL_MS: Final = 1000 * PREFETCH_SECONDS + 100
"""By then, a worker that can run has returned its prefetched records itself."""

AnyGroup = ConsumerGroup[Any, Any] | ShareGroup[Any, Any]


class PooledConsumerGroup:
    """A consumer group. `timeout_ms` is how long a renewal lasts."""

    def __init__(
        self, group: ConsumerGroup[Any, Any], handling: Handling, retries: int | None, on_error: Any, dead_letter: Any
    ) -> None:
        _refuse_entered(group, is_entered=group._member is not None)
        if not group.settings["enable_auto_commit"]:
            raise ConfigError("enable_auto_commit=False cannot be used with run(): workers commit their own progress")
        group._store._handle.check_writable()
        self.group, self._backend = group, group._backend
        self.laps: GroupLaps | None = None
        settings = _error_settings(group, on_error, dead_letter) | {"pool_id": new_pool_id()}
        self.timeout_ms: int = group.settings["session_timeout_ms"]
        self.job = Job(
            self._backend.opener(), ConsumerWork, group.group_id, group._subscription, settings,
            (group._on_assigned, group._on_revoked, group._on_lost), _attempts(4 if retries is None else retries),
            handling,
        )  # fmt: skip

    def prepare(self, workers: int, until: object, must_stop: Callable[[], bool]) -> bool:
        """Wait for the topics, and find the ends. Return False if the pool is stopped first."""
        group, backend, dead_letter = self.group, self._backend, self.job.settings["dead_letter"]
        if dead_letter is not None:  # no producer will create it, so do not wait for it
            backend.topics.get(dead_letter)
        names = group._subscription.serdes if until is None else ()
        if not wait_for_topics(names, backend.topics.get, must_stop):
            return False
        check_topics(backend, group._subscription, dead_letter)
        _warn_of_idle_workers(group, workers)
        if until == "end":
            self.laps = _laps(backend, group.group_id, group._subscription.names(backend.topics.names))
        return True

    def interrupted(self) -> set[tuple[int, int]]:
        """Return the log ids and offsets of records that may have killed a pool. Here, the workers find their marks."""
        return set()

    def renew(self, member_ids: set[str]) -> None:
        """Keep these members in the group."""
        self._backend.admin.renew_members(member_ids)

    def remove_dead(self, slots: list[Slot]) -> None:
        """Remove dead workers from the group now. If that fails, the group removes them later."""
        with suppress(KafkaliteError):
            member_ids = [one.member_id for one in slots if one.member_id]
            self._backend.admin.remove_dead_members(self.job.group_id, member_ids)

    def recall(self, slot: Slot, *, is_ending: bool) -> None:
        """Do nothing: no other worker may have the records of a worker's partitions."""

    def time_out(self, slot: Slot, held: Held) -> None:
        """Do nothing before the kill: the next worker finds the timeout in the record's history."""

    def kills_text(self, kills: int) -> str:
        """Say how close a record is to its limit."""
        return f", {kills} of {MAX_KILLS}"


class PooledShareGroup:
    """A share group. The methods are those of `PooledConsumerGroup`."""

    def __init__(
        self, group: ShareGroup[Any, Any], handling: Handling, retries: int | None, on_error: Any, dead_letter: Any
    ) -> None:
        group._check_open()
        _refuse_entered(group, is_entered=group._is_entered)
        group._backend.check_open()
        self.group, self._backend = group, group._backend
        self.laps: GroupLaps | None = None
        group._acquisitions.member.renew((), DEFAULT_TIMEOUT)  # fails if the backend cannot renew locks
        self._config = config = _share_config(group, retries, on_error, dead_letter)
        self.timeout_ms = config.acquire_timeout_ms
        self._member = self._backend.share_member(config)
        self._checked_ms: dict[Slot, int] = {}
        opener, limit = self._backend.opener(), config.max_delivery_count
        self.job = Job(opener, ShareWork, group.group_id, config, {}, (None, None, None), limit, handling)

    def prepare(self, _workers: int, until: object, _must_stop: Callable[[], bool]) -> bool:
        """Find the ends."""
        if until == "end":
            _wait_for_due_records(self._backend, [source.topic for source in self._config.sources])
            self.laps = self.group._laps(self._member)
        return True

    def _records(self, is_wanted: Callable[[dict[str, Any]], bool]) -> dict[tuple[int, int], TopicPartition]:
        """Return the partitions of the records in some spans, by log id and offset."""
        return {
            (log_id_of(one["topic"], one["partition"]), offset): TopicPartition(one["topic"], one["partition"])
            for one in self._member.describe()
            for span in filter(is_wanted, one["spans"])
            for offset in range(span["first"], span["last"] + 1)
        }

    def interrupted(self) -> set[tuple[int, int]]:
        """Return the records that were delivered repeatedly, and that no running member holds."""
        limit = max(1, min(MAX_KILLS, self.job.max_attempts) - 1)
        with suppress(KafkaliteError):  # usually a new group
            living = {one.member_id for one in self._backend.admin.groups([self.job.group_id])[0].members}
            return set(self._records(lambda span: span["deliveries"] >= limit and span.get("owner") not in living))
        return set()

    def renew(self, member_ids: set[str]) -> None:
        """Renew the locks of these members."""
        try:
            self._member.renew(member_ids, CALL_SECONDS)
        except UnknownTopicError:  # the topic may have been created again
            self._member = self._backend.share_member(with_current_topics(self._config, self._backend))
            raise

    def remove_dead(self, slots: list[Slot]) -> None:
        """Do nothing: a share group notices that itself."""

    def recall(self, slot: Slot, *, is_ending: bool) -> None:
        """Return the records that a worker cannot start. Check again whenever its acquisition is twice as old.

        If the worker has died, the server or another member may have released them already, which counts a delivery.
        """
        fetch_ms, now_ms = slot.words[FETCH_MS], clock.awake_ms()
        due_ms = fetch_ms + max(RECALL_MS, 2 * (self._checked_ms.get(slot, 0) - fetch_ms))
        if not fetch_ms or (now_ms < due_ms and not is_ending) or not slot.held():
            return
        self._checked_ms[slot] = now_ms
        self.renew(set())  # fails soon during an outage, unlike the next call
        locked = self._records(lambda span: span.get("owner", "") == slot.member_id)
        if locked.keys() - recall.started(slot.words, slot.seats):
            with recall.recalling(slot.words):
                returned: dict[TopicPartition, list[Acknowledgement]] = {}
                for key in sorted(locked.keys() - recall.started(slot.words, slot.seats)):
                    returned.setdefault(locked[key], []).append(Acknowledgement(key[1], key[1], AcknowledgeType.RETURN))
                self._acknowledge(slot, returned)

    def time_out(self, slot: Slot, held: Held) -> None:
        """Reject a record in its last delivery before the kill, which the group would take for a crash."""
        if held.attempt >= self.job.max_attempts:
            why = f"failed at delivery {held.attempt} of {self.job.max_attempts} with a timeout after {slot.limit}"
            rejected = Acknowledgement(held.offset, held.offset, AcknowledgeType.REJECT, 0, why)
            self._acknowledge(slot, {TopicPartition(*slot.partitions[held.log_id]): [rejected]})

    def _acknowledge(self, slot: Slot, acknowledgements: dict[TopicPartition, list[Acknowledgement]]) -> None:
        self._member.acknowledge_for(slot.member_id or "", exchange := Exchange(acknowledgements), CALL_SECONDS)
        slot.letters += exchange.archived_count if self._config.dead_letter else 0

    def kills_text(self, _kills: int) -> str:
        """Say nothing: the limit is that of the deliveries."""
        return ""


def _laps(backend: Backend, group_id: str, names: Iterable[str]) -> GroupLaps:
    """Return the current ends of a consumer group's partitions, and watch those that compaction may move."""
    topics = list(map(backend.topics.get, names))
    _wait_for_due_records(backend, topics)
    ends = {
        TopicPartition(topic.name, number): end
        for topic in topics
        for number, (start, end) in backend.topics.bounds(topic, range(topic.partition_count)).items()
        if start < end
    }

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
        first, deadline = b"", clock.Deadline(DEFAULT_TIMEOUT)
        while (rows := backend.topics.scheduled(topic, b"")) and due_of(rows[0][0]) <= now_ms:
            if rows[0][0] != first:
                first, deadline = rows[0][0], clock.Deadline(DEFAULT_TIMEOUT)
            elif deadline.passed():
                raise WorkerError(f"the due records of topic {topic.name!r} are not delivered: see the store's log")
            clock.sleep(0.1)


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
            f"group {group.group_id!r} is entered: run() starts members of its own, so call it outside `with`"
        )


def _warn_of_idle_workers(group: "ConsumerGroup[Any, Any]", workers: int) -> None:
    """Warn when there are more workers than partitions: a partition has one worker."""
    topics = group._backend.topics
    partitions = sum(topics.get(name).partition_count for name in group._subscription.names(topics.names))
    if workers > partitions > 0:
        noun = "partition" if partitions == 1 else "partitions"
        warnings.warn(
            f"group {group.group_id!r} has {workers} workers for {partitions} {noun}, and a partition has one worker "
            f"at a time: {workers - partitions} will have nothing to do; add partitions with "
            "topic.alter(partitions=...), or use a share group, whose workers take records from the same partitions",
            RuntimeWarning,
            stacklevel=6,
        )


def _attempts(retries: object, max_attempts: int | None = None) -> int:
    """Return how many times a record is attempted. Raises `ConfigError`."""
    if type(retries) is not int or retries < 0 or (max_attempts is not None and retries >= max_attempts):
        valid = "0 or more" if max_attempts is None else f"0 to {max_attempts - 1}"
        raise ConfigError(f"retries={retries!r} is not valid: pass {valid}")
    return retries + 1


def _share_config(group: "ShareGroup[Any, Any]", retries: int | None, on_error: Any, dead_letter: Any) -> ShareConfig:
    """Return the group's configuration, with the pool's delivery limit and dead letter topic."""
    config = group._config._replace(acquire_timeout_ms=max(group._config.acquire_timeout_ms, MIN_LOCK_MS))
    if retries is not None:
        config = config._replace(max_delivery_count=_attempts(retries, MAX_DELIVERY_COUNT))
    return config._replace(dead_letter=dead_letter_topic(group._backend, config, on_error, dead_letter))


def _error_settings(group: "ConsumerGroup[Any, Any]", on_error: str | None, dead_letter: Any) -> dict[str, Any]:
    """Return the group's settings, with `on_error` and `dead_letter` replaced if they were passed."""
    settings = group.settings
    if on_error is not None or dead_letter is not None:
        if on_error is not None:
            SETTINGS["group"]["on_error"].check(on_error)
        settings = settings | error_settings(on_error, dead_letter)
    return settings
