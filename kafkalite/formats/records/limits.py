"""How large a client's batches may be. The server enforces these limits, and kafkalite's client splits to fit them."""

from typing import Final

MAX_EXPANSION: Final = 16
"""A batch may decompress to this many times the topic's `max_message_bytes`. Java clients split larger ones."""
RECORD_FRAMING_BYTES: Final = 32
"""What the native format may add to each record. `max_message_bytes` counts only keys, values and headers."""


def fits(count: int, size: int, max_record_bytes: int) -> bool:
    """Return whether a native batch of `count` records may have a payload of `size` bytes.

    One record may always be a batch: the limit on records applies to it.
    """
    return count == 1 or size <= max_record_bytes + RECORD_FRAMING_BYTES * count
