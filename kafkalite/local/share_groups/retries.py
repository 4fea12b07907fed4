"""The retries of share groups, which are stored outside the delivery window.

Each range of them is a row in the log of delayed records (`storage.delayed`), in a queue that belongs to one share
partition. So any number of them costs an acquisition one lookup, they survive a restart, and no other group sees them.
The records stay in their topic.

    key      RETRY, the key of the share partition's state, then the due time and the first offset (`SUFFIX`)
    value    the last offset (8 bytes) and the delivery count (2)

When a retry is due, a member moves its records back into the delivery window, and deletes the row. It moves as
many due records as it is about to acquire: the window does not record that they were released by a live member, so any
that stay there are acquired alone.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from struct import Struct
from typing import Final, NamedTuple

from kafkalite.backend.operation import Append, Priority
from kafkalite.backend.scheduled import SUFFIX
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import OffsetOutOfRangeError
from kafkalite.formats.codec.internal_records import ShareSnapshot
from kafkalite.local.read import log_reader
from kafkalite.local.share_groups.state_machine import Postponed, PostponedRange
from kafkalite.storage import delayed
from kafkalite.storage.delayed import RETRY
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import DELAYED_LOG, KeyedRecord
from kafkalite.storage.operations import InternalWrite
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock

MAX_RESUMED: Final = 250
"""The retries that one step resumes. Each may add two spans to the window, for as long as it is in flight."""
_VALUE: Final = Struct(">QH")
_NS_PER_MS: Final = 1_000_000


class Retry(NamedTuple):
    """A range of records that waits, with the key of its row. `due_ms` is in milliseconds since the Unix epoch."""

    key: bytes
    due_ms: int
    records: PostponedRange


def record_of(state_key: bytes, postponed: Postponed) -> KeyedRecord:
    """Return the record that keeps postponed records of a share partition."""
    # The time is rounded up, so that a retry is never early.
    now_ms = (clock.wall_ns() + _NS_PER_MS - 1) // _NS_PER_MS
    return _row(state_key, now_ms + postponed.delay_ms, postponed.first, postponed.last, postponed.delivery_count)


def _row(state_key: bytes, due_ms: int, first: int, last: int, delivery_count: int) -> tuple[bytes, bytes]:
    return RETRY + state_key + SUFFIX.pack(due_ms, first), _VALUE.pack(last, delivery_count)


def waiting(snapshot: Snapshot, state_key: bytes) -> Iterator[Retry]:
    """Yield the retries of a share partition, the earliest first."""
    for key, value in snapshot.states(DELAYED_LOG, RETRY + state_key):
        due_ms, first = SUFFIX.unpack(key[-SUFFIX.size :])
        last, delivery_count = _VALUE.unpack(value)
        yield Retry(key, due_ms, PostponedRange(first, last, delivery_count))


def earliest(snapshot: Snapshot, state_key: bytes) -> Retry | None:
    """Return the retry of a share partition that is due first. Usually there is none, which is cheap to find out."""
    if not snapshot.has_state(DELAYED_LOG, RETRY + state_key):
        return None
    return next(waiting(snapshot, state_key))


def take_due(
    snapshot: Snapshot, state_key: bytes, max_records: int, end: int, max_delivery_count: int
) -> tuple[list[PostponedRange], list[KeyedRecord]]:
    """Return the earliest due records that may be acquired together, and the changes that remove them from their rows.

    They end before a retry that is at or after the offset `end`, or has only its last delivery left.
    """
    ranges: list[PostponedRange] = []
    changes: list[KeyedRecord] = []
    remaining_count = max_records
    now_ms = clock.now_ms()

    for retry in islice(waiting(snapshot, state_key), MAX_RESUMED):
        first, last, delivery_count = retry.records
        is_last_delivery = delivery_count + 1 >= max_delivery_count
        if not remaining_count or retry.due_ms > now_ms or first >= end or is_last_delivery:
            break

        last_taken = min(last, first + remaining_count - 1)
        ranges.append(PostponedRange(first, last_taken, delivery_count))
        remaining_count -= last_taken + 1 - first
        changes.append((retry.key, None))
        if last_taken < last:
            changes.append(_row(state_key, retry.due_ms, last_taken + 1, last, delivery_count))
    return ranges, changes


def count(snapshot: Snapshot, state_key: bytes, start: int) -> tuple[int, PostponedRange | None]:
    """Return the number of waiting records from offset `start` on, and the range with the lowest offset, if any."""
    total = 0
    lowest: PostponedRange | None = None
    for retry in waiting(snapshot, state_key):
        first = max(start, retry.records.first)
        if first <= retry.records.last:
            total += retry.records.last + 1 - first
            if lowest is None or first < lowest.first:
                lowest = PostponedRange(first, retry.records.last, retry.records.delivery_count)
    return total, lowest


def forget(snapshot: Snapshot, prefix: bytes) -> list[Append]:
    """Return the appends that remove the retries of all share partitions whose keys have this prefix."""
    return delayed.appends_of([(key, None) for key in snapshot.state_keys(DELAYED_LOG, RETRY + prefix)])


def forget_deleted(
    engine: Engine, group_id: str, topic: TopicState, partition: int, keys: Sequence[bytes] = ()
) -> None:
    """Remove deleted records from a share partition's retries, or only from the rows with these `keys`."""
    state_key = ShareSnapshot.key_of(group_id=group_id, topic_id=topic.topic_id, partition=partition)
    # `waiting` searches by prefix, so the whole key of a row selects just that row.
    prefixes = [key.removeprefix(RETRY) for key in keys] if keys else [state_key]

    def read_retries(snapshot: Snapshot) -> list[Retry]:
        retries: list[Retry] = []
        for prefix in prefixes:
            retries += waiting(snapshot, prefix)
        return retries

    changes_by_key: dict[bytes, list[KeyedRecord]] = {}
    for retry, offsets in _existing_offsets(engine, topic, partition, engine.read(read_retries)):
        record_count = retry.records.last + 1 - retry.records.first
        if len(offsets) < record_count:
            changes_by_key[retry.key] = _replacement_rows(state_key, retry, offsets)
    if not changes_by_key:
        return

    def decide(snapshot: Snapshot) -> list[Append]:
        changes: list[KeyedRecord] = []
        for key, rows in changes_by_key.items():
            # A member may have resumed the retry meanwhile, and then it must not be written again.
            if snapshot.state(DELAYED_LOG, key):
                changes += rows
        return delayed.appends_of(changes)

    # The commit is exempt from `max_commit_bytes`, and may use the reserve of a full store. `keys` come from a member
    # that has just released these records, and it does not wait for this flush.
    engine.commit(InternalWrite((), decide, Priority.DRAINING), waits=not keys)
    # A member that reads to the end may be waiting only for these retries.
    engine.wakeup.notify([topic.log_id(partition)])


