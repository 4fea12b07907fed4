"""Membership: one member of one group. There is no coordinator: the members run the group themselves.

A member that has an event steps the group's state machine (`state_machine`). In one transaction under WRITE it reads
the group from the index, applies the event, and appends the changed records to `__consumer_offsets` (`_step`, `step`).
It computes a target assignment outside of the transaction, and installs it only if the group has not changed since.

A member that keeps its partitions needs no step. It reads its own record and continues, so it never waits for another
process that holds WRITE (`_is_unchanged`). The heartbeat thread computes its targets and deadlines (`refresh`).

A commit of offsets reads in its transaction what the member owns, and refuses partitions that now belong to another
member. It does not wait for a flush: a lost commit only means that records are read again.
"""

import contextlib
import weakref
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from itertools import filterfalse
from typing import Any, Final

from kafkalite.common.operation import Append
from kafkalite.common.topic_state import TopicState, matching
from kafkalite.errors import ClosedError, FencedMemberError, KafkaliteError
from kafkalite.formats.codec.group_records import LOCAL_HOST, ConsumerGroupCurrentMemberAssignment, TopicMetadata
from kafkalite.formats.codec.internal_records import OffsetCommits, decode
from kafkalite.local.groups.assignors import ASSIGNORS, assign, resolve_assignor
from kafkalite.local.groups.classic_log import refuse_other_type, served_members
from kafkalite.local.groups.events import (
    NONE,
    Event,
    Fence,
    Gone,
    GroupError,
    Install,
    Join,
    Leave,
    MemberState,
    Owns,
    Partitions,
    Tick,
    TopicsChanged,
)
from kafkalite.local.groups.group_log import LoadedGroup, Owner, TopicLookup, committed_offset, load
from kafkalite.local.groups.state_machine import GroupStateMachine
from kafkalite.local.groups.step import StepResult, step
from kafkalite.model import TopicPartition
from kafkalite.noop import do_nothing
from kafkalite.storage import internal_logs
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG, KeyedRecord
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock
from kafkalite.system.member_file import HEARTBEAT, PASSIVE, file_name, new_name
from kafkalite.system.shared_page import SharedPage, epoch_slot

MAX_ROUNDS: Final = 100
MAX_CLIENT_ID_BYTES: Final = 100

Offsets = Mapping[int, int]
"""Next offsets by log id."""


