"""Order by partition: each partition has at most one attempt in flight.

The member's position stays at the attempt's first record until that is finished. The partition is paused while its
records run or wait for a retry, and the other partitions continue. The log is the buffer: records that wait, for a
retry or for their batch to fill, are read when they are due.

`order.Order` documents the methods of `PartitionOrder`.
"""

from collections.abc import Callable, Collection, Hashable, Mapping
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final

from kafkalite.api.groups.batch_timer import BatchTimer
from kafkalite.backend.protocols import Member
from kafkalite.system import clock
from kafkalite.workers.order import AttemptRecords, Ends, PrepareTake

REFETCH_MS: Final = 400
"""After a longer wait, a member on a connection discards the records that it has fetched: they may be deleted."""
RECHECK_MS: Final = 5000
"""How often a record that waits for its retry is read again. If it was deleted, its partition continues."""


class PartitionOrder:
    """An `Order`. Without a timer, it takes single records."""

    def __init__(self, member: Callable[[], Member[Any]], prepare_take: PrepareTake, timer: BatchTimer | None) -> None:
        self._member = member
        self._prepare_take = prepare_take
        """Returns how many records of a partition to take, or 0 if it may no longer be ready."""
        self._timer = timer
        """Decides when a partition's batch is full, or has waited long enough."""
        self._is_filling = False
        """Whether the last `take` found only records that wait for their batch to fill."""
        self._positions_at_take: dict[AttemptRecords, int] = {}
        """If a partition's position has changed since, as by `seek`, the outcome of these records is ignored."""
        self._due_ms: dict[Hashable, int] = {}
        """When to resume each partition that waits for a retry."""
        self._to_refetch: set[Hashable] = set()
        """The partitions that wait for longer than `REFETCH_MS`."""

    def take(self, ends: Ends) -> AttemptRecords | None:
        member = self._member()
        self._is_filling = False
        partition = member.ready(ends)
        if partition is not None and self._timer is not None:
            partition = self._timer.due_partition(member, ends)
            self._is_filling = partition is None
        if partition is None:
            return None

        max_records = self._prepare_take(partition)
        if not max_records:
            return None
        take = member.take if max_records == 1 else member.take_batch  # The first is faster.
        fetched = take(partition, max_records, ends)
        if fetched is None:
            return None

        taken = AttemptRecords(partition, fetched)
        self._positions_at_take[taken] = member.positions[partition]
        member.paused.add(partition)
        # A local member postpones the revocation of a busy partition.
        member.busy.add(partition)
        return taken

    def is_current(self, taken: AttemptRecords) -> bool:
        member = self._member()
        return taken.is_owned_by(member) and member.positions[taken.partition] == self._positions_at_take[taken]

    def position_after(self, taken: AttemptRecords, count: int) -> int:
        offsets = taken.fetched.columns.offsets
        if count < len(offsets):
            return offsets[count]
        return offsets[-1] + 1

    def finish(self, taken: AttemptRecords, count: int) -> None:
        member = self._member()
        if self.is_current(taken):
            is_consumed = count == len(taken.fetched.columns.offsets)
            member.confirm_up_to(taken.partition, self.position_after(taken, count), is_consumed=is_consumed)

        del self._positions_at_take[taken]
        member.paused.discard(taken.partition)
        member.busy.discard(taken.partition)

    def delay(self, taken: AttemptRecords, due_ms: int) -> None:
        is_current = self.is_current(taken)
        self.finish(taken, 0)
        if not is_current:
            return

        now_ms = clock.boot_ms()
        self._member().paused.add(taken.partition)
        self._due_ms[taken.partition] = min(due_ms, now_ms + RECHECK_MS)
        if due_ms > now_ms + REFETCH_MS:
            self._to_refetch.add(taken.partition)

    def resume_due(self, *, is_rebalanced: bool) -> None:
        if not self._due_ms:
            return

        # After a rebalance, another member may have finished a delayed record. If not, its history delays it again.
        member = self._member()
        now_ms = clock.boot_ms()
        due_partitions = [partition for partition, due_ms in self._due_ms.items() if is_rebalanced or due_ms <= now_ms]
        for partition in due_partitions:
            if partition in self._to_refetch and partition in member.positions:
                # This confirms nothing new. It makes the member read again from its position.
                member.confirm_up_to(partition, member.positions[partition], is_consumed=False)
            member.paused.discard(partition)
        self.release(due_partitions)

    def seconds_to_wait(self) -> float | None:
        if self._timer is not None and self._is_filling:
            return self._timer.seconds_to_wait()
        if not self._due_ms:
            return None
        return max(0, min(self._due_ms.values()) - clock.boot_ms()) / 1000

    def is_filling(self) -> bool:
        return self._is_filling

    def positions(self) -> Mapping[Any, int]:
        return self._member().positions

    def needs_commit(self) -> bool:
        return False  # The member commits automatically, or else each transaction does.

    def record_commit(self) -> None:
        """Do nothing: no record waits for a commit."""

    def finished_ahead(self, partition: Hashable) -> set[int]:
        return set()

    def release(self, partitions: Collection[Hashable]) -> None:
        for partition in partitions:
            self._due_ms.pop(partition, None)
            self._to_refetch.discard(partition)

    def showing_positions(self) -> AbstractContextManager[None]:
        return nullcontext()
