"""Run a query over topics: each topic that it names is a table."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, TypeVar

import duckdb

from kafkalite.errors import QueryError, UnsupportedError
from kafkalite.local.read.arrow import OWN, layout
from kafkalite.local.read.iterators import source
from kafkalite.sql import changes
from kafkalite.sql.database import Guard, add_table, connect
from kafkalite.sql.names import AnyTopic, explained, handle, mentioned
from kafkalite.sql.result import QueryResult, Row, row_type
from kafkalite.sql.statement import Parameters, emitting, words
from kafkalite.sql.stored import StoredRecords
from kafkalite.sql.table import ColumnTypeError, TopicTable
from kafkalite.storage.handle import StoreHandle

T = TypeVar("T")

READING: Final = ("SELECT", "EXPLAIN")
"""The kinds of statements that only read."""
FETCHED: Final = 1000
"""Rows that are taken from DuckDB at one time."""
TOPICS: Final = "SELECT unnest(?::VARCHAR[]) AS name"
"""What SHOW TABLES means here. DuckDB has only the tables that a query names."""


def run(
    store: StoreHandle,
    query: str,
    parameters: Parameters,
    topics: Sequence[AnyTopic],
) -> QueryResult:
    """Run one statement. `topics` are handles with the types to read them by."""
    statement = emitting(query)
    if statement is not None:
        return changes.run(store, statement, parameters, topics)
    if [word.text.upper() for word in words(query) if word.text != ";"] == ["SHOW", "TABLES"]:
        query, parameters = TOPICS, [sorted(store._engine.topic_names())]
    stored, unknown = _StoredQuery(query, parameters), list[str]()
    try:
        stored.guard(lambda: _refuse_writing(stored.database, query))
        said = [word.text for word in words(query)]
        for name in mentioned(store, said):
            topic = handle(store, name, topics)
            stored.tables[name] = _table(store, topic, has_value="_value" in query.lower())
            if not set(stored.tables[name].columns) - set(OWN) and topic.end_offsets() == topic.beginning_offsets():
                unknown.append(name)
            is_alone = sum(word.strip('"').lower() == name.lower() for word in said) == 1
            stored.has_fixed_order = len(stored.tables) == 1 and is_alone and not topic._state.is_compacted
        stored.bind()
    except QueryError as error:
        raise explained(store, query, error, unknown) from error.__cause__
    columns = stored.relation.columns
    return QueryResult(columns, stored.rows(row_type(columns)), stored.table)


class _StoredQuery:
    """A query over what is there. It begins again when a column turns out to need another type."""

    def __init__(self, query: str, parameters: Parameters) -> None:
        self._query, self._parameters = query, parameters
        self.database = connect()
        self._cursor = self.database.cursor()
        self.guard = Guard(self.database, self._cursor)
        self.tables: dict[str, TopicTable] = {}
        self.relation: Any = None
        self.has_fixed_order = False
        """Whether a second run returns the same rows in the same order: of one topic, as records are only added."""

    def bind(self) -> None:
        """Let DuckDB check the query against the tables."""
        self.guard.tables = list(self.tables.values())

        def bound() -> Any:
            for name, table in self.tables.items():
                add_table(self.database, name, table)
            return self.database.sql(self._query, params=self._parameters)

        self.relation = self.guard(bound)

    def _complete(self, call: Callable[[], T]) -> T:
        while True:
            try:
                return self.guard(call)
            except ColumnTypeError:
                self._widen()

    def _widen(self) -> None:
        for table in self.tables.values():
            table.widen()
        self.bind()

    def rows(self, make: Callable[[Any], Row]) -> Iterator[Row]:
        """The result, a part at a time."""
        returned = 0

        def begin() -> list[Any]:
            self._cursor.execute(self._query, self._parameters)
            for _ in range(returned // FETCHED):
                self._cursor.fetchmany(FETCHED)
            return self._cursor.fetchmany(FETCHED)

        found = self._complete(begin)
        while found:
            yield from map(make, found)
            returned += len(found)
            try:
                found = self.guard(lambda: self._cursor.fetchmany(FETCHED))
            except ColumnTypeError:
                if not self.has_fixed_order:
                    raise
                self._widen()
                found = self._complete(begin)

    def table(self, method: str) -> Any:
        """The result as this method of DuckDB's relations returns it."""

        def call() -> Any:
            return getattr(self.relation, method)()  # of the relation that is there when it is called

        return self._complete(call)


def _refuse_writing(database: duckdb.DuckDBPyConnection, query: str) -> None:
    """Raise unless it is one statement that only reads."""
    kinds = [statement.type.name for statement in database.extract_statements(query)]
    if len(kinds) != 1:
        raise QueryError(f"there are {len(kinds)} statements in {query!r}: give one")
    if kinds[0] == "INSERT":
        raise UnsupportedError(
            "INSERT INTO topic SELECT … is supported if it ends in EMIT CHANGES (`kafkalite sql --once` stops it)"
        )
    if kinds[0] not in READING:
        raise UnsupportedError(f"{kinds[0]} is not supported: a query only reads")


def _table(store: StoreHandle, topic: AnyTopic, *, has_value: bool) -> TopicTable:
    """What a topic has now. A compacted topic is its latest state."""
    engine, state = store._engine, topic._state
    whole = source(engine, state, topic.key_serde, topic.value_serde, None, "earliest", "end")
    columns = layout(engine, whole, store, has_value=has_value, may_widen=True)
    return TopicTable(columns, StoredRecords(engine, whole, store, is_latest=state.is_compacted))
