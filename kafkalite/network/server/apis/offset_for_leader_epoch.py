"""OffsetForLeaderEpoch, versions 2 to 4: the end offset of an epoch in a partition; see `leader_epoch`."""

from kafkalite.errors import KafkaliteError
from kafkalite.network.protocol.apis.offset_for_leader_epoch import (
    OFFSET_FOR_LEADER_EPOCH,
    EpochEndOffset,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopicResult,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.logs.leader_epoch import epoch_end_offset, epoch_error_code
from kafkalite.system.loop.threads import READS


@Endpoint(OFFSET_FOR_LEADER_EPOCH, {"TOPIC": "DESCRIBE"}, READS, merges_repeats=True)
def offset_for_leader_epoch(request: OffsetForLeaderEpochRequest, call: Call) -> OffsetForLeaderEpochResponse:
    """Look up the end offsets, with a result for each partition."""
    topics = []
    for topic in request.topics:
        partitions = [_end(topic.topic, partition, call) for partition in topic.partitions]
        topics.append(OffsetForLeaderTopicResult(topic=topic.topic, partitions=partitions))
    return OffsetForLeaderEpochResponse(topics=topics)


def _end(name: str, partition: OffsetForLeaderPartition, call: Call) -> EpochEndOffset:
    broker = call.broker
    number = partition.partition
    epoch = partition.leader_epoch
    code = epoch_error_code(partition.current_leader_epoch, broker.leader_epoch)
    if code == ErrorCode.NOT_LEADER_OR_FOLLOWER:
        return EpochEndOffset(error_code=code, partition=number)

    try:
        topic = call.topic(name)
        topic.log_id(number)  # This raises for an unknown partition.
        if code or not 0 <= epoch <= broker.leader_epoch:
            return EpochEndOffset(error_code=code, partition=number)
        end = epoch_end_offset(broker.engine, topic, number, epoch)
    except KafkaliteError as error:
        return EpochEndOffset(error_code=code_of(error), partition=number)
    return EpochEndOffset(error_code=0, partition=number, leader_epoch=epoch, end_offset=end)
