"""The batches of a commit as they are sent: split to fit the server's limits, which a local store does not have.

The server also limits what compressed batches expand to, and a topic's limit may have been lowered. So a commit that
is refused as too large is sent once more, with the current settings, and uncompressed as far as a request has room.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from kafkalite.backend.operation import Append
from kafkalite.formats.records import envelope
from kafkalite.formats.records.split import split_to_fit
from kafkalite.network.protocol.apis.commit import NO_OFFSET, CommitBatch

MAX_OFFSET: Final = 2**63 - 1


def batches_of(appends: Sequence[Append], room: int = 0) -> tuple[list[CommitBatch], list[slice]]:
    """Return the batches to send, and which of them each append became. Up to `room` bytes are sent uncompressed."""
    batches: list[CommitBatch] = []
    places = []
    for append in appends:
        first = len(batches)
        batches += _parts(append, decompress=room > 0)
        places.append(slice(first, len(batches)))
        if room > 0:
            room -= sum(len(batch.records) for batch in batches[first:])
    return batches, places


def _parts(append: Append, *, decompress: bool) -> Iterator[CommitBatch]:
    """Yield an append's records in batches that fit the topic's limit.

    `expected` is the end offset that the partition must have. `schedule_ids` has an id for each scheduled record.
    """
    log_id, batch, topic, expected, schedule_ids, _ = append
    assert topic is not None, "a client appends only to topics"
    if expected is not None and not 0 <= expected <= MAX_OFFSET:
        expected = MAX_OFFSET  # no partition ends there, so the commit still conflicts

    start = 0
    expected_end_offset = NO_OFFSET if expected is None else expected
    for part in split_to_fit(batch, topic.max_record_bytes, decompress=decompress):
        yield CommitBatch(
            name=topic.name,
            topic_id=topic.topic_id,
            log_id=log_id,
            partition_count=topic.partition_count,
            expected_end_offset=expected_end_offset,
            records=envelope.to_bytes(part),
            schedule_ids=b"".join(schedule_ids[start : start + part.count]),
        )
        start += part.count
        expected_end_offset = NO_OFFSET  # Only the first part carries the condition.
