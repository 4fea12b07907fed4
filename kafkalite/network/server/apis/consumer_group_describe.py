"""ConsumerGroupDescribe, versions 0 and 1: consumer groups with their members, Kafka clients and local processes.

A classic group is reported as not found, and tools then fall back to DescribeGroups.
"""

from kafkalite.errors import GroupNotFoundError, KafkaliteError
from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.local.groups.admin import try_remove_dead
from kafkalite.local.groups.events import NONE, ConsumerGroupMember, Partitions
from kafkalite.local.groups.group_log import TopicLookup, load_live_group
from kafkalite.local.groups.state_machine import GroupStateMachine
from kafkalite.network.protocol.apis.consumer_group_describe import (
    CONSUMER_GROUP_DESCRIBE,
    Assignment,
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    DescribedGroup,
    TopicPartitions,
)
from kafkalite.network.protocol.apis.consumer_group_describe import Member as DescribedMember
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.groups.consumer_groups import ASSIGNORS
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system.loop.threads import SCANS

CLASSIC_TYPE = 0
CONSUMER_TYPE = 1
KAFKA_NAMES = {ours: name for name, ours in ASSIGNORS.items() if name}


@Endpoint(
    CONSUMER_GROUP_DESCRIBE,
    {"GROUP": "DESCRIBE", "TOPIC": "DESCRIBE"},
    SCANS,
    max_items=MAX_ENTRIES,
    merges_repeats=True,
)
async def consumer_group_describe(request: ConsumerGroupDescribeRequest, call: Call) -> ConsumerGroupDescribeResponse:
    """Describe the groups, with a result for each group."""
    await call.run(try_remove_dead, call.broker.engine, *request.group_ids)
    groups = await call.run(lambda: [_described(group_id, call) for group_id in request.group_ids])
    for group in groups:
        if request.include_authorized_operations and not group.error_code:
            group.authorized_operations = await call.run(call.authorized_operations, "GROUP", group.group_id)
    return ConsumerGroupDescribeResponse(groups=groups)


def _described(group_id: str, call: Call) -> DescribedGroup:
    engine = call.broker.engine
    try:
        call.check("GROUP", group_id)
        call.broker.check_is_coordinator()
        check_group_id(group_id)
        is_consumer_group = call.broker.coordinator.groups.classic.type_of(group_id) == "Consumer"

        def describe(snapshot: Snapshot) -> tuple[GroupStateMachine, str, list[DescribedMember]]:
            group, topics = load_live_group(engine, snapshot, group_id)
            if not group.epoch or not is_consumer_group:
                raise GroupNotFoundError(f"there is no consumer group {group_id!r}")
            state = call.broker.coordinator.groups.consumer.as_reported(group)
            members = [_member(member, group, topics) for member in group.members.values()]
            return group, state, members

        group, state, members = engine.read(describe)
        assignments = [member.assignment for member in members] + [member.target_assignment for member in members]
        names = {topic.topic_name for assignment in assignments for topic in assignment.topic_partitions}
        call.check_topics_of(group_id, names)
        for member in members:
            _hide_forbidden_topics(member, call)

        assignor = group.assignor("uniform")
        return DescribedGroup(
            error_code=0,
            group_id=group_id,
            group_state=state,
            group_epoch=group.epoch,
            assignment_epoch=group.target_epoch,
            assignor_name=KAFKA_NAMES.get(assignor, assignor),
            members=members,
        )
    except KafkaliteError as error:
        return DescribedGroup(error_code=code_of(error), error_message=str(error), group_id=group_id)


def _hide_forbidden_topics(member: DescribedMember, call: Call) -> None:
    """Remove the topics that the client may not describe. A local member's include the matches of its patterns."""
    visible = [name for name in member.subscribed_topic_names if call.allows("TOPIC", name)]
    if len(visible) < len(member.subscribed_topic_names):
        member.subscribed_topic_names = visible
        member.subscribed_topic_regex = ""  # The pattern may reveal the hidden names.


def _member(member: ConsumerGroupMember, group: GroupStateMachine, topics: TopicLookup) -> DescribedMember:
    return DescribedMember(
        member_id=member.member_id,
        instance_id=member.instance_id,
        rack_id=member.rack_id,
        member_epoch=member.epoch,
        client_id=member.client_id,
        client_host=member.client_host,
        subscribed_topic_names=member.topics,
        subscribed_topic_regex="|".join(member.patterns),
        assignment=_assignment(member.owned, topics),
        target_assignment=_assignment(group.target.get(member.member_id, NONE), topics),
        member_type=CONSUMER_TYPE if member.classic is None else CLASSIC_TYPE,
    )


def _assignment(logs: Partitions, topics: TopicLookup) -> Assignment:
    assigned = []
    for topic_id, partitions in topics.partitions(logs).items():
        topic = topics.identified(topic_id)
        if topic is not None:
            assigned.append(TopicPartitions(topic_id=topic_id, topic_name=topic.name, partitions=partitions))
    return Assignment(topic_partitions=assigned)
