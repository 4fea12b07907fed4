"""The topics of a streaming query, as views in its database.

The source's view holds one chunk at a time. A joined topic's view holds the last record of each key, and is updated
before each chunk, at a cost that depends on the number of changes and not on the size of the topic.
"""

from collections.abc import Collection, Mapping
from typing import Final

import duckdb
import pyarrow as pa

from kafkalite.errors import OffsetOutOfRangeError, QueryError
from kafkalite.formats.tables.chunk import Chunk
from kafkalite.formats.tables.kinds import quoted
from kafkalite.sql.chunks import latest
from kafkalite.sql.stream import TopicStream
from kafkalite.sql.topics import SourceTopic

RECORD_ID: Final = ("_partition", "_offset")


def record_name(topic: str, chunk: Chunk, index: int) -> str:
    """Return the words that identify a record in a message."""
    return f"topic {topic!r}, {chunk.place(index)}"


class Input:
    """The columns of a topic, and the decoding of those that a query uses.

    Attributes:
        relation: The name of the view that has the Arrow columns, before they are converted to their SQL types.
        accepts_invalid: Whether the query reads the topic's `_error`, so that an invalid record does not fail it.
        is_provisional: Whether the topic had no value yet from which to infer columns.
        placeholders: Columns that the query names, and that are null while the input is provisional.
    """

    def __init__(
        self,
        database: duckdb.DuckDBPyConnection,
        topic: SourceTopic,
        words: Collection[str],
        known: Mapping[str, str] | None,
        *,
        has_star: bool,
        is_pinned: bool,
        accepts_invalid: bool,
    ) -> None:
        """`known` are the types of an earlier run. With `is_pinned`, a column of numbers never becomes text."""
        self.topic = topic
        self.relation = f"#{topic.name}"
        self.accepts_invalid = accepts_invalid
        self.is_provisional = known is None and not topic.has_values()
        self.placeholders: list[str] = []
        self.layout = topic.layout(words, known)
        self._database = database
        self._words = words
        self._named = {word.lower() for word in words} | set(RECORD_ID)
        self._has_star = has_star
        self._is_pinned = is_pinned

        # The types are about to be stored, so they come from all records instead of a sample.
        if is_pinned and known is None and (has_star or self.layout.named):
            topic.scan_fields(self.layout, None if has_star else self.layout.named)
        self._viewed: tuple[object, int] | None = None

    @property
    def columns(self) -> list[str]:
        """The names of the columns."""
        return [*self.layout.schema.names, *self.placeholders]

    @property
    def is_changed(self) -> bool:
        """Whether the columns have changed since `create_view`."""
        return self._viewed != (self.layout, self.layout.version)

    def reset(self, known: Mapping[str, str] | None = None) -> None:
        """Return to these column types, or infer them again."""
        self.layout = self.topic.layout(self._words, known)
        self.is_provisional = False
        self.placeholders = []

    def decode(self, chunk: Chunk) -> tuple[pa.Table, dict[int, str]]:
        """Return a chunk as a table in which unused columns are null, and why records are invalid, by index."""
        layout = self.layout
        version = None
        while version != layout.version:  # a new column may be one that the query uses
            version = layout.version
            names = [name for name in layout.schema.names if self._has_star or name.lower() in self._named]
            batch, invalid, unreadable = layout.read(chunk, names, find_fields=self._has_star, pinned=self._is_pinned)

        used = dict(zip(names, batch.columns, strict=True))
        arrays = [
            used[field.name] if field.name in used else pa.nulls(len(batch), field.type) for field in layout.schema
        ]
        return pa.table(arrays, schema=layout.schema), invalid | unreadable

    def register(self, table: pa.Table) -> None:
        """Make a table the content of `relation`."""
        self._database.from_arrow(table).create_view(self.relation)

    def create_view(self, relation: str, *more: str) -> None:
        """Give the query the columns of a relation under the topic's name, followed by more select items."""
        layout = self.layout
        names = layout.schema.names
        unknown = layout.unknown.intersection(layout.named)  # a table stores the type NULL as INTEGER
        items = [
            f"NULL AS {quoted(name)}" if name in unknown else item
            for name, item in zip(names, layout.projection(names), strict=True)
        ]
        items += [f"NULL AS {quoted(name)}" for name in self.placeholders]
        view = f"SELECT {', '.join([*items, *more])} FROM {quoted(relation)}"
        self._database.execute(f"CREATE OR REPLACE VIEW {quoted(self.topic.name)} AS {view}")
        self._viewed = (layout, layout.version)


