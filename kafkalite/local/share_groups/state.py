"""Share partitions in a store: loading, stepping and saving them, under WRITE.

Durable state is a record of `__share_group_state`, Kafka's ShareSnapshot, which is always complete. The state table
keeps the last value of each key, so Kafka's incremental ShareUpdate is not needed. Locks may be lost. They are stored
only in the index, in a separate table that a rebuild leaves empty:

    key      LOCKS, then the key of the partition's ShareSnapshot
    value    boot id (16), then for each lock: first and last offset, expiry in ms since boot (8 each),
             delivery count (2), length of the owner's name (1), and the name

One LMDB transaction changes both, so they always agree. Acquiring records only writes a lock: unlike an
acknowledgement, it appends nothing to the journal and waits for no flush. Locks are valid for one boot, because the
clock restarts with the next. A cleanly closed index keeps them, so locks with another boot id count as expired.

The row also keeps why a record was discarded, until its dead letter is written, which any member may do. Such a *cause*
has the form of a lock with a delivery count of 0, and its text in place of the owner's name.

An owner is a member's id (`membership`). A suspend of this machine counts only against a server's clients, so their
expiries are stored by the boot clock. All others, and all that are loaded, are by the awake clock.

A member scans only its *active* partitions. One whose records are all finished stays so until its log changes, or its
first retry is due: a lock or a new retry needs an unfinished record, and only a group without members can be reset.

Every load reads the partition's rows. It decodes them only if they differ from those that the member last loaded or
saved. The state is a function of these rows alone, so it does not matter who wrote them, or whether a save committed.
"""

import struct
from bisect import bisect_right
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from struct import Struct
from typing import Final, NamedTuple, TypeVar

from kafkalite.backend import MAX_DELIVERY_COUNT, Acknowledgement, AcknowledgeType
from kafkalite.common.operation import Append, Priority
from kafkalite.common.topic_state import TopicState
from kafkalite.common.turns import first_turns
from kafkalite.errors import ConfigError, CorruptRecordError, StoreVersionError, UnknownTopicError
from kafkalite.formats.codec import internal_records as records
from kafkalite.formats.codec.group_records import (
    ConsumerGroupMemberMetadata,
    ConsumerGroupMetadata,
    GroupMetadata,
    ShareGroupMetadata,
)
from kafkalite.formats.codec.internal_records import ShareSnapshot, StateBatch
from kafkalite.local.read import log_reader
from kafkalite.local.share_groups import membership, retries
from kafkalite.local.share_groups.membership import EMBEDDED, Client
from kafkalite.local.share_groups.state_machine import (
    MAX_OFFSET,
    NO_OWNER,
    Acknowledge,
    Acquire,
    Acquired,
    AcquisitionLock,
    Archive,
    Archived,
    ExpireLocks,
    Freed,
    LogStart,
    Output,
    OwnersGone,
    PartitionSnapshot,
    Postponed,
    RecordSpan,
    RecordState,
    Refused,
    SharePartition,
    StoredSpan,
    Trigger,
)
from kafkalite.storage import delayed, group_config, internal_logs
from kafkalite.storage.changes import PendingLogs
from kafkalite.storage.commit import Decide
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG, SHARE_LOG
from kafkalite.storage.snapshot import Snapshot, WritableSnapshot
from kafkalite.storage.state_records import find_record
from kafkalite.system import clock, disk
from kafkalite.system.wakeup import NO_LOGS, Interest

MAX_CANDIDATES: Final = 8
"""The number of partitions from which one step acquires records. This bounds the work under WRITE."""
PROBE_MS: Final = 200
"""How often a waiting member checks whether the processes that hold locks are still running."""
LOCAL_PREFIX: Final = "share-"
"""Begins the id of a member that has opened the store itself."""
MAX_RECHECK_MS: Final = 5000
"""A due time follows the wall clock, which may jump during a wait."""
_LOCK: Final = Struct(">QQQHB")
_BOOT_ID_SIZE: Final = 16
CAUSES: Final[Mapping[AcknowledgeType | Trigger, str]] = {
    AcknowledgeType.REJECT: "it was rejected",
    AcknowledgeType.RELEASE: "it was released at its last delivery",
    Trigger.TIME_OUT: "its lock expired during its last delivery",
    Trigger.ABANDON: "its worker died during its last delivery",
}

