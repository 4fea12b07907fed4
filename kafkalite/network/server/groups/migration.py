"""Changes the type of a group that has members, like Kafka with `group.consumer.migration.policy=bidirectional`.

Upgrade: when a member with the consumer protocol joins a classic group, the classic members move into a consumer group,
with all partitions that they may be reading (`classic_members`). An embedded member cannot do that, because only the
server can hold those members' files. It joins the consumer group and waits, without a target assignment
(`classic_log`). The server notices that at the classic group's next request or deadline.

Downgrade: when only classic members remain, they become a classic group that starts with a rebalance, so that their own
assignor applies again. Unlike Kafka, this waits until they all have the same generation. A member with another one
would be fenced, and could not commit what it has read.

Each change is one transaction, and a member keeps its id and its generation.
"""

import contextlib
from collections.abc import Mapping, Sequence

from kafkalite.backend.operation import Append, Priority
from kafkalite.errors import ConfigError, GroupNotEmptyError
from kafkalite.formats.codec.consumer_protocol import SubscribedTopics, owned_partitions
from kafkalite.formats.codec.group_records import ClassicMember, GroupMetadata
from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.local.groups import admin, classic_log, events
from kafkalite.local.groups.events import NONE, ConsumerGroupMember, Partitions
from kafkalite.local.groups.group_log import LoadedGroup, load
from kafkalite.local.groups.heartbeat import heartbeat_service
from kafkalite.local.groups.state_machine import GROUP_ITSELF
from kafkalite.local.groups.step import StepResult, step
from kafkalite.network.protocol.apis.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.error_code import RefusalError
from kafkalite.network.server.groups.admission import Peer
from kafkalite.network.server.groups.classic_events import (
    ClassicHeartbeat,
    ClassicJoin,
    ClassicResponse,
    ClassicSync,
    ClassicTick,
    Event,
    Rebalance,
)
from kafkalite.network.server.groups.classic_groups import ClassicGroups
from kafkalite.network.server.groups.classic_members import (
    assignment_of,
    classic_metadata,
    handle_request,
    protocols_of,
    replace_instance,
)
from kafkalite.network.server.groups.classic_state_machine import ClassicGroup, ClassicGroupMember
from kafkalite.network.server.groups.consumer_groups import ClientMember, ConsumerGroups, HeartbeatOutcome, TopicAccess
from kafkalite.runtime.log import Outage
from kafkalite.storage import internal_logs
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock
from kafkalite.system.shared_page import epoch_cell


