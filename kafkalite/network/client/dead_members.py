"""Leaving a consumer group on behalf of members whose processes have exited, on kafkalite or Apache Kafka.

A static member is named only by its member id. Its instance id may already belong to its successor, which must stay.
"""

from collections.abc import Collection
from typing import Final

from kafkalite.network.client.connection import BrokerLink
from kafkalite.network.protocol.apis.consumer_group_heartbeat import (
    CONSUMER_GROUP_HEARTBEAT,
    ConsumerGroupHeartbeatRequest,
)
from kafkalite.network.protocol.apis.leave_group import LEAVE_GROUP, LeaveGroupRequest
from kafkalite.system.clock import Deadline

JOINING: Final = "joining"
"""The placeholder for the id of a member that the coordinator has not yet accepted."""
LEAVE_SECONDS: Final = 2.0
LEAVE_EPOCH: Final = -1
LEAVE_GROUP_VERSION: Final = 1


def leave_group(
    coordinator: BrokerLink,
    group_id: str,
    member_ids: Collection[str],
    deadline: Deadline,
    *,
    offers_consumer_protocol: bool,
) -> None:
    """Remove these members, and ignore those that the coordinator refuses. Raises `OSError`, `NotLeaderError`."""
    for member_id in member_ids:
        # An id does not show its member's protocol, and one group may have both. The wrong request has no effect.
        request = LeaveGroupRequest(group_id=group_id, member_id=member_id)
        response = coordinator.call(LEAVE_GROUP, request, deadline, LEAVE_GROUP_VERSION)
        if response.error_code and offers_consumer_protocol:
            heartbeat = ConsumerGroupHeartbeatRequest(group_id=group_id, member_id=member_id, member_epoch=LEAVE_EPOCH)
            coordinator.call(CONSUMER_GROUP_HEARTBEAT, heartbeat, deadline)
