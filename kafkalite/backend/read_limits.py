"""How much memory the member of a pool's worker may use for records, and how that memory is estimated.

All sizes are uncompressed. Other members have no such limits, because their callers choose how many records they take.
"""

from collections.abc import Callable
from typing import Final

from kafkalite.formats.records.budget import header_count
from kafkalite.formats.records.native import Columns
from kafkalite.formats.records.runs import size_of

MAX_TAKEN_BYTES: Final = 8 << 20
"""The size of the records that a worker gets at once. A larger record comes alone."""
MAX_KEPT_BYTES: Final = 24 << 20
"""The memory of the records that a worker's member has read ahead, in all its partitions."""
MAX_CACHED_BYTES: Final = 48 << 20
"""The same in a local consumer group, which has no client library, and decodes a batch again for what it drops."""
ENTRY_BYTES: Final = 128
"""The memory of a decoded record or header, besides its data."""


def memory_of(columns: Columns) -> int:
    """Return about how many bytes of memory these records need."""
    entry_count = len(columns.offsets) + header_count(columns.headers)
    return size_of(columns) + ENTRY_BYTES * entry_count


def prefix_within(columns: Columns, max_bytes: int, measure: Callable[[Columns], int] = memory_of) -> Columns:
    """Return as many of the first records as fit in `max_bytes`, or fewer if their sizes vary. There may be none."""
    # Guessing by the average size is much faster than a loop over the records.
    while (size := measure(columns)) > max_bytes:
        count = len(columns.offsets) * max_bytes // size
        columns = prefix(columns, count)
    return columns


def prefix(columns: Columns, count: int) -> Columns:
    """Return the first `count` records."""
    return Columns._make(column[:count] for column in columns)


def count_to_take(columns: Columns) -> int:
    """Return how many of these records a worker gets at once."""
    fitting = prefix_within(columns, MAX_TAKEN_BYTES, size_of)
    return max(1, len(fitting.offsets))
