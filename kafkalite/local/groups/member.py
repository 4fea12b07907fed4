"""Membership: one member of one group. There is no coordinator: the members run the group themselves.

A member that has an event steps the group's state machine (`state_machine`). In one transaction under WRITE it reads
the group from the index, applies the event, and appends the changed records to `__consumer_offsets` (`_step`, `step`).
It computes a target assignment outside of the transaction, and installs it only if the group has not changed since.

A member that keeps its partitions needs no step. It reads its own record and continues, so it never waits for another
process that holds WRITE (`_is_unchanged`). The heartbeat thread computes its targets and deadlines (`refresh`).
Nor does a member send a heartbeat only to learn the outcome of its own join or target (`_heartbeat`).

A commit of offsets reads in its transaction what the member owns, and refuses partitions that now belong to another
member. It does not wait for a flush: a lost commit only means that records are read again.

A server runs a `Membership` for each Kafka client in the group, and passes its `member_id` and `host`.
"""

import contextlib
import weakref
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from itertools import filterfalse
from typing import Any, Final, NamedTuple

from kafkalite.backend.operation import Append
from kafkalite.backend.topic_state import TopicState, matching
from kafkalite.config import INT32_MAX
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
from kafkalite.local.groups.group_log import LoadedGroup, Owner, TopicLookup, commit_time_ms, committed_offset, load
from kafkalite.local.groups.state_machine import GroupStateMachine
from kafkalite.local.groups.step import StepResult, step
from kafkalite.model import TopicPartition
from kafkalite.runtime.noop import do_nothing
from kafkalite.storage import internal_logs
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG, KeyedRecord
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock, processes
from kafkalite.system.member_file import HEARTBEAT, PASSIVE, file_name, new_name
from kafkalite.system.shared_page import SharedPage, epoch_cell

MAX_SYNC_HEARTBEATS: Final = 100
"""The maximum number of heartbeats in one `sync`, for a group that keeps changing."""
MAX_CLIENT_ID_BYTES: Final = 100

Offsets = Mapping[int, int]
"""Next offsets by log id."""


class SteppedGroup(NamedTuple):
    """A group as a step has left it. That is its current state for as long as both numbers are unchanged."""

    group: GroupStateMachine
    page_epoch: int
    catalog: int