class Membership:
    """One member of one group, from `join` to `leave`. For one thread and the heartbeat thread."""

    def __init__(  # noqa: PLR0915  (only attributes)
        self,
        engine: Engine,
        group_id: str,
        settings: Mapping[str, Any],
        *,
        is_passive: bool,
        member_id: str = "",
        host: str = LOCAL_HOST,
    ) -> None:
        self.group_id = group_id
        self.settings = settings
        self.pool_id: str = settings.get("pool_id", "")
        """For a worker, the prefix of the file names of all members that its supervisor monitors."""
        self.member_id = member_id or f"{member_id_prefix(settings['client_id'])}-{new_name(self.pool_id)}"
        self.on_activity: Callable[[], object] = do_nothing
        """Called when there may be work for the heartbeat thread."""
        self._host = host
        self.rack_id: str | None = None
        self.epoch = 0
        self.applied_epoch = 0
        """The member's epoch when it last brought its positions up to date."""
        self.owned: dict[int, Owner] = {}
        """The partitions that this member may deliver, by log id."""
        self.deadline_ms: int | None = None
        self.deadline_version = 0
        """The version of the newest snapshot from which a deadline was read."""
        self.is_waiting = False
        self.polled_ms = clock.awake_ms()
        """When the member last polled for records."""
        self.progress = (0, 0)
        """`MemberFile.progress` at the heartbeat thread's last check."""
        self.commits_at_ms = 0
        """When the heartbeat thread commits confirmed positions next."""
        self.is_held = False
        """Whether a transaction holds this member's offsets.

        Until it ends, the member applies no change of the group, unless it is fenced or owns no partitions.
        """
        self.needs_refresh = False
        """Whether the group changed without changing this member's partitions, so that `refresh` must follow."""
        self.is_reconciled = False
        """Whether it had its whole target assignment at the last `sync`."""
        self._interrupt: Callable[[], Callable[[], None] | None] = do_nothing
        self._engine = engine
        self.slot = epoch_slot(group_id)
        """The slot of the group's epoch in the shared page."""
        self._encoder = OffsetCommits(group_id)
        self._read_page_epoch = self._applied_page_epoch = -1
        """The group's epoch in the shared page when it was last read, and when it was last applied."""
        self._key = ConsumerGroupCurrentMemberAssignment.key_of(group_id=group_id, member_id=self.member_id)
        """The key of the record that lists the member's partitions."""
        self._cached_record = b""
        self._cached_partitions: Partitions = NONE
        """The partitions that it owns as long as that record is still `_cached_record`."""
        self._cached_catalog = -1
        """The catalog version for which that holds: a topic may have been deleted since."""
        self.catalog = -1
        """The catalog version that the group's topics were last compared with."""
        self.announced_catalog = -1
        """The newest catalog version that the heartbeat thread has announced to this member."""
        self._committed: dict[int, int] = {}
        self.seek_offsets: dict[int, int] = {}
        """The targets of seeks since the last commit. An aborted transaction restarts there."""
        self._initial_topics: Mapping[bytes, TopicMetadata] = {}
        self._subscription: tuple[tuple[str, ...], tuple[str, ...]] = ((), ())
        self._matches: dict[tuple[str, ...], tuple[int, tuple[str, ...]]] = {}
        """For the patterns of the group's members: where to look for new topics, and the names that have matched."""
        self.file = engine.member_files.create(
            file_name(self.member_id), settings["session_timeout_ms"], is_passive=is_passive
        )

    # Group membership

    @property
    def page(self) -> SharedPage:
        """The shared page of the store."""
        return self._engine.wakeup.page

    def set_interrupt(self, interrupt: Callable[[], None]) -> None:
        """Set the bound method that interrupts the current delivery. Its object is not kept alive."""
        self._interrupt = weakref.WeakMethod(interrupt)

    def interrupt(self) -> None:
        """Interrupt the current delivery. The heartbeat thread calls this when the group has changed."""
        interrupt = self._interrupt()
        if interrupt is not None:
            interrupt()

    def has_changed(self) -> bool:
        """Return whether the catalog, the group, or another group in the same slot has changed since `sync`."""
        if self.is_held and self.owned and self.file.words[HEARTBEAT]:
            return False
        has_new_topics = self.announced_catalog > self.catalog and self.epoch > 0  # they need a target to compare with
        try:
            return bool(self.page.epochs[self.slot] != self._read_page_epoch) or has_new_topics
        except ValueError as error:  # the page was closed with the store
            raise ClosedError("the store was closed during the call: open it again") from error

    def join(self, topics: tuple[str, ...], patterns: tuple[str, ...]) -> None:
        """Become a member; raises `FencedMemberError` if the group refuses.

        The patterns of a Kafka client are only recorded: its server resolves them (`server.groups.patterns`).
        """
        self._subscription = topics, patterns
        matched = self._engine.read(self.matching_topics, patterns) if self._host == LOCAL_HOST else ()
        joining = self._join_event(tuple(sorted({*topics, *matched})))
        group = self._step(lambda group: [*self._replacement_events(group), *self._expiry_events(group), joining])
        if self.owned:  # it changes its subscription, and `sync` would find its partitions unchanged
            self._ensure_target(group)

    def _replacement_events(self, group: GroupStateMachine) -> list[Event]:
        """Return the events that let this member replace a static member whose process has exited."""
        instance_id = self.settings["group_instance_id"]
        former = [one for one in group.members.values() if instance_id is not None and one.instance_id == instance_id]
        files = self._engine.member_files
        return [Gone(one.member_id) for one in former if not one.is_away and not files.is_alive(one.member_id)]

    def _expiry_events(self, group: GroupStateMachine) -> list[Event]:
        """Return the events that fence other static members that did not return in time.

        The heartbeat thread removes them too, but a short job may exit before its first round.
        """
        now, instance_id = clock.awake_ms(), self.settings["group_instance_id"]
        away = [one for one in group.members.values() if one.is_away and one.instance_id != instance_id]
        return [Fence(one.member_id) for one in away if one.deadline_ms is not None and one.deadline_ms <= now]

    def _join_event(self, topics: tuple[str, ...]) -> Join:
        settings, (_, patterns) = self.settings, self._subscription
        strategy = settings["partition_assignment_strategy"]
        return Join(
            self.member_id, topics, patterns, settings["group_instance_id"],
            () if strategy is None else (resolve_assignor(strategy)[0],), settings["session_timeout_ms"],
            settings["max_poll_interval_ms"], settings["client_id"], self._host, self.rack_id,
            settings.get("classic"),
        )  # fmt: skip

    def sync(self) -> tuple[Partitions, Partitions]:
        """Return the log ids of the partitions that this member may read, and of those that it must revoke.

        It owns the latter until `release`. Raises `FencedMemberError`.
        """
        epoch = self.page.epochs[self.slot]
        if self._is_unchanged(epoch):
            self._read_page_epoch, self.needs_refresh = epoch, True
            self.on_activity()
            return frozenset(self.owned), NONE
        for _ in range(MAX_ROUNDS):
            self._read_page_epoch = self.page.epochs[self.slot]
            group = self._step(self._heartbeat_events)
            if self._check_topics():
                continue
            if group.target_epoch == group.epoch or not self._compute_target():
                break
        member = group.members[self.member_id]
        self.epoch = member.epoch
        self.is_reconciled = member.state is MemberState.STABLE and 0 < member.epoch == group.target_epoch
        return member.assigned, member.revoking | (frozenset(self.owned) - member.owned)

    def _is_unchanged(self, epoch: int) -> bool:
        """Return whether the member's partitions are unchanged at this epoch. This does not need WRITE.

        Returns False if that cannot be seen yet: the epoch is raised before its transaction is committed.
        """
        if not self.owned:
            return False
        positions, is_seen, raw = self._engine.read(
            lambda snapshot: (snapshot.positions, snapshot.version() >= epoch, snapshot.state(OFFSETS_LOG, self._key))
        )
        record = decode(OFFSETS_LOG, self._key, raw) if raw is not None else None
        if (
            not is_seen
            or positions.catalog != self.catalog
            or not isinstance(record, ConsumerGroupCurrentMemberAssignment)
            or record.partitions_pending_revocation
        ):
            return False
        assigned = {
            (topic_id, number) for topic_id, numbers in record.assigned_partitions.items() for number in numbers
        }
        if assigned != {(topic.topic_id, number) for topic, number in self.owned.values()}:
            return False
        self.epoch = record.member_epoch
        return True

    def refresh(self) -> None:
        """Compute the group's target if necessary, and read its next deadline. The heartbeat thread calls this."""
        self.needs_refresh = False
        try:
            group, seen = self._engine.read(lambda snapshot: (self._load(snapshot).group, snapshot.version()))
            self.record_deadline(group.next_deadline(), seen)
            self._ensure_target(group)
        except BaseException:
            self.needs_refresh = True
            raise

    def record_deadline(self, deadline_ms: int | None, seen: int) -> None:
        """Keep the group's deadline as of the snapshot with this version.

        Both threads call this. If the one with the older transaction comes last, the group must be refreshed again.
        """
        self.deadline_version = max(self.deadline_version, seen)
        self.deadline_ms = deadline_ms
        if self.deadline_version != seen:
            self.needs_refresh = True
        self.on_activity()

    def _ensure_target(self, group: GroupStateMachine) -> None:
        if group.members and group.target_epoch < group.epoch:
            self._compute_target()

    def _heartbeat_events(self, group: GroupStateMachine) -> list[Event]:
        """Return a heartbeat at the member's recorded epoch, with the partitions that it still owns."""
        known = group.members.get(self.member_id)
        if known is None:
            return [Owns(self.member_id, self.epoch, NONE)]
        return [Owns(self.member_id, known.epoch, known.owned & self.owned.keys())]

    def take(self, gained: Partitions) -> list[Owner]:
        """Add these partitions to the owned ones, except those that were deleted since."""

        def owners(snapshot: Snapshot) -> dict[int, Owner]:
            topics = TopicLookup(snapshot)
            return {log_id: owner for log_id in sorted(gained) if (owner := topics.owner(log_id)) is not None}

        found = self._engine.read(owners)
        self.owned.update(found)
        return list(found.values())

    def release(self, revoked: Partitions) -> None:
        """Release partitions, so that other members may take them."""
        for log_id in revoked:
            for known in (self.owned, self._committed, self.seek_offsets):
                known.pop(log_id, None)

    def leave(self, *, is_final: bool = True) -> None:
        """Leave the group; does nothing if the group has removed this member."""
        try:
            left = self._step(lambda _: [Leave(self.member_id, is_final=is_final)])
        except FencedMemberError:
            self.end()
            return
        finally:
            self._engine.member_files.release(self.file)
        with contextlib.suppress(KafkaliteError):  # it has left, and the remaining members compute the target as well
            self._ensure_target(left)

    def end(self) -> None:
        """Clean up a member that was removed or never joined. Its own thread calls this."""
        self._engine.member_files.end(self.file)

    def remove(self) -> None:
        """Remove the member from the group. The heartbeat thread calls this."""
        self._ensure_target(self._step(lambda _: [Fence(self.member_id)]))

    def start_waiting(self) -> None:
        """Mark the member as waiting for records, and have its confirmed positions committed now."""
        self.is_waiting, self.commits_at_ms = True, 0
        self.on_activity()

    def stop_waiting(self) -> None:
        """Mark the member as processing. It now has `max_poll_interval_ms` to poll again."""
        self.is_waiting = False
        self.polled_ms = clock.awake_ms()
        self.on_activity()

    def tick(self, *, is_late: bool) -> None:
        """Have the group check its deadlines."""
        self._ensure_target(self._step(lambda _: [Tick(is_late=is_late)]))

    # Steps

    def _step(self, prepare: Callable[[GroupStateMachine], Sequence[Event]]) -> GroupStateMachine:
        """Apply events to the group, under WRITE; return the changed group. Raises `FencedMemberError`."""
        found: list[GroupStateMachine] = []
        stepped, seen = StepResult(), 0

        def decide(snapshot: Snapshot) -> list[Append]:
            nonlocal stepped, seen
            loaded = self._load(snapshot)
            refuse_other_type(self._engine, snapshot, self.group_id, may_upgrade=True)
            try:
                stepped = step(loaded, prepare(loaded.group), self._engine.member_files, self.page, self.slot)
            except GroupError as error:
                raise FencedMemberError(str(error)) from error
            found[:] = [loaded.group]
            self._initial_topics = loaded.initial_topics
            seen = snapshot.version() - (not stepped.records)  # an empty transaction's number is reused
            return [internal_logs.append_of(OFFSETS_LOG, stepped.records)] if stepped.records else []

        self._engine.decide(decide, waits=False)
        stepped.deactivate_files(self._engine.member_files)
        if stepped.is_changed:
            self._engine.wakeup.notify_groups([self.slot])
        self.record_deadline(found[0].next_deadline(), seen)
        return found[0]

    def _compute_target(self) -> bool:
        """Compute the target assignment for the group's epoch. Another member may install one first.

        Return False if only others can: the group chose a function that this member does not have, or the server has
        not yet added the members of the classic group, which still own their partitions.
        """
        if self._engine.read(lambda snapshot: served_members(self._engine, snapshot, self.group_id)):
            return False

        def subscribed(snapshot: Snapshot) -> tuple[GroupStateMachine, dict[str, Sequence[int]]]:
            loaded = self._load(snapshot)
            names = sorted({name for member in loaded.group.members.values() for name in member.topics})
            return loaded.group, {one.name: one.log_ids for one in filter(None, map(loaded.topics.named, names))}

        group, topics = self._engine.read(subscribed)
        strategy = self.settings["partition_assignment_strategy"]
        chosen = strategy if callable(strategy) else group.assignor("cooperative-sticky")
        if isinstance(chosen, str) and chosen not in ASSIGNORS:
            return False
        install = Install(group.epoch, assign(chosen, group.subscriptions(), topics))
        self._step(lambda _: [install])
        return True

    def _check_topics(self) -> bool:
        """Notify the group of subscribed topics that were created, deleted or expanded. Return False if none were."""
        if self._engine.positions().catalog == self.catalog:
            return False

        def compare(snapshot: Snapshot) -> tuple[int, Event | None] | None:
            loaded = self._load(snapshot)
            if loaded.group.target_epoch < loaded.group.epoch:
                return None
            return snapshot.positions.catalog, self._topics_change(loaded, {})

        compared = self._engine.read(compare)
        if compared is None:
            return False  # checked again once there is a target
        epoch, change = compared
        if change is not None:
            self._step(lambda _: [change])
        self.catalog = epoch
        return change is not None

    def matching_topics(self, snapshot: Snapshot, patterns: tuple[str, ...]) -> tuple[str, ...]:
        """Return the topics that these patterns match. Only the first call examines all topics."""
        if not patterns:
            return ()
        since, names = snapshot.topics_since(*self._matches.get(patterns, (0, ())))
        found = matching(names, patterns)
        self._matches[patterns] = since, found
        return found

    def add_topics(self, added: Mapping[str, Iterable[str]]) -> None:
        """Subscribe Kafka clients, by member id, to more topics. That is one step, and so needs one new target."""
        change = self._engine.read(lambda snapshot: self._topics_change(self._load(snapshot), added))
        if change is not None:
            self._step(lambda _: [change])

    def _topics_change(self, loaded: LoadedGroup, added: Mapping[str, Iterable[str]]) -> TopicsChanged | None:
        group = loaded.group
        for unused in self._matches.keys() - {self._subscription[1], *(one.patterns for one in group.members.values())}:
            self._matches.pop(unused, None)
        matched = {
            member.member_id: self.matching_topics(loaded.snapshot, member.patterns)
            for member in group.members.values()
            if member.patterns and not member.is_client
        }
        for member_id in added.keys() & group.members.keys():
            matched[member_id] = tuple(sorted({*group.members[member_id].topics, *added[member_id]}))
        names = {name for one in group.members.values() for name in matched.get(one.member_id, one.topics)}
        states = [state for name in names if (state := loaded.topics.named(name)) is not None]
        existing = frozenset(log_id for state in states for log_id in state.log_ids)
        is_same = all(group.members[member_id].topics == topics for member_id, topics in matched.items())
        targeted = NONE.union(*group.target.values())
        if is_same and targeted == existing:
            return None
        return TopicsChanged(existing, matched)

    # Offsets

    def commit(
        self,
        offsets: Offsets,
        metadata: Mapping[int, str] | None = None,
        *,
        is_delivered: bool = False,
        is_explicit: bool = False,
    ) -> None:
        """Commit the next offsets to read. Raises `FencedMemberError` unless this member owns all the partitions.

        With `is_delivered`, they are the member's own positions, which may be stale (see `_without_stale`). With
        `is_explicit`, the user passed them, and may have computed them before another member owned a partition.
        """

        def select(snapshot: Snapshot) -> Offsets:
            selected = self._without_stale(snapshot, offsets) if is_delivered else offsets
            self._check_ownership(snapshot, selected)
            if is_explicit:
                self._refuse_outdated(snapshot, selected)
            return selected

        self._commit(select, metadata)
        self.record_commit(offsets)

    def commit_starts(self, starts: Offsets, known: Offsets) -> None:
        """Commit starting offsets. Raises `FencedMemberError` if the committed offsets differ from `known`."""

        def select(snapshot: Snapshot) -> Offsets:
            self._check_ownership(snapshot, starts)
            for log_id in starts:
                topic, number = self.owned[log_id]
                if committed_offset(snapshot, self._encoder, topic, number) != known.get(log_id):
                    raise FencedMemberError(f"another member of group {self.group_id!r} started {topic.name}-{number}")
            return starts

        self._commit(select)
        self.record_commit(starts)

    def _without_stale(self, snapshot: Snapshot, offsets: Offsets) -> Offsets:
        """Return these offsets, except those that would undo another member's commit. Requires WRITE.

        A passive member that has not applied the group's latest epoch may have lost a partition, or lost it and got it
        back. The step that took the partition has committed this member's position.
        """
        if self._is_current():
            return offsets
        owned = self.recorded_partitions(snapshot) or NONE
        return {
            log_id: offset
            for log_id, offset in offsets.items()
            if log_id in owned and offset > (committed_offset(snapshot, self._encoder, *self.owned[log_id]) or 0)
        }

    def _is_current(self) -> bool:
        """Return whether no partition can have moved to another member unnoticed. Requires WRITE."""
        return not self.file.words[PASSIVE] or bool(self._applied_page_epoch == self.page.epochs[self.slot])

    def _refuse_outdated(self, snapshot: Snapshot, offsets: Offsets) -> None:
        """Raise `FencedMemberError` if an offset would undo another member's commit. Requires WRITE."""
        if self._is_current():
            return
        for log_id, offset in offsets.items():
            topic, number = self.owned[log_id]
            committed = committed_offset(snapshot, self._encoder, topic, number)
            if committed is not None and offset < committed != self._committed.get(log_id):
                raise FencedMemberError(
                    f"{topic.name}-{number} of group {self.group_id!r} has had another owner, and offset "
                    f"{committed} is committed, not {offset}: nothing was committed; iteration resumes there"
                )

    def mark_applied(self) -> None:
        """Record that the member has applied the group's changes up to the last epoch that it read."""
        self._applied_page_epoch, self.applied_epoch = self._read_page_epoch, self.epoch

    def commit_confirmed(self) -> bool:
        """Commit the confirmed positions. If the member has not applied the group's latest epoch, return False instead.

        In that case a partition may have belonged to another member in the meantime, so that this member's position is
        out of date. The heartbeat thread calls this as well. Epochs are raised under WRITE only.
        """
        is_current = True

        def select(logs: Container[int]) -> Offsets:
            nonlocal is_current
            is_current = bool(self._applied_page_epoch == self.page.epochs[self.slot])
            positions = self.file.committable() if is_current else {}  # in this order: their update comes first
            return {log_id: position for log_id, position in self.uncommitted(positions).items() if log_id in logs}

        if select(self.owned):  # not those that were deleted
            self._commit(lambda snapshot: select(self.recorded_partitions(snapshot) or NONE))
        return is_current

    def _commit(self, select: Callable[[Snapshot], Offsets], metadata: Mapping[int, str] | None = None) -> None:
        """Commit the offsets that `select` returns under WRITE, so that no thread moves an offset back."""
        selected: dict[int, int] = {}

        def decide(snapshot: Snapshot) -> list[Append]:
            selected.update(select(snapshot))
            if not selected:
                return []
            records = self._offset_records(snapshot, selected, metadata or {})
            self._committed.update(selected)
            return [internal_logs.append_of(OFFSETS_LOG, records)] if records else []

        try:
            self._engine.decide(decide, waits=False)
        except BaseException:
            for log_id in selected:
                self._committed.pop(log_id, None)
            raise

    def record_commit(self, offsets: Offsets) -> None:
        """Record that these offsets were committed, possibly in a transaction. This confirms earlier records."""
        self._committed.update(offsets)
        self.file.advance(offsets)
        for log_id in offsets:
            self.seek_offsets.pop(log_id, None)

    def _load(self, snapshot: Snapshot) -> LoadedGroup:
        return load(snapshot, self.group_id, self._engine.member_files)

    def _check_ownership(self, snapshot: Snapshot, offsets: Offsets) -> None:
        """Raise `FencedMemberError` unless the member exists and owns all these logs; under WRITE."""
        owned = self.recorded_partitions(snapshot)
        if owned is None:
            raise FencedMemberError(
                f"{self.member_id} is no longer a member of group {self.group_id!r}: its partitions were reassigned; "
                "iterating joins again"
            )
        if foreign := sorted(offsets.keys() - owned):
            names = [f"{topic}-{number}" for topic, number in TopicLookup(snapshot).names(foreign)]
            description = ", ".join(names) or "a partition that its topic no longer has"
            raise FencedMemberError(
                f"{description} of group {self.group_id!r} is not assigned to this member: nothing was committed"
            )

    def recorded_partitions(self, snapshot: Snapshot) -> Partitions | None:
        """Return this member's partitions according to the group's records, or None if it is not a member."""
        raw, epoch = snapshot.state(OFFSETS_LOG, self._key), snapshot.positions.catalog
        if raw is None or raw != self._cached_record or epoch != self._cached_catalog:
            record = decode(OFFSETS_LOG, self._key, raw) if raw is not None else None
            if not isinstance(record, ConsumerGroupCurrentMemberAssignment):
                return None
            topics = TopicLookup(snapshot)
            owned = topics.logs(record.assigned_partitions) | topics.logs(record.partitions_pending_revocation)
            self._cached_record, self._cached_catalog, self._cached_partitions = raw or b"", epoch, owned
        return self._cached_partitions

    def _offset_records(self, snapshot: Snapshot, offsets: Offsets, metadata: Mapping[int, str]) -> list[KeyedRecord]:
        topics, stamp = TopicLookup(snapshot), clock.now_ms()
        records: list[KeyedRecord] = []
        for log_id, offset in offsets.items():
            owner = self.owned.get(log_id) or topics.owner(log_id)
            if owner is not None:
                topic, number = owner
                value = self._encoder.value(offset, stamp, metadata.get(log_id, ""), topic_id=topic.topic_id)
                records.append((self._encoder.key(topic.name, number), value))
        return records

    def offset_records(self, snapshot: Snapshot, offsets: Offsets) -> list[KeyedRecord]:
        """Return the records that commit offsets as part of another commit. Raises `FencedMemberError`."""
        self._check_ownership(snapshot, offsets)
        return self._offset_records(snapshot, offsets, {})

    def committed(self, topic: TopicState, number: int) -> int | None:
        """Return the group's offset for a partition, or None if it has none for this incarnation of the topic."""
        return self.committed_offsets([(topic, number)]).get(topic.log_ids[number])

    def committed_offsets(self, owners: Iterable[Owner]) -> dict[int, int]:
        """Return the group's offsets for those of these partitions that have one, by log id."""
        found = self._engine.read(
            lambda snapshot: {
                topic.log_ids[number]: offset
                for topic, number in owners
                if (offset := committed_offset(snapshot, self._encoder, topic, number)) is not None
            }
        )
        self._committed.update({log_id: offset for log_id, offset in found.items() if log_id not in self.seek_offsets})
        return found

    def is_new(self, topic: TopicState, number: int) -> bool:
        """Return whether a partition was added after the group first subscribed to its topic."""
        initial_topics = self._initial_topics.get(topic.topic_id)
        return initial_topics is not None and number >= initial_topics.partition_count

    def uncommitted(self, offsets: Offsets) -> dict[int, int]:
        """Return these offsets, unless they or later ones are known to be committed. A user may commit ahead."""
        committed = self._committed.copy()  # the heartbeat thread changes it
        different = filterfalse(committed.items().__contains__, offsets.items())  # no Python code for the others
        return {log_id: offset for log_id, offset in different if offset > committed.get(log_id, -1)}

    def record_seek(self, log_id: int, offset: int) -> None:
        """Record a seek. The member's next commit may be lower than its last one."""
        self.file.move(log_id, offset)
        self._committed.pop(log_id, None)
        self.seek_offsets[log_id] = offset

    def all_assignments(self) -> dict[str, list[TopicPartition]]:
        """Return all members of the group, with their partitions."""

        def assignments(snapshot: Snapshot) -> dict[str, list[TopicPartition]]:
            loaded = self._load(snapshot)
            return {name: list(loaded.topics.names(one.owned)) for name, one in loaded.group.members.items()}

        return self._engine.read(assignments)


def member_id_prefix(client_id: str) -> str:
    """Return the prefix of member ids for a client id. It is limited in bytes, because member ids are part of keys."""
    return client_id.encode(errors="replace")[:MAX_CLIENT_ID_BYTES].decode(errors="ignore")
