"""Repartition: copy a topic's records by key into a new topic, which then takes its name. No other process may run.

    1  refuse, if a group, a transaction, a query or a scheduled record depends on the old offsets or partitions
    2  allocate the ids of the new logs, which start above every old end offset
    3  copy the records, the key index and the scheduled records
    4  in one commit, give the name to the new topic, and move each group to the end of the new partitions

Until phase 4, no topic has the new logs. To everything else they are the logs of a deleted topic: invisible, and freed
by the cleaner. The delay timer likewise drops their scheduled records. After phase 4 the same holds for the old logs.
So an interrupted repartition needs no recovery. In return, nothing may clean the store between phases 2 and 4.

A key can have records in several old partitions. They are merged in `_Order`.
"""

import contextlib
import json
import os
import re
from base64 import urlsafe_b64encode
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from heapq import merge
from itertools import pairwise
from operator import attrgetter
from typing import Any, Final, NamedTuple

from kafkalite.backend.operation import Append, Priority
from kafkalite.backend.scheduled import SUFFIX, Row, Scheduled
from kafkalite.backend.topic_state import TopicState, check_name, check_partitions
from kafkalite.config import MIB
from kafkalite.errors import (
    GroupNotEmptyError,
    InvalidPartitionsError,
    InvalidTopicError,
    KafkaliteError,
    QueryError,
    StoreBusyError,
    StoreFullError,
    TransactionStateError,
    UnsupportedError,
)
from kafkalite.formats.codec.group_records import (
    ConsumerGroupPartitionMetadata,
    ShareGroupMetadata,
    ShareGroupStatePartitionMetadata,
    TopicMetadata,
    TopicPartitions,
)
from kafkalite.formats.codec.internal_records import (
    OffsetCommit,
    OffsetCommits,
    ShareSnapshot,
    TransactionLog,
    decode,
    group_prefix,
)
from kafkalite.formats.records import batch, native
from kafkalite.formats.records.envelope import LOG_APPEND_TIME, MAX_BATCH_RECORDS, Envelope, parse
from kafkalite.formats.records.limits import record_size
from kafkalite.formats.records.markers import Markers
from kafkalite.formats.records.native import Columns, HeaderTuple
from kafkalite.formats.records.partitioner import KeyPartitions
from kafkalite.formats.records.split import sealed_like
from kafkalite.model import Progress
from kafkalite.runtime import interrupts
from kafkalite.runtime.log import log
from kafkalite.runtime.noop import do_nothing
from kafkalite.runtime.scalars import accepts_numpy
from kafkalite.storage import catalog, catalog_changes, delayed, internal_logs
from kafkalite.storage.allocator import Effort
from kafkalite.storage.cleaner import published, segment_space
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index import key_index, ledger
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.internal_logs import (
    DELAYED_LOG,
    JOINED_TOPICS_KIND,
    OFFSETS_LOG,
    SHARE_LOG,
    TRANSACTION_LOG,
    KeyedRecord,
)
from kafkalite.storage.journal.place import Place
from kafkalite.storage.old_format import locate_migrated
from kafkalite.storage.opening import closing, opener
from kafkalite.storage.operations import InternalWrite
from kafkalite.storage.repair.sole_access import check_is_store, exclusive_access
from kafkalite.storage.snapshot import Snapshot, WritableSnapshot
from kafkalite.storage.state_records import records_of_kind
from kafkalite.system import clock

COMMIT_BYTES: Final = 4 * MIB
"""How much is copied in one commit, and so held in memory."""
BATCH_BYTES: Final = MIB // 16
"""The size at which a new batch is complete."""
RECORD_BYTES: Final = 64
"""What a record counts toward these limits, in addition to its contents."""
MAX_BATCH_SPAN_MS: Final = 60_000
"""How far a batch's timestamps may be from its first one. Retention removes only whole batches."""
MAX_MARKERS: Final = 10_000
"""The transaction markers that are remembered for a partition, before they are read again."""
KEY_ROW_FACTOR: Final = 3
"""The disk space that a copied row of the key index may take, as a multiple of its size. Pages may be half full."""
MAX_LOGGED_KEY_BYTES: Final = 100
OFFSET_BYTES: Final = 8
FINISHED_STATES: Final = 2, 4
"""The delivery states of a share group's acknowledged and archived records."""
SQL_TOPIC: Final = "_sql"
"""Has the definitions of queries (`sql.catalog`), and the column types of topics (`formats.tables.declared`)."""
SCHEMAS_TOPIC: Final = "_schemas"
TASK_TOPICS: Final = ("unfinished", "successful", "failed", "arguments", "keys")
"""The topics that every application with tasks has, after its prefix and a dot (`tasks.topics`)."""
OTHER_TASK_TOPICS: Final = re.compile(r"running|queue\..+\.(high|normal|low)")
"""Its other topics."""

