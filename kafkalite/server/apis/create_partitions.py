"""CreatePartitions, versions 0 to 3: add partitions to topics; `count` is the new total."""

from kafkalite.aio.threads import CHORES
from kafkalite.errors import KafkaliteError
from kafkalite.formats.schemas.apis.create_partitions import (
    CREATE_PARTITIONS,
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
    CreatePartitionsTopicResult,
)
from kafkalite.server.call import Call
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.error_code import controller_code_of
from kafkalite.server.limits import MAX_ENTRIES, Limits
from kafkalite.server.topics import PartitionBudget, check_count


async def create_partitions(request: CreatePartitionsRequest, call: Call) -> CreatePartitionsResponse:
    """Add the partitions, with a result for each topic."""
    is_trial, budget = request.validate_only, PartitionBudget(call.broker.topics)
    results = await call.run(lambda: [_outcome(topic, call, budget, is_trial=is_trial) for topic in request.topics])
    return CreatePartitionsResponse(results=results)


def _outcome(
    wanted: CreatePartitionsTopic, call: Call, budget: PartitionBudget, *, is_trial: bool
) -> CreatePartitionsTopicResult:
    try:
        budget.take(call.topic(wanted.name).missing(check_count(wanted.count)))
        if not is_trial:
            call.broker.store.topic(wanted.name, create=False).alter(partitions=wanted.count)
    except KafkaliteError as error:
        return CreatePartitionsTopicResult(
            name=wanted.name, error_code=controller_code_of(error), error_message=str(error)
        )
    return CreatePartitionsTopicResult(name=wanted.name, error_code=0)


ENDPOINT = Endpoint(
    CREATE_PARTITIONS,
    create_partitions,
    versions=(0, 3),
    rights={"TOPIC": "ALTER"},
    limits=Limits(CHORES, max_items=MAX_ENTRIES),
)
