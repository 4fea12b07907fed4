"""Values that imitate a segment of the store that they are appended to, with a valid header and valid frames."""

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.formats.records import native
from kafkalite.formats.records.envelope import HEADER_SIZE as BATCH_HEADER_SIZE
from kafkalite.storage.journal import frame, segment

FORGED = b"forged record"
VALUE_AT = frame.HEADER_SIZE + BATCH_HEADER_SIZE + 5
"""Where the only value of a batch begins in its frame, if it has 256 to 65,535 bytes."""
PAYLOAD_OVERHEAD = 9
"""The bytes that a payload has besides such a value: five before it, and four for the absent columns."""


def imitation(store: kafkalite.Store, topic: str, size: int) -> bytes:
    """Return a value for the next append, in which each 4096-byte boundary begins a newer segment than the store has.

    That segment continues the journal from its present end, with the next record of `topic`.
    """
    engine = engine_of(store)
    positions = engine.positions()
    victim = store.topic(topic, create=False)

    # The value goes to the journal's tail if its frame and an END frame fit there, and otherwise to a new segment.
    tail_byte = segment.byte_of(positions.tail)
    max_frame_size = size + PAYLOAD_OVERHEAD + frame.MAX_OVERHEAD
    has_room = tail_byte + max_frame_size + frame.HEADER_SIZE <= positions.segment_size
    frame_start = tail_byte if has_room else segment.HEADER_SIZE
    value_start = frame_start + VALUE_AT

    number = segment.number_of(positions.tail) + 1000
    header = segment.Header(
        engine.journal.store_id, number, segment.UNIT, positions.era, 0, positions.tail, positions.chain
    )
    batch = native.encode([FORGED], base_timestamp=1)
    head, _ = frame.encode_batch(
        batch,
        log_id=engine.topic(topic).log_id(0),
        base_offset=victim.end_offsets()[0],
        leader_epoch=positions.era,
        flags=frame.COMMIT,
        durable=header.start,
        previous=header.checksum,
        position=header.start,
    )
    forged_segment = (header.encode() + header.encode_link() + head + batch.payload).ljust(segment.UNIT, b"\0")

    padding = bytes(-value_start % segment.UNIT)
    value = padding + forged_segment * (size // segment.UNIT + 1)
    return value[:size]