class JoinedTable:
    """The latest state of a compacted topic that a query joins."""

    def __init__(self, database: duckdb.DuckDBPyConnection, columns: Input) -> None:
        self.input = columns
        self._database = database
        self._stream = TopicStream(columns.topic)
        self._table = f"#{columns.relation}"
        self._invalid_rows: dict[tuple[int, bytes | None], str] = {}
        """Why each current row that is invalid is so, by its partition and key."""

    def create(self) -> None:
        """Create the table and the view, without rows."""
        self.input.register(self.input.layout.schema.empty_table())
        rows = f'SELECT *, NULL::BLOB AS "#key" FROM {quoted(self.input.relation)}'
        self._database.execute(f"CREATE OR REPLACE TABLE {quoted(self._table)} AS {rows}")
        self.input.create_view(self._table)
        self._stream.positions = {}
        self._invalid_rows.clear()

    def check_rows(self) -> None:
        """Raise `QueryError` if a current row is invalid. Any record might join it, so none can be processed."""
        if self._invalid_rows and not self.input.accepts_invalid:
            problem = next(iter(self._invalid_rows.values()))
            raise QueryError(
                f"a joined row is invalid: {problem}. Write a valid record or a tombstone for its key, or name the "
                "table's _error in the query"
            )

    def update(self) -> bool:
        """Apply the topic's new records, and return whether the columns have changed."""
        if self.input.is_provisional and self.input.topic.has_values():
            self.input.reset()
        is_changed = False
        while self.input.is_changed or not self._apply_new_records():
            is_changed |= self.input.is_changed
            self.create()
        return is_changed

    def _apply_new_records(self) -> bool:
        """Apply the new records. Return False if the table has to be loaded again."""
        stream = self._stream
        table = quoted(self._table)
        topic = self.input.topic
        is_loading = not stream.positions

        try:
            for chunk in stream.catch_up():
                keys = pa.table({"partition": chunk.partitions, "key": pa.array(chunk.columns.keys, pa.binary())})
                self.input.register(keys)
                changed = f"FROM {quoted(self.input.relation)}"
                self._database.execute(f'DELETE FROM {table} WHERE (_partition, "#key") IN ({changed})')
                for row_id in zip(chunk.partitions, chunk.columns.keys, strict=True):
                    self._invalid_rows.pop(row_id, None)

                for rows in latest([chunk]):
                    decoded, invalid = self.input.decode(rows)
                    if self.input.is_changed:
                        return False
                    for index, reason in invalid.items():
                        row_id = (rows.partitions[index], rows.columns.keys[index])
                        self._invalid_rows[row_id] = f"{record_name(topic.name, rows, index)}: {reason}"
                    self.input.register(decoded.append_column("#key", pa.array(rows.columns.keys, pa.binary())))
                    self._database.execute(f"INSERT INTO {table} {changed}")
        except OffsetOutOfRangeError:  # Retention may have removed records that were not read yet.
            starts = topic.raw.beginning_offsets()
            if all(stream.positions.get(partition, -1) >= start for partition, start in starts.items()):
                raise
            return False

        is_complete = is_loading or not stream.may_have_missed_tombstone
        stream.may_have_missed_tombstone = False
        return is_complete
