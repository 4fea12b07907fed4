"""The consumer group: which member owns which partition. A pure state machine based on KIP-848.

Every join, leave and change of subscriptions or topics raises the group epoch. For the new epoch a member computes a
target assignment, outside of any lock, and installs it. Each member then moves to its target on its own: first it
revokes partitions, then it takes those that others have released. Partitions that do not move keep being processed.

    phase                  the member                                              left by
    ABSENT                 is not in the group                                     `Join`
    STABLE                 has all of its target, or has no target yet (epoch 0)   a new target
    UNREVOKED              must release partitions, and keeps its epoch            `Owns` without them, or fencing
    UNRELEASED             is at the target's epoch, and waits for partitions      the others' release of them
                           that others have not released yet
    AWAY                   is static (KIP-345), and its process exited. It         `Join` with its instance id, or the
                           keeps the partitions of its target; others are free     end of its session

`TRANSITIONS` (`events`) says which phase may follow after which event. `step` refuses an event without a row, and
asserts every change of every member.

A partition is an opaque number, here a log id, and is never used again. Nor is a member's id. Each event comes with the
time, in ms of one monotonic clock. Deadlines may be lost: `load` then gives each member that must do something one more
interval.

`step` applies one event. The members whose records must be written are then in `changed`.
An invalid event raises `GroupError`, and leaves the group as it was.

Where this departs from Kafka, and why:
- Kafka moves a member only in that member's heartbeat. Here each step moves all members as far as possible. Members of
  one process may share a thread, and would wait for each other's heartbeat forever. So a member may be several epochs
  behind. `previous_epoch` is the last epoch that the member itself has sent, and a heartbeat with any epoch from there
  to `epoch` is valid. But a member can release partitions only at its current epoch: an older heartbeat says nothing
  about partitions that were assigned since.
- In Kafka, partitions that a member revokes become free together. Here each is free immediately.
- In Kafka, an absent static member even keeps partitions that its target gives to others. Here they are free, since no
  member reads them.
- A change of `assignors` has an effect only if it changes the group's choice, but then immediately, not with the next
  rebalance.

A partition has at most one owner at any moment. A member that must revoke a partition still owns it. The tests verify
this, and that every member's state fits its partitions.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import fields
from typing import Any, ClassVar, Final, cast

from kafkalite.local.groups.assignors import ASSIGNORS, MemberSubscription
from kafkalite.local.groups.events import (
    NONE,
    STATIC_LEAVE_EPOCH,
    TRANSITIONS,
    ConsumerGroupMember,
    Event,
    Fence,
    Gone,
    GroupError,
    GroupState,
    Install,
    Join,
    Leave,
    MemberPhase,
    MemberState,
    Owns,
    Partitions,
    Tick,
    TopicsChanged,
)

TARGET_TIMEOUT_MS: Final = 1_000
"""How long a member may take to compute a target before another member is asked."""

GROUP_ITSELF: Final = ""
"""Stands for the group's own records among the member ids in `GroupStateMachine.changed`."""

JOIN_FIELDS: Final = tuple(field.name for field in fields(Join) if field.name != "member_id")
"""The fields of a member that a `Join` may change."""


