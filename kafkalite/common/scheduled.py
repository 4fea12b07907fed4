"""A scheduled record as a row: a key that ends with its due time, and the record. See `storage.delayed`."""

from struct import Struct
from typing import Final, NamedTuple

import msgpack

from kafkalite.formats.records.native import HeaderTuple
from kafkalite.formats.records.partitioner import KeyPartitions

SUFFIX: Final = Struct(">QQ")
"""The end of a key: the due time, and a number that makes the key unique."""
MAX_DUE_MS: Final = 253_402_300_799_999
"""The end of the year 9999."""
Row = tuple[bytes, bytes]


class Scheduled(NamedTuple):
    """A scheduled record. Without a partition, it goes to the one that its key has when it is due."""

    partition: int | None
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: HeaderTuple

    @classmethod
    def decode(cls, value: bytes) -> "Scheduled":
        return cls(*msgpack.unpackb(value, use_list=False))

    def partition_in(self, partitions: KeyPartitions) -> int:
        return partitions[self.key or b""] if self.partition is None else self.partition


def due_of(key: bytes) -> int:
    return int.from_bytes(key[-SUFFIX.size : -SUFFIX.size // 2])