_Range = TypeVar("_Range", RecordSpan, AcquisitionLock, Acknowledgement)
Letters = list[tuple[int, int, Sequence[Append]]]
"""First and last offset of archived records, and the appends that copy them to the dead letter topic."""


class SharePartitionKey:
    """One partition of one share group, with the keys of its state."""

    __slots__ = ("decoded", "log_id", "partition", "state_key", "topic")

    def __init__(self, group_id: str, topic: TopicState, partition: int) -> None:
        self.topic = topic
        self.partition = partition
        self.log_id = topic.log_id(partition)  # raises UnknownPartitionError
        self.state_key = ShareSnapshot.key_of(group_id=group_id, topic_id=topic.topic_id, partition=partition)
        self.decoded: _Decoded | None = None

    def __repr__(self) -> str:
        return f"<SharePartitionKey {self.topic.name!r}, partition {self.partition}>"


@dataclass(slots=True)
class ShareStep:
    """The work of one step under WRITE in each share partition, and its results."""

    acknowledgements: Mapping[SharePartitionKey, Sequence[Acknowledgement]] = field(default_factory=dict)
    candidates: Sequence[SharePartitionKey] = ()
    """Share partitions to acquire from: at most `max_records` in total, none at or after their `ends`."""
    max_records: int = 0
    fills_batch: bool = False
    """The record batch in which `max_records` is reached is acquired to its end."""
    ends: Mapping[SharePartitionKey, int] | None = None
    leaves: Sequence[SharePartitionKey] = ()
    """Share partitions in which the owner releases all of its remaining records."""
    is_last: bool = False
    """The owner leaves the group."""
    is_atomic: bool = False
    """A partition's acknowledgements succeed or fail together; see `Acknowledge`."""
    letters: dict[SharePartitionKey, Letters] = field(default_factory=dict)
    delivery_counts: dict[tuple[SharePartitionKey, int], int] = field(default_factory=dict)
    """Of the owner's own records among `letters`. Those are written even if the log start offset has passed them."""
    taken: list[tuple[SharePartitionKey, Acquired]] = field(default_factory=list)
    refused: list[tuple[SharePartitionKey, Refused]] = field(default_factory=list)
    archived: list[tuple[SharePartitionKey, Archived]] = field(default_factory=list)
    retries: dict[SharePartitionKey, list[bytes]] = field(default_factory=dict)
    """The rows of new retries in logs that have copies: such a record may have been deleted while in flight."""
    freed: set[SharePartitionKey] = field(default_factory=set)
    archiving: dict[SharePartitionKey, list[RecordSpan]] = field(default_factory=dict)
    """Archived records that must still be sent to the dead letter topic."""
    causes: dict[SharePartitionKey, list[AcquisitionLock]] = field(default_factory=dict)
    """Why those records were archived, in the order of their offsets."""

    def partitions(self) -> list[SharePartitionKey]:
        """Return all share partitions that are stepped, the candidates first."""
        return list(dict.fromkeys([*self.candidates, *self.acknowledgements, *self.leaves, *self.letters]))

    def begin(self) -> None:
        """Clear the results: an aborted transaction is decided again."""
        for results in (self.taken, self.refused, self.archived, self.retries, self.freed, self.archiving, self.causes):
            results.clear()


class PartitionScan(NamedTuple):
    """The share partitions that have work, and when to check again (ms of the awake clock) if nothing else happens."""

    candidates: list[SharePartitionKey]
    recheck_ms: int | None
    is_finished: bool


class SharePartitionProgress(NamedTuple):
    """A group's progress in a partition.

    All records before the start offset are finished. `unfinished` records before `end` are not, and `in_flight` of
    those are locked, and `delayed` are waiting for a retry.
    """

    start_offset: int
    in_flight: int
    unfinished: int
    end: int
    delayed: int


class _Decoded(NamedTuple):
    """The state of a share partition. Threads share it, so nothing in it is ever changed."""

    source: tuple[int, int, bytes | None, list[AcquisitionLock]]
    """All that it depends on: the log start offset, the delivery limit, the record's value, and the stored locks."""
    stored: ShareSnapshot | None
    partition: SharePartition
    snapshot: PartitionSnapshot
    locks: list[AcquisitionLock]


