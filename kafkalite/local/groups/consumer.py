"""`LocalMember`: a member of a consumer group in a process that has the store open.

It combines the `Membership`, which runs the group protocol, with `OwnedPartitions`, which reads the partitions. The key
of a partition is its log id.

The member's file has a position for each partition: all records before it are confirmed. In the partition that is being
delivered, that is the offset of the in-flight record. These positions are committed

- by the heartbeat thread, every `auto_commit_interval_ms` and when the member starts to wait for records,
- by the member, at the end of a loop and when it leaves,
- by the process that takes a partition from the member, or removes the member after it was killed, in the same step.

None of these commits passes a send of this process that is not stored yet (`common.unstored_sends`).

When the group changes, the heartbeat thread interrupts the delivery. The member applies the change in the next `sync`.

A member writes these positions without a lock, and its partitions may move away and back while it processes one record.
Three rules keep the commits correct:

1. Its own process commits them only while the member has applied the group's latest epoch.
2. A step that takes a partition from the member commits its position there in the same transaction.
3. None of these commits moves an offset back.

`tests/unit/local/groups/test_confirmed_positions.py` tries all orders of events.
"""

import contextlib
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from operator import setitem

from kafkalite.backend import Backlog, Fetched, MemberConfig
from kafkalite.errors import FencedMemberError, OffsetOutOfRangeError
from kafkalite.local.groups.admin import read_offsets
from kafkalite.local.groups.assignment import OwnedPartitions
from kafkalite.local.groups.heartbeat import heartbeat_service
from kafkalite.local.groups.member import Membership
from kafkalite.local.groups.step import memory_barrier
from kafkalite.log import rarely
from kafkalite.model import TopicPartition
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import KeyedRecord
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system.clock import Deadline


