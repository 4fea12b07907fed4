"""Repartition: copy a topic's records by key into a new topic, which then takes its name. No other process may run.

    1  refuse, if a group, a transaction, a query or a scheduled record depends on the old offsets or partitions
    2  allocate the ids of the new logs, which start above every old end offset
    3  copy the records, the key index and the scheduled records
    4  in one commit, give the name to the new topic, and move each group to the end of the new partitions

Until step 4, no topic has the new logs. To everything else they are the logs of a deleted topic: invisible, and freed
by the cleaner. The delay timer likewise drops their scheduled records. After step 4 the same holds for the old logs. So
an interrupted run needs no recovery. In return, nothing may clean the store between steps 2 and 4.

A key can have records in several old partitions. They are merged in `_Order`.
"""

import contextlib
import json
import os
from base64 import urlsafe_b64encode
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from heapq import merge
from itertools import pairwise
from operator import attrgetter
from typing import Any, Final, NamedTuple

from kafkalite.common.operation import Append, Priority
from kafkalite.common.scheduled import SUFFIX, Row, Scheduled
from kafkalite.common.topic_state import TopicState, check_name, check_partitions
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
from kafkalite.log import log
from kafkalite.model import Progress
from kafkalite.scalars import accepts_numpy
from kafkalite.storage import catalog, catalog_changes, delayed, internal_logs, opening
from kafkalite.storage.allocator import Effort
from kafkalite.storage.cleaner import published, segment_space
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.commit import InternalWrite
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
from kafkalite.storage.journal import replacement
from kafkalite.storage.journal.place import Place
from kafkalite.storage.repair import repair
from kafkalite.storage.snapshot import Snapshot, WritableSnapshot
from kafkalite.storage.state_records import records_of_kind
from kafkalite.system import clock

COMMIT_BYTES: Final = 4 * MIB
"""How much is copied in one commit, and so held in memory."""
BATCH_BYTES: Final = MIB // 16
RECORD_BYTES: Final = 64
"""What a record counts toward these limits, in addition to its contents."""
MAX_BATCH_SPAN_MS: Final = 60_000
"""How far a batch's timestamps may be from its first one. Retention removes only whole batches."""
MAX_MARKERS: Final = 10_000
"""The transaction markers that are remembered for a partition, before they are read again."""
FINISHED: Final = 2, 4
"""The delivery states of a share group's acknowledged and archived records."""
SQL_TOPIC: Final = "_sql"
"""Has the definitions of queries (`sql.catalog`), and the column types of topics (`formats.tables.declared`)."""
SCHEMAS_TOPIC: Final = "_schemas"

_Record = tuple[int, int, bytes | None, bytes | None, HeaderTuple]
"""A row of `Columns`: offset, timestamp, key, value and headers."""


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
        InvalidTopicError: It is the topic of the schema registry, or of SQL.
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
    with _exclusive(replacement.locate(path)) as engine:
        old = engine.topic(topic)
        _free_space(engine)  # of an interrupted run
        _make_room(engine, old)
        sources = [_Source(engine, old, number) for number in range(old.partition_count)]
        sql = _sql_entries(engine)
        _refuse_queries(old, sql)
        _refuse_transactions(engine, old)
        _refuse_scheduled(engine, old, partitions)
        groups = _Groups(engine, old, sources)
        try:
            new, fact = _allocate_logs(engine, old, partitions, max(source.end for source in sources) + 1)
            _copy_records(_Target(engine, old, new), sources, progress or (lambda *_: None))
            _build_key_index(engine, new)
            for rows in _scheduled(engine, old):
                copies = [(delayed.queue_of(new) + key[-SUFFIX.size :], value) for key, value in rows]
                engine.commit(InternalWrite(delayed.appends_of(copies), priority=Priority.COPYING))
            switch = [*_column_types(engine, old, new, sql), *catalog.appends_of([fact])]
            engine.commit(InternalWrite((), lambda now: [*groups.move(now, new), *switch], Priority.DRAINING))
            engine.flush()
        finally:
            _free_space(engine)


