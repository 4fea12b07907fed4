"""A compacted topic that a query with EMIT CHANGES joins: a table of its latest state, which follows the topic.

The table has the last record of each key, and is in the database of the query. `update` reads what the topic has got
since the last call. So the cost of a chunk depends on what has changed, and not on the size of the topic.
"""

from typing import Final

import duckdb

from kafkalite.errors import OffsetOutOfRangeError, UnknownTopicError
from kafkalite.local.read.chunk import latest
from kafkalite.sql.database import add_table
from kafkalite.sql.names import AnyTopic
from kafkalite.sql.stream import TopicStream
from kafkalite.sql.syntax import Node, quoted
from kafkalite.sql.table import TopicTable
from kafkalite.storage.handle import StoreHandle

SCHEMA: Final = "joined"
"""The schema of these tables: a topic can be joined with itself."""


class JoinedTopic:
    """One table of a query, behind JOIN."""

    def __init__(
        self, store: StoreHandle, database: duckdb.DuckDBPyConnection, topic: AnyTopic, *, has_value: bool
    ) -> None:
        self._database = database
        self._table = f"{SCHEMA}.{quoted(topic.name)}"
        self._news = f"news of {topic.name}"  # no topic has this name
        self.stream = TopicStream(store, topic, has_value=has_value, may_skip=False)

    def node(self, node: Node) -> Node:
        """The table in the tree of the query, in place of the topic."""
        name = self.stream.topic.name
        place = {"schema_name": SCHEMA, "table_name": name, "qualified_name": {"path": [SCHEMA, name]}}
        return node | place | {"alias": node["alias"] or node["table_name"]}

    def create(self) -> TopicTable:
        """Create the table without rows. Return the topic's table, for its columns and errors."""
        self.stream.chunk, self.stream.positions = None, {}
        table = self.stream.table()
        add_table(self._database, self._news, table)
        self._database.execute(f"CREATE SCHEMA IF NOT EXISTS {SCHEMA}")
        self._database.execute(f"CREATE OR REPLACE TABLE {self._table} AS FROM {quoted(self._news)}")
        return table

    def update(self) -> None:
        """Apply the records that the topic has got. Load the table again if its positions are no longer valid."""
        while True:
            try:
                return self._apply()
            except (OffsetOutOfRangeError, UnknownTopicError):
                if not self.stream.is_overtaken():  # raises if the topic was deleted
                    raise

    def _apply(self) -> None:
        stream, news = self.stream, quoted(self._news)
        if stream.is_overtaken():
            self._database.execute(f"DELETE FROM {self._table}")
            stream.positions = {}
        stream.begin(stream.positions, follow=False)
        for chunk in stream:
            places = f"SELECT _partition, _key FROM {news}"
            self._database.execute(f"DELETE FROM {self._table} WHERE (_partition, _key) IN ({places})")
            for stream.chunk in latest([chunk]):
                self._database.execute(f"INSERT INTO {self._table} FROM {news}")
