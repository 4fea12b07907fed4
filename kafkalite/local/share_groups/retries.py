"""Retries: records that a share group has released with a delay, outside the share partition's window.

Each range of them is a row in the log of delayed records (`storage.delayed`), in a queue that belongs to one share
partition. So any number of them costs a step one lookup, they survive a restart, and no other group sees them. The
records stay in their topic. The value of a row is the last offset (8) and the delivery count (2).
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from struct import Struct
from typing import Final, NamedTuple

from kafkalite.common.operation import Append, Priority
from kafkalite.common.scheduled import SUFFIX
from kafkalite.common.topic_state import TopicState
from kafkalite.errors import OffsetOutOfRangeError
from kafkalite.formats.codec.internal_records import ShareSnapshot
from kafkalite.local.read import log_reader
from kafkalite.local.share_groups.state_machine import Postponed, Resume
from kafkalite.storage import delayed
from kafkalite.storage.commit import InternalWrite
from kafkalite.storage.delayed import RETRY
from kafkalite.storage.engine import Engine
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


def earliest(snapshot: Snapshot, state_key: bytes) -> Retry | None:
    """Return the retry of a share partition that is due first. Usually there is none, which is cheap to find out."""
    return next(waiting(snapshot, state_key)) if snapshot.has_state(DELAYED_LOG, RETRY + state_key) else None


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


def forget_deleted(
    engine: Engine, group_id: str, topic: TopicState, partition: int, keys: Sequence[bytes] = ()
) -> None:
    """Remove deleted records from a share partition's retries, or only from the rows with these `keys`."""
    state_key = ShareSnapshot.key_of(group_id=group_id, topic_id=topic.topic_id, partition=partition)
    prefixes = [key.removeprefix(RETRY) for key in keys] or [state_key]
    pending = engine.read(lambda snapshot: [retry for one in prefixes for retry in waiting(snapshot, one)])
    changes: dict[bytes, list[KeyedRecord]] = {}
    offsets, read_end = list[int](), 0
    for key, due_ms, records in sorted(pending, key=lambda retry: retry.records.first):
        first, last = records.first, records.last
        del offsets[: bisect_left(offsets, first)]
        while read_end <= last:
            start = engine.read(Snapshot.log_start_offset, topic.log_id(partition))
            reader = log_reader.LogReader(engine, topic, partition, max(first, read_end, start))
            reader.reads_committed = False
            with suppress(OffsetOutOfRangeError):  # removed just now
                found = reader.next_batch()
                offsets += log_reader.between(found.columns, max(first, read_end), None).offsets if found else ()
                read_end = found.envelope.last_offset + 1 if found else last + 1
        if len(left := offsets[: bisect_left(offsets, last + 1)]) <= last - first:
            rows: dict[bytes, bytes | None] = {key: None}
            for _, pairs in groupby(enumerate(left), lambda pair: pair[1] - pair[0]):
                run = [offset for _, offset in pairs]
                rows[RETRY + state_key + SUFFIX.pack(due_ms, run[0])] = _VALUE.pack(run[-1], records.delivery_count)
            changes[key] = list(rows.items())

    def decide(snapshot: Snapshot) -> list[Append]:
        return delayed.appends_of([row for key in changes if snapshot.state(DELAYED_LOG, key) for row in changes[key]])

    if changes:
        engine.commit(InternalWrite((), decide, Priority.DRAINING), waits=not keys)
        engine.wakeup.notify([topic.log_id(partition)])  # a member may be waiting only for these
