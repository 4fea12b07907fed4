"""The result of an SQL query, for asyncio.

DuckDB and streaming queries would block the event loop, so each result has its own thread, which exits when idle.
"""

from collections.abc import AsyncIterator, Iterator
from functools import partial
from itertools import islice
from typing import Final

from kafkalite.aio.feeds import ThreadFeed
from kafkalite.aio.forwarding import in_own_thread
from kafkalite.aio.twins import twin_of
from kafkalite.api import query_result as sync
from kafkalite.api import rules
from kafkalite.api.enclosing import may_be_enclosed
from kafkalite.runtime.habits import refuse_pickling

ROWS_PER_FETCH: Final = 1000
"""Rows that the thread takes at one time. With EMIT CHANGES it takes one, as it may have to wait for the next."""


@twin_of(sync.QueryResult)
class QueryResult(AsyncIterator[sync.Row]):
    """The result of `Store.sql`. Iterate over its rows or convert it to a table, while the store is open.

    Iteration raises `QueryError` if DuckDB cannot finish the query.

    A record that is malformed or does not fit its columns raises `QueryError` too, unless the query names `_error`.

    Canceling a task that is waiting for the next row does not skip any row. Conversions and exports run in a thread,
    and canceling the task does not interrupt them.

    Its arguments and errors are as in `kafkalite.QueryResult`.
    """

    __reduce__ = refuse_pickling("QueryResult")

    def __init__(self, feed: ThreadFeed[sync.QueryResult], result: sync.QueryResult) -> None:
        # `feed.take(function)` calls `function(result)` in the result's thread.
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
        """The warnings of a streaming query so far: one, if it has left out records that were late for their window."""
        return self._result.warnings

    async def __anext__(self) -> sync.Row:
        if may_be_enclosed():
            rules.apply(sync.QueryResult.__next__, self._result)
        while True:
            for row in self._rows:  # This takes one row, without the cost of calling `next`.
                return row

            count = 1 if self.is_endless else ROWS_PER_FETCH
            self._rows = iter(await self._feed.take(partial(_next_rows, count)))

    def _checked_sync(self) -> sync.QueryResult:
        """Return the blocking result, on which `in_own_thread` calls its methods."""
        return self._result

    def __repr__(self) -> str:
        # Unlike the blocking result, this shows no rows: fetching them would block the event loop.
        return f"<aio.QueryResult with {', '.join(self.columns)}>"

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        # This method blocks. `Topic.append_table` calls it in a thread.
        return self._result.__arrow_c_stream__(requested_schema)

    arrow = in_own_thread(sync.QueryResult.arrow)
    df = in_own_thread(sync.QueryResult.df)
    pl = in_own_thread(sync.QueryResult.pl)
    to_parquet = in_own_thread(sync.QueryResult.to_parquet)
    to_csv = in_own_thread(sync.QueryResult.to_csv)


def with_columns(result: sync.QueryResult) -> sync.QueryResult:
    """Determine a result's column names. This may start the query, so it must not run on the event loop."""
    _ = result.columns
    return result


def _next_rows(count: int, result: sync.QueryResult) -> list[sync.Row]:
    """Return up to `count` rows, and at least one. At the end, `next` raises the `StopIteration` that ends the feed."""
    rows = list(islice(result, count))
    if not rows:
        rows.append(next(result))
    return rows
