"""Serializes records when their send is called, although a thread adds them to their batches later.

By then, the program may have changed or reused its objects. The thread sends the bytes through a raw handle.
"""

import sys
import weakref
from collections.abc import Iterable, Sequence, Sized
from typing import Any, Final, cast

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


def serialize_records(topic: Topic[Any, Any] | str, arguments: dict[str, Any]) -> dict[str, Any]:
    """Return the keyword arguments of `send_many` for the topic's raw handle."""
    columns = [arguments[name] for name in COLUMN_NAMES]
    reader = chunk_reader(topic, columns, sys.maxsize, sys.maxsize)
    reader.fill_chunk()
    return arguments | dict.fromkeys(COLUMN_NAMES) | reader.pop_chunk()


def chunk_reader(
    topic: Topic[Any, Any] | str, columns: Sequence[Any], max_records: int, max_bytes: int
) -> "ChunkReader":
    """Return a reader that collects the records of `send_many` in serialized chunks of about this size."""
    if bulk.has_lazy_column(columns) or not isinstance(columns[0], Sized):
        return LazyReader(topic, columns, max_records, max_bytes)
    return ListReader(topic, columns, max_records, max_bytes)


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
    """Reads collections that are in memory, many records at a time."""

    def __init__(self, topic: Topic[Any, Any] | str, columns: Sequence[Any], max_records: int, max_bytes: int) -> None:
        self.is_exhausted = False
        self._key_serde, value_serde = _serdes_of(topic)
        self._remaining_count = len(columns[0])
        self._chunks = bulk.read_chunks(list(map(_snapshot, columns)), value_serde, max_records, max_bytes)
        self._chunk: Columns = {"values": []}

    def fill_chunk(self) -> None:
        """Take the records of the next chunk. If this raises, the chunk is empty."""
        empty_chunk = bulk.Chunk(0, [], None, None, None)
        first_index, raw_values, keys, headers, timestamps_ms = next(self._chunks, empty_chunk)
        self._remaining_count -= len(raw_values)
        if not self._remaining_count:
            self.is_exhausted = True
            # Reading to the end detects a column that is longer than the values.
            next(self._chunks, None)

        if keys is not None:
            keys = serialize_column(self._key_serde, keys, "keys", first_index)
        if headers is not None:
            headers = list(map(header_tuple, headers))
        self._chunk = {"values": raw_values, "keys": keys, "headers": headers, "timestamps_ms": timestamps_ms}

    def pop_chunk(self) -> Columns:
        """Return the records that were taken since the last call."""
        chunk = self._chunk
        self._chunk = {"values": []}
        return chunk


ChunkReader = LazyReader | ListReader


def _snapshot(column: Any) -> Any:
    """Return a shallow copy of a collection, which the program may refill as soon as its call has returned."""
    if isinstance(column, Sized) and not isinstance(column, tuple | range):
        return list(checked_column(cast("Iterable[Any]", column)))
    return column
