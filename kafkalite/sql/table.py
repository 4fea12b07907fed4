"""A topic as a DuckDB table that decodes only what a query needs.

DuckDB accepts a `pyarrow.dataset.Dataset` as a table. For each scan, it calls `scanner` with the columns that it needs
and a filter, an Arrow expression that the scanner must apply exactly. In each chunk, the scanner first decodes the
columns of the filter, and then the other columns of the matching rows.

Arrow decides whether a condition can hold. A dataset fragment can carry a guarantee about its rows, such as `_offset <
500`, and `get_fragments(condition)` omits the fragments whose guarantee contradicts the condition. The fragments here
consist only of guarantees; their files do not exist.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.dataset as ds
from pyarrow.fs import LocalFileSystem

from kafkalite.errors import QueryError
from kafkalite.formats.tables.chunk import Chunk
from kafkalite.formats.tables.fields import REAL
from kafkalite.formats.tables.layout import EARLIEST_MS, LATEST_MS, METADATA_COLUMNS, Layout

INDEX_COLUMN: Final = ""
"""The column with a row's index in its chunk. No field has this name."""

_FORMAT: Final = ds.IpcFileFormat()
_FILE_SYSTEM: Final = LocalFileSystem()
_partition, _offset, _timestamp = map(ds.field, ("_partition", "_offset", "_timestamp"))


class ColumnTypeError(QueryError):
    """A column needs a wider type than the sample showed. After `widen`, the query can restart."""

    def __init__(self, names: Iterable[str]) -> None:
        super().__init__(
            f"{', '.join(sorted(names))} has a value whose type differs from the rows that were already returned: "
            "add ORDER BY, or convert the result to a table"
        )


class TopicTable(ds.Dataset):  # type: ignore[misc]  # pyarrow has no types
    """The records of a topic. `chunks` returns at least those that satisfy a condition."""

    def __init__(self, layout: Layout, chunks: "Callable[[Condition | None], Iterable[Chunk]]") -> None:
        self._layout = layout
        self._chunks = chunks
        self.error: Exception | None = None
        """The exception that ended a scan. DuckDB reports only its message."""

    @property
    def float_fields(self) -> list[str]:
        """The fields that have a floating-point type."""
        return [name for name, kind in self._layout.fields.items() if kind is REAL]

    def widen(self, float_fields: Iterable[str] = ()) -> None:
        """Widen these fields to floats, and those that ended the last scan. Then register the table again."""
        self._layout.widen({**dict.fromkeys(float_fields, REAL), **self._layout.learned})
        self.error = None

    @property
    def columns(self) -> list[str]:
        """The column names, in the order that users see."""
        return list(self._layout.schema.names)

    @property
    def schema(self) -> pa.Schema:
        """The columns, `_offset` first: DuckDB counts rows with the first column, which should be cheap."""
        return self._layout.select(sorted(self.columns, key=lambda name: name != "_offset"))

    def scanner(self, columns: Sequence[str] | None = None, filter: Any = None) -> "_Scan":  # noqa: A002  (Arrow's)
        """Scan these columns of the rows that satisfy a condition."""
        names = self.schema.names if columns is None else columns
        condition = None if filter is None else Condition(filter, self.schema)
        return _Scan(self._layout.select(names), self._batches(names, condition))

    def _batches(self, names: Sequence[str], condition: "Condition | None") -> Iterator[pa.RecordBatch]:
        try:
            for chunk in self._chunks(condition):
                matching = chunk if condition is None else condition.select(self._layout, chunk)
                batch = None if matching is None else self._layout.batch(matching, names)
                if self._layout.learned:
                    raise ColumnTypeError(self._layout.learned)
                if batch is not None:
                    yield batch
        except Exception as error:
            self.error = error
            raise


class _Scan:
    """The scanner object that DuckDB reads batches from."""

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

    def may_hold(self, partition: int | None, start: int, end: int, first_ms: int, last_ms: int) -> bool:
        """Return whether a record in these ranges can satisfy the condition. `partition=None` means any."""
        guarantee = (_offset >= _offset_scalar(start)) & (_offset < _offset_scalar(end))
        guarantee &= (_timestamp >= _timestamp_scalar(first_ms)) & (_timestamp <= _timestamp_scalar(last_ms))
        if partition is not None:
            guarantee &= _partition == pa.scalar(partition, METADATA_COLUMNS["_partition"])
        fragment = _FORMAT.make_fragment("", _FILE_SYSTEM, partition_expression=guarantee)
        rows = ds.FileSystemDataset([fragment], self._schema, _FORMAT, _FILE_SYSTEM)
        return any(True for _ in rows.get_fragments(self._expression))

    def select(self, layout: Layout, chunk: Chunk) -> Chunk | None:
        """Return the records of a chunk that satisfy the condition, or None if there are none."""
        offsets, times = chunk.columns.offsets, chunk.columns.timestamps_ms
        if not self.may_hold(None, min(offsets), max(offsets) + 1, min(times), max(times)):
            return None
        tested = pa.Table.from_batches([layout.batch(chunk, self.names)])
        tested = tested.append_column(INDEX_COLUMN, pa.array(range(len(offsets)), pa.int32()))
        indexes = tested.filter(self._expression)[INDEX_COLUMN].to_pylist()
        return chunk if len(indexes) == len(offsets) else chunk.pick(indexes) if indexes else None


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
