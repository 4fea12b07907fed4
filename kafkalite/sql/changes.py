"""Streaming queries: SELECT … EMIT CHANGES, and INSERT INTO … SELECT … EMIT CHANGES.

The topic's table holds one chunk of records at a time, and the SELECT runs once per chunk. Without aggregates, its rows
are the result; `aggregation` explains how groups are maintained. A joined topic is a table of its latest state, which
is updated before each chunk (`joined_topic`).
"""

import json
from collections.abc import Iterator, Sequence
from contextlib import closing
from itertools import islice
from typing import Any, Final, NoReturn

from kafkalite import ConfigError, OffsetOutOfRangeError, Store, UnknownTopicError, UnsupportedError
from kafkalite.formats.tables.chunk import Chunk
from kafkalite.sql.aggregation import Aggregation, Groups, is_aggregated
from kafkalite.sql.database import Guard, add_table, connect
from kafkalite.sql.insertion import NOTHING, Insertion, as_records, copied, is_copy, name_of, results
from kafkalite.sql.joined_topic import JoinedTopic
from kafkalite.sql.statement import Parameters, Statement, joins, parse_select, source_text, tokenize
from kafkalite.sql.stream import TopicStream
from kafkalite.sql.syntax import Node, expression, parse, qualified, quoted, text_of
from kafkalite.sql.table import ColumnTypeError
from kafkalite.sql.topics import AnyTopic, SourceTopic, referenced_topics

PROGRESS_COLUMNS: Final = ("read", "written", "lag")
"""The columns of an INSERT statement: records read and written so far, and offsets left to read."""


