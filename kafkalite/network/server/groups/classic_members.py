"""Members with the classic protocol in a consumer group (KIP-848).

Such a member has no leader and waits for no other member. Its generation is its member epoch.

    request      stands for
    JoinGroup    a full heartbeat: the member's topics, and the partitions that it still owns (none, if it is eager)
    SyncGroup    the assignment in that heartbeat's response
    Heartbeat    the question whether that response is out of date. If so, the member is told to join again

So a member releases partitions only in JoinGroup, and a partition counts as its own from that request on.
"""

from collections.abc import Mapping, Sequence

from kafkalite.errors import FencedMemberError, KafkaliteError
from kafkalite.formats.codec.consumer_protocol import ConsumerProtocolAssignment, SubscribedTopics, owned_partitions
from kafkalite.formats.codec.group_records import ClassicMemberMetadata, ClassicProtocol
from kafkalite.local.groups.classic_log import CONSUMER_TYPE
from kafkalite.local.groups.events import Partitions
from kafkalite.network.protocol.apis.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest, TopicPartitions
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.error_code import RefusalError, coordinator_code_of
from kafkalite.network.server.groups.admission import Peer
from kafkalite.network.server.groups.classic_events import (
    AssignmentProtocol,
    ClassicHeartbeat,
    ClassicJoin,
    ClassicLeave,
    ClassicResponse,
    ClassicSync,
    HeartbeatResult,
    JoinResult,
    LeaveResult,
    LeavingMember,
    SyncResult,
)
from kafkalite.network.server.groups.consumer_groups import ClientMember, ConsumerGroups
from kafkalite.network.server.logs.topics import check_subscription
from kafkalite.system import clock


def classic_metadata(session_timeout_ms: int, protocols: Sequence[AssignmentProtocol]) -> ClassicMemberMetadata:
    """Return what a consumer group records of a classic member."""
    supported = tuple(ClassicProtocol(name=protocol.name, metadata=protocol.metadata) for protocol in protocols)
    return ClassicMemberMetadata(session_timeout_ms=session_timeout_ms, supported_protocols=supported)


def protocols_of(client: ClientMember) -> dict[str, bytes]:
    """Return a classic member's subscription for each of its assignors, the preferred one first."""
    if client.classic is None:
        return {}
    return {protocol.name: protocol.metadata for protocol in client.classic.supported_protocols}


def assignment_of(client: ClientMember, logs: Partitions) -> bytes:
    """Encode some of the partitions that a classic member owns."""
    owned = client.membership.owned
    partitions: dict[str, list[int]] = {}
    for log_id in sorted(logs & owned.keys()):
        topic, number = owned[log_id]
        partitions.setdefault(topic.name, []).append(number)
    preferred_subscription = next(iter(protocols_of(client).values()))
    return ConsumerProtocolAssignment(partitions=partitions).write(preferred_subscription)


def replace_instance(groups: ConsumerGroups, group_id: str, instance_id: str | None, *, is_classic: bool) -> None:
    """Make a static member leave for its successor, if either uses the classic protocol.

    With that protocol, a static member sends no request when it stops.
    """
    if instance_id is None:
        return
    for client in groups.clients(group_id):
        member = client.membership
        if member.settings["group_instance_id"] == instance_id and (is_classic or client.classic is not None):
            groups.remove(group_id, member.member_id, instance_id, is_final=False)


def handle_request(
    groups: ConsumerGroups,
    group_id: str,
    event: ClassicJoin | ClassicSync | ClassicHeartbeat | ClassicLeave,
    peer: Peer | None,
) -> ClassicResponse:
    """Return the response to a request of the classic protocol. Raises `RefusalError` with its error code."""
    try:
        if isinstance(event, ClassicJoin):
            return _join(groups, group_id, event, peer)
        if isinstance(event, ClassicLeave):
            return LeaveResult(event.request, tuple(_leave(groups, group_id, leaving) for leaving in event.members))
        client = _sender(groups, group_id, event, peer)
        if isinstance(event, ClassicSync):
            return _sync(client, event)
        return _heartbeat(client, event)
    except FencedMemberError as error:
        raise RefusalError(ErrorCode.UNKNOWN_MEMBER_ID, str(error)) from error
    except KafkaliteError as error:
        code = coordinator_code_of(error)
        raise RefusalError(_CLASSIC_CODES.get(code, code), str(error)) from error


_CLASSIC_CODES: Mapping[int, ErrorCode] = {
    ErrorCode.GROUP_ID_NOT_FOUND: ErrorCode.UNKNOWN_MEMBER_ID,
    ErrorCode.FENCED_MEMBER_EPOCH: ErrorCode.UNKNOWN_MEMBER_ID,
    ErrorCode.UNRELEASED_INSTANCE_ID: ErrorCode.FENCED_INSTANCE_ID,
}
"""Codes that a classic member does not expect, and their equivalents."""


