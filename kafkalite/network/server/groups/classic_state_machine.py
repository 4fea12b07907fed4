"""The classic group: the JoinGroup and SyncGroup protocol, as a pure state machine (KIP-62, KIP-345, KIP-394).

The group collects its members for each generation. One of them, the group leader, computes the assignments. This module
does not read the protocol type, metadata and assignments: Kafka Connect and schema registries assign things other than
partitions.

    state                  the group                                       left by
    Empty                  has no members                                  a member that joins
    PreparingRebalance     waits until all its members have joined again   the last of them, or the timeout
    CompletingRebalance    has a new generation, and waits for the         the leader's `ClassicSync`
                           leader's assignment
    Stable                 has sent each member its assignment             a member that joins, leaves or is lost

`TRANSITIONS` (`classic_events`) is checked after each event. `step` takes an event and returns the responses that are
due: the event's own, unless it has to wait, and those that other members were waiting for. Each request is answered
once. If `is_changed`, the group must be recorded before the responses are sent. So a generation with its assignments
survives a restart. Each event comes with the time, in ms of one monotonic clock.

Where this departs from Kafka, and why:
- An empty group does not wait for further members unless `initial_delay_ms` is set. Kafka's three seconds spare big
  groups some rounds, but make every test and every first run slow.
- Kafka expects a SyncGroup even from static members that are away, and removes them after the rebalance timeout. Here
  they have their whole session timeout, which is the purpose of static members.
- Kafka never answers a request that the same member has sent again. Here it is answered, so no member waits forever.
"""

from collections.abc import Callable, Hashable, Mapping
from dataclasses import dataclass, replace
from typing import Any, ClassVar, Final

from kafkalite.formats.codec.consumer_protocol import has_to_revoke
from kafkalite.formats.codec.group_records import ClassicMember, GroupMetadata
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.groups.classic_events import (
    TRANSITIONS,
    AssignmentProtocol,
    ClassicGroupState,
    ClassicHeartbeat,
    ClassicJoin,
    ClassicLeave,
    ClassicResponse,
    ClassicSync,
    ClassicTick,
    Event,
    HeartbeatResult,
    JoinedMember,
    JoinResult,
    LeaveResult,
    LeavingMember,
    Rebalance,
    SyncResult,
)

NEW_MEMBER_TIMEOUT_MS: Final = 300_000
"""How long a new member may wait for the others without heartbeats: it cannot send any before its JoinGroup ends."""
MAX_MEMBERS: Final = 10_000


@dataclass(slots=True)
class ClassicGroupMember:
    """A member. `join` and `sync` are its requests that await a response."""

    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    protocols: tuple[AssignmentProtocol, ...]
    session_timeout_ms: int
    rebalance_timeout_ms: int
    deadline_ms: int
    """When the member is removed, unless it sends a request or is awaiting a response."""
    assignment: bytes = b""
    is_new: bool = False
    """Whether its first JoinGroup has yet to be answered."""
    owes_sync: bool = False
    """Whether it has joined the current generation, and has not sent its SyncGroup yet."""
    join: Hashable | None = None
    sync: Hashable | None = None

    def metadata(self, protocol: str | None) -> bytes:
        """Return the member's metadata for a protocol."""
        return next((offered.metadata for offered in self.protocols if offered.name == protocol), b"")

    @property
    def is_waiting(self) -> bool:
        """Whether it is awaiting a response, and so cannot send heartbeats."""
        return not self.is_new and (self.join is not None or self.sync is not None)