_Record = tuple[int, int, bytes | None, bytes | None, HeaderTuple]
"""A row of `Columns`: offset, timestamp, key, value and headers. It is a plain tuple, because each record needs one."""


@accepts_numpy
def repartition(path: str | os.PathLike[str], topic: str, partitions: int, *, progress: Progress | None = None) -> None:
    """Change a topic's number of partitions, and move each record to its key's partition. The store must be closed.

    Each key keeps its order. Timestamps, headers, tombstones, settings and scheduled records are kept; the records of
    aborted transactions are not. A record without a key goes to its old partition modulo the new count.

    The topic gets a new id, and its offsets start above all the old ones, so an old offset is out of range. Groups must
    have caught up, and continue with the next new record. The copy needs at least as much disk space as the topic. If
    the call is interrupted, the store has either the old topic or the new one.

    Args:
        path: The store's file or directory.
        topic: The topic name.
        partitions: The new number of partitions. It may be larger, smaller or the same.
        progress: Called in this thread as `progress(copied, total)`, counted in offsets. If it raises, the topic
            stays unchanged.

    Raises:
        StoreBusyError: A process has the store open.
        StoreNotFoundError: There is no store at `path`.
        UnknownTopicError: The topic does not exist.
        InvalidTopicError: It is a topic of the schema registry, of SQL, or of background tasks.
        InvalidPartitionsError: `partitions` is invalid, or a scheduled record names a partition that would be removed.
        GroupNotEmptyError: A consumer group or a share group has unfinished records in the topic.
        TransactionStateError: A Kafka client's transaction on the topic is open.
        QueryError: A persistent query reads the topic, or updates rows in it.
        UnsupportedError: The store is a replica.
        CorruptRecordError: The topic is damaged.
        StoreFullError: There is not enough space for the copy.
    """
    check_name(topic)
    check_partitions(partitions)
    if topic in (SQL_TOPIC, SCHEMAS_TOPIC):
        raise InvalidTopicError(f"topic {topic!r} is kafkalite's own, and must keep one partition: choose another")

    with _exclusive_engine(locate_migrated(path)) as engine:
        old = engine.topic(topic)
        _refuse_tasks(engine, topic)
        _free_space(engine)  # An interrupted repartition may have left its logs.
        _make_room(engine, old)

        sources = [_Source(engine, old, partition) for partition in range(old.partition_count)]
        sql_entries = _sql_entries(engine)
        _refuse_queries(old, sql_entries)
        _refuse_transactions(engine, old)
        _refuse_scheduled(engine, old, partitions)
        groups = _Groups(engine, old, sources)

        try:
            start_offset = max(source.end for source in sources) + 1
            new, topic_fact = _allocate_logs(engine, old, partitions, start_offset)
            _copy_records(_Target(engine, old, new), sources, progress or do_nothing)
            _build_key_index(engine, new)
            _copy_scheduled(engine, old, new)

            topic_appends = [*_column_types(engine, old, new, sql_entries), *catalog.appends_of([topic_fact])]

            def switch_to_new_topic(snapshot: WritableSnapshot) -> list[Append]:
                return [*groups.move(snapshot, new), *topic_appends]

            # `DRAINING` may use more of a full store's reserve than `COPYING`, which the copies have used.
            engine.commit(InternalWrite((), switch_to_new_topic, Priority.DRAINING))
            engine.flush()
        finally:
            # This frees the old logs after a success, and the new ones after a failure.
            _free_space(engine)


@contextlib.contextmanager
def _exclusive_engine(place: Place) -> Iterator[Engine]:
    """Provide an engine without a cleaner or a delay timer, on a store that no other process or thread can open."""
    check_is_store(place)
    # This first check is only for its error message, which names the processes that have the store open.
    with exclusive_access(place):
        pass

    opened = opener.open_store(place, create=False, read_only=False)
    try:
        engine = Engine(place, opened)
    except BaseException:
        closing.close_unused(opened)
        raise

    with contextlib.closing(engine):
        if engine.replica.id:
            raise UnsupportedError(
                f"{place.path} is a replica, and cannot be repartitioned: on the running cluster, create a topic with "
                "the new number of partitions, and copy the records into it with a consumer and a producer"
            )

        # Opening the store requires the RECOVER lock. So if no other process has it open now, that stays true.
        engine.locks.recover.take(DEFAULT_TIMEOUT)
        try:
            if not engine.locks.open.try_exclusive():
                raise StoreBusyError(f"{place.path} was just opened by another process: close it there, then try again")
            # The exclusive lock was only a test. Return to the shared one that every open engine holds.
            engine.locks.open.share()
            engine.flush()  # This makes the last commits of a killed process visible, so that they are copied too.
            yield engine
        finally:
            engine.locks.recover.release()