@contextlib.contextmanager
def _exclusive(place: Place) -> Iterator[Engine]:
    """Provide an engine without a cleaner or a delay timer, on a store that no other process or thread can open."""
    repair.check_is_store(place)
    with repair.exclusive_access(place):  # its error names the processes
        pass
    engine = Engine(place, opening.open_store(place, create=False, read_only=False))
    with contextlib.closing(engine):
        if engine.replica.id:
            raise UnsupportedError(
                f"{place.path} is a replica, and cannot be repartitioned: on the running cluster, create a topic with "
                "the new number of partitions, and copy the records into it with a consumer and a producer"
            )
        engine.locks.recover.take(DEFAULT_TIMEOUT)  # whoever opens the store waits for it
        try:
            if not engine.locks.open.try_exclusive():
                raise StoreBusyError(f"{place.path} was just opened by another process: close it there, then try again")
            engine.locks.open.share()
            engine.flush()  # publishes what a killed process has left
            yield engine
        finally:
            engine.locks.recover.release()


def _make_room(engine: Engine, topic: TopicState) -> None:
    """Clean if the copy might not fit, as an append does. Refuse it if that frees too little.

    Nothing can be cleaned during the copy. It takes whole segments, and large batches leave up to half of each unused.
    """

    def missing(factor: int = 1) -> int:
        size = sum(row.length for log_id in topic.log_ids for row in published.forward(engine, log_id))
        if topic.settings["key_index"]:  # its rows are copied too, into pages that are half full
            prefixes = (ledger.key_of(table, log_id) for table in key_index.TABLES for log_id in topic.log_ids)
            size += 3 * sum(len(key) + len(value) for one in prefixes for key, value in published.table(engine, one))
        return factor * size - engine.space.room(Priority.COPYING) - segment_space.unused_bytes(engine)

    if (size := missing(2) + 2 * engine.space.segment_limit()) > 0:
        cleaner_of(engine).make_room(Effort.THOROUGH, size, DEFAULT_TIMEOUT)
        if (size := missing()) > 0:
            raise StoreFullError(
                f"a copy of topic {topic.name!r} needs about {size} more bytes than the store has room for: free "
                "space, or raise max_store_bytes, then try again"
            )


def _free_space(engine: Engine) -> None:
    """Free the logs that no topic has. After an error, the next regular cleaning does that."""
    with contextlib.suppress(KafkaliteError, OSError), cleaner_of(engine).locked(engine, DEFAULT_TIMEOUT):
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
            return (self.timestamp_ms, not self.row.is_copy) < (other.timestamp_ms, not other.row.is_copy)
        return self.row.position < other.row.position


