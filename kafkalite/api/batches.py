"""Record batches, and the iterators that `read` and `batches` return.

A backend returns serialized records, and this module deserializes them. `Batches.records` chains the records of batches
in C, so that no Python code runs for each record.

The iterators can be used again after an error: the next `next()` continues after what could not be read. That is why
they are not generators, which end with their first exception.

A backend's `Reader` has one method, `take(decode, timeout)`. It passes the next serialized records of one partition (a
`Fetched`) to `decode`, and returns the result. At the end, or after the timeout, it raises StopIteration.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, repeat, starmap
from typing import Any, Final, Literal, TypeVar, cast, overload

from kafkalite.api.groups.loops import Loops, TrackedList, untracked
from kafkalite.api.handle import Owner
from kafkalite.backend.protocols import Fetched, Reader, Source
from kafkalite.errors import DeserializationError
from kafkalite.model import Record
from kafkalite.runtime.habits import refuse_pickling
from kafkalite.system import lifecycle

T = TypeVar("T")

_new_tuple: Final[Callable[..., Any]] = tuple.__new__
"""Creates a named tuple from all its fields, without the cost of its constructor."""
FRAGMENT_RECORDS: Final = 1000
"""The size of the fragments of a batch that is split. It limits what is copied for each further error."""

TimestampType = Literal["create", "log_append"]


class RecordBatch[K, V](Sequence[Record[K, V]]):
    """Consecutive records of one partition: a sequence of `Record` that also exposes each field as a column.

    Attributes:
        topic: The topic name.
        partition: The partition number.
        offsets: The offset of each record.
        timestamps_ms: The timestamp of each record, in milliseconds since the Unix epoch.
        keys: The key of each record.
        values: The value of each record.
        headers: The headers of each record.
        timestamp_type: "create" if the producer set the timestamps, or "log_append" if the store did (KIP-32).
        leader_epoch: The leader epoch in which the batch was appended (KIP-101).
    """

    __slots__ = (
        "_loops",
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

    def __init__(self, fetched: Fetched, keys: Sequence[Any], values: Sequence[Any]) -> None:
        source, partition, columns, leader_epoch, is_log_append_time = fetched
        self.topic: str = source.topic.name
        self.partition: int = partition
        self.leader_epoch: int = leader_epoch
        self.timestamp_type: TimestampType = "log_append" if is_log_append_time else "create"

        self.offsets = columns.offsets
        self.timestamps_ms = columns.timestamps_ms
        self.headers = columns.headers
        self.keys: Sequence[K | None] = keys
        self.values: Sequence[V] = values
        self._loops: Loops | None = None
        """The loops over this batch and its columns, if `ConsumerGroup.batches` has returned it."""

    def __len__(self) -> int:
        return len(self.values)

    def __repr__(self) -> str:
        origin = f"{self.topic!r} partition {self.partition} from offset {self.offsets[0]}"
        return f"<RecordBatch of {len(self)} records, {origin}>"

    @overload
    def __getitem__(self, index: int, /) -> Record[K, V]: ...
    @overload
    def __getitem__(self, index: slice, /) -> list[Record[K, V]]: ...
    def __getitem__(self, index: int | slice, /) -> Any:
        if isinstance(index, slice):
            record_indexes = range(*index.indices(len(self)))
            return [self[record_index] for record_index in record_indexes]

        fields = (
            self.topic,
            self.partition,
            self.offsets[index],
            self.timestamps_ms[index],
            self.keys[index],
            self.values[index],
            self.headers[index],
        )
        return _new_tuple(Record, fields)

    def __iter__(self) -> Iterator[Record[K, V]]:
        if self._loops is None:
            return self._records(self.offsets, self.timestamps_ms, self.keys, self.values, self.headers)

        cursor = untracked(self.timestamps_ms)
        records = self._records(
            untracked(self.offsets), cursor, untracked(self.keys), untracked(self.values), untracked(self.headers)
        )
        return self._loops.track(records, cursor, self.timestamps_ms)

    def _records(self, *columns: Iterable[Any]) -> Iterator[Record[K, V]]:
        rows = zip(repeat(self.topic), repeat(self.partition), *columns)
        # This is `Record(*row) for row in rows`, entirely in C. Unlike `map`, `starmap` reuses the tuple of arguments.
        return starmap(_new_tuple, zip(repeat(Record), rows))  # noqa: RUF058

    def __reversed__(self) -> Iterator[Record[K, V]]:
        if self._loops is None:
            return super().__reversed__()
        return reversed(TrackedList.of(self[:], self._loops))

    def __contains__(self, record: object) -> bool:
        # The inherited method would count as a loop that was left early.
        return record in self[:]


def decode_batch(fetched: Fetched) -> RecordBatch[Any, Any]:
    """Deserialize records. Raises `DeserializationError` for the first one that fails."""
    source = fetched.source
    columns = fetched.columns
    keys = columns.keys
    values = columns.values

    try:
        # A serde that `is_identity` would return the bytes unchanged.
        if not source.key.is_identity:
            keys = source.key.deserialize_many(keys)
        if not source.value.is_identity:
            values = source.value.deserialize_many(values)
    except DeserializationError:
        # The error for a whole column does not name the record. Decoding one record at a time raises one that does.
        list(_decode_each(fetched))
        raise
    return RecordBatch(fetched, keys, values)


def unshare_columns(batch: RecordBatch[Any, Any]) -> None:
    """Give a batch its own lists, which a handler may change. A pool commits and retries from the original ones."""
    batch.offsets = batch.offsets[:]
    batch.timestamps_ms = batch.timestamps_ms[:]
    batch.keys = batch.keys[:]
    batch.values = batch.values[:]
    batch.headers = batch.headers[:]


def track_loops(batch: RecordBatch[Any, Any], loops: Loops) -> None:
    """Like `unshare_columns`, and add the program's loops over the batch or its columns to `loops`."""
    batch.offsets = TrackedList.of(batch.offsets, loops)
    batch.timestamps_ms = TrackedList.of(batch.timestamps_ms, loops)
    batch.keys = TrackedList.of(batch.keys, loops)
    batch.values = TrackedList.of(batch.values, loops)
    batch.headers = TrackedList.of(batch.headers, loops)
    batch._loops = loops


