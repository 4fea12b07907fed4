"""Recognizes the dead letters of remote consumer groups and queries, which no setting refuses (`storage.dead_letter`).

A client's word is not enough: the letter must be a copy of the record that its headers name, in a topic whose offsets
the commit has. So the client may read that record, and a share group would copy it for this client too.
"""

from collections.abc import Iterable
from typing import Final

from kafkalite.config import INT64_MAX, MAX_RECORD_BYTES
from kafkalite.errors import OffsetOutOfRangeError
from kafkalite.formats.records import batch, envelope, native_check
from kafkalite.formats.records.dead_letter import MAX_ADDED_BYTES, parse_headers
from kafkalite.formats.records.kafka_v2 import Budget
from kafkalite.local.read.log_reader import LogReader, between
from kafkalite.storage.catalog import TopicState
from kafkalite.storage.encoder import RawColumns, header_size
from kafkalite.storage.engine import Engine

MAX_LETTER_BYTES: Final = MAX_RECORD_BYTES + MAX_ADDED_BYTES


def checked_letter(
    engine: Engine, records: bytes | memoryview, sources: Iterable[TopicState], budget: Budget
) -> native_check.CheckedBatch | None:
    """Validate a batch that is one dead letter. Return None for any other batch."""
    if envelope.parse(records).count != 1 or budget.decompressed_bytes <= 0:
        return None
    checked = native_check.check(records, MAX_LETTER_BYTES, budget, MAX_LETTER_BYTES)
    letter = batch.decode(records)[1]
    name, partition, offset, *_ = parse_headers(letter.headers[0])
    topic = next((one for one in sources if one.name == name), None)
    if topic is None or partition is None or offset is None or partition >= topic.partition_count:
        return None
    try:
        found = LogReader(engine, topic, partition, min(offset, INT64_MAX)).next_batch()
    except OffsetOutOfRangeError:
        return None
    if found is None:
        return None
    budget.decompressed_bytes -= RawColumns(found.columns.values, found.columns.keys).size + found.envelope.batch_length
    original = between(found.columns, offset, offset + 1)
    if (*original.keys, *original.values) != (*letter.keys, *letter.values):
        return None
    added = letter.headers[0][len(original.headers[0]) :]
    is_copy = letter.headers[0] == (*original.headers[0], *added)
    return checked if is_copy and header_size(added) + len(added) <= MAX_ADDED_BYTES else None
