"""CreatePartitions, versions 0 to 3: add partitions to topics; `count` is the new total."""

from kafkalite.errors import KafkaliteError
from kafkalite.network.protocol.apis.create_partitions import (
    CREATE_PARTITIONS,
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
    CreatePartitionsTopicResult,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError, controller_code_of
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.network.server.logs.topics import (
    PartitionBudget,
    check_partition_count,
    check_replicas,
    duplicate_topic_error,
    duplicates,
)
from kafkalite.system.loop.threads import MAINTENANCE


@Endpoint(CREATE_PARTITIONS, {"TOPIC": "ALTER"}, MAINTENANCE, max_items=MAX_ENTRIES)
def create_partitions(request: CreatePartitionsRequest, call: Call) -> CreatePartitionsResponse:
    """Add the partitions, with a result for each topic."""
    budget = PartitionBudget(call.broker.topics)
    repeated = duplicates(topic.name for topic in request.topics)
    topics = {topic.name: topic for topic in request.topics}.values()
    results = [_outcome(topic, call, budget, repeated, validate_only=request.validate_only) for topic in topics]
    return CreatePartitionsResponse(results=results)


def _outcome(
    topic: CreatePartitionsTopic, call: Call, budget: PartitionBudget, repeated: set[str], *, validate_only: bool
) -> CreatePartitionsTopicResult:
    """Add partitions to one topic. `budget` limits how many the request adds, and `repeated` has duplicate names."""
    try:
        if topic.name in repeated:
            raise duplicate_topic_error(topic.name)
        count = call.topic(topic.name).partitions_to_add(check_partition_count(topic.count))
        if topic.assignments is not None:
            if len(topic.assignments) != count:
                raise RefusalError(
                    ErrorCode.INVALID_REPLICA_ASSIGNMENT, f"{count} partitions are new: assign each of them"
                )
            check_replicas((assignment.broker_ids for assignment in topic.assignments), call.brokers.addresses)
        budget.take(count)
        if not validate_only:
            call.broker.store.topic(topic.name, create=False).alter(partitions=topic.count)
    except KafkaliteError as error:
        code = controller_code_of(error)
        return CreatePartitionsTopicResult(name=topic.name, error_code=code, error_message=str(error))
    return CreatePartitionsTopicResult(name=topic.name, error_code=0)
