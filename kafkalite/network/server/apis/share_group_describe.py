"""ShareGroupDescribe, version 1: share groups with their members, embedded ones included."""

from collections import defaultdict

from kafkalite.errors import GroupNotFoundError, KafkaliteError
from kafkalite.local.groups.admin import describe_group, kafka_host
from kafkalite.local.share_groups.member import OWN_MEMBER_ID
from kafkalite.model import GroupInfo, GroupMember
from kafkalite.network.protocol.apis.consumer_group_describe import Assignment, TopicPartitions
from kafkalite.network.protocol.apis.share_group_describe import (
    SHARE_GROUP_DESCRIBE,
    DescribedGroup,
    Member,
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
)
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.groups.share_member import client_member_id
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.system.loop.threads import SCANS


@Endpoint(
    SHARE_GROUP_DESCRIBE, {"GROUP": "DESCRIBE", "TOPIC": "DESCRIBE"}, SCANS, max_items=MAX_ENTRIES, merges_repeats=True
)
async def share_group_describe(request: ShareGroupDescribeRequest, call: Call) -> ShareGroupDescribeResponse:
    """Describe the groups, with a result for each group."""
    groups = [await call.run(_described, group_id, call) for group_id in request.group_ids]
    for group in groups:
        if request.include_authorized_operations and not group.error_code:
            group.authorized_operations = await call.run(call.authorized_operations, "GROUP", group.group_id)
    return ShareGroupDescribeResponse(groups=groups)


def share_group(call: Call, group_id: str) -> GroupInfo:
    """Describe a share group that the client may use.

    Raises `GroupNotFoundError`, also for a group of another type, `InvalidGroupIdError` or `RefusalError`.
    """
    call.check("GROUP", group_id)
    call.broker.check_is_coordinator()
    info = describe_group(call.broker.engine, group_id)
    if info.type != "Share":
        raise GroupNotFoundError(f"the group {group_id!r} is not a share group")
    return info


def _described(group_id: str, call: Call) -> DescribedGroup:
    try:
        info = share_group(call, group_id)
        call.check_topics_of(group_id, {topic for member in info.members for topic, _ in member.partitions})
        members = [_member(group_id, member, call) for member in info.members]
    except KafkaliteError as error:
        return DescribedGroup(error_code=code_of(error), error_message=str(error), group_id=group_id)
    return DescribedGroup(
        error_code=0,
        group_id=group_id,
        group_state=info.state,
        group_epoch=info.epoch,
        assignment_epoch=info.epoch,
        assignor_name="simple",
        members=members,
    )


def _member(group_id: str, member: GroupMember, call: Call) -> Member:
    partitions: dict[str, list[int]] = defaultdict(list)
    for topic, number in member.partitions:
        partitions[topic].append(number)
    assignment = [
        TopicPartitions(topic_id=call.topic(name).topic_id, topic_name=name, partitions=numbers)
        for name, numbers in partitions.items()
    ]

    # A Kafka client's member is reported with the id that the client chose, and not with the stored one.
    member_id = member.member_id
    if not OWN_MEMBER_ID.fullmatch(member_id):
        member_id = client_member_id(member_id)

    epoch = member.epoch
    names = sorted(partitions)
    if session := call.broker.share_groups.session(group_id, member_id):
        epoch = session.member_epoch
        names = [name for name in session.topics if call.allows("TOPIC", name)]
    return Member(
        member_id=member_id,
        member_epoch=epoch,
        client_id=member.client_id,
        client_host=kafka_host(member),
        subscribed_topic_names=names,
        assignment=Assignment(topic_partitions=assignment),
    )
