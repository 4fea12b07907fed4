"""Lends databases to queries, because creating one takes longer than most queries do.

A database serves one query at a time. The query has its own connections, which hold its variables, random seed and
open results, and its views are dropped before the next query. Nothing else remains of a SELECT, unless it calls a table
function such as `register_external_resource`: `leaves_no_trace` tells these apart.

A lease ends when it is garbage. It has no finalizer, in which Ctrl-C would be lost. Its views therefore stay until the
next lease, and refer to their tables weakly, so that they keep neither records nor a store alive.
"""

import weakref
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import duckdb
import pyarrow as pa
import pyarrow.dataset as ds

from kafkalite.errors import QueryError
from kafkalite.formats.tables.kinds import quoted
from kafkalite.sql.database import Interruptible, connect
from kafkalite.sql.syntax import Node, objects
from kafkalite.sql.table import TopicTable
from kafkalite.system import clock, forking

MAX_KEPT_DATABASES: Final = 2
"""How many databases outlive their leases. Each has a thread for each CPU core."""
MAX_REUSABLE_SECONDS: Final = 0.1
"""A database that has worked longer for a query is not kept, because it holds freed memory until it is closed."""
PURE_TABLE_FUNCTIONS: Final = frozenset(("generate_series", "json_each", "json_tree", "range", "unnest"))


class Lease:
    """The exclusive use of a database that can read only topics.

    Attributes:
        connection: For parsing and binding, and for results that are read at once.
        cursor: A second connection, for a result that is read while the first one is used.
    """

    def __init__(self, *, is_reusable: bool) -> None:
        """Unless the database `is_reusable`, it is new, and ends with the lease."""
        idle = _take_idle() if is_reusable else None
        self._database = connect() if idle is None else idle
        self._views: set[str] = set()
        self._tables: list[TopicTable] = []
        self.connection = self._database.cursor()
        self.cursor = self._database.cursor()
        self.interruptible = Interruptible(self._database, self.connection, self.cursor)
        self._worked_seconds = 0.0
        self._loan = _Loan(self._database, self._views, weakref.ref(self))
        if is_reusable:
            _kept.append(self._loan)

    def run[T](self, call: Callable[[], T]) -> T:
        """Make a call that uses the connections, as `Interruptible` does."""
        started = clock.monotonic()
        try:
            return self.interruptible(call)
        finally:
            self._worked_seconds += clock.monotonic() - started
            if self._worked_seconds > MAX_REUSABLE_SECONDS:
                with suppress(ValueError):
                    _kept.remove(self._loan)

    def add_table(self, name: str, table: TopicTable) -> None:
        """Make a topic's table the view with this name."""
        self._views.add(name)
        self._tables.append(table)  # An open result may still scan the table that this one replaces.
        columns = ", ".join(table.layout.projection(table.layout.schema.names))
        self.connection.from_arrow(_WeakTable(table)).project(columns).create_view(name)


def leaves_no_trace(tree: Node | None) -> bool:
    """Return whether a statement leaves its database unchanged. EXPLAIN has no tree, and may execute anything."""
    if tree is None:
        return False
    calls = (part["function"] for part in objects(tree) if part.get("type") == "TABLE_FUNCTION")
    return all(call.get("function_name") in PURE_TABLE_FUNCTIONS for call in calls)


class _WeakTable(ds.Dataset):  # type: ignore[misc]  # pyarrow has no types
    """Stands for a table without keeping it alive."""

    def __init__(self, table: TopicTable) -> None:
        self._schema = table.schema
        self._table = weakref.proxy(table)

    @property
    def schema(self) -> pa.Schema:
        return self._schema

    def scanner(self, columns: Sequence[str] | None = None, filter: Any = None) -> Any:  # noqa: A002  (Arrow's)
        return self._table.scanner(columns, filter)


@dataclass(eq=False)
class _Loan:
    """A database, and its latest lease with the names of the views that this has created."""

    database: duckdb.DuckDBPyConnection
    views: set[str]
    lease: weakref.ref[Lease]

    def drop_views(self) -> None:
        """Raises `QueryError` if the database is unusable, as after an internal error of DuckDB."""
        statements = [f"DROP VIEW IF EXISTS {quoted(name)}" for name in self.views] or ["SELECT 0"]
        Interruptible(self.database)(lambda: self.database.execute(";".join(statements)).fetchall())


_kept: Final[deque[_Loan]] = deque(maxlen=MAX_KEPT_DATABASES)


def _take_idle() -> duckdb.DuckDBPyConnection | None:
    """Return a database whose lease has ended, without its views."""
    for loan in _kept.copy():
        if loan.lease() is None:
            with suppress(ValueError, QueryError):
                _kept.remove(loan)  # raises if another thread was faster
                loan.drop_views()
                return loan.database
    return None


def _leak_databases() -> None:
    """Keep the parent's idle databases alive in a forked child, as `Interruptible` does with those in use."""
    for loan in _kept:
        forking.keep_forever(loan.database)
    _kept.clear()


forking.at_fork(in_child=_leak_databases)