class Membership:
    """One member of one group, from `join` to `leave`. Only the member's own thread and the heartbeat thread use it."""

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
        """When the heartbeat thread must call `tick`, or None if the group has no deadline."""
        self.deadline_version = 0
        """The version of the newest snapshot from which a deadline was read."""
        self.is_waiting = False
        self.polled_ms = clock.awake_ms()
        """When the member last polled for records."""
        self.progress = (0, 0)
        """`MemberFile.progress` at the heartbeat thread's last check."""
        self.commits_at_ms = 0
        """When the heartbeat thread commits confirmed positions next. 0 means in its next round."""

        self.is_held = False
        """Whether a transaction holds this member's offsets.

        Until it ends, the member applies no change of the group, unless it is fenced or owns no partitions.
        """
        self.needs_refresh = False
        """Whether the group changed without changing this member's partitions, so that `refresh` must follow."""
        self.is_reconciled = False
        """Whether the member had its whole target assignment at the last `sync`."""

        self._interrupt: Callable[[], Callable[[], None] | None] = do_nothing
        """A weak reference to the method that interrupts the current delivery."""
        self._engine = engine
        self.epoch_cell = epoch_cell(group_id)
        """The index of the group's epoch cell in the shared page."""
        self._encoder = OffsetCommits(group_id)
        self._read_page_epoch = -1
        """The page epoch at the last `sync`."""
        self._joined: GroupStateMachine | None = None
        """The group as `join` has left it, until the next `sync`."""
        self._applied_page_epoch = -1
        """The page epoch up to which the member has adjusted its partitions and positions."""

        self._assignment_key = ConsumerGroupCurrentMemberAssignment.key_of(group_id=group_id, member_id=self.member_id)
        """The key of the record that lists the member's partitions."""
        self._cached_record = b""
        self._cached_partitions: Partitions = NONE
        """The partitions that the member owns as long as its record is still `_cached_record`."""
        self._cached_catalog = -1
        """The catalog version for which `_cached_partitions` is valid: a topic may have been deleted since."""

        self.catalog = -1
        """The catalog version that the group's topics were last compared with."""
        self.announced_catalog = -1
        """The newest catalog version that the heartbeat thread has announced to this member."""

        self._committed: dict[int, int] = {}
        """The offsets that are known to be committed, by log id."""
        self.seek_offsets: dict[int, int] = {}
        """The targets of seeks since the last commit. An aborted transaction restarts there."""

        self._initial_topics: Mapping[bytes, TopicMetadata] = {}
        """The topics by id, with their partition counts when the group first subscribed to them."""
        self._patterns: tuple[str, ...] = ()
        self._matches: dict[tuple[str, ...], tuple[int, tuple[str, ...]]] = {}
        """For each member's patterns: the log id from which to search for new topics, and the names that matched."""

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
        """Return whether the catalog, the group, or another group in the same epoch cell has changed since `sync`."""
        # A transaction postpones all changes, unless the group has removed the member, which clears its heartbeat.
        if self.is_held and self.owned and self.file.words[HEARTBEAT]:
            return False

        # New topics are found by comparison with the target assignment, which a member at epoch 0 does not have yet.
        has_new_topics = self.announced_catalog > self.catalog and self.epoch > 0
        try:
            return bool(self.page.epochs[self.epoch_cell] != self._read_page_epoch) or has_new_topics
        except ValueError as error:  # the page was closed with the store
            raise ClosedError("the store was closed during the call: open it again") from error

    def join(self, topics: tuple[str, ...], patterns: tuple[str, ...]) -> None:
        """Become a member; raises `FencedMemberError` if the group refuses.

        The patterns of a Kafka client are only recorded: its server resolves them (`server.groups.patterns`).
        """
        self._patterns = patterns
        matched = self._engine.read(self.matching_topics, patterns) if self._host == LOCAL_HOST else ()
        join_event = self._join_event(tuple(sorted({*topics, *matched})))
        joined = self._step(lambda group: [*self._replacement_events(group), *self._expiry_events(group), join_event])

        if self.owned:
            # The member only changed its subscription. `sync` would find its partitions unchanged, and return early.
            self._ensure_target(joined.group)
        else:
            self._joined = joined.group

    def _replacement_events(self, group: GroupStateMachine) -> list[Event]:
        """Return the events that let this member replace a static member whose process has exited."""
        instance_id = self.settings["group_instance_id"]
        if instance_id is None:
            return []
        holders = [member for member in group.members.values() if member.instance_id == instance_id]
        files = self._engine.member_files
        return [
            Gone(member.member_id) for member in holders if not member.is_away and not files.is_alive(member.member_id)
        ]

    def _expiry_events(self, group: GroupStateMachine) -> list[Event]:
        """Return the events that fence other static members that did not return in time.

        The heartbeat thread removes them too, but a short job may exit before its first round.
        """
        now_ms = clock.awake_ms()
        instance_id = self.settings["group_instance_id"]

        events: list[Event] = []
        for member in group.members.values():
            is_expired = member.deadline_ms is not None and member.deadline_ms <= now_ms
            if member.is_away and is_expired and member.instance_id != instance_id:
                events.append(Fence(member.member_id))
        return events

    def _join_event(self, topics: tuple[str, ...]) -> Join:
        settings = self.settings
        strategy = settings["partition_assignment_strategy"]
        assignors: tuple[str, ...] = ()
        if strategy is not None:
            assignor_name, _ = resolve_assignor(strategy)
            assignors = (assignor_name,)

        rebalance_timeout_ms = settings["max_poll_interval_ms"]
        if rebalance_timeout_ms == -1:
            # Kafka's record of a member has no value for "no limit".
            rebalance_timeout_ms = INT32_MAX

        return Join(
            member_id=self.member_id,
            topics=topics,
            patterns=self._patterns,
            instance_id=settings["group_instance_id"],
            assignors=assignors,
            session_timeout_ms=settings["session_timeout_ms"],
            rebalance_timeout_ms=rebalance_timeout_ms,
            client_id=settings["client_id"],
            client_host=self._host,
            rack_id=self.rack_id,
            classic=settings.get("classic"),
            process=str(processes.current()) if self._host == LOCAL_HOST else "",
        )

    def sync(self) -> tuple[Partitions, Partitions]:
        """Return the log ids of the partitions that this member may read, and of those that it must revoke.

        It owns the latter until `release`. Raises `FencedMemberError`.
        """
        joined = self._joined
        self._joined = None

        # The page epoch is always read before the group, so that `has_changed` notices a change in between.
        page_epoch = self.page.epochs[self.epoch_cell]
        if self._is_unchanged(page_epoch):
            self._read_page_epoch = page_epoch
            self.needs_refresh = True
            self.on_activity()
            return frozenset(self.owned), NONE

        last_step = None
        if joined is not None and joined.target_epoch < joined.epoch:
            last_step = self._compute_target(joined)

        # Reporting changed topics or installing a target changes the group again, so another round follows.
        for _ in range(MAX_SYNC_HEARTBEATS):
            group = self._heartbeat(last_step)
            if group.target_epoch == group.epoch:
                last_step = self._report_topic_changes(group)
            else:
                last_step = self._compute_target(group)
            if last_step is None:
                break

        member = group.members[self.member_id]
        self.epoch = member.epoch
        self.is_reconciled = _is_reconciled(group, self.member_id)
        already_lost = frozenset(self.owned) - member.owned
        return member.assigned, member.revoking | already_lost

    def _heartbeat(self, last_step: SteppedGroup | None) -> GroupStateMachine:
        """Report the partitions that the member has released, and return the current group.

        That needs no step if the member has its whole target assignment, and its `last_step` is still the group's last.
        """
        self._read_page_epoch = self.page.epochs[self.epoch_cell]
        if last_step is not None:
            group, page_epoch, catalog = last_step
            is_current = page_epoch == self._read_page_epoch and catalog == self._engine.positions().catalog
            if is_current and _is_reconciled(group, self.member_id):
                return group
        return self._step(self._heartbeat_events).group

    def _is_unchanged(self, page_epoch: int) -> bool:
        """Return whether the member's partitions are unchanged at this page epoch. If so, update the member's epoch.

        This does not need WRITE. It returns False if the index does not show the change yet, because the page epoch is
        raised before its transaction is committed.
        """
        if not self.owned:
            return False

        def read_record(snapshot: Snapshot) -> tuple[int, int, bytes | None]:
            return snapshot.positions.catalog, snapshot.version(), snapshot.state(OFFSETS_LOG, self._assignment_key)

        catalog, version, raw = self._engine.read(read_record)
        record = decode(OFFSETS_LOG, self._assignment_key, raw) if raw is not None else None
        if version < page_epoch or catalog != self.catalog:
            return False
        if not isinstance(record, ConsumerGroupCurrentMemberAssignment) or record.partitions_pending_revocation:
            return False

        assigned = {
            (topic_id, number) for topic_id, numbers in record.assigned_partitions.items() for number in numbers
        }
        owned = {(topic.topic_id, number) for topic, number in self.owned.values()}
        if assigned != owned:
            return False
        self.epoch = record.member_epoch
        return True

    def refresh(self) -> None:
        """Compute the group's target if necessary, and read its next deadline. The heartbeat thread calls this."""
        # The flag is cleared first, because a change during the refresh needs another one.
        self.needs_refresh = False
        try:
            group, version = self._engine.read(lambda snapshot: (self._load(snapshot).group, snapshot.version()))
            self.record_deadline(group.next_deadline(), version)
            self._ensure_target(group)
        except BaseException:
            self.needs_refresh = True
            raise

    def record_deadline(self, deadline_ms: int | None, version: int) -> None:
        """Keep the group's deadline as of the snapshot with this version.

        The member's thread and the heartbeat thread both call this without a lock. If the one with the older snapshot
        comes last, it overwrites a newer deadline, so the group must be refreshed again.
        """
        self.deadline_version = max(self.deadline_version, version)
        self.deadline_ms = deadline_ms
        if self.deadline_version != version:
            self.needs_refresh = True
        self.on_activity()

    def _ensure_target(self, group: GroupStateMachine) -> None:
        """Compute a target assignment if the group has none for its current epoch."""
        if group.members and group.target_epoch < group.epoch:
            self._compute_target(group)

    def _heartbeat_events(self, group: GroupStateMachine) -> list[Event]:
        """Return a heartbeat at the member's recorded epoch, with the partitions that it still owns."""
        member = group.members.get(self.member_id)
        if member is None:
            # The group has removed this member. It refuses this heartbeat, so `_step` raises `FencedMemberError`.
            return [Owns(self.member_id, self.epoch, NONE)]
        return [Owns(self.member_id, member.epoch, member.owned & self.owned.keys())]

    def take(self, gained: Partitions) -> list[Owner]:
        """Add these partitions to the owned ones and return them, except those that were deleted since."""

        def find_owners(snapshot: Snapshot) -> dict[int, Owner]:
            topics = TopicLookup(snapshot)
            owners = {}
            for log_id in sorted(gained):
                owner = topics.owner(log_id)
                if owner is not None:
                    owners[log_id] = owner
            return owners

        owners = self._engine.read(find_owners)
        self.owned.update(owners)
        return list(owners.values())

    def release(self, revoked: Partitions) -> None:
        """Release partitions. The next `sync` reports that to the group, so that other members may take them."""
        for log_id in revoked:
            self.owned.pop(log_id, None)
            self._committed.pop(log_id, None)
            self.seek_offsets.pop(log_id, None)

    def leave(self, *, is_final: bool = True) -> None:
        """Leave the group; does nothing if the group has removed this member.

        Unless `is_final`, a static member only becomes away.
        """
        try:
            group = self._step(lambda _: [Leave(self.member_id, is_final=is_final)]).group
        except FencedMemberError:
            self.end()
            return
        finally:
            # This only unlocks the file. A successful step has deleted it, unless the member is now away.
            self._engine.member_files.release(self.file)

        # The member has left even if this fails. The remaining members then compute the target.
        with contextlib.suppress(KafkaliteError):
            self._ensure_target(group)

    def end(self) -> None:
        """Clean up a member that was removed or never joined. Its own thread calls this.

        Unlike `leave`, this writes nothing to the group. It only deletes and unlocks the member's file.
        """
        self._engine.member_files.end(self.file)

    def remove(self) -> None:
        """Remove the member from the group. The heartbeat thread calls this."""
        group = self._step(lambda _: [Fence(self.member_id)]).group
        self._ensure_target(group)

    def start_waiting(self) -> None:
        """Mark the member as waiting for records, and have its confirmed positions committed now."""
        self.is_waiting = True
        self.commits_at_ms = 0
        self.on_activity()

    def stop_waiting(self) -> None:
        """Mark the member as processing. If it has a `max_poll_interval_ms`, that begins now."""
        self.is_waiting = False
        self.polled_ms = clock.awake_ms()
        self.on_activity()

    def tick(self, *, is_late: bool) -> None:
        """Have the group check its deadlines.

        That removes the members that did not revoke partitions or return in time. `is_late` means that the calling
        thread was itself delayed, and extends their deadlines instead.
        """
        group = self._step(lambda _: [Tick(is_late=is_late)]).group
        self._ensure_target(group)

    # Steps

    def _step(self, prepare: Callable[[GroupStateMachine], Sequence[Event]]) -> SteppedGroup:
        """Apply the events that `prepare` returns for the current group, under WRITE, and return the changed group.

        Raises `FencedMemberError` if the group refuses an event.
        """
        stepped: SteppedGroup | None = None
        result = StepResult()
        version = 0

        def decide(snapshot: Snapshot) -> list[Append]:
            nonlocal stepped, result, version
            loaded = self._load(snapshot)
            # This raises `ConfigError` for a share group, or a classic group that cannot become a consumer group.
            refuse_other_type(self._engine, snapshot, self.group_id, may_upgrade=True)
            try:
                result = step(loaded, prepare(loaded.group), self._engine.member_files, self.page, self.epoch_cell)
            except GroupError as error:
                raise FencedMemberError(str(error)) from error

            # The page epoch is raised only under WRITE, so this one belongs to the changed group.
            stepped = SteppedGroup(loaded.group, self.page.epochs[self.epoch_cell], snapshot.positions.catalog)
            self._initial_topics = loaded.initial_topics
            version = snapshot.version()
            if not result.records:
                # An empty transaction creates no version of the index: the next transaction reuses its number.
                version -= 1
                return []
            return [internal_logs.append_of(OFFSETS_LOG, result.records)]

        self._engine.decide(decide, waits=False)
        assert stepped is not None

        result.deactivate_files(self._engine.member_files)
        if result.is_changed:
            self._engine.wakeup.notify_groups([self.epoch_cell])
        self.record_deadline(stepped.group.next_deadline(), version)
        return stepped

    def _compute_target(self, group: GroupStateMachine) -> SteppedGroup | None:
        """Compute the target assignment for the group's epoch. Another member may install one first.

        Return None if only others can: the group chose a function that this member does not have, or the server has
        not yet added the members of the classic group, which still own their partitions.
        """
        if self._engine.read(lambda snapshot: served_members(self._engine, snapshot, self.group_id)):
            return None

        def find_logs(snapshot: Snapshot) -> dict[str, Sequence[int]]:
            names = sorted({name for member in group.members.values() for name in member.topics})
            existing_topics = filter(None, map(snapshot.topic, names))
            return {topic.name: topic.log_ids for topic in existing_topics}

        topics = self._engine.read(find_logs)
        strategy = self.settings["partition_assignment_strategy"]
        assignor = strategy if callable(strategy) else group.assignor(default="cooperative-sticky")
        if isinstance(assignor, str) and assignor not in ASSIGNORS:
            return None

        # The assignor runs without WRITE. The group ignores the target if its epoch has changed in the meantime.
        target = assign(assignor, group.subscriptions(), topics)
        install = Install(group.epoch, target)
        return self._step(lambda _: [install])

    def _report_topic_changes(self, group: GroupStateMachine) -> SteppedGroup | None:
        """Report the topics that were created, deleted or expanded since the group's target, or return None."""
        if self._engine.positions().catalog == self.catalog:
            return None

        def compare(snapshot: Snapshot) -> tuple[int, Event | None]:
            return snapshot.positions.catalog, self._topics_change(snapshot, group, {})

        catalog, change = self._engine.read(compare)
        stepped = None if change is None else self._step(lambda _: [change])
        self.catalog = catalog
        return stepped

    def matching_topics(self, snapshot: Snapshot, patterns: tuple[str, ...]) -> tuple[str, ...]:
        """Return the topics that these patterns match. Only the first call examines all topics."""
        if not patterns:
            return ()
        first_log_id, old_matches = self._matches.get(patterns, (0, ()))
        # Log ids only increase, so they show which topics are new. The old matches that still exist are included.
        next_log_id, candidates = snapshot.topics_since(first_log_id, old_matches)
        matches = matching(candidates, patterns)
        self._matches[patterns] = next_log_id, matches
        return matches

    def add_topics(self, added: Mapping[str, Iterable[str]]) -> None:
        """Subscribe Kafka clients, by member id, to more topics. That is one step, and so needs one new target."""
        change = self._engine.read(lambda snapshot: self._topics_change(snapshot, self._load(snapshot).group, added))
        if change is not None:
            self._step(lambda _: [change])

    def _topics_change(
        self, snapshot: Snapshot, group: GroupStateMachine, added: Mapping[str, Iterable[str]]
    ) -> TopicsChanged | None:
        """Return the event that brings a group up to date with the store's topics, or None if it already is.

        `added` has further topics for Kafka clients, by member id.
        """
        patterns_in_use = {self._patterns, *(member.patterns for member in group.members.values())}
        for unused_patterns in self._matches.keys() - patterns_in_use:
            self._matches.pop(unused_patterns, None)

        subscriptions = {}
        for member in group.members.values():
            if member.patterns and not member.is_client:
                subscriptions[member.member_id] = self.matching_topics(snapshot, member.patterns)
        for member_id in added.keys() & group.members.keys():
            subscriptions[member_id] = tuple(sorted({*group.members[member_id].topics, *added[member_id]}))

        topic_names: set[str] = set()
        for member in group.members.values():
            topic_names.update(subscriptions.get(member.member_id, member.topics))
        existing_topics = filter(None, map(snapshot.topic, topic_names))
        existing_logs = frozenset(log_id for topic in existing_topics for log_id in topic.log_ids)

        has_same_topics = all(group.members[member_id].topics == names for member_id, names in subscriptions.items())
        target_logs = NONE.union(*group.target.values())
        if has_same_topics and target_logs == existing_logs:
            return None
        return TopicsChanged(existing_logs, subscriptions)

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

    def commit_starts(self, starts: Offsets, expected: Offsets) -> None:
        """Commit starting offsets. Raises `FencedMemberError` if the committed offsets differ from `expected`."""

        def select(snapshot: Snapshot) -> Offsets:
            self._check_ownership(snapshot, starts)
            for log_id in starts:
                topic, number = self.owned[log_id]
                if committed_offset(snapshot, self._encoder, topic, number) != expected.get(log_id):
                    raise FencedMemberError(
                        f"another member of group {self.group_id!r} has already committed a starting offset for "
                        f"partition {topic.name}-{number}"
                    )
            return starts

        self._commit(select)
        self.record_commit(starts)

    def _without_stale(self, snapshot: Snapshot, offsets: Offsets) -> Offsets:
        """Return these offsets, except those that would undo another member's commit. Requires WRITE.

        A passive member that has not applied the group's latest epoch may have lost a partition, or lost it and got it
        back. The step that took the partition has committed this member's position.
        """
        if self._knows_its_partitions():
            return offsets

        owned = self.recorded_partitions(snapshot) or NONE
        newer_offsets = {}
        for log_id, offset in offsets.items():
            if log_id not in owned:
                continue
            topic, number = self.owned[log_id]
            committed = committed_offset(snapshot, self._encoder, topic, number) or 0
            if offset > committed:
                newer_offsets[log_id] = offset
        return newer_offsets

    def _knows_its_partitions(self) -> bool:
        """Return whether no partition can have moved to another member unnoticed. Requires WRITE."""
        return not self.file.words[PASSIVE] or bool(self._applied_page_epoch == self.page.epochs[self.epoch_cell])

    def _refuse_outdated(self, snapshot: Snapshot, offsets: Offsets) -> None:
        """Raise `FencedMemberError` if an offset would undo another member's commit. Requires WRITE."""
        if self._knows_its_partitions():
            return

        for log_id, offset in offsets.items():
            topic, number = self.owned[log_id]
            committed = committed_offset(snapshot, self._encoder, topic, number)
            moves_back = committed is not None and offset < committed
            # A member may rewind from a committed offset that it knows, such as its own.
            if moves_back and committed != self._committed.get(log_id):
                raise FencedMemberError(
                    f"{topic.name}-{number} of group {self.group_id!r} has had another owner, and offset {committed} "
                    f"is committed, not {offset}: nothing was committed, and iteration resumes at offset {committed}"
                )

    def mark_applied(self) -> None:
        """Record that the member has applied the group's changes up to the last epoch that it read."""
        self._applied_page_epoch = self._read_page_epoch
        self.applied_epoch = self.epoch

    def commit_confirmed(self) -> bool:
        """Commit the confirmed positions. If the member has not applied the group's latest epoch, return False instead.

        In that case a partition may have belonged to another member in the meantime, so that this member's position is
        out of date. The heartbeat thread calls this as well.
        """
        is_current = True

        def select(logs: Container[int]) -> Offsets:
            nonlocal is_current
            # The member updates its positions before it marks an epoch as applied, so the epoch must be read first.
            is_current = bool(self._applied_page_epoch == self.page.epochs[self.epoch_cell])
            # These positions stop before any record whose output may still be in a producer's buffer.
            positions = self.file.committable() if is_current else {}
            return {log_id: position for log_id, position in self.uncommitted(positions).items() if log_id in logs}

        # The first selection avoids WRITE if there is nothing to commit. The second one decides, because no epoch is
        # raised while this thread holds WRITE. Both skip the positions that the file still has for former partitions.
        if select(self.owned):
            self._commit(lambda snapshot: select(self.recorded_partitions(snapshot) or NONE))
        return is_current

    def _commit(self, select: Callable[[Snapshot], Offsets], metadata: Mapping[int, str] | None = None) -> None:
        """Commit the offsets that `select` returns under WRITE, so that no thread moves an offset back."""
        selected: dict[int, int] = {}

        def decide(snapshot: Snapshot) -> list[Append]:
            # The engine may call this again. `selected` is not cleared, because `select` may then omit the offsets that
            # the first call has added to `_committed`.
            selected.update(select(snapshot))
            if not selected:
                return []
            records = self._offset_records(snapshot, selected, metadata or {})
            # This is updated under WRITE, so that the other thread's next `select` already sees these offsets.
            self._committed.update(selected)
            return [internal_logs.append_of(OFFSETS_LOG, records)] if records else []

        try:
            self._engine.decide(decide, waits=False)
        except BaseException:
            # The offsets may not be stored, so a later commit must not skip them.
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
        """Raise `FencedMemberError` unless the member exists and owns all these partitions. Requires WRITE."""
        owned = self.recorded_partitions(snapshot)
        if owned is None:
            raise FencedMemberError(
                f"{self.member_id} is no longer a member of group {self.group_id!r}: its partitions were reassigned; "
                "iterate again to rejoin the group"
            )

        foreign_logs = sorted(offsets.keys() - owned)
        if foreign_logs:
            names = [f"{topic}-{number}" for topic, number in TopicLookup(snapshot).names(foreign_logs)]
            description = ", ".join(names) or "a partition that its topic no longer has"
            raise FencedMemberError(
                f"{description} of group {self.group_id!r} is not assigned to this member: nothing was committed"
            )

    def recorded_partitions(self, snapshot: Snapshot) -> Partitions | None:
        """Return this member's partitions according to the group's records, or None if it is not a member."""
        raw = snapshot.state(OFFSETS_LOG, self._assignment_key)
        if raw is None:
            return None

        catalog = snapshot.positions.catalog
        if raw != self._cached_record or catalog != self._cached_catalog:
            record = decode(OFFSETS_LOG, self._assignment_key, raw)
            if not isinstance(record, ConsumerGroupCurrentMemberAssignment):
                return None
            topics = TopicLookup(snapshot)
            owned = topics.logs(record.assigned_partitions) | topics.logs(record.partitions_pending_revocation)
            # This is one statement, so that neither the heartbeat thread nor Ctrl-C finds the cache half updated.
            self._cached_record, self._cached_catalog, self._cached_partitions = raw, catalog, owned
        return self._cached_partitions

    def _offset_records(self, snapshot: Snapshot, offsets: Offsets, metadata: Mapping[int, str]) -> list[KeyedRecord]:
        """Return the records that commit these offsets, without checking who owns the partitions."""
        topics = TopicLookup(snapshot)

        records: list[KeyedRecord] = []
        for log_id, offset in offsets.items():
            owner = self.owned.get(log_id) or topics.owner(log_id)
            if owner is not None:
                topic, number = owner
                timestamp_ms = clock.now_ms()
                # Most commits are known to move the offset, and need no lookup.
                if self._committed.get(log_id, offset) == offset:
                    timestamp_ms = commit_time_ms(snapshot, self.group_id, topic, number, offset)
                value = self._encoder.value(offset, timestamp_ms, metadata.get(log_id, ""), topic_id=topic.topic_id)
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

        def find_offsets(snapshot: Snapshot) -> dict[int, int]:
            offsets = {}
            for topic, number in owners:
                offset = committed_offset(snapshot, self._encoder, topic, number)
                if offset is not None:
                    offsets[topic.log_ids[number]] = offset
            return offsets

        offsets = self._engine.read(find_offsets)
        # After a seek, the next commit may be lower than the group's offset, and `uncommitted` must not drop it.
        without_seeks = {log_id: offset for log_id, offset in offsets.items() if log_id not in self.seek_offsets}
        self._committed.update(without_seeks)
        return offsets

    def is_new(self, topic: TopicState, number: int) -> bool:
        """Return whether a partition was added after the group first subscribed to its topic."""
        initial_topic = self._initial_topics.get(topic.topic_id)
        return initial_topic is not None and number >= initial_topic.partition_count

    def uncommitted(self, offsets: Offsets) -> dict[int, int]:
        """Return these offsets, unless they or later ones are known to be committed. A user may commit ahead."""
        committed = self._committed.copy()  # the heartbeat thread may change the original
        # With many partitions, most offsets are unchanged. `filterfalse` skips those without running Python code.
        different = filterfalse(committed.items().__contains__, offsets.items())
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
            members = loaded.group.members
            return {member_id: list(loaded.topics.names(member.owned)) for member_id, member in members.items()}

        return self._engine.read(assignments)


def _is_reconciled(group: GroupStateMachine, member_id: str) -> bool:
    """Return whether a member is present, and has exactly its part of the group's last target assignment."""
    member = group.members.get(member_id)
    if member is None or member.is_away:
        return False
    is_at_target_epoch = member.epoch > 0 and member.epoch == group.target_epoch
    return member.state is MemberState.STABLE and is_at_target_epoch


def member_id_prefix(client_id: str) -> str:
    """Return the prefix of member ids for a client id. It is limited in bytes, because member ids are part of keys."""
    return client_id.encode(errors="replace")[:MAX_CLIENT_ID_BYTES].decode(errors="ignore")
