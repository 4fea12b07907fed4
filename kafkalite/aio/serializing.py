"""Serializes records when their send is called, in case a thread has to add them to their batches later.

By then, the program may have changed or reused its objects. The thread sends the bytes through a raw handle.
"""

import sys
import weakref
from collections.abc import Callable, Sequence
from typing import Any, Final

from kafkalite.api.topic import Topic
from kafkalite.api.writing import bulk
from kafkalite.backend.encoder import header_tuple
from kafkalite.errors import SerializationError
from kafkalite.formats.records.limits import record_size
from kafkalite.formats.serde import BatchSerde, resolve, serialize_column
from kafkalite.formats.serde.recorded import SerializedSerde

COLUMN_NAMES: Final = ("values", "keys", "headers", "timestamps_ms")
"""The iterables of `send_many`, in the order of `api.writing.bulk`."""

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
    key = arguments.get("key")
    return arguments | {
        "value": value_serde.serialize(arguments["value"]),
        "key": None if key is None else key_serde.serialize(key),
        "headers": header_tuple(arguments.get("headers", ())),
    }


def serialize_records(
    topic: Topic[Any, Any] | str, arguments: dict[str, Any], check: Callable[[int], None]
) -> dict[str, Any]:
    """Return the keyword arguments of `send_many` for the topic's raw handle. `check` is as in `bulk.read_all`."""
    _, keys, headers, timestamps_ms = map(arguments.get, COLUMN_NAMES)
    key = arguments.get("key")
    chunk = serialize_chunk(topic, bulk.columns_of(arguments["values"], key, keys, headers, timestamps_ms), check)

    serialized = arguments | dict(zip(COLUMN_NAMES, chunk[1:], strict=True))
    if key is not None:
        # `expected_key_offset` needs the key even if there are no records.
        key_serde, _ = _serdes_of(topic)
        serialized |= {"key": key_serde.serialize(key), "keys": None}
    return serialized


def serialize_chunk(
    topic: Topic[Any, Any] | str, columns: Sequence[Any], check: Callable[[int], None] = lambda _: None
) -> bulk.Chunk:
    """Return all records of `send_many` as one chunk for the topic's raw handle."""
    key_serde, value_serde = _serdes_of(topic)
    if bulk.has_lazy_column(columns):
        return _serialize_rows(key_serde, value_serde, columns, check)

    chunk = next(bulk.read_chunks(columns, value_serde, sys.maxsize, sys.maxsize), bulk.Chunk(0, [], None, None, None))
    keys = None if chunk.keys is None else serialize_column(key_serde, chunk.keys, "keys", 0)
    headers = None if chunk.headers is None else list(map(header_tuple, chunk.headers))
    return chunk._replace(keys=keys, headers=headers)


def _serialize_rows(
    key_serde: BatchSerde[Any], value_serde: BatchSerde[Any], columns: Sequence[Any], check: Callable[[int], None]
) -> bulk.Chunk:
    """Serialize lazy columns row by row, because a generator may reuse an object."""
    rows: list[bulk.Row] = []
    size = 0
    for index, row in enumerate(bulk.read_rows(columns)):
        value, key, headers, timestamp_ms = row
        try:
            raw_value = value_serde.serialize(value)
            raw_key = None if key is None else key_serde.serialize(key)
        except SerializationError:
            bulk.raise_with_index(key_serde, value_serde, index, row)
            raise
        pairs = header_tuple(headers) if headers else ()
        rows.append((raw_value, raw_key, pairs, timestamp_ms))

        size += 1 + record_size(raw_key, raw_value, pairs)  # Even an empty record counts, so no endless generator fits.
        check(size)

    lists: list[Any] = [
        None if column is None else [row[position] for row in rows] for position, column in enumerate(columns)
    ]
    return bulk.Chunk(0, *lists)