def _existing_offsets(
    engine: Engine, topic: TopicState, partition: int, retries: Sequence[Retry]
) -> Iterator[tuple[Retry, list[int]]]:
    """Yield each retry with the offsets of its records that are still in the log.

    The retries are taken in the order of their offsets, so that a batch is read once even if it has many of them.
    """
    # These are the offsets of the records from the current retry up to `read_end`.
    offsets: list[int] = []
    read_end = 0

    for retry in sorted(retries, key=lambda retry: retry.records.first):
        first = retry.records.first
        last = retry.records.last
        del offsets[: bisect_left(offsets, first)]

        while read_end <= last:
            start = max(first, read_end)
            log_start = engine.read(Snapshot.log_start_offset, topic.log_id(partition))
            reader = log_reader.LogReader(engine, topic, partition, max(start, log_start))
            reader.reads_committed = False
            # If the log start offset has advanced just now, the loop looks it up again.
            with suppress(OffsetOutOfRangeError):
                batch = reader.next_batch()
                if batch:
                    offsets += log_reader.between(batch.columns, start, None).offsets
                    read_end = batch.envelope.last_offset + 1
                else:
                    read_end = last + 1

        yield retry, offsets[: bisect_left(offsets, last + 1)]


def _replacement_rows(state_key: bytes, retry: Retry, offsets: Sequence[int]) -> list[KeyedRecord]:
    """Return the records that replace a retry's row with one row for each consecutive range of these offsets."""
    ranges: list[range] = []
    for offset in offsets:
        if ranges and ranges[-1].stop == offset:
            ranges[-1] = range(ranges[-1].start, offset + 1)
        else:
            ranges.append(range(offset, offset + 1))

    # If the retry's first record still exists, the first new row has the same key, and replaces this tombstone.
    rows: dict[bytes, bytes | None] = {retry.key: None}
    for offset_range in ranges:
        key, value = _row(state_key, retry.due_ms, offset_range[0], offset_range[-1], retry.records.delivery_count)
        rows[key] = value
    return list(rows.items())
