"""Order by key: the records of different keys run concurrently, and those of each key in order.

A partition's lookahead starts at the committed offset, so a crash repeats at most one lookahead. A record is *runnable*
once the earlier records of its key are finished. The oldest runnable record starts first, so that a frequent key, which
limits how fast the lookahead moves, never waits for the others.

    offset   10   11   12   13   14
    key       a    b    a    c    b        While 10 runs or waits for its retry, 12 waits. 11 and 13 run, and then 14.

A finished record keeps its key until the sends so far are stored. If one of them fails, the record runs again, and the
output of the key's next record must not be stored before that. Other keys run meanwhile, so many records share a flush.

A commit cannot pass 10, so it lists the finished records after it in a `finished_note`. The partition's next owner
skips those. That is why a stop or a rebalance has to wait only for the running calls.

The member's own position is the end of the lookahead. So its automatic commits must be off.

`order.Order` documents the public methods of `KeyOrder`.
"""

import heapq
import itertools
from collections import deque
from collections.abc import Callable, Collection, Hashable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final

from kafkalite.api.writing.unstored_sends import POLL_SECONDS, SendBarrier, unstored_sends
from kafkalite.backend.protocols import Fetched, Member
from kafkalite.config import MIB
from kafkalite.formats.records.limits import record_size
from kafkalite.formats.records.native import Columns
from kafkalite.system import clock
from kafkalite.system.clock import Deadline
from kafkalite.workers.order import AttemptRecords, Ends, PrepareTake, owns

LOOKAHEAD_RECORDS: Final = 500
MAX_BYTES: Final = 16 * MIB
"""With this much in all lookaheads, only an empty one gets another record. The last read may add a batch to it."""
RECORD_OVERHEAD_BYTES: Final = 1000
"""The approximate size of the objects that hold a record."""
COMMIT_SECONDS: Final = 0.2
COMMITS_PER_LOOKAHEAD: Final = 5
"""A lookahead that moves quickly is committed this often, because that makes room in it."""


@dataclass(slots=True, eq=False)
class _Entry:
    """A record in a lookahead."""

    sequence: int
    """Its number among all records that the worker has read."""
    lookahead: "_Lookahead"
    offset: int
    size_bytes: int
    taken: AttemptRecords | None
    """None once the record is finished, which frees its memory."""


@dataclass(slots=True, eq=False)
class _Lookahead:
    """The records of one partition, from the first unfinished one."""

    partition: Hashable
    topic_id: bytes
    max_records: int = LOOKAHEAD_RECORDS
    entries: deque[_Entry] = field(default_factory=deque)
    entries_by_key: dict[bytes, deque[_Entry]] = field(default_factory=dict)
    """The unfinished records of each key, after any finished one that still keeps the key."""
    uncommitted_count: int = 0
    """The number of finished records between the committed offset and the first entry."""

    def room(self) -> int:
        return self.max_records - len(self.entries) - self.uncommitted_count


