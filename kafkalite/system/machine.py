"""What all processes of a store must have in common, in any container: the kernel, its clocks, and the word size.

The first process to open a store writes its `signature` to the shared page, and the others compare theirs with it.
"""

import struct
from pathlib import Path
from typing import Final

from kafkalite.errors import StoreLocationError
from kafkalite.system.platform import native

_SIGNATURE: Final = struct.Struct("<16sqB")
"""The boot id, the skew of the awake clock in milliseconds, and `WORD_BITS`."""
SIGNATURE_BYTES: Final = _SIGNATURE.size
WORD_BITS: Final = 8 * struct.calcsize("P")
MAX_SKEW_MS: Final = 500


def signature() -> bytes:
    """Describe the kernel, the awake clock and the word size, as this process sees them."""
    return _SIGNATURE.pack(native.boot_id(), native.clock_skew_ms(), WORD_BITS)


def are_different_boots(boot_id: bytes, other_boot_id: bytes) -> bool:
    """Return whether two boot ids are known to differ. A process without /proc has only zeros."""
    return boot_id != other_boot_id and any(boot_id) and any(other_boot_id)


def check_is_same(first_signature: bytes, store: Path) -> None:
    """Raise `StoreLocationError` unless this process can share a store with the one that has this signature."""
    first_boot_id, first_skew_ms, first_word_bits = _SIGNATURE.unpack(first_signature)
    if first_word_bits != WORD_BITS:
        raise StoreLocationError(
            f"{store} is open in a {first_word_bits}-bit process, whose index this {WORD_BITS}-bit process cannot "
            "read: use a Python with the same word size, or run `kafkalite serve` and connect to that server"
        )

    boot_id = native.boot_id()
    if are_different_boots(boot_id, first_boot_id):
        raise StoreLocationError(
            f"{store} is open under another kernel (boot id {first_boot_id.hex()}, here {boot_id.hex()}), which does "
            "not share memory with this one: run `kafkalite serve` there, and connect to that server"
        )
    if any(boot_id) and any(first_boot_id):
        # Both processes have /proc, so they have corrected their clocks for their time namespaces.
        return

    difference_ms = abs(native.clock_skew_ms() - first_skew_ms)
    if difference_ms > MAX_SKEW_MS:
        raise StoreLocationError(
            f"{store} is open in another time namespace, whose clock differs by {difference_ms / 1000:.0f} s, so locks "
            "and sessions would expire at the wrong time: mount /proc in every container that has a time offset"
        )
