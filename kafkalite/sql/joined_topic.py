"""A compacted topic that a streaming query joins: a table of its latest state, which follows the topic.

The table holds the last record of each key, in the query's database. `update` reads only the records that were appended
since the last call, so the cost of a chunk depends on the number of changes and not on the size of the topic.
"""

from typing import Final

import duckdb

from kafkalite import OffsetOutOfRangeError, UnknownTopicError
from kafkalite.formats.tables.chunk import latest
from kafkalite.sql.database import add_table
from kafkalite.sql.stream import TopicStream
from kafkalite.sql.syntax import Node, quoted
from kafkalite.sql.table import TopicTable
from kafkalite.sql.topics import SourceTopic

SCHEMA: Final = "joined"
"""These tables have their own schema, because a topic can be joined with itself."""


class JoinedTopic:
    """The right side of one JOIN."""

    def __init__(self, database: duckdb.DuckDBPyConnection, topic: SourceTopic, *, has_value: bool) -> None:
        self._database = database
        self._table = f"{SCHEMA}.{quoted(topic.name)}"
        self._updates = f"updates of {topic.name}"  # not a valid topic name
        self.stream = TopicStream(topic, has_value=has_value, may_skip=False)

    def node(self, node: Node) -> Node:
        """Return the syntax node that refers to this table instead of the topic."""
        name = self.stream.topic.name
        reference = {"schema_name": SCHEMA, "table_name": name, "qualified_name": {"path": [SCHEMA, name]}}
        return node | reference | {"alias": node["alias"] or node["table_name"]}

    def create(self) -> TopicTable:
        """Create the empty table. Return the topic's table, which has the columns and any read error."""
        self.stream.chunk, self.stream.positions = None, {}
        table = self.stream.table()
        add_table(self._database, self._updates, table)
        self._database.execute(f"CREATE SCHEMA IF NOT EXISTS {SCHEMA}")
        self._database.execute(f"CREATE OR REPLACE TABLE {self._table} AS FROM {quoted(self._updates)}")
        return table

    def update(self) -> None:
        """Apply the topic's new records. Reload the table if its positions are no longer valid."""
        while True:
            try:
                return self._apply()
            except (OffsetOutOfRangeError, UnknownTopicError):
                if not self.stream.is_out_of_range():  # raises if the topic was deleted
                    raise

    def _apply(self) -> None:
        stream, updates = self.stream, quoted(self._updates)
        if stream.is_out_of_range():
            self._database.execute(f"DELETE FROM {self._table}")
            stream.positions = {}
        for chunk in stream.catch_up():
            keys = f"SELECT _partition, _key FROM {updates}"
            self._database.execute(f"DELETE FROM {self._table} WHERE (_partition, _key) IN ({keys})")
            for stream.chunk in latest([chunk]):
                self._database.execute(f"INSERT INTO {self._table} FROM {updates}")
