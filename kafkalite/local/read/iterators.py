"""The iterators that `read` and `batches` return: over one topic or several, until an end or without one.

A `BatchIterator` takes one batch from each partition in turn. `records` chains the records of its batches in C, so the
only Python work for a record is to create it. Both can be used again after an error: the next `next()` continues behind
what could not be read.

An iterator that follows whole topics also follows partitions that are added to them, from their beginning: each look-up
in the index notices a change of the catalogue, and with it the new number of partitions.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from itertools import chain, repeat
from typing import Any, Final, Generic, Literal, NamedTuple, Protocol, TypeVar, overload

from kafkalite.errors import ConfigError, DeserializationError, ForkedError, KafkaliteError, OffsetOutOfRangeError
from kafkalite.formats.records.native import Columns
from kafkalite.formats.serde import BatchSerde
from kafkalite.local.read import log_reader
from kafkalite.local.read.log_reader import FetchedBatch, LogReader
from kafkalite.model import Position, Record, Until
from kafkalite.storage.catalogue import TopicState
from kafkalite.storage.engine import Engine
from kafkalite.system import clock
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import Wait

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")

_new: Final[Callable[..., Any]] = tuple.__new__
OFFSET_MAX: Final = 2**63 - 1
EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

TimestampType = Literal["create", "log_append"]


class Range(NamedTuple):
    """The offsets to read of a partition: start <= n < end; without `end` it is followed."""

    partition: int
    start: int
    end: int | None


class RecordBatch(Sequence[Record[K, V]], Generic[K, V]):
    """Records of one partition that were committed together: a sequence of `Record`, with their parts as columns.

    `offsets`, `timestamps_ms`, `keys`, `values` and `headers` are as long as the batch. `timestamp_type` is "create" or
    "log_append"; `leader_epoch` is the epoch in which the batch was appended.
    """

    __slots__ = (
        "headers",
        "keys",
        "leader_epoch",
        "offsets",
        "partition",
        "timestamp_type",
        "timestamps_ms",
        "topic",
        "values",
    )

    def __init__(
        self,
        topic: str,
        partition: int,
        leader_epoch: int,
        timestamp_type: TimestampType,
        columns: Columns,
        keys: Sequence[Any],
        values: Sequence[Any],
    ) -> None:
        self.topic = topic
        self.partition = partition
        self.leader_epoch = leader_epoch
        self.timestamp_type: TimestampType = timestamp_type
        self.offsets = columns.offsets
        self.timestamps_ms = columns.timestamps_ms
        self.headers = columns.headers
        self.keys: Sequence[K | None] = keys
        self.values: Sequence[V] = values

    def __len__(self) -> int:
        return len(self.values)

    def __repr__(self) -> str:
        where = f"{self.topic!r} partition {self.partition} from offset {self.offsets[0]}"
        return f"<RecordBatch of {len(self)} records, {where}>"

    @overload
    def __getitem__(self, index: int, /) -> Record[K, V]: ...
    @overload
    def __getitem__(self, index: slice, /) -> list[Record[K, V]]: ...
    def __getitem__(self, index: int | slice, /) -> Any:
        if isinstance(index, slice):
            return [self[number] for number in range(*index.indices(len(self)))]
        return Record(
            self.topic,
            self.partition,
            self.offsets[index],
            self.timestamps_ms[index],
            self.keys[index],
            self.values[index],
            self.headers[index],
        )

    def __iter__(self) -> Iterator[Record[K, V]]:
        rows = zip(
            repeat(self.topic),
            repeat(self.partition),
            self.offsets,
            self.timestamps_ms,
            self.keys,
            self.values,
            self.headers,
        )
        return map(_new, repeat(Record), rows)


class Source(NamedTuple):
    """A topic to read: its state, its serdes, the offsets of each partition, and whether to follow new partitions.

    With `choose` only the records that it returns of each batch.
    """

    topic: TopicState
    key: BatchSerde[Any]
    value: BatchSerde[Any]
    ranges: Sequence[Range]
    grows: bool = False
    choose: "Callable[[PartitionReader, Columns], Columns] | None" = None


class PartitionReader:
    """Reads one partition up to `end`, or follows it if that is None."""

    __slots__ = ("end", "fetched", "has_rest", "log", "source", "start")

    def __init__(self, engine: Engine, source: Source, partition: int, start: int, end: int | None = None) -> None:
        self.source = source
        self.start = start
        self.end = end
        self.log = LogReader(engine, source.topic, partition, start, end)
        self.has_rest = False
        """Whether records of the batch `fetched` are still to be handed out. Used where a batch is handed out in
        parts.
        """
        self.fetched: FetchedBatch | None = None

    def is_finished(self) -> bool:
        """Whether everything before the end was read."""
        return self.end is not None and self.log.offset >= self.end


class BatchIterator(Iterator[RecordBatch[K, V]], Generic[K, V]):
    """Batches of one or several topics; partitions take turns. Only the process that created it may use it."""

    def __init__(
        self,
        engine: Engine,
        sources: Sequence[Source],
        *,
        follow: bool,
        store: object = None,
        wait: Wait | None = None,
    ) -> None:
        self._store = store
        """Keeps the store open as long as this iterator is in use."""
        self._engine = engine
        self._incarnation = engine.incarnation
        self._follow = follow
        self._wait = wait
        self.timeout: float | None = None
        self._readers = [PartitionReader(engine, source, *wanted) for source in sources for wanted in source.ranges]
        self._growing = [(source, len(source.ranges)) for source in sources if source.grows]
        """Topics that are followed as a whole, each with the number of partitions that are already followed."""
        self._turn = 0
        self._taken: tuple[PartitionReader, int] | None = None
        """Whose batch was taken last, and at which offset."""

    def __next__(self) -> RecordBatch[K, V]:
        return self._undone_by_interrupts(decoded)

    def next_records(self) -> Iterator[Record[K, V]]:
        """The records of the next batch. A record that cannot be decoded raises in its place."""
        return self._undone_by_interrupts(_each)

    def _undone_by_interrupts(self, decode: "Callable[[PartitionReader, FetchedBatch, Columns], T]") -> T:
        """Take the next batch, and decode it. After Ctrl-C the next call gives the same batch."""
        self._taken = None
        try:
            return decode(*self.next_columns())
        except (KafkaliteError, StopIteration):
            raise
        except BaseException:
            self._go_back()
            raise

    def _go_back(self) -> None:
        if self._taken is not None:
            reader, offset = self._taken
            reader.log.seek(offset)

    def next_columns(self) -> tuple[PartitionReader, FetchedBatch, Columns]:
        """The next batch as it is stored, and the reader of its partition."""
        while True:
            if self._incarnation != self._engine.incarnation:
                raise ForkedError("this iterator belongs to the parent process: read again in the child")
            if not self._engine.is_open:
                self._engine.use()
            reader = self._next_reader()
            at = max(reader.start, reader.log.offset)
            self._taken = reader, at
            fetched = reader.log.next_batch()
            if fetched is None or fetched.envelope.is_control:
                continue
            columns = log_reader.between(fetched.columns, at, reader.end)
            if reader.source.choose is not None:
                columns = reader.source.choose(reader, columns)
            if columns.values:
                return reader, fetched, columns

    def _next_reader(self) -> PartitionReader:
        """The next partition that has a batch. Waits for one when following; else raises StopIteration at the end."""
        while True:
            if self._growing and self._has_grown():
                self._grow()
            for _ in range(len(self._readers)):
                reader = self._readers[self._turn % len(self._readers)]
                if reader.is_finished() or (not reader.log.has_next() and not self._follow):
                    self._readers.remove(reader)
                elif reader.log.has_next():
                    self._turn += 1
                    return reader
                else:
                    self._turn += 1
            if not self._readers:
                raise StopIteration
            wait = self._wait or self._engine.wakeup.wait
            if wait([reader.log.log_id for reader in self._readers], self.has_more, Deadline(self.timeout)) is False:
                raise StopIteration

    def _has_grown(self) -> bool:
        """Whether the topics have, as of the last look-up, partitions that are not followed yet."""
        return any(count < source.topic.partition_count for source, count in self._growing)

    def _grow(self) -> None:
        """Follow new partitions, from their beginning. Raises `UnknownTopicError` when a topic was repartitioned."""
        for reader in self._readers:
            reader.log.refuse_repartitioned()
        for number, (source, known) in enumerate(self._growing):
            count = source.topic.partition_count
            self._readers += [PartitionReader(self._engine, source, partition, 0) for partition in range(known, count)]
            self._growing[number] = (source, count)

    def has_more(self) -> bool:
        """Whether there is now a batch to read, or a new partition to follow.

        Raises `StoreGoneError` if there will never be one: the store was deleted, or replaced by a backup.
        """
        if any(reader.log.has_next() for reader in self._readers) or self._has_grown():
            return True
        self._engine.journal.segments.root.look()
        return False


def decoded(reader: PartitionReader, fetched: FetchedBatch, columns: Columns) -> RecordBatch[Any, Any]:
    """Decode a batch for users, as `batch_of`."""
    envelope = fetched.envelope
    kind: TimestampType = "log_append" if envelope.is_log_append_time else "create"
    return batch_of(reader.source, reader.log.partition, columns, envelope.leader_epoch, kind)


def _each(reader: PartitionReader, fetched: FetchedBatch, columns: Columns) -> Iterator[Record[Any, Any]]:
    """As `decoded`, for `BatchIterator.next_records`."""
    try:
        return iter(decoded(reader, fetched, columns))
    except DeserializationError:
        return OneByOne(reader.source, reader.log.partition, columns)


def batch_of(
    source: Source, partition: int, columns: Columns, leader_epoch: int, timestamp_type: TimestampType
) -> RecordBatch[Any, Any]:
    """Decode records for users; raises `DeserializationError` naming the first record that cannot be decoded."""
    try:
        keys = columns.keys if source.key.is_identity else source.key.deserialize_many(columns.keys)
        values = columns.values if source.value.is_identity else source.value.deserialize_many(columns.values)
    except DeserializationError:
        list(OneByOne(source, partition, columns))  # raises for the first record that cannot be decoded, and names it
        raise
    return RecordBatch(source.topic.name, partition, leader_epoch, timestamp_type, columns, keys, values)


class OneByOne(Iterator[Record[Any, Any]]):
    """The records of a batch in which some cannot be decoded: each of those raises in its place."""

    def __init__(self, source: Source, partition: int, columns: Columns) -> None:
        self._source = source
        self._partition = partition
        self._columns = columns
        self._places = iter(range(len(columns.values)))

    def __next__(self) -> Record[Any, Any]:
        number = next(self._places)
        source = self._source
        raw = _raw(source.topic.name, self._partition, self._columns, number)
        try:
            return raw._replace(key=source.key.deserialize(raw.key), value=source.value.deserialize(raw.value))
        except DeserializationError as error:
            raise DeserializationError(
                f"topic {raw.topic!r}, partition {raw.partition}, offset {raw.offset}: {error}", raw
            ) from error


def _raw(topic: str, partition: int, columns: Columns, number: int) -> Record[Any, Any]:
    return Record(
        topic,
        partition,
        columns.offsets[number],
        columns.timestamps_ms[number],
        columns.keys[number],
        columns.values[number],
        columns.headers[number],
    )


class Batches(Iterator[RecordBatch[K, V]], Protocol[K, V]):
    """Batches, of which each can also be taken as its records."""

    def next_records(self) -> Iterator[Record[K, V]]:
        """The records of the next batch."""


def records(batches: Batches[K, V]) -> Iterator[Record[K, V]]:
    """The records of batches, one after another, chained in C. Can be used again after an error."""
    return chain.from_iterable(Runs(batches.next_records))


class Runs(Iterator[Iterator[Record[K, V]]], Generic[K, V]):
    """Runs of records, for `chain`. If `next_run` raises, this returns a run that raises the error.

    Only Ctrl-C at the very entry of `__next__` still ends the chain.
    """

    def __init__(self, next_run: Callable[[], Iterator[Record[K, V]]]) -> None:
        self._next = next_run

    def __next__(self) -> Iterator[Record[K, V]]:
        try:
            return self._next()
        except StopIteration:
            raise
        except BaseException as error:  # noqa: BLE001  (raised below)
            return _raising(error)


def _raising(error: BaseException) -> Iterator[Any]:
    """A run that raises. `chain` ends for good when its source raises, but continues after a run that raises."""
    yield from ()
    raise error


# Positions


def check_partition(topic: TopicState, partition: int) -> int:
    """Return the partition if the topic has it; raises `UnknownPartitionError`."""
    topic.log_id(partition)
    return partition


def source(
    engine: Engine,
    topic: TopicState,
    key: BatchSerde[Any],
    value: BatchSerde[Any],
    partition: int | None,
    start: Position,
    until: Until,
) -> Source:
    """One partition of a topic or all of them, from `start` until `until`; raises as `resolve_range`."""
    engine.current(topic)
    partitions = range(topic.partition_count) if partition is None else [check_partition(topic, partition)]
    ranges = resolve_range(topic, partitions, start, until, LocalOffsets(engine))
    is_whole = partition is None and not isinstance(start, Mapping)
    return Source(topic, key, value, ranges, grows=until is None and is_whole)


class Offsets(Protocol):
    """Looks up offsets of a topic's partitions."""

    def bounds(self, topic: TopicState, partitions: Sequence[int]) -> Mapping[int, tuple[int, int]]:
        """The first offset of each, and the end that readers see."""

    def since(self, topic: TopicState, partitions: Sequence[int], timestamp_ms: int) -> dict[int, int]:
        """The first offset of each with that timestamp or a later one; the end when there is none."""