def _join(groups: ConsumerGroups, group_id: str, event: ClassicJoin, peer: Peer | None) -> JoinResult:
    """Handle a JoinGroup as a full heartbeat of the consumer protocol."""
    common = {offered.name for offered in event.protocols}
    for other in groups.clients(group_id):
        if other.classic is not None:
            common &= protocols_of(other).keys()
    if event.protocol_type != CONSUMER_TYPE or not common:
        return JoinResult(event.request, ErrorCode.INCONSISTENT_GROUP_PROTOCOL)

    member_id = event.member_id or event.new_member_id
    if not event.member_id and event.instance_id is None and event.must_know_id:
        return JoinResult(event.request, ErrorCode.MEMBER_ID_REQUIRED, member_id)

    protocol, subscription = event.protocols[0]
    try:
        topics = SubscribedTopics.read(subscription).topics
    except ValueError:
        return JoinResult(event.request, ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    check_subscription(topics)

    epoch = 0
    owned = []
    if not event.member_id:
        replace_instance(groups, group_id, event.instance_id, is_classic=True)
    elif event.instance_id is not None or groups.has_client(group_id, member_id):
        client = groups.client(group_id, member_id, event.instance_id, peer)
        epoch = client.assigned_epoch
        owned = _owned_at_join(client, subscription)

    request = ConsumerGroupHeartbeatRequest(
        group_id=group_id,
        member_id=member_id,
        member_epoch=epoch,
        instance_id=event.instance_id,
        rebalance_timeout_ms=max(event.rebalance_timeout_ms, 0),
        subscribed_topic_names=topics,
        topic_partitions=owned,
    )
    classic = classic_metadata(event.session_timeout_ms, event.protocols)
    generation = groups.heartbeat(request, event.client_id, event.client_host, None, peer, classic).epoch
    client = groups.client(group_id, member_id, None, peer)
    client.sent_epoch = generation
    client.rejoin_by_ms = clock.boot_ms() + event.rebalance_timeout_ms
    return JoinResult(event.request, ErrorCode.NONE, member_id, generation, CONSUMER_TYPE, protocol)


def _owned_at_join(client: ClientMember, subscription: bytes) -> list[TopicPartitions]:
    """Return the partitions that a member joins with, by topic id."""
    topic_ids = {topic.name: topic.topic_id for _, (topic, _) in sorted(client.membership.owned.items())}
    owned = owned_partitions(subscription)
    return [
        TopicPartitions(topic_id=topic_ids[name], partitions=numbers)
        for name, numbers in owned.items()
        if name in topic_ids
    ]


def _sender(
    groups: ConsumerGroups, group_id: str, event: ClassicSync | ClassicHeartbeat, peer: Peer | None
) -> ClientMember:
    """Return the member that sent a request, and record in `must_sync` whether its last assignment is out of date."""
    client = groups.client(group_id, event.member_id, event.instance_id, peer)
    now = clock.boot_ms()
    member = client.membership
    if client.classic is None:
        raise RefusalError(ErrorCode.UNKNOWN_MEMBER_ID, f"{event.member_id} does not use the classic protocol")
    if not client.may_be_at(event.generation):
        raise RefusalError(ErrorCode.ILLEGAL_GENERATION, f"the generation is {client.assigned_epoch}: join again")

    if client.rejoin_by_ms is not None and client.rejoin_by_ms < now:
        groups.remove(group_id, event.member_id, None)
        raise RefusalError(ErrorCode.UNKNOWN_MEMBER_ID, f"{event.member_id} did not join within its rebalance timeout")

    client.heartbeat_ms = now
    if not client.must_sync and member.has_changed():
        assigned, _ = member.sync()
        member.mark_applied()
        client.must_sync = (member.epoch, assigned) != (client.assigned_epoch, client.assigned)
    return client


def _sync(client: ClientMember, event: ClassicSync) -> SyncResult:
    protocol = next(iter(protocols_of(client)))
    if event.protocol_type not in (None, CONSUMER_TYPE) or event.protocol not in (None, protocol):
        return SyncResult(event.request, ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    if client.must_sync:
        return SyncResult(event.request, ErrorCode.REBALANCE_IN_PROGRESS)
    client.rejoin_by_ms = None
    return SyncResult(event.request, ErrorCode.NONE, CONSUMER_TYPE, protocol, assignment_of(client, client.assigned))


def _heartbeat(client: ClientMember, event: ClassicHeartbeat) -> HeartbeatResult:
    member = client.membership
    if not client.must_sync and member.owned.keys() <= client.assigned:
        return HeartbeatResult(event.request, ErrorCode.NONE)
    if client.rejoin_by_ms is None:
        client.rejoin_by_ms = clock.boot_ms() + member.settings["max_poll_interval_ms"]
    return HeartbeatResult(event.request, ErrorCode.REBALANCE_IN_PROGRESS)


def _leave(groups: ConsumerGroups, group_id: str, leaving: LeavingMember) -> ErrorCode:
    """Remove a client of either protocol: an administrator may do that."""
    try:
        groups.remove(group_id, *leaving)
    except RefusalError as error:
        return ErrorCode(_CLASSIC_CODES.get(error.kafka_code, error.kafka_code))
    return ErrorCode.NONE
