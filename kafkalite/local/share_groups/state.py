"""Share partitions in a store: loading, stepping and saving them, under WRITE.

A step applies one request of a member to the state machines of its partitions (`state_machine`), in one commit. Retries
are stored separately (`retries`).

Durable state is a record of `__share_group_state`, Kafka's ShareSnapshot, which is always complete. The state table
keeps the last value of each key, so Kafka's incremental ShareUpdate is not needed. Locks may be lost. They are stored
only in the index, in a separate table that a rebuild leaves empty:

    key      LOCKS, then the key of the partition's ShareSnapshot
    value    boot id (16), then for each lock: first and last offset, expiry and start in ms since boot (8 each),
             delivery count (2), whether the delivery is excused (1), length of the owner's name (1), and the name

One LMDB transaction changes both, so they always agree. Acquiring records only writes a lock: unlike an
acknowledgement, it appends nothing to the journal and waits for no flush. Locks are valid for one boot, because the
clock restarts with the next. A cleanly closed index keeps them, so locks with another boot id count as expired.

The row also keeps why a record was discarded, until its dead letter is written, which any member may do. Such a cause
has the form of a lock with a delivery count of 0, and its text in place of the owner's name.

An owner is a member's id (`membership`). A suspend of this machine counts only against a server's clients, so their
expiries are stored by the boot clock, which includes suspends. All other times, and all that are loaded, are by the
awake clock, which does not.

A member does not scan a partition whose records are all finished until its log changes, or its first retry is due: a
lock or a new retry needs an unfinished record, and only a group without members can be reset.

A partition is *trimmed* if the log start offset has passed its stored start offset. The next step stores the new one,
and reports the unfinished records before it, so exactly one member does.

Every load reads the partition's rows. It decodes them only if they differ from those that the member last loaded or
saved. The state is a function of these rows alone, so it does not matter who wrote them, or whether a save committed.

Unlike kafkalite's own members, a Kafka client has a `client.host`.
"""

import struct
from bisect import bisect_right
from collections.abc import Container, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from struct import Struct
from typing import Final, NamedTuple

from kafkalite.backend.operation import NO_RECORD, Append, Priority
from kafkalite.backend.partition_order import initial_order
from kafkalite.backend.protocols import MAX_DELIVERY_COUNT, Acknowledgement, AcknowledgeType
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import ConfigError, CorruptRecordError, StoreFullError, StoreVersionError, UnknownTopicError
from kafkalite.formats.codec import internal_records as records
from kafkalite.formats.codec.group_records import (
    ConsumerGroupMemberMetadata,
    ConsumerGroupMetadata,
    GroupMetadata,
    ShareGroupMetadata,
)
from kafkalite.formats.codec.internal_records import ShareSnapshot, StateBatch
from kafkalite.formats.records.batch import opened
from kafkalite.local.read import log_reader
from kafkalite.local.share_groups import membership, retries
from kafkalite.local.share_groups.membership import EMBEDDED, Client
from kafkalite.local.share_groups.state_machine import (
    DONE,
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
    PostponedRange,
    RecordSpan,
    RecordState,
    Refused,
    Resume,
    SharePartition,
    StoredSpan,
    Trigger,
)
from kafkalite.storage import delayed, group_config, internal_logs
from kafkalite.storage.changes import PendingLogs
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG, SHARE_LOG
from kafkalite.storage.operations import Decide
from kafkalite.storage.snapshot import Snapshot, WritableSnapshot
from kafkalite.storage.state_records import find_record
from kafkalite.system import clock, disk, machine
from kafkalite.system.wakeup import NO_LOGS, Interest

MAX_CANDIDATES: Final = 8
"""The number of partitions from which one step acquires records. This bounds the work under WRITE."""
PROBE_MS: Final = 200
"""How often a waiting member checks whether the processes that hold locks are still running."""
LOCAL_PREFIX: Final = "share-"
"""The prefix of the id of a member that has opened the store itself, and not through a server."""
MAX_RECHECK_MS: Final = 5000
"""The longest single wait for a retry. Its due time follows the wall clock, which may jump during a wait."""
_LOCK: Final = Struct(">QQQQH?B")
_BOOT_ID_SIZE: Final = 16
_MAX_CAUSE_BYTES: Final = 255
"""The length of a cause's text is stored in one byte."""
_EXPIRED_MS: Final = 1
"""An expiry that is always in the past. It is not 0, which the state machine takes for no lock."""
_BEFORE_ALL_EXPIRIES_MS: Final = 0
"""The time for an event that must not expire any lock."""
CAUSES: Final[Mapping[AcknowledgeType | Trigger, str]] = {
    AcknowledgeType.REJECT: "it was rejected",
    AcknowledgeType.RELEASE: "it was released at its last delivery",
    Trigger.TIME_OUT: "its lock expired during its last delivery",
    Trigger.ABANDON: "its worker died during its last delivery",
}
_UNFINISHING: Final = (AcknowledgeType.RELEASE, AcknowledgeType.RETURN, AcknowledgeType.SKIP)
"""The acknowledgements with which an owner gives up records that it has not processed."""

Letters = list[tuple[int, int, Sequence[Append]]]
"""First and last offset of archived records, and the appends that copy them to the dead letter topic."""


