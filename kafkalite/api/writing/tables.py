"""`Topic.append_table`: turns the rows of a table into the arguments of `append_many`. Needs pyarrow (extra `sql`).

JSON has fewer types than Arrow, so the columns' types are stored as the topic's starting types (see `declared`). SQL
then returns a timestamp as a timestamp.
"""

import re
import sys
import warnings
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec
import pyarrow as pa

from kafkalite.common.topic_state import TopicState
from kafkalite.errors import ConfigError, DeserializationError, SerializationError, StorePermissionError
from kafkalite.formats.serde import BatchSerde, recorded, resolve_key
from kafkalite.formats.serde.plain import BytesSerde
from kafkalite.formats.serde.spec import OptionalSerde
from kafkalite.formats.serde.typed import JSON, TypedSerde
from kafkalite.formats.tables import declared
from kafkalite.formats.tables.kinds import MAX_DIGITS, UNKNOWN, as_text
from kafkalite.formats.tables.layout import LATEST_MS

COMMIT_ROWS: Final = 10_000
COMMIT_BYTES: Final = 8 << 20
"""In Arrow's format."""

NULL: Final = UNKNOWN.name

_TIME: Final = pa.timestamp("us", tz="UTC")
_SQL_TYPES: Final = {
    **{kind.arrow: name for name, kind in declared.SCALARS.items() if not kind.needs_cast},
    **dict.fromkeys((pa.float16(), pa.float32()), "DOUBLE"),
    **dict.fromkeys((pa.large_string(), pa.string_view()), "VARCHAR"),
    **dict.fromkeys((pa.large_binary(), pa.binary_view()), "BLOB"),
    pa.date64(): "DATE",
    pa.uuid(): "UUID",
}


class Rows(NamedTuple):
    """The records of one commit."""

    values: Sequence[Any]
    keys: Sequence[Any] | None
    timestamps_ms: Sequence[int] | None


