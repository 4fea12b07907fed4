"""Membership: one member of one group. There is no coordinator: the members run the group themselves.

A member that has an event steps the group's state machine (`state_machine`). In one transaction under WRITE it reads
the group from the index, applies the event, and appends the changed records to `__consumer_offsets` (`_step`, `step`).
It computes a target assignment outside of the transaction, and installs it only if the group has not changed since.

A member that keeps its partitions needs no step. It reads its own record and continues, so it never waits for another
process that holds WRITE (`_stays`). The background thread computes targets and keeps deadlines for it (`look`).

A commit of offsets reads in its transaction what the member owns, and refuses partitions that now belong to another
member. It does not wait for a flush: a lost commit only means that records are read again.
"""

import contextlib
import weakref
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Any, Final

from kafkalite.errors import ClosedError, FencedMemberError, KafkaliteError
from kafkalite.formats.schemas.group_records import LOCAL_HOST, ConsumerGroupCurrentMemberAssignment, TopicMetadata
from kafkalite.formats.schemas.internal_records import OffsetCommits, decode
from kafkalite.local.groups.assignors import ASSIGNORS, assign, named
from kafkalite.local.groups.classic_log import refuse_other_type
from kafkalite.local.groups.group_log import Loaded, Owner, Topics, committed_offset, load
from kafkalite.local.groups.state_machine import (
    NONE,
    Event,
    Fence,
    Gone,
    Group,
    GroupError,
    Install,
    Join,
    Leave,
    Owns,
    Partitions,
    State,
    Tick,
    TopicsChanged,
)
from kafkalite.local.groups.step import Stepped, resolved, step
from kafkalite.model import TopicPartition
from kafkalite.storage import internal
from kafkalite.storage.catalogue import TopicState, matching
from kafkalite.storage.commit import Append
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal import OFFSETS_LOG, KeyedRecord
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock
from kafkalite.system.member_file import HEARTBEAT, PASSIVE, file_name, new_name
from kafkalite.system.shared_page import SharedPage, epoch_place

MOST_ROUNDS: Final = 100
MOST_CLIENT_ID: Final = 100

Offsets = Mapping[int, int]
"""Next offsets by log id."""