class SharePartitionKey:
    """One partition of one share group, with the key of its state. Creating it may raise `UnknownPartitionError`."""

    __slots__ = ("decoded", "log_id", "partition", "state_key", "topic")

    def __init__(self, group_id: str, topic: TopicState, partition: int) -> None:
        self.topic = topic
        self.partition = partition
        self.log_id = topic.log_id(partition)
        self.state_key = ShareSnapshot.key_of(group_id=group_id, topic_id=topic.topic_id, partition=partition)
        self.decoded: _Decoded | None = None
        """The state that was last loaded or saved."""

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
    """The dead letters that were prepared for this step."""
    delivery_counts: dict[tuple[SharePartitionKey, int], int] = field(default_factory=dict)
    """The delivery counts of the owner's own records among `letters`, by partition and offset.

    The letters of these records are written even if the log start offset has passed them.
    """

    # The results
    taken: list[tuple[SharePartitionKey, Acquired]] = field(default_factory=list)
    """The records that the owner has acquired."""
    refused: list[tuple[SharePartitionKey, Refused]] = field(default_factory=list)
    archived: list[tuple[SharePartitionKey, Archived]] = field(default_factory=list)
    retries: dict[SharePartitionKey, list[bytes]] = field(default_factory=dict)
    """The keys of new retries in logs with rewritten batches, where a record may have been deleted while in flight."""
    freed: set[SharePartitionKey] = field(default_factory=set)
    """The partitions in which records were freed or postponed, so that waiting members must be woken."""
    archiving: dict[SharePartitionKey, list[RecordSpan]] = field(default_factory=dict)
    """Archived records that must still be sent to the dead letter topic."""
    causes: dict[SharePartitionKey, list[AcquisitionLock]] = field(default_factory=dict)
    """Why the records in `archiving` were archived, in the order of their offsets."""
    removed: Sequence[tuple[SharePartitionKey, int, int]] = ()
    """The first and last offset of unfinished records that were found to be removed from the log."""

    def partitions(self) -> list[SharePartitionKey]:
        """Return all share partitions that are stepped, the candidates first."""
        return list(dict.fromkeys([*self.candidates, *self.acknowledgements, *self.leaves, *self.letters]))

    def begin(self) -> None:
        """Clear the results. A step is performed again if its LMDB transaction was aborted."""
        for results in (self.taken, self.refused, self.archived, self.retries, self.freed, self.archiving, self.causes):
            results.clear()
        self.removed = ()


class PartitionScan(NamedTuple):
    """The share partitions that have work, and when to check again (ms of the awake clock) if nothing else happens."""

    candidates: list[SharePartitionKey]
    recheck_ms: int | None
    is_finished: bool
    """Whether all records before the ends are finished, in the partitions that were scanned."""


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
    failed_attempts: int
    """The completed deliveries of the record at the start offset."""
    window_start: int
    """The first unfinished offset that is not waiting for a retry."""
    retry_due_ms: int | None
    """When the earliest retry is due. This and the next time are in ms since the Unix epoch."""
    written_at_ms: int
    """When the durable state last changed, or 0 if there is none."""
    longest_held: RecordSpan | None
    """Of the records in flight, those that were acquired first."""


