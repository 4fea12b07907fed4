"""A Kafka client as a member of a share group (KIP-932): it acquires batches as bytes, and acknowledges them by offset.

The records are locked in the same share partitions as those of embedded members (`local.share_groups.state`), so both
share one queue. A member has a file, as each embedded member has: when the server's process exits, its records are
released.

A Kafka client skips the records of a batch that it has not acquired. So batches are sent as they are stored. Control
records and aborted transactions, which the client would not see, are finished here. The cleaner or a fetch may have
merged small batches. Each record of a merged batch counts toward the limits as a batch of its own, so that merging does
not give a member more work.
"""

import functools
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from kafkalite import config
from kafkalite.backend.operation import Operation
from kafkalite.backend.protocols import Acknowledgement, AcknowledgeType
from kafkalite.backend.skips import warn_of_removed_jobs
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import ConfigError, CorruptRecordError, KafkaliteError
from kafkalite.formats.records import envelope
from kafkalite.formats.records.batch import decode
from kafkalite.formats.records.budget import is_budget_spent
from kafkalite.formats.records.envelope import Envelope
from kafkalite.formats.records.limits import record_size
from kafkalite.local.groups import leftovers
from kafkalite.local.read.log_reader import between
from kafkalite.local.share_groups.member import report_archived
from kafkalite.local.share_groups.membership import Client, group_epoch, raise_epoch
from kafkalite.local.share_groups.state import PROBE_MS, SharePartitionKey, ShareState, ShareStep
from kafkalite.local.share_groups.state_machine import MAX_OFFSET, Acquired
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.error_code import RefusalError, code_of
from kafkalite.network.server.logs.partition_log import FetchedPartition, FetchRange, PartitionLogs
from kafkalite.storage import group_config
from kafkalite.storage.batch_reads import retrying
from kafkalite.storage.engine import Engine
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock
from kafkalite.system.member_file import MemberFile, new_name
from kafkalite.system.wakeup import Interest

BATCH_BYTES: Final = 72
"""The size of a small batch with one record, without its key, value and headers."""

PartitionId = tuple[bytes, int]
"""A partition, by the topic's id and its number."""
Acknowledgements = Mapping[PartitionId, Sequence[Acknowledgement] | KafkaliteError]
"""The acknowledgements of a request by partition, or the reason why a partition's are not valid."""
FindTopic = Callable[[str | None, bytes], TopicState]
"""Finds a topic by id, or raises an error to report to the client; see `Call.topic`."""


@dataclass(slots=True)
class AcquiredPartition:
    """A partition's acquired records and the batches that contain them, or an error code."""

    error_code: int = 0
    batches: list[bytes | memoryview] = field(default_factory=list)
    acquired: list[Acquired] = field(default_factory=list)
    last_batch: Envelope | None = None
    size: int = 0
    """The bytes that count toward the request's limit."""

    def overlaps(self, header: Envelope) -> bool:
        """Return whether a batch has replaced the last one since that was read. A response cannot have both."""
        last = self.last_batch
        return last is not None and header != last and header.base_offset <= last.last_offset

    def add(self, header: Envelope, batch: bytes | memoryview, acquired: Acquired) -> None:
        """Add records of a batch that may already be included."""
        if header != self.last_batch:
            self.batches.append(batch)
            self.last_batch = header
            self.size += len(batch)
        self.acquired.append(acquired)


class Acquisition(NamedTuple):
    """The result of a fetch attempt: the acquired records, and what to wait for."""

    taken: Mapping[PartitionId, AcquiredPartition]
    errors: Mapping[PartitionId, KafkaliteError]
    blocked: Collection[SharePartitionKey]
    """Partitions whose records could not be acquired. They are tried again at `recheck_ms`."""
    recheck_ms: int | None
    """When a lock or a delay may end, in ms of the awake clock."""


def client_member_id(owner: str) -> str:
    """Return the member id that the client chose, from the id in the store."""
    return owner.rpartition("-")[0]