class LocalOffsets:
    """`Offsets` of a store."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def bounds(self, topic: TopicState, partitions: Sequence[int]) -> Mapping[int, tuple[int, int]]:
        """As `log_reader.bounds`."""
        return log_reader.bounds(self._engine, topic, partitions)

    def since(self, topic: TopicState, partitions: Sequence[int], timestamp_ms: int) -> dict[int, int]:
        """As `log_reader.offset_at`, for each partition."""
        return {number: log_reader.offset_at(self._engine, topic, number, timestamp_ms) for number in partitions}


def resolve_range(
    topic: TopicState, partitions: Sequence[int], start: Position, until: Until, offsets: Offsets
) -> list[Range]:
    """The offsets to read of each partition, as of now; raises `ConfigError`, `OffsetOutOfRangeError`."""
    bounds = offsets.bounds(topic, partitions)
    starts = _offsets(offsets, topic, bounds, start, "start")
    ends = {} if until is None else _offsets(offsets, topic, bounds, "latest" if until == "end" else until, "until")
    for partition, offset in starts.items():
        first, end = bounds[partition]
        if not first <= offset <= end:
            topic.refuse_stale(partition, offset)
            raise OffsetOutOfRangeError(
                f"start={offset} is outside of topic {topic.name!r}, partition {partition}, which has "
                f"offsets {first} to {end}: "
                "start within them, or from 'earliest' or 'latest'"
            )
    default_end = None if until is None else bounds
    return [
        Range(partition, offset, ends.get(partition, default_end[partition][1] if default_end else None))
        for partition, offset in starts.items()
    ]


def _offsets(
    offsets: Offsets, topic: TopicState, bounds: Mapping[int, tuple[int, int]], position: Any, name: str
) -> dict[int, int]:
    """A position as offsets, for the partitions that it applies to."""
    if position == "earliest":
        return {partition: first for partition, (first, _) in bounds.items()}
    if position == "latest":
        return {partition: end for partition, (_, end) in bounds.items()}
    if isinstance(position, datetime | timedelta):
        return offsets.since(topic, list(bounds), _timestamp(position, name))
    if isinstance(position, Mapping):
        for partition in position:
            check_partition(topic, partition)
        return {partition: _offset(offset, name) for partition, offset in position.items() if partition in bounds}
    if len(bounds) != 1 and type(position) is int:
        raise ConfigError(
            f"{name}={position!r} is an offset, and topic {topic.name!r} has {topic.partition_count} partitions: "
            f"name one, or give {{partition: offset}}"
        )
    return {partition: _offset(position, name) for partition in bounds}


def _offset(offset: Any, name: str) -> int:
    if type(offset) is not int or not 0 <= offset <= OFFSET_MAX:
        raise ConfigError(
            f"{name}={offset!r} is not valid: give 'earliest', 'latest', an offset, a mapping of partition to offset, "
            "an aware datetime, or a timedelta before now"
        )
    return offset


def _timestamp(position: datetime | timedelta, name: str) -> int:
    if isinstance(position, timedelta):
        return clock.now_ms() - int(position.total_seconds() * 1000)
    if position.tzinfo is None:
        raise ConfigError(f"{name}={position!r} has no time zone: give an aware datetime, such as datetime.now(UTC)")
    return -((EPOCH - position) // timedelta(milliseconds=1))
