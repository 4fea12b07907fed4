"""The user's database, as a projection uses it: its transactions, and the table that holds the positions.

    CREATE TABLE kafkalite_projections (name VARCHAR(200) PRIMARY KEY, offsets TEXT NOT NULL)

While a transaction applies records, its row holds `APPLYING`. Nobody else sees that value, unless `apply` has committed
by itself. The position is then unknown, and no record may be applied again.

DB-API 2.0 says that a transaction is always open, and that the connection ends it. Drivers differ:

    psycopg, sqlite3 with autocommit=False     as the standard says
    psycopg with autocommit=True, any other    a transaction needs BEGIN. `commit()` may do nothing
    mode of sqlite3
    DuckDB                                     the same, and each cursor has transactions of its own
"""

import inspect
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from types import ModuleType
from typing import Any, Final

from kafkalite.api.options import Connection
from kafkalite.errors import ConfigError, TransactionStateError

MAX_NAME_BYTES: Final = 200
APPLYING: Final = "applying"

_PLACEHOLDERS: Final = {"qmark": "?", "format": "%s", "pyformat": "%s", "numeric": ":{}", "named": ":p{}"}
_SQLITE_BUSY: Final = 5
_SQLITE_PRIMARY_CODE: Final = 0xFF
_CONFLICT_STATES: Final = ("40001", "40P01", "55P03", "23505", "42P07", "42710")
"""The SQLSTATEs of a serialization failure, a deadlock, a lock timeout, and a row or table that was just created."""


class TryAgainError(Exception):
    """A projection cannot proceed yet, and has changed nothing. The message says what it waits for."""


class ReadModel:
    """The database of one projection."""

    def __init__(self, connection: Connection, name: str) -> None:
        methods = [getattr(connection, method, None) for method in ("cursor", "commit", "rollback")]
        if not all(map(callable, methods)) or any(map(inspect.iscoroutinefunction, methods)):
            raise ConfigError(
                f"connection={connection!r} is not valid: pass a blocking DB-API connection, such as "
                "sqlite3.connect('read.db')"
            )

        self._connection = connection
        self._name = name
        self._driver = _driver_of(connection)
        self._is_duckdb = self._driver.__name__.lstrip("_") == "duckdb"
        self._has_table = False

    def position(self) -> str | None:
        """Return the committed position, or None if there is none. The first call creates the table."""
        with self._transaction() as cursor:
            if not self._has_table:
                columns = f"name VARCHAR({MAX_NAME_BYTES}) PRIMARY KEY, offsets TEXT NOT NULL"
                self._execute(cursor, f"CREATE TABLE IF NOT EXISTS kafkalite_projections ({columns})")
            position = self._select(cursor)
        self._has_table = True
        return position

    def update(self, change: Callable[[str | None, Any], str]) -> None:
        """Lock the position, and commit the result of `change(position, cursor)` with what that has written."""
        with self._transaction() as cursor:
            # Any database locks a row for a write. In SQLite, only a transaction's first statement waits for the lock.
            self._execute(cursor, "UPDATE kafkalite_projections SET offsets = offsets WHERE name = ?", self._name)
            position = self._select(cursor)
            if position is None:
                self._execute(
                    cursor, "INSERT INTO kafkalite_projections (name, offsets) VALUES (?, ?)", self._name, APPLYING
                )
            else:
                self._store(cursor, APPLYING)

            with self._same_transaction(cursor):
                position = change(position, cursor)
            self._store(cursor, position)

    def _select(self, cursor: Any) -> str | None:
        self._execute(cursor, "SELECT offsets FROM kafkalite_projections WHERE name = ?", self._name)
        rows = cursor.fetchall()
        if not rows:
            return None

        # The connection may have a factory for rows, or for text.
        (value,) = rows[0].values() if isinstance(rows[0], Mapping) else rows[0]
        return value.decode() if isinstance(value, bytes) else str(value)

    def _store(self, cursor: Any, position: str) -> None:
        self._execute(cursor, "UPDATE kafkalite_projections SET offsets = ? WHERE name = ?", position, self._name)

    def _execute(self, cursor: Any, statement: str, *values: str) -> None:
        """Run a statement whose placeholders are question marks, in the driver's parameter style."""
        style = self._driver.paramstyle
        numbers = range(1, len(values) + 1)
        placeholders = [_PLACEHOLDERS[style].format(number) for number in numbers]
        statement = statement.replace("?", "{}").format(*placeholders)
        named_values = {f"p{number}": value for number, value in zip(numbers, values, strict=True)}
        with _retrying_conflicts():
            cursor.execute(statement, named_values if style == "named" else values)

    @contextmanager
    def _transaction(self) -> Iterator[Any]:
        """Yield a cursor in a new transaction. Commit that afterward, or roll it back after any error."""
        connection = self._connection
        needs_begin = self._needs_begin()
        if not needs_begin:
            # Even a SELECT of the application has left a transaction open, whose snapshot may be old.
            connection.commit()
        elif _is_in_transaction(connection):
            raise TransactionStateError(
                f"the connection of projection {self._name!r} has an open transaction: commit it or roll it back "
                "first, or give the projection a connection of its own"
            )

        cursor = connection.cursor()
        try:
            if needs_begin:
                cursor.execute("BEGIN")
            yield cursor
            with _retrying_conflicts():
                if needs_begin:
                    cursor.execute("COMMIT")
                else:
                    connection.commit()
        except BaseException:
            # The database may have rolled back already, or be unreachable. The first error is the one to report.
            with suppress(Exception):
                if needs_begin:
                    cursor.execute("ROLLBACK")
                else:
                    connection.rollback()
            raise
        finally:
            with suppress(Exception):
                cursor.close()

    def _needs_begin(self) -> bool:
        autocommit = getattr(self._connection, "autocommit", None)
        if self._driver.__name__ == "sqlite3":
            return autocommit is not False  # The legacy modes have a third value.
        return self._is_duckdb or autocommit is True

    @contextmanager
    def _same_transaction(self, cursor: Any) -> Iterator[None]:
        """Raise `TransactionStateError` after a block that has ended the transaction, or hidden its failure."""
        problem = TransactionStateError(
            f"the function of projection {self._name!r} has ended the database's transaction, or continued after a "
            "failed statement: remove its commit(), rollback(), executescript() or `with connection`, and let errors "
            "pass. If it has committed anything, rebuild the projection under a new name, into empty tables"
        )
        if self._is_duckdb:  # It has no savepoints.
            transaction_id = cursor.execute("SELECT txid_current()").fetchall()
            yield
            if cursor.execute("SELECT txid_current()").fetchall() != transaction_id:
                raise problem
            return

        cursor.execute("SAVEPOINT kafkalite_projection")
        yield
        try:
            cursor.execute("RELEASE SAVEPOINT kafkalite_projection")
        except self._driver.Error as error:
            if getattr(self._connection, "closed", False):
                raise
            raise problem from error