class Migration:
    """Passes each member's request to its group, whichever type that has, and changes the type. Not thread-safe."""

    def __init__(self, engine: Engine, classic: ClassicGroups, consumer: ConsumerGroups) -> None:
        self._engine = engine
        self._classic = classic
        self._consumer = consumer
        self._guard = Outage("changing the type of a group", is_shared=True)
        self._interrupted: list[ClassicResponse] = []
        """The responses to requests that were waiting in upgraded groups. The next tick returns them."""
        self._abandoned: list[str] = []
        """Groups whose classic members were replaced by a consumer group while no server was running."""

    def resume(self) -> None:
        """Resume the previous server's clients."""
        self._consumer.resume()
        recorded = [record.group_id for record in self._engine.read(classic_log.classic_groups) if record.members]
        self._abandoned = [group_id for group_id in recorded if not self._classic.is_active(group_id)]

    def step(self, group_id: str, event: Event, peer: Peer | None = None) -> list[ClassicResponse]:
        """Apply an event of the classic protocol, and return the responses that are due. Raises `KafkaliteError`."""
        check_group_id(group_id)
        if not self._engine.read(classic_log.is_superseded, group_id):
            return self._classic.step(group_id, event, peer)

        if self._classic.is_active(group_id):
            self._upgrade(self._classic.get(group_id))
        if isinstance(event, ClassicTick | Rebalance):
            return []
        if isinstance(event, ClassicJoin) and not self._has_members(group_id):
            return self._classic.step(group_id, event, peer)

        response = handle_request(self._consumer, group_id, event, peer)
        is_rebalancing = getattr(response, "code", None) is ErrorCode.REBALANCE_IN_PROGRESS
        if is_rebalancing or not isinstance(event, ClassicHeartbeat | ClassicSync):
            self._try_downgrade(group_id)
        return [response]

    def heartbeat(
        self,
        request: ConsumerGroupHeartbeatRequest,
        client_id: str,
        client_host: str,
        access: TopicAccess | None = None,
        peer: Peer | None = None,
    ) -> HeartbeatOutcome:
        """Like `ConsumerGroups.heartbeat`, for a group that may have classic members."""
        group_id = request.group_id
        if request.member_epoch == 0:
            if self._classic.is_active(group_id):
                group = self._classic.get(group_id)
                try:
                    if group.members:
                        classic_log.check_upgrade(group.record(clock.now_ms()))
                except ConfigError as error:
                    raise RefusalError(ErrorCode.GROUP_ID_NOT_FOUND, str(error)) from error
                self._upgrade(group)
            replace_instance(self._consumer, group_id, request.instance_id, is_classic=False)

        outcome = self._consumer.heartbeat(request, client_id, client_host, access, peer)
        if request.member_epoch < 0:
            self._try_downgrade(group_id)
        return outcome

    def tick(self) -> list[ClassicResponse]:
        """Check the deadlines of the classic groups, and return the responses that are due."""
        with self._guard:
            while self._abandoned:
                if not self._classic.is_active(self._abandoned[-1]):
                    self._engine.decide(self._delete_abandoned, waits=False, priority=Priority.FREEING)
                self._abandoned.pop()
        responses = self._classic.tick(self.step)
        interrupted = self._interrupted
        self._interrupted = []
        return responses + interrupted

    def close(self) -> None:
        """Call this after the last request and the last `tick`."""
        self._guard.forget()

    def _delete_abandoned(self, snapshot: Snapshot) -> list[Append]:
        """Return the deletion of the last abandoned group's classic record, unless the group is classic again."""
        group_id = self._abandoned[-1]
        if not classic_log.is_superseded(snapshot, group_id):
            return []
        deletion = GroupMetadata.key_of(group_id=group_id), None
        return [Append(OFFSETS_LOG, internal_logs.batch_of([deletion]))]

    def _has_members(self, group_id: str) -> bool:
        admin.remove_dead(self._engine)
        return bool(self._engine.read(lambda snapshot: admin.consumer_members(self._engine, snapshot, group_id)))

    # Upgrade

    def _upgrade(self, group: ClassicGroup) -> None:
        """Move a classic group's members into the consumer group. Those for which there is no room must join again."""
        group_id = group.group_id
        now = clock.boot_ms()
        clients: dict[str, ClientMember] = {}
        try:
            for member in group.members.values():
                with contextlib.suppress(RefusalError, ValueError):
                    peer = self._classic.peer(group_id, member.member_id)
                    client = self._consumer.admit(group_id, _member(group, member), peer)
                    clients[member.member_id] = client
                    if not member.is_waiting:
                        client.heartbeat_ms = min(now, member.deadline_ms - member.session_timeout_ms)
            owned = self._record_upgrade(group, [group.members[member_id] for member_id in clients])
        except BaseException:
            self._consumer.discard(clients.values())
            raise

        self._interrupted += group.abandon(ErrorCode.REBALANCE_IN_PROGRESS)
        self._classic.reload(group_id)
        self._consumer.discard(client for member_id, client in clients.items() if member_id not in owned)
        for member_id, partitions in owned.items():
            client = clients[member_id]
            client.sent_epoch = group.generation
            client.assigned_epoch = max(group.generation, 1)
            client.take(partitions, client.assigned_epoch)
            client.membership.needs_refresh = True
            heartbeat_service(self._engine).add(client.membership)
        self._engine.wakeup.notify_groups([epoch_cell(group_id)])

    def _record_upgrade(self, group: ClassicGroup, members: Sequence[ClassicGroupMember]) -> dict[str, Partitions]:
        """Replace the classic group's record with those of its members. Return their partitions."""
        files = self._engine.member_files
        page = self._engine.wakeup.page
        owned: dict[str, Partitions] = {}
        stepped = StepResult()

        def decide(snapshot: Snapshot) -> list[Append]:
            nonlocal owned, stepped
            loaded = load(snapshot, group.group_id, files)
            owned = _add_members(loaded, group, members)
            if owned:
                stepped = step(loaded, [events.Tick()], files, page, epoch_cell(group.group_id))
            deletion = GroupMetadata.key_of(group_id=group.group_id), None
            return [Append(OFFSETS_LOG, internal_logs.batch_of([*stepped.records, deletion]))]

        self._engine.decide(decide, waits=False)
        stepped.deactivate_files(files)
        return owned

    # Downgrade

    def _try_downgrade(self, group_id: str) -> None:
        """Make a consumer group a classic one, if all its members are classic ones at the same generation."""
        clients = self._consumer.clients(group_id)
        generations = {epoch for client in clients for epoch in (client.sent_epoch, client.assigned_epoch)}
        if len(generations) != 1 or any(client.classic is None for client in clients):
            return
        member_ids = {client.membership.member_id for client in clients}

        def members(snapshot: Snapshot) -> Mapping[str, ConsumerGroupMember]:
            recorded = load(snapshot, group_id, self._engine.member_files).group.members
            if recorded.keys() != member_ids:
                raise GroupNotEmptyError(f"group {group_id!r} has other members")
            return recorded

        def decide(snapshot: Snapshot) -> list[Append]:
            record = _classic_record(group_id, clients, members(snapshot))
            return [Append(OFFSETS_LOG, internal_logs.batch_of(classic_log.records_of(snapshot, record)))]

        with self._guard, contextlib.suppress(GroupNotEmptyError):
            self._engine.read(members)  # A group usually has embedded members, which this finds without the write lock.
            self._engine.decide(decide, waits=False)
            self._consumer.discard(clients)
            self._classic.reload(group_id)


