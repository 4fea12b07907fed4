"""Serializes records when their send is called, although a thread adds them to their batches later.

By then, the program may have changed or reused its objects. The thread sends the bytes through a raw handle.
"""

import sys
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence, Sized
from typing import Any, Final

from kafkalite.api.topic import Topic
from kafkalite.api.writing import bulk
from kafkalite.backend.encoder import checked_column, header_tuple
from kafkalite.errors import SerializationError
from kafkalite.formats.records.limits import record_size
from kafkalite.formats.serde import BatchSerde, resolve, serialize_column
from kafkalite.formats.serde.recorded import SerializedSerde

COLUMN_NAMES: Final = ("values", "keys", "headers", "timestamps_ms")
"""The iterables of `send_many`, in the order of `api.writing.bulk`."""

Columns = dict[str, list[Any] | None]
"""Serialized records, as the keyword arguments of `send_many`."""

_BYTES: Final = resolve(None)
_raw_handles: Final[weakref.WeakKeyDictionary[Topic[Any, Any], Topic[Any, Any]]] = weakref.WeakKeyDictionary()


def raw_handle(topic: Topic[Any, Any] | str) -> Any:
    """Return the raw handle for a handle. A name already stands for one."""
    if isinstance(topic, str):
        return topic

    handle = _raw_handles.get(topic)
    if handle is None:
        handle = Topic(topic._store, topic._state, SerializedSerde(topic.key_serde), SerializedSerde(topic.value_serde))
        handle._encoder.interceptors = topic._encoder.interceptors
        _raw_handles[topic] = handle
    return handle


def _serdes_of(topic: Topic[Any, Any] | str) -> tuple[BatchSerde[Any], BatchSerde[Any]]:
    if isinstance(topic, str):
        return _BYTES, _BYTES
    return topic.key_serde, topic.value_serde


def serialize_record(topic: Topic[Any, Any] | str, arguments: dict[str, Any]) -> dict[str, Any]:
    """Return the keyword arguments of `send` for the topic's raw handle."""
    key_serde, value_serde = _serdes_of(topic)
    key = arguments["key"]
    return arguments | {
        "value": value_serde.serialize(arguments["value"]),
        "key": None if key is None else key_serde.serialize(key),
        "headers": header_tuple(arguments["headers"]),
    }


def serialize_records(
    topic: Topic[Any, Any] | str, arguments: dict[str, Any], check: Callable[[int], None]
) -> dict[str, Any]:
    """Return the keyword arguments of `send_many` for the topic's raw handle. `check` is as in `bulk.read_all`."""
    values, keys, headers, timestamps_ms = (arguments[name] for name in COLUMN_NAMES)
    key = arguments["key"]
    columns = bulk.columns_of(values, key, keys, headers, timestamps_ms)
    reader: ChunkReader
    if bulk.has_lazy_column(columns):
        reader = LazyReader(topic, columns, bulk.MAX_STEP_RECORDS, bulk.CHECKED_BYTES)
        while not reader.is_exhausted:
            reader.fill_chunk()
            check(reader.byte_count + reader.record_count)
    else:
        reader = chunk_reader(topic, columns, sys.maxsize, sys.maxsize)
        reader.fill_chunk()

    serialized = arguments | dict.fromkeys(COLUMN_NAMES) | reader.pop_chunk()
    if key is not None:
        # `expected_key_offset` needs the key even if there are no records.
        key_serde, _ = _serdes_of(topic)
        serialized |= {"key": key_serde.serialize(key), "keys": None}
    return serialized


def chunk_reader(
    topic: Topic[Any, Any] | str, columns: Sequence[Any], max_records: int, max_bytes: int
) -> "ChunkReader":
    """Return a reader that collects the records of `send_many` in serialized chunks of about this size.

    If the values are a collection, this call serializes all records, and raises their errors.
    """
    values, *other_columns = columns
    if not _is_collection(values):
        return LazyReader(topic, [values, *map(_snapshot, other_columns)], max_records, max_bytes)
    if bulk.has_lazy_column(columns):
        # The values limit how much of the lazy columns is read.
        return ListReader(_chunks_of_reader(LazyReader(topic, columns, max_records, max_bytes)))
    return ListReader(_chunks_of_lists(topic, columns, max_records, max_bytes))