def _driver_of(connection: Connection) -> ModuleType:
    """Return the driver's module. A pool's proxy for a connection has the driver's own cursors."""
    cursor = connection.cursor()
    classes = (*type(connection).__mro__, *type(cursor).__mro__)
    cursor.close()

    for driver_class in classes:
        module_name = driver_class.__module__
        while module_name:
            module = sys.modules.get(module_name)
            if module is not None and getattr(module, "paramstyle", None) in _PLACEHOLDERS:
                return module
            module_name, _, _ = module_name.rpartition(".")
    raise ConfigError(
        f"connection={connection!r} is not valid, because its module has no DB-API paramstyle: pass the driver's own "
        "connection, such as sqlite3.connect('read.db')"
    )


def _is_in_transaction(connection: Any) -> bool:
    """Return whether sqlite3 or psycopg reports an open transaction."""
    if hasattr(connection, "in_transaction"):
        return bool(connection.in_transaction)
    status = getattr(getattr(connection, "info", None), "transaction_status", None)
    return getattr(status, "name", None) in ("INTRANS", "INERROR")


@contextmanager
def _retrying_conflicts() -> Iterator[None]:
    """Raise `TryAgainError` if a statement has failed because of another connection."""
    try:
        yield
    except Exception as error:
        is_busy = getattr(error, "sqlite_errorcode", 0) & _SQLITE_PRIMARY_CODE == _SQLITE_BUSY
        is_duckdb_conflict = type(error).__name__ == "TransactionException" and "conflict" in str(error).lower()
        if is_busy or is_duckdb_conflict or getattr(error, "sqlstate", None) in _CONFLICT_STATES:
            raise TryAgainError(f"another connection is using its database ({error})") from error
        raise
