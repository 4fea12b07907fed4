"""One step of a group: apply events in one write transaction, and return the changed records.

Every change raises the group's epoch in the shared page, at least to the number of its transaction. A member compares
the epoch before each run of records.

Sometimes the step itself takes a partition from a member: when no record of the partition is in flight, and the member
has no callbacks. So two members in one thread do not wait for each other. The order of reads and writes makes this
safe. The step raises the epoch, then reads the member's file. The member marks a partition as in flight, then reads the
epoch. Each calls `memory_barrier` in between.

A step that takes a partition from a member also commits the member's confirmed position there, from its file. So no
confirmed record is repeated, whether the member releases the partition, leaves, or was killed, unless the sends that
followed its delivery are not stored yet.

The epoch is raised only under WRITE. An increment in shared memory is a read and a write, so without the lock a
concurrent step's increment could be lost.
"""

import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from kafkalite.formats.codec.internal_records import OffsetCommits
from kafkalite.local.groups.events import NONE, Event, Gone, Owns, Partitions
from kafkalite.local.groups.group_log import LoadedGroup, committed_offset, store_deadlines
from kafkalite.local.groups.state_machine import GroupStateMachine
from kafkalite.storage.internal_logs import KeyedRecord
from kafkalite.system import clock
from kafkalite.system.member_file import HEARTBEAT, IN_FLIGHT, PASSIVE, MemberFiles, file_name
from kafkalite.system.shared_page import SharedPage

_barrier = threading.Lock()


def memory_barrier() -> None:
    """Make earlier writes visible before later reads: taking a lock is a full memory barrier."""
    with _barrier:
        pass


@dataclass(slots=True)
class StepResult:
    """The result of a step: records to append, whether the group changed, members that are removed or away."""

    records: list[KeyedRecord] = field(default_factory=list)
    is_changed: bool = False
    gone: list[str] = field(default_factory=list)
    away: list[str] = field(default_factory=list)

    def deactivate_files(self, files: MemberFiles) -> None:
        """Mark the files of these members as inactive after the commit, so that no process reads them anymore."""
        for member_id in [*self.gone, *self.away]:
            file = files.find(member_id)
            if file is not None:
                file.words[HEARTBEAT] = 0
        for member_id in self.gone:
            files.remove(file_name(member_id))


def step(loaded: LoadedGroup, events: Sequence[Event], files: MemberFiles, page: SharedPage, slot: int) -> StepResult:
    """Step a group, under WRITE. Raises `GroupError`."""
    group, now = loaded.group, clock.awake_ms()
    before, members = _owned(group), set(group.members)
    revoking = {one.member_id: one.revoking for one in group.members.values()}
    _remove_exited(group, files, now)
    for event in events:
        group.step(event, now)
    stepped = StepResult()
    if group.changed:
        stepped.is_changed = True
        # At least one more than before: a failed transaction leaves its number to the next one.
        page.epochs[slot] = max(page.epochs[slot] + 1, loaded.snapshot.version())
        memory_barrier()
        _move_idle(group, files, now)
    after = _owned(group)
    _clear_gained(files, before, after)
    for name in after:  # a member restarts a partition that it had to revoke, even if this step returns it
        after[name] -= revoking.get(name, NONE) - group.members[name].revoking
    lost = {name: owned - after.get(name, NONE) for name, owned in before.items()}
    kept = [
        record for name, logs in lost.items() if logs for record in confirmed_offset_records(loaded, files, name, logs)
    ]
    stepped.records = [*kept, *loaded.changes()]
    stepped.gone = sorted(members - group.members.keys())
    stepped.away = [name for name, member in group.members.items() if member.is_away]
    store_deadlines(group, files)
    return stepped


def _owned(group: GroupStateMachine) -> dict[str, Partitions]:
    """Return each member's partitions by member id. Absent members are omitted, because they confirm nothing."""
    return {one.member_id: one.owned for one in group.members.values() if not one.is_away}


def _clear_gained(files: MemberFiles, before: Mapping[str, Partitions], after: Mapping[str, Partitions]) -> None:
    """Clear the positions that members still have in partitions that come back: another member may have rewound them.

    This must happen under WRITE: right after the commit, a member may confirm new positions there.
    """
    for member_id, owned in after.items():
        gained = owned - before.get(member_id, NONE)
        file = files.find(member_id) if gained else None
        if file is not None:
            file.clear(gained)


def _remove_exited(group: GroupStateMachine, files: MemberFiles, now: int) -> None:
    """Report members whose files are gone to the group: they have exited unnoticed."""
    present = _owned(group)
    names = files.names() if present else set()
    for member_id in present:
        if file_name(member_id) not in names:
            group.step(Gone(member_id), now)


def _move_idle(group: GroupStateMachine, files: MemberFiles, now: int) -> None:
    """Take partitions from passive members, except the one in flight."""
    for member in list(group.members.values()):
        file = files.find(member.member_id) if member.revoking else None
        if file is None or not file.words[PASSIVE]:
            continue
        kept = member.revoking & {file.words[IN_FLIGHT]}
        if kept != member.revoking:
            group.step(Owns(member.member_id, member.epoch, member.assigned | kept), now)


def confirmed_offset_records(
    loaded: LoadedGroup, files: MemberFiles, member_id: str, logs: Partitions
) -> list[KeyedRecord]:
    """Return the records that commit a member's confirmed positions in these partitions. Requires WRITE."""
    file, encoder = files.find(member_id), OffsetCommits(loaded.group.group_id)
    records: list[KeyedRecord] = []
    for log_id, offset in file.committable().items() if file is not None else ():
        owner = loaded.topics.owner(log_id) if log_id in logs else None
        if owner is None:
            continue
        topic, number = owner
        before = committed_offset(loaded.snapshot, encoder, topic, number)
        if before is None or before < offset:
            value = encoder.value(offset, clock.now_ms(), topic_id=topic.topic_id)
            records.append((encoder.key(topic.name, number), value))
    return records