def _make_room(engine: Engine, topic: TopicState) -> None:
    """Clean if the copy might not fit, as an append does. Refuse it if that frees too little.

    Nothing can be cleaned during the copy. It takes whole segments, and large batches leave up to half of each unused.
    """
    worst_case_bytes = 2 * _copy_size(engine, topic)
    missing_bytes = worst_case_bytes - _available_bytes(engine) + 2 * engine.space.segment_limit()
    if missing_bytes <= 0:
        return

    # The topic is measured again, because the cleaning may shrink it too.
    cleaner_of(engine).make_room(Effort.THOROUGH, missing_bytes, DEFAULT_TIMEOUT)
    missing_bytes = _copy_size(engine, topic) - _available_bytes(engine)
    if missing_bytes > 0:
        raise StoreFullError(
            f"a copy of topic {topic.name!r} needs about {missing_bytes} more bytes than the store has room for: free "
            "space, or raise max_store_bytes, then try again"
        )


def _copy_size(engine: Engine, topic: TopicState) -> int:
    """Estimate the bytes that a copy of a topic's batches and key index takes."""
    size = 0
    for log_id in topic.log_ids:
        size += sum(row.length for row in published.forward(engine, log_id))

    if topic.settings["key_index"]:
        for table in key_index.TABLES:
            for log_id in topic.log_ids:
                rows = published.table(engine, ledger.key_of(table, log_id))
                size += KEY_ROW_FACTOR * sum(len(key) + len(value) for key, value in rows)
    return size


def _available_bytes(engine: Engine) -> int:
    return engine.space.room(Priority.COPYING) + segment_space.unused_bytes(engine)


def _free_space(engine: Engine) -> None:
    """Free the logs that no topic has. After an error, the next regular cleaning does that."""
    with interrupts.suppress(KafkaliteError, OSError), cleaner_of(engine).locked(engine, DEFAULT_TIMEOUT):
        segment_space.free_segments(engine)


# Reading


@dataclass(frozen=True, slots=True)
class _Order:
    """When records were appended, compared with those of other partitions.

    `generation` counts the times that partitions were added before. A key changes its partition only then, unless its
    producers choose one, so this is exact. Within a generation the journal's order decides. That is lost for batches
    that the cleaner has rewritten, which have only their timestamps.
    """

    generation: int
    row: BatchRow
    timestamp_ms: int

    def __lt__(self, other: "_Order") -> bool:
        if self.generation != other.generation:
            return self.generation < other.generation
        if self.row.is_copy or other.row.is_copy:
            if self.timestamp_ms != other.timestamp_ms:
                return self.timestamp_ms < other.timestamp_ms
            # With equal timestamps, the rewritten batch comes first.
            return self.row.is_copy and not other.row.is_copy
        return self.row.position < other.row.position


class _Range(NamedTuple):
    """Offsets of one batch that are copied together."""

    order: _Order
    source: "_Source"
    first: int
    end: int


class _DecodedBatch(NamedTuple):
    row: BatchRow
    header: Envelope
    columns: Columns