class _Range(NamedTuple):
    """Offsets of one batch that are copied together."""

    order: _Order
    source: "_Source"
    first: int
    end: int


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
        self._unfinished: tuple[BatchRow, Envelope, Columns] | None = None
        """The batch that was read last, if only in part."""

    def ranges(self) -> Iterator[_Range]:
        """Yield the offsets in order: batch by batch, or record by record where the cleaner may have joined batches."""
        earlier = self._topic.earlier_end_offsets
        generations = [ends[self.partition] if self.partition < len(ends) else 0 for ends in earlier]
        first = self.start
        for row in published.forward(self._engine, self._log_id):
            end = row.last_offset + 1
            if row.is_copy:
                starts = [record[:2] for record in self.read(row, first, end)[1]]
            else:
                cuts = sorted({first, *(one for one in generations if first < one < end)})
                starts = [(one, row.max_timestamp) for one in cuts]
            for (offset, timestamp_ms), (following, _) in pairwise([*starts, (end, 0)]):
                yield _Range(_Order(bisect_right(generations, offset), row, timestamp_ms), self, offset, following)
            first = end

    def read(self, row: BatchRow, first: int, end: int) -> tuple[Envelope, list[_Record]]:
        """Return a batch's header, and its committed records with the offsets [first, end)."""
        if self._unfinished is not None and self._unfinished[0] == row:
            _, header, columns = self._unfinished
        else:
            view = published.read(self._engine, self._log_id, row)
            header = parse(view)
            if header.is_control or not header.count or (header.is_transactional and not self._is_committed(header)):
                return header, []
            columns = batch.decode(view)[1]
        self._unfinished = (row, header, columns) if end <= row.last_offset else None
        chosen = slice(bisect_left(columns.offsets, first), bisect_left(columns.offsets, end))
        return header, list(zip(*(column[chosen] for column in columns), strict=True))

    def records(self, first: int, end: int) -> Iterator[_Record]:
        """Yield the committed records with the offsets [first, end)."""
        for row in published.forward(self._engine, self._log_id, first):
            yield from self.read(row, max(first, self.start), end)[1]
            if row.last_offset + 1 >= end:
                return

    def _is_committed(self, header: Envelope) -> bool:
        """Return whether a transactional batch was committed, by reading ahead to its marker."""
        markers = self._markers
        if markers is None or markers.count > MAX_MARKERS or not markers.start <= header.base_offset < markers.end:
            markers = self._markers = Markers(header)
        rows = published.forward(self._engine, self._log_id, markers.end)
        while (is_committed := markers.is_committed(header)) is None:
            if (row := next(rows, None)) is None:
                raise _open_transaction(self._topic, f"producer {header.producer_id}")
            markers.add(row.last_offset, published.read(self._engine, self._log_id, row))
        return is_committed


def _scheduled(engine: Engine, topic: TopicState) -> Iterator[list[Row]]:
    """Yield a topic's scheduled records, a page at a time."""
    after = b""
    while rows := delayed.page(engine, delayed.queue_of(topic), after):
        yield rows
        after = rows[-1][0]


def _states(engine: Engine, log_id: int, prefix: bytes = b"") -> Iterator[object]:
    """Yield the current records of an internal log whose keys have a prefix."""
    table = internal_logs.state_key(log_id, b"")
    return (decode(log_id, key[len(table) :], value) for key, value in published.table(engine, table + prefix))


# Writing


def _allocate_logs(engine: Engine, old: TopicState, partitions: int, start: int) -> tuple[TopicState, catalog.Fact]:
    """Allocate logs that start at an offset. Return the new topic, and the record that will put it in the catalog."""
    first, next_log = engine.read(catalog_changes.new_logs, engine, old.name, partitions)
    facts = [next_log, *(catalog.start_fact(log_id, start) for log_id in range(first, first + partitions))]
    engine.commit(InternalWrite(catalog.appends_of(facts), priority=Priority.COPYING))
    added_start = start if partitions < old.partition_count else old.added_start_offset
    fact = catalog.topic_fact(old.name, [[first, partitions]], old.overrides, added_start=added_start)
    return TopicState(old.name, fact[1], -1), fact


@dataclass(slots=True)
class _Batch:
    """Records for one batch of a new partition, and the header of the batch that the first one came from."""

    header: Envelope
    records: list[_Record] = field(default_factory=list)
    size: int = 0

    def accepts(self, header: Envelope, timestamp_ms: int) -> bool:
        if self.size >= BATCH_BYTES or header.attributes != self.header.attributes:
            return False
        first_ms = self.records[0][1]
        if header.attributes & LOG_APPEND_TIME or min(first_ms, timestamp_ms) < 0:  # the header has the time
            return header.max_timestamp == self.header.max_timestamp
        return abs(timestamp_ms - first_ms) <= MAX_BATCH_SPAN_MS


