"""`Period`, and the tables that it returns.

Converting records costs a millisecond for each call, however few they are. So the records of all periods that have
closed together are converted at once, and each period gets a slice.
"""

from bisect import bisect_left
from collections.abc import Mapping
from datetime import datetime
from functools import cached_property
from typing import Any

import pyarrow as pa

from kafkalite import Store, Topic, Transaction
from kafkalite.errors import ConfigError, QueryError
from kafkalite.formats.tables.chunk import CHUNK_RECORDS, Chunk
from kafkalite.formats.tables.declared import read_declaration
from kafkalite.formats.tables.layout import Layout, table_serdes
from kafkalite.streams.schedule import time_of


class TopicColumns:
    """The columns of one input. They come from its type or its stored types, so that they depend on no record."""

    def __init__(self, store: Store, topic: Topic[Any, Any]) -> None:
        self._store = store
        self.topic = topic
        self._layout: Layout | None = None

    def layout(self) -> Layout:
        """Return the layout. Raises `ConfigError` if the columns are unknown."""
        if self._layout is not None:
            return self._layout

        topic = self.topic
        with self._store.autocommit():
            declaration = read_declaration(self._store, topic.name, topic.topic_id)
        serdes = table_serdes(topic.key_serde, topic.value_serde, topic.formats, declaration)
        layout = Layout(self._store, topic.name, serdes, declaration)
        if not layout.columns and not layout.is_declared:
            raise ConfigError(
                f"topic {topic.name!r} has no known columns, which every period's table needs: open it with a type, as "
                "in store.topic(name, value=Flight), declare them with CREATE STREAM, or write to it with append_table"
            )
        layout.finalize()
        self._layout = layout
        return layout

    def convert(self, chunk: Chunk) -> tuple[pa.Table, dict[int, str]]:
        """Return records as a table, and the problems of the invalid ones by index."""
        was_known = self._layout is not None
        table, problems = self._convert(chunk)
        if problems and was_known:
            self._layout = None  # `append_table` may have added a column since.
            return self._convert(chunk)
        return table, problems

    def _convert(self, chunk: Chunk) -> tuple[pa.Table, dict[int, str]]:
        layout = self.layout()
        batches = []
        problems: dict[int, str] = {}
        for start in range(0, len(chunk.partitions), CHUNK_RECORDS):
            part = chunk.slice(start, start + CHUNK_RECORDS)
            with self._store.autocommit():  # A record may need its registered schema.
                batch, invalid, unreadable = layout.read(part, layout.schema.names, find_fields=True)
            batches.append(batch)
            problems |= {start + index: problem for index, problem in (invalid | unreadable).items()}
        return pa.Table.from_batches(batches, layout.schema), problems


class ClosedRecords:
    """One topic's records of consecutive closed periods. They are converted when a handler first asks for them."""

    def __init__(self, columns: TopicColumns, chunk: Chunk) -> None:
        """`chunk` is in the order of partitions and offsets."""
        self._columns = columns
        self._chunk = chunk
        timestamps_ms = chunk.columns.timestamps_ms
        self._order = sorted(range(len(timestamps_ms)), key=timestamps_ms.__getitem__)
        self.timestamps_ms = sorted(timestamps_ms)

    @cached_property
    def _converted(self) -> tuple[pa.Table, list[tuple[int, int, str]]]:
        """The sorted table, and the timestamp, the index and the problem of each invalid record."""
        table, problems = self._columns.convert(self._chunk)
        timestamps_ms = self._chunk.columns.timestamps_ms
        invalid = sorted((timestamps_ms[index], index, problem) for index, problem in problems.items())
        return table.take(pa.array(self._order, pa.int64())), invalid

    def count(self, start_ms: int, end_ms: int) -> int:
        """Return the number of records between two times."""
        return bisect_left(self.timestamps_ms, end_ms) - bisect_left(self.timestamps_ms, start_ms)

    def table(self, start_ms: int, end_ms: int, *, keep_invalid: bool) -> pa.Table:
        """Return the records between two times. Raises `QueryError`, `ConfigError`."""
        table, invalid = self._converted
        first_invalid = bisect_left(invalid, (start_ms,))
        if not keep_invalid and first_invalid < bisect_left(invalid, (end_ms,)):
            _, index, problem = invalid[first_invalid]
            raise QueryError(
                f"topic {self._columns.topic.name!r}, {self._chunk.place(index)}: {problem}. Give the topic a type or "
                "declared columns that fit. To get such records with nulls, and with the reason in _error, call "
                "period.table(topic, keep_invalid=True)"
            )
        return table.slice(bisect_left(self.timestamps_ms, start_ms), self.count(start_ms, end_ms))


class Period:
    """An interval of event time that is complete. A `Processor` passes one to each call of its handler.

    Attributes:
        start: Its first moment, in UTC, at a multiple of `size` since the Unix epoch.
        end: The moment after its last. With `max_periods`, this may be several times `size` after `start`.
        state: Arrow tables by name, which the next call gets, such as the latest weather or the open sessions. A Polars
            DataFrame or any other table that you assign arrives as an Arrow table. Each commit stores the tables that
            were assigned, so large state belongs in a topic that you read with `tx.get`.
        tx: The transaction for the period's output. It commits together with the state and the position, and may be
            shared with other calls. The handler runs inside it, and cannot commit or abort it.
    """

    start: datetime
    end: datetime
    state: dict[str, Any]
    tx: Transaction

    def __init__(
        self, start_ms: int, end_ms: int, records: Mapping[str, ClosedRecords], state: dict[str, Any], tx: Transaction
    ) -> None:
        self.start = time_of(start_ms)
        self.end = time_of(end_ms)
        self.state = state
        self.tx = tx
        self._bounds_ms = (start_ms, end_ms)
        self._records = records

    def __repr__(self) -> str:
        return f"<Period from {self.start.isoformat()} to {self.end.isoformat()}>"

    def table(self, topic: Topic[Any, Any] | str, *, keep_invalid: bool = False) -> pa.Table:
        """Return the period's records of one topic, from all of its partitions.

        Args:
            topic: One of the processor's topics, or its name.
            keep_invalid: Whether to return a record that is malformed or does not fit the columns, with nulls and with
                the reason in `_error`.

        Returns:
            An Arrow table, sorted by timestamp, partition and offset. It has the columns of `Topic.to_arrow`, with the
            same types in an empty period.

        Raises:
            ConfigError: The topic is not one of the processor's, or its columns are unknown. They come from the type of
                its handle, from `CREATE STREAM`, or from `append_table` and `send_table`.
            QueryError: A record is malformed or does not fit the columns.
        """
        name = getattr(topic, "name", topic)
        if not isinstance(name, str) or name not in self._records:
            raise ConfigError(f"topic={name!r} is not read by this processor: pass one of {list(self._records)}")
        return self._records[name].table(*self._bounds_ms, keep_invalid=keep_invalid)