class _Source:
    """An old partition. It has at most one batch in memory."""

    def __init__(self, engine: Engine, topic: TopicState, partition: int) -> None:
        self._engine = engine
        self._topic = topic
        self.partition = partition
        self._log_id = topic.log_ids[partition]
        self.start = engine.read(Snapshot.log_start_offset, self._log_id)
        self.end = engine.read(Snapshot.log_end_offset, self._log_id)
        self._markers: Markers | None = None
        self._partial_batch: _DecodedBatch | None = None
        """The batch that was read last, if only in part."""

    def ranges(self) -> Iterator[_Range]:
        """Yield the offsets in order: batch by batch, or record by record where the cleaner may have joined batches."""
        # These are the offsets at which partitions were added, or 0 where this one did not exist yet.
        generation_ends = [
            ends[self.partition] if self.partition < len(ends) else 0 for ends in self._topic.earlier_end_offsets
        ]
        first = self.start

        for row in published.forward(self._engine, self._log_id):
            end = row.last_offset + 1
            if row.is_copy:
                starts = self._offsets_and_timestamps(row, first, end)
            else:
                boundaries = {offset for offset in generation_ends if first < offset < end}
                starts = [(offset, row.max_timestamp) for offset in sorted({first, *boundaries})]

            # Each range ends where the next one starts, and the last one with the batch.
            for (offset, timestamp_ms), (next_offset, _) in pairwise([*starts, (end, 0)]):
                generation = bisect_right(generation_ends, offset)
                yield _Range(_Order(generation, row, timestamp_ms), self, offset, next_offset)
            first = end

    def _offsets_and_timestamps(self, row: BatchRow, first: int, end: int) -> list[tuple[int, int]]:
        _, records = self.read(row, first, end)
        return [(offset, timestamp_ms) for offset, timestamp_ms, _, _, _ in records]

    def read(self, row: BatchRow, first: int, end: int) -> tuple[Envelope, list[_Record]]:
        """Return a batch's header, and its committed records with the offsets [first, end)."""
        if self._partial_batch is not None and self._partial_batch.row == row:
            _, header, columns = self._partial_batch
        else:
            view = published.read(self._engine, self._log_id, row)
            header = parse(view)
            if header.is_control or not header.count:
                return header, []
            if header.is_transactional and not self._is_committed(header):
                return header, []
            _, columns = batch.decode(view)

        has_more_records = end <= row.last_offset
        self._partial_batch = _DecodedBatch(row, header, columns) if has_more_records else None

        selection = slice(bisect_left(columns.offsets, first), bisect_left(columns.offsets, end))
        selected_columns = [column[selection] for column in columns]
        return header, list(zip(*selected_columns, strict=True))

    def records(self, first: int, end: int) -> Iterator[_Record]:
        """Yield the committed records with the offsets [first, end)."""
        for row in published.forward(self._engine, self._log_id, first):
            _, records = self.read(row, max(first, self.start), end)
            yield from records
            if row.last_offset + 1 >= end:
                return

    def _is_committed(self, header: Envelope) -> bool:
        """Return whether a transactional batch was committed, by reading ahead to its marker."""
        # `Markers` has the outcomes that were found at the offsets [start, end), so later batches can reuse the scan.
        markers = self._markers
        if markers is None or markers.count > MAX_MARKERS or not markers.start <= header.base_offset < markers.end:
            markers = Markers(header)
            self._markers = markers

        rows = published.forward(self._engine, self._log_id, markers.end)
        while True:
            is_committed = markers.is_committed(header)
            if is_committed is not None:
                return is_committed
            row = next(rows, None)
            if row is None:
                raise _open_transaction_error(self._topic, f"producer {header.producer_id}")
            markers.add(row.last_offset, published.read(self._engine, self._log_id, row))


def _scheduled(engine: Engine, topic: TopicState) -> Iterator[list[Row]]:
    """Yield a topic's scheduled records, a page at a time."""
    last_key = b""
    while rows := delayed.page(engine, delayed.queue_of(topic), last_key):
        yield rows
        last_key, _ = rows[-1]


def _states(engine: Engine, log_id: int, prefix: bytes = b"") -> Iterator[object]:
    """Yield the current records of an internal log whose keys have a prefix."""
    table = internal_logs.state_key(log_id, b"")
    rows = published.table(engine, table + prefix)
    return (decode(log_id, key[len(table) :], value) for key, value in rows)


# Writing


def _allocate_logs(engine: Engine, old: TopicState, partitions: int, start: int) -> tuple[TopicState, catalog.Fact]:
    """Allocate logs that start at an offset. Return the new topic, and the record that will put it in the catalog."""
    first_log_id, next_log_fact = engine.read(catalog_changes.new_logs, engine, old.name, partitions)
    start_facts = [catalog.start_fact(log_id, start) for log_id in range(first_log_id, first_log_id + partitions)]
    engine.commit(InternalWrite(catalog.appends_of([next_log_fact, *start_facts]), priority=Priority.COPYING))

    # A partition that is removed now may be added again later, and must not reuse its offsets then.
    added_start = start if partitions < old.partition_count else old.added_start_offset
    topic_fact = catalog.topic_fact(old.name, [[first_log_id, partitions]], old.overrides, added_start=added_start)
    _, description = topic_fact
    return TopicState(old.name, description, catalog_version=-1), topic_fact


