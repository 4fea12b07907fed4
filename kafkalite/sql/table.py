"""A topic as a table for DuckDB, which decodes no more of it than a query needs.

DuckDB takes a `pyarrow.dataset.Dataset` as a table. For each scan it calls `scanner` with the columns that it needs,
and with a filter: a condition that each row must fulfil, as an expression of Arrow. The scanner has to apply it
exactly. Of each chunk, it decodes first what the condition needs, then the other columns of the rows that fulfil it.

Arrow itself says whether a condition is possible. A fragment of a dataset can have a guarantee about its rows, such as
`_offset < 500`, and `get_fragments(condition)` leaves out fragments whose guarantee excludes the condition. The
fragments here are nothing but guarantees; their files do not exist.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.dataset as ds
from pyarrow.fs import LocalFileSystem

from kafkalite.errors import QueryError
from kafkalite.formats.tables.chunk import Chunk
from kafkalite.formats.tables.fields import REAL
from kafkalite.formats.tables.layout import EARLIEST_MS, LATEST_MS, OWN, Layout

PLACE: Final = ""
"""The column with a row's place in its chunk. No field has this name."""

_FORMAT: Final = ds.IpcFileFormat()
_NOWHERE: Final = LocalFileSystem()
_partition, _offset, _timestamp = map(ds.field, ("_partition", "_offset", "_timestamp"))


class ColumnTypeError(QueryError):
    """A column needs another type than the topic's sample showed. After `widen` the query can begin again, if none of
    its rows was returned.
    """

    def __init__(self, names: Iterable[str]) -> None:
        super().__init__(
            f"{', '.join(sorted(names))} has a value here that does not fit those before, whose rows were returned: "
            "add ORDER BY, or take the result as a table"
        )


class TopicTable(ds.Dataset):  # type: ignore[misc]  # pyarrow has no types
    """Records of a topic. `chunks` returns those that a condition allows, and may return others as well."""

    def __init__(self, layout: Layout, chunks: "Callable[[Condition | None], Iterable[Chunk]]") -> None:
        self._layout = layout
        self._chunks = chunks
        self.error: Exception | None = None
        """What ended a scan. DuckDB reports only its text."""

    @property
    def fractions(self) -> list[str]:
        """The fields that may have fractions."""
        return [name for name, kind in self._layout.fields.items() if kind is REAL]

    def widen(self, fractions: Iterable[str] = ()) -> None:
        """Let these fields have fractions, and make room for what ended the last scan. Then add the table anew."""
        self._layout.widen({**dict.fromkeys(fractions, REAL), **self._layout.learned})
        self.error = None

    @property
    def columns(self) -> list[str]:
        """The names of the columns, in the order for users."""
        return list(self._layout.schema.names)

    @property
    def schema(self) -> pa.Schema:
        """The columns, `_offset` first: to count rows, DuckDB takes the first one, which should not need decoding."""
        return self._layout.select(sorted(self.columns, key=lambda name: name != "_offset"))

    def scanner(self, columns: Sequence[str] | None = None, filter: Any = None) -> "_Scan":  # noqa: A002  (Arrow's)
        """Scan these columns of the rows that fulfil a condition."""
        names = self.schema.names if columns is None else columns
        condition = None if filter is None else Condition(filter, self.schema)
        return _Scan(self._layout.select(names), self._batches(names, condition))

    def _batches(self, names: Sequence[str], condition: "Condition | None") -> Iterator[pa.RecordBatch]:
        try:
            for chunk in self._chunks(condition):
                found = chunk if condition is None else condition.choose(self._layout, chunk)
                batch = None if found is None else self._layout.batch(found, names)
                if self._layout.learned:
                    raise ColumnTypeError(self._layout.learned)
                if batch is not None:
                    yield batch
        except Exception as error:
            self.error = error
            raise


class _Scan:
    """What DuckDB asks for the batches of a scan."""

    def __init__(self, schema: pa.Schema, batches: Iterator[pa.RecordBatch]) -> None:
        self._schema = schema
        self._batches = batches

    def to_reader(self) -> pa.RecordBatchReader:
        """The batches as Arrow's stream."""
        return pa.RecordBatchReader.from_batches(self._schema, self._batches)


class Condition:
    """A condition for rows, with the columns that it needs."""

    def __init__(self, expression: Any, schema: pa.Schema) -> None:
        self._expression = expression
        self._schema = schema
        text = str(expression)
        self.names = [name for name in schema.names if name in text and _needs(expression, schema, name)]

    def may_hold(self, partition: int | None, start: int, end: int, first_ms: int, last_ms: int) -> bool:
        """Whether a record of a partition (None: any) with start <= offset < end and with a time from `first_ms` to
        `last_ms` can fulfil the condition.
        """
        guarantee = (_offset >= _number(start)) & (_offset < _number(end))
        guarantee &= (_timestamp >= _time(first_ms)) & (_timestamp <= _time(last_ms))
        if partition is not None:
            guarantee &= _partition == pa.scalar(partition, OWN["_partition"])
        fragment = _FORMAT.make_fragment("", _NOWHERE, partition_expression=guarantee)
        rows = ds.FileSystemDataset([fragment], self._schema, _FORMAT, _NOWHERE)
        return any(True for _ in rows.get_fragments(self._expression))

    def choose(self, layout: Layout, chunk: Chunk) -> Chunk | None:
        """The records of a chunk that fulfil the condition; None if there are none."""
        offsets, times = chunk.columns.offsets, chunk.columns.timestamps_ms
        if not self.may_hold(None, min(offsets), max(offsets) + 1, min(times), max(times)):
            return None
        tested = pa.Table.from_batches([layout.batch(chunk, self.names)])
        tested = tested.append_column(PLACE, pa.array(range(len(offsets)), pa.int32()))
        places = tested.filter(self._expression)[PLACE].to_pylist()
        return chunk if len(places) == len(offsets) else chunk.pick(places) if places else None


def _needs(expression: Any, schema: pa.Schema, name: str) -> bool:
    """Whether an expression has a column: without it, Arrow refuses the expression."""
    try:
        schema.remove(schema.get_field_index(name)).empty_table().filter(expression)
    except pa.ArrowInvalid:
        return True
    return False


def _number(offset: int | None) -> pa.Scalar:
    return pa.scalar(offset, OWN["_offset"])  # given the type, Arrow does not look for libraries that may know it


def _time(timestamp_ms: int) -> pa.Scalar:
    return pa.scalar(min(max(timestamp_ms, EARLIEST_MS), LATEST_MS) * 1000, OWN["_timestamp"])
