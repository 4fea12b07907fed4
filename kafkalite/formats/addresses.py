"""The constants that locate data in a store. They are outside `storage` because `kafkalite.reports` needs them too.

A position has a segment's number in the upper 32 bits, and the byte within that segment in the lower ones. The engine
imports these names through `storage.journal.segment` and `storage.catalog`.
"""

from typing import Final

NUMBER_SHIFT: Final = 32
"""`position >> NUMBER_SHIFT` is the segment's number."""
BYTE_MASK: Final = 0xFFFF_FFFF
"""`position & BYTE_MASK` is the byte within the segment."""

CATALOG_LOG: Final = 0
"""The id of the internal log that holds topics, users, ACLs and settings."""
