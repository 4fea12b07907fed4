"""A private DuckDB database that can read only topics.

DuckDB has no access to files or the network (`enable_external_access`), does not resolve table names to Python
variables, and does not let a query change these settings. It has no temporary directory either, so a query fails if it
needs more than `memory_limit`, by default 80% of the machine's memory.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any, Final, TypeVar

import duckdb

from kafkalite.errors import QueryError
from kafkalite.sql.table import TopicTable
from kafkalite.system import forking

T = TypeVar("T")

POLL_SECONDS: Final = 0.05
"""How long the calling thread waits before it checks for signals, or interrupts DuckDB again."""
SETTINGS: Final[dict[str, Any]] = {
    "enable_external_access": False,
    "python_enable_replacements": False,
    "autoinstall_known_extensions": False,
    "temp_directory": "",
}


def connect() -> duckdb.DuckDBPyConnection:
    """Create a database."""

    def connected() -> duckdb.DuckDBPyConnection:
        database = duckdb.connect(":memory:", config=SETTINGS)
        database.execute("SET GLOBAL TimeZone = 'UTC'; SET lock_configuration = true")
        return database

    return Interruptible()(connected)


class Interruptible:
    """Runs functions that use DuckDB, so that Ctrl-C interrupts them and they raise kafkalite's errors.

    DuckDB ignores Ctrl-C. A helper thread therefore makes the call, while the calling thread waits and interrupts it.
    """

    def __init__(self, *connections: duckdb.DuckDBPyConnection) -> None:
        self._connections = connections
        self.tables: list[TopicTable] = []
        """The tables that the calls read. Their errors are raised unchanged."""
        forking.reset_in_child(self._leak_connections)

    def _leak_connections(self) -> None:
        """Keep the connections alive in a forked child: closing one would wait for threads that do not exist."""
        forking.keep_forever(self._connections)

    def __call__(self, call: Callable[[], T]) -> T:
        """Return the result of the call. Raises `QueryError`, or the error from reading a topic."""
        try:
            with ThreadPoolExecutor(1, "kafkalite-sql") as thread:
                return self._result(thread, call)
        except duckdb.Error as error:
            raise self._take_error() or QueryError(str(error)) from error

    def _take_error(self) -> Exception | None:
        """Return the error that ended a scan. The table must not keep it, since its traceback keeps the database."""
        errors = [table.error for table in self.tables if table.error]
        for table in self.tables:
            table.error = None
        if errors:
            return errors[0]
        return None

    def _result(self, thread: ThreadPoolExecutor, call: Callable[[], T]) -> T:
        """Run the call in the thread. If waiting raises, as on Ctrl-C, interrupt DuckDB until the call has ended."""
        running = thread.submit(call)
        try:
            while not running.done():  # Polars installs a signal handler after which Ctrl-C cannot interrupt a wait
                wait([running], POLL_SECONDS)
        finally:
            while not running.done():  # an interrupt has no effect before DuckDB has started
                for connection in self._connections:
                    connection.interrupt()
                wait([running], POLL_SECONDS)

        try:
            return running.result()
        finally:
            del running  # otherwise an error keeps the database and its threads until the next garbage collection
