"""Where a log's late records are, so that a read of a period can skip the records of later times.

A record is late if its timestamp is more than `MAX_LAG_MS` below the highest one of its own and all earlier batches.
So after a batch with a timestamp that is this much beyond a period, only late records can belong to the period.

A *zone* is an aligned range of a log's offsets. Its minimum is a timestamp that none of its late records is below.
Zones have three sizes, so that a search passes over a million offsets with one row:

    level 1   |             9:00              |         12:00         |
    level 0   | 9:00  | 10:00 | 11:00 | 9:30  | 12:00 | 13:00 | 14:00 |
              '-------'               '-------'  the late records before 10:00 are in these zones

    key       table (1), log id (4), level (1), the zone's number (8)
    value     the minimum (8)

A record keeps its offset and its timestamp. So a minimum stays valid whatever the cleaner does, although it may become
lower than necessary. A zone without a row has no late records, so most commits write none. A rebuild meets batches out
of order, and cannot tell which are late. It counts all records, and so does a follower.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from struct import Struct
from typing import Final

import lmdb

from kafkalite.errors import CorruptRecordError, RecordTooLargeError, UnsupportedError
from kafkalite.formats.records import batch
from kafkalite.formats.records.envelope import HEADER_SIZE, Envelope
from kafkalite.storage.index import index
from kafkalite.storage.index.index import NO_TIMESTAMP, OFFSET_MAX, ZONES

MAX_LAG_MS: Final = 250
"""Concurrent writers disorder timestamps by less than this, which should not cost them a row."""
ZONE_BITS: Final = 8
"""An offset without this many low bits is the number of its smallest zone."""
LEVEL_BITS: Final = (ZONE_BITS, 14, 20)
MAX_ZONES: Final = 128
"""A search finds this many zones, from the last one backward. It takes all earlier ones as a whole."""
NO_MINIMUM: Final = 2**63 - 1
"""The minimum of a zone without a row."""

KEY: Final = Struct(">cIBQ")
ROW: Final = Struct(">q")
_LEVEL_PREFIX: Final = slice(None, -8)
_ZONE_FIELD: Final = slice(-8, None)

Minimums = dict[bytes, int]
"""Minimums by the keys of their rows."""


def _stored(transaction: lmdb.Transaction, key: bytes) -> int:
    row = transaction.get(key)
    minimum: int = NO_MINIMUM if row is None else ROW.unpack(row)[0]
    return minimum


def gather(minimums: Minimums, log_id: int, offsets: Sequence[int], min_timestamp: int) -> None:
    """Lower the minimums of all zones that have one of these ascending offsets."""
    first_offset = offsets[0]
    last_offset = offsets[-1]
    has_gaps = last_offset - first_offset >= len(offsets)  # A compacted batch may span billions of offsets.
    for level, bits in enumerate(LEVEL_BITS):
        zones: Iterable[int] = range(first_offset >> bits, (last_offset >> bits) + 1)
        if has_gaps:
            zones = {offset >> bits for offset in offsets}
        for zone in zones:
            key = KEY.pack(ZONES, log_id, level, zone)
            if key not in minimums or min_timestamp < minimums[key]:
                minimums[key] = min_timestamp


def gather_stored(minimums: Minimums, log_id: int, envelope: Envelope, data: bytes) -> None:
    """Like `gather`, for a whole batch. Its header lacks the lowest timestamp, so this may decode it."""
    if not envelope.count:
        return
    if envelope.last_offset_delta == 0 and envelope.base_timestamp == envelope.max_timestamp:
        gather(minimums, log_id, (envelope.base_offset,), envelope.max_timestamp)
        return

    try:
        offsets, timestamps_ms, *_ = batch.columns(envelope, memoryview(data)[HEADER_SIZE:], with_headers=False)
        min_timestamp = max(NO_TIMESTAMP, min(timestamps_ms))
    except CorruptRecordError, RecordTooLargeError, UnsupportedError:
        # Reads of any period must meet this batch, and report it.
        offsets = (envelope.base_offset, envelope.last_offset)
        min_timestamp = NO_TIMESTAMP
    gather(minimums, log_id, offsets, min_timestamp)


def put(transaction: lmdb.Transaction, minimums: Minimums) -> None:
    """Store those minimums that are lower than their rows, or have none."""
    for key, minimum in minimums.items():
        if minimum < _stored(transaction, key):
            transaction.put(key, ROW.pack(minimum))


def keys_before(transaction: lmdb.Transaction, log_id: int, end: int) -> Iterator[bytes]:
    """Yield the keys of the zones that lie entirely before an offset."""
    for level, bits in enumerate(LEVEL_BITS):
        end_key = KEY.pack(ZONES, log_id, level, end >> bits)
        for key, _ in index.rows(transaction, end_key[_LEVEL_PREFIX]):
            if key >= end_key:
                break
            yield key


def ranges_before(transaction: lmdb.Transaction, log_id: int, start: int, timestamp_ms: int) -> list[tuple[int, int]]:
    """Return ascending ranges of offsets that have all late records from `start` on with a lower timestamp."""
    top_level = len(LEVEL_BITS) - 1
    zones = list(islice(_zones_below(transaction, log_id, top_level, start, OFFSET_MAX, timestamp_ms), MAX_ZONES))

    ranges: list[tuple[int, int]] = []
    for zone in reversed(zones):
        range_start = max(start, zone << ZONE_BITS)
        if not ranges and len(zones) == MAX_ZONES:
            range_start = start
        elif ranges and ranges[-1][1] == range_start:
            range_start, _ = ranges.pop()
        ranges.append((range_start, min((zone + 1) << ZONE_BITS, OFFSET_MAX)))
    return ranges


def _zones_below(
    transaction: lmdb.Transaction, log_id: int, level: int, first_offset: int, last_offset: int, timestamp_ms: int
) -> Iterator[int]:
    """Yield the smallest zones with some of these offsets whose minimum is below a timestamp, the last one first."""
    bits = LEVEL_BITS[level]
    end_key = KEY.pack(ZONES, log_id, level, (last_offset >> bits) + 1)
    for key, row in index.rows_backward(transaction, end_key[_LEVEL_PREFIX], end_key):
        zone = int.from_bytes(key[_ZONE_FIELD])
        if zone < first_offset >> bits:
            return
        (minimum,) = ROW.unpack(row)
        if minimum >= timestamp_ms:
            continue

        if level == 0:
            yield zone
        else:
            zone_first = max(first_offset, zone << bits)
            zone_last = ((zone + 1) << bits) - 1
            yield from _zones_below(transaction, log_id, level - 1, zone_first, zone_last, timestamp_ms)