class LazyReader:
    """Reads generators and the like row by row. They may reuse an object, or call `pop_chunk` by way of a commit."""

    def __init__(self, topic: Topic[Any, Any] | str, columns: Sequence[Any], max_records: int, max_bytes: int) -> None:
        self.is_exhausted = False
        self.record_count = 0
        """The number of records that were taken so far."""
        self.byte_count = 0
        """The size of those records."""
        self._serdes = _serdes_of(topic)
        self._columns = columns
        self._rows = enumerate(bulk.read_rows(columns))
        self._max_records = max_records
        self._max_bytes = max_bytes
        self._taken_rows: list[bulk.Row] = []

    def fill_chunk(self) -> None:
        """Take the records of the next chunk. If this raises, the chunk has those before the error."""
        key_serde, value_serde = self._serdes
        end_byte_count = self.byte_count + self._max_bytes
        for count, (index, row) in enumerate(self._rows, 1):
            value, key, headers, timestamp_ms = row
            try:
                raw_value = value_serde.serialize(value)
                raw_key = None if key is None else key_serde.serialize(key)
            except SerializationError:
                # Serializing the record as part of a column raises an error that has its index.
                serialize_column(value_serde, [value], "values", index)
                serialize_column(key_serde, [key], "keys", index)
                raise
            pairs = header_tuple(headers) if headers else ()
            self._taken_rows.append((raw_value, raw_key, pairs, timestamp_ms))

            self.record_count += 1
            self.byte_count += record_size(raw_key, raw_value, pairs)
            if self.byte_count >= end_byte_count or count == self._max_records:
                return
        self.is_exhausted = True

    def pop_chunk(self) -> Columns:
        """Return the records that were taken since the last call."""
        chunk: Columns = {"values": []}
        for position, name in enumerate(COLUMN_NAMES):
            if self._columns[position] is not None:
                chunk[name] = [row[position] for row in self._taken_rows]
        self._taken_rows = []
        return chunk


class ListReader:
    """Has all records of a collection from the start, because the program may change it once its call has returned."""

    def __init__(self, chunks: Iterable[Columns]) -> None:
        self._chunks = deque(chunks)

    @property
    def is_exhausted(self) -> bool:
        """Whether all chunks were popped."""
        return not self._chunks

    def fill_chunk(self) -> None:
        """Do nothing: the chunks are complete."""

    def pop_chunk(self) -> Columns:
        """Return the next chunk."""
        if not self._chunks:
            return {"values": []}
        return self._chunks.popleft()


ChunkReader = LazyReader | ListReader


def _chunks_of_lists(
    topic: Topic[Any, Any] | str, columns: Sequence[Any], max_records: int, max_bytes: int
) -> Iterator[Columns]:
    """Serialize columns that are in memory, many records at a time."""
    key_serde, value_serde = _serdes_of(topic)
    for chunk in bulk.read_chunks(columns, value_serde, max_records, max_bytes):
        first_index, raw_values, keys, headers, timestamps_ms = chunk
        if keys is not None:
            keys = serialize_column(key_serde, keys, "keys", first_index)
        if headers is not None:
            headers = list(map(header_tuple, headers))
        yield {"values": raw_values, "keys": keys, "headers": headers, "timestamps_ms": timestamps_ms}


def _chunks_of_reader(reader: LazyReader) -> Iterator[Columns]:
    while not reader.is_exhausted:
        reader.fill_chunk()
        yield reader.pop_chunk()


def _is_collection(column: Any) -> bool:
    """Return whether a column has all its entries already. A length alone proves nothing: a progress bar has one."""
    if isinstance(column, Sequence):
        return True
    is_lazy = bulk.has_lazy_column([column])
    return isinstance(column, Sized) and not is_lazy


def _snapshot(column: Any) -> Any:
    """Return a shallow copy of a collection, which the program may refill as soon as its call has returned."""
    if _is_collection(column) and not isinstance(column, tuple | range):
        return list(checked_column(column))
    return column