def _subscription(group: ClassicGroup, member: ClassicGroupMember) -> bytes:
    return member.metadata(group.protocol) or member.protocols[0].metadata


def _member(group: ClassicGroup, member: ClassicGroupMember) -> ConsumerGroupMember:
    """Return a classic member as a member of a consumer group. Raises `ValueError` if it is not a consumer."""
    if group.protocol_type != classic_log.CONSUMER_TYPE:
        raise ValueError(f"the protocol type is {group.protocol_type!r}")
    topics = SubscribedTopics.read(_subscription(group, member)).topics
    epoch = max(group.generation, 1)
    return ConsumerGroupMember(
        member.member_id,
        tuple(sorted({*topics})),
        instance_id=member.instance_id,
        session_timeout_ms=member.session_timeout_ms,
        rebalance_timeout_ms=max(member.rebalance_timeout_ms, 0),
        client_id=member.client_id,
        client_host=member.client_host,
        epoch=epoch,
        previous_epoch=epoch,
        classic=classic_metadata(member.session_timeout_ms, member.protocols),
    )


def _add_members(
    loaded: LoadedGroup, classic: ClassicGroup, added: Sequence[ClassicGroupMember]
) -> dict[str, Partitions]:
    """Add classic members to a consumer group. Return their partitions.

    A member gets its last assignment, and what it last joined with: a cooperative member may still be revoking that.
    A partition has one owner, so an assignment counts before such a claim.
    """
    group = loaded.group
    instance_ids = {member.instance_id for member in group.members.values()} - {None}
    added = [member for member in added if member.instance_id not in instance_ids]

    taken = set(NONE.union(*group.target.values(), *(member.owned for member in group.members.values())))
    owned: dict[str, set[int]] = {member.member_id: set() for member in added}
    for member_id, topic_name, numbers in _claims(classic, added):
        topic = loaded.topics.named(topic_name)
        if topic is not None:
            log_ids = {topic.log_ids[number] for number in numbers if 0 <= number < topic.partition_count} - taken
            owned[member_id] |= log_ids
            taken |= log_ids

    group.target_epoch = max(group.epoch, classic.generation, 1)
    group.epoch = group.target_epoch
    if group.members:  # Embedded members are waiting for a target assignment, which a new epoch triggers.
        group.epoch += 1
    for classic_member in added:
        member_id = classic_member.member_id
        member = _member(classic, classic_member)
        member.assigned = frozenset(owned[member_id])
        group.members[member_id] = member
        group.target[member_id] = member.assigned
    group.changed |= {GROUP_ITSELF, *owned}
    return {member_id: frozenset(log_ids) for member_id, log_ids in owned.items()}


def _claims(group: ClassicGroup, members: Sequence[ClassicGroupMember]) -> list[tuple[str, str, Sequence[int]]]:
    """Return member ids with a topic and its partitions: first all assignments, then what the members joined with."""
    record = group.record(0)
    claims: list[tuple[str, str, Sequence[int]]] = []
    for member in members:
        for topic_name, number in classic_log.assigned(record, member.assignment):
            claims.append((member.member_id, topic_name, [number]))
    for member in members:
        for topic_name, numbers in owned_partitions(_subscription(group, member)).items():
            claims.append((member.member_id, topic_name, numbers))
    return claims


def _classic_record(
    group_id: str, clients: Sequence[ClientMember], members: Mapping[str, ConsumerGroupMember]
) -> GroupMetadata:
    """Return the record of a classic group with these members. It has no leader, and so has to rebalance."""
    supported = [protocols_of(client) for client in clients]
    protocol = next(name for name in supported[0] if all(name in others for others in supported))

    recorded = []
    for client, protocols in zip(clients, supported, strict=True):
        member = members[client.membership.member_id]
        recorded.append(
            ClassicMember(
                member_id=member.member_id,
                group_instance_id=member.instance_id,
                client_id=member.client_id,
                client_host=member.client_host,
                rebalance_timeout_ms=member.rebalance_timeout_ms,
                session_timeout_ms=client.membership.settings["session_timeout_ms"],
                subscription=protocols[protocol],
                assignment=assignment_of(client, member.owned),
            )
        )

    return GroupMetadata(
        group_id=group_id,
        protocol_type=classic_log.CONSUMER_TYPE,
        generation=clients[0].assigned_epoch,
        protocol=protocol,
        leader=None,
        current_state_timestamp_ms=clock.now_ms(),
        members=tuple(recorded),
    )