class _Decoded(NamedTuple):
    """The state of a share partition. Threads share it, so nothing in it is ever changed."""

    # Everything that the state depends on
    log_start_offset: int
    max_delivery_count: int
    value: bytes | None
    """The encoded ShareSnapshot, if there is one."""
    locks_and_causes: list[AcquisitionLock]

    # What is derived from that
    stored: ShareSnapshot | None
    """The decoded `value`."""
    partition: SharePartition
    snapshot: PartitionSnapshot
    locks: list[AcquisitionLock]
    trimmed: SharePartition | None = None
    """If the partition is trimmed, its state as it is stored."""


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
    has_time_limit: bool = True
    """If not, `acquire_timeout_ms` is only how long the owner's locks last without a renewal."""
    isolates_retries: bool = True
    """Whether a record that is due for a retry is acquired like any other that was delivered before."""

    def __post_init__(self) -> None:
        self.owner = NO_OWNER
        self._cached_window_size = (-1, MAX_OFFSET)
        """The catalog's position when `_window_size` last read the group's settings, and its result."""
        self._has_retried: set[bytes] = set()
        """The share partitions in which the last acquisition resumed a retry, so that new records have their turn."""
        self._started: set[bytes] = set()
        """The share partitions that `start` has seen."""

        self.interest = NO_LOGS
        """The logs of the member's partitions."""
        self._watched: dict[int, SharePartitionKey] = {}
        """The member's partitions, by log id."""
        self._pending = PendingLogs(self._engine)
        """The logs of the partitions that may have unfinished records."""
        self._retry_due_ms: dict[int, int] = {}
        """By log id, for the partitions that only wait for a retry: when it is due, in ms since the Unix epoch."""
        self._turn = 0

    def start(self, keys: Iterable[SharePartitionKey]) -> None:
        """Apply the group's `share_auto_offset_reset` to the share partitions that have no state yet.

        For kafkalite's own members, it applies only to a topic that is new to the group. They read a partition that was
        added later from its beginning, as in a consumer group.
        """
        new_keys = [key for key in keys if key.state_key not in self._started]
        if not new_keys:
            return

        overrides = self._engine.read(group_config.overrides, self.group_id)
        policy = overrides.get("share_auto_offset_reset", "earliest")
        if policy != "earliest":
            self._apply_offset_reset(new_keys, policy)
        is_kafka_client = bool(self.client.host)
        if not is_kafka_client and self._engine.read(_stateless, new_keys):
            # A full store must still be drained. A partition without state starts at its log start offset.
            with suppress(StoreFullError):
                self._engine.decide(partial(self._store_starts, new_keys), waits=False)
        self._started.update(key.state_key for key in new_keys)

    def _store_starts(self, keys: Sequence[SharePartitionKey], snapshot: WritableSnapshot) -> list[Append]:
        """Store where the partitions without state start, so that the group notices if their records are removed."""
        keys_of_new_topics = set(self._keys_to_reset(snapshot, keys))
        state_records: list[internal_logs.KeyedRecord] = []
        for key in _stateless(snapshot, keys):
            loaded = self._load(snapshot, key)
            start = loaded.log_start_offset
            if key not in keys_of_new_topics:
                start = min(start, key.topic.added_start_offset)
            partition = self._new_partition(start)
            # An impossible previous state makes `_save` write a record. The locks stay as they are.
            self._save(key, loaded._replace(snapshot=PartitionSnapshot(-1)), partition, state_records, lock_rows=[])
        return [internal_logs.append_of(SHARE_LOG, state_records)] if state_records else []

    def _apply_offset_reset(self, keys: Sequence[SharePartitionKey], policy: str) -> None:
        """Store start offsets for those partitions that need one. The policy is "latest", or a duration."""
        keys_to_reset = self._engine.read(self._keys_to_reset, keys)
        if not keys_to_reset:
            return

        if policy == "latest":
            starts = self.ends(keys_to_reset)
        else:
            since_ms = max(0, clock.now_ms() - group_config.duration_ms(policy))
            starts = {}
            for key in keys_to_reset:
                starts[key], _ = log_reader.first_since(self._engine, key.topic, key.partition, since_ms)

        def decide(snapshot: WritableSnapshot) -> list[Append]:
            # Check again under WRITE, because another member may have started some of the partitions meanwhile.
            remaining_starts = {key: starts[key] for key in self._keys_to_reset(snapshot, keys) if key in starts}
            return self.restart(snapshot, remaining_starts)

        self._engine.decide(decide)

    def _keys_to_reset(self, snapshot: Snapshot, keys: Sequence[SharePartitionKey]) -> list[SharePartitionKey]:
        """Return the partitions without state. For kafkalite's own members, their whole topic must have none."""
        stateless_keys = _stateless(snapshot, keys)
        is_kafka_client = bool(self.client.host)
        if is_kafka_client:
            return stateless_keys

        prefix = records.group_prefix(ShareSnapshot, self.group_id)
        return [key for key in stateless_keys if not snapshot.has_state(SHARE_LOG, prefix + key.topic.topic_id)]

    def _window_size(self, snapshot: Snapshot) -> int:
        """Return how many unfinished offsets a share partition may have in flight."""
        catalog_position, size = self._cached_window_size
        if catalog_position != snapshot.positions.catalog:
            overrides = group_config.overrides(snapshot, self.group_id)
            size = overrides.get("share_partition_max_record_locks", MAX_OFFSET)
            self._cached_window_size = (snapshot.positions.catalog, size)
        return size

    # Inspecting

    def watch(self, keys: Iterable[SharePartitionKey]) -> None:
        """Set the member's partitions, all of which are scanned at first."""
        watched = {key.log_id: key for key in keys}
        pending = PendingLogs(self._engine)

        def replace(snapshot: Snapshot) -> None:
            progress = {log_id: self._progress_of(snapshot, key) for log_id, key in watched.items()}
            # `initial_order` shuffles the partitions with the progress as its seed. In a fixed order, short jobs would
            # all read the same partition first.
            pending.add(initial_order(progress))

            # No scan sees only some of these changes: the threads of a process take their snapshots one at a time.
            self._watched = watched
            self._pending = pending
            self._retry_due_ms = {}

        self._engine.read(replace)
        self.interest = Interest(watched)

    def _progress_of(self, snapshot: Snapshot, key: SharePartitionKey) -> int:
        """Return a number that grows as records are finished, even while an earlier one holds back the start offset."""
        try:
            partition = self._load(snapshot, key).partition
        except UnknownTopicError:
            # The topic was deleted. `scan_partitions` raises that error to the user.
            return 0
        end = snapshot.high_watermark(key.log_id)
        return end - partition.unfinished(end)

    def unfinished_partitions(self, snapshot: Snapshot, *, with_retries: bool = False) -> list[SharePartitionKey]:
        """Return the partitions that may have work, starting at the one whose turn it is.

        `with_retries` includes the partitions whose retries are not due yet.
        """
        # `_pending.turns` has the logs to scan. `update` adds those that have changed since the last call.
        self._pending.update(snapshot)

        retry_due_ms = self._retry_due_ms
        if retry_due_ms:
            cutoff_ms = MAX_OFFSET if with_retries else clock.now_ms()
            if min(retry_due_ms.values()) <= cutoff_ms:
                self._pending.add([log_id for log_id, due_ms in retry_due_ms.items() if due_ms <= cutoff_ms])
                self._retry_due_ms = {log_id: due_ms for log_id, due_ms in retry_due_ms.items() if due_ms > cutoff_ms}

        keys = list(map(self._watched.__getitem__, self._pending.turns))
        first_index = self._turn % max(1, len(keys))
        return keys[first_index:] + keys[:first_index]

    def next_turn(self) -> None:
        """Start the next acquisition at another partition."""
        self._turn += 1

    def scan_partitions(  # noqa: C901  (it runs for each partition after every wake-up, so its checks are inlined)
        self, snapshot: Snapshot, keys: Sequence[SharePartitionKey], ends: Mapping[SharePartitionKey, int] | None
    ) -> PartitionScan:
        """Find the partitions that have work before `ends`, and whether any record is unfinished. Takes no lock."""
        candidates: list[SharePartitionKey] = []
        deadlines: list[int] = []
        now_ms = clock.awake_ms()
        wall_ms = clock.now_ms()
        is_finished = True

        for key in keys:
            if len(candidates) == MAX_CANDIDATES:
                break
            loaded = self._load(snapshot, key)
            partition = loaded.partition
            high_watermark = snapshot.high_watermark(key.log_id)
            end = _acquisition_end(high_watermark, key, ends)
            if loaded.trimmed is not None or (not partition.spans and partition.start_offset < end):
                # Removed records must be reported, or the window is empty and there are new records.
                candidates.append(key)
                is_finished = False
                continue

            has_work = False
            retry = retries.earliest(snapshot, key.state_key)
            if retry is not None:
                if retry.due_ms > wall_ms:
                    deadlines.append(now_ms + min(retry.due_ms - wall_ms, MAX_RECHECK_MS))
                else:
                    # A due retry is resumed only when no record in the window waits for another delivery.
                    has_work = not partition.has_redelivery(end)
                if is_finished and _has_retry(snapshot, key, end):
                    is_finished = False

            if partition.spans:
                if is_finished and partition.unfinished(end):
                    is_finished = False
                end = min(end, partition.window_end(self._window_size(snapshot)))
                if not has_work:
                    has_work = partition.is_available(end, now_ms, self._dead_owners(partition))

                expiry_ms = partition.next_deadline()
                if expiry_ms is not None:
                    deadlines.append(expiry_ms)
                if partition.owners() - {self.owner}:
                    # Another owner's process may exit before its locks expire, which wakes nobody.
                    deadlines.append(now_ms + PROBE_MS)
            elif partition.start_offset >= high_watermark:
                self._deactivate(key, retry, wall_ms)

            if has_work:
                candidates.append(key)

        if self._retry_due_ms:
            first_due_ms = min(self._retry_due_ms.values())
            deadlines.append(now_ms + min(first_due_ms - wall_ms, MAX_RECHECK_MS))
        recheck_ms = min(deadlines) if deadlines else None
        return PartitionScan(candidates, recheck_ms, is_finished)

    def _deactivate(self, key: SharePartitionKey, retry: retries.Retry | None, wall_ms: int) -> None:
        """Stop scanning a partition whose window is finished, until its log changes or its earliest retry is due.

        Call this during the snapshot that shows the finished window, or a later change of the log could be missed.
        """
        if key.log_id not in self._watched:
            return
        if retry is not None:
            if retry.due_ms <= wall_ms:
                return
            self._retry_due_ms[key.log_id] = retry.due_ms
        self._pending.turns.pop(key.log_id, None)

    def ends(self, keys: Sequence[SharePartitionKey]) -> dict[SharePartitionKey, int]:
        """Return the high watermark of each share partition."""
        return self._engine.read(lambda snapshot: {key: snapshot.high_watermark(key.log_id) for key in keys})

    def own_locks(self, snapshot: Snapshot, key: SharePartitionKey) -> list[AcquisitionLock]:
        """Return the owner's locks in a partition, by offset. They may have expired. Raises `UnknownTopicError`."""
        return [lock for lock in self._load(snapshot, key).locks if lock.owner == self.owner]

    def progress(self, keys: Sequence[SharePartitionKey]) -> dict[SharePartitionKey, SharePartitionProgress]:
        """Return the group's progress in each share partition."""
        progress_by_key: dict[SharePartitionKey, SharePartitionProgress] = {}
        now_ms = clock.awake_ms()

        def scan(snapshot: Snapshot) -> None:
            for key in keys:
                progress_by_key[key] = self._read_progress(snapshot, key, now_ms)

        self._engine.read(scan)

        # The unfinished offsets may have no records, as the marker of a transaction has none. `lag` is 0 if no record
        # is left after the start offset. Otherwise it includes finished records, so the smaller count is closer.
        for key, progress in progress_by_key.items():
            if progress.unfinished:
                lag = log_reader.lag(self._engine, key.topic, key.partition, progress.start_offset, progress.end)
                progress_by_key[key] = progress._replace(unfinished=min(progress.unfinished, lag))
        return progress_by_key

    def _read_progress(self, snapshot: Snapshot, key: SharePartitionKey, now_ms: int) -> SharePartitionProgress:
        loaded = self._load(snapshot, key)
        partition = loaded.partition
        end = snapshot.high_watermark(key.log_id)

        start = partition.start_offset
        failed_attempts = 0
        spans = loaded.snapshot.batches
        if spans and spans[0].first == start:
            failed_attempts = spans[0].delivery_count

        # The window counts retries as finished, but they are not.
        retry_count, lowest_retry = retries.count(snapshot, key.state_key, loaded.log_start_offset)
        if lowest_retry is not None and lowest_retry.first < start:
            start = lowest_retry.first
            failed_attempts = lowest_retry.delivery_count
        earliest_retry = retries.earliest(snapshot, key.state_key) if retry_count else None
        dead_owners = self._dead_owners(partition)

        return SharePartitionProgress(
            start_offset=start,
            in_flight=partition.in_flight(now_ms, dead_owners),
            unfinished=partition.unfinished(end) + retry_count,
            end=end,
            delayed=retry_count,
            failed_attempts=failed_attempts,
            window_start=partition.start_offset,
            retry_due_ms=None if earliest_retry is None else earliest_retry.due_ms,
            written_at_ms=0 if loaded.stored is None else loaded.stored.write_timestamp_ms,
            longest_held=min(partition.held(now_ms, dead_owners), key=lambda span: span.since_ms, default=None),
        )

    def describe(self, keys: Sequence[SharePartitionKey]) -> list[dict[str, object]]:
        """Return the state of the partitions, as plain data."""
        progress = self.progress(keys)

        def describe_partition(snapshot: Snapshot, key: SharePartitionKey) -> dict[str, object]:
            description: dict[str, object] = {"topic": key.topic.name, "partition": key.partition}
            description.update(self._load(snapshot, key).partition.describe())
            # Unlike the window's start offset, this one does not pass records that wait for a retry.
            description["start offset"] = progress[key].start_offset
            description["delayed"] = progress[key].delayed
            return description

        return self._engine.read(lambda snapshot: [describe_partition(snapshot, key) for key in keys])

    # Stepping

    def decide(self, step: ShareStep) -> Decide:
        """Return the function that performs a step under WRITE and returns its appends, for `Operation(decide=…)`."""

        def decide(snapshot: WritableSnapshot) -> Sequence[Append]:
            step.begin()
            # The priority is the commit's right to the space that a full store keeps in reserve.
            snapshot.priority = Priority.BOOKKEEPING
            state_records: list[internal_logs.KeyedRecord] = []
            lock_rows: list[tuple[bytes, bytes | None]] = []
            appends: list[Append] = []

            for key in step.partitions():
                try:
                    loaded = self._load(snapshot, key)
                except UnknownTopicError:
                    # The topic was deleted, with its state. `scan_partitions` raises that error to the user.
                    continue
                # The step changes a copy, because threads share the loaded state.
                partition = self._new_partition(loaded.partition.start_offset, loaded.partition.spans)
                appends += self._step(snapshot, step, key, partition, loaded)
                self._save(key, loaded, partition, state_records, lock_rows, step.causes.get(key, ()))

            for append in appends:
                if append.topic is not None:
                    # This is a dead letter. If its topic was deleted, `refresh` raises before any row has changed.
                    snapshot.refresh(append.topic)
                    snapshot.priority = Priority.COPYING

            # Nothing may raise from here on: these rows stay even if the operation is refused later.
            for state_key, value in lock_rows:
                snapshot.set_share_locks(state_key, value)
            if step.is_last:
                membership.leave(snapshot, self.group_id, self.owner)
            if state_records:
                return [internal_logs.append_of(SHARE_LOG, state_records), *appends]
            return appends

        return decide

    def renew(self, snapshot: WritableSnapshot, keys: Iterable[SharePartitionKey], owners: Container[str]) -> None:
        """Extend the locks of these owners that have not expired. Locks are not in the journal."""
        now_ms = clock.awake_ms()
        prefix = records.group_prefix(ShareSnapshot, self.group_id)
        locked_keys = set(snapshot.locked_share_partitions(prefix))

        for key in keys:
            if key.state_key not in locked_keys:
                continue
            locks = _unpack_locks(snapshot.share_locks(key.state_key))
            new_locks = list(locks)
            for index, lock in enumerate(locks):
                if lock.owner in owners and lock.until_ms > now_ms:
                    new_locks[index] = lock._replace(until_ms=now_ms + self.acquire_timeout_ms)
            if new_locks != locks:
                snapshot.set_share_locks(key.state_key, _pack_locks(new_locks))

    def _step(  # noqa: C901  (the hot path is inlined)
        self,
        snapshot: WritableSnapshot,
        step: ShareStep,
        key: SharePartitionKey,
        partition: SharePartition,
        loaded: _Decoded,
    ) -> list[Append]:
        """Apply a step to a partition: acknowledge, free, archive, and then acquire.

        Adds the results to `step`, and returns the appends of dead letters and retries. This method is on the hot path,
        so its phases are inlined.
        """
        now_ms = clock.awake_ms()
        outputs: list[Output] = []
        if loaded.trimmed is not None:
            self._find_removed(step, key, loaded.trimmed, loaded.log_start_offset)

        acknowledgements = step.acknowledgements.get(key, ())
        if acknowledgements:
            for first, last, kind, _, _ in acknowledgements:
                if first < loaded.log_start_offset and kind in _UNFINISHING:
                    _add_removed(step, key, first, last, loaded.log_start_offset)
            # Records that were removed from the log are not delivered again, so they must not be reported as refused.
            in_log = _from_offset(acknowledgements, loaded.log_start_offset)
            may_be_late = not self.has_time_limit
            outputs = partition.step(Acknowledge(self.owner, in_log, step.is_atomic, may_be_late), now_ms)
        elif partition.spans:
            outputs = partition.step(ExpireLocks(), now_ms)

        appends: list[Append] = []
        if partition.spans or step.letters:
            former_owners = self._dead_owners(partition)
            if key in step.leaves:
                former_owners |= {self.owner}
            if former_owners:
                outputs += partition.step(OwnersGone(former_owners), now_ms)
            appends = self._finish_archiving(snapshot, step, key, partition, outputs, now_ms)
            if archiving := partition.archiving():
                step.causes[key] = self._causes(loaded, archiving, acknowledgements, outputs)

        retry_records = [
            retries.record_of(key.state_key, output) for output in outputs if isinstance(output, Postponed)
        ]
        # If batches were ever rewritten, these records may be deleted. The member checks that after the commit.
        if retry_records and snapshot.rewrite_count(key.log_id):
            step.retries[key] = [retry_key for retry_key, _ in retry_records]

        # The step may have acquired records from other partitions. If they may have to be alone, it adds no more.
        remaining_count = step.max_records
        is_client = bool(self.client.host)
        for _, acquired in step.taken:
            if acquired.delivery_count > partition.max_shared_deliveries(is_client=is_client):
                remaining_count = 0
            else:
                remaining_count -= acquired.last - acquired.first + 1

        if remaining_count > 0 and key in step.candidates:
            end = _acquisition_end(snapshot.high_watermark(key.log_id), key, step.ends)
            has_records = bool(step.taken)
            has_only_resumed = False
            if not has_records and self._is_turn_of_retry(snapshot, key, partition, end):
                retry_records += self._resume_retries(snapshot, step, key, partition, end)
                has_only_resumed = not self.isolates_retries
            if partition.start_offset < end:
                end = min(end, partition.window_end(self._window_size(snapshot)))
                bounds = partial(snapshot.batch_bounds, key.log_id)
                acquire = Acquire(
                    self.owner, remaining_count, end, has_records, is_client, step.fills_batch, bounds, has_only_resumed
                )
                outputs += partition.step(acquire, now_ms)

        _add_results(step, key, outputs)
        if retry_records:
            appends += delayed.appends_of(retry_records)
        return appends

    def _find_removed(self, step: ShareStep, key: SharePartitionKey, trimmed: SharePartition, log_start: int) -> None:
        """Report the unfinished records before the log start offset, except those that a member is processing."""
        dead_owners = self._dead_owners(trimmed)
        if key in step.leaves and key not in step.acknowledgements:
            dead_owners |= {self.owner}
        now_ms = clock.awake_ms()

        for span in trimmed.spans:
            is_in_flight = span.until_ms > now_ms and span.owner not in dead_owners
            if span.state not in DONE and not is_in_flight:
                _add_removed(step, key, span.first, span.last, log_start)
        _add_removed(step, key, trimmed.end_offset, MAX_OFFSET, log_start)

    def _is_turn_of_retry(
        self, snapshot: Snapshot, key: SharePartitionKey, partition: SharePartition, end: int
    ) -> bool:
        """Return whether to resume retries: one is due, and no record in the window waits for another delivery."""
        # Retries take turns with new records, so that neither starves the other.
        if key.state_key in self._has_retried:
            window_end = partition.window_end(self._window_size(snapshot))
            if partition.is_available(min(end, window_end), clock.awake_ms()):
                self._has_retried.discard(key.state_key)
                return False

        retry = retries.earliest(snapshot, key.state_key)
        return retry is not None and retry.due_ms <= clock.now_ms() and not partition.has_redelivery(end)

    def _resume_retries(
        self, snapshot: WritableSnapshot, step: ShareStep, key: SharePartitionKey, partition: SharePartition, end: int
    ) -> list[internal_logs.KeyedRecord]:
        """Move due retries back into the window: the earliest, or all that the step can acquire together.

        Returns the changes of their rows.
        """
        ranges: list[PostponedRange] = []
        changes: list[internal_logs.KeyedRecord] = []
        if not self.isolates_retries:
            ranges, changes = retries.take_due(snapshot, key.state_key, step.max_records, end, self.max_delivery_count)
        if not ranges:
            retry = next(retries.waiting(snapshot, key.state_key))
            ranges = [retry.records]
            changes = [(retry.key, None)]

        self._has_retried.add(key.state_key)
        partition.step(Resume(ranges), _BEFORE_ALL_EXPIRIES_MS)
        # The records may have been removed from the log while they waited.
        log_start = snapshot.log_start_offset(key.log_id)
        partition.step(LogStart(log_start), _BEFORE_ALL_EXPIRIES_MS)
        for first, last, _ in ranges:
            _add_removed(step, key, first, last, log_start)
        # A commit that removes state, here the retries' rows, may use more of a full store's reserve.
        snapshot.priority = Priority.DRAINING
        return changes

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

        Adds to `outputs`, and returns the appends of the letters. Records without a letter go to `step.archiving`.
        """
        archiving = partition.archiving()
        is_client = bool(self.client.host)
        member_files = self._engine.member_files
        if archiving and is_client and membership.has_embedded(snapshot, member_files, self.group_id):
            # Only kafkalite's own members know the dead letter topic, so a Kafka client leaves the records to them.
            return []

        if not self.has_dead_letter:
            if archiving:
                ranges = [(span.first, span.last) for span in archiving]
                outputs += partition.step(Archive(ranges), now_ms)
            return []

        # The letters were prepared before WRITE was held. One is dropped if its record is not waiting for it, for
        # example because another member has written it meanwhile.
        appends: list[Append] = []
        for first, last, letters in step.letters.get(key, ()):
            if any(span.first <= first and last <= span.last for span in partition.archiving()):
                outputs += partition.step(Archive([(first, last)]), now_ms)
                appends += [letter for letter in letters if not _is_erased(snapshot, key, last, letter)]
            elif (key, first) in step.delivery_counts and first < snapshot.log_start_offset(key.log_id):
                # The record was removed from the log, and so from the window, while its owner was processing it.
                outputs.append(Archived(first, last, step.delivery_counts[key, first]))
                appends += letters

        spans_without_letters = partition.archiving()
        if spans_without_letters:
            step.archiving[key] = spans_without_letters
        return appends

    def _causes(
        self,
        loaded: _Decoded,
        archiving: list[RecordSpan],
        acknowledgements: Iterable[Acknowledgement],
        outputs: list[Output],
    ) -> list[AcquisitionLock]:
        """Return why the records in `archiving` await their dead letters: from this step, or from an earlier one."""
        causes = [entry for entry in loaded.locks_and_causes if not entry.delivery_count]

        dead_owners = self._dead_owners(loaded.partition)
        for output in outputs:
            if isinstance(output, Freed) and output.cause in CAUSES:
                lock = overlapping(loaded.locks, output.first, output.last)
                owner = NO_OWNER if lock is None else lock.owner
                # If the owner is dead, that is the cause, even if its lock expired before anyone noticed.
                trigger = Trigger.ABANDON if owner in dead_owners else output.cause
                text = CAUSES[trigger]
                if trigger is Trigger.ABANDON and not owner.startswith(LOCAL_PREFIX):
                    # The owner was a server's client, so only the end of its connection is known.
                    text = "the connection to " + text
                causes.append(_cause(output.first, output.last, text))

        refused_offsets = {output.first for output in outputs if isinstance(output, Refused)}
        for acknowledgement in acknowledgements:
            if acknowledgement.type is AcknowledgeType.REJECT and acknowledgement.first not in refused_offsets:
                text = acknowledgement.message or CAUSES[acknowledgement.type]
                causes.append(_cause(acknowledgement.first, acknowledgement.last, text))

        return sorted(cause for cause in causes if overlapping(archiving, cause.first, cause.last))

    def _dead_owners(self, partition: SharePartition) -> frozenset[str]:
        """Return the members that hold records of a partition, but have left or exited."""
        owners = partition.owners() - {self.owner}
        return frozenset(owner for owner in owners if not self._engine.member_files.is_alive(owner))

    # Loading and saving

    def _new_partition(self, start_offset: int, spans: Iterable[RecordSpan] = ()) -> SharePartition:
        return SharePartition(self.max_delivery_count, self.acquire_timeout_ms, start_offset, list(spans))

    def _load(self, snapshot: Snapshot, key: SharePartitionKey) -> _Decoded:
        """Return a partition's state, which the caller must not change. Raises `UnknownTopicError`."""
        snapshot.refresh(key.topic)
        log_start = snapshot.log_start_offset(key.log_id)
        value = snapshot.state(SHARE_LOG, key.state_key)
        locks_and_causes = _unpack_locks(snapshot.share_locks(key.state_key))
        max_delivery_count = self.max_delivery_count

        decoded = key.decoded
        if (
            decoded is not None
            and decoded.log_start_offset == log_start
            and decoded.max_delivery_count == max_delivery_count
            and decoded.value == value
            and decoded.locks_and_causes == locks_and_causes
        ):
            return decoded

        stored = _decode(key.state_key, value)
        partition = self._new_partition(log_start)
        durable_state = PartitionSnapshot(log_start) if stored is None else _snapshot_of(stored)
        locks = [entry for entry in locks_and_causes if entry.delivery_count]
        partition.restore(durable_state, locks)
        trimmed = None
        if log_start > partition.start_offset:
            trimmed = self._new_partition(partition.start_offset, partition.spans)
            partition.step(LogStart(log_start), _BEFORE_ALL_EXPIRIES_MS)

        decoded = _Decoded(
            log_start,
            max_delivery_count,
            value,
            locks_and_causes,
            stored,
            partition,
            partition.snapshot(),
            partition.locks(),
            trimmed,
        )
        key.decoded = decoded
        return decoded

    def _save(
        self,
        key: SharePartitionKey,
        loaded: _Decoded,
        partition: SharePartition,
        state_records: list[internal_logs.KeyedRecord],
        lock_rows: list[tuple[bytes, bytes | None]],
        causes: Sequence[AcquisitionLock] = (),
    ) -> None:
        """Add a partition's changes since `loaded` to `state_records` and `lock_rows`, for the caller to write."""
        value = loaded.value
        stored = loaded.stored
        snapshot = partition.snapshot()
        locks = partition.locks()

        if snapshot != loaded.snapshot or loaded.trimmed is not None:
            now_ms = clock.now_ms()
            epoch = stored.snapshot_epoch + 1 if stored else 0
            created_ms = stored.create_timestamp_ms if stored else now_ms
            stored = ShareSnapshot(
                group_id=self.group_id,
                topic_id=key.topic.topic_id,
                partition=key.partition,
                snapshot_epoch=epoch,
                start_offset=snapshot.start_offset,
                create_timestamp_ms=created_ms,
                write_timestamp_ms=now_ms,
                state_batches=[
                    StateBatch(first_offset=first, last_offset=last, delivery_state=state, delivery_count=count)
                    for first, last, state, count in snapshot.batches
                ],
            )
            value = stored.value()
            state_records.append((key.state_key, value))

        locks_and_causes = [*locks, *causes]
        if locks_and_causes != loaded.locks_and_causes:
            lock_rows.append((key.state_key, _pack_locks(locks_and_causes)))

        # The cache must equal what `_load` would decode, and that advances a start offset to the log start offset.
        log_start = loaded.log_start_offset
        if partition.start_offset >= log_start:
            key.decoded = _Decoded(
                log_start, loaded.max_delivery_count, value, locks_and_causes, stored, partition, snapshot, locks
            )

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
        """Return the records that create the group, if it is new. Raises `ConfigError` for a consumer group in use."""
        group_id = self.group_id
        if membership.is_share_group(snapshot, group_id):
            return []

        members_prefix = records.group_prefix(ConsumerGroupMemberMetadata, group_id)
        if snapshot.has_state(OFFSETS_LOG, members_prefix) or self._has_classic_members(snapshot):
            raise ConfigError(
                f"the group {group_id!r} is a consumer group with members, and a group has one type: use "
                "another id for this share group"
            )
        if snapshot.has_state(OFFSETS_LOG, records.group_prefix(records.OffsetCommit, group_id)):
            raise ConfigError(
                f"the group {group_id!r} is a consumer group with committed offsets, and a group has one type: use "
                "another id for this share group, or delete that group first"
            )

        metadata = ShareGroupMetadata(group_id=group_id, epoch=1)
        changes: list[internal_logs.KeyedRecord] = [(metadata.key(), metadata.value())]
        # Remove what is left of an unused consumer group with this id.
        for record_type in (ConsumerGroupMetadata, GroupMetadata):
            key = record_type.key_of(group_id=group_id)
            if snapshot.state(OFFSETS_LOG, key) is not None:
                changes.append((key, None))
        return [internal_logs.append_of(OFFSETS_LOG, changes)]

    def _has_classic_members(self, snapshot: Snapshot) -> bool:
        """Return whether the group has members of Kafka's classic protocol, which exist only while a server runs."""
        metadata = find_record(snapshot, GroupMetadata, group_id=self.group_id)
        return metadata is not None and bool(metadata.members) and self._engine.is_served()

    def restart(self, snapshot: WritableSnapshot, starts: Mapping[SharePartitionKey, int]) -> list[Append]:
        """Set the start offsets, as if no later record had been delivered. This drops the locks and retries there."""
        state_records: list[internal_logs.KeyedRecord] = []
        lock_rows: list[tuple[bytes, bytes | None]] = []
        for key, offset in starts.items():
            loaded = self._load(snapshot, key)
            if loaded.stored is None:
                # An impossible previous state makes `_save` write a record even at the log start offset. Without one,
                # `start` would apply `share_auto_offset_reset` to the partition.
                loaded = loaded._replace(snapshot=PartitionSnapshot(-1))
            self._save(key, loaded, self._new_partition(offset), state_records, lock_rows)

        for state_key, value in lock_rows:
            snapshot.set_share_locks(state_key, value)

        appends: list[Append] = []
        for key in starts:
            appends += retries.forget(snapshot, key.state_key)
        if state_records:
            appends.insert(0, internal_logs.append_of(SHARE_LOG, state_records))
        return appends