@dataclass(slots=True)
class _Batch:
    """Records for one batch of a new partition, and the header of the batch that the first one came from."""

    header: Envelope
    records: list[_Record] = field(default_factory=list)
    size: int = 0

    def accepts(self, header: Envelope, timestamp_ms: int) -> bool:
        """Return whether a record may join this batch. `header` is that of the batch that the record came from."""
        if self.size >= BATCH_BYTES or header.attributes != self.header.attributes:
            return False

        _, first_ms, _, _, _ = self.records[0]
        if header.attributes & LOG_APPEND_TIME or min(first_ms, timestamp_ms) < 0:
            # Only the header has the time of such records, so all records of a batch must agree on it.
            return header.max_timestamp == self.header.max_timestamp
        return abs(timestamp_ms - first_ms) <= MAX_BATCH_SPAN_MS


class _Target:
    """The new partitions, and the records that are not yet committed to them."""

    def __init__(self, engine: Engine, old: TopicState, topic: TopicState) -> None:
        self._engine = engine
        self._name = topic.name
        # `earlier_end_offsets` has a list for each time that partitions were added, with one offset per old partition.
        counts = {old.partition_count, *map(len, old.earlier_end_offsets)}
        self._old_partitions = [KeyPartitions(count) for count in counts]
        """How keys were placed with each earlier partition count. Empty after the warning that one was not."""
        self._log_ids = topic.log_ids
        self._partitions = KeyPartitions(topic.partition_count)
        self._batches: defaultdict[int, list[_Batch]] = defaultdict(list)
        self.size = 0
        """The bytes of the records that are not yet committed."""

    def add(self, old_partition: int, header: Envelope, records: Iterable[_Record]) -> None:
        """Add records from one batch of an old partition to the batches of their new partitions."""
        for record in records:
            _, timestamp_ms, key, value, headers = record
            if key is None:
                partition = old_partition % len(self._log_ids)
            else:
                if self._old_partitions:
                    self._check_placement(key, old_partition)
                partition = self._partitions[key]

            batches = self._batches[partition]
            if not batches or not batches[-1].accepts(header, timestamp_ms):
                batches.append(_Batch(header))

            size = RECORD_BYTES + record_size(key, value, headers, RECORD_BYTES)
            batches[-1].records.append(record)
            batches[-1].size += size
            self.size += size

    def _check_placement(self, key: bytes, partition: int) -> None:
        """Warn, once, if a key was in an old partition that kafkalite's partitioner would never have chosen."""
        if all(partitions[key] != partition for partitions in self._old_partitions):
            self._old_partitions.clear()
            log().warning(
                "key %r of topic %r was in partition %d, which is not the one that murmur2 chooses. Keys are now "
                "placed by murmur2: to keep their order, producers must do the same (partitioner=murmur2_random in "
                "librdkafka)",
                key[:MAX_LOGGED_KEY_BYTES],
                self._name,
                partition,
            )

    def commit(self) -> None:
        """Commit each batch by itself: one large commit would get a segment that the cleaner cannot move."""
        for partition, batches in self._batches.items():
            for new_batch in batches:
                columns = Columns(*zip(*new_batch.records, strict=True))
                # This encodes a batch with the timestamp type of the original, and compresses it if that was
                # compressed.
                sealed = sealed_like(new_batch.header, columns)
                operation = InternalWrite([Append(self._log_ids[partition], sealed)], priority=Priority.COPYING)
                self._engine.commit(operation, waits=False)

        self._engine.flush()
        self._batches.clear()
        self.size = 0


def _copy_records(target: _Target, sources: Sequence[_Source], progress: Progress) -> None:
    """Copy the records of all old partitions, in the order in which they were appended."""
    total = sum(source.end - source.start for source in sources)
    copied = 0
    progress(copied, total)

    ranges_by_source = [source.ranges() for source in sources]
    for order, source, first, end in merge(*ranges_by_source, key=attrgetter("order")):
        target.add(source.partition, *source.read(order.row, first, end))
        copied += end - first
        if target.size >= COMMIT_BYTES:
            target.commit()
            progress(copied, total)

    target.commit()
    progress(total, total)


def _build_key_index(engine: Engine, topic: TopicState) -> None:
    if topic.settings["key_index"]:
        builder = key_index.KeyIndexBuilder(engine.journal, topic.log_ids)
        while builder.index_chunk(engine.index, engine.write_index):
            pass