class GroupStateMachine:
    """One consumer group. It is loaded from its records for each step, or kept by a server."""

    def __init__(self, group_id: str) -> None:
        self.group_id = group_id
        self.epoch = 0
        self.target_epoch = 0
        self.members: dict[str, ConsumerGroupMember] = {}
        self.target: dict[str, Partitions] = {}
        self.target_deadline_ms: int | None = None
        """When another member is asked for the missing target."""
        self.changed: set[str] = set()
        """The ids of the members whose records must be written or removed, and possibly `GROUP_ITSELF`."""
        self._has_reconciled = False
        """Whether the members were reconciled since the group was loaded."""

    @classmethod
    def load(
        cls,
        group_id: str,
        epoch: int,
        target_epoch: int,
        members: Iterable[ConsumerGroupMember],
        target: Mapping[str, Partitions],
        now_ms: int,
    ) -> "GroupStateMachine":
        """Load a group from its records; the group takes ownership of `members`.

        If a member must do something and has no `deadline_ms`, it gets one more interval from `now_ms` on. So does a
        missing target. A caller that knows the deadlines sets them first.
        """
        group = cls(group_id)
        group.epoch = epoch
        group.target_epoch = target_epoch
        group.members = {member.member_id: member for member in members}
        group.target = {member_id: partitions for member_id, partitions in target.items() if member_id in group.members}

        for member in group.members.values():
            # `allowed_ms` is the time for revoking partitions or for returning. It is None if neither is due.
            if member.deadline_ms is None and member.allowed_ms is not None:
                member.deadline_ms = now_ms + member.allowed_ms
        if target_epoch < epoch and group.members:
            group.target_deadline_ms = now_ms + TARGET_TIMEOUT_MS
        return group

    # Queries

    @property
    def state(self) -> GroupState:
        """The group's state, with Kafka's names."""
        if not self.members:
            return GroupState.EMPTY
        if self.target_epoch < self.epoch:
            return GroupState.ASSIGNING
        is_reconciled = all(self._is_reconciled(member) for member in self.members.values())
        return GroupState.STABLE if is_reconciled else GroupState.RECONCILING

    def owner(self, partition: int) -> str | None:
        """Return the member that owns a partition now, even if it must revoke it."""
        return next((member.member_id for member in self.members.values() if partition in member.owned), None)

    def subscriptions(self) -> dict[str, MemberSubscription]:
        """Return an assignor's input. A member counts as owning its target, so a move in progress is not undone."""
        subscriptions = {}
        for member in self.members.values():
            owned = self.target.get(member.member_id, member.assigned)
            subscriptions[member.member_id] = MemberSubscription(member.subscribed_topics, owned, member.instance_id)
        return subscriptions

    def assignor(self, default: str) -> str:
        """Return the strategy that all members support and most prefer, or `default` if they accept any."""
        return self._vote() or default

    def next_deadline(self) -> int | None:
        """Return when the next `Tick` is due, in ms, or None if there is no deadline."""
        deadlines = [self.target_deadline_ms, *(member.deadline_ms for member in self.members.values())]
        return min((deadline_ms for deadline_ms in deadlines if deadline_ms is not None), default=None)

    def refuse_stale(self, member_id: str, epoch: int) -> None:
        """Raise `GroupError` unless the member exists at that epoch. Otherwise it may have lost its partitions."""
        self._refuse_unknown_member(member_id, Owns)
        if self.members[member_id].epoch != epoch:
            raise GroupError(
                "stale_member_epoch",
                f"member {member_id} of group {self.group_id!r} is at epoch {self.members[member_id].epoch}, but its "
                f"commit is for epoch {epoch}",
            )

    # Events

    def step(self, event: Event, now_ms: int) -> None:
        """Apply one event. Raises `GroupError`, changing nothing.

        The first step after loading also reconciles all members: topics may have been deleted since the group was
        recorded.
        """
        if not self._has_reconciled:
            self._reconcile_all(now_ms)
            self._has_reconciled = True

        subject_id = getattr(event, "member_id", None)  # None for an event about the whole group
        if subject_id is not None:
            self._refuse_unknown_member(subject_id, type(event))
        old_phases = {member.member_id: member.phase for member in self.members.values()}
        self.HANDLERS[type(event)](self, event, now_ms)

        # Check every member's transition. In the table, None stands for any event about another member.
        for member_id in old_phases.keys() | self.members.keys():
            member = self.members.get(member_id)
            event_type = type(event) if subject_id in (None, member_id) else None
            row = (old_phases.get(member_id, MemberPhase.ABSENT), event_type)
            new_phase = MemberPhase.ABSENT if member is None else member.phase
            assert new_phase in TRANSITIONS[row], f"{member_id}: {row} went to {new_phase}, which is not in the table"

    def _refuse_unknown_member(self, member_id: str, event: type[Event]) -> None:
        """Raise `GroupError` if the member is absent or away, unless `TRANSITIONS` allows the event in that phase."""
        member = self.members.get(member_id)
        phase = MemberPhase.ABSENT if member is None else member.phase
        if (phase, event) in TRANSITIONS:
            return

        if member is None:
            raise GroupError(
                "unknown_member_id",
                f"{member_id} is not, or no longer, a member of group {self.group_id!r}: join again",
            )
        raise GroupError(
            "fenced_member_epoch",
            f"static member {member_id} of group {self.group_id!r} was reported as stopped: join again",
        )

    def _join(self, event: Join, now_ms: int) -> None:
        """Add a member, let a static member return, or change a member's subscription."""
        former = self.members.get(event.member_id)
        if former is None:
            former = self._static_member(event.instance_id)
        self._refuse_join(event, former)
        old_assignor = self._vote()
        old_topics = None if former is None else former.subscribed_topics

        if event.member_id not in self.members:
            self._admit(event, former)
        member = self.members[event.member_id]
        if member.is_away:
            member.epoch = 0
            member.previous_epoch = 0
            member.deadline_ms = None
            self.changed.add(member.member_id)
        for name in JOIN_FIELDS:
            if getattr(member, name) != getattr(event, name):
                setattr(member, name, getattr(event, name))
                self.changed.add(member.member_id)

        # A static member that returns with the same subscription causes no rebalance.
        if old_topics != member.subscribed_topics or old_assignor != self._vote():
            self._raise_epoch(now_ms)
        self._reconcile_all(now_ms)

    def _refuse_join(self, event: Join, former: ConsumerGroupMember | None) -> None:
        """Raise `GroupError` if the instance id is in use, or if the members would have no assignor in common.

        `former` is the member that the join updates or replaces.
        """
        holder = self._static_member(event.instance_id)
        replaces_holder = holder is not None and holder is former and holder.is_away
        if holder is not None and holder.member_id != event.member_id and not replaces_holder:
            raise GroupError(
                "unreleased_instance_id",
                f"group {self.group_id!r} has a member with group_instance_id={event.instance_id!r} already "
                f"({holder.member_id}): stop it first, or use another instance id",
            )

        preferences = [member.assignors for member in self.members.values() if member is not former]
        preferences.append(event.assignors)
        if not _common_assignors(preferences) and any(preferences):
            raise GroupError("inconsistent_protocol", _no_common_assignor_message(self.group_id, preferences))

    def _admit(self, event: Join, former: ConsumerGroupMember | None) -> None:
        """Add a member. It takes the place and the partitions of `former`, a static member that is away.

        As in Kafka it starts at epoch 0, and so receives its assignment even if no partition moves.
        """
        member = ConsumerGroupMember(event.member_id, event.topics, instance_id=event.instance_id)
        self.members[member.member_id] = member
        self.changed.add(member.member_id)
        if former is None:
            return

        member.assigned = former.assigned
        member.assignors = former.assignors
        if former.member_id in self.target:
            self.target[member.member_id] = self.target[former.member_id]
        self._forget(former)

    def _static_member(self, instance_id: str | None) -> ConsumerGroupMember | None:
        if instance_id is None:
            return None
        return next((member for member in self.members.values() if member.instance_id == instance_id), None)

    def _leave(self, event: Leave, now_ms: int) -> None:
        member = self.members[event.member_id]
        if member.instance_id is not None and not event.is_final:
            self._mark_away(member, now_ms)
        else:
            self._remove([member], now_ms)

    def _gone(self, event: Gone, now_ms: int) -> None:
        self._leave(Leave(event.member_id, is_final=False), now_ms)

    def _fence(self, event: Fence, now_ms: int) -> None:
        self._remove([self.members[event.member_id]], now_ms)

    def _mark_away(self, member: ConsumerGroupMember, now_ms: int) -> None:
        """Mark a static member as away. It keeps its partitions, except those that it was revoking."""
        if member.is_away:
            return
        member.epoch = STATIC_LEAVE_EPOCH
        member.revoking = NONE
        member.state = MemberState.STABLE
        member.deadline_ms = now_ms + member.session_timeout_ms
        self.changed.add(member.member_id)
        self._reconcile_all(now_ms)

    def _owns(self, event: Owns, now_ms: int) -> None:
        """Handle a heartbeat: free the partitions that the member had to revoke, and no longer claims."""
        member = self.members[event.member_id]
        self._refuse_claim(member, event)
        # This change alone needs no record: an older `previous_epoch` only makes more heartbeats valid.
        member.previous_epoch = event.epoch

        # A heartbeat at an older epoch says nothing about the partitions that were assigned since.
        if event.owned is None or event.epoch != member.epoch:
            return
        released = member.revoking - event.owned
        if not released:
            return

        member.revoking &= event.owned
        if not member.revoking:
            member.state = MemberState.STABLE
            member.deadline_ms = None
        self.changed.add(member.member_id)
        self._reconcile_all(now_ms)

    def _refuse_claim(self, member: ConsumerGroupMember, event: Owns) -> None:
        """Raise `GroupError` if a heartbeat has an invalid epoch, or claims another member's partition."""
        if not member.previous_epoch <= event.epoch <= member.epoch:
            raise GroupError(
                "fenced_member_epoch",
                f"member {member.member_id} of group {self.group_id!r} is at epoch {member.epoch}, not {event.epoch}: "
                "join again",
            )

        claimed = event.owned or NONE
        for partition in claimed - member.owned:
            owner = self.owner(partition)
            if owner is not None:
                raise GroupError(
                    "fenced_member_epoch",
                    f"member {member.member_id} of group {self.group_id!r} claims partition {partition}, "
                    f"and {owner} owns it: drop it and join again",
                )

    def _install(self, event: Install, now_ms: int) -> None:
        """Adopt a target assignment, unless it is outdated or another member has installed one first."""
        problem = next(iter(_duplicates("the target of", event.target)), None)
        if problem is not None:
            raise GroupError("invalid_assignment", f"group {self.group_id!r}: {problem}: assign it to one of them")
        if event.epoch != self.epoch or event.epoch == self.target_epoch:
            return

        self.target_epoch = event.epoch
        self.target_deadline_ms = None
        for member_id in self.members:
            partitions = event.target.get(member_id, NONE)
            if self.target.get(member_id) != partitions:
                self.changed.add(member_id)
            self.target[member_id] = partitions
        self.changed.add(GROUP_ITSELF)
        self._reconcile_all(now_ms)

    def _topics_changed(self, event: TopicsChanged, now_ms: int) -> None:
        """Update the subscriptions, drop the deleted partitions, and start a rebalance."""
        if not self.members:
            return

        for member in self.members.values():
            member_id = member.member_id
            topics = event.topics.get(member_id, member.topics)
            target = self.target.get(member_id, NONE)
            deleted = (member.owned | target) - event.existing
            if deleted or topics != member.topics:
                self.changed.add(member_id)

            member.topics = topics
            member.assigned &= event.existing
            member.revoking &= event.existing
            if not member.revoking and member.state is MemberState.UNREVOKED_PARTITIONS:
                member.state = MemberState.STABLE
                member.deadline_ms = None
            if member_id in self.target:
                self.target[member_id] = target & event.existing

        self._raise_epoch(now_ms)
        self._reconcile_all(now_ms)

    def _tick(self, event: Tick, now_ms: int) -> None:
        """Remove the members that have missed their deadlines. If the caller itself was late, extend those instead."""
        members = self.members.values()
        expired = [member for member in members if member.deadline_ms is not None and member.deadline_ms <= now_ms]
        if event.is_late:
            for member in expired:
                member.deadline_ms = now_ms + cast("int", member.allowed_ms)
        elif expired:
            self._remove(expired, now_ms)

        if self.target_deadline_ms is not None and self.target_deadline_ms <= now_ms:
            self.target_deadline_ms = now_ms + TARGET_TIMEOUT_MS

    HANDLERS: ClassVar[Mapping[type[Event], Callable[["GroupStateMachine", Any, int], None]]] = {
        Join: _join,
        Leave: _leave,
        Gone: _gone,
        Fence: _fence,
        Owns: _owns,
        Install: _install,
        TopicsChanged: _topics_changed,
        Tick: _tick,
    }

    # Consequences

    def _remove(self, removed: Iterable[ConsumerGroupMember], now_ms: int) -> None:
        for member in removed:
            self._forget(member)
        self._raise_epoch(now_ms)
        self._reconcile_all(now_ms)

    def _forget(self, member: ConsumerGroupMember) -> None:
        """Delete a member without starting a rebalance."""
        del self.members[member.member_id]
        self.target.pop(member.member_id, None)
        self.changed.add(member.member_id)

    def _raise_epoch(self, now_ms: int) -> None:
        """Start a rebalance: the group needs a new target, unless it is empty."""
        self.epoch += 1
        self.changed.add(GROUP_ITSELF)
        if self.members:
            self.target_deadline_ms = now_ms + TARGET_TIMEOUT_MS
        else:
            self.target_epoch = self.epoch
            self.target_deadline_ms = None

    def _vote(self) -> str | None:
        """Return the assignor that the members choose, or None if they accept any."""
        return _vote(member.assignors for member in self.members.values())

    def _reconcile_all(self, now_ms: int) -> None:
        """Move every member as far toward its target as possible now.

        One pass is enough. No member's move frees partitions for another: a member owns what it revokes until `Owns`.
        """
        # A member that is away reads nothing, so it immediately loses the partitions that are not in its target.
        for member in self.members.values():
            if member.is_away:
                target = self.target.get(member.member_id, member.assigned)
                if member.assigned - target:
                    member.assigned &= target
                    self.changed.add(member.member_id)

        owners = {partition: member.member_id for member in self.members.values() for partition in member.owned}
        for member in self.members.values():
            if not member.is_away and self._reconcile(member, owners, now_ms):
                self.changed.add(member.member_id)

    def _reconcile(self, member: ConsumerGroupMember, owners: dict[int, str], now_ms: int) -> bool:
        """Move one member toward its target, and return whether it changed. Without a target, it stays at epoch 0.

        `owners` has the member id for each owned partition. The partitions that this member takes are added to it.
        """
        target = self.target.get(member.member_id)
        if target is None or member.revoking or self._is_reconciled(member):
            return False

        # A member takes no new partitions until it has released those that are not in its target.
        surplus = member.assigned - target
        if surplus:
            member.assigned -= surplus
            member.revoking = surplus
            member.state = MemberState.UNREVOKED_PARTITIONS
            member.deadline_ms = now_ms + member.rebalance_timeout_ms
            return True

        available = frozenset(partition for partition in target if owners.get(partition) in (None, member.member_id))
        state = MemberState.STABLE if available == target else MemberState.UNRELEASED_PARTITIONS
        if member.epoch == self.target_epoch and member.assigned == available and member.state == state:
            return False

        owners.update(dict.fromkeys(available, member.member_id))
        member.epoch = self.target_epoch
        member.assigned = available
        member.state = state
        member.deadline_ms = None
        return True

    def _is_reconciled(self, member: ConsumerGroupMember) -> bool:
        """Return whether a member has reached its target. One that is away has nothing to reconcile."""
        if member.is_away:
            return True
        is_at_target = member.epoch == self.target_epoch and member.state is MemberState.STABLE
        return is_at_target and member.assigned == self.target.get(member.member_id)


