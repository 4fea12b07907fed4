"""Prepares a query over topics. Each topic that it refers to becomes a table."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, TypeVar

import duckdb

from kafkalite import QueryError, Store, UnsupportedError
from kafkalite.formats.tables.layout import METADATA_COLUMNS
from kafkalite.formats.tables.readers import offset_ranges
from kafkalite.sql.changes import StreamingQuery
from kafkalite.sql.database import Guard, add_table, connect
from kafkalite.sql.statement import Parameters, parse_streaming, tokenize
from kafkalite.sql.stored import StoredRecords
from kafkalite.sql.table import ColumnTypeError, TopicTable
from kafkalite.sql.topics import AnyTopic, SourceTopic, referenced_topics, with_hint

T = TypeVar("T")

READ_ONLY_STATEMENTS: Final = ("SELECT", "EXPLAIN")
FETCH_ROWS: Final = 1000
"""The number of rows to fetch from DuckDB at a time."""
SHOW_TABLES: Final = "SELECT unnest(?::VARCHAR[]) AS name"
"""Replaces SHOW TABLES, because DuckDB has only the tables that a query refers to."""
TABLE_METHODS: Final = {"arrow": "to_arrow_table", "pandas": "df", "polars": "pl"}
"""The method of a DuckDB relation that returns each kind of table."""


def run(
    store: Store, query: str, parameters: Parameters, handles: Sequence[AnyTopic]
) -> "StoredQuery | StreamingQuery":
    """Prepare one statement. `handles` provide the key and value types of their topics."""
    statement = parse_streaming(query)
    if statement is not None:
        return StreamingQuery(store, statement, parameters, handles)
    if [token.text.upper() for token in tokenize(query) if token.text != ";"] == ["SHOW", "TABLES"]:
        query, parameters = SHOW_TABLES, [store.topics()]
    stored, empty_topics = StoredQuery(query, parameters), list[str]()
    try:
        stored.guard(lambda: _check_read_only(stored.database, query))
        tokens = [token.text for token in tokenize(query)]
        for name in referenced_topics(store, tokens):
            topic = SourceTopic(store, name, handles)
            records = StoredRecords(topic)
            stored.tables[name] = TopicTable(topic.layout(has_value="_value" in query.lower()), records)
            if not set(stored.tables[name].columns) - set(METADATA_COLUMNS) and not any(
                offset_ranges(topic.raw).values()
            ):
                empty_topics.append(name)
            occurs_once = sum(token.strip('"').lower() == name.lower() for token in tokens) == 1
            stored.has_fixed_order = len(stored.tables) == 1 and occurs_once and not topic.is_compacted
        stored.bind()
    except QueryError as error:
        raise with_hint(store, query, error, empty_topics) from error.__cause__
    return stored


class StoredQuery:
    """A query over the existing records. It restarts when a column turns out to need a wider type."""

    is_endless = False

    def __init__(self, query: str, parameters: Parameters) -> None:
        self._query, self._parameters = query, parameters
        self.database = connect()
        self._cursor = self.database.cursor()
        self.guard = Guard(self.database, self._cursor)
        self.tables: dict[str, TopicTable] = {}
        self.columns: Sequence[str] = ()
        self._relation: Any = None
        self.has_fixed_order = False
        """Whether a second run returns the same rows in the same order, as it does for one append-only topic."""

    def bind(self) -> None:
        """Have DuckDB check the query against the tables."""
        self.guard.tables = list(self.tables.values())

        def relation() -> Any:
            for name, table in self.tables.items():
                add_table(self.database, name, table)
            return self.database.sql(self._query, params=self._parameters)

        self._relation = self.guard(relation)
        self.columns = self._relation.columns

    def _with_widening(self, call: Callable[[], T]) -> T:
        while True:
            try:
                return self.guard(call)
            except ColumnTypeError:
                self._widen()

    def _widen(self) -> None:
        for table in self.tables.values():
            table.widen()
        self.bind()

    def rows(self) -> Iterator[tuple[Any, ...]]:
        """Run the query, and yield its rows."""
        returned = 0

        def execute() -> list[Any]:
            self._cursor.execute(self._query, self._parameters)
            for _ in range(returned // FETCH_ROWS):
                self._cursor.fetchmany(FETCH_ROWS)
            return self._cursor.fetchmany(FETCH_ROWS)

        rows = self._with_widening(execute)
        while rows:
            yield from rows
            returned += len(rows)
            try:
                rows = self.guard(lambda: self._cursor.fetchmany(FETCH_ROWS))
            except ColumnTypeError:
                if not self.has_fixed_order:
                    raise
                self._widen()
                rows = self._with_widening(execute)

    def table(self, table_format: str) -> Any:
        """Run the query, and return an Arrow, pandas or Polars table."""

        def convert() -> Any:
            return getattr(self._relation, TABLE_METHODS[table_format])()  # widening replaces the relation

        return self._with_widening(convert)


def _check_read_only(database: duckdb.DuckDBPyConnection, query: str) -> None:
    """Raise unless the query is a single read-only statement."""
    kinds = [statement.type.name for statement in database.extract_statements(query)]
    if len(kinds) != 1:
        raise QueryError(f"there are {len(kinds)} statements in {query!r}: pass exactly one")
    if kinds[0] == "INSERT":
        raise UnsupportedError(
            "INSERT INTO topic SELECT … is supported if it ends in EMIT CHANGES (`kafkalite sql --once` stops it)"
        )
    if kinds[0] not in READ_ONLY_STATEMENTS:
        raise UnsupportedError(f"{kinds[0]} is not supported: queries are read-only")