def _copy_scheduled(engine: Engine, old: TopicState, new: TopicState) -> None:
    """Copy the scheduled records to the new topic's queue. Their keys keep the suffix with due time and order."""
    for rows in _scheduled(engine, old):
        copies = [(delayed.queue_of(new) + key[-SUFFIX.size :], value) for key, value in rows]
        engine.commit(InternalWrite(delayed.appends_of(copies), priority=Priority.COPYING))


def _appends_of(records_by_log: dict[int, list[KeyedRecord]]) -> list[Append]:
    """Return the appends of records for internal logs, in as many batches as they need."""
    appends = []
    for log_id, records in records_by_log.items():
        for start in range(0, len(records), MAX_BATCH_RECORDS):
            sealed = internal_logs.batch_of(records[start : start + MAX_BATCH_RECORDS])
            appends.append(Append(log_id, sealed))
    return appends


# Groups


class _Groups:
    """The consumer groups and share groups of a topic. Raises `GroupNotEmptyError` unless all have caught up."""

    def __init__(self, engine: Engine, topic: TopicState, sources: Sequence[_Source]) -> None:
        self._engine = engine
        self._topic = topic
        self._offsets: defaultdict[str, dict[int, OffsetCommit]] = defaultdict(dict)
        """The committed offsets of consumer groups, by group id and partition."""
        self._shares: defaultdict[str, dict[int, ShareSnapshot]] = defaultdict(dict)
        """The states of share groups, by group id and partition."""
        self._tombstones: defaultdict[int, list[KeyedRecord]] = defaultdict(list)
        """The records that remove the groups' state in the old partitions, by internal log."""

        self._load_consumer_groups()
        self._load_share_groups()
        for source in sources:
            self._check_partition(source)

    def _load_consumer_groups(self) -> None:
        for commit in _states(self._engine, OFFSETS_LOG, OffsetCommit.KIND.to_bytes(2)):
            if isinstance(commit, OffsetCommit) and commit.topic == self._topic.name:
                self._offsets[commit.group_id][commit.partition] = commit
                self._tombstones[OFFSETS_LOG].append((commit.key(), None))

    def _load_share_groups(self) -> None:
        for state in _states(self._engine, SHARE_LOG):
            if isinstance(state, ShareSnapshot) and state.topic_id == self._topic.topic_id:
                self._shares[state.group_id][state.partition] = state
                self._tombstones[SHARE_LOG].append((state.key(), None))

        # A group that has only acquired records so far has locks, but no state.
        for group in _states(self._engine, OFFSETS_LOG, ShareGroupMetadata.KIND.to_bytes(2)):
            if isinstance(group, ShareGroupMetadata):
                prefix = group_prefix(ShareSnapshot, group.group_id) + self._topic.topic_id
                if self._engine.read(Snapshot.locked_share_partitions, prefix):
                    self._shares.setdefault(group.group_id, {})

    def _check_partition(self, source: _Source) -> None:
        """Raise `GroupNotEmptyError` unless every group has finished all records of a partition."""
        for group_id, offsets in self._offsets.items():
            commit = offsets.get(source.partition)
            committed_offset = commit.offset if commit else 0
            self._refuse_unfinished(group_id, source, committed_offset, source.end)
        for group_id, states in self._shares.items():
            self._check_share_partition(group_id, source, states.get(source.partition))

    def _check_share_partition(self, group_id: str, source: _Source, state: ShareSnapshot | None) -> None:
        """Raise `GroupNotEmptyError` unless a share group has finished a partition. Collect its obsolete retries."""
        if state is None:
            self._refuse_unfinished(group_id, source, 0, source.end)
            return

        # There must be no records before, between or after the finished ranges.
        first = state.start_offset
        for state_batch in state.state_batches:
            if state_batch.delivery_state in FINISHED_STATES:
                self._refuse_unfinished(group_id, source, first, state_batch.first_offset)
                first = max(first, state_batch.last_offset + 1)
        self._refuse_unfinished(group_id, source, first, source.end)

        # Records that wait for a retry are not in that state, but have rows in the log of delayed records.
        table = internal_logs.state_key(DELAYED_LOG, b"")
        for key, value in published.table(self._engine, table + delayed.RETRY + state.key()):
            # A retry covers a range of offsets. Its key ends with the first, and its value begins with the last.
            first_offset = int.from_bytes(key[-OFFSET_BYTES:])
            last_offset = int.from_bytes(value[:OFFSET_BYTES])
            self._refuse_unfinished(group_id, source, first_offset, last_offset + 1)
            # The check has passed, so the records of this retry no longer exist, and its row is obsolete.
            self._tombstones[DELAYED_LOG].append((key[len(table) :], None))

    def _refuse_unfinished(self, group_id: str, source: _Source, first: int, end: int) -> None:
        """Raise `GroupNotEmptyError` if a partition has a committed record at the offsets [first, end)."""
        if first >= end:
            return
        record = next(source.records(first, end), None)
        if record is None:
            return

        offset, *_ = record
        raise GroupNotEmptyError(
            f"group {group_id!r} has not finished offset {offset} of topic {self._topic.name!r}, partition "
            f"{source.partition}: let it catch up, skip its records with `kafkalite group seek`, or delete it with "
            "`kafkalite group delete`; then try again"
        )

    def move(self, snapshot: WritableSnapshot, new: TopicState) -> list[Append]:
        """Return the appends that replace the groups' state with the end offsets of the new topic."""
        # The lists are copied, because this runs again if the index's transaction is repeated.
        records = defaultdict(list, {log_id: list(tombstones) for log_id, tombstones in self._tombstones.items()})
        end_offsets = [snapshot.log_end_offset(log_id) for log_id in new.log_ids]
        now_ms = clock.now_ms()

        for group_id, offsets in self._offsets.items():
            encoder = OffsetCommits(group_id)
            # A group keeps the metadata of its offsets only if all old partitions had the same.
            metadata_texts = {commit.metadata for commit in offsets.values()}
            metadata = metadata_texts.pop() if len(metadata_texts) == 1 else ""
            for partition, end in enumerate(end_offsets):
                key = encoder.key(new.name, partition)
                value = encoder.value(end, now_ms, metadata, topic_id=new.topic_id)
                records[OFFSETS_LOG].append((key, value))

        for group_id in self._shares:
            for partition, end in enumerate(end_offsets):
                state = ShareSnapshot(
                    group_id=group_id,
                    topic_id=new.topic_id,
                    partition=partition,
                    snapshot_epoch=0,
                    start_offset=end,
                    create_timestamp_ms=now_ms,
                    write_timestamp_ms=now_ms,
                )
                records[SHARE_LOG].append((state.key(), state.value()))

        records[OFFSETS_LOG] += [*self._resubscribe(snapshot, new), *self._reassign(snapshot, new)]

        # Members of share groups that were killed may have left locks in the old partitions.
        for key in snapshot.locked_share_partitions(b""):
            if self._topic.topic_id in key:
                snapshot.set_share_locks(key, None)
        return _appends_of(records)

    def _resubscribe(self, snapshot: Snapshot, new: TopicState) -> Iterator[KeyedRecord]:
        """Yield the records by which consumer groups know the new topic, and so recognize partitions added later."""
        new_entry = TopicMetadata(topic_id=new.topic_id, topic=new.name, partition_count=new.partition_count)
        for metadata in records_of_kind(snapshot, ConsumerGroupPartitionMetadata):
            other_topics = [topic for topic in metadata.topics if topic.topic_id != self._topic.topic_id]
            if len(other_topics) < len(metadata.topics):
                metadata.topics = [*other_topics, new_entry]
                yield metadata.key(), metadata.value()

        # These records have the ids of the topics that each group has joined. With the topic setting `delete_finished`,
        # records are removed once all groups have finished them, and it must still wait for these groups.
        for key, value in snapshot.states(OFFSETS_LOG, JOINED_TOPICS_KIND.to_bytes(2)):
            if self._topic.topic_id in value:
                yield key, value.replace(self._topic.topic_id, new.topic_id)

    def _reassign(self, snapshot: Snapshot, new: TopicState) -> Iterator[KeyedRecord]:
        """Yield the records that replace the old topic among those that share groups were assigned."""
        new_entry = TopicPartitions(topic_id=new.topic_id, topic=new.name, partitions=range(new.partition_count))
        for metadata in records_of_kind(snapshot, ShareGroupStatePartitionMetadata):
            other_topics = [topic for topic in metadata.initialized_topics if topic.topic_id != self._topic.topic_id]
            if len(other_topics) < len(metadata.initialized_topics):
                metadata.initialized_topics = [*other_topics, new_entry]
                yield metadata.key(), metadata.value()


