"""A scheduled record as a row: a key that ends with its due time, and the record. See `storage.delayed`.

A schedule id consists of the due time (6 bytes) and a random number (10), in hexadecimal for users. The sender chooses
it, so that a transaction can store the id of a record that it schedules. Any writer who knows it can cancel the record,
so it must not follow from other ids. The order of delivery does not depend on it. What is due at once has the time 0.
"""

from struct import Struct
from typing import Final, NamedTuple

import msgpack

from kafkalite.formats.records.native import HeaderTuple, arrays_of
from kafkalite.formats.records.partitioner import KeyPartitions
from kafkalite.formats.shapes import INT64, require
from kafkalite.system import disk

SUFFIX: Final = Struct(">QQ")
"""The end of a key: the due time, and a number that makes the key unique."""
MAX_DUE_MS: Final = 253_402_300_799_999
"""The end of the year 9999."""
ID_SIZE: Final = 16
_NUMBER_SIZE: Final = 10
"""The size of the number in a schedule id."""
_NUMBER_BITS: Final = 8 * _NUMBER_SIZE
_KEY_NUMBER_SIZE: Final = 8
"""The size of the number at the end of a key."""
_TOPIC_ID_SIZE: Final = 16
_SHAPE: Final = (int | None, INT64, bytes | None, bytes | None, [(str, bytes | None)], bytes)
"""A row's value, in the notation of `formats.shapes`: the fields of `Scheduled`, and the schedule id."""
Row = tuple[bytes, bytes]
"""A key and its value."""


class Scheduled(NamedTuple):
    """A scheduled record. Without a partition, it goes to the one that its key has when it is due."""

    partition: int | None
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: HeaderTuple

    @classmethod
    def decode(cls, value: bytes) -> "Scheduled":
        """Return the record in a row's value, without the schedule id."""
        fields = msgpack.unpackb(value, use_list=False)
        return cls(*fields[:-1])

    def partition_in(self, partitions: KeyPartitions) -> int:
        """Return the partition that the record goes to, given the topic's current mapping of keys."""
        if self.partition is not None:
            return self.partition
        return partitions[self.key or b""]


def check_row(key: bytes, value: bytes) -> None:
    """Raise `ValueError` unless a row from a file or a server is a scheduled record."""
    # A key has one byte for its kind, the topic's name with a final NUL, the topic's id, and the suffix.
    topic_name = key[1 : -SUFFIX.size - _TOPIC_ID_SIZE]
    has_valid_name = topic_name.isascii() and topic_name.endswith(b"\0")
    require("key of a scheduled record", has_valid_name and due_of(key) <= MAX_DUE_MS)

    # This unpacks untrusted MessagePack. No valid array has more items than the value has bytes.
    fields = arrays_of(value, len(value))
    require("scheduled record", fields, _SHAPE)
    require("schedule id", len(fields[-1]) == ID_SIZE)


def due_of(key: bytes) -> int:
    """Return the due time in a row's key, in milliseconds since the Unix epoch."""
    return int.from_bytes(key[-SUFFIX.size : -_KEY_NUMBER_SIZE])


def id_of(value: bytes) -> bytes:
    """Return the schedule id in a row's value."""
    return value[-ID_SIZE:]


def due_of_id(schedule_id: bytes) -> int:
    """Return the due time in a schedule id, in milliseconds since the Unix epoch."""
    return int.from_bytes(schedule_id) >> _NUMBER_BITS


def new_id(due_ms: int) -> bytes:
    """Return a schedule id with 80 random bits."""
    return id_from(due_ms, int.from_bytes(disk.random_bytes(_NUMBER_SIZE)))


def id_from(due_ms: int, number: int) -> bytes:
    """Return the schedule id that consists of a due time and a number."""
    return ((due_ms << _NUMBER_BITS) | number).to_bytes(ID_SIZE)