def decode_records(fetched: Fetched) -> Iterator[Record[Any, Any]]:
    """Deserialize records. One that fails raises its error when the iterator reaches it."""
    try:
        return iter(decode_batch(fetched))
    except DeserializationError:
        return _decode_each(fetched)


def _decode_each(fetched: Fetched) -> Iterator[Record[Any, Any]]:
    """Deserialize record by record, so that only the invalid records raise an error."""
    raw_records: RecordBatch[Any, Any] = RecordBatch(fetched, fetched.columns.keys, fetched.columns.values)
    # Unlike a generator, `map` continues with the next record after its function has raised.
    return map(partial(deserialized, fetched.source), raw_records)


def deserialized(source: Source, raw: Record[Any, Any]) -> Record[Any, Any]:
    """Deserialize one record. Raises a `DeserializationError` that names it."""
    topic, partition, offset, timestamp_ms, key, value, headers = raw
    try:
        key = source.key.deserialize(key)
        value = source.value.deserialize(value)
    except DeserializationError as error:
        raise error_with_record(error, raw) from error
    return tuple.__new__(Record, (topic, partition, offset, timestamp_ms, key, value, headers))


def error_with_record(error: DeserializationError, raw: Record[Any, Any]) -> DeserializationError:
    """Return a serde's error as one that names the record."""
    return DeserializationError(f"topic {raw.topic!r}, partition {raw.partition}, offset {raw.offset}: {error}", raw)