class _Target:
    """The new partitions, and the records that are not yet committed to them."""

    def __init__(self, engine: Engine, old: TopicState, topic: TopicState) -> None:
        self._engine = engine
        self._name = topic.name
        counts = {old.partition_count, *map(len, old.earlier_end_offsets)}
        self._old_partitions = [KeyPartitions(count) for count in counts]
        """How keys were placed with each earlier partition count. Empty after the warning that one was not."""
        self._log_ids = topic.log_ids
        self._partitions = KeyPartitions(topic.partition_count)
        self._batches: defaultdict[int, list[_Batch]] = defaultdict(list)
        self.size = 0

    def add(self, old_partition: int, header: Envelope, records: Iterable[_Record]) -> None:
        for record in records:
            _, timestamp_ms, key, value, headers = record
            if key is not None and self._old_partitions:
                self._check_placement(key, old_partition)
            batches = self._batches[old_partition % len(self._log_ids) if key is None else self._partitions[key]]
            if not batches or not batches[-1].accepts(header, timestamp_ms):
                batches.append(_Batch(header))
            size = RECORD_BYTES + record_size(key, value, headers, RECORD_BYTES)
            batches[-1].records.append(record)
            batches[-1].size += size
            self.size += size

    def _check_placement(self, key: bytes, partition: int) -> None:
        if all(partitions[key] != partition for partitions in self._old_partitions):
            self._old_partitions.clear()
            log().warning(
                "key %r of topic %r was in partition %d, which is not the one that murmur2 chooses. Keys are now "
                "placed by murmur2: to keep their order, producers must do the same (partitioner=murmur2_random in "
                "librdkafka)", key[:100], self._name, partition,
            )  # fmt: skip

    def commit(self) -> None:
        """Commit each batch by itself: one large commit would get a segment that the cleaner cannot move."""
        for partition, batches in self._batches.items():
            for one in batches:
                sealed = sealed_like(one.header, Columns(*zip(*one.records, strict=True)))
                operation = InternalWrite([Append(self._log_ids[partition], sealed)], priority=Priority.COPYING)
                self._engine.commit(operation, waits=False)
        self._engine.flush()
        self._batches.clear()
        self.size = 0


def _copy_records(target: _Target, sources: Sequence[_Source], progress: Progress) -> None:
    total = sum(source.end - source.start for source in sources)
    copied = 0
    progress(copied, total)
    for order, source, first, end in merge(*(one.ranges() for one in sources), key=attrgetter("order")):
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


def _chunks(records: Sequence[Any]) -> list[Sequence[Any]]:
    return [records[first : first + MAX_BATCH_RECORDS] for first in range(0, len(records), MAX_BATCH_RECORDS)]


# Groups