@dataclass(eq=False, repr=False)
class ShareState:
    """The share partitions of one group, seen by one owner.

    Only a member needs the settings, which may change between steps. Inspecting or resetting the group does not.
    """

    _engine: Engine
    group_id: str
    max_delivery_count: int = MAX_DELIVERY_COUNT
    acquire_timeout_ms: int = 0
    has_dead_letter: bool = False
    client: Client = EMBEDDED

    def __post_init__(self) -> None:
        self.owner = NO_OWNER
        self._known_window = -1, MAX_OFFSET
        self._has_retried: set[bytes] = set()
        """The share partitions in which the last acquisition resumed a retry, so that new records have their turn."""
        self._started: set[bytes] = set()
        """The share partitions that `start` has seen."""
        self.interest = NO_LOGS
        """The logs of the member's partitions."""
        self._watched: dict[int, SharePartitionKey] = {}
        self._pending = PendingLogs(self._engine)
        self._retry_due_ms: dict[int, int] = {}
        """By log id, for the partitions that only wait for a retry: when it is due, in ms since the Unix epoch."""
        self._turn = 0

    def start(self, keys: Iterable[SharePartitionKey]) -> None:
        """Apply the group's `share_auto_offset_reset` to the share partitions that have no state yet.

        For kafkalite's own members, it applies only to a topic that is new to the group. They read a partition that was
        added later from its beginning, as in a consumer group.
        """
        new = [key for key in keys if key.state_key not in self._started]
        if not new:
            return
        engine = self._engine

        def without_state(snapshot: Snapshot) -> list[SharePartitionKey]:
            missing = [key for key in new if snapshot.state(SHARE_LOG, key.state_key) is None]
            if self.client.host:
                return missing
            prefix = records.group_prefix(ShareSnapshot, self.group_id)
            return [key for key in missing if not snapshot.has_state(SHARE_LOG, prefix + key.topic.topic_id)]

        policy = engine.read(group_config.overrides, self.group_id).get("share_auto_offset_reset", "earliest")
        if policy != "earliest" and (missing := engine.read(without_state)):
            if policy == "latest":
                starts = self.ends(missing)
            else:
                since_ms = max(0, clock.now_ms() - group_config.duration_ms(policy))
                starts = {key: log_reader.first_since(engine, key.topic, key.partition, since_ms)[0] for key in missing}
            engine.decide(lambda at: self.restart(at, {key: starts[key] for key in without_state(at) if key in starts}))
        self._started.update(key.state_key for key in new)

    def _window(self, snapshot: Snapshot) -> int:
        """Return how many unfinished offsets a share partition may have in flight."""
        epoch, window = self._known_window
        if epoch != snapshot.positions.catalog:
            window = group_config.overrides(snapshot, self.group_id).get("share_partition_max_record_locks", MAX_OFFSET)
            self._known_window = snapshot.positions.catalog, window
        return window

    # Inspecting

    def watch(self, keys: Iterable[SharePartitionKey]) -> None:
        """Set the member's partitions, which are all active at first."""
        watched, pending = {key.log_id: key for key in keys}, PendingLogs(self._engine)

        def replace(snapshot: Snapshot) -> None:  # the threads of a process take their snapshots one at a time
            pending.add(first_turns({log_id: self._progress_of(snapshot, key) for log_id, key in watched.items()}))
            self._watched, self._pending, self._retry_due_ms = watched, pending, {}

        self._engine.read(replace)
        self.interest = Interest(watched)

    def _progress_of(self, snapshot: Snapshot, key: SharePartitionKey) -> int:
        """Return a number that grows as records are finished, even while an earlier one holds back the start offset."""
        try:
            partition = self._load(snapshot, key).partition
        except UnknownTopicError:  # `scan_partitions` raises it
            return 0
        end = snapshot.high_watermark(key.log_id)
        return end - partition.unfinished(end)

    def active(self, snapshot: Snapshot, *, with_retries: bool = False) -> list[SharePartitionKey]:
        """Return the partitions that may have work, or `with_retries` unfinished records. The first one rotates."""
        self._pending.update(snapshot)
        retry_due_ms = self._retry_due_ms
        if retry_due_ms and min(retry_due_ms.values()) <= (now_ms := MAX_OFFSET if with_retries else clock.now_ms()):
            self._pending.add([log_id for log_id, due_ms in retry_due_ms.items() if due_ms <= now_ms])
            self._retry_due_ms = {log_id: due_ms for log_id, due_ms in retry_due_ms.items() if due_ms > now_ms}
        keys = list(map(self._watched.__getitem__, self._pending.turns))
        at = self._turn % max(1, len(keys))
        return keys[at:] + keys[:at]

    def next_turn(self) -> None:
        """Start the next acquisition at another partition."""
        self._turn += 1

    def scan_partitions(
        self, snapshot: Snapshot, keys: Sequence[SharePartitionKey], ends: Mapping[SharePartitionKey, int] | None
    ) -> PartitionScan:
        """Find the partitions that have work before `ends`, and whether any record is unfinished. Takes no lock."""
        candidates: list[SharePartitionKey] = []
        deadlines: list[int] = []
        now_ms, wall_ms, is_finished = clock.awake_ms(), clock.now_ms(), True
        for key in keys:
            if len(candidates) == MAX_CANDIDATES:
                break
            partition, high_watermark = self._load(snapshot, key).partition, snapshot.high_watermark(key.log_id)
            end = _end(high_watermark, key, ends)
            if not partition.spans and partition.start_offset < end:
                candidates.append(key)
                is_finished = False
                continue
            retry = retries.earliest(snapshot, key.state_key)
            has_work = retry is not None and retry.due_ms <= wall_ms and not partition.has_redelivery(end)
            is_finished = is_finished and not (retry and _has_retry(snapshot, key, end))
            if partition.spans:
                is_finished = is_finished and not partition.unfinished(end)
                end = min(end, partition.window_end(self._window(snapshot)))
                has_work = has_work or partition.is_available(end, now_ms, self._dead(partition))
                if (deadline := partition.next_deadline()) is not None:
                    deadlines.append(deadline)
                if partition.owners() - {self.owner}:  # a process may exit before its locks expire
                    deadlines.append(now_ms + PROBE_MS)
            elif partition.start_offset >= high_watermark:
                self._deactivate(key, retry, wall_ms)
            if has_work:
                candidates.append(key)
            if retry is not None and retry.due_ms > wall_ms:
                deadlines.append(now_ms + min(retry.due_ms - wall_ms, MAX_RECHECK_MS))
        if self._retry_due_ms:
            deadlines.append(now_ms + min(min(self._retry_due_ms.values()) - wall_ms, MAX_RECHECK_MS))
        return PartitionScan(candidates, min(deadlines) if deadlines else None, is_finished)

    def _deactivate(self, key: SharePartitionKey, retry: retries.Retry | None, wall_ms: int) -> None:
        """Stop scanning a partition whose window is finished. Call this during the snapshot that shows it."""
        if key.log_id in self._watched and (retry is None or retry.due_ms > wall_ms):
            if retry is not None:
                self._retry_due_ms[key.log_id] = retry.due_ms
            self._pending.turns.pop(key.log_id, None)

    def ends(self, keys: Sequence[SharePartitionKey]) -> dict[SharePartitionKey, int]:
        """Return the high watermark of each share partition."""
        return self._engine.read(lambda snapshot: {key: snapshot.high_watermark(key.log_id) for key in keys})

    def progress(self, keys: Sequence[SharePartitionKey]) -> dict[SharePartitionKey, SharePartitionProgress]:
        """Return the group's progress in each share partition."""
        found: dict[SharePartitionKey, SharePartitionProgress] = {}
        now_ms = clock.awake_ms()

        def scan(snapshot: Snapshot) -> None:
            for key in keys:
                partition, end = self._load(snapshot, key).partition, snapshot.high_watermark(key.log_id)
                in_flight = partition.in_flight(now_ms, self._dead(partition))
                waiting, lowest = retries.count(snapshot, key.state_key, snapshot.log_start_offset(key.log_id))
                start = partition.start_offset if lowest is None else min(lowest, partition.start_offset)
                found[key] = SharePartitionProgress(start, in_flight, partition.unfinished(end) + waiting, end, waiting)

        self._engine.read(scan)
        for key, one in found.items():
            if one.unfinished:  # perhaps only offsets without records, such as the marker of a transaction
                limit = log_reader.lag(self._engine, key.topic, key.partition, one.start_offset, one.end)
                found[key] = one._replace(unfinished=min(one.unfinished, limit))
        return found

    def describe(self, keys: Sequence[SharePartitionKey]) -> list[dict[str, object]]:
        """Return the state of the partitions, as plain data."""
        progress = self.progress(keys)
        return self._engine.read(
            lambda snapshot: [
                {"topic": key.topic.name, "partition": key.partition}
                | self._load(snapshot, key).partition.describe()
                | {"start offset": progress[key].start_offset, "delayed": progress[key].delayed}
                for key in keys
            ]
        )

    # Stepping

    def decide(self, step: ShareStep) -> Decide:
        """Return the function that performs a step, for `Operation(decide=…)`."""

        def decide(snapshot: WritableSnapshot) -> Sequence[Append]:
            step.begin()
            snapshot.priority = Priority.BOOKKEEPING
            changed: list[internal_logs.KeyedRecord] = []
            locked: list[tuple[bytes, bytes | None]] = []
            appends: list[Append] = []
            for key in step.partitions():
                try:
                    loaded = self._load(snapshot, key)
                except UnknownTopicError:  # deleted, with its state; `scan_partitions` raises the error to the user
                    continue
                partition = self._partition(loaded.partition.start_offset, loaded.partition.spans)
                appends += self._step(snapshot, step, key, partition, loaded)
                self._save(key, loaded, partition, changed, locked, step.causes.get(key, ()))
            for append in appends:
                if append.topic is not None:  # a dead letter
                    snapshot.refresh(append.topic)
                    snapshot.priority = Priority.COPYING
            # Nothing may raise from here on: these rows stay even if the operation is refused later.
            for state_key, value in locked:
                snapshot.set_share_locks(state_key, value)
            if step.is_last:
                membership.leave(snapshot, self.group_id, self.owner)
            return [internal_logs.append_of(SHARE_LOG, changed), *appends] if changed else appends

        return decide

    def renew(self, snapshot: WritableSnapshot, keys: Iterable[SharePartitionKey], owners: Container[str]) -> None:
        """Extend the locks of these owners that have not expired. Locks are not in the journal."""
        now_ms = clock.awake_ms()
        locked = set(snapshot.locked_share_partitions(records.group_prefix(ShareSnapshot, self.group_id)))
        for key in (one for one in keys if one.state_key in locked):
            locks = _locks_of(snapshot.share_locks(key.state_key))
            renewed = [
                lock._replace(until_ms=now_ms + self.acquire_timeout_ms)
                if lock.owner in owners and lock.until_ms > now_ms
                else lock
                for lock in locks
            ]
            if renewed != locks:
                snapshot.set_share_locks(key.state_key, _packed(renewed))

    def _step(
        self,
        snapshot: WritableSnapshot,
        step: ShareStep,
        key: SharePartitionKey,
        partition: SharePartition,
        loaded: _Decoded,
    ) -> list[Append]:
        """Apply a step to a partition."""
        now_ms, start = clock.awake_ms(), loaded.source[0]
        if some := step.acknowledgements.get(key):  # removed records are not delivered again: refuse none
            current = [one if one.first >= start else one._replace(first=start) for one in some if one.last >= start]
            outputs = partition.step(Acknowledge(self.owner, current, step.is_atomic), now_ms)
        else:
            outputs = partition.step(ExpireLocks(), now_ms) if partition.spans else []
        appends: list[Append] = []
        if partition.spans or step.letters:
            if gone := self._dead(partition).union([self.owner] if key in step.leaves else ()):
                outputs += partition.step(OwnersGone(gone), now_ms)
            appends = self._finish_archiving(snapshot, step, key, partition, outputs, now_ms)
            if archiving := partition.archiving():
                step.causes[key] = self._causes(loaded, archiving, some or (), outputs)
        changes = [retries.record_of(key.state_key, one) for one in outputs if isinstance(one, Postponed)]
        if changes and snapshot.rewrite_count(key.log_id):
            step.retries[key] = [row for row, _ in changes]
        left, is_client = step.max_records, bool(self.client.host)
        for _, one in step.taken:
            is_alone = one.delivery_count > partition.max_shared_deliveries(is_client=is_client)
            left = 0 if is_alone else left - (one.last - one.first + 1)
        if left > 0 and key in step.candidates:
            end = _end(snapshot.high_watermark(key.log_id), key, step.ends)
            changes += [] if step.taken else self._resume(snapshot, key, partition, end)
            if partition.start_offset < end:
                end = min(end, partition.window_end(self._window(snapshot)))
                bounds = partial(snapshot.batch_bounds, key.log_id)
                acquire = Acquire(self.owner, left, end, bool(step.taken), is_client, step.fills_batch, bounds)
                outputs += partition.step(acquire, now_ms)
        _collect(step, key, outputs)
        return appends + delayed.appends_of(changes) if changes else appends

    def _resume(
        self, snapshot: WritableSnapshot, key: SharePartitionKey, partition: SharePartition, end: int
    ) -> list[internal_logs.KeyedRecord]:
        """Return the first due retry to the window, and remove its row. Retries take turns with new records."""
        if key.state_key in self._has_retried:
            window_end = partition.window_end(self._window(snapshot))
            if partition.is_available(min(end, window_end), clock.awake_ms()):
                self._has_retried.discard(key.state_key)
                return []
        retry = retries.earliest(snapshot, key.state_key)
        if retry is None or retry.due_ms > clock.now_ms() or partition.has_redelivery(end):
            return []
        self._has_retried.add(key.state_key)
        partition.step(retry.records, 0)
        partition.step(LogStart(snapshot.log_start_offset(key.log_id)), 0)
        snapshot.priority = Priority.DRAINING
        return [(retry.key, None)]

    def _finish_archiving(
        self,
        snapshot: Snapshot,
        step: ShareStep,
        key: SharePartitionKey,
        partition: SharePartition,
        outputs: list[Output],
        now_ms: int,
    ) -> list[Append]:
        """Finish archived records: immediately without a dead letter topic, or else together with their dead letters.

        Only kafkalite's own members know the dead letter topic, so a Kafka client leaves the records to them, if any.
        """
        appends: list[Append] = []
        archiving = partition.archiving()
        is_client, files = bool(self.client.host), self._engine.member_files
        if archiving and is_client and membership.has_embedded(snapshot, files, self.group_id):
            return appends
        if not self.has_dead_letter:
            spans = [(span.first, span.last) for span in archiving]
            outputs += partition.step(Archive(spans), now_ms) if spans else []
            return appends
        for first, last, letters in step.letters.get(key, ()):
            if any(span.first <= first and last <= span.last for span in partition.archiving()):
                outputs += partition.step(Archive([(first, last)]), now_ms)
                appends += letters
            elif (key, first) in step.delivery_counts and first < snapshot.log_start_offset(key.log_id):
                outputs.append(Archived(first, last, step.delivery_counts[key, first]))
                appends += letters
        left = partition.archiving()
        if left:
            step.archiving[key] = left
        return appends

    def _causes(
        self, loaded: _Decoded, archiving: list[RecordSpan], some: Iterable[Acknowledgement], outputs: list[Output]
    ) -> list[AcquisitionLock]:
        """Return why records await their dead letters: from this step, or from an earlier one."""
        found = [one for one in loaded.source[3] if not one.delivery_count]
        dead, refused = self._dead(loaded.partition), {one.first for one in outputs if isinstance(one, Refused)}
        for freed in (one for one in outputs if isinstance(one, Freed) and one.cause in CAUSES):
            owner = getattr(overlapping(loaded.locks, freed.first, freed.last), "owner", NO_OWNER)
            cause = Trigger.ABANDON if owner in dead else freed.cause
            prefix = "the connection to " if cause is Trigger.ABANDON and not owner.startswith(LOCAL_PREFIX) else ""
            found.append(AcquisitionLock(freed.first, freed.last, 0, prefix + CAUSES[cause], 1))
        for one in (one for one in some if one.type is AcknowledgeType.REJECT and one.first not in refused):
            text = (one.message or CAUSES[one.type]).encode()[:255].decode(errors="ignore")
            found.append(AcquisitionLock(one.first, one.last, 0, text, 1))
        return sorted(one for one in found if overlapping(archiving, one.first, one.last))

    def _dead(self, partition: SharePartition) -> frozenset[str]:
        owners = partition.owners() - {self.owner}
        return frozenset(owner for owner in owners if not self._engine.member_files.is_alive(owner))

    # Loading and saving

    def _partition(self, start_offset: int, spans: Iterable[RecordSpan] = ()) -> SharePartition:
        return SharePartition(self.max_delivery_count, self.acquire_timeout_ms, start_offset, list(spans))

    def _load(self, snapshot: Snapshot, key: SharePartitionKey) -> _Decoded:
        snapshot.refresh(key.topic)
        start, value = snapshot.log_start_offset(key.log_id), snapshot.state(SHARE_LOG, key.state_key)
        locks = _locks_of(snapshot.share_locks(key.state_key))
        source, known = (start, self.max_delivery_count, value, locks), key.decoded
        if known is None or known.source != source:
            stored, partition = _decode(key.state_key, value), self._partition(start)
            held = [one for one in locks if one.delivery_count]
            partition.restore(PartitionSnapshot(start) if stored is None else _snapshot_of(stored), held)
            if start > partition.start_offset:
                partition.step(LogStart(start), 0)
            known = key.decoded = _Decoded(source, stored, partition, partition.snapshot(), partition.locks())
        return known

    def _save(
        self,
        key: SharePartitionKey,
        loaded: _Decoded,
        partition: SharePartition,
        changed: list[internal_logs.KeyedRecord],
        locked: list[tuple[bytes, bytes | None]],
        causes: Sequence[AcquisitionLock] = (),
    ) -> None:
        (start, limit, value, old_row), stored = loaded.source, loaded.stored
        snapshot, locks = partition.snapshot(), partition.locks()
        if snapshot != loaded.snapshot:
            now_ms = clock.now_ms()
            stored = ShareSnapshot(
                group_id=self.group_id,
                topic_id=key.topic.topic_id,
                partition=key.partition,
                snapshot_epoch=stored.snapshot_epoch + 1 if stored else 0,
                start_offset=snapshot.start_offset,
                create_timestamp_ms=stored.create_timestamp_ms if stored else now_ms,
                write_timestamp_ms=now_ms,
                state_batches=[
                    StateBatch(first_offset=first, last_offset=last, delivery_state=state, delivery_count=count)
                    for first, last, state, count in snapshot.batches
                ],
            )
            changed.append((key.state_key, value := stored.value()))
        if (row := [*locks, *causes]) != old_row:
            locked.append((key.state_key, _packed(row)))
        if partition.start_offset >= start:  # otherwise a load advances it
            key.decoded = _Decoded((start, limit, value, row), stored, partition, snapshot, locks)

    # The group

    def enter(self, snapshot: WritableSnapshot, owner: str, topics: Sequence[str]) -> Sequence[Append]:
        """Join the group. It becomes a share group if its id is new, or belongs to an unused consumer group.

        Raises `ConfigError`.
        """
        appends = self.become_share_group(snapshot)
        self.owner = owner
        membership.enter(snapshot, self._engine.member_files, self.group_id, owner, topics, self.client)
        return appends

    def become_share_group(self, snapshot: Snapshot) -> Sequence[Append]:
        """Return the records that create the group, if there is none. Raises `ConfigError`; see `enter`."""
        group_id = self.group_id
        if membership.is_share_group(snapshot, group_id):
            return []
        members = records.group_prefix(ConsumerGroupMemberMetadata, group_id)
        if snapshot.has_state(OFFSETS_LOG, members) or self._has_clients(snapshot):
            raise ConfigError(
                f"the group {group_id!r} is a consumer group with members, and a group has one type: use "
                "another id for this share group"
            )
        if snapshot.has_state(OFFSETS_LOG, records.group_prefix(records.OffsetCommit, group_id)):
            raise ConfigError(
                f"the group {group_id!r} is a consumer group with committed offsets, and a group has one type: use "
                "another id for this share group, or delete that group first"
            )
        own = ShareGroupMetadata(group_id=group_id, epoch=1)
        changes: list[internal_logs.KeyedRecord] = [(own.key(), own.value())]
        former = [kind.key_of(group_id=group_id) for kind in (ConsumerGroupMetadata, GroupMetadata)]
        changes += [(key, None) for key in former if snapshot.state(OFFSETS_LOG, key) is not None]
        return [internal_logs.append_of(OFFSETS_LOG, changes)]

    def _has_clients(self, snapshot: Snapshot) -> bool:
        """Return whether the group has classic members, which exist only while a server runs."""
        found = find_record(snapshot, GroupMetadata, group_id=self.group_id)
        return found is not None and bool(found.members) and self._engine.is_served()

    def restart(self, snapshot: WritableSnapshot, starts: Mapping[SharePartitionKey, int]) -> list[Append]:
        """Set the start offsets, as if no later record had been delivered. The group must have no members."""
        changed: list[internal_logs.KeyedRecord] = []
        locked: list[tuple[bytes, bytes | None]] = []
        for key, offset in starts.items():
            loaded = self._load(snapshot, key)
            if loaded.stored is None:  # it is saved even at the log start offset, so that `start` leaves it alone
                loaded = loaded._replace(snapshot=PartitionSnapshot(-1))
            self._save(key, loaded, self._partition(offset), changed, locked)
        for state_key, value in locked:
            snapshot.set_share_locks(state_key, value)
        forgotten = [append for key in starts for append in retries.forget(snapshot, key.state_key)]
        return [internal_logs.append_of(SHARE_LOG, changed), *forgotten] if changed else forgotten


