"""Reads the columns of `send_many`: its values, keys, headers and timestamps. An omitted column is None.

Columns that are in memory are read in chunks of many records, which is fastest.

The program's code behind a lazy column may confirm a group's record, commit, send, block or raise. So lazy columns are
read record by record, and each record is sent before the next one is read. No record then waits anywhere but in a
producer's batch, where `linger_ms`, `buffer_memory` and the groups account for it.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, MappingView, Sequence, Sized
from itertools import islice, repeat
from typing import Any, Final, NamedTuple

from kafkalite.api.writing.delays import FixedDueTime
from kafkalite.backend.encoder import TopicEncoder, checked_column, header_tuple
from kafkalite.config import MIB
from kafkalite.errors import ConfigError, SerializationError
from kafkalite.formats.records.limits import record_size
from kafkalite.formats.records.native import HeaderTuple
from kafkalite.formats.serde import BatchSerde, SerializedColumn, serialize_column
from kafkalite.model import Raw
from kafkalite.runtime.log import plural

FIRST_STEP_RECORDS: Final = 8
MAX_STEP_RECORDS: Final = 256
"""A value's size is unknown until it is serialized, so a chunk grows in steps of at most this many values."""
CHECKED_BYTES: Final = MIB
"""About how much of a lazy column is read between two checks of a commit's size."""

Column = Iterable[Any] | None
Row = tuple[Any, Any, Any, Any]
"""The value, key, headers and timestamp of one record."""

_IN_MEMORY: Final = (list, tuple, range, set, frozenset, dict, repeat, MappingView)
_END: Final = object()


class Chunk(NamedTuple):
    """Consecutive records of `send_many`. Only their values are serialized yet."""

    first_index: int
    raw_values: list[Raw]
    keys: list[Any] | None
    headers: list[Any] | None
    timestamps_ms: list[Any] | None


class _Repeated(Iterator[Any]):
    """A lazy column that has the same entry for every value, however many there are."""

    def __init__(self, entry: Any) -> None:
        self._entry = entry

    def __next__(self) -> Any:
        return self._entry


def columns_of(
    values: Iterable[Any], key: Any, keys: Column, headers: Column, timestamps_ms: Column
) -> tuple[Iterable[Any], Column, Column, Column]:
    """Return the columns for the arguments of `send_many`, with `key` and a mapping of headers in every record."""
    if isinstance(keys, str | bytes | bytearray | memoryview):
        raise ConfigError(
            f"keys={keys!r:.100} is not valid: pass it as key= to give all records this key, or pass a list with one "
            "key per value"
        )
    if key is not None:
        if keys is not None:
            raise ConfigError("key= and keys= cannot be combined: pass one key for all records, or one per value")
        keys = _for_each(values, key)
    if headers is not None and isinstance(headers, Mapping):
        headers = _for_each(values, header_tuple(headers))
    return values, keys, headers, timestamps_ms


def _for_each(values: Iterable[Any], entry: Any) -> Iterable[Any]:
    """Return a column that has `entry` once for each value."""
    if isinstance(values, Sized) and not has_lazy_column([values]):
        return [entry] * len(values)
    return _Repeated(entry)


def has_lazy_column(columns: Sequence[Column]) -> bool:
    """Return whether reading these columns may run the program's code."""
    for column in columns:
        # A length proves nothing: a progress bar around a generator has one. `__array__` marks NumPy's protocol.
        if column is not None and not isinstance(column, _IN_MEMORY) and not hasattr(column, "__array__"):
            return True
    return False


def read_rows(columns: Sequence[Column]) -> Iterator[Row]:
    """Yield each record without reading ahead. Raises `ConfigError` if the columns differ in length."""
    values, keys, headers, timestamps_ms = map(_iterate, columns)
    assert values is not None

    for index, value in enumerate(values):
        key = None if keys is None else _next_entry(keys, "keys", index)
        pairs = () if headers is None else _next_entry(headers, "headers", index)
        timestamp_ms = None if timestamps_ms is None else _next_entry(timestamps_ms, "timestamps_ms", index)
        yield value, key, pairs, timestamp_ms
    _refuse_extra_entries([keys, headers, timestamps_ms])


