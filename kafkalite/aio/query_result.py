"""The result of an SQL query, for the tasks of a loop.

DuckDB and a query that waits for records would block the loop. So each result has a thread, which ends when it is idle.
"""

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

ROWS_A_TURN: Final = 1000
"""Rows that the thread takes at one time. With EMIT CHANGES it takes one, as it may have to wait for the next."""


class QueryResult(AsyncIterator[sync.Row]):
    """The result of `Store.sql`: iterate over its rows with `async for`, or take it as a table.

    All methods raise `QueryError` when DuckDB cannot finish the query. A cancelled `anext` loses no row.
    """

    def __init__(self, feed: ThreadFeed[sync.QueryResult], result: sync.QueryResult) -> None:
        self.is_endless = result.is_endless
        """Whether it waits for new records: the query has EMIT CHANGES."""
        self.columns = result.columns
        """The names of the columns. With EMIT CHANGES, a topic without records and type has none yet."""
        self._feed = feed
        self._result = result
        self._rows: Iterator[sync.Row] = iter(())

    async def __anext__(self) -> sync.Row:
        while True:
            for row in self._rows:
                return row
            count = 1 if self.is_endless else ROWS_A_TURN
            self._rows = iter(await self._feed.take(partial(_next_rows, count)))

    def __repr__(self) -> str:
        return repr(self._result)

    async def arrow(self) -> "pa.Table":
        """All rows as a table of Arrow."""
        return await outcome(OwnThread().begin(self._result.arrow))

    async def df(self) -> "pd.DataFrame":
        """All rows as a DataFrame of pandas, which must be installed."""
        return await outcome(OwnThread().begin(self._result.df))

    async def pl(self) -> "pl.DataFrame":
        """All rows as a DataFrame of Polars, which must be installed."""
        return await outcome(OwnThread().begin(self._result.pl))


def _next_rows(count: int, result: sync.QueryResult) -> list[sync.Row]:
    return list(islice(result, count)) or [next(result)]
