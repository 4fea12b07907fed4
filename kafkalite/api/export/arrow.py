"""`Topic.to_arrow`, built on the public API so that it works on every backend. Needs pyarrow (extra `sql`)."""

import math
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from typing import Any, Final

import msgspec
import pyarrow as pa

from kafkalite.errors import QueryError
from kafkalite.formats.tables.chunk import CHUNK_RECORDS, Chunk, ChunkFollower, from_batches
from kafkalite.formats.tables.declared import read_declaration
from kafkalite.formats.tables.layout import Layout, sample, table_serdes
from kafkalite.formats.tables.readers import StoreReader
from kafkalite.model import Position, Until

MAX_KEPT_BYTES: Final = 128 << 20
"""How much of a stream may be converted before it is read. The rest is decoded twice, to bound the memory."""


class _Preview:
    """Learns the columns from chunks, and keeps their Arrow batches so that they need not be decoded again."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._batches: dict[bytes, pa.RecordBatch] = {}
        self._size = 0

    def learn(self, chunk: Chunk) -> None:
        """Widen the layout as a chunk requires."""
        layout = self._layout
        if self._size >= MAX_KEPT_BYTES:
            layout.learn(chunk)
            return

        version = layout.version
        batch, invalid, unreadable = layout.read(chunk, layout.schema.names, find_fields=True)
        # What is wrong with a record depends on the final columns, so a chunk with problems is decoded again.
        if not invalid and not unreadable and layout.version == version:
            identity = _identity(chunk, version)
            self._batches[identity] = batch
            self._size += batch.get_total_buffer_size() + len(identity)

    def take(self, chunk: Chunk) -> pa.RecordBatch | None:
        """Return a chunk's batch in the final layout, or None if it was not kept, or the columns have changed since."""
        if not self._batches:
            return None
        batch = self._batches.pop(_identity(chunk, self._layout.version), None)
        if batch is None:
            return None

        # A column that has always been null gets its type only when the layout is finalized.
        schema = self._layout.schema
        columns = [
            pa.nulls(len(batch), field.type) if pa.types.is_null(column.type) else column
            for field, column in zip(schema, batch.columns, strict=True)
        ]
        return pa.record_batch(columns, schema=schema)


def _identity(chunk: Chunk, version: int) -> bytes:
    """Return what is equal only for the same records in the same version of a layout."""
    return msgspec.msgpack.encode((version, chunk.partitions, chunk.columns.offsets))


def _split(chunks: Iterable[Chunk]) -> Iterator[Chunk]:
    """Divide the chunks that large batches have overfilled, whose decoded values would not fit the CPU's cache."""
    for chunk in chunks:
        count = len(chunk.partitions)
        part_count = max(1, count // CHUNK_RECORDS)
        part_records = math.ceil(count / part_count)
        for start in range(0, count, part_records):
            yield chunk.slice(start, start + part_records)


def to_arrow(
    store: StoreReader, topic: Any, start: Position, until: Until, *, keep_invalid: bool
) -> pa.RecordBatchReader:
    """Return a topic's records from `start` until `until` as an Arrow stream. `topic` is a `Topic`."""
    raw_topic: Any = store.topic(topic.name, create=False)  # This handle has no serdes.
    raw_topic._follows_sends = until is None
    _ = topic.partition_count  # raises UnknownTopicError if the name now belongs to another topic

    # A chunk has serialized records that become one Arrow batch. A `ChunkFollower` waits for new records.
    chunks: Iterable[Chunk]
    if until is None:
        if isinstance(start, datetime | timedelta):
            start = topic.offsets_for_time(start)  # The fields are learned from all records that the follower gets.
        chunks = ChunkFollower(raw_topic, start)
    else:
        chunks = from_batches(raw_topic.batches(start=start, until=until))

    # The declaration has the column types that are stored for the topic, if any. The layout maps the records' fields to
    # columns. Where the handle has no serde, the topic's recorded format decides how they are decoded.
    declaration = read_declaration(store, topic.name, topic.topic_id)
    serdes = table_serdes(topic.key_serde, topic.value_serde, topic.formats, declaration)
    layout = Layout(store, topic.name, serdes, declaration)

    # A stream's schema cannot change, so the records that already exist are read twice: first to learn their fields.
    # The sample adds the first and last records of the partitions, even if they are outside the range.
    existing_until: Until = "end" if until is None else until
    existing_batches = raw_topic.batches(start=start, until=existing_until)
    for chunk in sample(raw_topic):
        layout.learn(chunk)
    preview = _Preview(layout)
    for chunk in _split(from_batches(existing_batches)):
        preview.learn(chunk)
    layout.finalize()

    def convert(chunk: Chunk) -> pa.RecordBatch:
        batch = preview.take(chunk)
        if batch is not None:
            return batch

        # The layout is final, so a new field that `find_fields` detects makes its record invalid.
        batch, invalid, unreadable = layout.read(chunk, layout.schema.names, find_fields=True)
        problems = invalid | unreadable
        if problems and not keep_invalid:
            index = min(problems)
            raise QueryError(
                f"topic {topic.name!r}, {chunk.place(index)}: {problems[index]}. To get such records with nulls, and "
                "with the reason in _error, pass keep_invalid=True"
            )
        return batch

    return pa.RecordBatchReader.from_batches(layout.schema, map(convert, _split(chunks)))
