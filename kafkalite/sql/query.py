"""Prepares a query over topics. Each topic that it refers to becomes a table."""

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, TypeVar

import duckdb

from kafkalite import Store
from kafkalite.api.checked_reads import ScanExtent
from kafkalite.errors import QueryError, UnsupportedError
from kafkalite.sql import columns, commands
from kafkalite.sql.changes import StreamingQuery
from kafkalite.sql.ksql import expanded, uses_offsets
from kafkalite.sql.lease import Lease, leaves_no_trace
from kafkalite.sql.persistent import Insertion
from kafkalite.sql.statement import Create, Drop, Parameters, Select, ShowQueries, ShowTables, parse_statement, tokenize
from kafkalite.sql.stored import StoredRecords, scans_of
from kafkalite.sql.syntax import Node, parse, text_of, walk
from kafkalite.sql.table import Condition, TopicTable
from kafkalite.sql.topics import AnyTopic, SourceTopic, infer, referenced_topics, visible_topics, with_hint

T = TypeVar("T")

READ_ONLY_STATEMENTS: Final = ("SELECT", "EXPLAIN")
FETCH_ROWS: Final = 1000
"""The number of rows to fetch from DuckDB at a time."""
MAX_RESTARTS: Final = 2
"""How often a query restarts for wider columns before it reads its topics once to find all of their types."""
SHOW_TABLES: Final = "SELECT unnest(?::VARCHAR[]) AS name"
"""Replaces SHOW TABLES, because DuckDB has only the tables that a query refers to."""
SHOW_QUERIES: Final = f"SELECT unnest(from_json(?, '{json.dumps([commands.QUERY_COLUMNS])}'), recursive := true)"
MESSAGE: Final = "SELECT ?::VARCHAR AS message"
TABLE_METHODS: Final = {"arrow": "to_arrow_table", "pandas": "df", "polars": "pl"}
"""The method of a DuckDB relation that returns each kind of table."""


def run(
    store: Store, query: str, parameters: Parameters, handles: Sequence[AnyTopic]
) -> "StoredQuery | StreamingQuery | Insertion":
    """Prepare a query, or execute a statement. `handles` provide the key and value types of their topics."""
    # The outcome of a statement becomes a query too, so that it has the same kind of result.
    # `query` is replaced last, because the hint for an error needs the user's text.
    try:
        match statement := parse_statement(query):
            case Select():
                return StreamingQuery(store, statement, parameters, handles)
            case Create(body=Select()):
                creation = commands.Creation(store, statement, query, parameters, handles)
                parameters = [creation.execute()]
                query = MESSAGE
                if statement.kind == "INSERT":
                    return Insertion(store, creation.definition, handles)
            case Create():
                parameters = [commands.declare(store, statement)]
                query = MESSAGE
            case Drop():
                parameters = [commands.drop(store, statement)]
                query = MESSAGE
            case ShowQueries():
                parameters = [json.dumps(commands.show_queries(store))]
                query = SHOW_QUERIES
            case ShowTables():
                parameters = [visible_topics(store)]
                query = SHOW_TABLES
    except QueryError as error:
        raise QueryError(str(with_hint(store, query, error, ()))) from error.__cause__
    return StoredQuery(store, query, parameters, handles)