# Transactions, scheduled records and queries


def _refuse_transactions(engine: Engine, topic: TopicState) -> None:
    """Raise `TransactionStateError` if an open transaction writes to the topic, or commits offsets of it."""
    for state in _states(engine, TRANSACTION_LOG):
        if not isinstance(state, TransactionLog):
            continue
        writes_topic = topic.name in (state.partitions or ())
        if writes_topic or any(topic.name == offset.topic for offset in state.offsets):
            raise _open_transaction_error(topic, f"transactional_id={state.transactional_id!r}")


def _open_transaction_error(topic: TopicState, owner: str) -> TransactionStateError:
    return TransactionStateError(
        f"topic {topic.name!r} is in an open transaction of {owner}: run `kafkalite serve` until the producer has "
        "finished the transaction or it has timed out, then try again"
    )


def _refuse_scheduled(engine: Engine, topic: TopicState, partitions: int) -> None:
    """Raise `InvalidPartitionsError` if a record is scheduled for a partition that would be removed."""
    if partitions >= topic.partition_count:
        return

    for rows in _scheduled(engine, topic):
        for _, value in rows:
            partition = Scheduled.decode(value).partition
            if partition is not None and partition >= partitions:
                raise InvalidPartitionsError(
                    f"topic {topic.name!r} has a record that is scheduled for partition {partition}, which "
                    f"partitions={partitions} would remove: wait until it is delivered, or keep more partitions"
                )