def _duplicates(relation: str, partitions_by_member: Mapping[str, Partitions]) -> Iterable[str]:
    """Yield a message for each partition that two members have. `relation` is a phrase such as "the target of"."""
    owners: dict[int, str] = {}
    for member_id, partitions in partitions_by_member.items():
        for partition in partitions:
            first_owner = owners.setdefault(partition, member_id)
            if first_owner != member_id:
                yield f"partition {partition} is {relation} {first_owner} and {member_id}"


def _common_assignors(preferences: Iterable[tuple[str, ...]]) -> frozenset[str]:
    """Return the listed assignors that all members accept. A member that lists none accepts any.

    Every process can run the built-in assignors, so among these a name is only a vote, as in KIP-848.
    """
    restrictions = [frozenset(names) for names in preferences if names]
    listed = frozenset[str]().union(*restrictions)
    if listed.issubset(ASSIGNORS):
        return listed
    return frozenset.intersection(*restrictions)


def _vote(preferences: Iterable[tuple[str, ...]]) -> str | None:
    """Return the assignor with the most votes, breaking ties by name, or None if all members accept any.

    Each member votes for the first assignor in its list that all members accept.
    """
    preferences = [names for names in preferences if names]
    candidates = _common_assignors(preferences)
    votes = []
    for names in preferences:
        favorite = next(name for name in names if name in candidates)
        votes.append(favorite)
    return max(sorted(candidates), key=votes.count, default=None)


def _no_common_assignor_message(group_id: str, preferences: Iterable[tuple[str, ...]]) -> str:
    distinct_lists = [", ".join(names) for names in dict.fromkeys(preferences) if names]
    description = "; ".join(distinct_lists)
    return (
        f"the members of group {group_id!r} have no assignment strategy in common ({description}): set "
        "this member's partition_assignment_strategy to one that the others support"
    )