def first_unfinished(snapshot: Snapshot, key: SharePartitionKey) -> int:
    """Return the offset before which the group has finished all records, and none waits for a retry."""
    stored = _decode(key.state_key, snapshot.state(SHARE_LOG, key.state_key))
    start_offset = stored.start_offset if stored else 0
    # Records that wait for a retry have left the window, so the start offset may have passed them.
    _, lowest_retry = retries.count(snapshot, key.state_key, snapshot.log_start_offset(key.log_id))
    if lowest_retry is None:
        return start_offset
    return min(start_offset, lowest_retry.first)


def overlapping[Range: (RecordSpan, AcquisitionLock, Acknowledgement)](
    ranges: Sequence[Range], first: int, last: int
) -> Range | None:
    """Return the last of these sorted, disjoint ranges that has an offset from `first` to `last`, if any."""
    index = bisect_right(ranges, last, key=lambda offset_range: offset_range.first) - 1
    if index >= 0 and first <= ranges[index].last:
        return ranges[index]
    return None


def _is_erased(snapshot: Snapshot, key: SharePartitionKey, offset: int, letter: Append) -> bool:
    """Return whether the record of a dead letter was deleted with its key, after a member had fetched it."""
    log_id = key.log_id
    if not snapshot.rewrite_count(log_id) or offset < snapshot.log_start_offset(log_id):
        return False
    topic = snapshot.topic_of_log(log_id)
    if topic is None or not topic.settings["key_index"]:
        return False

    _, columns = opened(letter.batch, with_headers=False)
    record_key = columns.keys[0]
    if record_key is None or offset in snapshot.key_history(log_id, record_key, offset, offset + 1):
        return False
    # Compaction removes records too, but leaves their key with a value.
    return not topic.is_compacted or snapshot.key_offset(log_id, record_key) == NO_RECORD