class StreamingQuery:
    """A statement with EMIT CHANGES. It starts reading when its rows are iterated over."""

    is_endless = True

    def __init__(self, store: Store, statement: Statement, parameters: Parameters, handles: Sequence[AnyTopic]) -> None:
        self._statement = statement
        self._database = connect()
        self._guard = Guard(self._database)
        self._node: Node = self._guard(lambda: parse_select(self._database, statement.select, parameters))
        self._store, self._handles = store, handles
        self._has_value = "_value" in statement.select.lower()
        join_nodes = joins(self._node["from_table"])
        self._joined = [self._joined_topic(join) for join in join_nodes]
        first = join_nodes[0]["left"] if join_nodes else self._node["from_table"]
        self._alias: str = first["alias"] or first["table_name"]
        """The query's name for the topic that it follows."""
        self._stream = TopicStream(self._topic(first["table_name"]), has_value=self._has_value, may_skip=not join_nodes)
        self._aggregation: Aggregation | None = None
        self._is_copy = False
        self._query = ""
        self._cached_state = ""
        self._select_columns: tuple[str, ...] = ()
        if all(stream.has_columns() for stream in self._streams()):
            self._prepare()
        self._insertion = None if statement.target is None else self._insertion_into(statement.target, parameters)

    @property
    def columns(self) -> tuple[str, ...]:
        """The column names of the result. Those of a SELECT are empty until its topics' fields are known."""
        return self._select_columns if self._insertion is None else PROGRESS_COLUMNS

    def rows(self) -> Iterator[tuple[Any, ...]]:
        """Yield the result as records arrive. An INSERT yields its progress at the start and after each commit."""
        if self._insertion is None:
            yield from islice(self._selected(), self._statement.limit)
        else:
            with closing(self._insertion):
                yield from self._inserted(self._insertion)

    def table(self, table_format: str) -> NoReturn:
        """Raise `UnsupportedError`, because the result is unbounded."""
        raise UnsupportedError(
            f"a query with EMIT CHANGES does not end, so it has no {table_format} table: iterate over its rows"
        )

    def _insertion_into(self, target: str, parameters: Parameters) -> Insertion:
        self._store.producer().close()  # raises if the store is read-only
        if self._statement.limit is not None:
            raise UnsupportedError("LIMIT is not supported with INSERT INTO: stop the statement when its lag is 0")
        target = next(iter(referenced_topics(self._store, [target])), target)
        if target == self._stream.topic.name:
            raise ConfigError(f"{target!r} would read its own results: insert into another topic")
        name = name_of(target, [token.text for token in tokenize(self._statement.select)], parameters)
        return Insertion(self._store, name, self._stream.topic.raw, target)

    def _topic(self, name: str) -> SourceTopic:
        matches = referenced_topics(self._store, [name])
        if not matches:
            raise UnknownTopicError(f"there is no topic {name!r}: store.topics() lists the existing topics")
        return SourceTopic(self._store, matches[0], self._handles)

    def _joined_topic(self, join: Node) -> JoinedTopic:
        """Replace the right side of a JOIN with a table of the topic's latest state."""
        topic = self._topic(join["right"]["table_name"])
        if not topic.is_compacted:
            raise UnsupportedError(
                f"{source_text(join, self._statement.select)!r} is not supported with EMIT CHANGES, as "
                f"{topic.name!r} is not compacted: only the latest state of a topic with "
                'cleanup_policy="compact" can be joined'
            )
        joined = JoinedTopic(self._database, topic, has_value=self._has_value)
        join["right"] = joined.node(join["right"])
        return joined

    def _streams(self) -> list[TopicStream]:
        return [self._stream, *(joined.stream for joined in self._joined)]

    def _prepare(self) -> None:
        """Have DuckDB check the query. This also tells the stream which records it can skip."""
        table = self._stream.table()
        self._cached_state = ""
        self._guard.tables = [table]
        self._guard(lambda: add_table(self._database, self._stream.topic.name, table))
        columns = {self._alias: table.columns}
        for joined, join in zip(self._joined, joins(self._node["from_table"]), strict=True):
            joined_table = self._guard(joined.create)
            self._guard.tables.append(joined_table)
            columns[join["right"]["alias"]] = joined_table.columns
        self._node = qualified(self._node, columns)
        self._guard(lambda: self._compile([name for names in columns.values() for name in names]))

    def _compile(self, columns: Sequence[str]) -> None:
        """Build the SQL that runs for each chunk."""
        database, node, inserts = self._database, self._node, self._statement.target is not None
        if is_aggregated(database, node):
            self._aggregation = Aggregation(database, node, self._statement.select, columns, has_key=inserts)
            self._query = self._aggregation.result
        else:
            self._is_copy = inserts and not self._joined and is_copy(node)
            if self._joined:  # a join may change the order
                alias = quoted(self._alias)
                ordered = f"SELECT 0 ORDER BY {alias}._partition, {alias}._offset"
                node |= {"modifiers": parse(database, ordered)["modifiers"]}
            positions = {"select_list": [expression(database, name) for name in ("_partition", "_offset")]}
            self._query = text_of(database, node | positions if self._is_copy else node)
        self._execute()
        self._select_columns = tuple(database.sql(self._query).columns)
        if inserts and not self._is_copy:
            self._query = as_records(database, self._query)

    def _state(self) -> str:
        """Return what a later run needs to resume: the start time of the first run, and the floating-point columns."""
        if not self._cached_state:
            query = "SELECT getvariable('now')::VARCHAR"
            ((now,),) = self._guard(lambda: self._database.execute(query).fetchall())
            text = self._statement.select.lower()
            floats = [[name for name in table.float_fields if name.lower() in text] for table in self._guard.tables]
            self._cached_state = json.dumps({"now": now, "fractions": floats})
        return self._cached_state

    def _resume(self, state: str) -> None:
        """Prepare the query with the state that an earlier run committed."""
        saved = json.loads(state)
        self._guard(lambda: self._database.execute("SET VARIABLE now = ?::TIMESTAMPTZ", [saved["now"]]))
        for table, names in zip(self._guard.tables, saved["fractions"], strict=True):
            table.widen(names)
        self._prepare()

    def _process_chunk(self) -> list[Any]:
        """Return the rows for the current chunk. If a column needs a wider type, prepare the query again first."""
        while True:
            try:
                return self._guard(self._update_and_execute)
            except ColumnTypeError:
                aggregation = self._aggregation
                groups = {} if aggregation is None else self._guard(aggregation.all_groups)
                for table in self._guard.tables:
                    table.widen()
                chunk, self._stream.chunk = self._stream.chunk, None
                self._prepare()
                self._restore(groups)
                self._stream.chunk = chunk

    def _restore(self, groups: Groups) -> None:
        aggregation = self._aggregation
        if aggregation is not None:
            self._guard(lambda: aggregation.restore(groups))

    def _execute(self) -> list[Any]:
        if self._aggregation is not None:
            self._aggregation.update()
        return self._database.execute(self._query).fetchall()

    def _update_and_execute(self) -> list[Any]:
        for joined in self._joined:
            joined.update()
        return self._execute()

    def _wait_for_columns(self) -> None:
        if not self._select_columns:
            for stream in self._streams():
                stream.wait_for_columns()
            self._prepare()

    def _selected(self) -> Iterator[tuple[Any, ...]]:
        self._wait_for_columns()
        self._stream.seek({})
        while True:
            self._stream.next_chunk()
            yield from self._process_chunk()

    def _inserted(self, insertion: Insertion) -> Iterator[tuple[int, int, int]]:
        self._wait_for_columns()
        stream, read, written = self._stream, 0, 0
        offsets, groups = insertion.begin(has_groups=self._aggregation is not None)
        if insertion.metadata:
            self._resume(insertion.metadata)
        self._restore(groups)
        stream.seek(offsets)
        if not offsets:
            insertion.metadata = self._state()
            insertion.commit(NOTHING, {}, stream.positions)  # persists the start time
        while True:
            yield read, written, stream.lag()
            chunk = self._next_available_chunk()
            rows = self._process_chunk()
            records = copied(chunk, rows) if self._is_copy else results(rows)
            changed = {} if self._aggregation is None else self._guard(self._aggregation.changed)
            insertion.metadata = self._state()
            insertion.commit(records, changed, stream.positions)
            read, written = read + len(chunk.partitions), written + len(rows)

    def _next_available_chunk(self) -> Chunk:
        """Wait for the next chunk. If retention has removed unread records, continue with the oldest remaining ones."""
        while True:
            try:
                return self._stream.next_chunk()
            except OffsetOutOfRangeError:
                if not self._stream.is_out_of_range():
                    raise
                self._stream.seek(self._stream.positions)
