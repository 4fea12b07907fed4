"""The result of a query: rows, or a table for Arrow, pandas or Polars."""

import os
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, ClassVar, Literal, Protocol, SupportsIndex, cast, overload

from kafkalite.api import enclosing, rules
from kafkalite.api.display import Preview
from kafkalite.api.handle import Handle
from kafkalite.errors import KafkaliteError, UnsupportedError
from kafkalite.model import RowChange
from kafkalite.runtime.habits import refuse_pickling
from kafkalite.runtime.log import plural

if TYPE_CHECKING:
    from types import GeneratorType

    import pandas as pd
    import polars as pl
    import pyarrow as pa

SHOWN_ROWS = 20
"""The most rows that printing a result shows."""


class Row(tuple[Any, ...]):
    """A row of a query: a tuple whose columns can also be read by name, as `row.carrier` or `row["carrier"]`.

    `dict(row)` works. A column named `count` or `index` replaces the tuple's method, and one named `columns`, `key` or
    `deleted` replaces the attribute below. `keys` is always the method, so use brackets for a column with that name.

    In a streaming query whose rows have keys, `row.key` and `row.deleted` raise `AttributeError` if a column has the
    same name. Use brackets for the column, or rename it with AS.

    Attributes:
        columns: The column names.
        key: In a streaming query with groups or over a table, the row's identity: a later row with the same key
            replaces it. With a window, it is JSON: the window's start in milliseconds, or with GROUP BY an array that
            ends with it. In other queries it is `None`.
        deleted: Whether this is a retraction: the row with this key has left the result. Only the columns that identify
            the row have values.
    """

    __slots__ = ()
    # No column can replace `_fields`. pandas takes the column names from it, as it does for a named tuple.
    _fields: ClassVar[tuple[str, ...]] = ()
    columns: ClassVar[tuple[str, ...]] = ()
    key: bytes | None = None
    deleted: bool = False

    if TYPE_CHECKING:
        # These are methods of tuples, unless a column has their name.
        count: Any
        index: Any

    def keys(self) -> tuple[str, ...]:
        """List the columns, as a mapping does.

        Returns:
            The column names.
        """
        return self._fields

    @overload
    def __getitem__(self, index: SupportsIndex | str, /) -> Any: ...
    @overload
    def __getitem__(self, index: slice, /) -> tuple[Any, ...]: ...
    def __getitem__(self, index: Any, /) -> Any:
        if isinstance(index, str):
            if index not in self._fields:
                raise KeyError(_no_such_column(index, self._fields))
            index = self._fields.index(index)
        return tuple.__getitem__(self, index)

    def __getattr__(self, name: str) -> Any:
        # The columns are properties of the row's class. Python calls this for other names, and for ambiguous ones.
        if name in self._fields:
            raise AttributeError(
                f"row.{name} is ambiguous, because it is both a column and an attribute of the row: use row[{name!r}] "
                "for the column, or rename the column with AS to read the attribute"
            )
        raise AttributeError(_no_such_column(name, self._fields))

    def __repr__(self) -> str:
        values = ", ".join(f"{name}={value!r}" for name, value in zip(self._fields, self, strict=True))
        if change_of(self).deleted:
            return f"<deleted Row({values})>"
        return f"Row({values})"

    def __reduce__(self) -> tuple[Any, ...]:
        # A row's class is created at run time, so pickle could not find it by name.
        return _row, (self._fields, change_of(self))


def change_of(row: Row) -> RowChange:
    """Return the change that a row stands for. Unlike `row.key` and `row.deleted`, no column can replace this."""
    attributes = getattr(row, "__dict__", {})
    return RowChange(tuple(row), attributes.get("key"), attributes.get("deleted", False))


def _no_such_column(name: str, columns: tuple[str, ...]) -> str:
    return f"there is no column {name!r}: the columns are {', '.join(columns)}"


@lru_cache(maxsize=64)
def row_type(columns: tuple[str, ...], *, has_key: bool = False) -> Callable[[Sequence[Any]], Row]:
    """Return the class of rows with these columns. Only rows with a key have room for attributes."""
    namespace: dict[str, object] = {"_fields": columns}
    if not has_key:
        namespace["__slots__"] = ()

    for position, name in enumerate(columns):
        if has_key and name in ("key", "deleted"):
            # Either meaning could be the intended one. Without a getter, the property leaves it to `Row.__getattr__`.
            namespace[name] = property()
        elif name != "keys" and not name.startswith("__"):  # `dict(row)` calls `keys`.
            # Of several columns with one name, the first counts, as it does for `row[name]`.
            namespace.setdefault(name, _column_property(position))

    namespace.setdefault("columns", columns)
    return type("Row", (Row,), namespace)