def _sql_entries(engine: Engine) -> dict[bytes, dict[str, Any]]:
    """Return the latest JSON object of each key in `SQL_TOPIC`."""
    topic = engine.read(Snapshot.topic, SQL_TOPIC)
    if not topic:
        return {}

    entries: dict[bytes, Any] = {}
    for partition in range(topic.partition_count):
        source = _Source(engine, topic, partition)
        for _, _, key, value, _ in source.records(source.start, source.end):
            with contextlib.suppress(ValueError, RecursionError):  # SQL also ignores a record that is not JSON.
                entries[key or b""] = json.loads(value or "null")
    return {key: entry for key, entry in entries.items() if isinstance(entry, dict)}


def _refuse_tasks(engine: Engine, name: str) -> None:
    """Raise `InvalidTopicError` for a topic of background tasks, which are looked up only in partition 0."""
    # Both a prefix and the name of a queue may contain dots, so any dot may end the prefix.
    for dot in re.finditer(r"\.", name):
        prefix = name[: dot.start()]
        suffix = name[dot.end() :]
        has_task_suffix = suffix in TASK_TOPICS or OTHER_TASK_TOPICS.fullmatch(suffix) is not None
        if has_task_suffix and all(engine.read(Snapshot.topic, f"{prefix}.{other}") for other in TASK_TOPICS):
            raise InvalidTopicError(
                f"topic {name!r} belongs to the background tasks with the prefix {prefix!r}, which use only partition "
                "0, so tasks that moved would be lost: leave it as it is. To run more tasks at once, add workers"
            )


def _refuse_queries(topic: TopicState, sql_entries: dict[bytes, dict[str, Any]]) -> None:
    """Raise `QueryError` if a persistent query reads the topic, or updates rows in it. A stream only appends."""
    queries = [entry for key, entry in sql_entries.items() if key.startswith(b"query:")]
    for query in queries:
        is_updated = query.get("target") == topic.name and query.get("kind") != "STREAM"
        if is_updated or topic.name in query.get("sources", ()):
            verb = "writes" if is_updated else "reads"
            raise QueryError(
                f"the query {query.get('name')!r} {verb} topic {topic.name!r}: DROP the query, and create it again "
                "after the repartition"
            )


def _column_types(
    engine: Engine, old: TopicState, new: TopicState, sql_entries: dict[bytes, dict[str, Any]]
) -> list[Append]:
    """Return the append that gives the old topic's stored column types, if it has any, to the new one."""
    key = b"columns:" + old.name.encode()
    entry = sql_entries.get(key, {})
    if entry.get("topic_id") != _id_as_text(old):
        return []

    sql_topic = engine.topic(SQL_TOPIC)
    value = json.dumps(entry | {"topic_id": _id_as_text(new)}).encode()
    sealed = native.encode([value], keys=[key], base_timestamp=clock.now_ms())
    partition = KeyPartitions(sql_topic.partition_count)[key]
    return [Append(sql_topic.log_ids[partition], sealed, sql_topic)]


def _id_as_text(topic: TopicState) -> str:
    """Return a topic's id as Kafka prints it: in URL-safe base64, without padding."""
    return urlsafe_b64encode(topic.topic_id).rstrip(b"=").decode()
