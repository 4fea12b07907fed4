"""Recognizes the dead letters of remote consumer groups and queries, which no setting refuses (`backend.dead_letter`).

A client's word is not enough: the letter must be a copy of the record that its headers name, in a topic whose offsets
the commit has. So the client may read that record, and a share group would copy it for this client too. If the
record has been removed, the letter may exceed the topic's size limit only by what any letter's headers may add.

A letter may also use the reserve of a full store, if the client has marked it, the record still exists, and the commit
comes from the partition's owner and moves the group's offset past that record (`PendingCommit`).
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from kafkalite.backend.topic_state import TopicState
from kafkalite.config import MAX_RECORD_BYTES
from kafkalite.errors import OffsetOutOfRangeError
from kafkalite.formats.records import batch, envelope, native_check
from kafkalite.formats.records.budget import Budget, is_budget_spent
from kafkalite.formats.records.dead_letter import MAX_ADDED_BYTES, parse_headers
from kafkalite.formats.records.limits import record_size
from kafkalite.local.read.log_reader import LogReader, between, bounds
from kafkalite.storage.engine import Engine

MAX_LETTER_BYTES: Final = MAX_RECORD_BYTES + MAX_ADDED_BYTES
MAX_LETTER_HEADERS: Final = 2 * envelope.MAX_BATCH_RECORDS


class Letter(NamedTuple):
    """A dead letter's batch, and where its record is; None if that was removed, or the batch is padded."""

    batch: native_check.CheckedBatch
    origin: tuple[TopicState, int, int] | None


def checked_letter(
    engine: Engine, records: bytes | memoryview, target: TopicState, sources: Iterable[TopicState], budget: Budget
) -> Letter | None:
    """Validate a batch that is one dead letter. Return None for any other batch."""
    if envelope.parse(records).count != 1 or budget.decompressed_bytes <= 0 or is_budget_spent():
        return None

    checked = native_check.check(records, MAX_LETTER_BYTES, budget, MAX_LETTER_BYTES, MAX_LETTER_HEADERS)
    letter = batch.decode(records)[1]
    name, partition, offset, *_ = parse_headers(letter.headers[0])
    topic = next((source for source in sources if source.name == name), None)
    if topic is None or partition is None or offset is None or partition >= topic.partition_count:
        return None

    # If the record's timestamp is a delta from the batch's, the server could not replace it.
    has_timestamp_delta = checked.max_timestamp != checked.envelope.base_timestamp
    if has_timestamp_delta or offset >= _end_offset(engine, topic, partition):
        return None

    original = None
    with suppress(OffsetOutOfRangeError):
        source_batch = LogReader(engine, topic, partition, offset).next_batch()
        if source_batch is not None:
            original = between(source_batch.columns, offset, offset + 1)
    if original is None or not original.values:  # The record has been removed.
        if checked.size > target.max_record_bytes + MAX_ADDED_BYTES:
            return None
        return Letter(checked, None)

    if (*original.keys, *original.values) != (*letter.keys, *letter.values):
        return None
    added_headers = letter.headers[0][len(original.headers[0]) :]
    keeps_headers = letter.headers[0] == (*original.headers[0], *added_headers)
    if not keeps_headers or record_size(None, None, added_headers) > MAX_ADDED_BYTES:
        return None
    is_padded = len(records) > checked.size + MAX_ADDED_BYTES
    return Letter(checked, None if is_padded else (topic, partition, offset))


def _end_offset(engine: Engine, topic: TopicState, partition: int) -> int:
    _, end_offset = bounds(engine, topic, [partition])[partition]
    return end_offset