def first_unfinished(snapshot: Snapshot, key: SharePartitionKey) -> int:
    """Return the offset before which the group has finished all records, and none waits for a retry."""
    stored = _decode(key.state_key, snapshot.state(SHARE_LOG, key.state_key))
    _, lowest = retries.count(snapshot, key.state_key, snapshot.log_start_offset(key.log_id))
    return min(stored.start_offset if stored else 0, MAX_OFFSET if lowest is None else lowest)


def overlapping(ordered: Sequence[_Range], first: int, last: int) -> _Range | None:
    """Return the last of these disjoint ranges that has an offset from `first` to `last`."""
    at = bisect_right(ordered, last, key=lambda one: one.first)
    return ordered[at - 1] if at and first <= ordered[at - 1].last else None


def _collect(step: ShareStep, key: SharePartitionKey, outputs: Iterable[Output]) -> None:
    for output in outputs:
        match output:
            case Acquired():
                step.taken.append((key, output))
            case Refused():
                step.refused.append((key, output))
            case Archived():
                step.archived.append((key, output))
            case Freed() | Postponed():  # waiting members must learn the due time
                step.freed.add(key)


def _end(high_watermark: int, key: SharePartitionKey, ends: Mapping[SharePartitionKey, int] | None) -> int:
    """Return the offset before which records may be acquired: the high watermark, or a lower one in `ends`."""
    return high_watermark if ends is None else min(high_watermark, ends.get(key, 0))