class ServedMember:
    """One member. Its methods may wait for the store, so they run in threads."""

    def __init__(
        self, engine: Engine, logs: PartitionLogs, names: tuple[str, str], client: Client, settings: Mapping[str, Any]
    ) -> None:
        """`names` are the ids of the group and of the member, which the client has chosen."""
        self.group_id, self.member_id = names
        self._engine = engine
        self._logs = logs
        self._config = self._defaults = config.group_defaults(settings)
        """The group's configuration as of the last request."""
        self._state = ShareState(engine, self.group_id, client=client)
        self._entering = threading.Lock()
        self._file: MemberFile | None = None
        self._keys: dict[PartitionId, SharePartitionKey] = {}
        self._holds: set[SharePartitionKey] = set()
        """The share partitions from which it has acquired records."""
        self._watched: list[SharePartitionKey] = []
        self._has_left = False

    @property
    def is_entered(self) -> bool:
        """Whether it is known in the store."""
        return self._file is not None

    @property
    def lock_ms(self) -> int:
        """How long the member may hold a record."""
        return int(self._config["share_record_lock_duration_ms"])

    @property
    def _reads_committed(self) -> bool:
        return bool(self._config["share_isolation_level"] == "read_committed")

    def _configure(self) -> None:
        self._config = self._defaults | self._engine.read(group_config.overrides, self.group_id)
        self._state.max_delivery_count = self._config["share_delivery_count_limit"]
        self._state.acquire_timeout_ms = self.lock_ms

    # Membership

    def enter(self, topics: Sequence[str]) -> None:
        """Become a member, or change the topics. Raises `RefusalError` if the group has members of another type."""
        self._engine.check_open()
        self._configure()
        with self._entering:  # a heartbeat and a session may come at the same time
            self._enter(topics)

    def _enter(self, topics: Sequence[str]) -> None:
        """Record the member and its topics in the store. The first time, create the file that shows it is alive.

        `owner` is its id in the store. A `ConfigError` means that the group has members of another type.
        """
        engine = self._engine
        leftovers.remove_once(engine)
        file = self._file or engine.member_files.create(new_name())
        owner = f"{self.member_id}-{file.name}"  # see `client_member_id`
        try:
            engine.decide(lambda transaction: self._state.enter(transaction, owner, topics))
        except KafkaliteError as error:
            if self._file is None:
                engine.member_files.end(file)
            if isinstance(error, ConfigError):
                raise RefusalError(ErrorCode.GROUP_ID_NOT_FOUND, str(error)) from error
            raise
        self._file = file
        self._has_left = False
        self._watched = []

    def group_epoch(self) -> int:
        """Return the group's current epoch."""
        return self._engine.read(group_epoch, self.group_id)

    def raise_epoch(self, assigned: Collection[TopicState] = ()) -> None:
        """Record that the member has joined, has left, or is assigned other partitions."""
        self._engine.decide(lambda snapshot: raise_epoch(snapshot, self.group_id, assigned), waits=False)

    def leave(self) -> None:
        """Leave the group, and keep the records: the client may still acknowledge them."""
        self._has_left = True
        self._commit(ShareStep(is_last=True))
        self.raise_epoch()

    def end(self) -> None:
        """Remove the member. Even if the commit fails, deleting its file releases its records."""
        file = self._file
        self._file = None
        if file is None:
            return
        try:
            self._commit(ShareStep(leaves=list(self._holds), is_last=True))
        finally:
            self._engine.member_files.end(file)

    def release(self) -> None:
        """Release all records. They count as delivered, because one of them may have crashed the client."""
        holds = list(self._holds)
        self._holds = set()
        if holds:
            self._commit(ShareStep(leaves=holds))

    # Acknowledging

    def acknowledge(self, find: FindTopic, acknowledgements: Acknowledgements) -> dict[PartitionId, KafkaliteError]:
        """Write acknowledgements, and return the errors by partition. Those of a partition succeed or fail together."""
        self._configure()
        keys, errors = self._find(find, acknowledgements)
        may_renew = self._config["share_renew_acknowledge_enable"]
        valid: dict[SharePartitionKey, Sequence[Acknowledgement]] = {}
        for partition_id, key in keys.items():
            requested = acknowledgements[partition_id]
            if isinstance(requested, KafkaliteError):
                errors[partition_id] = requested
            elif not may_renew and any(entry.type == AcknowledgeType.RENEW for entry in requested):
                errors[partition_id] = RefusalError(
                    ErrorCode.INVALID_RECORD_STATE,
                    "this group's locks cannot be renewed: set share.renew.acknowledge.enable",
                )
            elif requested:
                valid[key] = requested

        step = ShareStep(valid, is_atomic=True)
        try:
            if valid:
                self._commit(step)
        except KafkaliteError as error:
            return dict.fromkeys(keys, error) | errors

        for key, refusal in step.refused:
            errors[key.topic.topic_id, key.partition] = RefusalError(
                ErrorCode.INVALID_REQUEST if refusal.is_beyond_end else ErrorCode.INVALID_RECORD_STATE,
                f"this member does not hold offsets {refusal.first} to {refusal.last}: acknowledge records once, "
                "before their locks expire",
            )
        return errors

    # Acquiring records

    def take(
        self,
        find: FindTopic,
        partition_ids: Collection[PartitionId],
        max_records: int,
        max_bytes: int,
        *,
        fills_batch: bool = False,
    ) -> Acquisition:
        """Acquire up to `max_records` of the available records, and with `fills_batch` the rest of the last batch."""
        keys_by_id, errors = self._find(find, partition_ids)
        keys = list(keys_by_id.values())
        self._configure()
        if keys != self._watched or self._has_left:  # a group without members may be reset
            self._state.start(keys)
            self._state.watch(keys)
            self._watched = keys

        self._state.next_turn()
        keys = self._engine.read(self._state.unfinished_partitions)
        ends = self.ends(keys)
        scan = self._engine.read(self._state.scan_partitions, keys, ends)
        taken: dict[PartitionId, AcquiredPartition] = {}
        if scan.candidates and max_records > 0:
            step = ShareStep(candidates=scan.candidates, max_records=max_records, fills_batch=fills_batch, ends=ends)
            self._commit(step)
            self._holds.update(key for key, _ in step.taken)
            taken = self._read(step, max_bytes)
            if not taken:  # another member was faster, or the records are not available yet
                scan = self._engine.read(self._state.scan_partitions, keys, ends)

        candidates = set(scan.candidates)
        recheck_ms = scan.recheck_ms
        if candidates:
            recheck_ms = min(recheck_ms or MAX_OFFSET, clock.awake_ms() + PROBE_MS)
        return Acquisition(taken, errors, candidates, recheck_ms)

    def ends(self, keys: Collection[SharePartitionKey]) -> dict[SharePartitionKey, int]:
        """Return the last stable offset of each partition, or with read_uncommitted its high watermark."""
        if not self._reads_committed:
            return self._state.ends(list(keys))
        engine = self._engine
        transactions = self._logs.transactions
        return retrying(
            engine.read,
            lambda snapshot: {
                key: transactions.stable_end(snapshot, key.topic, key.partition, snapshot.high_watermark(key.log_id))
                for key in keys
            },
        )

    @property
    def interest(self) -> Interest:
        """The logs of the last `take`."""
        return self._state.interest

    def has_work(self, acquisition: Acquisition, max_partitions: int) -> bool | None:
        """Return whether `take` would find more than it did, or None if more than `max_partitions` need a lookup."""
        keys = [key for key in self._engine.read(self._state.unfinished_partitions) if key not in acquisition.blocked]
        if len(keys) > max_partitions:
            return None
        scan = self._engine.read(self._state.scan_partitions, keys, self.ends(keys))
        is_sooner = scan.recheck_ms is not None and scan.recheck_ms < (acquisition.recheck_ms or MAX_OFFSET) - 1
        return bool(scan.candidates) or is_sooner

    # Helpers

    def _find(
        self, find: FindTopic, partition_ids: Collection[PartitionId]
    ) -> tuple[dict[PartitionId, SharePartitionKey], dict[PartitionId, KafkaliteError]]:
        """Return the share partitions, and errors for those that are forbidden or do not exist."""
        keys: dict[PartitionId, SharePartitionKey] = {}
        errors: dict[PartitionId, KafkaliteError] = {}
        find = functools.cache(find)
        for partition_id in partition_ids:
            topic_id, partition = partition_id
            try:
                topic = find(None, topic_id)
                key = self._keys.get(partition_id)
                if key is None or key.topic is not topic:
                    key = self._keys[partition_id] = SharePartitionKey(self.group_id, topic, partition)
            except KafkaliteError as error:
                self._keys.pop(partition_id, None)
                errors[partition_id] = error
            else:
                keys[partition_id] = key
        return keys, errors

    def _commit(self, step: ShareStep) -> None:
        self._engine.commit(Operation(decide=self._state.decide(step)))
        report_archived(self.group_id, step)
        for key, first, last in step.removed:  # Kafka's protocol cannot tell the client.
            warn_of_removed_jobs(self.group_id, TopicPartition(key.topic.name, key.partition), first, last)
        if step.freed:
            self._engine.wakeup.notify([key.log_id for key in step.freed])

    def _read(self, step: ShareStep, max_bytes: int) -> dict[PartitionId, AcquiredPartition]:
        """Read the acquired records. Finish offsets without a record, and give back records beyond `max_bytes`."""
        by_partition: dict[PartitionId, AcquiredPartition] = {}
        undelivered: dict[SharePartitionKey, list[Acknowledgement]] = {}
        size = 0
        for key, acquired in step.taken:
            taken = by_partition.setdefault((key.topic.topic_id, key.partition), AcquiredPartition())
            if size >= max_bytes > 0 or (size and is_budget_spent()):
                acknowledgements = [Acknowledgement(acquired.first, acquired.last, AcknowledgeType.RETURN)]
            else:
                before = taken.size
                acknowledgements = self._read_run(key, acquired, taken, max_bytes - size)
                size += taken.size - before
            if acknowledgements:
                undelivered.setdefault(key, []).extend(acknowledgements)

        if undelivered:
            self._commit(ShareStep(undelivered))
        return {
            partition_id: taken for partition_id, taken in by_partition.items() if taken.acquired or taken.error_code
        }

    def _read_run(
        self, key: SharePartitionKey, run: Acquired, taken: AcquiredPartition, max_bytes: int
    ) -> list[Acknowledgement]:
        """Read the batches of acquired offsets. Return acknowledgements for the offsets that are not delivered."""
        fetch_range = FetchRange(key.topic, key.partition, run.first, max_bytes, run.last + 1)
        [fetched] = self._logs.fetch([fetch_range], max_bytes, reads_committed=self._reads_committed)
        if isinstance(fetched, CorruptRecordError):
            taken.error_code = code_of(fetched)
            return [Acknowledgement(run.first, run.last, AcknowledgeType.RELEASE)]
        if not isinstance(fetched, FetchedPartition):
            taken.error_code = 0
            return [Acknowledgement(run.first, run.last, AcknowledgeType.RETURN)]

        acknowledgements: list[Acknowledgement] = []
        offset = run.first  # the first offset that is neither delivered nor skipped
        read_to = run.first - 1  # the last offset that the batches so far account for
        max_size = taken.size + max_bytes
        for header, batch in _committed(fetched):
            read_to = min(header.last_offset, run.last)
            if batch is None or header.base_offset > run.last:
                continue

            first = max(offset, header.base_offset)
            room = max_size - taken.size
            is_merged = header.count > 1 and self._is_copy(key, header)
            if is_merged and len(batch) + BATCH_BYTES * header.count > room:
                read_to = _last_fitting(batch, first, read_to, room)
            fits = read_to >= first if is_merged else len(batch) <= room
            if taken.overlaps(header) or (offset > run.first and not fits):
                read_to = first - 1
                break

            if first > offset:
                acknowledgements.append(Acknowledgement(offset, first - 1, AcknowledgeType.SKIP))
            read_to = max(first, read_to)
            taken.add(header, batch, Acquired(first, read_to, run.delivery_count, run.until_ms))
            if is_merged:
                taken.size += BATCH_BYTES * (read_to - first)
            offset = read_to + 1
            if read_to < header.last_offset:
                break

        if read_to >= offset:
            acknowledgements.append(Acknowledgement(offset, read_to, AcknowledgeType.SKIP))
        if read_to < run.last:
            acknowledgements.append(Acknowledgement(read_to + 1, run.last, AcknowledgeType.RETURN))
        return acknowledgements

    def _is_copy(self, key: SharePartitionKey, header: Envelope) -> bool:
        """Return whether a batch of several records is merged. `batch_bounds` then reports each record as a batch."""
        first, last = self._engine.read(Snapshot.batch_bounds, key.log_id, header.last_offset)
        return first == last


def _last_fitting(batch: bytes | memoryview, first: int, last: int, max_bytes: int) -> int:
    """Return the last offset up to which these records would fit if each were a batch, as before they were merged."""
    columns = between(decode(memoryview(batch))[1], first, last + 1)
    for offset, _, key, value, headers in zip(*columns, strict=True):
        max_bytes -= BATCH_BYTES + record_size(key, value, headers, header_overhead=3)
        if max_bytes < 0:
            return int(offset) - 1
    return last


def _committed(fetched: FetchedPartition) -> Iterator[tuple[Envelope, bytes | memoryview | None]]:
    """Yield the fetched batches with their headers, with None for a batch that consumers must not see."""
    aborted_starts = {(aborted.producer_id, aborted.first_offset) for aborted in fetched.aborted}
    aborting: set[int] = set()
    for batch in fetched.batches:
        header = envelope.parse(batch)
        if header.is_control:
            aborting.discard(header.producer_id)
        elif (header.producer_id, header.base_offset) in aborted_starts:
            aborting.add(header.producer_id)
        is_visible = not header.is_control and not (header.is_transactional and header.producer_id in aborting)
        yield header, batch if is_visible else None