class _Groups:
    """The groups of both kinds that read a topic. Raises `GroupNotEmptyError` unless all have caught up."""

    def __init__(self, engine: Engine, topic: TopicState, sources: Sequence[_Source]) -> None:
        self._engine = engine
        self._topic = topic
        self._offsets: defaultdict[str, dict[int, OffsetCommit]] = defaultdict(dict)
        self._shares: defaultdict[str, dict[int, ShareSnapshot]] = defaultdict(dict)
        self._removed: defaultdict[int, list[KeyedRecord]] = defaultdict(list)
        """The records that remove the groups' state in the old partitions, by internal log."""
        for found in _states(engine, OFFSETS_LOG, OffsetCommit.KIND.to_bytes(2)):
            if isinstance(found, OffsetCommit) and found.topic == topic.name:
                self._offsets[found.group_id][found.partition] = found
                self._removed[OFFSETS_LOG].append((found.key(), None))
        for found in _states(engine, SHARE_LOG):
            if isinstance(found, ShareSnapshot) and found.topic_id == topic.topic_id:
                self._shares[found.group_id][found.partition] = found
                self._removed[SHARE_LOG].append((found.key(), None))
        for found in _states(engine, OFFSETS_LOG, ShareGroupMetadata.KIND.to_bytes(2)):
            if isinstance(found, ShareGroupMetadata):  # acquiring records creates locks, but no state
                prefix = group_prefix(ShareSnapshot, found.group_id) + topic.topic_id
                if engine.read(Snapshot.locked_share_partitions, prefix):
                    self._shares.setdefault(found.group_id, {})
        for source in sources:
            for group_id, offsets in self._offsets.items():
                committed = offsets.get(source.partition)
                self._refuse_unfinished(group_id, source, committed.offset if committed else 0, source.end)
            for group_id, states in self._shares.items():
                self._check_share_partition(group_id, source, states.get(source.partition))

    def _check_share_partition(self, group_id: str, source: _Source, state: ShareSnapshot | None) -> None:
        first = state.start_offset if state else 0
        for done in state.state_batches if state else ():
            if done.delivery_state in FINISHED:
                self._refuse_unfinished(group_id, source, first, done.first_offset)
                first = max(first, done.last_offset + 1)
        self._refuse_unfinished(group_id, source, first, source.end)
        if state is not None:
            table = internal_logs.state_key(DELAYED_LOG, b"")
            for key, value in published.table(self._engine, table + delayed.RETRY + state.key()):
                self._refuse_unfinished(group_id, source, int.from_bytes(key[-8:]), int.from_bytes(value[:8]) + 1)
                self._removed[DELAYED_LOG].append((key[len(table) :], None))  # retention has removed these records

    def _refuse_unfinished(self, group_id: str, source: _Source, first: int, end: int) -> None:
        if first < end and (record := next(source.records(first, end), None)) is not None:
            raise GroupNotEmptyError(
                f"group {group_id!r} has not finished offset {record[0]} of topic {self._topic.name!r}, partition "
                f"{source.partition}: let it catch up, skip its records with `kafkalite group seek`, or delete it with "
                "`kafkalite group delete`; then try again"
            )

    def move(self, snapshot: WritableSnapshot, new: TopicState) -> list[Append]:
        """Return the appends that replace the groups' state with the end offsets of the new topic."""
        records = defaultdict(list, {log_id: list(some) for log_id, some in self._removed.items()})
        ends, now_ms = list(enumerate(map(snapshot.log_end_offset, new.log_ids))), clock.now_ms()
        for group_id, offsets in self._offsets.items():
            encoder, texts = OffsetCommits(group_id), {one.metadata for one in offsets.values()}
            metadata = texts.pop() if len(texts) == 1 else ""
            records[OFFSETS_LOG] += [
                (encoder.key(new.name, partition), encoder.value(end, now_ms, metadata, topic_id=new.topic_id))
                for partition, end in ends
            ]
        for group_id in self._shares:
            for partition, end in ends:
                state = ShareSnapshot(
                    group_id=group_id, topic_id=new.topic_id, partition=partition, snapshot_epoch=0, start_offset=end,
                    create_timestamp_ms=now_ms, write_timestamp_ms=now_ms,
                )  # fmt: skip
                records[SHARE_LOG].append((state.key(), state.value()))
        records[OFFSETS_LOG] += [*self._resubscribe(snapshot, new), *self._reassign(snapshot, new)]
        for key in snapshot.locked_share_partitions(b""):  # of members that were killed
            if self._topic.topic_id in key:
                snapshot.set_share_locks(key, None)
        return [Append(log_id, internal_logs.batch_of(some)) for log_id in records for some in _chunks(records[log_id])]

    def _resubscribe(self, snapshot: Snapshot, new: TopicState) -> Iterator[KeyedRecord]:
        """Yield the records by which consumer groups know the new topic, and so recognize partitions added later."""
        replaced = TopicMetadata(topic_id=new.topic_id, topic=new.name, partition_count=new.partition_count)
        for found in records_of_kind(snapshot, ConsumerGroupPartitionMetadata):
            kept = [one for one in found.topics if one.topic_id != self._topic.topic_id]
            if len(kept) < len(found.topics):
                found.topics = [*kept, replaced]
                yield found.key(), found.value()
        for key, value in snapshot.states(OFFSETS_LOG, JOINED_TOPICS_KIND.to_bytes(2)):
            if self._topic.topic_id in value:
                yield key, value.replace(self._topic.topic_id, new.topic_id)

    def _reassign(self, snapshot: Snapshot, new: TopicState) -> Iterator[KeyedRecord]:
        """Yield the records that replace the old topic among those that share groups were assigned."""
        replaced = TopicPartitions(topic_id=new.topic_id, topic=new.name, partitions=range(new.partition_count))
        for found in records_of_kind(snapshot, ShareGroupStatePartitionMetadata):
            kept = [one for one in found.initialized_topics if one.topic_id != self._topic.topic_id]
            if len(kept) < len(found.initialized_topics):
                found.initialized_topics = [*kept, replaced]
                yield found.key(), found.value()