class LocalMember:
    """A `Member` on an engine. If the group removes it, it joins again with a new `membership`."""

    def __init__(self, engine: Engine, config: MemberConfig) -> None:
        self.group_id = config.group_id
        self.has_forfeited = False
        self.busy: set[int] = set()
        self._postponed: frozenset[int] = frozenset()
        self._engine = engine
        self._config = config
        self._listener = config.listener
        self._sends = config.sends
        self._auto_commits: bool = config.settings["enable_auto_commit"]
        self._reset_assignment()
        self._join()

    def _reset_assignment(self) -> None:
        self._assignment = OwnedPartitions(self._engine, self._config.subscription, self._config.settings)
        self.positions, self.paused = self._assignment.positions, self._assignment.paused

    def _join(self) -> None:
        subscription = self._config.subscription
        is_passive = self._auto_commits and not self._listener.has_callbacks
        heartbeat_service(self._engine).remove_dead_members(group_ids=[self.group_id])
        membership = Membership(self._engine, self.group_id, self._config.settings, is_passive=is_passive)
        try:
            membership.join(tuple(sorted(subscription.serdes)), subscription.patterns)
        except BaseException:
            membership.end()
            raise
        membership.set_interrupt(self._listener.interrupt)
        heartbeat_service(self._engine).add(membership)
        self.membership = membership
        self._reset_limit()
        self.member_id, self.owned, self.seek_offsets = membership.member_id, membership.owned, membership.seek_offsets
        self._is_synced = False

    def _reset_limit(self) -> None:
        """Limit the commits from the member's file, which is new or has positions that may have moved back."""
        if self._auto_commits:  # otherwise the file has no positions
            self._sends.limit_file(self.membership.file)

    def _flush_sends(self) -> None:
        """Lift that limit if possible, so that the next owner of a partition repeats no records."""
        if self._auto_commits and self.membership.file.is_limited() and self.uncommitted(self.positions):
            self._sends.try_flush()

    def leave(self, *, is_final: bool) -> None:
        heartbeat_service(self._engine).remove(self.membership)
        self.membership.leave(is_final=is_final)

    @property
    def epoch(self) -> int:
        return self.membership.epoch

    # Rebalancing

    def sync(self) -> None:
        membership = self.membership
        if self._is_synced and not membership.has_changed() and self._postponed <= self.busy:
            return
        try:
            self._apply(membership)
        except BaseException:  # it may be applied in part, so the next call starts over
            self._is_synced = False
            raise

    def _apply(self, membership: Membership) -> None:
        self._flush_sends()
        epochs = dict.fromkeys(membership.owned, membership.applied_epoch)  # at which each position was current
        while True:
            try:
                assigned, revoked = membership.sync()
            except FencedMemberError:
                self._rejoin()
                return
            existing = self._engine.read(membership.recorded_partitions) if self.busy else None  # not deleted ones
            self._postponed = revoked.intersection(self.busy, existing or ())
            if revoked := revoked - self._postponed:
                self._release(membership, revoked)
                continue
            gained = assigned - membership.owned.keys()
            if not gained:
                break
            epochs |= dict.fromkeys(gained, membership.epoch)
            with contextlib.suppress(FencedMemberError):  # some were taken away already: the next round notices
                self._assignment.begin(membership, membership.take(gained))
            self._listener.on_assigned(self._names(gained))
        if self._auto_commits:  # only then can a partition move to another member and back unnoticed
            if kept := [log_id for log_id, epoch in epochs.items() if epoch != membership.epoch]:
                self._assignment.catch_up(membership, kept)
            membership.file.keep(self._assignment.positions)
            self._reset_limit()
        membership.mark_applied()
        self._is_synced = True

    def _release(self, membership: Membership, revoked: frozenset[int]) -> None:
        names = self._names(revoked)
        if self._listener.has_on_revoked and names:
            if self._auto_commits and self._sends.try_flush():
                offsets = self.uncommitted(self.positions)
                with contextlib.suppress(FencedMemberError):
                    membership.commit({log_id: offset for log_id, offset in offsets.items() if log_id in revoked})
            self._listener.on_revoked(names)
        self.has_forfeited |= not revoked.isdisjoint(self.uncommitted(self.positions))
        self._assignment.drop(revoked)
        membership.release(revoked)

    def _rejoin(self) -> None:
        """Join again after the group has removed this member."""
        lost = self._names(self.positions)
        self.has_forfeited |= self.membership.is_held
        rarely.warning(
            "group %r has removed this member, which is rejoining; its unconfirmed records are redelivered. If one "
            "record takes longer than max_poll_interval_ms=%d, raise that setting",
            self.group_id, self._config.settings["max_poll_interval_ms"],
        )  # fmt: skip
        heartbeat_service(self._engine).remove(self.membership)
        self._reset_assignment()
        self.membership.end()
        self._listener.on_lost(lost)
        self._join()
        self.sync()

    def _names(self, log_ids: Iterable[int]) -> list[TopicPartition]:
        found = [self.owned[log_id] for log_id in log_ids if log_id in self.owned]
        return sorted(TopicPartition(topic.name, number) for topic, number in found)

    # Reading

    def end_offsets(self) -> dict[int, int]:
        self._engine.check_open()
        if self._engine.positions().catalog != self.membership.catalog:
            self._is_synced = False  # topics were created or deleted: apply that before the next read
        ends: dict[int, int] = {}
        wanted = self._config.subscription
        for name in wanted.names(lambda: self._engine.read(self.membership.matching_topics, wanted.patterns)):
            topic = self._engine.topic(name)
            found = self._assignment.visible_bounds(topic, range(topic.partition_count))
            ends.update((topic.log_ids[number], end) for number, (_, end) in found.items())
        return ends

    def ready(self, ends: Mapping[int, int] | None) -> int | None:
        self.membership.stop_waiting()  # the next record may have the last one's offset, and so show no progress
        while True:
            try:
                return self._assignment.ready(ends)
            except OffsetOutOfRangeError:
                self._reset_lost()

    def backlogs(self, ends: Mapping[int, int] | None, max_records: int) -> dict[int, Backlog]:
        while True:
            try:
                return self._assignment.backlogs(ends, max_records)
            except OffsetOutOfRangeError:
                self._reset_lost()

    def _reset_lost(self) -> None:
        """Apply `auto_offset_reset` to the partitions whose next records were removed."""
        for lost in self._assignment.lost():
            with contextlib.suppress(FencedMemberError):
                self._assignment.reset(self.membership, lost)

    def wait(self, ends: Mapping[int, int] | None, deadline: Deadline) -> bool:
        membership = self.membership
        has_partitions = bool(membership.owned) or membership.is_reconciled
        is_at_end = ends is not None and has_partitions and self._assignment.is_at(ends)
        if is_at_end:
            self._flush_sends()
        if is_at_end or deadline.passed():
            return not self.commit_confirmed() and membership.has_changed()  # no change: a callback is polling
        interest = self._assignment.interest(ends, membership.slot)

        def is_ready() -> bool:
            try:
                if self._listener.is_stopping() or self._sends.needs_check:
                    return True
                if membership.has_changed() or self._assignment.ready(ends) is not None:
                    return True
                membership.announced_catalog = max(membership.announced_catalog, self._assignment.catalog)
                return membership.has_changed()
            except OffsetOutOfRangeError:  # `ready` handles it
                return True

        membership.start_waiting()  # if `wait` raises, its caller sleeps, so the member stays waiting
        if self._config.wait is not None:
            self._config.wait(interest, is_ready, deadline)
            return True
        try:
            self._engine.wakeup.wait(interest, is_ready, deadline)
        finally:
            membership.stop_waiting()
        return True

    def wake(self) -> None:
        self._engine.wakeup.notify_groups([self.membership.slot])

    def take(self, partition: int, max_records: int | None, ends: Mapping[int, int] | None) -> Fetched | None:
        membership, assignment = self.membership, self._assignment
        columns = assignment.next_columns(partition, max_records, None if ends is None else ends.get(partition))
        if columns is None:
            membership.file.move(partition, assignment.positions[partition])  # past control batches
            return None
        membership.file.begin(partition, columns.offsets[0])
        memory_barrier()
        if membership.has_changed() or self._listener.is_stopping():
            membership.file.end()
            assignment.go_to(partition, assignment.positions[partition])
            return None
        return assignment.readers[partition].wrap(columns)

    def take_batch(self, partition: int, max_records: int, ends: Mapping[int, int] | None) -> Fetched | None:
        first = self.take(partition, max_records, ends)
        if first is None or len(first.columns.offsets) == max_records:
            return first
        return self._assignment.filled(partition, first, max_records, ends)

    def shorten(self, partition: int, fetched: Fetched, count: int) -> Fetched:
        shortened = fetched.part(0, count)
        self._assignment.continue_after(partition, shortened.columns)
        return shortened

    def tracker(self, partition: int) -> Callable[[int], None]:
        file = self.membership.file  # a memory map, so the offset outlives this process
        return partial(setitem, file.words, file.at)

    def confirm_up_to(self, partition: int, position: int, *, is_consumed: bool) -> None:
        if is_consumed:
            self._assignment.positions[partition] = position
        else:
            self._assignment.go_to(partition, position)
        self.membership.file.move(partition, position)
        self.membership.file.end()

    def seek(self, partition: int, offset: int) -> None:
        self._assignment.go_to(partition, offset)
        self.membership.record_seek(partition, offset)
        self._reset_limit()
        if self._auto_commits:  # immediately: `catch_up` would take the group's offset if that is ahead
            with contextlib.suppress(FencedMemberError):  # it was reassigned: the next `sync` notices
                self.membership.commit({partition: offset})

    # Offsets

    def uncommitted(self, offsets: Mapping[int, int]) -> dict[int, int]:
        return self.membership.uncommitted(offsets)

    def commit(self, offsets: Mapping[int, int], metadata: Mapping[int, str], *, is_explicit: bool) -> None:
        self.membership.commit(offsets, metadata, is_delivered=not is_explicit, is_explicit=is_explicit)

    def commit_confirmed(self) -> bool:
        return not self._auto_commits or self.membership.commit_confirmed()

    def offset_records(self, snapshot: Snapshot, offsets: Mapping[int, int]) -> list[KeyedRecord]:
        """Return the records that commit offsets together with other records. Raises `FencedMemberError`."""
        try:
            return self.membership.offset_records(snapshot, offsets)
        except FencedMemberError:
            self._is_synced = False
            raise

    def record_commit(self, offsets: Mapping[int, int]) -> None:
        self.membership.record_commit(offsets)

    def hold(self, is_held: bool) -> None:
        self.membership.is_held = is_held

    def rewind(self, timeout: float) -> None:
        self.membership.file.end()
        for log_id in list(self.positions):
            offset = self.seek_offsets.get(log_id)
            if offset is None:
                offset = self.committed(log_id)
            if offset is not None:
                self._assignment.go_to(log_id, offset)

    def committed(self, partition: int) -> int | None:
        return self.membership.committed(*self.owned[partition])

    def committed_metadata(self, partition: int) -> tuple[int, str]:
        topic, number = self.owned[partition]
        found = read_offsets(self._engine, self.group_id, [TopicPartition(topic.name, number)])
        return next(((one.offset, one.metadata) for one in found.values()), (-1, ""))

    def bounds(self, partition: int) -> tuple[int, int]:
        return self._assignment.bounds(partition)

    def members(self) -> dict[str, list[TopicPartition]]:
        return self.membership.all_assignments()
