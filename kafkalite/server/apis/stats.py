"""Stats, version 0: the statistics of the leader's store."""

from kafkalite.aio.threads import SCANS
from kafkalite.formats.schemas.apis.stats import STATS, StatsRequest, StatsResponse, StoreStats
from kafkalite.formats.schemas.extension import Failure
from kafkalite.server.call import Call
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.extensions import on_leader
from kafkalite.server.limits import MAX_FILTERS, Limits
from kafkalite.storage.maintenance.stats import gather
from kafkalite.storage.quotas import CONSUMER


async def stats(_request: StatsRequest, call: Call) -> StatsResponse:
    """They cover all topics, so they need a permission on the cluster."""

    def work() -> StoreStats:
        call.check("CLUSTER")
        return StoreStats(**gather(call.broker.engine).as_dict())

    found = await on_leader(call, work)
    return StatsResponse(failure=found) if isinstance(found, Failure) else StatsResponse(stats=found)


ENDPOINT = Endpoint(
    STATS,
    stats,
    versions=(0, 0),
    rights={"CLUSTER": "DESCRIBE"},
    limits=Limits(SCANS, max_items=MAX_FILTERS),
    quota=CONSUMER,
)
