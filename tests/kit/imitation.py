"""Values that imitate a segment of the store that they are appended to, with a valid header and valid frames."""

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.formats.records import native
from kafkalite.formats.records.envelope import HEADER_SIZE as BATCH_HEADER_SIZE
from kafkalite.storage.journal import frame, segment

FORGED = b"forged record"
VALUE_AT = frame.HEADER_SIZE + BATCH_HEADER_SIZE + 5
"""Where the only value of a batch begins in its frame, if it has 256 to 65,535 bytes."""


def imitation(store: kafkalite.Store, topic: str, size: int) -> bytes:
    """Return a value for the next append, in which each 4096-byte boundary begins a newer segment than the store has.

    That segment continues the journal from its present end, with the next record of `topic`.
    """
    engine = engine_of(store)
    now, victim = engine.positions(), store.topic(topic, create=False)
    has_room = segment.byte_of(now.tail) + size + frame.MAX_OVERHEAD + frame.HEADER_SIZE + 9 <= now.segment_size
    at = (segment.byte_of(now.tail) if has_room else segment.HEADER_SIZE) + VALUE_AT
    number = segment.number_of(now.tail) + 1000
    header = segment.Header(engine.journal.store_id, number, segment.UNIT, now.era, 0, now.tail, now.chain)
    batch = native.encode([FORGED], base_timestamp=1)
    log_id, offset = engine.topic(topic).log_id(0), victim.end_offsets()[0]
    head, _ = frame.encode_batch(
        batch, log_id, offset, now.era, frame.COMMIT, header.start, header.checksum, header.start
    )
    block = (header.encode() + header.encode_link() + head + batch.payload).ljust(segment.UNIT, b"\0")
    return (bytes(-at % segment.UNIT) + block * (size // segment.UNIT + 1))[:size]