# Transactions, scheduled records and queries


def _refuse_transactions(engine: Engine, topic: TopicState) -> None:
    for found in _states(engine, TRANSACTION_LOG):
        if isinstance(found, TransactionLog) and (
            topic.name in (found.partitions or ()) or any(topic.name == one.topic for one in found.offsets)
        ):
            raise _open_transaction(topic, f"transactional_id={found.transactional_id!r}")


def _open_transaction(topic: TopicState, owner: str) -> TransactionStateError:
    return TransactionStateError(
        f"topic {topic.name!r} is in an open transaction of {owner}: run `kafkalite serve` until the producer has "
        "finished the transaction or it has timed out, then try again"
    )


def _refuse_scheduled(engine: Engine, topic: TopicState, partitions: int) -> None:
    for rows in _scheduled(engine, topic) if partitions < topic.partition_count else ():
        for _, value in rows:
            if (partition := Scheduled.decode(value).partition or 0) >= partitions:
                raise InvalidPartitionsError(
                    f"topic {topic.name!r} has a record that is scheduled for partition {partition}, which "
                    f"partitions={partitions} would remove: wait until it is delivered, or keep more partitions"
                )


def _sql_entries(engine: Engine) -> dict[bytes, dict[str, Any]]:
    """Return the latest JSON object of each key in `SQL_TOPIC`."""
    topic = engine.read(Snapshot.topic, SQL_TOPIC)
    entries: dict[bytes, Any] = {}
    for source in (_Source(engine, topic, number) for number in range(topic.partition_count)) if topic else ():
        for _, _, key, value, _ in source.records(source.start, source.end):
            with contextlib.suppress(ValueError, RecursionError):  # SQL ignores such a record too
                entries[key or b""] = json.loads(value or "null")
    return {key: entry for key, entry in entries.items() if isinstance(entry, dict)}


def _refuse_queries(topic: TopicState, sql: dict[bytes, dict[str, Any]]) -> None:
    for query in (entry for key, entry in sql.items() if key.startswith(b"query:")):
        is_updated = query.get("target") == topic.name and query.get("kind") != "STREAM"
        if is_updated or topic.name in query.get("sources", ()):
            raise QueryError(
                f"the query {query.get('name')!r} {'writes' if is_updated else 'reads'} topic {topic.name!r}: DROP the "
                "query, and create it again after the repartition"
            )


def _column_types(engine: Engine, old: TopicState, new: TopicState, sql: dict[bytes, dict[str, Any]]) -> list[Append]:
    """Return the append that gives the old topic's stored column types, if it has any, to the new one."""
    key = b"columns:" + old.name.encode()
    old_id, new_id = (urlsafe_b64encode(one.topic_id).rstrip(b"=").decode() for one in (old, new))
    if sql.get(key, {}).get("topic_id") != old_id:
        return []
    topic, value = engine.topic(SQL_TOPIC), json.dumps(sql[key] | {"topic_id": new_id}).encode()
    record = native.encode([value], keys=[key], base_timestamp=clock.now_ms())
    return [Append(topic.log_ids[KeyPartitions(topic.partition_count)[key]], record, topic)]
