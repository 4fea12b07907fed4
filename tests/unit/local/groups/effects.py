"""What an event does to a group, found by comparing its state before and after."""

from dataclasses import dataclass, replace

from kafkalite.local.groups.events import ConsumerGroupMember, Event, MemberState, Partitions
from kafkalite.local.groups.state_machine import GroupStateMachine


@dataclass(frozen=True)
class Assigned:
    member_id: str
    epoch: int
    assigned: Partitions
    revoking: Partitions


@dataclass(frozen=True)
class MemberRemoved:
    member_id: str
    owned: Partitions


@dataclass(frozen=True)
class NeedsTarget:
    epoch: int


Effect = Assigned | MemberRemoved | NeedsTarget


def effects_of(group: GroupStateMachine, event: Event, now_ms: int) -> list[Effect]:
    before = {name: replace(member) for name, member in group.members.items()}
    asked = group.epoch, group.target_deadline_ms
    group.step(event, now_ms)
    changes: list[Effect] = [
        MemberRemoved(name, member.owned) for name, member in before.items() if name not in group.members
    ]
    if group.target_deadline_ms is not None and asked != (group.epoch, group.target_deadline_ms):
        changes.append(NeedsTarget(group.epoch))
    for name, current in group.members.items():
        if not current.is_away and _assignment(current) != _assignment(before.get(name, ConsumerGroupMember(name, ()))):
            changes.append(Assigned(name, current.epoch, current.assigned, current.revoking))
    return changes


def _assignment(member: ConsumerGroupMember) -> tuple[int, Partitions, MemberState]:
    return member.epoch, member.assigned, member.state
