"""Heartbeats of consumer groups, and a wait for a pending fetch."""

from typing import Any

import kafkalite
from kafkalite.network.protocol.apis.consumer_group_heartbeat import (
    CONSUMER_GROUP_HEARTBEAT,
    ConsumerGroupHeartbeatRequest,
)
from tests.kit.manual_clock import until
from tests.kit.wire_client import WireClient


def beat(client: WireClient, member_id: str, epoch: int, version: int = 1, **fields: Any) -> Any:
    request = ConsumerGroupHeartbeatRequest(group_id="g", member_id=member_id, member_epoch=epoch, **fields)
    return client.call(CONSUMER_GROUP_HEARTBEAT, request, version)


def join(client: WireClient, member_id: str = "one", version: int = 1, topic: str = "orders") -> Any:
    wishes = {"rebalance_timeout_ms": 300_000, "subscribed_topic_names": [topic], "topic_partitions": []}
    return beat(client, member_id, 0, version, **wishes)


def until_a_fetch_waits(server: kafkalite.Server) -> None:
    watch = server._broker.watch
    assert watch is not None
    until(lambda: watch._asleep, "a fetch waits")
