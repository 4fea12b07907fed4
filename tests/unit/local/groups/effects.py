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
    found: list[Effect] = [MemberRemoved(name, one.owned) for name, one in before.items() if name not in group.members]
    if group.target_deadline_ms is not None and asked != (group.epoch, group.target_deadline_ms):
        found.append(NeedsTarget(group.epoch))
    for name, one in group.members.items():
        if not one.is_away and _assignment(one) != _assignment(before.get(name, ConsumerGroupMember(name, ()))):
            found.append(Assigned(name, one.epoch, one.assigned, one.revoking))
    return found


def _assignment(member: ConsumerGroupMember) -> tuple[int, Partitions, MemberState]:
    return member.epoch, member.assigned, member.state
