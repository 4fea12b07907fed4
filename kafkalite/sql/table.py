"""A topic as a DuckDB table that decodes only what a query needs.

DuckDB accepts a `pyarrow.dataset.Dataset` as a table. For each scan, it calls `scanner` with the columns that it needs
and a filter, an Arrow expression that the scanner must apply exactly. The scanner checks the types of
all columns that the query names in every record that it reads, also in those that the filter drops. If a column has to
widen, the scan stops, and the query is bound again to a new table.

Arrow decides whether a condition can hold. A dataset fragment can carry a guarantee about its rows, such as `_offset <
500`, and `get_fragments(condition)` omits the fragments whose guarantee contradicts the condition. The fragments here
consist only of guarantees; their files do not exist.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

import pyarrow as pa
import pyarrow.dataset as ds
from pyarrow.fs import LocalFileSystem

from kafkalite.errors import QueryError
from kafkalite.formats.tables.chunk import Chunk
from kafkalite.formats.tables.layout import EARLIEST_MS, LATEST_MS, METADATA_COLUMNS, Decoded, Layout

INDEX_COLUMN: Final = ""
"""The column with a row's index in its chunk. No other column has this name."""
SKIP_HINT: Final = "To skip such records, add WHERE _error IS NULL. To see them, select _error and _value_bytes"

_FORMAT: Final = ds.IpcFileFormat()
_FILE_SYSTEM: Final = LocalFileSystem()
_partition, _offset, _timestamp = map(ds.field, ("_partition", "_offset", "_timestamp"))


class ColumnTypeError(QueryError):
    """The columns changed after the query was bound. It must be bound again."""


class TopicTable(ds.Dataset):  # type: ignore[misc]  # pyarrow has no types
    """The records of a topic, with the columns that the layout has now.

    `chunks` returns at least the records that satisfy a condition. With `find_fields`, the query uses all fields.
    An invalid record fails a scan, unless the query `names_error` and the scan reads that column.
    """

    def __init__(
        self,
        layout: Layout,
        chunks: "Callable[[Condition | None], Iterable[Chunk]]",
        *,
        find_fields: bool = False,
        names_error: bool = False,
    ) -> None:
        self.layout = layout
        self._chunks = chunks
        self._find_fields = find_fields
        self._names_error = names_error
        self._version = layout.version
        self._schema = layout.select(sorted(layout.schema.names, key=lambda name: name != "_offset"))
        self._used = layout.named
        if find_fields:
            self._used = list(filter(layout.column, layout.schema.names))
        self.scans: list[TableScan] = []
        self.error: Exception | None = None
        """The exception that ended a scan. DuckDB reports only its message."""

    @property
    def is_stale(self) -> bool:
        """Whether the layout has changed since this table was created."""
        return self.layout.version != self._version

    @property
    def schema(self) -> pa.Schema:
        """The columns, `_offset` first: DuckDB counts rows with the first column, which should be cheap."""
        return self._schema

    def scanner(self, columns: Sequence[str] | None = None, filter: Any = None) -> "_Scanner":  # noqa: A002  (Arrow's)
        """Scan these columns of the rows that satisfy a condition."""
        names = self._schema.names if columns is None else list(columns)
        scan = TableScan(None if filter is None else Condition(filter, self._schema))
        self.scans.append(scan)
        return _Scanner(pa.schema(map(self._schema.field, names)), self._batches(names, scan))

    def _batches(self, names: list[str], scan: "TableScan") -> Iterator[pa.RecordBatch]:
        try:
            for chunk in self._chunks(scan.condition):
                yield from self._read(chunk, names, scan)
            scan.is_finished = True
        except Exception as error:
            self.error = error
            raise

    def _read(self, chunk: Chunk, names: list[str], scan: "TableScan") -> Iterator[pa.RecordBatch]:
        """Check all records of a chunk, and convert those that satisfy the scan's condition."""
        condition = scan.condition
        first_names = names
        if condition is not None:
            # The other columns are converted later, and only for the records that satisfy the condition.
            needed = {*condition.names, "_offset"}
            if "_value" in names:
                needed.add("_value")
            first_names = list(needed)

        decoded = self._decode(chunk, first_names, [*names, *self._used])
        accepts_invalid = self._names_error and "_error" in (*first_names, *names)
        if (decoded.invalid or decoded.unreadable) and not accepts_invalid:
            self._refuse_invalid(chunk, decoded, condition)

        if condition is None:
            yield decoded.batch
        elif indexes := condition.matching(decoded.batch):
            matching = chunk if len(indexes) == len(decoded.batch) else chunk.pick(indexes)
            yield self._decode(matching, names).batch

    def _decode(self, chunk: Chunk, names: Sequence[str], checked: Sequence[str] = ()) -> Decoded:
        decoded = self.layout.read(chunk, names, find_fields=self._find_fields, checked=checked)
        if self.is_stale:
            raise ColumnTypeError(f"the columns of topic {self.layout.topic!r} changed")
        return decoded

    def _refuse_invalid(self, chunk: Chunk, decoded: Decoded, condition: "Condition | None") -> None:
        """Raise `QueryError` for the first invalid record that the condition does not certainly exclude."""
        problems = decoded.invalid | decoded.unreadable
        indexes = set(problems)
        if condition is not None and set(condition.names) <= METADATA_COLUMNS.keys() - {"_value"}:
            indexes &= set(condition.matching(decoded.batch, or_null_key=True))

        if indexes:
            index = min(indexes)
            raise QueryError(f"topic {self.layout.topic!r}, {chunk.place(index)}: {problems[index]}. {SKIP_HINT}")


