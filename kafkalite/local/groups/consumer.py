"""`LocalMember`: a member of a consumer group in a process that has the store open.

It combines the `Membership`, which runs the group protocol, with `OwnedPartitions`, which reads the partitions. The key
of a partition is its log id. `kafkalite.backend.protocols.Member` documents the public methods.

The member file has the confirmed position of each partition. In the partition that is being delivered, that is the
offset of the in-flight record. These positions are committed

- by the heartbeat thread, every `auto_commit_interval_ms` and when the member starts to wait for records,
- by the member, at the end of a loop and when it leaves,
- by the process that takes a partition from the member, or removes the member after it was killed, in the same step.

None of these commits passes a send of this process that is not stored yet (`api.writing.unstored_sends`).

When the group changes, the heartbeat thread interrupts the delivery. The member applies the change in the next `sync`.

A member writes these positions without a lock, and its partitions may move away and back while it processes one record.
Three rules keep the commits correct:

1. Its own process commits them only while the member has applied the group's latest epoch.
2. A step that takes a partition from the member commits its position there in the same transaction.
3. None of these commits moves an offset back.

`tests/unit/local/groups/test_confirmed_positions.py` tries all orders of events.

The `listener` is the API's side of the member: it runs the user's rebalance callbacks, and can interrupt a delivery.
"""

import contextlib
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from operator import setitem

from kafkalite.backend.protocols import Backlog, Fetched, MemberConfig
from kafkalite.errors import FencedMemberError, OffsetOutOfRangeError
from kafkalite.local.groups import leftovers
from kafkalite.local.groups.admin import read_offsets
from kafkalite.local.groups.assignment import OwnedPartitions
from kafkalite.local.groups.heartbeat import heartbeat_service
from kafkalite.local.groups.member import Membership
from kafkalite.local.read import log_reader
from kafkalite.model import TopicPartition
from kafkalite.runtime.log import rarely
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import KeyedRecord
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system.barrier import memory_barrier
from kafkalite.system.clock import Deadline