class _Source:
    """A topic of a query: its records, its columns, and the table that the query is bound to."""

    def __init__(self, topic: SourceTopic, scan: ScanExtent, usage: columns.ColumnUsage) -> None:
        self.topic = topic
        self.layout = topic.initial_layout(usage.names)
        self._records = StoredRecords(topic, scan, self.layout)
        self._has_star = usage.has_star
        self._names_error = "_error" in map(str.lower, usage.names)
        self._uses_all_fields = usage.has_star or self._names_error
        self._occurs_once = usage.tables.count(topic.name.lower()) == 1
        self._is_verified = False
        infer(self.layout, self._records.sample(), self._records())
        self.table = self.new_table()

    def new_table(self) -> TopicTable:
        self.table = TopicTable(self.layout, self._records, find_fields=self._has_star, names_error=self._names_error)
        return self.table

    def verify(self, condition: Condition | None = None, *, all_fields: bool = False) -> None:
        """Widen the columns that the query uses for all records that may satisfy a condition."""
        all_fields = all_fields or self._uses_all_fields
        if all_fields or (self.layout.named and not self._is_verified):
            for chunk in self._records(condition, repeatable=True):
                self.layout.learn(chunk, None if all_fields else self.layout.named)
            self._is_verified |= condition is None

    def add_former_fields(self, names: set[str]) -> None:
        """Add the named fields that only replaced and deleted rows of a table had. They are null in every row."""
        if self.topic.is_compacted and not self.layout.is_declared:
            history = self.topic.initial_layout(names)
            self.topic.scan_fields(history)
            self.layout.add_null_columns(history.named)

    def verify_rest(self, *, is_complete: bool) -> None:
        """Check the records that the result depends on, unless the scans already did.

        DuckDB may omit a scan because of a column's type, as for `typeof(x)`.
        """
        scans = self.table.scans
        if self._is_verified or any(scan.is_finished and scan.condition is None for scan in scans):
            return
        if not self._occurs_once or len(scans) != 1:
            self.verify()
        elif not is_complete and not scans[0].is_finished:
            self.verify(scans[0].condition)


