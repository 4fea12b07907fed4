"""The invariants of a consumer group, which must hold after every step, and its state as data."""

from collections.abc import Iterable
from typing import Any

from kafkalite.local.groups.events import NONE, ConsumerGroupMember, MemberPhase, MemberState, Partitions
from kafkalite.local.groups.state_machine import GroupStateMachine, _duplicates


def violations(group: GroupStateMachine) -> list[str]:
    """Return the violations of the rule that a partition has one owner. There should never be any."""
    problems = [problem for member in group.members.values() for problem in _problems(group, member)]
    problems += _duplicates("owned by", {member.member_id: member.owned for member in group.members.values()})
    problems += _duplicates("the target of", group.target)
    instances = [member.instance_id for member in group.members.values() if member.instance_id is not None]
    problems += [f"instance id {name} is used twice" for name in {*instances} if instances.count(name) > 1]
    if group.target_epoch > group.epoch or group.target.keys() - group.members.keys():
        problems.append(f"the target of epoch {group.target_epoch} is not of this group at {group.epoch}")
    return problems


def _problems(group: GroupStateMachine, member: ConsumerGroupMember) -> Iterable[str]:
    """Yield the inconsistencies between a member's state and its partitions."""
    name = member.member_id
    target = group.target.get(member.member_id)
    if member.epoch > group.target_epoch or not member.previous_epoch <= max(member.epoch, group.target_epoch):
        yield f"{name}: epoch {member.epoch} beyond the target's, {group.target_epoch}"
    if member.assigned & member.revoking:
        yield f"{name}: both assigned and revoking {sorted(member.assigned & member.revoking)}"
    if bool(member.revoking) != (member.phase is MemberPhase.UNREVOKED):
        yield f"{name}: {member.phase}, giving up {sorted(member.revoking)}"
    if (member.deadline_ms is None) != (member.allowed_ms is None):
        yield f"{name}: {member.phase}, with the deadline {member.deadline_ms}"
    if member.is_away and member.instance_id is None:
        yield f"{name}: away, and has no instance id to come back by"
    if target is None and (member.assigned or member.epoch > 0):
        yield f"{name}: at epoch {member.epoch} with {sorted(member.assigned)}, and has no target"
    if target is not None and member.phase is not MemberPhase.UNREVOKED:
        yield from _unreconciled(group, member, target)


def _unreconciled(group: GroupStateMachine, member: ConsumerGroupMember, target: Partitions) -> Iterable[str]:
    """Yield the ways in which a member could have advanced but did not."""
    missing = target - member.assigned
    if member.assigned - target:
        yield f"{member.member_id}: has {sorted(member.assigned - target)} beyond its target"
    if member.is_away:
        return
    if member.epoch != group.target_epoch or bool(missing) != (member.state is MemberState.UNRELEASED_PARTITIONS):
        yield f"{member.member_id}: {member.state} at epoch {member.epoch}, and lacks {sorted(missing)}"
    for partition in missing:
        if group.owner(partition) is None:
            yield f"{member.member_id}: waits for {partition}, which nobody has"


def description(group: GroupStateMachine) -> dict[str, Any]:
    """Return the group as human-readable data."""
    return {
        "group": group.group_id, "state": str(group.state), "epoch": group.epoch, "target epoch": group.target_epoch,
        "members": {
            member.member_id: {
                "epoch": member.epoch, "state": str(member.phase), "topics": sorted(member.subscribed_topics),
                "assigned": sorted(member.assigned), "revoking": sorted(member.revoking),
                "target": sorted(group.target.get(member.member_id, NONE)),
            }
            for member in group.members.values()
        },
    }  # fmt: skip
