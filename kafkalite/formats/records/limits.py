"""The size of a record, and how large a batch may be.

The server enforces the limits on a client's batches, and kafkalite's client splits to fit them.
"""

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final

from kafkalite.errors import RecordTooLargeError

MIN_HEADER_SIZE: Final = 2
"""Bytes of a header without name and value, in Kafka's format."""
DECODED_HEADER_BYTES: Final = 64
"""The memory of a decoded header, besides its name and value. Responses count this, since each is encoded again."""
MAX_COMPRESSED_ENTRIES: Final = 1 << 21
"""Records and headers that are written into one compressed batch. Readers accept more: see docs/format.md."""
MAX_STORED_HEADERS: Final = 1 << 24
"""A compressed native batch with more headers is damaged."""
ENTRIES_PER_BYTE: Final = 4
"""What each compressed byte adds to the records and headers that a Kafka client may send."""
BASE_ENTRIES: Final = 200_000
"""Records and headers that a Kafka client may always send at once."""
MAX_EXPANSION: Final = 16
"""A batch may decompress to this many times the topic's `max_message_bytes`. Java clients split larger ones."""
RECORD_FRAMING_BYTES: Final = 32
"""What the native format may add to each record. `max_message_bytes` counts only keys, values and headers."""


def fits(count: int, size: int, max_record_bytes: int) -> bool:
    """Return whether a native batch of `count` records may have a payload of `size` bytes.

    One record may always be a batch: the limit on records applies to it.
    """
    return count == 1 or size <= max_record_bytes + RECORD_FRAMING_BYTES * count


def check_entries(count: int, max_record_bytes: int, *, is_compressed: bool) -> None:
    """Limit the records and headers of a client's batch, which a read cannot decode in parts.

    Compression does not let it hold more than it could otherwise. Raises `RecordTooLargeError`.
    """
    limit = MAX_COMPRESSED_ENTRIES  # the server may compress it
    if is_compressed:
        limit = min(limit, max(BASE_ENTRIES, max_record_bytes // MIN_HEADER_SIZE))
    if count > limit:
        raise RecordTooLargeError(f"a batch has {count} records and headers: send at most {limit} in each")


def record_size(
    key: bytes | None,
    value: bytes | None,
    headers: Iterable[tuple[str, bytes | None]] | None,
    header_overhead: int = MIN_HEADER_SIZE,
) -> int:
    """Return the bytes of a record's key, value and headers, as `max_message_bytes` counts them.

    For an upper bound on memory or on a serialized size, pass a larger overhead for each header.
    """
    size = len(key or b"") + len(value or b"")
    for name, data in headers or ():
        name_size = len(name) if name.isascii() else len(name.encode(errors="replace"))
        size += header_overhead + name_size + len(data or b"")
    return size


def total_size(
    keys: Sequence[bytes | None],
    values: Sequence[bytes | None],
    headers: Sequence[Sequence[tuple[str, bytes | None]]],
    header_overhead: int = MIN_HEADER_SIZE,
) -> int:
    """Return the sum of `record_size` over columns."""
    header_bytes = record_size(None, None, chain.from_iterable(headers), header_overhead)
    return _total_length(keys) + _total_length(values) + header_bytes


def _total_length(column: Iterable[bytes | None]) -> int:
    return sum(map(len, filter(None, column)))
