"""Chooses which of a member's buffered records are delivered next, and which are discarded if the buffer is full.

Fetched records are delivered once the ids of their topics are checked. While the cluster is down they stay queued.

The client library always fetches partitions in the same order. So a new member chooses which one has the first turn,
and waits for its records.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from kafkalite.backend.protocols import (
    Backlog,
    Fetched,
    MemberConfig,
)
from kafkalite.backend.read_limits import MAX_KEPT_BYTES, MAX_TAKEN_BYTES, count_to_take
from kafkalite.backend.turns import TurnTimer
from kafkalite.config import INT64_MAX
from kafkalite.network.client.kafka.member.fetch_buffer import FetchBuffer
from kafkalite.network.client.kafka.member.partitions import OwnedPartition, OwnedPartitions
from kafkalite.network.client.kafka.reader import (
    READ_AHEAD_BYTES,
    PartitionKey,
)
from kafkalite.system.clock import Deadline

MAX_BUFFERED_BYTES: Final = 256 << 20
"""The size of the buffer outside a pool, where the application may ask for large batches."""
FIRST_TURN_PAUSE_SECONDS: Final = 0.5
FIRST_TURN_SECONDS: Final = 5.0

Ends = Mapping[PartitionKey, int] | None


class FirstTurn(NamedTuple):
    """The partition whose records a new member delivers first, until they have arrived."""

    key: PartitionKey
    pause_others: Deadline
    """When to stop fetching the other partitions. Resuming them is slow, so that is only for large backlogs."""
    give_up: Deadline


class Delivery:
    """A member's buffer, and the rules for taking records from it. A pool's worker has lower limits on its memory."""

    def __init__(self, partitions: OwnedPartitions, config: MemberConfig) -> None:
        self._partitions = partitions
        self._is_worker = config.is_worker
        self.max_poll_records: int = config.settings["max_poll_records"]
        self.buffer = FetchBuffer(MAX_KEPT_BYTES if config.is_worker else MAX_BUFFERED_BYTES)
        self.first_turn: FirstTurn | None = None
        self._turn_timer = TurnTimer()
        self.ends: Ends = None
        """The ends with which the caller last asked for records."""
        self._delivered_bytes = 0
        """The memory of the records that were delivered since `_free_confirmed`."""

    def ready(self) -> PartitionKey | None:
        """Return the next partition with records to deliver, or None."""
        if self.first_turn is not None:
            return None
        return next(filter(self._is_ready, self.buffer), None)

    def next_in_turn(self) -> PartitionKey | None:
        """Like `ready`, but first end a turn that has lasted for its share of a round."""
        key = self.ready()
        if key is not None and self._turn_timer.is_used_up(key, len(self._partitions.by_key)):
            self.buffer.move_to_back(key)
            key = self.ready()
            self._turn_timer.begin(key)
        return key

    def lacks_backlog(self) -> bool:
        """Return whether a partition has no turn because nothing of it is buffered, although it is not at its end."""
        return any(
            self.is_starved(partition) and (partition.reached_end is None or partition.position > partition.reached_end)
            for partition in self._partitions
        )

    def _is_ready(self, key: PartitionKey) -> bool:
        if key in self._partitions.paused:
            return False
        return self.buffer.next_offset(key) < self._deliverable_end(self._partitions.by_key[key])

    def _deliverable_end(self, partition: OwnedPartition) -> int:
        """Return the offset before which a partition's fetched records may be delivered."""
        checked_end = INT64_MAX if partition.unchecked_from is None else partition.unchecked_from
        return checked_end if self.ends is None else min(checked_end, self.ends.get(partition.key, 0))

    def is_starved(self, partition: OwnedPartition) -> bool:
        """Return whether the caller would take a partition's next records, and none of them is buffered."""
        if partition.key in self.buffer or partition.key in self._partitions.paused:
            return False
        next_offset = partition.position if partition.moving_to is None else partition.moving_to
        return next_offset < self._deliverable_end(partition)

    def has_fetched_all(self) -> bool:
        """Return whether every partition that is not paused has sent records or its end."""
        return all(
            partition.has_delivered or partition.reached_end is not None or partition.key in self._partitions.paused
            for partition in self._partitions
        )

    def skip_control_records(self) -> None:
        """Advance the positions of fully read partitions past records that are never delivered."""
        for partition in self._partitions:
            if partition.reached_end is None or partition.position >= partition.reached_end:
                continue
            # A paused partition may have a record in flight.
            if partition.key not in self.buffer and partition.key not in self._partitions.paused:
                partition.position = partition.reached_end

    # The first turn

    def give_first_turn(self, key: PartitionKey) -> None:
        """Deliver nothing until this partition has records, or for `FIRST_TURN_SECONDS`."""
        self.first_turn = FirstTurn(key, Deadline(FIRST_TURN_PAUSE_SECONDS), Deadline(FIRST_TURN_SECONDS))

    def end_first_turn(self) -> bool:
        """Stop waiting for that partition if it has records, or will have none. Return whether this call did."""
        if self.first_turn is None:
            return False
        key = self.first_turn.key
        partition = self._partitions.by_key.get(key)
        is_expected = partition is not None and partition.reached_end is None and key not in self._partitions.paused
        if key in self.buffer:
            self.buffer.move_to_front(key)
        elif is_expected and not self.first_turn.give_up.passed():
            return False
        self.first_turn = None
        return True

    # Taking records

    def take(self, partition: OwnedPartition, max_records: int | None) -> Fetched:
        """Take the next records of a ready partition."""
        if max_records is None:
            max_records = self.max_poll_records
        if self._delivered_bytes > READ_AHEAD_BYTES:
            self._free_confirmed()

        # The buffer keeps count of its memory, so the records need not be measured again.
        bytes_before = self.buffer.total_bytes
        taken = self.buffer.take(partition.key, max_records, self._deliverable_end(partition))
        taken_bytes = bytes_before - self.buffer.total_bytes
        partition.delivered = taken
        partition.has_delivered = True
        self._delivered_bytes += taken_bytes

        if taken_bytes > MAX_TAKEN_BYTES and self._is_worker:
            taken = self.shorten(partition, taken, count_to_take(taken.columns))
            if partition.key in self.buffer:
                self.buffer.move_to_back(partition.key)
        return taken

    def shorten(self, partition: OwnedPartition, taken: Fetched, count: int) -> Fetched:
        """Return the first `count` of the records just taken, and put back the others."""
        if count >= len(taken.columns.offsets):
            return taken
        self.buffer.put_back(partition.key, taken.part(count, None))
        partition.delivered = taken.part(0, count)
        return partition.delivered

    def backlogs(self, max_records: int) -> dict[PartitionKey, Backlog]:
        """Return how many records each ready partition has buffered, and whether that batch cannot grow."""
        backlogs = {}
        for key in filter(self._is_ready, self.buffer):
            partition = self._partitions.by_key[key]
            size = self.buffer.count(key)
            fetched_end = max(self.buffer.end_offset(key), partition.reached_end or 0)
            is_at_end = self.ends is not None and fetched_end >= self.ends[key]
            backlogs[key] = Backlog(size, size >= max_records or is_at_end or self._is_full(partition))
        return backlogs

    # Memory

    def _is_full(self, partition: OwnedPartition) -> bool:
        """Return whether a limit in bytes keeps a partition's next batch from growing."""
        if self.buffer.is_full or partition.is_suspended:
            return True
        return self._is_worker and self.buffer.memory_bytes(partition.key) >= MAX_TAKEN_BYTES

    def _free_confirmed(self) -> None:
        """Free the delivered records that were confirmed. Otherwise each of many partitions would keep a batch."""
        for partition in self._partitions:
            if partition.delivered is not None and partition.delivered.columns.offsets[-1] < partition.position:
                partition.delivered = None
        self._delivered_bytes = 0

    def make_room(self) -> None:
        """Discard records until the buffer is not full, first those that cannot be delivered now.

        Their partitions are suspended, and those whose discarded records are needed now are fetched again.
        """
        while self.buffer.is_full:
            blocked = [key for key in self.buffer if not self._is_ready(key)]
            key = max(blocked or self.buffer, key=self.buffer.memory_bytes)
            partition = self._partitions.by_key[key]
            partition.moving_to = self.buffer.drop_newest(key)
            partition.is_suspended = True
            partition.reached_end = None

        for partition in self._partitions:
            if partition.is_suspended and self.is_starved(partition):
                partition.is_suspended = False