def send_rows[T](
    send: Callable[..., T],
    columns: Sequence[Column],
    encoder: TopicEncoder[Any, Any],
    partition: int | None,
    due_ms: int | None,
) -> Iterator[T]:
    """Pass each record to a producer's `send` for the topic, without reading ahead, and yield what that returns."""
    _, keys, _, _ = columns
    delay = None if due_ms is None else FixedDueTime(due_ms)
    # `send` would put a short lazy send without keys into a single partition, whereas a list is spread evenly.
    rotates_partitions = partition is None and keys is None and encoder.state.partition_count > 1
    first_partition = encoder.next_keyless_partition()

    for index, row in enumerate(read_rows(columns)):
        value, key, headers, timestamp_ms = row
        if rotates_partitions:
            partition = (first_partition + index) % encoder.state.partition_count
        try:
            sent = send(value, key=key, partition=partition, timestamp_ms=timestamp_ms, headers=headers, delay=delay)
        except SerializationError:
            raise_with_index(encoder.key_serde, encoder.value_serde, index, row)
            raise
        yield sent


def raise_with_index(key_serde: BatchSerde[Any], value_serde: BatchSerde[Any], index: int, row: Row) -> None:
    """Serialize an invalid record again as part of a column, which raises an error that has its index."""
    value, key, _, _ = row
    serialize_column(value_serde, [value], "values", index)
    serialize_column(key_serde, [key], "keys", index)


def read_chunks(columns: Sequence[Column], serde: BatchSerde[Any], max_records: int, max_bytes: int) -> Iterator[Chunk]:
    """Yield chunks whose values, serialized with `serde`, have up to about `max_bytes`.

    If the columns differ in length, so do those of a chunk, or this raises `ConfigError`.
    """
    values, *other_columns = map(_iterate, columns)
    assert values is not None

    first_index = 0
    step_records = FIRST_STEP_RECORDS
    has_ended = False
    while not has_ended:
        raw_values: list[Raw] = []
        size = 0
        while len(raw_values) < max_records and size < max_bytes:
            step = list(islice(values, min(step_records, max_records - len(raw_values))))
            if not step:
                has_ended = True
                break
            raw_step = serialize_column(serde, step, "values", first_index + len(raw_values))
            raw_values += raw_step
            step_bytes = sum(map(len, filter(None, raw_step)))
            size += step_bytes
            fitting_records = max_bytes * len(step) // max(1, step_bytes)
            step_records = max(1, min(fitting_records, MAX_STEP_RECORDS))

        keys, headers, timestamps_ms = [_next_entries(column, len(raw_values)) for column in other_columns]
        if has_ended:
            _refuse_extra_entries(other_columns)
        if raw_values:
            yield Chunk(first_index, raw_values, keys, headers, timestamps_ms)
        first_index += len(raw_values)


def read_all(columns: Sequence[Column], encoder: TopicEncoder[Any, Any], check: Callable[[int], None]) -> list[Any]:
    """Return the columns of one commit as lists, with serialized keys and values. Their lengths remain to be compared.

    `check` gets the uncompressed size of the records so far, in bytes. It raises in order to stop the reading.
    """
    values = SerializedColumn()
    keys = SerializedColumn()
    headers: list[HeaderTuple] = []
    timestamps_ms: list[int] = []
    size = 0
    for chunk in read_chunks(columns, encoder.value_serde, MAX_STEP_RECORDS, CHECKED_BYTES):
        encoder.check_size(max(map(len, filter(None, chunk.raw_values)), default=0))
        raw_keys = serialize_column(encoder.key_serde, chunk.keys or (), "keys", chunk.first_index)
        header_tuples = list(map(header_tuple, chunk.headers or ()))
        values += chunk.raw_values
        keys += raw_keys
        headers += header_tuples
        timestamps_ms += chunk.timestamps_ms or ()

        size += len(chunk.raw_values)  # Even an empty record takes a byte, so that no endless generator fits.
        size += sum(map(len, filter(None, chunk.raw_values + raw_keys)))
        size += sum(record_size(None, None, pairs) for pairs in header_tuples)
        check(size)

    lists = (values, keys, headers, timestamps_ms)
    return [None if column is None else entries for column, entries in zip(columns, lists, strict=True)]


def _iterate(column: Column) -> Iterator[Any] | None:
    if column is None:
        return None
    return iter(checked_column(column))


def _next_entry(column: Iterator[Any], name: str, index: int) -> Any:
    entry = next(column, _END)
    if entry is _END:
        raise ConfigError(
            f"{name}= has {plural(index, 'entry', 'entries')}, but there are more values: pass one per value"
        )
    return entry


def _next_entries(column: Iterator[Any] | None, count: int) -> list[Any] | None:
    if column is None:
        return None
    return list(islice(column, count))


def _refuse_extra_entries(other_columns: Sequence[Iterator[Any] | None]) -> None:
    """Raise `ConfigError` if the keys, headers or timestamps still have entries after the last value."""
    for name, column in zip(("keys", "headers", "timestamps_ms"), other_columns, strict=True):
        if not isinstance(column, _Repeated) and _next_entries(column, 1):
            raise ConfigError(f"{name}= has too many entries: pass one per value")
