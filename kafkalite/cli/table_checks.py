"""Checks that a topic will accept the rows of a table file, before any is stored. Needs pyarrow (extra `sql`)."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Sequence
from functools import reduce
from typing import Any, Final

import msgspec
import pyarrow as pa
from pyarrow import compute

import kafkalite
from kafkalite import config
from kafkalite.api.writing.tables import check_milliseconds, column_timestamps_ms
from kafkalite.cli.csv_layout import TableError
from kafkalite.cli.table_options import TableOptions
from kafkalite.formats.serde import recorded
from kafkalite.formats.tables.kinds import as_text
from kafkalite.formats.tables.layout import LATEST_MS
from kafkalite.system import clock

MAX_ESCAPED_BYTES: Final = 6
"""The most that one byte of text takes in JSON."""
MAX_SCALAR_BYTES: Final = 40
"""The most that a number or a time takes in JSON, with its punctuation."""

_MICROSECONDS: Final = {"s": 1_000_000, "ms": 1000, "us": 1, "ns": 0.001}
_UNIT_ADVICE: Final = "pass --timestamp-unit s, ms, us or ns, or for dates such as 20240304, --column-type NAME=date"


class RowChecks:
    """The limits of a topic. The checks raise `TableError` or `KafkaliteError`."""

    def __init__(self, topic: kafkalite.Topic[Any, Any], options: TableOptions) -> None:
        settings = topic.settings
        self.max_record_bytes: int = min(settings["max_message_bytes"], config.MAX_RECORD_BYTES)
        self._topic_name = topic.name
        self._key_format, self._value_format = topic.formats
        self._needs_keys = "compact" in settings["cleanup_policy"]
        self._max_future_ms = config.max_future_ms(settings)
        self._options = options

    def check_names(self, names: Sequence[str]) -> None:
        """Check that the columns' names are distinct, and include those in the options."""
        for name, count in Counter(names).items():
            if count > 1:
                raise TableError(f"it has {count} columns named {name!r}: give each column its own name")

        options = self._options
        mentions = [("--key-column", options.key_column), ("--timestamp-column", options.timestamp_column)]
        mentions += [("--column-type", name) for name in options.column_types]
        for option, column in mentions:
            if column is not None and column not in names:
                raise TableError(f"{option} {column!r} is not a column: pass one of {', '.join(names)}")
        if self._needs_keys and options.key_column is None:
            raise TableError(f"topic {self._topic_name!r} is compacted, so every record needs a key: pass --key-column")

    def check_keys(self, keys: pa.Array) -> None:
        """Check that no key is missing in a compacted topic, and that all have the topic's format."""
        if self._needs_keys and keys.null_count:
            raise TableError(f"the key is empty, but topic {self._topic_name!r} is compacted: fill or remove the row")
        if self._key_format in ("int", "uuid"):
            for key in keys.drop_null().to_pylist():
                if not isinstance(key, bytes):
                    recorded.from_text(self._topic_name, "key", self._key_format, as_text(key).encode())

    def check_timestamps(self, values: pa.Array) -> None:
        """Check that the timestamp column has a plausible time in each row."""
        name = str(self._options.timestamp_column)
        if values.null_count:
            raise TableError(
                f"the timestamp column {name!r} is empty, but a record needs a time: fill or remove the row"
            )

        times = apply_unit(values, self._options.timestamp_unit)
        if pa.types.is_integer(times.type):
            check_milliseconds(name, times, _UNIT_ADVICE.replace("NAME", name))
        elif pa.types.is_floating(times.type):
            raise TableError(f"the timestamp column {name!r} has {times[-1]}: pass --timestamp-unit s, ms, us or ns")

        timestamps_ms = column_timestamps_ms(name, times)
        if min(timestamps_ms) < 0:
            problem = "before 1970: correct it, or omit --timestamp-column"
        elif max(timestamps_ms) - clock.now_ms() > self._max_future_ms:
            problem = "too far in the future: correct it, or increase the topic's message_timestamp_after_max_ms"
        else:
            return
        raise TableError(f"the timestamp column {name!r} has {values[-1]}, which is {problem}")

    def check_sizes(self, rows: pa.RecordBatch, decode: Callable[[pa.RecordBatch], pa.RecordBatch]) -> None:
        """Check that each row fits into a record. `decode` returns the values of the few that may not."""
        cell_sizes = [compute.binary_length(cells) for cells in rows.columns if has_length(cells.type)]
        if not cell_sizes:
            return

        # A key repeats one cell, hence the additional byte.
        name_bytes = len(msgspec.json.encode(rows.schema.names))
        safe_size = (self.max_record_bytes - name_bytes - MAX_SCALAR_BYTES * rows.num_columns) // (
            MAX_ESCAPED_BYTES + 1
        )
        is_large = compute.greater(reduce(compute.add, cell_sizes), safe_size)
        if not is_large.true_count:
            return

        encode = msgspec.msgpack.encode if self._value_format == "msgpack" else msgspec.json.encode
        for row in decode(rows.filter(is_large)).to_pylist():
            key = row.get(self._options.key_column)
            size = len(encode(row)) + (0 if key is None else len(as_text(key).encode()))
            if size > self.max_record_bytes:
                largest = max(row, key=lambda name: len(encode(row[name])))
                raise TableError(
                    f"a record of {size:,} bytes exceeds max_message_bytes={self.max_record_bytes} of topic "
                    f"{self._topic_name!r}: increase that limit, or shorten the cell in the column {largest!r}"
                )


def check_rows(rows: pa.RecordBatch, check: Callable[[pa.RecordBatch], None], place_of: Callable[[int], str]) -> None:
    """Run a check. If it fails, raise `TableError` with the place of the first row that makes it fail."""

    def refusal_of(count: int) -> Exception | None:
        try:
            check(rows.slice(0, count))
        except (TableError, kafkalite.KafkaliteError) as error:
            return error
        return None

    if len(rows) and refusal_of(len(rows)):
        index = bisect_left(range(1, len(rows) + 1), x=True, key=lambda count: refusal_of(count) is not None)
        raise TableError(str(refusal_of(index + 1)), place_of(index))


def apply_unit(values: pa.Array, unit: str | None) -> pa.Array:
    """Convert Unix times to times. Nanoseconds become ISO 8601 text, because a stored time has only microseconds."""
    is_integer = pa.types.is_integer(values.type)
    if unit is None or not (is_integer or pa.types.is_floating(values.type)):
        return values

    try:
        if is_integer and unit == "ns":
            texts = values.cast(pa.int64()).cast(pa.timestamp("ns", "UTC")).cast(pa.string())
            return compute.replace_substring(texts, " ", "T")
        numbers = values.cast(pa.int64() if is_integer else pa.float64())
        microseconds = compute.round(compute.multiply_checked(numbers, _MICROSECONDS[unit])).cast(pa.int64())
    except pa.ArrowInvalid:
        microseconds = None
    if microseconds is None or (compute.max(compute.abs(microseconds)).as_py() or 0) > LATEST_MS * 1000:
        raise TableError(f"the timestamp {values[-1]} is out of range in {unit}: pass another --timestamp-unit")
    return microseconds.cast(pa.timestamp("us", "UTC"))


def has_length(arrow_type: pa.DataType) -> bool:
    """Return whether a type is text or bytes."""
    return arrow_type in (pa.string(), pa.large_string(), pa.binary(), pa.large_binary())
