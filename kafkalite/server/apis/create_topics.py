"""CreateTopics, versions 2 to 7: new topics, with one replica on this server.

Without a number of partitions a topic gets `num_partitions`.
"""

from collections.abc import Collection
from typing import Any

from kafkalite import config
from kafkalite.aio.threads import CHORES
from kafkalite.errors import ConfigError, KafkaliteError
from kafkalite.formats.schemas.apis.create_topics import (
    CREATE_TOPICS,
    CreatableTopic,
    CreatableTopicConfigs,
    CreatableTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from kafkalite.formats.schemas.fields import NO_UUID
from kafkalite.server import configs
from kafkalite.server.call import Call
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.error_code import RefusalError, controller_code_of
from kafkalite.server.limits import Limits
from kafkalite.server.rights import REFUSALS
from kafkalite.server.topics import PartitionBudget, check_count
from kafkalite.storage.catalog import check_name

INVALID_REPLICATION_FACTOR = 38
INVALID_REPLICA_ASSIGNMENT = 39


async def create_topics(request: CreateTopicsRequest, call: Call) -> CreateTopicsResponse:
    """Create the topics, with a result for each topic."""
    is_trial, budget = request.validate_only, PartitionBudget(call.broker.topics)
    topics = await call.run(lambda: [_outcome(topic, call, budget, is_trial=is_trial) for topic in request.topics])
    return CreateTopicsResponse(topics=topics)


def _outcome(wanted: CreatableTopic, call: Call, budget: PartitionBudget, *, is_trial: bool) -> CreatableTopicResult:
    try:
        return _create(wanted, call, budget, is_trial=is_trial)
    except KafkaliteError as error:
        return CreatableTopicResult(
            name=wanted.name, error_code=controller_code_of(error), error_message=str(error), configs=None
        )


def _create(wanted: CreatableTopic, call: Call, budget: PartitionBudget, *, is_trial: bool) -> CreatableTopicResult:
    call.check_creation(wanted.name)
    brokers = call.brokers.addresses.keys()
    partitions = _partitions(wanted, call.broker.settings["num_partitions"], brokers)
    settings = _settings(wanted)
    check_name(wanted.name)
    call.broker.topics.refuse_known(wanted.name)
    budget.take(partitions)
    topic_id = NO_UUID
    if not is_trial:
        topic_id = call.broker.topics.create(wanted.name, partitions, settings).topic_id
    described = [
        CreatableTopicConfigs(
            name=one.name, value=one.value, read_only=False, config_source=one.source, is_sensitive=False
        )
        for one in configs.of_topic(settings)
    ]
    if not call.allows("TOPIC", wanted.name, "DESCRIBE_CONFIGS"):
        return CreatableTopicResult(
            name=wanted.name, error_code=0, error_message=None, topic_id=topic_id, configs=None,
            topic_config_error_code=REFUSALS["TOPIC"],
        )  # fmt: skip
    return CreatableTopicResult(
        name=wanted.name, error_code=0, error_message=None, num_partitions=partitions, replication_factor=len(brokers),
        configs=described, topic_id=topic_id,
    )  # fmt: skip


def _settings(wanted: CreatableTopic) -> dict[str, Any]:
    settings: dict[str, Any] = {}
    for name, text in {one.name: one.value for one in wanted.configs}.items():
        if text is None:
            raise ConfigError(f"the value of {name!r} is null: pass a value, or omit the setting")
        settings |= configs.parse("topic", name, text)
    config.check_topic(settings)
    return settings


def _partitions(wanted: CreatableTopic, default: int, brokers: Collection[int]) -> int:
    """Return the partition count. Every broker has every partition, whatever replicas the client requests."""
    if wanted.replication_factor != -1 and not 1 <= wanted.replication_factor <= len(brokers):
        raise RefusalError(
            INVALID_REPLICATION_FACTOR,
            f"the replication factor {wanted.replication_factor} is not valid: the number of brokers is {len(brokers)}",
        )
    if not all(one.broker_ids and {*one.broker_ids} <= {*brokers} for one in wanted.assignments):
        raise RefusalError(
            INVALID_REPLICA_ASSIGNMENT, f"the brokers are {', '.join(map(str, brokers))}: assign partitions to these"
        )
    if wanted.assignments:
        return check_count(len(wanted.assignments))
    return default if wanted.num_partitions == -1 else check_count(wanted.num_partitions)


ENDPOINT = Endpoint(
    CREATE_TOPICS,
    create_topics,
    versions=(2, 7),
    rights={"TOPIC": "CREATE", "CLUSTER": "CREATE"},
    limits=Limits(CHORES),
)
