"""Stats, version 0: the statistics of the leader's store."""

from collections.abc import Mapping, Sequence
from functools import cache, partial
from typing import Any

from kafkalite.aio.threads import SCANS
from kafkalite.formats.schemas.apis.stats import (
    STATS,
    BrokerStatus,
    PartitionCounts,
    StatsRequest,
    StatsResponse,
    StoreStats,
)
from kafkalite.formats.schemas.extension import Failure
from kafkalite.server.call import Call
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.extensions import on_leader
from kafkalite.server.limits import MAX_ENTRIES, Limits
from kafkalite.storage.maintenance.stats import gather
from kafkalite.storage.quotas import CONSUMER


async def stats(request: StatsRequest, call: Call) -> StatsResponse:
    """Return the statistics of the store, or of partitions."""
    topics = request.topics
    found = await on_leader(call, lambda: _of_store(call) if topics is None else _of_partitions(topics, call))
    return StatsResponse(failure=found) if isinstance(found, Failure) else found


def _of_store(call: Call) -> StatsResponse:
    call.check("CLUSTER")  # they cover all topics
    found, brokers = gather(call.broker.engine).as_dict(), call.brokers
    online = {brokers.leader: True} if call.broker.cluster is None else call.broker.cluster.online_brokers()
    statuses = [
        BrokerStatus(
            node_id=node_id, host=host, port=port, is_leader=node_id == brokers.leader,
            is_online=node_id in online, is_in_sync=online.get(node_id, False),
        )
        for node_id, (host, port) in sorted(brokers.addresses.items())
    ]  # fmt: skip
    return StatsResponse(stats=StoreStats(**_without_none(found)), brokers=statuses)


def _of_partitions(topics: Sequence[str], call: Call) -> StatsResponse:
    """Describe the named topics, or all that the client may describe. The store counts each batch only once."""
    for name in topics:
        call.check("TOPIC", name)
    is_visible = cache(partial(call.allows, "TOPIC"))
    partitions = [
        PartitionCounts(**_without_none(one._asdict()))
        for one in call.broker.store.admin.partition_stats(*topics)
        if is_visible(one.topic)
    ]
    return StatsResponse(partitions=partitions)


def _without_none(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: -1 if value is None else value for name, value in fields.items()}


ENDPOINT = Endpoint(
    STATS,
    stats,
    versions=(0, 0),
    rights={"CLUSTER": "DESCRIBE", "TOPIC": "DESCRIBE"},
    limits=Limits(SCANS, max_items=MAX_ENTRIES),
    quota=CONSUMER,
)
