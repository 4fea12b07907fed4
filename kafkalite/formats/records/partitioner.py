"""The partition of a key, chosen as Kafka's Java client does, so that both put a key into the same partition.

    partition = (murmur2(key) & 0x7fffffff) % partition count

MurmurHash2, 32 bits, little-endian, with Kafka's seed. In pure Python it takes at least a microsecond for each key, so
`KeyPartitions` caches the results. A full cache is emptied: common keys soon return, and a hit needs no bookkeeping.
Records without a key have no fixed partition: the producer chooses.

A lookup does not find a misplaced key, unless it names the record's partition.
"""

from collections.abc import Iterable
from struct import unpack_from
from typing import Final

SEED: Final = 0x9747B28C
MULTIPLIER: Final = 0x5BD1E995
MASK32: Final = 0xFFFF_FFFF
POSITIVE: Final = 0x7FFF_FFFF
MAX_CACHE_BYTES: Final = 16 << 20
ENTRY_BYTES: Final = 100
"""The approximate memory that a cached key takes in addition to its bytes."""


def murmur2(key: bytes) -> int:
    """Kafka's 32-bit hash of a key, signed as Java's `int` is."""
    size = len(key)
    state = SEED ^ size
    for word in unpack_from(f"<{size >> 2}I", key):
        word = word * MULTIPLIER & MASK32  # noqa: PLW2901  (as the hash is usually written)
        state = (state * MULTIPLIER ^ (word ^ word >> 24) * MULTIPLIER) & MASK32
    if size & 3:
        state = (state ^ int.from_bytes(key[size & ~3 :], "little")) * MULTIPLIER & MASK32
    state = (state ^ state >> 13) * MULTIPLIER & MASK32
    state ^= state >> 15
    return state - (state >> 31 << 32)  # subtracts 2**32 if the sign bit is set


class KeyPartitions(dict[bytes, int]):
    """Maps keys to partitions, for a topic with this many partitions: `partitions[key]`.

    It takes about `MAX_CACHE_BYTES` of memory at most. Threads may share it.
    """

    __slots__ = ("_cached_bytes", "partition_count")

    def __init__(self, partition_count: int) -> None:
        assert partition_count > 0
        super().__init__()
        self.partition_count = partition_count
        self._cached_bytes = 0

    def __missing__(self, key: bytes) -> int:
        if self.partition_count == 1:
            return 0

        partition = (murmur2(key) & POSITIVE) % self.partition_count
        self[key] = partition
        self._cached_bytes += len(key) + ENTRY_BYTES
        if self._cached_bytes > MAX_CACHE_BYTES:
            self._cached_bytes = 0
            self.clear()
        return partition

    def misplaced(self, keys: Iterable[bytes | None], partition: int) -> list[int]:
        """Return the indexes of the keys that do not belong in this partition."""
        if self.partition_count == 1:
            return []
        return [index for index, key in enumerate(keys) if key is not None and self[key] != partition]