class TableRows:
    """The rows of a table, as the keys and values that a topic's serdes take."""

    def __init__(
        self, table: Any, key: str | None, timestamp: str | None, serdes: Sequence[BatchSerde[Any]], topic: TopicState
    ) -> None:
        self._topic_name = topic.name
        self._key_format, self._value_format = topic.formats
        self._reader = _reader(table)
        self._key, self._timestamp = key, timestamp
        self._key_serde, self._value_serde = (one.inner if isinstance(one, OptionalSerde) else one for one in serdes)
        self._types = {field.name: _supported(field.type) for field in self._reader.schema}
        for name, count in Counter(self._reader.schema.names).items():
            if count > 1:
                raise ConfigError(f"the table has {count} columns named {name!r}: rename them")
        for argument, column in (("key", key), ("timestamp", timestamp)):
            if column is not None and not (isinstance(column, str) and column in self._types):
                raise ConfigError(f"{argument}={column!r} is not a column: pass one of {', '.join(self._types)}")

    def __iter__(self) -> Iterator[Rows]:
        for batch in self._reader:
            count = max(1, min(COMMIT_ROWS, COMMIT_BYTES * len(batch) // max(1, batch.nbytes)))
            for start in range(0, len(batch), count):
                yield self._rows(batch.slice(start, count))

    def _rows(self, batch: pa.RecordBatch) -> Rows:
        columns = {name: _column(name, batch[name], kind) for name, kind in self._types.items()}
        keys = None if self._key is None else _without_nan(columns[self._key])
        if keys is not None and isinstance(self._key_serde, BytesSerde):
            keys = self._raw_keys(keys)
        times = None if self._timestamp is None else _milliseconds(self._timestamp, batch[self._timestamp])
        return Rows(self._values(columns), keys, times)

    def _raw_keys(self, keys: list[Any]) -> list[bytes | None]:
        """Encode keys for a handle without a key type, in the topic's format."""
        if self._key_format in ("json", "msgpack"):
            encode = resolve_key(recorded.serde_of(self._key_format)).serialize
        else:
            encode = self._key_from_text
        return [key if key is None or isinstance(key, bytes) else encode(key) for key in keys]

    def _key_from_text(self, key: Any) -> bytes:
        return recorded.from_text(self._topic_name, "key", self._key_format, as_text(key).encode())

    def _values(self, columns: dict[str, list[Any]]) -> Sequence[Any]:
        serde = self._value_serde
        is_raw, is_json = isinstance(serde, BytesSerde), isinstance(serde, TypedSerde) and serde.format == "json"
        if is_raw and self._value_format == "msgpack":
            return recorded.serde_of("msgpack").serialize_many(_as_rows(columns))
        if is_raw:
            recorded.check_format(self._topic_name, "value", self._value_format, "json")

        for name, kind in self._types.items():
            if (is_raw or is_json) and re.search("float|double", str(kind)):
                columns[name] = _without_nan(columns[name])
        rows = _as_rows(columns)
        if serde == JSON or not (is_raw or is_json):
            return rows
        texts = JSON.serialize_many(rows)  # type: ignore[attr-defined]  # users see only a `Serde`
        try:
            return texts if is_raw else serde.deserialize_many(texts)
        except DeserializationError as error:
            raise SerializationError(f"a row does not have the topic's type: {error}") from error

    def store_types(self, store: Any, topic: Any) -> None:
        """Add the columns that the topic has no stored type for."""
        found = declared.read_declaration(store, topic.name, topic.topic_id)
        known = {} if found is None else found.types
        types = known | {name: _sql_type(kind) for name, kind in self._types.items() if known.get(name, NULL) == NULL}
        wanted = declared.Declaration(topic.topic_id, types, fixed=False, imported=True)
        if found != wanted and not (found and found.fixed):
            try:
                catalog = store.topic(declared.TOPIC, partitions=1, cleanup_policy="compact")
                catalog.append(msgspec.json.encode(wanted), key=declared.KEY_PREFIX + topic.name.encode())
            except StorePermissionError as error:
                message = (
                    f"SQL will read the times and decimals of {topic.name!r} as text: their types cannot be stored"
                )
                warnings.warn(f"{message} ({error})", RuntimeWarning, stacklevel=4)


def _as_rows(columns: dict[str, list[Any]]) -> list[dict[str, Any]]:
    return [dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True)]


def _sql_type(kind: pa.DataType) -> str:
    """With NULL, the values decide. FLOAT and STRUCT are never stored: they would hide parts of later values."""
    if pa.types.is_decimal(kind) and 0 <= kind.scale <= kind.precision <= MAX_DIGITS:
        return f"DECIMAL({kind.precision},{kind.scale})"
    if pa.types.is_list(kind) and (item := _sql_type(kind.value_type)) != NULL:
        return f"{item}[]"
    return _SQL_TYPES.get(kind, NULL)


def _reader(table: Any) -> pa.RecordBatchReader:
    try:
        if isinstance(table, getattr(sys.modules.get("pandas"), "DataFrame", ())):
            table = _from_pandas(table)
        return pa.RecordBatchReader.from_stream(table)
    except (TypeError, ValueError, OverflowError, pa.ArrowException) as error:
        raise SerializationError(
            f"cannot read the {type(table).__name__} as a table: {error}. Pass a pandas or Polars DataFrame, or an "
            "object with __arrow_c_stream__, with one type in each column."
        ) from error


def _from_pandas(frame: Any) -> pa.Table:
    """An index becomes columns, as with `reset_index`, unless it only numbers the rows or repeats a column."""
    levels = [
        number
        for number, name in enumerate(frame.index.names)
        if name not in frame.columns and (name is not None or frame.index.get_level_values(number).dtype.kind != "i")
    ]
    return pa.Table.from_pandas(frame.reset_index(levels) if levels else frame, preserve_index=False)


def _supported(kind: pa.DataType) -> pa.DataType:
    """Return the type that Python's values can represent: without categories, nanoseconds and local times."""
    types = pa.types
    if types.is_dictionary(kind):
        return _supported(kind.value_type)
    if types.is_timestamp(kind):
        return _TIME if kind.tz else pa.timestamp("us")
    if types.is_time(kind) or types.is_duration(kind):
        return pa.time64("us") if types.is_time(kind) else pa.duration("us")
    if types.is_list(kind) or types.is_large_list(kind) or types.is_fixed_size_list(kind):
        return pa.list_(_supported(kind.value_type))
    if types.is_struct(kind):
        return pa.struct({field.name: _supported(field.type) for field in kind})
    return kind


def _column(name: str, array: pa.Array, kind: pa.DataType) -> list[Any]:
    maps = "strict" if pa.types.is_nested(kind) else None  # it disables Arrow's fast path
    try:
        if found := re.search(r"extension<(pandas\.\w+)", str(kind)):  # Arrow has only its internal numbers
            raise ValueError(f"{found[1]} is not supported")
        array = array.cast(kind) if re.search(r"(timestamp|time\d\d|duration)\[", str(kind)) else array
        values: list[Any] = array.to_pylist(maps_as_pydicts=maps)
    except (ValueError, KeyError, OverflowError, pa.ArrowException) as error:
        fix = "Round it to microseconds" if "[ns" in str(array.type) else "Convert it first, as with astype(str)"
        raise SerializationError(f"cannot send the column {name!r}: {error}. {fix}.") from error
    if kind == pa.json_():
        return [None if text is None else msgspec.json.decode(text) for text in values]
    return values


def _without_nan(value: Any) -> Any:
    if type(value) is list:
        return [None if one != one else _without_nan(one) if type(one) in (list, dict) else one for one in value]  # noqa: PLR0124
    return dict(zip(value, _without_nan(list(value.values())), strict=True))


def _milliseconds(name: str, array: pa.Array) -> list[int]:
    """Integers are milliseconds already. A time without a zone is UTC, and a date is its midnight."""
    if array.null_count:
        raise ConfigError(f"timestamp={name!r} has nulls, but every record needs a time: fill or drop those rows")
    if pa.types.is_integer(array.type):
        numbers: list[int] = array.to_pylist()
        if max(numbers) > LATEST_MS:
            raise ConfigError(f"timestamp={name!r} has {max(numbers)}, which is after the year 9999: pass milliseconds")
        return numbers
    for kind in (_TIME, pa.timestamp("us")):  # text either has a zone or not
        with suppress(pa.ArrowException):
            times = array.cast(kind, safe=not pa.types.is_timestamp(array.type))
            return [micros // 1000 for micros in times.cast(pa.int64()).to_pylist()]
    raise ConfigError(
        f"timestamp={name!r} is a column of {array.type}, such as {array[0].as_py()!r}: pass one of times, dates, "
        "ISO 8601 text, or milliseconds since 1970 as integers"
    )