def _column_property(position: int) -> property:
    return property(lambda row: tuple.__getitem__(row, position))


def _row(columns: tuple[str, ...], change: RowChange) -> Row:
    """Create the row for a change. Pickled rows refer to this function by its name."""
    has_key = change.key is not None
    row_class = row_type(columns, has_key=has_key)
    row = row_class(change.values)
    if has_key:
        vars(row).update(key=change.key, deleted=change.deleted)
    return row


TableFormat = Literal["arrow", "pandas", "polars"]


class RowSource(Protocol):
    """A prepared query. `kafkalite.sql` implements this."""

    @property
    def columns(self) -> Sequence[str]:
        """The column names. A streaming query may not know them before its first row."""

    @property
    def is_endless(self) -> bool:
        """Whether the query waits for new records."""

    @property
    def may_retract(self) -> bool:
        """Whether a row can leave the result."""

    @property
    def types(self) -> Sequence[str]:
        """The SQL type of each column of a finite result."""

    @property
    def warnings(self) -> Sequence[str]:
        """Problems that did not stop the query."""

    def rows(self) -> Iterator[Sequence[Any]]:
        """Run the query, and yield its rows: all as tuples of values, or all as `RowChange` objects.

        For a finite result, each call begins with the same 1,000 rows, and only reading further consumes any.
        """

    def table(self, table_format: TableFormat) -> Any:
        """Run the query, and return its result as a table of this library."""


