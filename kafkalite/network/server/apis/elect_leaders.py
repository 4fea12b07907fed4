"""ElectLeaders, versions 0 to 2: one broker leads every partition, so there is nothing to elect."""

from kafkalite.network.protocol.apis.elect_leaders import (
    ELECT_LEADERS,
    ElectLeadersRequest,
    ElectLeadersResponse,
    PartitionResult,
    ReplicaElectionResult,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError, code_of
from kafkalite.system.loop.threads import SCANS


@Endpoint(ELECT_LEADERS, {"CLUSTER": "ALTER"}, SCANS, merges_repeats=True)
def elect_leaders(request: ElectLeadersRequest, call: Call) -> ElectLeadersResponse:
    """Return a result for each named partition. If none is named, Kafka lists only those with a new leader."""
    try:
        call.check("CLUSTER")
    except RefusalError as error:
        return ElectLeadersResponse(error_code=code_of(error), replica_election_results=())

    results = []
    for topic in request.topic_partitions or ():
        partitions = [_partition(topic.topic, number, call) for number in topic.partitions]
        results.append(ReplicaElectionResult(topic=topic.topic, partition_result=partitions))
    return ElectLeadersResponse(replica_election_results=results)


def _partition(name: str, number: int, call: Call) -> PartitionResult:
    error = call.broker.topics.partition_error(name, number)
    code, message = error or (ErrorCode.ELECTION_NOT_NEEDED, "its only replica leads it")
    return PartitionResult(partition_id=number, error_code=code, error_message=message)
