"""ConsumerGroupHeartbeat, versions 0 and 1: join a consumer group, stay in it, leave it, and learn one's partitions."""

from collections.abc import Mapping, Sequence
from functools import partial
from ipaddress import ip_address

from kafkalite.config import SETTINGS
from kafkalite.errors import InvalidRequestError
from kafkalite.local.groups.admin import record_join
from kafkalite.local.groups.events import STATIC_LEAVE_EPOCH
from kafkalite.network.protocol.apis.consumer_group_heartbeat import (
    CONSUMER_GROUP_HEARTBEAT,
    Assignment,
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import coordinator_code_of, refuse_blank
from kafkalite.network.server.groups.consumer_groups import TopicAccess
from kafkalite.network.server.limits import MAX_JOIN_BYTES
from kafkalite.network.server.logs.topics import check_subscription
from kafkalite.system.loop.threads import READS

DEFAULT_INTERVAL_MS = SETTINGS["server"]["group_consumer_heartbeat_interval_ms"].default
QUICK_INTERVAL_MS = 1000


@Endpoint(
    CONSUMER_GROUP_HEARTBEAT,
    {"GROUP": "READ", "TOPIC": "DESCRIBE"},
    READS,
    max_bytes=MAX_JOIN_BYTES,
    on_error=coordinator_code_of,
)
async def consumer_group_heartbeat(
    request: ConsumerGroupHeartbeatRequest, call: Call
) -> ConsumerGroupHeartbeatResponse:
    """Respond without waiting for other members."""
    call.check("GROUP", request.group_id)
    _validate(request, call.version)
    check_subscription(request.subscribed_topic_names or ())
    if request.subscribed_topic_names:
        await call.run(_check_topics, request.subscribed_topic_names, call)
    call.broker.check_is_coordinator()

    rules = call.broker.authorizer.rules()
    allows = partial(call.allows, "TOPIC", catalog_version=rules.catalog_version)
    access = None if rules.is_open else TopicAccess(rules.catalog_version, allows, (call.client, rules.restriction))
    coordinator = call.broker.coordinator
    outcome = await coordinator.run(
        lambda _: coordinator.migration.heartbeat(request, call.client_id, call.client_host, access, call.stream)
    )

    if outcome.topics:
        await call.write(record_join, call.broker.engine, request.group_id, outcome.topics, call.may_read)
    settings = await call.broker.group_config(request.group_id)
    assignment = None
    if outcome.assignment is not None:
        partitions = [
            TopicPartitions(topic_id=topic_id, partitions=numbers) for topic_id, numbers in outcome.assignment.items()
        ]
        assignment = Assignment(topic_partitions=partitions)

    has_left = outcome.epoch < 0
    interval_ms = 0 if has_left else _interval_ms(settings, call)
    return ConsumerGroupHeartbeatResponse(
        error_code=0,
        member_id=outcome.member_id,
        member_epoch=outcome.epoch,
        heartbeat_interval_ms=interval_ms,
        assignment=assignment,
    )


def _interval_ms(settings: Mapping[str, int], call: Call) -> int:
    """Return the client's heartbeat interval.

    It is also librdkafka's timeout for a response. After one timeout, a client whose login takes longer than the
    interval reconnects over and over, until it is removed. So only a client that connects instantly gets a short one.
    """
    interval_ms = settings["consumer_heartbeat_interval_ms"]
    timeout_ms = settings["consumer_session_timeout_ms"]
    is_own_client = call.client_id == SETTINGS["group"]["client_id"].default and call.stream.user is None
    # As in Kafka, a client's host is its address after a slash.
    if is_own_client and interval_ms == DEFAULT_INTERVAL_MS and ip_address(call.client_host[1:]).is_loopback:
        interval_ms = QUICK_INTERVAL_MS
    if interval_ms >= timeout_ms:
        return timeout_ms // 3
    return interval_ms


def _validate(request: ConsumerGroupHeartbeatRequest, version: int) -> None:
    """Raise `InvalidRequestError` if a field is missing. In version 0 the server may choose a new member's id."""
    refuse_blank(group_id=request.group_id, instance_id=request.instance_id, rack_id=request.rack_id)
    is_joining = request.member_epoch == 0
    if version >= 1 or not is_joining:
        refuse_blank(member_id=request.member_id)
    if request.member_epoch == STATIC_LEAVE_EPOCH and request.instance_id is None:
        raise InvalidRequestError("only a static member leaves with epoch -2: send its instance id, or use epoch -1")
    if is_joining:
        if request.topic_partitions is None or request.topic_partitions:
            raise InvalidRequestError("a member that joins owns no partitions: send an empty list")
        if request.subscribed_topic_names is None and request.subscribed_topic_regex is None:
            raise InvalidRequestError("a member that joins needs a subscription: send topic names or a pattern")


def _check_topics(names: Sequence[str], call: Call) -> None:
    for name in names:
        call.check("TOPIC", name)
