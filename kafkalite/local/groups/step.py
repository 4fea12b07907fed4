"""One step of a group: apply events in one write transaction, and return the changed records.

Every change raises the group's page epoch, at least to the number of its transaction. A member compares the epoch each
time that it takes records.

Sometimes the step itself takes a partition from a member: when no record of the partition is in flight, and the member
is passive. So two members in one thread do not wait for each other. The order of reads and writes makes this safe. The
step raises the epoch, then reads the member's file. The member marks a partition as in flight, then reads the epoch.
Each calls `memory_barrier` in between.

A step that takes a partition from a member also commits the member's confirmed position there, from its file. So no
confirmed record is repeated, whether the member releases the partition, leaves, or was killed, unless the sends that
followed its delivery are not stored yet.

The epoch is raised only under WRITE. An increment in shared memory is a read and a write, so without the lock a
concurrent step's increment could be lost.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from kafkalite.formats.codec.internal_records import OffsetCommits
from kafkalite.local.groups.events import NONE, Event, Gone, Owns, Partitions
from kafkalite.local.groups.group_log import LoadedGroup, committed_offset, store_deadlines
from kafkalite.local.groups.state_machine import GroupStateMachine
from kafkalite.storage.internal_logs import KeyedRecord
from kafkalite.system import clock
from kafkalite.system.barrier import memory_barrier
from kafkalite.system.member_file import HEARTBEAT, IN_FLIGHT, PASSIVE, MemberFiles, file_name
from kafkalite.system.shared_page import SharedPage


@dataclass(slots=True)
class StepResult:
    """The result of a step: records to append, whether the group changed, members that are removed or away."""

    records: list[KeyedRecord] = field(default_factory=list)
    is_changed: bool = False
    gone: list[str] = field(default_factory=list)
    away: list[str] = field(default_factory=list)

    def deactivate_files(self, files: MemberFiles) -> None:
        """Mark the files of removed and away members as inactive, and delete the former. Call this after the commit.

        A heartbeat of 0 stops further heartbeats, and keeps other processes from reporting the member as dead.
        """
        for member_id in [*self.gone, *self.away]:
            file = files.find(member_id)
            if file is not None:
                file.words[HEARTBEAT] = 0
        for member_id in self.gone:
            files.remove(file_name(member_id))


def step(
    loaded: LoadedGroup, events: Sequence[Event], files: MemberFiles, page: SharedPage, epoch_cell: int
) -> StepResult:
    """Apply events to a group, and return what the caller must commit. Requires WRITE. Raises `GroupError`.

    `epoch_cell` is the index of the group's epoch in the shared page.
    """
    group = loaded.group
    now_ms = clock.awake_ms()
    owned_before = _owned_by_member(group)
    members_before = set(group.members)
    revoking_before = {member.member_id: member.revoking for member in group.members.values()}

    _remove_exited(group, files, now_ms)
    for event in events:
        group.step(event, now_ms)

    result = StepResult()
    if group.changed:
        result.is_changed = True
        # The epoch grows by at least one, because the number of a failed transaction is used again by the next one.
        page.epochs[epoch_cell] = max(page.epochs[epoch_cell] + 1, loaded.snapshot.version())
        # Either a member sees the new epoch before it delivers, or this step sees that its partition is in flight.
        memory_barrier()
        _revoke_idle_partitions(group, files, now_ms)

    owned_after = _owned_by_member(group)
    _clear_gained(files, owned_before, owned_after)

    # A member restarts a partition that it has released, even if this step returns it. So that counts as lost too.
    for member_id in owned_after:
        released = revoking_before.get(member_id, NONE) - group.members[member_id].revoking
        owned_after[member_id] -= released
    for member_id, owned in owned_before.items():
        lost = owned - owned_after.get(member_id, NONE)
        if lost:
            result.records += confirmed_offset_records(loaded, files, member_id, lost)

    result.records += loaded.changes()
    result.gone = sorted(members_before - group.members.keys())
    result.away = [member_id for member_id, member in group.members.items() if member.is_away]
    # The group's records have no field for deadlines, so those go into the members' files.
    store_deadlines(group, files)
    return result


def _owned_by_member(group: GroupStateMachine) -> dict[str, Partitions]:
    """Return each member's partitions by member id. Members that are away are omitted, because they confirm nothing."""
    return {member.member_id: member.owned for member in group.members.values() if not member.is_away}


def _clear_gained(files: MemberFiles, before: Mapping[str, Partitions], after: Mapping[str, Partitions]) -> None:
    """Clear the positions that members still have in partitions that come back: another member may have rewound them.

    This must happen under WRITE: right after the commit, a member may confirm new positions there.
    """
    for member_id, owned in after.items():
        gained = owned - before.get(member_id, NONE)
        file = files.find(member_id) if gained else None
        if file is not None:
            file.clear(gained)


def _remove_exited(group: GroupStateMachine, files: MemberFiles, now_ms: int) -> None:
    """Report members whose files are gone to the group: they have exited unnoticed."""
    present_members = _owned_by_member(group)
    if not present_members:
        return
    file_names = files.names()
    for member_id in present_members:
        if file_name(member_id) not in file_names:
            group.step(Gone(member_id), now_ms)


def _revoke_idle_partitions(group: GroupStateMachine, files: MemberFiles, now_ms: int) -> None:
    """On behalf of passive members, release the partitions that they must revoke, except those in flight."""
    for member in list(group.members.values()):
        file = files.find(member.member_id) if member.revoking else None
        if file is None or not file.words[PASSIVE]:
            continue
        # `IN_FLIGHT` has one log id. `Owns` is a heartbeat, which releases the revoked partitions that it omits.
        in_flight = member.revoking & {file.words[IN_FLIGHT]}
        if in_flight != member.revoking:
            group.step(Owns(member.member_id, member.epoch, member.assigned | in_flight), now_ms)


def confirmed_offset_records(
    loaded: LoadedGroup, files: MemberFiles, member_id: str, logs: Partitions
) -> list[KeyedRecord]:
    """Return the records that commit a member's confirmed positions in these partitions. Requires WRITE.

    They never move a committed offset back.
    """
    file = files.find(member_id)
    encoder = OffsetCommits(loaded.group.group_id)
    if file is None:
        return []

    records: list[KeyedRecord] = []
    # `committable` lowers the confirmed positions to those whose sends are stored.
    for log_id, offset in file.committable().items():
        owner = loaded.topics.owner(log_id) if log_id in logs else None
        if owner is None:
            continue
        topic, number = owner
        committed = committed_offset(loaded.snapshot, encoder, topic, number)
        if committed is None or committed < offset:
            value = encoder.value(offset, clock.now_ms(), topic_id=topic.topic_id)
            records.append((encoder.key(topic.name, number), value))
    return records
