"""Transfer: read batches for a log of another store, verified but not decoded, and rename the new topics.

A batch keeps its payload. Its offset, leader epoch and producer belong to the source log. The new log assigns offset
and leader epoch. Producer id and sequence are removed, because they say what that producer may send next in *this* log.
In the other log, a second transfer would look like a duplicate, and the producer's own records like a gap.

Committed batches of Kafka clients' transactions become plain ones. Aborted ones, and markers, lose their records and
keep their offsets. A transfer waits for the end of an open transaction, up to `TRANSACTION_TIMEOUT`.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from kafkalite.errors import CorruptRecordError, OffsetOutOfRangeError, TopicSettingsError, UnsupportedError
from kafkalite.formats.records import envelope, native
from kafkalite.formats.records.envelope import Envelope, SealedBatch
from kafkalite.formats.records.markers import Markers
from kafkalite.storage import catalog, frame, index
from kafkalite.storage.catalog import CATALOG_LOG, TopicState
from kafkalite.storage.commit import Append
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import BatchRow
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock
from kafkalite.system.clock import Deadline

LOOKUP_ROWS: Final = 1024
TRANSACTION_TIMEOUT: Final = 90.0
"""Seconds to wait for the end of a transaction. One that was abandoned is aborted after 60, unless its producer chose
another timeout.
"""
PAUSE: Final = 0.05
MAX_OFFSETS: Final = 2**31 - 1
"""The maximum number of offsets that an empty batch can span."""

AbortAbandoned = Callable[[Engine], bool]
"""Aborts the transactions that have timed out, and returns whether there were any. A higher layer provides it."""


class OpenTransactionError(UnsupportedError):
    """A transaction of a Kafka client is open."""


@dataclass(frozen=True, slots=True)
class Order:
    """Compares when batches of different logs were appended.

    For the cleaner's copy, the timestamp decides instead of the position, so the result is only as accurate as the
    clocks. The order of a key's records does not depend on this: see `repartition._generation`.
    """

    row: BatchRow

    def __lt__(self, other: "Order") -> bool:
        one, two = self.row, other.row
        if one.is_copy or two.is_copy:
            return (one.max_timestamp, not one.is_copy) < (two.max_timestamp, not two.is_copy)
        return one.position < two.position


class Taken(NamedTuple):
    """A batch from a log, ready to be appended, with its append order and the offset of its first record."""

    order: Order
    base_offset: int
    batch: SealedBatch


def ends(engine: Engine, topics: Sequence[TopicState]) -> list[list[tuple[int, int]]]:
    """Return the log start offset and high watermark of each partition of each topic, from one snapshot."""
    with engine.reading, engine.snapshot() as transaction:
        positions = engine.index.seen(transaction)
        for topic in topics:
            catalog.revalidate(transaction, topic, positions.catalog)
        return [
            [
                (
                    index.log_bounds(transaction, log_id)[0],
                    index.published_end(transaction, log_id, positions.published),
                )
                for log_id in topic.log_ids
            ]
            for topic in topics
        ]


def batches(
    engine: Engine,
    topic: TopicState,
    partition: int,
    start: int,
    end: int,
    *,
    patience: float | None = None,
    abort_abandoned: AbortAbandoned | None = None,
) -> Iterator[Taken]:
    """Yield the batches of a partition with the offsets from `start` to `end`, an end that `ends` returned.

    Raises `CorruptRecordError`, `OffsetOutOfRangeError` if some were removed, `UnknownTopicError`, and
    `OpenTransactionError` for a transaction that does not end within `patience` seconds (`TRANSACTION_TIMEOUT`). While
    it waits for one, it calls `abort_abandoned`.
    """
    markers: Markers | None = None
    while start < end:
        for row in _rows(engine, topic, partition, start, end):
            view = _read(engine, topic, partition, row) or _read_again(engine, topic, partition, row, end)
            header = envelope.parse(view)
            is_kept = not header.is_control
            if is_kept and header.is_transactional:
                markers = markers or Markers(header)
                is_kept = _is_committed(engine, topic, partition, header, markers, end, patience, abort_abandoned)
            taken = Taken(Order(row), header.base_offset, plain(header, view) if is_kept else emptied(header))
            yield taken
            start = taken.base_offset + taken.batch.last_offset_delta + 1


def _rows(engine: Engine, topic: TopicState, partition: int, start: int, end: int) -> list[BatchRow]:
    """Return the positions of the next batches. No snapshot is held while they are read."""
    log_id = topic.log_id(partition)
    with engine.reading, engine.snapshot() as transaction:
        positions = engine.index.seen(transaction)
        if topic.epoch != positions.catalog:
            catalog.revalidate(transaction, topic, positions.catalog)
        found: list[BatchRow] = []
        for row in index.batches(transaction, log_id, start):
            if row.last_offset >= end or len(found) >= LOOKUP_ROWS:
                break
            found.append(row)
        first, _ = index.log_bounds(transaction, log_id)
    if not found or start < first:
        raise OffsetOutOfRangeError(
            f"offset {start} of topic {topic.name!r}, partition {partition} was removed while it was read: the log "
            f"start offset is now {first}; retry"
        )
    return found


def _read(engine: Engine, topic: TopicState, partition: int, row: BatchRow) -> memoryview | None:
    """Return the batch that a row names, verified; None if other bytes are there."""
    try:
        data = engine.journal.read(row.position, frame.HEADER_SIZE + row.length)
    except CorruptRecordError:
        return None
    return frame.batch_of(data, row.position, topic.log_id(partition))


def _read_again(engine: Engine, topic: TopicState, partition: int, row: BatchRow, end: int) -> memoryview:
    """After a mismatch, look up the batch again, since the cleaner may have moved it."""
    again = next((one for one in _rows(engine, topic, partition, row.last_offset, end)), row)
    view = _read(engine, topic, partition, again)
    if view is None:
        raise CorruptRecordError(
            f"topic {topic.name!r}, partition {partition}: the batch that ends with offset {row.last_offset} is "
            f"damaged: segment {row.position >> 32}, byte {row.position & 0xFFFFFFFF}; `kafkalite check` reports any "
            "other damage"
        )
    return view


def _is_committed(
    engine: Engine,
    topic: TopicState,
    partition: int,
    header: Envelope,
    markers: Markers,
    end: int,
    patience: float | None,
    abort_abandoned: AbortAbandoned | None,
) -> bool:
    """Return whether a transactional batch was committed. Read ahead to its marker, waiting if necessary."""
    deadline = Deadline(TRANSACTION_TIMEOUT if patience is None else patience)
    while (is_committed := markers.verdict(header)) is None:
        if markers.end < end:
            for row in _rows(engine, topic, partition, markers.end, end):
                markers.add(row.last_offset, _read(engine, topic, partition, row))
        elif (published := ends(engine, [topic])[0][partition][1]) > end:
            end = published
        elif deadline.passed():
            raise OpenTransactionError(
                f"topic {topic.name!r}, partition {partition} has an open transaction of a Kafka client, from offset "
                f"{header.base_offset} on: commit or abort it, or stop its producer, then try again"
            )
        else:
            pause(engine, abort_abandoned)
    return is_committed


def pause(engine: Engine, abort_abandoned: AbortAbandoned | None) -> None:
    """Wait a moment for the end of a transaction; abort it if it was abandoned."""
    if abort_abandoned is None or not abort_abandoned(engine):
        clock.sleep(PAUSE)


def plain(header: Envelope, view: bytes | memoryview) -> SealedBatch:
    """Return a batch without its producer, and without its transaction."""
    return envelope.seal(
        bytes(view[envelope.HEADER_SIZE :]),
        header.count,
        header.base_timestamp,
        header.max_timestamp,
        header.attributes & ~envelope.TRANSACTIONAL,
        header.last_offset_delta,
        magic=header.magic,
    )


def emptied(header: Envelope) -> SealedBatch:
    """Return an empty batch that spans the same offsets, marked like those that compaction leaves."""
    return native.encode(
        [],
        base_timestamp=header.base_timestamp,
        last_offset_delta=header.last_offset_delta,
        attributes=envelope.DELETE_HORIZON,
    )


def without_records(first: int, end: int) -> Iterator[tuple[int, SealedBatch]]:
    """Yield empty batches that span the offsets [first, end), each with its base offset."""
    while first < end:
        delta = min(end - first, MAX_OFFSETS) - 1
        empty = native.encode([], base_timestamp=-1, last_offset_delta=delta, attributes=envelope.DELETE_HORIZON)
        yield first, empty
        first += delta + 1


def rename(engine: Engine, renames: Sequence[tuple[TopicState, str, Mapping[str, Any]]]) -> None:
    """Rename topics and change their settings in one commit.

    Raises `TopicSettingsError` if a name is taken, `UnknownTopicError` if a topic was deleted.
    """

    def decide(snapshot: Snapshot) -> list[Append]:
        transaction = snapshot.lmdb_transaction
        facts: list[catalog.Fact] = []
        for topic, name, settings in renames:
            if index.get(transaction, index.topic_key(name)) is not None:
                raise exists(engine, [name])
            catalog.revalidate(transaction, topic, -1)
            facts.append((("topic", topic.name), None))
            facts.append(catalog.topic_fact(name, topic.extents, settings, topic, is_unchosen=topic.is_unchosen))
        return [Append(CATALOG_LOG, catalog.batch_of(facts))] if facts else []

    engine.decide(decide)


def exists(engine: Engine, names: Sequence[str]) -> TopicSettingsError:
    """Return the error for topics whose names are taken."""
    return TopicSettingsError(
        f"{engine.place.path} has topic {', '.join(map(repr, names))} already: skip it (exclude), delete it, or "
        "append to it (append), which assigns new offsets"
    )
