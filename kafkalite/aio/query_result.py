"""The result of an SQL query, for asyncio.

DuckDB and streaming queries would block the event loop, so each result has its own thread, which exits when idle.
"""

import os
from collections.abc import AsyncIterator, Iterator
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from kafkalite.aio.iteration import ThreadFeed
from kafkalite.aio.threads import OwnThread, outcome
from kafkalite.api import query_result as sync

if TYPE_CHECKING:
    import pandas as pd
    import polars as pl
    import pyarrow as pa

ROWS_PER_FETCH: Final = 1000
"""Rows that the thread takes at one time. With EMIT CHANGES it takes one, as it may have to wait for the next."""


class QueryResult(AsyncIterator[sync.Row]):
    """The result of `Store.sql`. Iterate over its rows or convert it to a table, while the store is open.

    Iteration raises `QueryError` if DuckDB cannot finish the query.

    Canceling a task that is waiting for the next row does not skip any row.

    Attributes:
        is_endless: Whether the query has EMIT CHANGES, and therefore waits for new records.
        may_retract: Whether a row can be `deleted`, because the streaming query has HAVING or reads a table.
    """

    def __init__(self, feed: ThreadFeed[sync.QueryResult], result: sync.QueryResult) -> None:
        self.is_endless = result.is_endless
        self.may_retract = result.may_retract
        self._feed = feed
        self._result = result
        self._rows: Iterator[sync.Row] = iter(())

    @property
    def columns(self) -> tuple[str, ...]:
        """The column names. Empty for EMIT CHANGES on a topic that has neither records nor a value type."""
        return self._result.columns

    @property
    def warnings(self) -> list[str]:
        """One line for each topic with invalid records that were read as NULL. Complete after the last row."""
        return self._result.warnings

    async def __anext__(self) -> sync.Row:
        while True:
            for row in self._rows:
                return row
            count = 1 if self.is_endless else ROWS_PER_FETCH
            self._rows = iter(await self._feed.take(partial(_next_rows, count)))

    def __repr__(self) -> str:
        return repr(self._result)

    async def arrow(self) -> "pa.Table":
        """Run the query to completion in a thread. Canceling the task does not interrupt it.

        Returns:
            All rows as an Arrow table.

        Raises:
            QueryError: DuckDB cannot finish the query.
            UnsupportedError: The query has EMIT CHANGES.
        """
        return await outcome(OwnThread().begin(self._result.arrow))

    async def df(self) -> "pd.DataFrame":
        """Run the query to completion in a thread. Canceling the task does not interrupt it.

        Returns:
            All rows as a pandas DataFrame.

        Raises:
            QueryError: DuckDB cannot finish the query.
            UnsupportedError: pandas is not installed, or the query has EMIT CHANGES.
        """
        return await outcome(OwnThread().begin(self._result.df))

    async def pl(self) -> "pl.DataFrame":
        """Run the query to completion in a thread. Canceling the task does not interrupt it.

        Returns:
            All rows as a Polars DataFrame.

        Raises:
            QueryError: DuckDB cannot finish the query.
            UnsupportedError: Polars is not installed, or the query has EMIT CHANGES.
        """
        return await outcome(OwnThread().begin(self._result.pl))

    async def to_parquet(self, path: str | os.PathLike[str]) -> int:
        """Run the query to completion in a thread, and write its result as a Parquet file.

        Canceling the task does not interrupt the export.

        The file appears only when it is complete, and replaces an existing one. The whole result is held in memory.
        HUGEINT, the type of a sum of integers, is written as DECIMAL(38, 0).

        Args:
            path: The file to write.

        Returns:
            The number of rows.

        Raises:
            QueryError: DuckDB cannot finish the query.
            UnsupportedError: The query has EMIT CHANGES, or a column cannot be written exactly, such as an INTERVAL.
            OSError: The file cannot be written.
        """
        return await outcome(OwnThread().begin(partial(self._result.to_parquet, path)))

    async def to_csv(self, path: str | os.PathLike[str]) -> int:
        """Run the query to completion in a thread, and write its result as a CSV file with a header, in UTF-8.

        Canceling the task does not interrupt the export.

        The file appears only when it is complete, and replaces an existing one. NULL is an empty field, an empty string
        is `""`, and lists, structs and maps are JSON.

        Args:
            path: The file to write.

        Returns:
            The number of rows.

        Raises:
            QueryError: DuckDB cannot finish the query.
            UnsupportedError: The query has EMIT CHANGES.
            OSError: The file cannot be written.
        """
        return await outcome(OwnThread().begin(partial(self._result.to_csv, path)))


def with_columns(result: sync.QueryResult) -> sync.QueryResult:
    """Determine a result's column names. This may start the query, so it must not run on the event loop."""
    _ = result.columns
    return result


def _next_rows(count: int, result: sync.QueryResult) -> list[sync.Row]:
    return list(islice(result, count)) or [next(result)]