def _stateless(snapshot: Snapshot, keys: Iterable[SharePartitionKey]) -> list[SharePartitionKey]:
    return [key for key in keys if snapshot.state(SHARE_LOG, key.state_key) is None]


def _add_removed(step: ShareStep, key: SharePartitionKey, first: int, last: int, log_start: int) -> None:
    """Report those of these unfinished offsets that are before the log start offset, in one range per partition."""
    last = min(last, log_start - 1)
    if first > last:
        return

    ranges = list(step.removed)
    if ranges and ranges[-1][0] is key:
        _, other_first, other_last = ranges.pop()
        first = min(first, other_first)
        last = max(last, other_last)
    step.removed = [*ranges, (key, first, last)]


def _from_offset(acknowledgements: Iterable[Acknowledgement], start: int) -> list[Acknowledgement]:
    """Return the acknowledgements without the offsets before `start`."""
    parts = []
    for acknowledgement in acknowledgements:
        if acknowledgement.last < start:
            continue
        if acknowledgement.first < start:
            parts.append(acknowledgement._replace(first=start))
        else:
            parts.append(acknowledgement)
    return parts


def _cause(first: int, last: int, text: str) -> AcquisitionLock:
    """Return why records were discarded, in the form of a lock, so that it can be stored in the row of locks."""
    short_text = text.encode()[:_MAX_CAUSE_BYTES].decode(errors="ignore")
    return AcquisitionLock(first, last, delivery_count=0, owner=short_text, until_ms=_EXPIRED_MS)


