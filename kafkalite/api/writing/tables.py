"""`append_table` and `send_table`: turns the rows of a table into keys and values. Needs pyarrow (extra `sql`).

JSON has fewer types than Arrow, so the columns' SQL types are stored in the topic's *declaration*
(`formats.tables.declared`). SQL then returns a timestamp as a timestamp.
"""

import re
import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import lru_cache
from types import NoneType
from typing import Any, Final, NamedTuple

import msgspec
import pyarrow as pa
from pyarrow import compute

from kafkalite.api.writing.dropped_fields import dropped_fields
from kafkalite.api.writing.record_columns import record_columns
from kafkalite.backend.encoder import TopicEncoder
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import ConfigError, DeserializationError, SerializationError, StorePermissionError
from kafkalite.formats.serde import BatchSerde, SerializedColumn, recorded, resolve_key, serialize_column
from kafkalite.formats.serde.plain import BytesSerde, IntSerde
from kafkalite.formats.serde.spec import OptionalSerde
from kafkalite.formats.serde.typed import JSON, TypedSerde
from kafkalite.formats.tables import declared, fields
from kafkalite.formats.tables.chunk import size_of
from kafkalite.formats.tables.columns import NEEDS_ESCAPE
from kafkalite.formats.tables.kinds import MAX_DIGITS, MISFIT, UNKNOWN, as_text
from kafkalite.formats.tables.layout import LATEST_MS
from kafkalite.formats.tables.loading import declared_type
from kafkalite.runtime.log import warn_caller

COMMIT_ROWS: Final = 10_000
COMMIT_BYTES: Final = 8 * 1024 * 1024
"""The approximate limit on the rows of one commit, measured in Arrow's format."""
MAX_GROWTH: Final = 16
"""How many times as large as in Arrow's format rows are expected to be as records, which repeat the column names."""
TIME_REWRITES: Final = ((r"(\.\d{6})\d+", r"\1"), (" UTC$", "Z"), (" ([-+])", r"\1"))
"""Patterns and their replacements. Arrow refuses a time with more than six decimals, or a space before its zone."""
_COMPACT_TIME: Final = re.compile(r"20\d\d(0[1-9]|1[0-2])[0-3]\d[0-2]\d[0-5]\d")
MIN_INTEGER_TIMESTAMP_MS: Final = 365 * 24 * 60 * 60 * 1000
"""The start of 1971. A smaller integer is almost certainly Unix seconds, or a date such as 20240304."""

UNKNOWN_TYPE: Final = UNKNOWN.name
"""The stored type of a column whose type SQL must infer from the values."""

_CONVERT_TO_TIMES: Final = (
    "convert it to times in its own unit. For Unix seconds, use pandas.to_datetime(column, unit='s'), "
    "polars.from_epoch(column, 's') or Arrow's column.cast(pyarrow.timestamp('s'))"
)
_MICROSECOND: Final = timedelta(microseconds=1)
_UTC_TIMESTAMP: Final = pa.timestamp("us", tz="UTC")
_SQL_TYPES: Final = {
    **{kind.arrow: name for name, kind in declared.SCALARS.items() if not kind.needs_cast},
    **dict.fromkeys((pa.float16(), pa.float32()), "DOUBLE"),
    **dict.fromkeys((pa.large_string(), pa.string_view()), "VARCHAR"),
    **dict.fromkeys((pa.large_binary(), pa.binary_view()), "BLOB"),
    pa.date64(): "DATE",
    pa.uuid(): "UUID",
}
"""The name of the SQL type, by Arrow type."""
_EXACT_INTEGERS_END: Final = {pa.float16(): 2**11, pa.float32(): 2**24, pa.float64(): 2**53}
"""The number from which several integers round to the same float, by Arrow type."""


class Rows(NamedTuple):
    """The records of one commit."""

    values: Sequence[Any]
    keys: Sequence[Any] | None
    timestamps_ms: Sequence[int] | None


