"""`Topic.to_arrow`, built on the public API so that it works on every backend. Needs pyarrow (extra `sql`)."""

from collections.abc import Iterable
from datetime import datetime, timedelta
from itertools import chain
from typing import Any

import pyarrow as pa

from kafkalite.errors import QueryError
from kafkalite.formats.tables.chunk import Chunk, ChunkFollower, from_batches
from kafkalite.formats.tables.declared import read_declaration
from kafkalite.formats.tables.layout import Layout, sample, table_serdes
from kafkalite.formats.tables.readers import StoreReader
from kafkalite.model import Position, Until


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
    sample_chunks = sample(raw_topic)
    existing_until: Until = "end" if until is None else until
    existing_chunks = from_batches(raw_topic.batches(start=start, until=existing_until))
    for chunk in chain(sample_chunks, existing_chunks):
        layout.learn(chunk)
    layout.finalize()

    def convert(chunk: Chunk) -> pa.RecordBatch:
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

    return pa.RecordBatchReader.from_batches(layout.schema, map(convert, chunks))