def _add_results(step: ShareStep, key: SharePartitionKey, outputs: Iterable[Output]) -> None:
    """Add the outputs of a partition's state machine to the results of the step."""
    for output in outputs:
        match output:
            case Acquired():
                step.taken.append((key, output))
            case Refused():
                step.refused.append((key, output))
            case Archived():
                step.archived.append((key, output))
            case Freed() | Postponed():
                # Waiting members are woken for a postponed record too, because they must learn its due time.
                step.freed.add(key)


def _acquisition_end(high_watermark: int, key: SharePartitionKey, ends: Mapping[SharePartitionKey, int] | None) -> int:
    """Return the offset before which records may be acquired: the high watermark, or a lower one in `ends`."""
    if ends is None:
        return high_watermark
    return min(high_watermark, ends.get(key, 0))


def _has_retry(snapshot: Snapshot, key: SharePartitionKey, end: int) -> bool:
    """Return whether a record before `end` is waiting for a retry."""
    start = snapshot.log_start_offset(key.log_id)
    return any(
        start <= retry.records.last and retry.records.first < end for retry in retries.waiting(snapshot, key.state_key)
    )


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
    """Convert a stored record to the state machine's snapshot. Raises `CorruptRecordError` for an unknown state."""
    try:
        batches = tuple(
            StoredSpan(batch.first_offset, batch.last_offset, RecordState(batch.delivery_state), batch.delivery_count)
            for batch in record.state_batches
        )
    except ValueError as error:
        raise CorruptRecordError(
            f"the state of share group {record.group_id!r}, partition {record.partition}, cannot be read: {error}"
        ) from error
    return PartitionSnapshot(record.start_offset, batches)


