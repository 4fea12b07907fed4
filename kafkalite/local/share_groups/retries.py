"""Retries: records that a share group has released with a delay, outside the share partition's window.

Each range of them is a row in the log of delayed records (`storage.delayed`), in a queue that belongs to one share
partition. So any number of them costs a step one lookup, they survive a restart, and no other group sees them. The
records stay in their topic. The value of a row is the last offset (8) and the delivery count (2).
"""

from collections.abc import Iterator
from struct import Struct
from typing import Final, NamedTuple

from kafkalite.common.operation import Append
from kafkalite.common.scheduled import SUFFIX
from kafkalite.local.share_groups.state_machine import Postponed, Resume
from kafkalite.storage import delayed
from kafkalite.storage.delayed import RETRY
from kafkalite.storage.internal_logs import DELAYED_LOG, KeyedRecord
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock

_VALUE: Final = Struct(">QH")


class Retry(NamedTuple):
    """A row. `due_ms` is in milliseconds since the Unix epoch."""

    key: bytes
    due_ms: int
    records: Resume


def record_of(state_key: bytes, postponed: Postponed) -> KeyedRecord:
    """Return the record that keeps postponed records of a share partition."""
    due_ms = -(-clock.wall_ns() // 1_000_000) + postponed.delay_ms
    key = RETRY + state_key + SUFFIX.pack(due_ms, postponed.first)
    return key, _VALUE.pack(postponed.last, postponed.delivery_count)


def waiting(snapshot: Snapshot, state_key: bytes) -> Iterator[Retry]:
    """Yield the retries of a share partition, the earliest first."""
    for key, value in snapshot.states(DELAYED_LOG, RETRY + state_key):
        due_ms, first = SUFFIX.unpack(key[-SUFFIX.size :])
        yield Retry(key, due_ms, Resume(first, *_VALUE.unpack(value)))


def count(snapshot: Snapshot, state_key: bytes, start: int) -> tuple[int, int | None]:
    """Return the number of waiting records from offset `start` on, and the lowest of their offsets."""
    total, lowest = 0, None
    for _, _, records in waiting(snapshot, state_key):
        if (first := max(start, records.first)) <= records.last:
            total += records.last + 1 - first
            lowest = first if lowest is None else min(lowest, first)
    return total, lowest


def forget(snapshot: Snapshot, prefix: bytes) -> list[Append]:
    """Return the appends that remove the retries of all share partitions whose keys have this prefix."""
    return delayed.appends_of([(key, None) for key in snapshot.state_keys(DELAYED_LOG, RETRY + prefix)])
