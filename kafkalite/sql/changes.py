"""Queries that do not end: SELECT … EMIT CHANGES, and INSERT INTO … SELECT … EMIT CHANGES.

The table of the topic has one chunk of records at a time, and the SELECT runs for each chunk. Without aggregates its
rows are the result; `aggregation` says how groups are kept. Topics behind JOIN are tables of their latest state, which
are brought up to date before each chunk (`joined_topic`).
"""

import json
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, Final, NoReturn

from kafkalite.errors import ConfigError, OffsetOutOfRangeError, UnknownTopicError, UnsupportedError
from kafkalite.local.read.chunk import Chunk
from kafkalite.sql.aggregation import Aggregation, Groups, is_aggregated
from kafkalite.sql.database import Guard, add_table, connect
from kafkalite.sql.insertion import NOTHING, Insertion, as_records, copied, is_copy, name_of, results
from kafkalite.sql.joined_topic import JoinedTopic
from kafkalite.sql.names import AnyTopic, handle, mentioned
from kafkalite.sql.result import QueryResult, Row, row_type
from kafkalite.sql.statement import Parameters, Statement, joins, shown, tree, words
from kafkalite.sql.stream import TopicStream
from kafkalite.sql.syntax import Node, expression, parse, qualified, quoted, text_of
from kafkalite.sql.table import ColumnTypeError
from kafkalite.storage.handle import StoreHandle

PROGRESS: Final = ("read", "written", "lag")
"""The columns of a statement that inserts: its records so far, and how many are still to be read."""


def run(
    store: StoreHandle,
    statement: Statement,
    parameters: Parameters,
    topics: Sequence[AnyTopic],
) -> QueryResult:
    """Run a statement with EMIT CHANGES. It begins to read when the result is iterated over."""
    changes = Changes(store, statement, parameters, topics)
    if changes.has_columns():
        changes.prepare()
    if statement.target is None:
        rows = islice(changes.rows(), statement.limit)
        return QueryResult(changes.columns, rows, _refuse_table, is_endless=True)
    store._use_to_write()
    if statement.limit is not None:
        raise UnsupportedError("LIMIT is not supported with INSERT INTO: stop the statement when its lag is 0")
    target = next(iter(mentioned(store, [statement.target])), statement.target)
    if target == changes.stream.topic.name:
        raise ConfigError(f"{target!r} would read its own results: insert into another topic")
    name = name_of(target, [word.text for word in words(statement.select)], parameters)
    insertion = Insertion(store, name, changes.stream.topic, target)
    return QueryResult(PROGRESS, changes.inserted(insertion), _refuse_table, is_endless=True)


def _refuse_table(_: str) -> NoReturn:
    raise UnsupportedError("a query with EMIT CHANGES does not end, and has no table: iterate over its rows")


