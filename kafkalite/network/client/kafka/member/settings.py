"""The settings of a member's consumer in the client library, and the choice of the rebalance protocol."""

from typing import Any, Final

from kafkalite.backend.protocols import MemberConfig, Topics
from kafkalite.config import SETTINGS
from kafkalite.errors import (
    UnsupportedError,
)
from kafkalite.network.client.connection import ClusterConnection
from kafkalite.network.client.kafka.cluster import (
    ConsumerClient,
    KafkaCluster,
)
from kafkalite.network.client.kafka.member.fetch_size import worker_settings
from kafkalite.network.protocol.apis.api_versions import WORKER_SOFTWARE
from kafkalite.network.protocol.apis.consumer_group_describe import (
    CONSUMER_GROUP_DESCRIBE,
    ConsumerGroupDescribeRequest,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.runtime.log import log

MAX_POLL_INTERVAL_MS: Final = 86_400_000
"""The maximum that librdkafka accepts."""
HEARTBEAT_MS: Final = 1000
"""The heartbeat interval. With Kafka's default of 3000, a new member would wait longer for partitions."""


def new_consumer(
    cluster: KafkaCluster, topics: Topics, config: MemberConfig, protocol: dict[str, Any]
) -> ConsumerClient:
    """Create the library's consumer. It reports the ends of partitions, and commits nothing by itself."""
    settings = config.settings
    values = {name: settings[name] for name in ("client_id", "isolation_level")} | protocol
    if settings["group_instance_id"] is not None:
        values["group_instance_id"] = settings["group_instance_id"]
    if config.is_worker:
        values["client_software_name"] = WORKER_SOFTWARE
        values |= worker_settings(cluster, topics, config.group_id, config.subscription)

    poll_interval_ms = settings["max_poll_interval_ms"]
    if poll_interval_ms == -1:
        poll_interval_ms = MAX_POLL_INTERVAL_MS
    poll_interval_ms = max(poll_interval_ms, protocol.get("session_timeout_ms", 0))
    return cluster.client(
        ConsumerClient,
        group_id=config.group_id,
        enable_auto_commit=False,
        enable_partition_eof=True,
        auto_offset_reset="error",
        max_poll_interval_ms=min(poll_interval_ms, MAX_POLL_INTERVAL_MS),
        **values,
    )


def protocol_settings(cluster: KafkaCluster, connection: ClusterConnection, config: MemberConfig) -> dict[str, Any]:
    """Choose the rebalance protocol, and return librdkafka's settings for it.

    The consumer protocol (KIP-848) has no round-robin assignor, the broker sets its session timeout, and a static
    member that crashed cannot rejoin before that timeout. So on Kafka, those settings select the classic protocol. A
    kafkalite server prefers the consumer protocol, because only then can its local processes be in the same group.
    """
    settings = config.settings
    strategy = settings["partition_assignment_strategy"]
    protocol = settings["group_protocol"]
    has_timeout = settings["session_timeout_ms"] != SETTINGS["group"]["session_timeout_ms"].default
    if callable(strategy):
        raise UnsupportedError("a function cannot assign partitions over kafka://: pass the name of a strategy")

    is_static = settings["group_instance_id"] is not None
    if protocol is None and (has_timeout or is_static) and not cluster.is_kafkalite:
        protocol = "classic"
    uses_consumer_protocol = (
        protocol != "classic"
        and strategy != "roundrobin"
        and _allows_consumer_protocol(cluster, connection, config.group_id)
    )
    if protocol == "consumer" and not uses_consumer_protocol:
        raise UnsupportedError(
            f"{cluster.name} does not offer group_protocol='consumer' with partition_assignment_strategy={strategy!r}: "
            "omit group_protocol"
        )

    if not uses_consumer_protocol:
        return {
            "partition_assignment_strategy": "cooperative-sticky" if strategy == "sticky" else strategy,
            "session_timeout_ms": settings["session_timeout_ms"],
            "heartbeat_interval_ms": HEARTBEAT_MS,
        }

    if has_timeout:
        log().warning(
            "session_timeout_ms has no effect with the consumer protocol: the broker's "
            "group.consumer.session.timeout.ms applies. Pass group_protocol='classic' to use it"
        )
    return {"group_protocol": "consumer", "group_remote_assignor": "range" if strategy == "range" else "uniform"}


def _allows_consumer_protocol(cluster: KafkaCluster, connection: ClusterConnection, group_id: str) -> bool:
    """Return whether the consumer protocol is turned on.

    Apache Kafka advertises its APIs even if `group.version=0` or `group.coordinator.rebalance.protocols` turns it off.
    Every broker then refuses to describe a group of that protocol, before it checks rights or looks for the group.
    """
    if cluster.is_kafkalite or not cluster.offers_consumer_protocol:
        return cluster.offers_consumer_protocol
    request = ConsumerGroupDescribeRequest(group_ids=[group_id])
    response = connection.call_any(CONSUMER_GROUP_DESCRIBE, request, version=0)
    return all(group.error_code != ErrorCode.UNSUPPORTED_VERSION for group in response.groups)