class ClassicGroup:
    """One classic group, kept by the server that its members talk to."""

    def __init__(self, group_id: str, initial_delay_ms: int = 0) -> None:
        self.group_id = group_id
        self.state = ClassicGroupState.EMPTY
        self.generation = 0
        self.protocol_type = ""
        self.protocol: str | None = None
        self.leader: str | None = None
        self.members: dict[str, ClassicGroupMember] = {}
        self.pending: dict[str, int] = {}
        """Member ids that were issued but have not joined yet, with their session deadlines."""
        self.is_changed = False
        """Whether the group must be recorded. The caller resets this after recording it."""
        self._initial_delay_ms = initial_delay_ms
        self._deadline_ms: int | None = None
        """When a phase ends: the wait for members, or for their `ClassicSync`."""
        self._delay_left_ms: int | None = None
        """For a group that was empty: how much longer it may wait for further members."""
        self._has_grown = False
        """Whether a member was added during the current initial delay."""
        self._responses: list[ClassicResponse] = []

    @classmethod
    def load(cls, record: GroupMetadata, now_ms: int, initial_delay_ms: int = 0) -> "ClassicGroup":
        """Load a recorded group; its members get a full session timeout. Without a leader they have to rebalance."""
        group = cls(record.group_id, initial_delay_ms)
        group.generation = record.generation
        group.protocol_type = record.protocol_type
        group.protocol = record.protocol
        group.leader = record.leader
        group.members = {
            member.member_id: ClassicGroupMember(
                member_id=member.member_id,
                instance_id=member.group_instance_id,
                client_id=member.client_id,
                client_host=member.client_host,
                protocols=(AssignmentProtocol(record.protocol or "", member.subscription),),
                session_timeout_ms=member.session_timeout_ms,
                rebalance_timeout_ms=member.rebalance_timeout_ms,
                deadline_ms=now_ms + member.session_timeout_ms,
                assignment=member.assignment,
            )
            for member in record.members
        }

        group.state = ClassicGroupState.STABLE if group.members else ClassicGroupState.EMPTY
        if group.members and group.leader is None:
            group.leader = next(iter(group.members))
            group._wait_for_members(now_ms)
        return group

    def record(self, now_ms: int) -> GroupMetadata:
        """Return the group's record. `now_ms` is wall-clock time."""
        return GroupMetadata(
            group_id=self.group_id,
            protocol_type=self.protocol_type,
            generation=self.generation,
            protocol=self.protocol,
            leader=self.leader,
            current_state_timestamp_ms=now_ms,
            members=tuple(
                ClassicMember(
                    member_id=member.member_id,
                    group_instance_id=member.instance_id,
                    client_id=member.client_id,
                    client_host=member.client_host,
                    rebalance_timeout_ms=member.rebalance_timeout_ms,
                    session_timeout_ms=member.session_timeout_ms,
                    subscription=member.metadata(self.protocol),
                    assignment=member.assignment,
                )
                for member in self.members.values()
            ),
        )

    def next_deadline(self) -> int | None:
        """Return when the next `ClassicTick` is due, in ms, or None if there is no deadline."""
        deadlines = [member.deadline_ms for member in self.members.values() if not member.is_waiting]
        deadlines += self.pending.values()
        if self._deadline_ms is not None:
            deadlines.append(self._deadline_ms)
        return min(deadlines, default=None)

    def is_due(self, now_ms: int) -> bool:
        """Return whether a deadline has passed."""
        deadline_ms = self.next_deadline()
        return deadline_ms is not None and deadline_ms <= now_ms

    # Events

    def step(self, event: Event, now_ms: int) -> list[ClassicResponse]:
        """Apply one event, and return the responses that are due."""
        before = self.state
        self.HANDLERS[type(event)](self, event, now_ms)
        assert self.state in TRANSITIONS[before, type(event)], f"{before}: {event} led to {self.state}"
        return self._take_responses()

    def commit_code(self, member_id: str, generation: int, instance_id: str | None = None) -> ErrorCode:
        """Return the error code for a member's commit. ("", -1) is a consumer with manually assigned partitions."""
        if generation < 0 and not self.members:
            return ErrorCode.NONE
        code = self._refusal(member_id, instance_id, generation)
        if not code and self.state is ClassicGroupState.COMPLETING:
            return ErrorCode.REBALANCE_IN_PROGRESS
        return code

    def abandon(self, code: ErrorCode) -> list[ClassicResponse]:
        """Fail all waiting requests, because the group is being discarded or reloaded."""
        for member in self.members.values():
            self._fail_waiting(member, code)
        return self._take_responses()

    def _take_responses(self) -> list[ClassicResponse]:
        responses = self._responses
        self._responses = []
        return responses

    def _join(self, event: ClassicJoin, now_ms: int) -> None:
        """Handle a JoinGroup of a pending, known, restarted static, or new member.

        With `must_know_id` (KIP-394), a new member that is not static only gets its id, and must join again with that.
        """
        code = self._join_refusal(event)
        static = self._static(event.instance_id)
        if code:
            self._responses.append(JoinResult(event.request, code, event.member_id))
        elif event.member_id in self.pending:
            del self.pending[event.member_id]
            self._add(event, event.member_id, now_ms)
        elif event.member_id:
            self._join_again(self.members[event.member_id], event, now_ms)
        elif static is not None:
            self._replace(static, event, now_ms)
        elif event.instance_id is None and event.must_know_id:
            self.pending[event.new_member_id] = now_ms + event.session_timeout_ms
            self._responses.append(JoinResult(event.request, ErrorCode.MEMBER_ID_REQUIRED, event.new_member_id))
        else:
            self._add(event, event.new_member_id, now_ms)

    def _join_refusal(self, event: ClassicJoin) -> ErrorCode:
        """Return the error code for a JoinGroup, or `NONE` if the member may join."""
        is_pending = event.member_id in self.pending and event.instance_id is None
        if event.member_id and not is_pending:
            code = self._refusal(event.member_id, event.instance_id)
            if code:
                return code
        elif not is_pending and len(self.members) + len(self.pending) >= MAX_MEMBERS:
            return ErrorCode.GROUP_MAX_SIZE_REACHED

        has_same_type = event.protocol_type == self.protocol_type or not self.members
        common = self._common()
        has_common = common is None or any(protocol.name in common for protocol in event.protocols)
        if not (event.protocol_type and event.protocols and has_same_type and has_common):
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        return ErrorCode.NONE

    def _add(self, event: ClassicJoin, member_id: str, now_ms: int) -> None:
        """Add a member, and start a rebalance. The first member leads, and sets the group's protocol type."""
        if not self.members:
            self.protocol_type = event.protocol_type
            self.leader = member_id
        self.members[member_id] = ClassicGroupMember(
            member_id,
            event.instance_id,
            event.client_id,
            event.client_host,
            event.protocols,
            event.session_timeout_ms,
            event.rebalance_timeout_ms,
            now_ms + NEW_MEMBER_TIMEOUT_MS,
            is_new=True,
            join=event.request,
        )
        self._has_grown = True
        self._start_rebalance(now_ms)

    def _join_again(self, member: ClassicGroupMember, event: ClassicJoin, now_ms: int) -> None:
        """Repeat a response that a member missed. Rebalance if the member has changed, or leads a stable group."""
        is_follower = self.state is ClassicGroupState.STABLE and member.member_id != self.leader
        if member.protocols == event.protocols and (is_follower or self.state is ClassicGroupState.COMPLETING):
            self._responses.append(self._generation(member, event.request))
        else:
            self._update(member, event, now_ms)
            self._start_rebalance(now_ms)

    def _update(self, member: ClassicGroupMember, event: ClassicJoin, now_ms: int) -> None:
        """Adopt a member's new JoinGroup. An earlier one that is still waiting is answered with an error."""
        if member.join is not None:
            self._responses.append(JoinResult(member.join, ErrorCode.REBALANCE_IN_PROGRESS, member.member_id))
        member.join = event.request
        member.protocols = event.protocols
        member.session_timeout_ms = event.session_timeout_ms
        member.rebalance_timeout_ms = event.rebalance_timeout_ms
        member.deadline_ms = now_ms + (NEW_MEMBER_TIMEOUT_MS if member.is_new else member.session_timeout_ms)

    def _replace(self, member: ClassicGroupMember, event: ClassicJoin, now_ms: int) -> None:
        """Replace a restarted static member. Its previous member id is fenced from now on."""
        self._fail_waiting(member, ErrorCode.FENCED_INSTANCE_ID)
        previous_leader = self.leader
        is_leader = previous_leader == member.member_id
        member.member_id = event.new_member_id
        self.members = {other.member_id: other for other in self.members.values()}
        if is_leader:
            self.leader = event.new_member_id

        # In a cooperative rebalance, a revoked partition gets its new owner only when the old one rejoins. Apache Kafka
        # forgets that if the old one restarts instead, and leaves the partition unread.
        owes_rejoin = self.protocol_type == "consumer" and has_to_revoke(
            member.metadata(self.protocol), member.assignment
        )
        self._update(member, event, now_ms)
        if self.state is not ClassicGroupState.STABLE or self._vote() != self.protocol or owes_rejoin:
            self._start_rebalance(now_ms)
            return

        self.is_changed = True
        member.join = None
        result = self._generation(member, event.request)
        if event.can_skip_assignment:
            self._responses.append(replace(result, skips_assignment=is_leader))
        else:  # a returning leader would compute a new assignment
            self._responses.append(replace(result, leader=previous_leader or "", members=()))

    def _sync(self, event: ClassicSync, now_ms: int) -> None:
        """Handle a SyncGroup. The leader's has the assignments, and the other members wait until it has arrived."""
        code = self._sync_refusal(event)
        if code:
            self._responses.append(SyncResult(event.request, code))
            return

        member = self.members[event.member_id]
        if member.sync is not None:
            self._responses.append(SyncResult(member.sync, ErrorCode.REBALANCE_IN_PROGRESS))
        member.sync = event.request
        member.owes_sync = False

        if self.state is ClassicGroupState.COMPLETING and event.member_id == self.leader:
            for assignee in self.members.values():
                assignee.assignment = event.assignments.get(assignee.member_id, b"")
                if assignee.sync is not None:
                    assignee.deadline_ms = now_ms + assignee.session_timeout_ms
            self.state = ClassicGroupState.STABLE
            self.is_changed = True
        if self.state is ClassicGroupState.STABLE:
            self._send_assignments()

    def _sync_refusal(self, event: ClassicSync) -> ErrorCode:
        """Return the error code for a SyncGroup, or `NONE` if the member may wait for its assignment."""
        code = self._refusal(event.member_id, event.instance_id, event.generation)
        if code:
            return code
        if event.protocol_type not in (None, self.protocol_type) or event.protocol not in (None, self.protocol):
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        if self.state is ClassicGroupState.PREPARING:
            return ErrorCode.REBALANCE_IN_PROGRESS
        return ErrorCode.NONE

    def _heartbeat(self, event: ClassicHeartbeat, now_ms: int) -> None:
        code = self._refusal(event.member_id, event.instance_id, event.generation)
        if not code:
            member = self.members[event.member_id]
            member.deadline_ms = now_ms + member.session_timeout_ms
            if self.state is ClassicGroupState.PREPARING:
                code = ErrorCode.REBALANCE_IN_PROGRESS
        self._responses.append(HeartbeatResult(event.request, code))

    def _leave(self, event: ClassicLeave, now_ms: int) -> None:
        count_before = len(self.members)
        codes = tuple(self._leave_one(leaving) for leaving in event.members)
        self._responses.append(LeaveResult(event.request, codes))
        self._handle_departure(len(self.members) < count_before, now_ms)

    def _leave_one(self, leaving: LeavingMember) -> ErrorCode:
        """Remove a member, or a pending id. A static member may be named by its instance id alone."""
        if self.pending.pop(leaving.member_id, None) is not None:
            return ErrorCode.NONE
        static = self._static(leaving.instance_id)
        member_id = leaving.member_id
        if not member_id and static is not None:
            member_id = static.member_id
        code = self._refusal(member_id, leaving.instance_id)
        if not code:
            self._remove(self.members[member_id])
        return code

    def _tick(self, _: ClassicTick, now_ms: int) -> None:
        """Remove members whose session or SyncGroup is overdue, and end the wait for members if it has expired."""
        self.pending = {member_id: end_ms for member_id, end_ms in self.pending.items() if end_ms > now_ms}

        lost = [member for member in self.members.values() if member.deadline_ms <= now_ms and not member.is_waiting]
        if self._is_expired(now_ms) and self.state is not ClassicGroupState.PREPARING:
            lost += [member for member in self.members.values() if member.owes_sync and member not in lost]
            self._deadline_ms = None
        for member in lost:
            self._remove(member)
        self._handle_departure(bool(lost), now_ms)

        if self._is_expired(now_ms) and self.state is ClassicGroupState.PREPARING:
            self._end_wait(now_ms)

    def _is_expired(self, now_ms: int) -> bool:
        return self._deadline_ms is not None and self._deadline_ms <= now_ms

    def _rebalance(self, _: Rebalance, now_ms: int) -> None:
        if self.state in (ClassicGroupState.COMPLETING, ClassicGroupState.STABLE):
            self._start_rebalance(now_ms)

    HANDLERS: ClassVar[Mapping[type[Event], Callable[["ClassicGroup", Any, int], None]]] = {
        ClassicJoin: _join,
        ClassicSync: _sync,
        ClassicHeartbeat: _heartbeat,
        ClassicLeave: _leave,
        ClassicTick: _tick,
        Rebalance: _rebalance,
    }

    # Consequences

    def _start_rebalance(self, now_ms: int) -> None:
        """Start a rebalance, because the members or their protocols have changed."""
        if self.state is ClassicGroupState.EMPTY:
            self._wait_for_members(now_ms)
            delay_ms = min(self._initial_delay_ms, self._max_rebalance_ms)
            if delay_ms:
                self._deadline_ms = now_ms + delay_ms
                self._delay_left_ms = self._max_rebalance_ms - delay_ms
                self._has_grown = False
        elif self.state is not ClassicGroupState.PREPARING:
            for member in self.members.values():
                member.owes_sync = False
                if member.sync is not None:
                    self._responses.append(SyncResult(member.sync, ErrorCode.REBALANCE_IN_PROGRESS))
                    member.sync = None
                    member.deadline_ms = now_ms + member.session_timeout_ms
            self._wait_for_members(now_ms)
        self._continue_if_complete(now_ms)

    def _handle_departure(self, is_member_lost: bool, now_ms: int) -> None:
        if self.state is ClassicGroupState.PREPARING:
            self._continue_if_complete(now_ms)
        elif is_member_lost:
            self._start_rebalance(now_ms)

    def _wait_for_members(self, now_ms: int) -> None:
        self.state = ClassicGroupState.PREPARING
        self._deadline_ms = now_ms + self._max_rebalance_ms

    def _continue_if_complete(self, now_ms: int) -> None:
        """Begin the next generation if all members have joined, unless the initial delay is still running."""
        is_complete = not self.pending and all(member.join is not None for member in self.members.values())
        if is_complete and self._delay_left_ms is None:
            self._begin_generation(now_ms)

    def _end_wait(self, now_ms: int) -> None:
        """End the wait for members. A group that was empty waits again as long as members arrive."""
        if self._delay_left_ms and self._has_grown:
            delay_ms = min(self._initial_delay_ms, self._delay_left_ms)
            self._deadline_ms = now_ms + delay_ms
            self._delay_left_ms -= delay_ms
            self._has_grown = False
        else:
            self._begin_generation(now_ms)

    def _begin_generation(self, now_ms: int) -> None:
        """Begin a generation with the members that have joined; static members that are away stay members."""
        self._delay_left_ms = None
        absent = [member for member in self.members.values() if member.join is None and member.instance_id is None]
        for member in absent:
            self._remove(member)
        joined = [member for member in self.members.values() if member.join is not None]
        if self.members and not joined:
            self._wait_for_members(now_ms)
            return

        self.generation += 1
        if not joined:
            self.state = ClassicGroupState.EMPTY
            self.protocol = None
            self._deadline_ms = None
            self.is_changed = True
            return

        if self.leader not in {member.member_id for member in joined}:
            self.leader = joined[0].member_id
        self.protocol = self._vote()
        self._wait_for_members(now_ms)  # for its deadline, which now applies to the members' SyncGroup
        self.state = ClassicGroupState.COMPLETING
        for member in joined:
            self._responses.append(self._generation(member, member.join))
            member.join = None
            member.is_new = False
            member.owes_sync = True
            member.deadline_ms = now_ms + member.session_timeout_ms

    def _remove(self, member: ClassicGroupMember) -> None:
        self._fail_waiting(member, ErrorCode.UNKNOWN_MEMBER_ID)
        del self.members[member.member_id]
        if self.leader == member.member_id:
            self.leader = next(iter(self.members), None)

    def _fail_waiting(self, member: ClassicGroupMember, code: ErrorCode) -> None:
        if member.join is not None:
            member_id = member.member_id if code is ErrorCode.REBALANCE_IN_PROGRESS else ""
            self._responses.append(JoinResult(member.join, code, member_id))
        if member.sync is not None:
            self._responses.append(SyncResult(member.sync, code))
        member.join = member.sync = None

    def _generation(self, member: ClassicGroupMember, request: Hashable) -> JoinResult:
        """Return the current generation, as the response to a join. Only the leader learns the members."""
        described: tuple[JoinedMember, ...] = ()
        if member.member_id == self.leader:
            described = tuple(
                JoinedMember(other.member_id, other.instance_id, other.metadata(self.protocol))
                for other in self.members.values()
            )
        return JoinResult(
            request,
            ErrorCode.NONE,
            member_id=member.member_id,
            generation=self.generation,
            protocol_type=self.protocol_type,
            protocol=self.protocol,
            leader=self.leader or "",
            members=described,
        )

    def _send_assignments(self) -> None:
        """Answer the waiting SyncGroup requests. The deadline for them ends once every member has sent one."""
        for member in self.members.values():
            if member.sync is not None:
                self._responses.append(
                    SyncResult(member.sync, ErrorCode.NONE, self.protocol_type, self.protocol, member.assignment)
                )
                member.sync = None
        if not any(member.owes_sync for member in self.members.values()):
            self._deadline_ms = None

    # Queries

    @property
    def _max_rebalance_ms(self) -> int:
        return max((member.rebalance_timeout_ms for member in self.members.values()), default=0)

    def _static(self, instance_id: str | None) -> ClassicGroupMember | None:
        """Return the static member with this instance id."""
        if instance_id is None:
            return None
        return next((member for member in self.members.values() if member.instance_id == instance_id), None)

    def _refusal(self, member_id: str, instance_id: str | None, generation: int | None = None) -> ErrorCode:
        """Return the error code for a request whose member, instance or generation is wrong, or `NONE`."""
        static = self._static(instance_id)
        if static is not None and static.member_id != member_id:
            return ErrorCode.FENCED_INSTANCE_ID
        if member_id not in self.members or (instance_id is not None and static is None):
            return ErrorCode.UNKNOWN_MEMBER_ID
        return ErrorCode.NONE if generation in (None, self.generation) else ErrorCode.ILLEGAL_GENERATION

    def _common(self) -> set[str] | None:
        """Return the protocols that all members support, or None if there are no members."""
        supported = [{protocol.name for protocol in member.protocols} for member in self.members.values()]
        return set.intersection(*supported) if supported else None

    def _vote(self) -> str | None:
        """Return the common protocol with the most votes, breaking ties by name."""
        common = self._common() or set()
        # Each member votes for the first of its protocols that all members support.
        votes = [
            next(protocol.name for protocol in member.protocols if protocol.name in common)
            for member in self.members.values()
        ]
        return max(sorted(common), key=votes.count, default=None)
