"""Record batches, and the iterators that `read` and `batches` return.

A backend returns serialized records, and this module deserializes them. `records` chains the records of batches in C,
so the only Python work for a record is to create it. The iterators can be used again after an error: the next `next()`
continues after what could not be read.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain, repeat, starmap
from typing import Any, Final, Generic, Literal, TypeVar, cast, overload

from kafkalite.api.handle import Owner
from kafkalite.backend import Fetched, Reader, Source
from kafkalite.errors import DeserializationError
from kafkalite.model import Record
from kafkalite.system import lifecycle

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")

_new: Final[Callable[..., Any]] = tuple.__new__
PART_RECORDS: Final = 1000
"""The size of the parts of a batch that is split. It limits what is copied for each further error."""

TimestampType = Literal["create", "log_append"]


class RecordBatch(Sequence[Record[K, V]], Generic[K, V]):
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
        return starmap(_new, zip(repeat(Record), rows))  # noqa: RUF058  (unlike `map`, it reuses the arguments)


def decode_batch(fetched: Fetched) -> RecordBatch[Any, Any]:
    """Deserialize records. Raises `DeserializationError` for the first one that fails."""
    source, columns = fetched.source, fetched.columns
    try:
        keys = columns.keys if source.key.is_identity else source.key.deserialize_many(columns.keys)
        values = columns.values if source.value.is_identity else source.value.deserialize_many(columns.values)
    except DeserializationError:
        list(_decode_each(fetched))  # raises an error that names the record
        raise
    return RecordBatch(fetched, keys, values)


def decode_records(fetched: Fetched) -> Iterator[Record[Any, Any]]:
    """Deserialize records. One that fails raises its error when the iterator reaches it."""
    try:
        return iter(decode_batch(fetched))
    except DeserializationError:
        return _decode_each(fetched)


def _decode_each(fetched: Fetched) -> Iterator[Record[Any, Any]]:
    """Deserialize record by record, so that only the invalid ones raise an error. `map` continues after one."""
    raw: RecordBatch[Any, Any] = RecordBatch(fetched, fetched.columns.keys, fetched.columns.values)
    return map(partial(deserialized, fetched.source), raw)


def deserialized(source: Source, raw: Record[Any, Any]) -> Record[Any, Any]:
    """Deserialize one record. Raises a `DeserializationError` that names it."""
    topic, partition, offset, timestamp_ms, key, value, headers = raw
    try:
        key, value = source.key.deserialize(key), source.value.deserialize(value)
    except DeserializationError as error:
        raise DeserializationError(f"topic {topic!r}, partition {partition}, offset {offset}: {error}", raw) from error
    return tuple.__new__(Record, (topic, partition, offset, timestamp_ms, key, value, headers))


class SplittingReader:
    """A `Reader` that splits a batch at a record that cannot be deserialized, so that only this record is skipped."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._parts: list[Fetched] = []
        """What is left of the last batch. The next part is the last of the list."""

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        """Return the next part, passed through `decode`. If that is interrupted, the next call repeats it."""
        if self._parts:
            return self._split(decode, self._parts[:-1], self._parts[-1])
        try:
            return self._reader.take(partial(self._split, decode, []), timeout)
        except DeserializationError:
            raise
        except BaseException:
            self._parts = []  # the reader repeats the whole batch
            raise

    def _split(self, decode: Callable[[Fetched], T], later: list[Fetched], fetched: Fetched) -> T:
        try:
            found = decode(fetched)
        except DeserializationError as error:
            offsets = fetched.columns.offsets
            if error.record is None or len(offsets) == 1:  # without a record, the user's serde is not consistent
                self._parts = later
                raise
            good = max(1, bisect_left(offsets, error.record.offset))
            starts = reversed(range(good, len(offsets), PART_RECORDS))
            later = later + [fetched.part(start, start + PART_RECORDS) for start in starts]
        else:
            self._parts = later
            return found
        return self._split(decode, later, fetched.part(0, good))


class Batches(Iterator[RecordBatch[K, V]], Generic[K, V]):
    """The batches of a reader. It keeps `owner`, a store or a topic, from being collected while it is in use."""

    def __init__(self, reader: Reader, owner: Owner, timeout: float | None = None) -> None:
        self._take = reader.take
        self._take_batch = SplittingReader(reader).take
        self._owner = owner
        self._timeout = timeout

    def __repr__(self) -> str:
        return f"<iterator of record batches from {self._owner!r}>"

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
            return _Resumable(self.next_records, self._owner)
        records = cast("_Chained", _Chained.from_iterable(runs(self.next_records)))
        records.owner = self._owner
        return records


class _Chained(chain[Record[Any, Any]]):
    """A `chain` that says what it reads."""

    __slots__ = ("owner",)
    owner: Owner

    def __repr__(self) -> str:
        return f"<iterator of records from {self.owner!r}>"


class _Resumable(Iterator[Record[K, V]], Generic[K, V]):
    """Chains runs of records. Unlike `chain`, it can continue after it has raised StopIteration."""

    def __init__(self, next_run: Callable[[], Iterator[Record[K, V]]], owner: Owner) -> None:
        self._next_run = next_run
        self._owner = owner
        self._run: Iterator[Record[K, V]] = iter(())

    def __repr__(self) -> str:
        return f"<iterator of records from {self._owner!r}>"

    def __next__(self) -> Record[K, V]:
        while True:
            for record in self._run:
                return record
            self._run = self._next_run()


def runs(next_run: Callable[[], Iterator[T] | None]) -> Iterator[Iterator[T]]:
    """Return runs of records for `chain`, up to None. If `next_run` raises, the next run raises its error.

    Only Ctrl-C at the very entry of `attempt` still ends the chain.
    """

    def attempt() -> Iterator[T] | None:
        try:
            return next_run()
        except StopIteration:
            return None
        except BaseException as error:  # noqa: BLE001  (raised below)
            return _raising(error)

    return iter(attempt, None)


def _raising(error: BaseException) -> Iterator[Any]:
    """Return a run that raises. An error in its source ends a `chain` permanently; an error in a run does not."""
    yield from ()
    raise error
