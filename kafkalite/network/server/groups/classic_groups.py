"""The classic groups that a server serves: each is a state machine (`classic_state_machine`), recorded in the store.

Only one process serves a store, so there is only one `ClassicGroups`. It keeps the groups in memory that have members
or will have some soon. A group is recorded at its first JoinGroup, and before the responses that depend on it are sent.
If that fails, all its members must rejoin, and the group is loaded from its last record. After a restart its members
have a full session timeout to return.
"""

from collections.abc import Callable, Iterable
from functools import partial

from kafkalite.backend.operation import Append
from kafkalite.errors import GroupNotEmptyError, KafkaliteError
from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.local.groups import admin, classic_log
from kafkalite.local.groups.member import member_id_prefix
from kafkalite.local.share_groups.membership import is_share_group
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.groups.admission import Admission, MemberKey, Peer
from kafkalite.network.server.groups.classic_events import (
    AssignmentProtocol,
    ClassicGroupState,
    ClassicHeartbeat,
    ClassicJoin,
    ClassicLeave,
    ClassicResponse,
    ClassicSync,
    ClassicTick,
    Event,
    JoinResult,
    LeavingMember,
    refused,
)
from kafkalite.network.server.groups.classic_state_machine import ClassicGroup
from kafkalite.network.server.groups.offsets import Offsets, Write, commit
from kafkalite.runtime.log import Outage
from kafkalite.storage import internal_logs
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock, disk


def new_member_id(client_id: str) -> str:
    """Return a unique member id."""
    return f"{member_id_prefix(client_id)}-{disk.random_bytes(16).hex()}"


def _size(protocols: Iterable[AssignmentProtocol]) -> int:
    return sum(len(protocol.name) + len(protocol.metadata) for protocol in protocols)


def _refuse_share_group(group_id: str, snapshot: Snapshot) -> None:
    if is_share_group(snapshot, group_id):
        raise GroupNotEmptyError(f"group {group_id!r} is a share group, which has no committed offsets")


