"""CreateTopics, versions 2 to 7: new topics, with a replica on every broker.

Without a number of partitions a topic gets `num_partitions`.
"""

from collections.abc import Collection, Mapping
from functools import cache, partial
from typing import Any

from kafkalite import config
from kafkalite.backend.topic_state import check_name
from kafkalite.errors import ConfigError, InvalidRequestError, InvalidTopicError, KafkaliteError
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.network.protocol.apis.create_topics import (
    CREATE_TOPICS,
    CreatableTopic,
    CreatableTopicConfigs,
    CreatableTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server import configs
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError, controller_code_of
from kafkalite.network.server.logs.topics import (
    PartitionBudget,
    check_partition_count,
    check_replicas,
    duplicate_topic_error,
    duplicates,
)
from kafkalite.network.server.security.permissions import AUTHORIZATION_ERRORS
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system.loop.threads import MAINTENANCE


@Endpoint(CREATE_TOPICS, {"TOPIC": "CREATE", "CLUSTER": "CREATE"}, MAINTENANCE)
def create_topics(request: CreateTopicsRequest, call: Call) -> CreateTopicsResponse:
    """Create the topics, with a result for each topic."""
    budget = PartitionBudget(call.broker.topics)
    repeated = duplicates(topic.name for topic in request.topics)
    accepted: set[str] = set()
    results = []

    for name, creatable in {topic.name: topic for topic in request.topics}.items():
        try:
            if name in repeated:
                raise duplicate_topic_error(name)
            call.check_creation(name)
            budget.check_request(1)
            _check_name(name, accepted, call)
            results.append(_create(creatable, call, budget, validate_only=request.validate_only))
            accepted.add(name.replace(".", "_"))
        except KafkaliteError as error:
            code = controller_code_of(error)
            results.append(CreatableTopicResult(name=name, error_code=code, error_message=str(error)))
    return CreateTopicsResponse(topics=results)


def _check_name(name: str, accepted: Collection[str], call: Call) -> None:
    """Refuse a name that is invalid or taken. Kafka's metrics cannot tell `a.b` from `a_b`, so it refuses that too."""
    check_name(name)
    call.broker.topics.check_absent(name)
    similar = call.broker.engine.read(Snapshot.similar_topics, name)
    spelling = name.replace(".", "_")
    if spelling in accepted or any(other != name and other.replace(".", "_") == spelling for other in similar):
        raise InvalidTopicError(f"the name {name!r} differs from another topic's only in '.' and '_': choose another")


def _create(topic: CreatableTopic, call: Call, budget: PartitionBudget, *, validate_only: bool) -> CreatableTopicResult:
    """Create one topic, and describe it. `budget` limits how many partitions the request creates."""
    brokers = call.brokers.addresses.keys()
    partitions = _partitions(topic, call.broker.settings["num_partitions"], brokers)
    settings = _settings(topic)
    budget.take(partitions)
    topic_id = NO_UUID
    if not validate_only:
        topic_id = call.broker.topics.create(topic.name, partitions, settings).topic_id

    result = partial(CreatableTopicResult, name=topic.name, topic_id=topic_id, error_code=0, error_message=None)
    if not call.allows("TOPIC", topic.name, "DESCRIBE_CONFIGS"):
        return result(configs=None, topic_config_error_code=AUTHORIZATION_ERRORS["TOPIC"])
    described = _described(settings) if settings else _described_defaults()
    return result(configs=described, num_partitions=partitions, replication_factor=len(brokers))


def _described(settings: Mapping[str, Any]) -> list[CreatableTopicConfigs]:
    return [
        CreatableTopicConfigs(
            name=setting.name, value=setting.value, read_only=False, config_source=setting.source, is_sensitive=False
        )
        for setting in configs.describe_topic(settings)
    ]


_described_defaults = cache(partial(_described, {}))


def _settings(topic: CreatableTopic) -> dict[str, Any]:
    settings: dict[str, Any] = {}
    for name, text in {setting.name: setting.value for setting in topic.configs}.items():
        if text is None:
            raise ConfigError(f"the value of {name!r} is null: pass a value, or omit the setting")
        settings |= configs.parse("topic", name, text)
    config.check_topic(settings)
    return settings


def _partitions(topic: CreatableTopic, default: int, brokers: Collection[int]) -> int:
    """Return the partition count. Every broker has every partition, whatever replicas the client requests."""
    if topic.replication_factor != -1 and not 1 <= topic.replication_factor <= len(brokers):
        raise RefusalError(
            ErrorCode.INVALID_REPLICATION_FACTOR,
            f"the replication factor {topic.replication_factor} is not valid: the number of brokers is {len(brokers)}",
        )

    if topic.assignments:
        if (topic.num_partitions, topic.replication_factor) != (-1, -1):
            raise InvalidRequestError("with assignments, set the number of partitions and the replication factor to -1")
        check_partition_count(len(topic.assignments))
        numbers = sorted(assignment.partition_index for assignment in topic.assignments)
        if numbers != list(range(len(numbers))):
            raise RefusalError(
                ErrorCode.INVALID_REPLICA_ASSIGNMENT, "the partitions have gaps or repeats: number them from 0"
            )
        check_replicas((assignment.broker_ids for assignment in topic.assignments), brokers)
        return len(topic.assignments)
    if topic.num_partitions == -1:
        return default
    return check_partition_count(topic.num_partitions)