class LocalMember:
    """A `Member` on an engine. If the group removes it, it joins again with a new `membership`."""

    def __init__(self, engine: Engine, config: MemberConfig) -> None:
        self.group_id = config.group_id
        self.has_forfeited = False
        """Whether the member has lost a partition with uncommitted records. The API then refuses a transaction."""
        self.busy: set[int] = set()
        """The partitions whose records a pool's worker is still processing. The worker changes this set."""
        self.sought: set[int] = set()
        self._postponed: frozenset[int] = frozenset()
        """The revoked partitions that the member keeps for as long as they are `busy`."""
        self._engine = engine
        self._config = config
        self._listener = config.listener
        self._sends = config.sends
        self._auto_commits: bool = config.settings["enable_auto_commit"]
        self._reset_assignment()
        self._join()

    def _reset_assignment(self) -> None:
        self._assignment = OwnedPartitions(
            self._engine, self._config.subscription, self._config.settings, is_worker=self._config.is_worker
        )
        self.positions = self._assignment.positions
        self.paused = self._assignment.paused

    def _join(self) -> None:
        """Join the group with a new member id."""
        subscription = self._config.subscription
        # A passive member has nothing to do before it loses a partition, so others may take one without waiting for it.
        is_passive = self._auto_commits and not self._listener.has_callbacks
        # Dead members are removed first, so that this one can take over their partitions immediately.
        heartbeat_service(self._engine).remove_dead_members(group_ids=[self.group_id])
        leftovers.remove_once(self._engine)

        membership = Membership(self._engine, self.group_id, self._config.settings, is_passive=is_passive)
        try:
            membership.join(tuple(sorted(subscription.serdes)), subscription.patterns)
        except BaseException:
            # Unlike `leave`, `end` writes nothing to the group. It only deletes and unlocks the member's file.
            membership.end()
            raise

        membership.set_interrupt(self._listener.interrupt)
        heartbeat_service(self._engine).add(membership)
        self.membership = membership
        self._reset_commit_limit()
        self.member_id = membership.member_id
        self.owned = membership.owned
        self.seek_offsets = membership.seek_offsets
        self._is_synced = False

    def _reset_commit_limit(self) -> None:
        """Keep commits from the member's file from passing unstored sends.

        Call this when the file is new, or when its positions may have moved back.
        """
        if self._auto_commits:  # otherwise the file has no positions
            self._sends.limit_file(self.membership.file)

    def _flush_sends(self) -> None:
        """Try to store the sends that hold back commits, so that the next owner of a partition repeats no records."""
        if self._auto_commits and self.membership.file.is_limited() and self.uncommitted(self.positions):
            self._sends.try_flush()

    def leave(self, *, is_final: bool) -> None:
        self._assignment.release_interest()
        heartbeat_service(self._engine).remove(self.membership)
        self.membership.leave(is_final=is_final)

    @property
    def epoch(self) -> int:
        return self.membership.epoch

    # Rebalancing

    def sync(self) -> None:
        """Apply the group's latest assignment, if it has changed or a postponed partition is no longer busy."""
        membership = self.membership
        if self._is_synced and not membership.has_changed() and self._postponed <= self.busy:
            return
        try:
            self._apply_assignment(membership)
        except BaseException:
            # The new assignment may be applied in part, so the next call must start over.
            self._is_synced = False
            raise

    def _apply_assignment(self, membership: Membership) -> None:
        """Release and take partitions until the member has those that the group assigns to it."""
        self._flush_sends()
        # For each partition, this is the member epoch at which its position was last known to be current.
        position_epochs = dict.fromkeys(membership.owned, membership.applied_epoch)

        while True:
            try:
                assigned, revoked = membership.sync()
            except FencedMemberError:
                self._rejoin()
                return

            # A busy partition is released later, unless the group no longer records it: its topic was deleted.
            recorded = self._engine.read(membership.recorded_partitions) if self.busy else None
            self._postponed = revoked.intersection(self.busy, recorded or ())
            releasable = revoked - self._postponed
            if releasable:
                self._release(membership, releasable)
                continue

            gained = assigned - membership.owned.keys()
            if not gained:
                break
            position_epochs |= dict.fromkeys(gained, membership.epoch)
            # If the group has already taken some of these partitions back, the next iteration notices.
            with contextlib.suppress(FencedMemberError):
                self._assignment.begin(membership, membership.take(gained))
            self._listener.on_assigned(self._names(gained))

        # Only with auto-commit can a partition move to another member and back unnoticed.
        if self._auto_commits:
            possibly_stale = [log_id for log_id, epoch in position_epochs.items() if epoch != membership.epoch]
            if possibly_stale:
                self._assignment.catch_up(membership, possibly_stale)
            # This writes the positions to the member's file, from which the automatic commits take them.
            membership.file.keep(self._assignment.positions)
            self._reset_commit_limit()

        # This comes after the file is up to date, because it lets the heartbeat thread commit from there again.
        membership.mark_applied()
        self._is_synced = True

    def _release(self, membership: Membership, revoked: frozenset[int]) -> None:
        """Give up partitions. With auto-commit, their positions are committed before an `on_revoked` callback runs."""
        names = self._names(revoked)
        if self._listener.has_on_revoked and names:
            if self._auto_commits and self._sends.try_flush():
                offsets = self.uncommitted(self.positions)
                with contextlib.suppress(FencedMemberError):
                    membership.commit({log_id: offset for log_id, offset in offsets.items() if log_id in revoked})
            self._listener.on_revoked(names)

        if not revoked.isdisjoint(self.uncommitted(self.positions)):
            self.has_forfeited = True
        self._assignment.drop(revoked)
        membership.release(revoked)

    def _rejoin(self) -> None:
        """Join again after the group has removed this member."""
        lost = self._names(self.positions)
        if self.membership.is_held:
            # An open transaction holds this member's offsets, and must not commit them now.
            self.has_forfeited = True
        rarely.warning(
            "group %r has removed this member, which is rejoining; its unconfirmed records are redelivered. Its "
            "process was frozen for session_timeout_ms=%d, or a record took longer than max_poll_interval_ms, if that "
            "is set: raise the setting",
            self.group_id,
            self._config.settings["session_timeout_ms"],
        )

        heartbeat_service(self._engine).remove(self.membership)
        self._reset_assignment()
        # There is no group to leave anymore, so only the old member's file is deleted and unlocked.
        self.membership.end()
        self._listener.on_lost(lost)
        self._join()
        self.sync()

    def _names(self, log_ids: Iterable[int]) -> list[TopicPartition]:
        """Return the sorted names of those of these partitions that the member owns."""
        owners = [self.owned[log_id] for log_id in log_ids if log_id in self.owned]
        return sorted(TopicPartition(topic.name, number) for topic, number in owners)

    # Reading

    def end_offsets(self) -> dict[int, int]:
        self._engine.check_open()
        if self._engine.positions().catalog != self.membership.catalog:
            self._is_synced = False  # topics were created or deleted: apply that before the next read

        subscription = self._config.subscription
        names = subscription.names(lambda: self._engine.read(self.membership.matching_topics, subscription.patterns))
        topics = [self._engine.topic(name) for name in names]
        is_committed = self._config.settings["isolation_level"] == "read_committed"
        bounds = log_reader.read_bounds(self._engine, topics, None, is_committed).by_topic

        ends: dict[int, int] = {}
        for topic in topics:
            for number, (_, end) in bounds[topic.name].items():
                ends[topic.log_ids[number]] = end
        return ends

    def ready(self, ends: Mapping[int, int] | None) -> int | None:
        # Restart the poll interval explicitly. The heartbeat thread sees progress only when the offset in the member's
        # file changes, and the next record may have the same offset as the last one.
        self.membership.stop_waiting()
        while True:
            try:
                return self._assignment.ready(ends)
            except OffsetOutOfRangeError:
                self._reset_out_of_range()

    def backlogs(self, ends: Mapping[int, int] | None, max_records: int) -> dict[int, Backlog]:
        while True:
            try:
                return self._assignment.backlogs(ends, max_records)
            except OffsetOutOfRangeError:
                self._reset_out_of_range()

    def _reset_out_of_range(self) -> None:
        """Apply `auto_offset_reset` to the partitions whose next records were removed."""
        for log_id in self._assignment.out_of_range():
            with contextlib.suppress(FencedMemberError):
                self._assignment.reset(self.membership, log_id)

    def wait(self, ends: Mapping[int, int] | None, deadline: Deadline) -> bool:
        """Wait for records or a change of the group, and return True so that the caller checks for both.

        At `ends` or at the deadline, commit the confirmed positions and return False instead.
        """
        membership = self.membership
        # A member that still waits for its first partitions is not at the end.
        has_assignment = bool(membership.owned) or membership.is_reconciled
        is_at_end = ends is not None and has_assignment and self._assignment.has_reached(ends)
        if is_at_end:
            self._flush_sends()
        if is_at_end or deadline.passed():
            if self.commit_confirmed():
                return False
            # The commit needs the group's latest change to be applied, so the caller must sync and try again. If there
            # is no new change, a rebalance callback is polling within `sync`, and trying again would never end.
            return membership.has_changed()

        interest = self._assignment.interest(ends, membership.epoch_cell)

        def is_ready() -> bool:
            try:
                # `needs_check` means that a send has failed, whose error the caller may have to raise.
                if self._listener.is_stopping() or self._sends.needs_check:
                    return True
                if membership.has_changed() or self._assignment.ready(ends) is not None:
                    return True
                # `ready` may have seen a newer catalog of topics than the heartbeat thread has announced.
                membership.announced_catalog = max(membership.announced_catalog, self._assignment.catalog)
                return membership.has_changed()
            except OffsetOutOfRangeError:
                return True  # `LocalMember.ready` resets the partition

        membership.start_waiting()
        if self._config.wait is not None:
            # This function may raise to have its caller sleep instead, so the member stays waiting until `ready`.
            self._config.wait(interest, is_ready, deadline)
            return True
        try:
            self._engine.wakeup.wait(interest, is_ready, deadline)
        finally:
            membership.stop_waiting()
        return True

    def wake(self) -> None:
        self._engine.wakeup.notify_groups([self.membership.epoch_cell])

    def take(self, partition: int, max_records: int | None, ends: Mapping[int, int] | None) -> Fetched | None:
        """Return a partition's next records and mark it as in flight, or return None if there are none to deliver."""
        membership = self.membership
        assignment = self._assignment
        end = None if ends is None else ends.get(partition)
        columns = assignment.next_columns(partition, max_records, end)
        if columns is None:
            # The position may have moved past offsets without records, such as transaction markers.
            membership.file.move(partition, assignment.positions[partition])
            return None

        # Mark the partition as in flight first, and then check for changes. A step of the group does the reverse. So
        # either that step leaves the partition with this member, or this member sees the change and delivers nothing.
        membership.file.begin(partition, columns.offsets[0])
        memory_barrier()
        if membership.has_changed() or self._listener.is_stopping():
            membership.file.end()
            assignment.go_to(partition, assignment.positions[partition])
            return None
        return assignment.readers[partition].wrap(columns)

    def take_batch(self, partition: int, max_records: int, ends: Mapping[int, int] | None) -> Fetched | None:
        first = self.take(partition, max_records, ends)
        if first is None:
            return None
        self._assignment.end_turn(partition)
        if len(first.columns.offsets) == max_records and not self._config.is_worker:
            return first
        return self._assignment.fill_batch(partition, first, max_records, ends)

    def shorten(self, partition: int, fetched: Fetched, count: int) -> Fetched:
        shortened = fetched.part(0, count)
        self._assignment.continue_after(partition, shortened.columns)
        return shortened

    def tracker(self, partition: int) -> Callable[[int], None]:
        """Return a function to call with each offset before its delivery. That confirms all earlier records."""
        # The file is a memory map, so the offset outlives this process. The tracker is called for each record, and in
        # this form it runs no Python code.
        file = self.membership.file
        return partial(setitem, file.words, file.in_flight_index)

    def confirm_up_to(self, partition: int, position: int, *, is_consumed: bool) -> None:
        """Confirm the records before `position`, and mark the partition as no longer in flight.

        `is_consumed` means that all records that were taken have been delivered. Otherwise the reader must move back.
        """
        if is_consumed:
            self._assignment.positions[partition] = position
        else:
            self._assignment.go_to(partition, position)
        self.membership.file.move(partition, position)
        self.membership.file.end()

    def seek(self, partition: int, offset: int) -> None:
        self._assignment.go_to(partition, offset)
        self.membership.record_seek(partition, offset)
        self.sought.add(partition)
        self._reset_commit_limit()
        if self._auto_commits:
            # Commit immediately: after a rebalance, `OwnedPartitions.catch_up` would undo a seek to before the group's
            # offset. If the partition was reassigned, the next `sync` notices.
            with contextlib.suppress(FencedMemberError):
                self.membership.commit({partition: offset})

    # Offsets

    def uncommitted(self, offsets: Mapping[int, int]) -> dict[int, int]:
        return self.membership.uncommitted(offsets)

    def commit(self, offsets: Mapping[int, int], metadata: Mapping[int, str], *, is_explicit: bool) -> None:
        """Commit offsets that the user has passed (`is_explicit`), or else the member's own positions."""
        self.membership.commit(offsets, metadata, is_delivered=not is_explicit, is_explicit=is_explicit)

    def commit_confirmed(self) -> bool:
        if not self._auto_commits:
            return True
        return self.membership.commit_confirmed()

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
        """Postpone rebalances while a transaction holds this member's offsets, or stop doing so."""
        self.membership.is_held = is_held

    def rewind(self, timeout: float) -> None:
        """End the delivery, and return each partition to its last uncommitted seek, or else to its committed offset."""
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
        name = TopicPartition(topic.name, number)
        commit = read_offsets(self._engine, self.group_id, [name]).get(name)
        if commit is None:
            return -1, ""
        return commit.offset, commit.metadata

    def bounds(self, partition: int) -> tuple[int, int]:
        return self._assignment.bounds(partition)

    def members(self) -> dict[str, list[TopicPartition]]:
        return self.membership.all_assignments()