def _suspended_ms(owner: str) -> int:
    """Return how far the clock of an owner's stored locks is ahead of the awake clock."""
    if owner.startswith(LOCAL_PREFIX):
        return 0
    return clock.suspended_ms()


def _pack_locks(locks: Sequence[AcquisitionLock]) -> bytes | None:
    """Return the row for these locks and causes, or None, which deletes the row."""
    if not locks:
        return None

    parts = [disk.boot_id()]
    for lock in locks:
        owner = lock.owner.encode()
        until_ms = lock.until_ms + _suspended_ms(lock.owner)
        fields = lock.first, lock.last, until_ms, lock.since_ms, lock.delivery_count, lock.is_excused, len(owner)
        parts += (_LOCK.pack(*fields), owner)
    return b"".join(parts)


def _unpack_locks(row: bytes | None) -> list[AcquisitionLock]:
    """Return the locks and causes in a row. A damaged row counts as empty, since locks may be lost."""
    if row is None:
        return []

    is_of_another_boot = machine.are_different_boots(row[:_BOOT_ID_SIZE], disk.boot_id())
    locks: list[AcquisitionLock] = []
    position = _BOOT_ID_SIZE
    try:
        while position < len(row):
            first, last, until_ms, since_ms, delivery_count, is_excused, owner_size = _LOCK.unpack_from(row, position)
            position += _LOCK.size
            owner = row[position : position + owner_size].decode()
            position += owner_size
            if position > len(row) or first > last:
                return []

            until_ms = max(_EXPIRED_MS, until_ms - _suspended_ms(owner))
            if is_of_another_boot:
                # The lock times out instead of being dropped, so that its delivery counts.
                until_ms = _EXPIRED_MS
            locks.append(AcquisitionLock(first, last, delivery_count, owner, until_ms, is_excused, since_ms))
    except struct.error, UnicodeDecodeError:
        return []
    return locks
