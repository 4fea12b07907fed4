"""Leader epochs (KIP-320), by which a client detects that records it has read were lost.

All partitions of a store have the same epoch, the journal's era. It increases when the store is recovered after a power
failure: only then can records be lost, and only unflushed ones. In a replicated store it increases with each new
leader. A client that sends a different epoch gets an error. It then refreshes its metadata, and compares its consumer
position with the end of the epoch that it read last.
"""

from typing import Final

from kafkalite.backend.topic_state import TopicState
from kafkalite.local.read.log_reader import bounds, header_at
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.storage.engine import Engine

UNSPECIFIED: Final = -1
NOT_LEADING: Final = -2
"""Replaces the current epoch when another host is the leader."""


def epoch_error_code(requested: int, current: int) -> int:
    """Return the error code for a request with this epoch, or 0 if it is the current one."""
    if current == NOT_LEADING:
        return ErrorCode.NOT_LEADER_OR_FOLLOWER
    if requested in (UNSPECIFIED, current):
        return 0
    return ErrorCode.FENCED_LEADER_EPOCH if requested < current else ErrorCode.UNKNOWN_LEADER_EPOCH


def epoch_end_offset(engine: Engine, topic: TopicState, partition: int, epoch: int) -> int:
    """Return the end offset of a partition's records up to an epoch."""
    log_id = topic.log_id(partition)
    low, high = bounds(engine, topic, [partition])[partition]
    while low < high:  # epochs rise with the offsets: bisect to the first later one
        middle = (low + high) // 2
        header = header_at(engine, log_id, middle)
        if header is None:
            high = middle
        elif header.leader_epoch > epoch:
            high = max(low, min(middle, header.base_offset))
        else:
            low = header.last_offset + 1
    return low
