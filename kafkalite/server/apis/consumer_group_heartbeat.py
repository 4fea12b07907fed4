"""ConsumerGroupHeartbeat, versions 0 and 1: join a consumer group, stay in it, leave it, and learn one's partitions."""

from collections.abc import Sequence
from functools import partial

from kafkalite.aio.threads import READS
from kafkalite.errors import KafkaliteError
from kafkalite.formats.schemas.apis.consumer_group_heartbeat import (
    CONSUMER_GROUP_HEARTBEAT,
    Assignment,
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)
from kafkalite.server.call import Call
from kafkalite.server.consumer_groups import TopicAccess
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.error_code import coordinator_code_of
from kafkalite.server.limits import MAX_JOIN_BYTES, Limits
from kafkalite.server.topics import check_subscription


async def consumer_group_heartbeat(
    request: ConsumerGroupHeartbeatRequest, call: Call
) -> ConsumerGroupHeartbeatResponse:
    """Respond without waiting for other members."""
    try:
        call.check("GROUP", request.group_id)
        check_subscription(request.subscribed_topic_names or ())
        if request.subscribed_topic_names:
            await call.run(_check_topics, request.subscribed_topic_names, call)
        call.broker.check_coordinates()
        rules = call.broker.authorizer.rules()
        access = None if rules.is_open else TopicAccess(rules.epoch, partial(call.allows, "TOPIC", epoch=rules.epoch))
        outcome = await call.broker.coordinator.run(
            lambda groups: groups.consumer.heartbeat(request, call.client_id, call.client_host, access, call.stream)
        )
        settings = await call.broker.group_config(request.group_id)
    except KafkaliteError as error:
        return ConsumerGroupHeartbeatResponse(error_code=coordinator_code_of(error), error_message=str(error))
    assignment = None
    if outcome.assignment is not None:
        partitions = [TopicPartitions(topic_id=name, partitions=found) for name, found in outcome.assignment.items()]
        assignment = Assignment(topic_partitions=partitions)
    return ConsumerGroupHeartbeatResponse(
        error_code=0,
        member_id=outcome.member_id,
        member_epoch=outcome.epoch,
        heartbeat_interval_ms=settings["consumer_heartbeat_interval_ms"],
        assignment=assignment,
    )


def _check_topics(names: Sequence[str], call: Call) -> None:
    for name in names:
        call.check("TOPIC", name)


ENDPOINT = Endpoint(
    CONSUMER_GROUP_HEARTBEAT,
    consumer_group_heartbeat,
    versions=(0, 1),
    rights={"GROUP": "READ", "TOPIC": "DESCRIBE"},
    limits=Limits(READS, max_bytes=MAX_JOIN_BYTES),
)