@dataclass
class TableScan:
    """The progress of one scan of a table."""

    condition: "Condition | None"
    is_finished: bool = False


class _Scanner:
    """The object that DuckDB reads batches from."""

    def __init__(self, schema: pa.Schema, batches: Iterator[pa.RecordBatch]) -> None:
        self._schema = schema
        self._batches = batches

    def to_reader(self) -> pa.RecordBatchReader:
        """Return the batches as an Arrow stream."""
        return pa.RecordBatchReader.from_batches(self._schema, self._batches)


class Condition:
    """A filter on rows, and the columns that it uses."""

    def __init__(self, expression: Any, schema: pa.Schema) -> None:
        self._expression = expression
        self._schema = schema
        text = str(expression)
        self.names = [name for name in schema.names if name in text and _uses_column(expression, schema, name)]

    def has_single_key(self) -> bool:
        """Return whether the condition requires `_key` to equal a value."""
        return ds.get_partition_keys(self._expression).get("_key") is not None

    def key(self, layout: Layout) -> bytes | None:
        """Return the key that all records that satisfy the condition have, if it is certain."""
        equal: dict[str, Any] = ds.get_partition_keys(self._expression)
        return equal.get("_key_bytes", layout.key_bytes(equal.get("_key")))

    def may_hold(self, partition: int | None, start: int, end: int, first_ms: int, last_ms: int) -> bool:
        """Return whether a record in these ranges can satisfy the condition. `partition=None` means any."""
        guarantee = (_offset >= _offset_scalar(start)) & (_offset < _offset_scalar(end))
        guarantee &= (_timestamp >= _timestamp_scalar(first_ms)) & (_timestamp <= _timestamp_scalar(last_ms))
        if partition is not None:
            guarantee &= _partition == pa.scalar(partition, METADATA_COLUMNS["_partition"])
        fragment = _FORMAT.make_fragment("", _FILE_SYSTEM, partition_expression=guarantee)
        rows = ds.FileSystemDataset([fragment], self._schema, _FORMAT, _FILE_SYSTEM)
        return any(True for _ in rows.get_fragments(self._expression))

    def matching(self, rows: pa.RecordBatch, *, or_null_key: bool = False) -> list[int]:
        """Return the indexes of the rows that satisfy the condition, or optionally use a key that is null."""
        expression = self._expression
        if or_null_key and "_key" in self.names:  # the key may be the part that cannot be decoded
            expression |= ds.field("_key").is_null()
        numbered = pa.Table.from_batches([rows]).append_column(INDEX_COLUMN, pa.array(range(len(rows)), pa.int32()))
        return list(numbered.filter(expression)[INDEX_COLUMN].to_pylist())


def _uses_column(expression: Any, schema: pa.Schema, name: str) -> bool:
    """Return whether an expression uses a column: Arrow rejects the expression without it."""
    try:
        schema.remove(schema.get_field_index(name)).empty_table().filter(expression)
    except pa.ArrowInvalid:
        return True
    return False


def _offset_scalar(offset: int | None) -> pa.Scalar:
    return pa.scalar(offset, METADATA_COLUMNS["_offset"])  # with a type, Arrow does not try to import pandas


def _timestamp_scalar(timestamp_ms: int) -> pa.Scalar:
    return pa.scalar(min(max(timestamp_ms, EARLIEST_MS), LATEST_MS) * 1000, METADATA_COLUMNS["_timestamp"])