class TableRows:
    """The rows of a table, as the keys and values that a topic's serdes take. Iteration yields one commit at a time."""

    def __init__(
        self,
        table: Any,
        key: str | None,
        timestamp: str | None,
        serdes: Sequence[BatchSerde[Any]],
        topic: TopicState,
        max_commit_bytes: int,
    ) -> None:
        self._commit_bytes = min(COMMIT_BYTES, max_commit_bytes // MAX_GROWTH)
        self._topic_name = topic.name
        self._key_format, self._value_format = topic.formats
        self._reader = _open_table(table)
        self._key_column = key
        self._timestamp_column = timestamp
        self._key_serde, self._value_serde = map(_without_optional, serdes)
        self._types = {field.name: _representable_type(field.type) for field in self._reader.schema}

        for name, count in Counter(self._reader.schema.names).items():
            if count > 1:
                raise ConfigError(f"the table has {count} columns named {name!r}: rename them")
        for argument, column in (("key", key), ("timestamp", timestamp)):
            if column is not None and not (isinstance(column, str) and column in self._types):
                raise ConfigError(f"{argument}={column!r} is not a column: pass one of {', '.join(self._types)}")

        arguments = [name for name, column in (("_key", key), ("_timestamp", timestamp)) if column == name]
        omitted = record_columns(self._reader.schema, arguments, _class_fields(self._value_serde))
        self._field_types = {name: arrow_type for name, arrow_type in self._types.items() if name not in omitted}
        """The types of the columns that become fields of the values."""

    def __iter__(self) -> Iterator[Rows]:
        if not self._types:  # Arrow lets a table without columns have a length.
            return
        for batch in self._reader:
            rows_within_size = self._commit_bytes * len(batch) // max(1, batch.nbytes)
            rows_per_commit = max(1, min(COMMIT_ROWS, rows_within_size))
            for start in range(0, len(batch), rows_per_commit):
                yield self._convert(batch.slice(start, rows_per_commit))

    def _convert(self, batch: pa.RecordBatch) -> Rows:
        columns = {
            name: _python_values(name, batch[name], arrow_type)
            for name, arrow_type in self._types.items()
            if name in self._field_types or name == self._key_column
        }

        keys = None
        if self._key_column is not None:
            keys = columns[self._key_column]
            key_type = self._types[self._key_column]
            if _may_have_nan(key_type):
                keys = _without_nan(keys)
            if pa.types.is_floating(key_type) and _distinguishes_integers(self._key_serde):
                keys = _whole_floats_as_integers(self._key_column, keys, key_type)
            if isinstance(self._key_serde, BytesSerde):
                keys = self._raw_keys(keys)

        timestamps_ms = None
        if self._timestamp_column is not None:
            timestamps_ms = column_timestamps_ms(self._timestamp_column, batch[self._timestamp_column])

        field_columns = {name: columns[name] for name in self._field_types}
        return Rows(self._values(batch, field_columns), keys, timestamps_ms)

    def _raw_keys(self, keys: list[Any]) -> list[bytes | None]:
        """Encode keys for a handle without a key type, in the topic's format."""
        if self._key_format in ("json", "msgpack"):
            encode = resolve_key(recorded.serde_of(self._key_format)).serialize
        else:
            encode = self._key_from_text

        if self._key_format == recorded.RAW and set(map(type, keys)) <= {str, NoneType}:
            return [None if key is None else key.encode() for key in keys]  # Inlined for speed: it is the usual case.

        raw_keys = []
        for key in keys:
            if key is None or isinstance(key, bytes):
                raw_keys.append(key)
            else:
                raw_keys.append(encode(key))
        return raw_keys

    def _key_from_text(self, key: Any) -> bytes:
        """Encode a key as if a user had typed its text. Raises `SerializationError` unless that fits the format."""
        return recorded.from_text(self._topic_name, "key", self._key_format, as_text(key).encode())

    def _values(self, batch: pa.RecordBatch, columns: dict[str, list[Any]]) -> Sequence[Any]:
        """Return each row in the form that the handle's value serde takes: bytes, a dict, or an object of its type."""
        serde = self._value_serde
        is_raw = isinstance(serde, BytesSerde)
        is_json = isinstance(serde, TypedSerde) and serde.format == "json"
        if not is_raw and not is_json:
            return _as_rows(columns, len(batch))

        # For a handle without a value type, the rows are serialized here, in the topic's format.
        if is_raw and self._value_format == "msgpack":
            return recorded.serde_of("msgpack").serialize_many(_as_rows(columns, len(batch)))
        if is_raw:
            # The rows will be JSON. This raises `TopicSettingsError` if the topic's format does not accept that.
            recorded.check_format(self._topic_name, "value", self._value_format, "json")

        # JSON has no NaN.
        may_have_infinity = False
        for name, arrow_type in self._field_types.items():
            if _may_have_nan(arrow_type) and not _is_all(compute.is_finite, batch[name]):
                columns[name] = _without_nan(columns[name])
                may_have_infinity |= not _is_all(_is_not_infinite, batch[name])

        documents: Sequence[Any] | None = None if may_have_infinity else _encode_unchecked(columns)
        if documents is None:
            rows = _as_rows(columns, len(batch))
            if serde == JSON:
                return rows
            documents = JSON.serialize_many(rows)  # type: ignore[attr-defined]  # users see only a `Serde`
        if is_raw or serde == JSON:
            return SerializedColumn(documents)

        # Reading the JSON back validates the rows, and converts them to the handle's type.
        assert isinstance(serde, TypedSerde)
        try:
            values = serde.deserialize_many(documents)
        except DeserializationError as error:
            raise SerializationError(f"a row does not have the topic's type: {error}") from error

        if names := dropped_fields(serde, documents, values):
            raise SerializationError(
                f"{serde.name} has no field for {', '.join(map(repr, names))}, so that data would be lost: add the "
                "fields to the class, remove them from the table, or open the topic with value=dict"
            )
        return values

    def serialized(self, encoder: TopicEncoder[Any, Any], check: Callable[[int], None]) -> Rows:
        """Return all rows, with serialized keys and values. `check` gets their size so far, and raises to stop."""
        values = SerializedColumn()
        keys = SerializedColumn()
        timestamps_ms: list[int] = []
        size = 0
        for rows in self:
            raw_keys = serialize_column(encoder.key_serde, rows.keys or (), "keys", len(values))
            raw_values = serialize_column(encoder.value_serde, rows.values, "values", len(values))
            keys += raw_keys
            values += raw_values
            timestamps_ms += rows.timestamps_ms or ()

            size += size_of(raw_values) + size_of(raw_keys)
            check(size)
        return Rows(values, keys or None, timestamps_ms or None)

    def sql_types(self) -> tuple[tuple[str, str], ...]:
        """Return the name of each column, and the SQL type to store for it."""
        return tuple((name, _sql_type(arrow_type)) for name, arrow_type in self._field_types.items())


def store_types(store: Any, topic: Any, sql_types: Iterable[tuple[str, str]]) -> None:
    """Add the types that the topic's declaration lacks, unless it is fixed. Only warn if that is not permitted."""
    old_declaration = declared.read_declaration(store, topic.name, topic.topic_id)
    types = {} if old_declaration is None else dict(old_declaration.types)
    for name, sql_type in sql_types:
        if types.get(name, UNKNOWN_TYPE) == UNKNOWN_TYPE:
            types[name] = sql_type

    # `imported` records that `append_table` has written to the topic.
    declaration = declared.Declaration(topic.topic_id, types, fixed=False, imported=True)
    if old_declaration is not None and (old_declaration.fixed or old_declaration == declaration):
        return

    try:
        catalog = store.topic(declared.TOPIC, partitions=1, cleanup_policy="compact")
        catalog.append(msgspec.json.encode(declaration), key=declared.KEY_PREFIX + topic.name.encode())
    except StorePermissionError as error:
        message = f"SQL will read the times and decimals of {topic.name!r} as text: their types cannot be stored"
        warn_caller(f"{message} ({error})")


def _without_optional(serde: BatchSerde[Any]) -> BatchSerde[Any]:
    """Return the serde of `T` for that of `T | None`, and any other serde unchanged."""
    if isinstance(serde, OptionalSerde):
        return serde.inner
    return serde


def _class_fields(serde: BatchSerde[Any]) -> Collection[str]:
    """Return the names of the fields that a value serde's type has."""
    if not isinstance(serde, TypedSerde):
        return ()
    return fields.of_type(declared_type(serde)).fields


def _distinguishes_integers(key_serde: BatchSerde[Any]) -> bool:
    """Return whether a key serde is known to treat 7 and 7.0 differently, and does not ask for floats."""
    if isinstance(key_serde, TypedSerde):
        return key_serde.tp is not float
    return isinstance(key_serde, BytesSerde | IntSerde)


def _whole_floats_as_integers(name: str, keys: list[Any], arrow_type: pa.DataType) -> list[Any]:
    """Return the keys with 7 in place of 7.0. Raises `SerializationError` for a key that may have been rounded.

    pandas turns integers into floats if one is missing, so the same id can have either type in the chunks of a file.
    """
    end = _EXACT_INTEGERS_END[arrow_type]
    exact_keys = []
    for key in keys:
        if key is None or not key.is_integer():
            exact_keys.append(key)
        elif abs(key) < end:
            exact_keys.append(int(key))
        else:
            raise SerializationError(
                f"key={name!r} has the float {key!r}, which is too large to be an exact id: read the column as "
                f"integers or text, as with pandas.read_csv(…, dtype={{{name!r}: 'Int64'}})"
            )
    return exact_keys


def _encode_unchecked(columns: dict[str, list[Any]]) -> list[bytes] | None:
    """Return each row as `JSON` serializes it, but without its search for infinity, and without a dict for each row.

    Returns None if that is not possible. `JSON` itself then serializes the rows, or says what is wrong with them.
    """
    if not columns or any(map(NEEDS_ESCAPE.search, columns)):
        return None
    rows = map(_row_class(tuple(columns)), *columns.values(), strict=True)
    try:
        return list(map(msgspec.json.Encoder().encode, rows))
    except (TypeError, *MISFIT):
        return None


@lru_cache(maxsize=64)
def _row_class(names: tuple[str, ...]) -> type[msgspec.Struct]:
    rename = {f"c{number}": name for number, name in enumerate(names)}
    return msgspec.defstruct("Row", list(rename), rename=rename, gc=False)


def _as_rows(columns: dict[str, list[Any]], count: int) -> list[dict[str, Any]]:
    """Transpose columns into one dict for each row."""
    # Copying a dict that has all keys, and then filling it, is faster than building each one.
    empty_row = dict.fromkeys(columns)
    rows = [empty_row.copy() for _ in range(count)]
    for name, values in columns.items():
        for row, value in zip(rows, values, strict=True):
            row[name] = value
    return rows


def _sql_type(arrow_type: pa.DataType) -> str:
    """Return the SQL type to store for a column, or `UNKNOWN_TYPE` to let its values decide.

    FLOAT and STRUCT are never stored, because they would hide digits or fields of later values.
    """
    if pa.types.is_decimal(arrow_type) and 0 <= arrow_type.scale <= arrow_type.precision <= MAX_DIGITS:
        return f"DECIMAL({arrow_type.precision},{arrow_type.scale})"
    if pa.types.is_list(arrow_type):
        element_type = _sql_type(arrow_type.value_type)
        if element_type != UNKNOWN_TYPE:
            return f"{element_type}[]"
    return _SQL_TYPES.get(arrow_type, UNKNOWN_TYPE)


def is_pandas(table: object) -> bool:
    """Return whether a table is a pandas frame. A program that has one has imported pandas, which is optional."""
    frame_type = getattr(sys.modules.get("pandas"), "DataFrame", None)
    return frame_type is not None and isinstance(table, frame_type)


def _open_table(table: Any) -> pa.RecordBatchReader:
    """Return any kind of table as an Arrow stream. Raises `SerializationError`."""
    try:
        if is_pandas(table):
            table = _from_pandas(table)
        reader = pa.RecordBatchReader.from_stream(table)
    except ConfigError:
        raise
    except (TypeError, ValueError, OverflowError, pa.ArrowException) as error:
        raise SerializationError(
            f"cannot read the {type(table).__name__} as a table: {error}. Pass a pandas or Polars DataFrame, or an "
            "object with __arrow_c_stream__, with one type in each column."
        ) from error
    return with_pandas_index(reader, getattr(table, "num_rows", None))


def with_pandas_index(reader: pa.RecordBatchReader, row_count: int | None) -> pa.RecordBatchReader:
    """Give a stream that pandas has written, as to Parquet, the columns that `append_table` stores for the frame.

    pandas saves an index of consecutive integers only as a range in the schema's metadata, and any other as a column.
    `row_count` is the length of the stream, if it is known. Raises `SerializationError` unless the range has it too.
    """
    metadata = reader.schema.pandas_metadata or {}
    indexes = metadata.get("index_columns", [])
    if not indexes:
        return reader

    # An unnamed index of integers only numbers the rows.
    unnamed = [column.get("field_name") for column in metadata.get("columns", []) if column["name"] is None]
    row_numbers = [
        field.name
        for field in reader.schema
        if field.name in indexes and field.name in unnamed and pa.types.is_signed_integer(field.type)
    ]
    stored_fields = [field for field in reader.schema if field.name not in row_numbers]
    batches = (batch.drop_columns(row_numbers) for batch in reader)

    index = indexes[0]  # A range is never one of several levels.
    is_named_range = isinstance(index, dict) and index["name"] is not None
    if not is_named_range or str(index["name"]) in reader.schema.names:
        return pa.RecordBatchReader.from_batches(pa.schema(stored_fields), batches)

    name = str(index["name"])
    numbers = range(index["start"], index["stop"], index["step"])
    if len(numbers) != row_count:
        raise SerializationError(
            f"the pandas index {name!r} is saved only as {numbers}, which cannot be matched with these rows: pass the "
            "whole table, or save the frame with index=True. To omit the index, call replace_schema_metadata() on the "
            "Arrow table"
        )
    schema = pa.schema([pa.field(name, pa.int64()), *stored_fields])
    return pa.RecordBatchReader.from_batches(schema, _with_first_column(batches, name, numbers))


def _with_first_column(batches: Iterable[pa.RecordBatch], name: str, numbers: range) -> Iterator[pa.RecordBatch]:
    start = 0
    for batch in batches:
        end = start + len(batch)
        yield batch.add_column(0, name, pa.array(numbers[start:end], pa.int64()))
        start = end


def _from_pandas(frame: Any) -> pa.Table:
    """Convert a pandas DataFrame. Each index level becomes a column, unless it repeats one or numbers the rows."""
    levels = []
    for level, name in enumerate(frame.index.names):
        if name in frame.columns:
            if not frame.index.get_level_values(level).equals(frame.set_index(name).index):
                raise ConfigError(
                    f"the index and a column are both named {name!r}, but differ: rename the index with rename_axis(), "
                    "or omit it with reset_index(drop=True)"
                )
            continue
        is_row_number = name is None and frame.index.get_level_values(level).dtype.kind == "i"
        if not is_row_number:
            levels.append(level)

    if levels:
        frame = frame.reset_index(levels)
    return pa.Table.from_pandas(frame, preserve_index=False)


def _representable_type(arrow_type: pa.DataType) -> pa.DataType:
    """Return the nearest type that Python's values can represent: without categories, nanoseconds and local times."""
    types = pa.types
    if types.is_dictionary(arrow_type):
        return _representable_type(arrow_type.value_type)

    if types.is_timestamp(arrow_type):
        return _UTC_TIMESTAMP if arrow_type.tz else pa.timestamp("us")
    if types.is_time(arrow_type):
        return pa.time64("us")
    if types.is_duration(arrow_type):
        return pa.duration("us")

    if types.is_list(arrow_type) or types.is_large_list(arrow_type) or types.is_fixed_size_list(arrow_type):
        return pa.list_(_representable_type(arrow_type.value_type))
    if types.is_struct(arrow_type):
        return pa.struct({field.name: _representable_type(field.type) for field in arrow_type})
    return arrow_type


def _python_values(name: str, array: pa.Array, arrow_type: pa.DataType) -> list[Any]:
    """Convert a column to Python's values for `arrow_type`. Raises `SerializationError` if that would lose data."""
    # Converting maps to dicts disables Arrow's fast path, so ask for it only if the column can contain a map.
    maps_as_pydicts = "strict" if pa.types.is_nested(arrow_type) else None
    type_name = str(arrow_type)  # This includes the names of nested types.

    try:
        # For the types of pandas itself, such as periods, Arrow has only the internal numbers.
        if pandas_type := re.search(r"extension<(pandas\.\w+)", type_name):
            raise ValueError(f"{pandas_type[1]} is not supported")
        if re.search(r"(timestamp|time\d\d|duration)\[", type_name):
            array = array.cast(arrow_type)
        if pa.types.is_timestamp(arrow_type):
            return _datetimes(array)
        values: list[Any] = array.to_pylist(maps_as_pydicts=maps_as_pydicts)
    except (ValueError, KeyError, OverflowError, pa.ArrowException) as error:
        has_nanoseconds = "[ns" in str(array.type)
        advice = "Round it to microseconds" if has_nanoseconds else "Convert it first, as with astype(str)"
        raise SerializationError(f"cannot send the column {name!r}: {error}. {advice}.") from error

    if arrow_type == pa.json_():
        return [None if text is None else msgspec.json.decode(text) for text in values]
    return values


def _datetimes(array: pa.Array) -> list[Any]:
    """Return timestamps in microseconds as `to_pylist` does, which is slow because it looks up the zone for each."""
    epoch = pa.scalar(0, array.type).as_py()
    numbers = array.cast(pa.int64()).to_pylist()
    return [None if number is None else epoch + _MICROSECOND * number for number in numbers]


def _is_all(test: Callable[[pa.Array], pa.Array], array: pa.Array) -> bool:
    """Return whether a column is one of plain floats, all of which pass a test."""
    return array.type in (pa.float32(), pa.float64()) and not test(array).false_count


def _is_not_infinite(array: pa.Array) -> pa.Array:
    return compute.invert(compute.is_inf(array))


def _may_have_nan(arrow_type: pa.DataType) -> bool:
    """Return whether a type may have floats. Searching its name also finds those inside lists and structs."""
    return re.search("float|double|extension", str(arrow_type)) is not None


def _without_nan(values: Iterable[Any]) -> list[Any]:
    """Return the values with None in place of each NaN, also inside lists and dicts."""
    clean_values: list[Any] = []
    for value in values:
        if value != value:  # noqa: PLR0124  (only NaN differs from itself)
            clean_values.append(None)
        elif type(value) is list:
            clean_values.append(_without_nan(value))
        elif type(value) is dict:
            fields = zip(value.keys(), _without_nan(value.values()), strict=True)
            clean_values.append(dict(fields))
        else:
            clean_values.append(value)
    return clean_values


def check_milliseconds(name: str, array: pa.Array | pa.ChunkedArray, advice: str) -> None:
    """Raise `ConfigError` with `advice` unless a column's integers are plausible as milliseconds since the Unix epoch.

    Records that are dated 1970 by mistake would be deleted as soon as the topic's retention is applied.
    """
    extremes = compute.min_max(array).as_py()
    if extremes["min"] is None:
        return

    if extremes["min"] < MIN_INTEGER_TIMESTAMP_MS:
        number, period = extremes["min"], "in 1970 or earlier"
    elif extremes["max"] > LATEST_MS:
        number, period = extremes["max"], "after the year 9999"
    elif all(_COMPACT_TIME.fullmatch(str(extreme)) for extreme in extremes.values()):
        number, period = extremes["min"], "in 1976, but looks like YYYYMMDDhhmm"
    else:
        return
    raise ConfigError(f"the timestamp column {name!r} has {number}, which as milliseconds is {period}: {advice}")


def column_timestamps_ms(name: str, array: pa.Array) -> list[int]:
    """Convert a column to milliseconds since the Unix epoch. Raises `ConfigError`.

    Integers already are milliseconds. A time without a zone is UTC, and a date stands for its midnight.
    """
    if array.null_count:
        raise ConfigError(f"timestamp={name!r} has nulls, but every record needs a time: fill or drop those rows")

    if pa.types.is_dictionary(array.type):
        array = array.dictionary_decode()

    if pa.types.is_integer(array.type):
        check_milliseconds(name, array, _CONVERT_TO_TIMES)
        timestamps_ms: list[int] = array.to_pylist()
        return timestamps_ms

    if array.type in (pa.string(), pa.large_string()):
        for pattern, replacement in TIME_REWRITES:
            array = compute.replace_substring_regex(array, pattern, replacement)

    # Arrow casts text with a zone only to a type with a zone, and text without one only to a type without. Try both.
    may_drop_nanoseconds = pa.types.is_timestamp(array.type)
    for timestamp_type in (_UTC_TIMESTAMP, pa.timestamp("us")):
        with suppress(pa.ArrowException):
            times = array.cast(timestamp_type, safe=not may_drop_nanoseconds)
            return [microseconds // 1000 for microseconds in times.cast(pa.int64()).to_pylist()]

    raise ConfigError(
        f"timestamp={name!r} is a column of {array.type}, such as {array[0].as_py()!r}: pass one of times, dates, "
        f"ISO 8601 text, or milliseconds since 1970 as integers. If it has other numbers, {_CONVERT_TO_TIMES}"
    )