class Changes:
    """One running statement."""

    def __init__(
        self, store: StoreHandle, statement: Statement, parameters: Parameters, topics: Sequence[AnyTopic]
    ) -> None:
        self._statement = statement
        self._database = connect()
        self._guard = Guard(self._database)
        self._node: Node = self._guard(lambda: tree(self._database, statement.select, parameters))
        self._store, self._topics = store, topics
        self._has_value = "_value" in statement.select.lower()
        found = joins(self._node["from_table"])
        self._joined = [self._joined_topic(join) for join in found]
        first = found[0]["left"] if found else self._node["from_table"]
        self._name: str = first["alias"] or first["table_name"]
        """What the query calls the topic that it follows."""
        topic = self._topic(first["table_name"])
        self.stream = TopicStream(store, topic, has_value=self._has_value, may_skip=not found)
        self._aggregation: Aggregation | None = None
        self._is_copy = False
        self._query = ""
        self._known = ""
        self.columns: tuple[str, ...] = ()
        """The names of the SELECT's columns, once they are known."""

    def _topic(self, name: str) -> AnyTopic:
        found = mentioned(self._store, [name])
        if not found:
            raise UnknownTopicError(f"there is no topic {name!r}: store.topics() lists what there is")
        return handle(self._store, found[0], self._topics)

    def _joined_topic(self, join: Node) -> JoinedTopic:
        """Make a topic behind JOIN a table of its latest state."""
        topic = self._topic(join["right"]["table_name"])
        if not topic._state.is_compacted:
            raise UnsupportedError(
                f"{shown(join, self._statement.select)!r} is not supported with EMIT CHANGES, as {topic.name!r} is not "
                'compacted: only the latest state of a topic with cleanup_policy="compact" can be joined'
            )
        joined = JoinedTopic(self._store, self._database, topic, has_value=self._has_value)
        join["right"] = joined.node(join["right"])
        return joined

    def has_columns(self) -> bool:
        """Whether the columns of all topics are known."""
        return all(stream.has_columns() for stream in self._streams())

    def _streams(self) -> list[TopicStream]:
        return [self.stream, *(joined.stream for joined in self._joined)]

    def prepare(self) -> None:
        """Have DuckDB check the query, and learn which records it can want."""
        table = self.stream.table()
        self._known = ""
        self._guard.tables = [table]
        self._guard(lambda: add_table(self._database, self.stream.topic.name, table))
        tables = {self._name: table.columns}
        for joined, join in zip(self._joined, joins(self._node["from_table"]), strict=True):
            found = self._guard(joined.create)
            self._guard.tables.append(found)
            tables[join["right"]["alias"]] = found.columns
        self._node = qualified(self._node, tables)
        self._guard(lambda: self._select([name for names in tables.values() for name in names]))

    def _select(self, columns: Sequence[str]) -> None:
        database, node, inserts = self._database, self._node, self._statement.target is not None
        if is_aggregated(database, node):
            self._aggregation = Aggregation(database, node, self._statement.select, columns, has_key=inserts)
            self._query = self._aggregation.result
        else:
            self._is_copy = inserts and not self._joined and is_copy(node)
            if self._joined:  # a join may change the order
                name = quoted(self._name)
                in_order = f"SELECT 0 ORDER BY {name}._partition, {name}._offset"
                node |= {"modifiers": parse(database, in_order)["modifiers"]}
            places = {"select_list": [expression(database, name) for name in ("_partition", "_offset")]}
            self._query = text_of(database, node | places if self._is_copy else node)
        self._step()
        self.columns = tuple(database.sql(self._query).columns)
        if inserts and not self._is_copy:
            self._query = as_records(database, self._query)

    def _state(self) -> str:
        """What a later run has to know: when the first one began, and which columns have fractions."""
        if not self._known:
            find = "SELECT getvariable('now')::VARCHAR"
            ((now,),) = self._guard(lambda: self._database.execute(find).fetchall())
            text = self._statement.select.lower()
            fractions = [[name for name in table.fractions if name.lower() in text] for table in self._guard.tables]
            self._known = json.dumps({"now": now, "fractions": fractions})
        return self._known

    def _go_on(self, state: str) -> None:
        """Prepare the query as an earlier run left it."""
        known = json.loads(state)
        self._guard(lambda: self._database.execute("SET VARIABLE now = ?::TIMESTAMPTZ", [known["now"]]))
        for table, names in zip(self._guard.tables, known["fractions"], strict=True):
            table.widen(names)
        self.prepare()

    def _complete(self) -> list[Any]:
        """As `_next`. When a column turns out to need another type, prepares the query for it first."""
        while True:
            try:
                return self._guard(self._next)
            except ColumnTypeError:
                aggregation = self._aggregation
                groups = {} if aggregation is None else self._guard(aggregation.all_groups)
                for table in self._guard.tables:
                    table.widen()
                chunk, self.stream.chunk = self.stream.chunk, None
                self.prepare()
                self._restore(groups)
                self.stream.chunk = chunk

    def _restore(self, groups: Groups) -> None:
        aggregation = self._aggregation
        if aggregation is not None:
            self._guard(lambda: aggregation.restore(groups))

    def _step(self) -> list[Any]:
        """The rows that the chunk gives."""
        if self._aggregation is not None:
            self._aggregation.update()
        return self._database.execute(self._query).fetchall()

    def _next(self) -> list[Any]:
        """The rows that the next chunk gives, with the joined topics as they are now."""
        for joined in self._joined:
            joined.update()
        return self._step()

    def _wait(self) -> None:
        """Wait until the columns are known."""
        if not self.columns:
            for stream in self._streams():
                stream.wait_for_columns()
            self.prepare()

    def rows(self) -> Iterator[Row]:
        """The result, as records arrive."""
        self._wait()
        self.stream.begin({})
        make = row_type(self.columns)
        for _ in self.stream:
            yield from map(make, self._complete())

    def inserted(self, insertion: Insertion) -> Iterator[Row]:
        """Insert the result, and say how far that is: at the beginning, and after each commit."""
        self._wait()
        make, read, written = row_type(PROGRESS), 0, 0
        offsets, groups = insertion.begin(has_groups=self._aggregation is not None)
        if insertion.metadata:
            self._go_on(insertion.metadata)
        self._restore(groups)
        self.stream.begin(offsets)
        if not offsets:
            insertion.metadata = self._state()
            insertion.commit(NOTHING, {}, self.stream.positions)  # keeps the time of this beginning
        yield make((read, written, self.stream.lag()))
        for chunk in self._chunks():
            rows = self._complete()
            found = copied(chunk, rows) if self._is_copy else results(rows)
            changed = {} if self._aggregation is None else self._guard(self._aggregation.changed)
            insertion.metadata = self._state()
            insertion.commit(found, changed, self.stream.positions)
            read, written = read + len(chunk.partitions), written + len(rows)
            yield make((read, written, self.stream.lag()))

    def _chunks(self) -> Iterator[Chunk]:
        """The stream's chunks. If retention overtakes it, it continues with the oldest records that are left."""
        while True:
            try:
                yield next(self.stream)
            except OffsetOutOfRangeError:
                self.stream.begin(self.stream.positions)
