"""DescribeQuorum, versions 0 to 2: all brokers are controllers. The catalog is the log of their metadata."""

from typing import Final

from kafkalite.network.protocol.apis.describe_quorum import (
    DESCRIBE_QUORUM,
    DescribeQuorumRequest,
    DescribeQuorumResponse,
    Listener,
    Node,
    QuorumPartition,
    QuorumTopic,
    ReplicaState,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.cluster_metadata import Brokers
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError, code_of
from kafkalite.storage.catalog import CATALOG_LOG
from kafkalite.system import clock
from kafkalite.system.loop.threads import SCANS

METADATA: Final = "__cluster_metadata"
"""What Kafka calls this log. No client can read it."""
UNKNOWN: Final = -1


@Endpoint(DESCRIBE_QUORUM, {"CLUSTER": "DESCRIBE"}, SCANS, merges_repeats=True)
def describe_quorum(request: DescribeQuorumRequest, call: Call) -> DescribeQuorumResponse:
    """Describe the brokers as voters, with their advertised addresses."""
    brokers = call.brokers
    try:
        call.check("CLUSTER")
    except RefusalError as error:
        return DescribeQuorumResponse(error_code=code_of(error), error_message=str(error), topics=())

    end = call.broker.engine.read(lambda snapshot: snapshot.high_watermark(CATALOG_LOG))
    topics = []
    for topic in request.topics:
        partitions = [
            _partition(topic.topic_name, partition.partition_index, end, brokers) for partition in topic.partitions
        ]
        topics.append(QuorumTopic(topic_name=topic.topic_name, partitions=partitions))

    nodes = [
        Node(node_id=node_id, listeners=[Listener(name="CONTROLLER", host=host, port=port)])
        for node_id, (host, port) in brokers.addresses.items()
        if any(topic.topic_name == METADATA for topic in request.topics)
    ]
    return DescribeQuorumResponse(error_code=0, topics=topics, nodes=nodes)


def _partition(name: str, number: int, end: int, brokers: Brokers) -> QuorumPartition:
    """Describe the quorum of the metadata partition. `end` is the catalog's high watermark."""
    if (name, number) != (METADATA, 0):
        return QuorumPartition(
            partition_index=number,
            error_code=ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
            leader_id=0,
            leader_epoch=0,
            high_watermark=0,
            error_message=f"only partition 0 of {METADATA} has a quorum",
        )

    now_ms = clock.now_ms()
    voters = []
    for node_id in brokers.addresses:
        if node_id in brokers.in_sync:
            voter = ReplicaState(
                replica_id=node_id, log_end_offset=end, last_fetch_timestamp=now_ms, last_caught_up_timestamp=now_ms
            )
        else:
            voter = ReplicaState(replica_id=node_id, log_end_offset=UNKNOWN)
        voters.append(voter)
    return QuorumPartition(
        partition_index=number,
        error_code=0,
        leader_id=brokers.leader,
        leader_epoch=brokers.epoch,
        high_watermark=end,
        current_voters=voters,
    )