class Membership:
    """One member of one group, from `join` to `leave`. For one thread and the background thread."""

    def __init__(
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
        self.member_id = member_id or f"{beginning(settings['client_id'])}-{new_name()}"
        self._host = host
        self.epoch = 0
        self.applied_epoch = 0
        """The member's epoch when it last brought its positions up to date."""
        self.owned: dict[int, Owner] = {}
        """The partitions that this member may hand out, by log id."""
        self.deadline_ms: int | None = None
        self.deadline_seen = 0
        """The number of the newest transaction that a deadline was taken from."""
        self.is_waiting = False
        self.polled_ms = clock.boot_ms()
        """When the member last asked for records."""
        self.progress = (0, 0)
        """`MemberFile.progress` at the background thread's last look."""
        self.commits_at_ms = 0
        """When the background thread commits confirmed positions next."""
        self.is_held = False
        """Whether a transaction holds this member's offsets. Until it ends, the member applies no change of the group,
        unless it is fenced, or owns nothing that it could have to give up.
        """
        self.owes_look = False
        """Whether the group changed without changing this member's partitions: `look` must follow."""
        self.is_settled = False
        """Whether it had its whole target assignment at the last `sync`."""
        self._cut: Callable[[], Callable[[], None] | None] = lambda: None
        self._engine = engine
        self._place = epoch_place(group_id)
        self._encoder = OffsetCommits(group_id)
        self._seen = self._applied = -1
        """The group's epoch in the shared page: the one last looked at, and the one last applied."""
        self._key = ConsumerGroupCurrentMemberAssignment.key_of(group_id=group_id, member_id=self.member_id)
        """The key of the record that says which partitions the member owns."""
        self._valid = b""
        self._valid_logs: Partitions = NONE
        """The partitions that it owns as long as that record is still `_valid`."""
        self._valid_catalogue = -1
        """The catalogue for which that is true: a topic may have been repartitioned since."""
        self.catalogue = -1
        """The catalogue that the group's topics were compared with."""
        self.told = -1
        """The newest catalogue that the background thread has announced to this member."""
        self._committed: dict[int, int] = {}
        self.sought: dict[int, int] = {}
        """Where the member was sent since its last commit: an aborted transaction begins there again."""
        self._met: Mapping[bytes, TopicMetadata] = {}
        self._subscription: tuple[tuple[str, ...], tuple[str, ...]] = ((), ())
        self.file = engine.member_files.create(
            file_name(self.member_id), settings["session_timeout_ms"], is_passive=is_passive
        )

    # The group's life

    @property
    def page(self) -> SharedPage:
        """The shared page of the store."""
        return self._engine.wakeup.page

    @property
    def place(self) -> int:
        """The byte to arm in the shared page, so that a change of the group wakes this member."""
        return self._place

    def interrupts(self, cut: Callable[[], None]) -> None:
        """Set the function that ends the current run of records: a bound method, whose object is not kept alive."""
        self._cut = weakref.WeakMethod(cut)

    def interrupt(self) -> None:
        """End the current run. The background thread calls this when the group has changed."""
        cut = self._cut()
        if cut is not None:
            cut()

    def has_changed(self) -> bool:
        """Whether the catalogue or the group changed since `sync`. So may a group with the same place in the page."""
        if self.is_held and self.owned and self.file.words[HEARTBEAT]:
            return False
        try:
            return bool(self.page.epochs[self._place] != self._seen) or self.told > self.catalogue
        except ValueError as error:  # the page was closed with the store
            raise ClosedError("the store was closed meanwhile: open it again") from error

    def join(self, topics: tuple[str, ...], patterns: tuple[str, ...]) -> None:
        """Become a member; raises `FencedMemberError` if the group refuses.

        The patterns of a Kafka client are only recorded: its server resolves them (`server.patterns`).
        """
        self._subscription = topics, patterns
        joining = self._joining(resolved(self._engine, topics, patterns if self._host == LOCAL_HOST else ()))
        self._step(lambda group: [*self._former(group), *self._expired(group), joining])

    def _former(self, group: Group) -> list[Event]:
        """Events for a static member of this name whose process has ended: the new member takes its place."""
        instance_id = self.settings["group_instance_id"]
        former = [one for one in group.members.values() if instance_id is not None and one.instance_id == instance_id]
        files = self._engine.member_files
        return [Gone(one.member_id) for one in former if not one.is_away and not files.is_alive(one.member_id)]

    def _expired(self, group: Group) -> list[Event]:
        """Events for other static members that did not return in time.

        The background thread removes them too, but a short job may end before its first round.
        """
        now, instance_id = clock.boot_ms(), self.settings["group_instance_id"]
        away = [one for one in group.members.values() if one.is_away and one.instance_id != instance_id]
        is_over = "it did not come back before its session was over"
        return [Fence(one.member_id, is_over) for one in away if one.deadline_ms is not None and one.deadline_ms <= now]

    def _joining(self, topics: tuple[str, ...]) -> Join:
        settings, (_, patterns) = self.settings, self._subscription
        strategy = settings["partition_assignment_strategy"]
        return Join(
            self.member_id, topics, patterns, settings["group_instance_id"],
            () if strategy is None else (named(strategy)[0],), settings["session_timeout_ms"],
            settings["max_poll_interval_ms"], settings["client_id"], self._host,
        )  # fmt: skip

    def sync(self) -> tuple[Partitions, Partitions]:
        """Return the partitions that this member may begin with, and those that it must give up, by log id.

        It owns the latter until `release`. Raises `FencedMemberError`.
        """
        epoch = self.page.epochs[self._place]
        if self._stays(epoch):
            self._seen, self.owes_look = epoch, True
            return frozenset(self.owned), NONE
        for _ in range(MOST_ROUNDS):
            self._seen = self.page.epochs[self._place]
            group = self._step(self._owning)
            if self._notice_topics():
                continue
            if group.target_epoch == group.epoch or not self._compute():
                break
        member = group.members[self.member_id]
        self.epoch = member.epoch
        self.is_settled = member.state is State.STABLE and member.epoch == group.target_epoch
        return member.assigned, member.revoking | (frozenset(self.owned) - member.owned)

    def _stays(self, epoch: int) -> bool:
        """Whether the group at this epoch leaves the member's partitions as they are. Reads the index without WRITE.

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
            or positions.catalogue != self.catalogue
            or not isinstance(record, ConsumerGroupCurrentMemberAssignment)
            or record.partitions_pending_revocation
        ):
            return False
        has = {(topic_id, number) for topic_id, numbers in record.assigned_partitions.items() for number in numbers}
        if has != {(topic.topic_id, number) for topic, number in self.owned.values()}:
            return False
        self.epoch = record.member_epoch
        return True

    def look(self) -> None:
        """In the background thread: compute the group's target if necessary, and read the member's deadline."""
        self.owes_look = False
        try:
            group, seen = self._engine.read(lambda snapshot: (self._load(snapshot).group, snapshot.version()))
            self.note_deadline(group.next_deadline(), seen)
            self._see_to_target(group)
        except BaseException:
            self.owes_look = True
            raise

    def note_deadline(self, deadline_ms: int | None, seen: int) -> None:
        """Keep the group's deadline as of the snapshot with this version.

        Both threads call this. If the one with the older transaction comes last, the group must be looked at again.
        """
        self.deadline_seen = max(self.deadline_seen, seen)
        self.deadline_ms = deadline_ms
        if self.deadline_seen != seen:
            self.owes_look = True

    def _see_to_target(self, group: Group) -> None:
        if group.members and group.target_epoch < group.epoch:
            self._compute()

    def _owning(self, group: Group) -> list[Event]:
        """A heartbeat with the partitions that steps of others have left to this member, at its epoch in the group."""
        known = group.members.get(self.member_id)
        if known is None:
            return [Owns(self.member_id, self.epoch, NONE)]
        return [Owns(self.member_id, known.epoch, known.owned & self.owned.keys())]

    def take(self, gained: Partitions) -> list[Owner]:
        """Add these partitions to the owned ones, except those that were deleted meanwhile."""

        def owners(snapshot: Snapshot) -> dict[int, Owner]:
            topics = Topics(snapshot)
            return {log_id: owner for log_id in sorted(gained) if (owner := topics.owner(log_id)) is not None}

        found = self._engine.read(owners)
        self.owned.update(found)
        return list(found.values())

    def release(self, revoked: Partitions) -> None:
        """Give partitions up: other members may take them now."""
        for log_id in revoked:
            for known in (self.owned, self._committed, self.sought):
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
            self._see_to_target(left)

    def end(self) -> None:
        """End a member that was removed or never joined. Its own thread calls this."""
        self._engine.member_files.end(self.file)

    def remove(self, why: str) -> None:
        """Remove the member from the group. The background thread calls this."""
        self._see_to_target(self._step(lambda _: [Fence(self.member_id, why)]))

    def waits(self) -> None:
        """Note that it waits for records, and have its confirmed positions committed now."""
        self.is_waiting, self.commits_at_ms = True, 0

    def works(self) -> None:
        """Note that it stops waiting: from now on it has `max_poll_interval_ms` to ask for the next records."""
        self.is_waiting = False
        self.polled_ms = clock.boot_ms()

    def tick(self, *, is_late: bool) -> None:
        """Have the group check its deadlines."""
        self._see_to_target(self._step(lambda _: [Tick(is_late=is_late)]))

    # Steps

    def _step(self, prepare: Callable[[Group], Sequence[Event]]) -> Group:
        """Apply events to the group, under WRITE; return the changed group. Raises `FencedMemberError`."""
        found: list[Group] = []
        stepped, seen = Stepped(), 0

        def decide(snapshot: Snapshot) -> list[Append]:
            nonlocal stepped, seen
            loaded = self._load(snapshot)
            refuse_other_type(self._engine, snapshot, self.group_id)
            try:
                stepped = step(loaded, prepare(loaded.group), self._engine.member_files, self.page, self._place)
            except GroupError as error:
                raise FencedMemberError(str(error)) from error
            found[:] = [loaded.group]
            self._met = loaded.met
            seen = snapshot.version() - (not stepped.records)  # without writes the next one gets its number
            return [Append(OFFSETS_LOG, internal.batch_of(stepped.records))] if stepped.records else []

        self._engine.decide(decide, waits=False)
        stepped.settle(self._engine.member_files)
        if stepped.is_changed:
            self._engine.wakeup.poke([self._place])
        self.note_deadline(found[0].next_deadline(), seen)
        return found[0]

    def _compute(self) -> bool:
        """Compute the target assignment for the group's epoch. Another member may install one first.

        Return False if only the other members can: they have the function that the group chose.
        """

        def subscribed(snapshot: Snapshot) -> tuple[Group, dict[str, TopicState | None]]:
            loaded = self._load(snapshot)
            group = loaded.group
            names = {name for member in group.members.values() for name in member.topics}
            states = {name: loaded.topics.named(name) for name in sorted(names)}
            return group, states

        group, states = self._engine.read(subscribed)
        topics = {name: state.log_ids for name, state in states.items() if state is not None}
        strategy = self.settings["partition_assignment_strategy"]
        chosen = strategy if callable(strategy) else group.assignor("cooperative-sticky")
        if isinstance(chosen, str) and chosen not in ASSIGNORS:
            return False
        install = Install(group.epoch, assign(chosen, group.wants(), topics))
        self._step(lambda _: [install])
        return True

    def _notice_topics(self) -> bool:
        """If the catalogue changed, tell the group which subscribed topics came, went or grew. False if none did."""
        if self._engine.positions().catalogue == self.catalogue:
            return False
        names = self._engine.topic_names()

        def compare(snapshot: Snapshot) -> tuple[int, Event | None] | None:
            loaded = self._load(snapshot)
            if loaded.group.target_epoch < loaded.group.epoch:
                return None
            return snapshot.positions.catalogue, self._topics_change(loaded, names)

        compared = self._engine.read(compare)
        if compared is None:
            return False  # checked again once there is a target
        epoch, change = compared
        if change is not None:
            self._step(lambda _: [change])
        self.catalogue = epoch
        return change is not None

    @staticmethod
    def _topics_change(loaded: Loaded, names_there: Sequence[str]) -> TopicsChanged | None:
        group = loaded.group
        meant = {
            member.member_id: matching(names_there, member.patterns)
            for member in group.members.values()
            if member.patterns and not member.is_client
        }
        names = {name for one in group.members.values() for name in meant.get(one.member_id, one.topics)}
        states = [state for name in names if (state := loaded.topics.named(name)) is not None]
        existing = frozenset(log_id for state in states for log_id in state.log_ids)
        is_same = all(group.members[member_id].topics == topics for member_id, topics in meant.items())
        had = frozenset().union(*group.target.values()) if group.target else NONE
        if is_same and had == existing:
            return None
        return TopicsChanged(existing, meant)

    # Offsets

    def commit(
        self,
        offsets: Offsets,
        metadata: Mapping[int, str] | None = None,
        *,
        is_handed_out: bool = False,
        is_given: bool = False,
    ) -> None:
        """Commit next offsets. Raises `FencedMemberError`, committing nothing, unless this member owns all the
        partitions.

        With `is_handed_out` they are the member's own positions, which may be out of date: see `_ahead`. With
        `is_given` the user gives them, and may have computed them before a partition was another member's.
        """

        def wanted(snapshot: Snapshot) -> Offsets:
            given = self._ahead(snapshot, offsets) if is_handed_out else offsets
            self._refuse_foreign(snapshot, given)
            if is_given:
                for log_id, offset in given.items():
                    topic, number = self.owned[log_id]
                    topic.refuse_stale(number, offset)
                self._refuse_outdated(snapshot, given)
            return given

        self._commit(wanted, metadata)
        self.noted(offsets)

    def commit_starts(self, starts: Offsets, known: Offsets) -> None:
        """Commit where partitions begin. Raises `FencedMemberError` unless their offsets are still the known ones."""

        def wanted(snapshot: Snapshot) -> Offsets:
            self._refuse_foreign(snapshot, starts)
            for log_id in starts:
                topic, number = self.owned[log_id]
                if committed_offset(snapshot, self._encoder, topic, number) != known.get(log_id):
                    raise FencedMemberError(f"another member of group {self.group_id!r} began {topic.name}-{number}")
            return starts

        self._commit(wanted)
        self.noted(starts)

    def _ahead(self, snapshot: Snapshot, offsets: Offsets) -> Offsets:
        """These offsets, without those that would take back what was committed for another member; under WRITE.

        A passive member that has not applied the group's latest epoch may have lost a partition, or lost it and got it
        back. The step that took the partition has committed this member's position.
        """
        if self._is_current():
            return offsets
        owned = self.recorded(snapshot) or NONE
        return {
            log_id: offset
            for log_id, offset in offsets.items()
            if log_id in owned and offset > (committed_offset(snapshot, self._encoder, *self.owned[log_id]) or 0)
        }

    def _is_current(self) -> bool:
        """Whether no partition can have been another member's unnoticed; under WRITE."""
        return not self.file.words[PASSIVE] or bool(self._applied == self.page.epochs[self._place])

    def _refuse_outdated(self, snapshot: Snapshot, offsets: Offsets) -> None:
        """Raise `FencedMemberError` if an offset would take back what another member committed; under WRITE."""
        if self._is_current():
            return
        for log_id, offset in offsets.items():
            topic, number = self.owned[log_id]
            committed = committed_offset(snapshot, self._encoder, topic, number)
            if committed is not None and offset < committed != self._committed.get(log_id):
                raise FencedMemberError(
                    f"{topic.name}-{number} of group {self.group_id!r} was another member's meanwhile, and offset "
                    f"{committed} is committed, not {offset}: nothing was committed; iterating goes on there"
                )

    def applied(self) -> None:
        """Note that the member has applied the group's decisions, up to the epoch that it looked at last."""
        self._applied, self.applied_epoch = self._seen, self.epoch

    def commit_confirmed(self) -> bool:
        """Commit the confirmed positions. If the member has not applied the group's latest epoch, return False instead.

        In that case a partition may have belonged to another member meanwhile, so that this member's position is out of
        date. The background thread calls this as well. Epochs are raised under WRITE only.
        """
        is_current = True

        def wanted(logs: Container[int]) -> Offsets:
            nonlocal is_current
            is_current = bool(self._applied == self.page.epochs[self._place])
            positions = self.file.confirmed() if is_current else {}  # in this order: their update comes first
            return {
                log_id: position
                for log_id, position in positions.items()
                if log_id in logs and position > self._committed.get(log_id, -1)
            }

        if wanted(self.owned):  # not those that were deleted, or have other logs since a repartition
            self._commit(lambda snapshot: wanted(self.recorded(snapshot) or NONE))
        return is_current

    def _commit(self, wanted: Callable[[Snapshot], Offsets], metadata: Mapping[int, str] | None = None) -> None:
        """Commit the offsets that `wanted` returns under WRITE. So no thread moves an offset back."""
        given: dict[int, int] = {}

        def decide(snapshot: Snapshot) -> list[Append]:
            given.update(wanted(snapshot))
            if not given:
                return []
            records = self._offset_records(self._topics(snapshot), given, metadata)
            self._committed.update(given)
            return [Append(OFFSETS_LOG, internal.batch_of(records))] if records else []

        try:
            self._engine.decide(decide, waits=False)
        except BaseException:
            for log_id in given:
                self._committed.pop(log_id, None)
            raise

    def noted(self, offsets: Offsets) -> None:
        """Note that these offsets were committed, perhaps in a transaction. Records in hand before them are done."""
        self._committed.update(offsets)
        self.file.advance(offsets)
        for log_id in offsets:
            self.sought.pop(log_id, None)

    def _owner(self, topics: Topics, log_id: int) -> Owner | None:
        """A log's topic and partition. For this member's own logs it reads no other topics."""
        return self.owned.get(log_id) or topics.owner(log_id)

    def _load(self, snapshot: Snapshot) -> Loaded:
        return load(snapshot, self.group_id, self._engine.member_files)

    @staticmethod
    def _topics(snapshot: Snapshot) -> Topics:
        return Topics(snapshot)

    def _refuse_foreign(self, snapshot: Snapshot, offsets: Offsets) -> None:
        """Raise `FencedMemberError` unless the member exists and owns all these logs; under WRITE."""
        owned = self.recorded(snapshot)
        if owned is None:
            raise FencedMemberError(
                f"{self.member_id} is no longer a member of group {self.group_id!r}: its records are others' now; "
                "iterating joins again"
            )
        if foreign := sorted(offsets.keys() - owned):
            owners = map(self._topics(snapshot).owner, foreign)
            names = [f"{topic.name}-{number}" for topic, number in filter(None, owners)]
            shown = ", ".join(names) or "a partition that its topic no longer has"
            raise FencedMemberError(
                f"{shown} of group {self.group_id!r} is not, or no longer, this member's: nothing was committed"
            )

    def recorded(self, snapshot: Snapshot) -> Partitions | None:
        """The partitions that this member owns in the group's records; None if it is not a member."""
        raw, topics = snapshot.state(OFFSETS_LOG, self._key), self._topics(snapshot)
        if raw is None or raw != self._valid or topics.epoch != self._valid_catalogue:
            found = self._as_recorded(raw, topics)
            if found is None:
                return None
            self._valid, self._valid_catalogue, self._valid_logs = raw or b"", topics.epoch, found[1]
        return self._valid_logs

    def _as_recorded(self, raw: bytes | None, topics: Topics) -> tuple[int, Partitions] | None:
        """This member's epoch and partitions, as the group has recorded them; None if it is not a member."""
        record = decode(OFFSETS_LOG, self._key, raw) if raw is not None else None
        if not isinstance(record, ConsumerGroupCurrentMemberAssignment):
            return None
        owned = topics.logs(record.assigned_partitions) | topics.logs(record.partitions_pending_revocation)
        return record.member_epoch, owned

    def _offset_records(
        self,
        topics: Topics,
        offsets: Offsets,
        metadata: Mapping[int, str] | None = None,
    ) -> list[KeyedRecord]:
        stamp = clock.now_ms()
        records: list[KeyedRecord] = []
        for log_id, offset in offsets.items():
            owner = self._owner(topics, log_id)
            if owner is not None:
                topic, number = owner
                said = (metadata or {}).get(log_id, "")
                value = self._encoder.value(offset, stamp, said, topic_id=topic.topic_id)
                records.append((self._encoder.key(topic.name, number), value))
        return records

    def offset_records(
        self, snapshot: Snapshot, offsets: Offsets, metadata: Mapping[int, str] | None = None
    ) -> list[KeyedRecord]:
        """The records that commit offsets, for a commit with other records; under WRITE. Raises `FencedMemberError`."""
        self._refuse_foreign(snapshot, offsets)
        return self._offset_records(self._topics(snapshot), offsets, metadata)

    def committed(self, topic: TopicState, number: int) -> int | None:
        """The group's offset of a partition; None if it has none, or only one of an earlier topic with that name."""
        return self.committed_offsets([(topic, number)]).get(topic.log_ids[number])

    def committed_offsets(self, owners: Iterable[Owner]) -> dict[int, int]:
        """The group's offsets of these partitions, by log id, where there are any."""
        found = self._engine.read(
            lambda snapshot: {
                topic.log_ids[number]: offset
                for topic, number in owners
                if (offset := committed_offset(snapshot, self._encoder, topic, number)) is not None
            }
        )
        self._committed.update({log_id: offset for log_id, offset in found.items() if log_id not in self.sought})
        return found

    def is_new(self, topic: TopicState, number: int) -> bool:
        """Whether a partition was added after the group first subscribed to its topic."""
        met = self._met.get(topic.topic_id)
        return met is not None and number >= met.partition_count

    def has_committed(self, log_id: int, offset: int) -> bool:
        """Whether this member knows of a committed offset that is not below this one. A user may commit ahead."""
        return self._committed.get(log_id, -1) >= offset

    def moved(self, log_id: int, offset: int) -> None:
        """Note that the member continues at this offset: its next commit may lie before the last one."""
        self.file.move(log_id, offset)
        self._committed.pop(log_id, None)
        self.sought[log_id] = offset

    def everybody(self) -> dict[str, list[TopicPartition]]:
        """All members of the group, with their partitions."""

        def assignments(snapshot: Snapshot) -> dict[str, list[TopicPartition]]:
            loaded = self._load(snapshot)
            return {
                name: sorted(
                    TopicPartition(topic.name, number)
                    for topic, number in filter(None, map(loaded.topics.owner, member.owned))
                )
                for name, member in loaded.group.members.items()
            }

        return self._engine.read(assignments)


def beginning(client_id: str) -> str:
    """What member ids have of a client's id: in bytes, since they are parts of keys."""
    return client_id.encode(errors="replace")[:MOST_CLIENT_ID].decode(errors="ignore")