class SplittingReader:
    """A `Reader` that splits a batch at a record that cannot be deserialized, so that only this record is skipped."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._fragments: list[Fetched] = []
        """The unread fragments of a batch that was split, in reverse order: the next fragment is at the end."""

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        """Return the next fragment, passed through `decode`. If that is interrupted, the next call repeats it."""
        if self._fragments:
            *later_fragments, next_fragment = self._fragments
            return self._decode_or_split(decode, later_fragments, next_fragment)

        try:
            return self._reader.take(partial(self._decode_or_split, decode, []), timeout)
        except DeserializationError:
            raise  # The inner reader has moved past the batch, so its other records are only in `_fragments`.
        except BaseException:
            self._fragments = []  # After an interrupt, the inner reader repeats the whole batch.
            raise

    def _decode_or_split(self, decode: Callable[[Fetched], T], later_fragments: list[Fetched], fetched: Fetched) -> T:
        """Decode the records before the first invalid one, or raise its error if no record is before it.

        `_fragments` becomes `later_fragments` and the rest of `fetched`. It is set last, so an interrupt loses nothing.
        """
        try:
            decoded = decode(fetched)
        except DeserializationError as error:
            offsets = fetched.columns.offsets
            # The error names no record if a user's serde has refused a column, but accepted each of its entries.
            if error.record is None or len(offsets) == 1:
                self._fragments = later_fragments
                raise

            # The first fragment has the records before the invalid one. If there are none, it has that record alone.
            invalid_index = bisect_left(offsets, error.record.offset)
            first_fragment_end = max(1, invalid_index)
            starts = reversed(range(first_fragment_end, len(offsets), FRAGMENT_RECORDS))
            later_fragments = later_fragments + [fetched.part(start, start + FRAGMENT_RECORDS) for start in starts]
        else:
            self._fragments = later_fragments
            return decoded

        return self._decode_or_split(decode, later_fragments, fetched.part(0, first_fragment_end))


class Batches[K, V](Iterator[RecordBatch[K, V]]):
    """The batches of a reader. It keeps `owner`, a store or a topic, from being collected while it is in use."""

    __reduce__ = refuse_pickling("reader")

    def __init__(self, reader: Reader, owner: Owner, timeout: float | None = None) -> None:
        self._take = reader.take
        self._take_batch = SplittingReader(reader).take
        self._owner = owner
        self._timeout = timeout

    def __repr__(self) -> str:
        return f"<iterator of record batches from {self._owner!r}>"

    # `resumable` lets a signal handler's `close()` end the wait for records. The method then runs again from its start.
    @lifecycle.resumable
    def __next__(self) -> RecordBatch[K, V]:
        self._owner._handle.check_open()
        return self._take_batch(decode_batch, self._timeout)

    @lifecycle.resumable
    def next_records(self) -> Iterator[Record[K, V]]:
        """Return the records of the next batch."""
        self._owner._handle.check_open()
        return self._take(decode_records, self._timeout)

    def records(self) -> Iterator[Record[K, V]]:
        """Return the records of all batches."""
        if self._timeout is not None:
            # The user may resume the iteration after a timeout, which the faster `chain` does not allow.
            return _ResumableRecords(self.next_records, self._owner)

        records = cast("_ChainedRecords", _ChainedRecords.from_iterable(runs(self.next_records)))
        records.owner = self._owner
        return records


class _ChainedRecords(chain[Record[Any, Any]]):
    """A `chain` of records whose `repr` names the store or topic that it reads."""

    __slots__ = ("owner",)
    owner: Owner

    __reduce__ = refuse_pickling("reader")

    def __repr__(self) -> str:
        return f"<iterator of records from {self.owner!r}>"


class _ResumableRecords[K, V](Iterator[Record[K, V]]):
    """Chains runs of records. Unlike `chain`, it can continue after it has raised StopIteration."""

    __reduce__ = refuse_pickling("reader")

    def __init__(self, next_run: Callable[[], Iterator[Record[K, V]]], owner: Owner) -> None:
        self._next_run = next_run
        self._owner = owner
        self._run: Iterator[Record[K, V]] = iter(())

    def __repr__(self) -> str:
        return f"<iterator of records from {self._owner!r}>"

    def __next__(self) -> Record[K, V]:
        while True:
            # Take one record, if the run has any left. After a call of `next`, Ctrl-C could drop that record.
            for record in self._run:
                return record
            self._run = self._next_run()


def runs[T](next_run: Callable[[], Iterator[T] | None]) -> Iterator[Iterator[T]]:
    """Return the results of repeated calls of `next_run`, as the input of a `chain` that survives errors.

    An error from its input ends a `chain` permanently, but an error from within a run does not. So an error of
    `next_run` becomes a run that raises it. Only Ctrl-C at the very entry of `next_run_or_error` still ends the chain.

    Args:
        next_run: Returns the next run. At the end, it returns None or raises StopIteration.
    """

    def next_run_or_error() -> Iterator[T] | None:
        try:
            return next_run()
        except StopIteration:
            return None
        except BaseException as error:  # noqa: BLE001  (the run raises it)
            return _failing_run(error)

    return iter(next_run_or_error, None)  # This calls the function until it returns None.


def _failing_run(error: BaseException) -> Iterator[Any]:
    """Return an iterator that raises `error` once, and is then exhausted."""
    yield from ()  # This makes the function a generator.
    raise error