@rules.declared
class QueryResult(Iterator[Row]):
    """The result of `Store.sql`. Iterate over its rows or convert it to a table, while the store is open.

    Iteration raises `QueryError` if DuckDB cannot finish the query. Printing a result, or displaying it in Jupyter,
    starts the query and shows its first rows without consuming them.

    A record that is malformed or does not fit its columns raises `QueryError` too, unless the query names `_error`.

    Attributes:
        is_endless: Whether the query has EMIT CHANGES, and therefore waits for new records.
        may_retract: Whether a row can be `deleted`, because the streaming query has HAVING or reads a table.
    """

    __reduce__ = refuse_pickling("QueryResult")

    def __init__(self, source: RowSource, handle: Handle) -> None:
        self._handle = handle
        self.is_endless = source.is_endless
        self.may_retract = source.may_retract
        self._source = source
        self._scans = getattr(source, "scans", ())
        """What a query of stored records has read (`ScanExtent`). A streaming query has no end to check."""
        self._rows = cast("GeneratorType[Row, None, None]", _named_rows(source))

    @property
    @rules.detached
    def columns(self) -> tuple[str, ...]:
        """The column names. Empty for EMIT CHANGES on a topic that has neither records nor a value type.

        For a query with `*`, the names depend on the records, so this starts the query and may raise `QueryError`.
        """
        return tuple(self._source.columns)

    @property
    @rules.other
    def warnings(self) -> list[str]:
        """The warnings of a streaming query so far: one, if it has left out records that were late for their window."""
        return list(self._source.warnings)

    @rules.query.declare
    def __next__(self) -> Row:
        if enclosing.may_be_enclosed():
            rules.apply(QueryResult.__next__, self)
        return next(self._rows)

    def __repr__(self) -> str:
        return self._preview().text()

    def _repr_html_(self) -> str:
        return self._preview().html()

    def _preview(self) -> Preview:
        """Return the first rows, without consuming them. A streaming query is not started, because it could block."""
        if self.is_endless:
            return Preview(self.columns, (), "(a streaming query: iterate over it for its rows)")
        try:
            rows = self._first_rows()
        except KafkaliteError as error:
            return Preview((), (), f"<QueryResult: {error!r}>")

        has_more = len(rows) > SHOWN_ROWS
        size = f"the first {SHOWN_ROWS} rows" if has_more else plural(len(rows), "row")
        remarks = [size]
        is_consumed = self._rows.gi_frame is None  # A generator that has finished has no frame.
        if is_consumed:
            remarks.append("iteration has consumed the result, but df() and arrow() still work")

        columns = self.columns
        caption = "; ".join(remarks)
        return Preview(columns, rows[:SHOWN_ROWS], f"({caption})")

    @rules.query
    def _first_rows(self) -> list[Sequence[Any]]:
        return list(islice(self._source.rows(), SHOWN_ROWS + 1))

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self.arrow().__arrow_c_stream__(requested_schema)

    @rules.query
    def arrow(self) -> "pa.Table":
        """Run the query to completion.

        Returns:
            All rows as an Arrow table.

        Raises:
            QueryError: DuckDB cannot finish the query.
            UnsupportedError: The query has EMIT CHANGES.
        """
        return self._source.table("arrow")

    @rules.query
    def df(self) -> "pd.DataFrame":
        """Run the query to completion.

        Returns:
            All rows as a pandas DataFrame.

        Raises:
            QueryError: DuckDB cannot finish the query.
            UnsupportedError: pandas is not installed, or the query has EMIT CHANGES.
        """
        frame: pd.DataFrame = self._data_frame("df", "pandas")
        return frame

    @rules.query
    def pl(self) -> "pl.DataFrame":
        """Run the query to completion.

        Returns:
            All rows as a Polars DataFrame.

        Raises:
            QueryError: DuckDB cannot finish the query.
            UnsupportedError: Polars is not installed, or the query has EMIT CHANGES.
        """
        frame: pl.DataFrame = self._data_frame("pl", "polars")
        return frame

    @rules.query
    def to_parquet(self, path: str | os.PathLike[str]) -> int:
        """Run the query to completion, and write its result as a Parquet file.

        The file appears only when it is complete, and replaces an existing one. The whole result is held in memory.
        HUGEINT, the type of a sum of integers, is written as DECIMAL(38, 0). The file is no more readable than a local
        store.

        Args:
            path: The file to write.

        Returns:
            The number of rows.

        Raises:
            QueryError: DuckDB cannot finish the query.
            UnsupportedError: The query has EMIT CHANGES, or a column cannot be written exactly, such as an INTERVAL.
            OSError: The file cannot be written.
        """
        from kafkalite.api.export.files import replacing  # noqa: PLC0415  (slow to import)
        from kafkalite.api.export.parquet import write_parquet  # noqa: PLC0415  (it needs the extra)

        self._check_exportable()
        with replacing(path, self._handle.backend.file_access()) as file:
            # Read the types only after running the query, which may widen them.
            table = self._source.table("arrow")
            return write_parquet(file, table, self._source.types)

    @rules.query
    def to_csv(self, path: str | os.PathLike[str], *, raw: bool = False) -> int:
        """Run the query to completion, and write its result as a CSV file with a header, in UTF-8.

        The file appears only when it is complete, and replaces an existing one. NULL is an empty field, an empty string
        is `""`, and lists, structs and maps are JSON. The file is no more readable than a local store.

        Text or a column name that a spreadsheet would run as a formula, such as `=A1` or `@SUM(A1)`, gets a leading
        apostrophe. Numbers are unchanged.

        Args:
            path: The file to write.
            raw: Whether to write all text unchanged, for a file that only programs read.

        Returns:
            The number of rows.

        Raises:
            QueryError: DuckDB cannot finish the query.
            UnsupportedError: The query has EMIT CHANGES.
            OSError: The file cannot be written.
        """
        from kafkalite.api.export.files import replacing, write_csv  # noqa: PLC0415  (slow to import)

        self._check_exportable()
        with replacing(path, self._handle.backend.file_access()) as file:
            rows = self._source.rows()
            # The columns are final only after the first row has been read.
            first_rows = list(islice(rows, 1))
            return write_csv(file, self._source.columns, chain(first_rows, rows), raw=raw)

    def _check_exportable(self) -> None:
        if self.is_endless:
            raise UnsupportedError(
                "a query with EMIT does not end, so it cannot be exported: remove the EMIT clause to export the "
                "current result"
            )

    def _data_frame(self, method: str, package: TableFormat) -> Any:
        """Return the result as a DataFrame of `package`. `method` is the caller's name, for the error message."""
        try:
            return self._source.table(package)
        except ModuleNotFoundError as error:
            # The original error may name only a dependency of the package, such as numpy.
            raise UnsupportedError(f"{method}() needs {package}: pip install {package}") from error


def source_of(result: QueryResult) -> RowSource:
    """Return the prepared query of a result. The command line tells an INSERT how it will be stopped."""
    return result._source


def _named_rows(source: RowSource) -> Iterator[Row]:
    """Run the query, and yield its rows as `Row` objects."""
    rows = source.rows()
    # The columns are known only after the first row has been read. The body of this loop consumes all other rows.
    for first_row in rows:
        all_rows = chain([first_row], rows)
        if isinstance(first_row, RowChange):
            # The columns are read again for each change: with `SELECT *`, a new field adds a column.
            for change in all_rows:
                yield _row(tuple(source.columns), RowChange(*change))
        else:
            row_class = row_type(tuple(source.columns))
            yield from map(row_class, all_rows)