class StoredQuery:
    """A query over the existing records.

    Column types start as a guess. Whenever a record contradicts them, the query is bound again and restarts. No row is
    returned until the types hold for every record that the query reads.
    """

    is_endless = False
    may_retract = False
    warnings = ()

    def __init__(self, store: Store, query: str, parameters: Parameters, handles: Sequence[AnyTopic]) -> None:
        self._store = store
        self._query = query
        self._parameters = parameters
        self._lease = Lease(is_reusable=True)
        self._sources: dict[str, _Source] = {}
        self._relation: Any = None
        self._first_rows: list[Any] | None = None

        try:
            self._tree = self._lease.run(self._parse)
        except QueryError as error:
            raise with_hint(store, query, error, ()) from error.__cause__
        if not leaves_no_trace(self._tree):
            self._lease = Lease(is_reusable=False)

        tokens = [token.text for token in tokenize(query)]
        self._usage = columns.usage(self._tree, tokens)
        self._has_final_names = not self._usage.has_star
        tables = [token for token in tokens if self._tree is None or token.strip('"').lower() in self._usage.tables]
        topics = [SourceTopic(store, name, handles) for name in referenced_topics(store, tables)]
        self.scans = scans_of(topics)
        for topic, scan in zip(topics, self.scans, strict=True):
            self._sources[topic.name] = _Source(topic, scan, self._usage)

        if self._tree is not None and uses_offsets(self._tree):
            is_table = {name.lower(): source.topic.is_compacted for name, source in self._sources.items()}
            tree = self._tree
            self._query = self._lease.run(lambda: text_of(self._database, expanded(self._database, tree, is_table)))
        if any(part["class"] == "SUBQUERY" for part in walk(self._tree)):
            self._find_shadowing_fields()
        self._bind()

    @property
    def _database(self) -> duckdb.DuckDBPyConnection:
        return self._lease.connection

    def _find_shadowing_fields(self) -> None:
        """Search for fields that the sample may have missed, because a subquery would use the outer query's instead."""
        names = {name for source in self._sources.values() for name in source.layout.named}
        for source in self._sources.values():
            if not source.layout.is_declared and not all(map(source.layout.column, names)):
                source.verify(all_fields=True)

    def _parse(self) -> Node | None:
        """Return the syntax tree. EXPLAIN has none."""
        _check_read_only(self._database, self._query)
        with suppress(QueryError):
            return parse(self._database, self._query)
        return None

    @property
    def columns(self) -> Sequence[str]:
        """The column names. If they depend on the records, as for a star, this starts the query."""
        if not self._has_final_names:
            self._start()
        return list(self._relation.columns)

    @property
    def types(self) -> list[str]:
        """The SQL type of each column."""
        return [str(kind) for kind in self._relation.types]

    def _bind(self) -> None:
        """Have DuckDB check the query against the current columns."""

        def relation() -> Any:
            for name, source in self._sources.items():
                self._lease.add_table(name, source.table)
            return self._database.sql(self._query, params=self._parameters)

        while True:
            self._lease.interruptible.tables = [source.new_table() for source in self._sources.values()]
            layouts = {name: source.layout for name, source in self._sources.items()}
            if self._tree is not None:
                columns.check(self._tree, layouts, self._parameters)
            try:
                self._relation = self._lease.run(relation)
            except QueryError as error:
                self._recover(error)
            else:
                return

    def _is_stale(self) -> bool:
        return any(source.table.is_stale for source in self._sources.values())

    def _recover(self, error: QueryError) -> None:
        """Raise an error, unless the columns were a wrong guess that may have caused it."""
        if not self._is_stale() and str(error).startswith(columns.TYPE_ERRORS):
            for source in self._sources.values():
                source.verify(all_fields=True)
                source.add_former_fields(self._usage.names)
        if not self._is_stale():
            raise self._explained(error) from error.__cause__

    def _explained(self, error: QueryError) -> QueryError:
        sources = self._sources.items()
        empty = [name for name, source in sources if not source.layout.columns and not source.topic.has_values()]
        error = columns.explain(error, self._usage.names, {name: source.layout for name, source in sources})
        # A new error, because a reference cycle would keep the database and its threads until a garbage collection.
        return QueryError(str(with_hint(self._store, self._query, error, empty)))

    def _run(self, call: Callable[[], T], is_complete: Callable[[T], bool]) -> T:
        """Repeat a call that runs the query until the columns hold for all of the result."""
        restarts = 0
        while True:
            try:
                result = self._lease.run(call)
            except QueryError as error:
                self._recover(error)
            else:
                for source in self._sources.values():
                    if not self._is_stale():
                        source.verify_rest(is_complete=is_complete(result))
                if not self._is_stale():
                    self._has_final_names = True
                    return result

            restarts += 1
            if restarts > MAX_RESTARTS:
                for source in self._sources.values():
                    source.verify()
            self._bind()

    def _start(self) -> list[Any]:
        """Start the query, unless it has started, and return its first rows."""

        def execute() -> list[Any]:
            return self._lease.cursor.execute(self._query, self._parameters).fetchmany(FETCH_ROWS + 1)

        if self._first_rows is None:
            self._first_rows = self._run(execute, lambda rows: len(rows) <= FETCH_ROWS)
        return self._first_rows

    def rows(self) -> Iterator[tuple[Any, ...]]:
        """Run the query, and yield its rows."""
        rows = self._start()
        while rows:
            yield from rows
            try:
                rows = self._lease.run(lambda: self._lease.cursor.fetchmany(FETCH_ROWS))
            except QueryError as error:
                raise self._explained(error) from error.__cause__

    def table(self, table_format: str) -> Any:
        """Run the query, and return an Arrow, pandas or Polars table."""

        def convert() -> Any:
            return getattr(self._relation, TABLE_METHODS[table_format])()  # binding again replaces the relation

        return self._run(convert, lambda _: True)


def _check_read_only(database: duckdb.DuckDBPyConnection, query: str) -> None:
    """Raise unless the query is a single read-only statement."""
    kinds = [statement.type.name for statement in database.extract_statements(query)]
    if len(kinds) != 1:
        raise QueryError(f"there are {len(kinds)} statements in {query!r}: pass exactly one")
    if kinds[0] not in READ_ONLY_STATEMENTS:
        raise UnsupportedError(f"{kinds[0]} is not supported: use SELECT, or CREATE STREAM … AS to write to a topic")