def _has_retry(snapshot: Snapshot, key: SharePartitionKey, end: int) -> bool:
    """Return whether a record before `end` is waiting for a retry."""
    start = snapshot.log_start_offset(key.log_id)
    return any(start <= one.last and one.first < end for _, _, one in retries.waiting(snapshot, key.state_key))


def _decode(key: bytes, value: bytes | None) -> ShareSnapshot | None:
    if value is None:
        return None
    record = records.decode(SHARE_LOG, key, value)
    if isinstance(record, ShareSnapshot):
        return record
    raise StoreVersionError(
        f"the share group's record with the key {key.hex()} was written by a newer kafkalite: upgrade this one"
    )


def _snapshot_of(record: ShareSnapshot) -> PartitionSnapshot:
    try:
        batches = tuple(
            StoredSpan(one.first_offset, one.last_offset, RecordState(one.delivery_state), one.delivery_count)
            for one in record.state_batches
        )
    except ValueError as error:
        raise CorruptRecordError(
            f"the state of share group {record.group_id!r}, partition {record.partition}, cannot be read: {error}"
        ) from error
    return PartitionSnapshot(record.start_offset, batches)


def _suspended_ms(owner: str) -> int:
    """Return how far the clock of an owner's stored locks is ahead of the awake clock."""
    return 0 if owner.startswith(LOCAL_PREFIX) else clock.suspended_ms()