class KeyOrder:
    """An `Order` that takes single records."""

    def __init__(self, member: Callable[[], Member[Any]], prepare_take: PrepareTake, sends: SendBarrier) -> None:
        self._member = member
        self._sends = sends
        self._prepare_take = prepare_take
        """Returns the size that a partition's lookahead may have, or 0 if the partition may no longer be ready."""
        self._lookaheads: dict[Hashable, _Lookahead] = {}
        self._sequences = itertools.count()
        self._size_bytes = 0
        """The size of all unfinished records."""
        self._next_commit: Deadline | None = None
        """None while no position has moved."""

        self._runnable: list[tuple[int, _Entry]] = []
        """A heap by sequence number."""
        self._delayed: list[tuple[int, int, _Entry]] = []
        """A heap by due time and sequence number."""
        self._running: dict[AttemptRecords, _Entry] = {}
        self._held_keys: deque[tuple[int, _Lookahead, bytes]] = deque()
        """The keys that finished records keep, oldest first, each with the number of the last send to wait for."""

    # Taking records

    def take(self, ends: Ends) -> AttemptRecords | None:
        self._free_stored_keys()
        while not self._runnable:
            if not self._read(ends):
                break
        if not self._runnable:
            self._flush_held_keys()
        if not self._runnable:
            return None

        _, entry = heapq.heappop(self._runnable)
        assert entry.taken is not None
        self._running[entry.taken] = entry
        return entry.taken

    def _read(self, ends: Ends) -> bool:
        """Extend the lookahead of the next partition that has records. Return False if there is none."""
        member = self._member()
        partition = member.ready(ends)
        if partition is None:
            return False

        max_records = self._prepare_take(partition)
        if not max_records:
            return False

        lookahead = self._lookahead_of(partition)
        lookahead.max_records = max_records
        room = self._room(lookahead)
        if room > 0:
            fetched = member.take_batch(partition, room, ends)
            if fetched is None:
                return False
            member.confirm_up_to(partition, fetched.columns.offsets[-1] + 1, is_consumed=True)
            self._extend(lookahead, fetched)

        self._pause_if_full(lookahead)
        return True

    def _lookahead_of(self, partition: Hashable) -> _Lookahead:
        """Return a partition's lookahead. It is new at first, and after the topic was deleted and created again."""
        topic, _ = self._member().owned[partition]
        lookahead = self._lookaheads.get(partition)
        if lookahead is not None and lookahead.topic_id == topic.topic_id:
            return lookahead

        if lookahead is not None:
            self._drop(lookahead)
        lookahead = self._lookaheads[partition] = _Lookahead(partition, topic.topic_id)
        return lookahead

    def _room(self, lookahead: _Lookahead) -> int:
        """Return how many records a lookahead can take now."""
        if self._size_bytes < MAX_BYTES:
            return lookahead.room()
        if lookahead.entries:
            return 0
        # The memory may be used up by records that wait for their retries. That must not stop other partitions.
        return min(1, lookahead.room())

    def _pause_if_full(self, lookahead: _Lookahead) -> None:
        if self._room(lookahead) > 0:
            self._member().paused.discard(lookahead.partition)
        else:
            self._member().paused.add(lookahead.partition)

    def _extend(self, lookahead: _Lookahead, fetched: Fetched) -> None:
        """Add records to a lookahead. Each is runnable at once, unless an earlier record still has its key."""
        source, number, columns, leader_epoch, is_log_append_time = fetched
        for offset, timestamp_ms, key, value, headers in zip(*columns, strict=True):
            # This is much faster than `fetched.part` and `size_bytes`.
            own_columns = Columns([offset], [timestamp_ms], [key], [value], [headers])
            record = Fetched(source, number, own_columns, leader_epoch, is_log_append_time)
            size_bytes = record_size(key, value, headers) + RECORD_OVERHEAD_BYTES

            taken = AttemptRecords(lookahead.partition, record, size_bytes)
            entry = _Entry(next(self._sequences), lookahead, offset, size_bytes, taken)
            lookahead.entries.append(entry)
            self._size_bytes += size_bytes

            if key not in lookahead.entries_by_key:
                self._make_runnable(entry)
            if key is not None:
                lookahead.entries_by_key.setdefault(key, deque()).append(entry)

    def _make_runnable(self, entry: _Entry) -> None:
        heapq.heappush(self._runnable, (entry.sequence, entry))

    # Keys that wait for sends

    def _free_stored_keys(self) -> None:
        """Let the next record of each held key run, if the sends before it are stored."""
        while self._held_keys:
            last_send, lookahead, key = self._held_keys[0]
            if self._sends.holds_back(last_send):
                return

            self._held_keys.popleft()
            same_key = lookahead.entries_by_key[key]
            same_key.popleft()  # This is the finished record.
            if not same_key:
                del lookahead.entries_by_key[key]
            elif self._is_live(lookahead):
                self._make_runnable(same_key[0])

    def _flush_held_keys(self) -> None:
        """Store the sends now if a record waits for them. Raises `DeliveryError` if a handler has ignored a failure."""
        if self._is_waiting_for_sends():
            last_send, _, _ = self._held_keys[-1]
            self._sends.try_flush(last_number=last_send)
            self._sends.check()
            self._free_stored_keys()

    def _is_waiting_for_sends(self) -> bool:
        return any(len(lookahead.entries_by_key[key]) > 1 for _, lookahead, key in self._held_keys)

    # Outcomes

    def is_current(self, taken: AttemptRecords) -> bool:
        return self._is_live(self._running[taken].lookahead)

    def _is_live(self, lookahead: _Lookahead) -> bool:
        """Return False if the lookahead was dropped, its partition was lost, or its topic was replaced."""
        is_kept = self._lookaheads.get(lookahead.partition) is lookahead
        return is_kept and owns(self._member(), lookahead.partition, lookahead.topic_id)

    def position_after(self, taken: AttemptRecords, count: int) -> int:
        entries = self._running[taken].lookahead.entries
        for entry in entries:
            is_finished = entry.taken is None or (entry.taken is taken and count > 0)
            if not is_finished:
                return entry.offset
        return entries[-1].offset + 1

    def _end_attempt(self, taken: AttemptRecords) -> _Entry | None:
        """Return the entry of a record that has run, or None if its lookahead is obsolete."""
        entry = self._running.pop(taken)
        if self._is_live(entry.lookahead):
            return entry
        self._drop(entry.lookahead)
        return None

    def finish(self, taken: AttemptRecords, count: int) -> None:
        entry = self._end_attempt(taken)
        if entry is None:
            return
        if not count:
            self._make_runnable(entry)
            return

        lookahead = entry.lookahead
        key = taken.fetched.columns.keys[0]
        if key is not None:
            self._held_keys.append((unstored_sends.last_number, lookahead, key))

        entry.taken = None
        self._advance(lookahead)
        self._free(entry.size_bytes)

    def _advance(self, lookahead: _Lookahead) -> None:
        """Move a lookahead's position past its first records, as far as they are finished."""
        if lookahead.entries[0].taken is not None:
            return
        while lookahead.entries and lookahead.entries[0].taken is None:
            lookahead.entries.popleft()
            lookahead.uncommitted_count += 1
        if not lookahead.entries:
            self._pause_if_full(lookahead)  # An empty lookahead gets a record even if the memory is used up.

        if lookahead.uncommitted_count * COMMITS_PER_LOOKAHEAD >= lookahead.max_records:
            self._next_commit = Deadline(0)
        elif self._next_commit is None:
            self._next_commit = Deadline(COMMIT_SECONDS)

    def _free(self, size_bytes: int) -> None:
        was_full = self._size_bytes >= MAX_BYTES
        self._size_bytes -= size_bytes
        if was_full and self._size_bytes < MAX_BYTES:
            for lookahead in filter(self._is_live, self._lookaheads.values()):
                self._pause_if_full(lookahead)

    def delay(self, taken: AttemptRecords, due_ms: int) -> None:
        entry = self._end_attempt(taken)
        if entry is not None:
            heapq.heappush(self._delayed, (due_ms, entry.sequence, entry))

    def resume_due(self, *, is_rebalanced: bool) -> None:
        while self._seconds_to_next_retry() == 0:
            _, _, entry = heapq.heappop(self._delayed)
            self._make_runnable(entry)

    def seconds_to_wait(self) -> float | None:
        if self._is_waiting_for_sends():
            return POLL_SECONDS
        return self._seconds_to_next_retry()

    def _seconds_to_next_retry(self) -> float | None:
        if not self._delayed:
            return None
        due_ms, _, _ = self._delayed[0]
        return max(0, due_ms - clock.boot_ms()) / 1000

    def is_filling(self) -> bool:
        return False

    # Positions

    def _unfinished_lookaheads(self) -> list[_Lookahead]:
        return [lookahead for lookahead in self._lookaheads.values() if lookahead.entries and self._is_live(lookahead)]

    def positions(self) -> Mapping[Any, int]:
        positions = dict(self._member().positions)
        for lookahead in self._unfinished_lookaheads():
            positions[lookahead.partition] = lookahead.entries[0].offset
        return positions

    def needs_commit(self) -> bool:
        return self._next_commit is not None and self._next_commit.passed()

    def record_commit(self) -> None:
        self._next_commit = None
        for lookahead in list(self._lookaheads.values()):
            lookahead.uncommitted_count = 0
            if lookahead.entries and self._is_live(lookahead):
                self._pause_if_full(lookahead)
            else:
                self._drop(lookahead)

    def finished_ahead(self, partition: Hashable) -> set[int]:
        lookahead = self._lookaheads.get(partition)
        if lookahead is None or not self._is_live(lookahead):
            return set()
        return {entry.offset for entry in lookahead.entries if entry.taken is None}

    def release(self, partitions: Collection[Hashable]) -> None:
        for lookahead in filter(None, map(self._lookaheads.get, partitions)):
            if lookahead.entries and self._is_live(lookahead):
                self._member().confirm_up_to(lookahead.partition, lookahead.entries[0].offset, is_consumed=False)
            self._drop(lookahead)

    def _drop(self, lookahead: _Lookahead) -> None:
        """Forget a lookahead, unless that has happened. The outcomes of its running records will be ignored."""
        if self._lookaheads.get(lookahead.partition) is not lookahead:
            return
        del self._lookaheads[lookahead.partition]
        self._member().paused.discard(lookahead.partition)
        if not lookahead.entries:
            return

        self._runnable = sorted(item for item in self._runnable if item[-1].lookahead is not lookahead)
        self._delayed = sorted(item for item in self._delayed if item[-1].lookahead is not lookahead)
        self._free(sum(entry.size_bytes for entry in lookahead.entries if entry.taken is not None))

    @contextmanager
    def showing_positions(self) -> Iterator[None]:
        member = self._member()
        lookahead_ends = {
            lookahead: member.positions[lookahead.partition] for lookahead in self._unfinished_lookaheads()
        }
        # With `is_consumed`, only the position moves, and the member's reader stays at the end of the lookahead.
        for lookahead in lookahead_ends:
            member.confirm_up_to(lookahead.partition, lookahead.entries[0].offset, is_consumed=True)

        try:
            yield
        finally:
            for lookahead, end in lookahead_ends.items():
                partition = lookahead.partition
                if member.positions.get(partition) == lookahead.entries[0].offset and partition not in member.sought:
                    member.confirm_up_to(partition, end, is_consumed=True)
                else:
                    self._drop(lookahead)  # The callback has called `seek`.