class ClassicGroups:
    """The classic groups of a store. Not thread-safe."""

    def __init__(self, engine: Engine, initial_delay_ms: int = 0) -> None:
        self._engine = engine
        self._guard = Outage("checking the deadlines of a classic group", is_shared=True)
        self._initial_delay_ms = initial_delay_ms
        self._groups: dict[str, ClassicGroup] = {}
        for record in engine.read(classic_log.classic_groups):
            if record.members and not engine.read(classic_log.is_superseded, record.group_id):
                self.reload(record.group_id)
        self._admission = Admission(self._is_member, self._evict)
        self._evicted: set[MemberKey] = set()

    def get(self, group_id: str) -> ClassicGroup:
        """Return the current group, which the caller must not modify. Any thread may call this."""
        group = self._groups.get(group_id)
        if group is not None:
            return group
        record = self._engine.read(lambda snapshot: classic_log.classic_group(snapshot, group_id))
        if record is None:
            return ClassicGroup(group_id, self._initial_delay_ms)
        return ClassicGroup.load(record, clock.boot_ms(), self._initial_delay_ms)

    def is_active(self, group_id: str) -> bool:
        """Return whether a group has or awaits members."""
        return group_id in self._groups

    def reload(self, group_id: str) -> None:
        """Replace a group with its last record. No request may be waiting in it."""
        self._groups.pop(group_id, None)
        record = self._engine.read(classic_log.last_record, group_id)
        if record is not None and record.members:
            self._groups[group_id] = ClassicGroup.load(record, clock.boot_ms(), self._initial_delay_ms)

    def forget_pending(self, group_ids: Iterable[str]) -> None:
        """Forget the member ids that deleted groups have issued."""
        for group_id in group_ids:
            if self.is_active(group_id) and not self._groups[group_id].members:
                del self._groups[group_id]

    def peer(self, group_id: str, member_id: str) -> Peer | None:
        """Return a member's connection."""
        return self._admission.peer((group_id, member_id))

    def active_ids(self) -> list[str]:
        """Return the groups that have or await members. Some are not recorded yet. Any thread may call this."""
        return list(self._groups)

    def type_of(self, group_id: str) -> admin.GroupType | None:
        """Return the type of any group, or None if it does not exist. Any thread may call this."""
        recorded_type = self._engine.read(admin.group_type, group_id)
        if recorded_type is None and group_id in self._groups:
            return "Classic"
        return recorded_type

    def step(self, group_id: str, event: Event, peer: Peer | None = None) -> list[ClassicResponse]:
        """Apply a member's request, and return the responses that are due, to this request or to others.

        Raises `InvalidGroupIdError`, and `RefusalError` if the connection `peer` may not add to the server's members.
        """
        check_group_id(group_id)
        group = self.get(group_id)
        self._admit(group, event, peer)

        if isinstance(event, ClassicJoin) and group.state is ClassicGroupState.EMPTY:
            group_type = self.type_of(group_id)
            if group_type == "Share":
                return [JoinResult(event.request, ErrorCode.INCONSISTENT_GROUP_PROTOCOL)]
            is_new = group_type == "Consumer" or (group_type is None and not event.member_id)
            if is_new:
                code = self._record(group)
                if code:
                    return [JoinResult(event.request, code)]

        responses = group.step(event, clock.boot_ms())
        if group.is_changed:
            code = self._record(group)
            if code:
                with self._guard:
                    self.reload(group_id)
                return [refused(response, code) for response in responses] + group.abandon(code)

        if group.next_deadline() is None:
            self._groups.pop(group_id, None)
        else:
            self._groups[group_id] = group
        return responses

    def _admit(self, group: ClassicGroup, event: Event, peer: Peer | None) -> None:
        """Account for the memory that an event makes the server retain. Assignments count toward the leader."""
        if isinstance(event, ClassicJoin):
            member_id = event.member_id or event.new_member_id
            name_bytes = len(event.client_id) + len(event.instance_id or "") + len(event.protocol_type)
            size = name_bytes + _size(event.protocols) + self._assigned_bytes(group, member_id)
            self._admission.admit((group.group_id, member_id), peer, size)
        elif isinstance(event, ClassicSync) and event.assignments and event.member_id == group.leader:
            size = _size(group.members[event.member_id].protocols) + sum(map(len, event.assignments.values()))
            self._admission.admit((group.group_id, event.member_id), peer, size)
        else:
            self._admission.move((group.group_id, getattr(event, "member_id", "")), peer)

    @staticmethod
    def _assigned_bytes(group: ClassicGroup, member_id: str) -> int:
        if member_id != group.leader:
            return 0
        return sum(len(member.assignment) for member in group.members.values())

    def _is_member(self, key: MemberKey) -> bool:
        group_id, member_id = key
        group = self._groups.get(group_id)
        return group is not None and (member_id in group.members or member_id in group.pending)

    def _evict(self, key: MemberKey) -> None:
        """Have the next tick remove a member."""
        self._evicted.add(key)

    def tick(self, step: Callable[[str, Event], list[ClassicResponse]] | None = None) -> list[ClassicResponse]:
        """Check the deadlines of all groups, and return the responses that are due. Called a few times per second.

        The events go to `step`, or else straight to their groups.
        """
        if step is None:
            step = self.step
        now = clock.boot_ms()
        due = [group_id for group_id, group in self._groups.items() if group.is_due(now)]
        events: list[tuple[str, Event]] = [(group_id, ClassicTick()) for group_id in due]
        evicted = self._evicted
        self._evicted = set()
        events += [(group_id, ClassicLeave(None, (LeavingMember(member_id, None),))) for group_id, member_id in evicted]

        responses: list[ClassicResponse] = []
        for group_id, event in events:
            with self._guard:
                responses += step(group_id, event)
        return [response for response in responses if response.request is not None]

    def close(self) -> None:
        """Call this after the last `tick`."""
        self._guard.forget()

    def commit(
        self,
        group_id: str,
        offsets: Offsets,
        member_id: str = "",
        generation: int = -1,
        instance_id: str | None = None,
        write: Write | None = None,
    ) -> dict[TopicPartition, ErrorCode]:
        """Commit offsets for a member, or for a consumer with manually assigned partitions. Return a code for each.

        As in Kafka, this renews the member's session; a transaction does not. For the offsets of a transaction, `write`
        records them. Its producer may omit the member, and then the membership is not checked.

        Raises `InvalidGroupIdError`, `ProducerFencedError`, `TransactionStateError`.
        """
        check_group_id(group_id, may_be_empty=write is None)
        if write is not None and not member_id and generation < 0 and instance_id is None:
            return commit(
                self._engine,
                group_id,
                offsets,
                ErrorCode.NONE,
                check=partial(_refuse_share_group, group_id),
                write=write,
            )

        group = self.get(group_id)
        code = group.commit_code(member_id, generation, instance_id)
        if write is None and not code:
            group.step(ClassicHeartbeat(None, member_id, generation, instance_id), clock.boot_ms())
        elif write is not None and code is ErrorCode.REBALANCE_IN_PROGRESS:
            code = ErrorCode.NONE  # its generation is the current one
        return commit(self._engine, group_id, offsets, code, check=partial(self._refuse_commit, group_id), write=write)

    def _record(self, group: ClassicGroup) -> ErrorCode:
        """Record a group, unless another type of group has taken its id. Return the code for its members."""
        record = group.record(clock.now_ms())

        def decide(snapshot: Snapshot) -> list[Append]:
            self._refuse_taken(group.group_id, snapshot)
            return [Append(OFFSETS_LOG, internal_logs.batch_of(classic_log.records_of(snapshot, record)))]

        try:
            self._engine.decide(decide, waits=False)
        except GroupNotEmptyError:
            return ErrorCode.REBALANCE_IN_PROGRESS  # they join again, and then find the other group
        except KafkaliteError:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        group.is_changed = False
        return ErrorCode.NONE

    def _refuse_commit(self, group_id: str, snapshot: Snapshot) -> None:
        """Refuse a commit to another type of group, unless its members are still waiting for this group's."""
        if not (self.is_active(group_id) and classic_log.served_members(self._engine, snapshot, group_id)):
            self._refuse_taken(group_id, snapshot)

    def _refuse_taken(self, group_id: str, snapshot: Snapshot) -> None:
        members = admin.consumer_members(self._engine, snapshot, group_id)
        if members or is_share_group(snapshot, group_id):
            raise GroupNotEmptyError(f"group {group_id!r} is not a classic group: its members are {members}")