def _packed(locks: Sequence[AcquisitionLock]) -> bytes | None:
    if not locks:
        return None
    parts = [disk.boot_id()]
    for lock in locks:
        owner, until_ms = lock.owner.encode(), lock.until_ms + _suspended_ms(lock.owner)
        parts += (_LOCK.pack(lock.first, lock.last, until_ms, lock.delivery_count, len(owner)), owner)
    return b"".join(parts)


def _locks_of(row: bytes | None) -> list[AcquisitionLock]:
    """Return the locks in a row. A damaged row counts as empty, since locks may be lost."""
    if row is None:
        return []
    is_of_this_boot = row[:_BOOT_ID_SIZE] == disk.boot_id()
    locks: list[AcquisitionLock] = []
    at = _BOOT_ID_SIZE
    try:
        while at < len(row):
            first, last, until_ms, delivery_count, size = _LOCK.unpack_from(row, at)
            at += _LOCK.size
            owner = row[at : at + size].decode()
            at += size
            if at > len(row) or first > last:
                return []
            until_ms = max(1, until_ms - _suspended_ms(owner))
            # a lock from another boot has expired: time 1 lets it time out, so that its delivery counts
            locks.append(AcquisitionLock(first, last, delivery_count, owner, until_ms if is_of_this_boot else 1))
    except (struct.error, UnicodeDecodeError):
        return []
    return locks
