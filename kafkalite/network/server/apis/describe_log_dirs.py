"""DescribeLogDirs, versions 1 to 5: the store as the only directory, and the size of each partition in its journal."""

import contextlib
from functools import partial
from itertools import groupby

from kafkalite.errors import InvalidTopicError, UnknownTopicError
from kafkalite.network.protocol.apis.describe_log_dirs import (
    DESCRIBE_LOG_DIRS,
    DescribeLogDirsPartition,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
    DescribeLogDirsTopic,
)
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.security.permissions import AUTHORIZATION_ERRORS
from kafkalite.system import disk
from kafkalite.system.loop.threads import SCANS


@Endpoint(DESCRIBE_LOG_DIRS, {"CLUSTER": "DESCRIBE"}, SCANS, merges_repeats=True)
def describe_log_dirs(request: DescribeLogDirsRequest, call: Call) -> DescribeLogDirsResponse:
    """Describe the requested partitions, or all."""
    if not call.allows("CLUSTER"):
        return DescribeLogDirsResponse(error_code=AUTHORIZATION_ERRORS["CLUSTER"], results=())

    admin = call.broker.store.admin
    stats = admin.partition_stats() if request.topics is None else []
    requested = {(topic.topic, number) for topic in request.topics or () for number in topic.partitions}
    for name in sorted({name for name, _ in requested}):
        with contextlib.suppress(UnknownTopicError, InvalidTopicError):
            stats += [
                partition for partition in admin.partition_stats(name) if (name, partition.partition) in requested
            ]

    topics = []
    described = partial(DescribeLogDirsPartition, offset_lag=0, is_future_key=False)
    for name, topic_stats in groupby(stats, lambda partition: partition.topic):
        partitions = [
            described(partition_index=partition.partition, partition_size=partition.size_bytes or 0)
            for partition in topic_stats
        ]
        topics.append(DescribeLogDirsTopic(name=name, partitions=partitions))

    path = call.broker.engine.current_location().path
    total = disk.total_bytes(path.parent)
    free = disk.free_bytes(path.parent)
    result = DescribeLogDirsResult(error_code=0, log_dir=str(path), topics=topics, total_bytes=total, usable_bytes=free)
    return DescribeLogDirsResponse(results=[result])
