"""Metadata, versions 0 to 13: the server's address, topics and their partitions.

A missing topic is created, as in Kafka, if both the server (`auto_create_topics_enable`) and the client allow it. It
gets `num_partitions` partitions. One broker leads every partition. The others forward to it a request that creates a
topic.
"""

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from typing import Final

from kafkalite.backend.topic_state import MAX_LISTED_PARTITIONS, TopicState, check_name
from kafkalite.errors import KafkaliteError, NotLeaderError, TopicSettingsError, UnknownTopicError, UnknownTopicIdError
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.network.protocol.apis.metadata import (
    METADATA,
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.cluster_metadata import Brokers
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError
from kafkalite.network.server.forwarding import forward
from kafkalite.network.server.logs.topics import MAX_PARTITIONS_PER_REQUEST, PartitionBudget, lookup_code_of
from kafkalite.network.server.security.permissions import OPERATIONS_OMITTED
from kafkalite.system.loop.threads import COMMITS, READS

FIRST_WITHOUT_NAME: Final = 12
"""The first version in which a topic may be named by its id."""
MAX_CREATED_TOPICS: Final = 100
"""Topics that one request creates. The others get `LEADER_NOT_AVAILABLE`, and the client retries."""
CREATION_SECONDS: Final = 5.0
"""How long a response waits for new topics, while another process holds the write lock."""


@Endpoint(METADATA, {"TOPIC": "DESCRIBE"}, READS, merges_repeats=True)
async def metadata(request: MetadataRequest, call: Call) -> MetadataResponse:
    """Describe the named topics, or all if the list is null (or empty, in version 0)."""
    requested = request.topics or ()
    if call.version < FIRST_WITHOUT_NAME and any(
        topic.name is None or topic.topic_id != NO_UUID for topic in requested
    ):
        refused = [
            MetadataResponseTopic(
                error_code=ErrorCode.INVALID_REQUEST, name=topic.name or "", topic_id=topic.topic_id, partitions=()
            )
            for topic in requested
        ]
        return MetadataResponse(brokers=(), topics=refused)

    topics = await _topics_with_new_ones(request, call)
    if any(topic.error_code == ErrorCode.LEADER_NOT_AVAILABLE for topic in topics):
        response: MetadataResponse | None = await forward(METADATA, request, call)
        if response is not None:
            return response

    operations = OPERATIONS_OMITTED
    if request.include_cluster_authorized_operations:
        operations = await call.run(call.authorized_operations, "CLUSTER")
    brokers = call.brokers_to_announce()
    nodes = [
        MetadataResponseBroker(node_id=node_id, host=host, port=port)
        for node_id, (host, port) in brokers.online.items()
    ]
    return MetadataResponse(
        brokers=nodes,
        cluster_id=call.broker.cluster_id,
        controller_id=brokers.leader,
        topics=topics,
        cluster_authorized_operations=operations,
    )


async def _topics_with_new_ones(request: MetadataRequest, call: Call) -> Sequence[MetadataResponseTopic]:
    """Describe the topics, create the missing ones, and describe them again.

    `_find` marks a topic that should be created with LEADER_NOT_AVAILABLE. If creating takes too long, the client
    gets that code, and retries.
    """
    topics = await call.run(_topics, request, call, {})
    missing = [topic.name for topic in topics if topic.name and topic.error_code == ErrorCode.LEADER_NOT_AVAILABLE]
    del missing[MAX_CREATED_TOPICS:]
    if not missing:
        return topics

    try:
        async with asyncio.timeout(CREATION_SECONDS):
            errors = await call.broker.threads.call_unless_canceled(lambda: _create(missing, call), COMMITS)
    except TimeoutError:
        return topics
    return await call.run(_topics, request, call, errors)


def _create(names: Sequence[str], call: Call) -> dict[str, KafkaliteError]:
    """Create topics; return the errors by name."""
    topics = call.broker.topics
    count = call.broker.settings["num_partitions"]
    budget = PartitionBudget(topics)
    errors = {}
    for name in names[: max(1, MAX_PARTITIONS_PER_REQUEST // count)]:
        try:
            budget.take(count)
            with contextlib.suppress(TopicSettingsError):  # another client created it first
                topics.create(name, count, {})
        except KafkaliteError as error:
            errors[name] = error
            if error.retriable:
                break
    return errors


def _topics(
    request: MetadataRequest, call: Call, errors: Mapping[str, KafkaliteError]
) -> Sequence[MetadataResponseTopic]:
    """Describe the requested topics, or all that the client may see. `errors` has those that could not be created."""
    brokers = call.brokers

    def operations(topic: TopicState) -> int:
        if not request.include_topic_authorized_operations:
            return OPERATIONS_OMITTED
        return call.authorized_operations("TOPIC", topic.name, topic.catalog_version)

    named = request.topics
    # Version 0 has no null array, and asks for all topics with an empty one.
    if named is None or (not named and not call.version):
        allowed = [
            topic
            for topic in call.broker.topics.all()
            if call.allows("TOPIC", topic.name, catalog_version=topic.catalog_version)
        ]
        if call.injection is None and sum(topic.partition_count for topic in allowed) <= MAX_LISTED_PARTITIONS:
            return [_described(topic, brokers, operations(topic)) for topic in allowed]
        # The loop below applies the limit on partitions, and a test's faults (`injection`), to each topic.
        named = [MetadataRequestTopic(name=topic.name) for topic in allowed]

    may_create = request.allow_auto_topic_creation and call.broker.settings["auto_create_topics_enable"]
    described = []
    seen = set()
    partitions_left = MAX_LISTED_PARTITIONS
    for requested in named:
        try:
            topic = _find(requested, call, errors, may_create=may_create)
            # A request may repeat a topic's id, with any name.
            if topic.topic_id not in seen:
                seen.add(topic.topic_id)
                if topic.partition_count > partitions_left:
                    raise RefusalError(ErrorCode.POLICY_VIOLATION, "too many partitions: name fewer topics")
                partitions_left -= topic.partition_count
                described.append(_described(topic, brokers, operations(topic)))
        except KafkaliteError as error:
            code: int = ErrorCode.LEADER_NOT_AVAILABLE
            if not isinstance(error, NotLeaderError):
                code = lookup_code_of(error, requested.name)
            missing = MetadataResponseTopic(
                error_code=code, name=requested.name, topic_id=requested.topic_id, partitions=()
            )
            if request.include_topic_authorized_operations and requested.name and isinstance(error, UnknownTopicError):
                missing.topic_authorized_operations = call.authorized_operations("TOPIC", requested.name)
            described.append(missing)
    return described


def _find(
    requested: MetadataRequestTopic, call: Call, errors: Mapping[str, KafkaliteError], *, may_create: bool
) -> TopicState:
    """Return a topic. For one that is yet to be created, raise its entry in `errors` or `LEADER_NOT_AVAILABLE`."""
    try:
        return call.topic(requested.name, requested.topic_id)
    except UnknownTopicIdError:
        raise  # This is an `UnknownTopicError` too, but a topic that is requested by id is never created.
    except UnknownTopicError:
        if not may_create or requested.name is None:
            raise

    call.check_creation(requested.name)
    check_name(requested.name)
    raise errors.get(requested.name) or RefusalError(ErrorCode.LEADER_NOT_AVAILABLE, "the topic is being created")


def _described(topic: TopicState, brokers: Brokers, operations: int) -> MetadataResponseTopic:
    replicas = list(brokers.addresses)
    offline = brokers.offline
    code = ErrorCode.LEADER_NOT_AVAILABLE if brokers.leader < 0 else 0

    partitions = [
        MetadataResponsePartition(
            error_code=code,
            partition_index=number,
            leader_id=brokers.leader,
            leader_epoch=brokers.epoch,
            replica_nodes=replicas,
            isr_nodes=brokers.in_sync,
            offline_replicas=offline,
        )
        for number in range(topic.partition_count)
    ]
    return MetadataResponseTopic(
        error_code=0,
        name=topic.name,
        topic_id=topic.topic_id,
        partitions=partitions,
        topic_authorized_operations=operations,
    )
