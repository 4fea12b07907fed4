"""DescribeGroups, versions 0 to 6: groups with their members.

A consumer group is not found, as in Kafka, unless it has embedded members. Then it is described in the form of a
classic group, so that every tool shows the members in local processes.
"""

from collections import defaultdict

from kafkalite.backend.offsets import group_not_found
from kafkalite.errors import GroupNotFoundError, KafkaliteError
from kafkalite.formats.codec.consumer_protocol import ConsumerProtocolAssignment
from kafkalite.formats.codec.group_records import LOCAL_HOST
from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.local.groups.admin import kafka_host, outline, try_remove_dead
from kafkalite.model import GroupInfo
from kafkalite.model import GroupMember as Embedded
from kafkalite.network.protocol.apis.describe_groups import (
    DESCRIBE_GROUPS,
    DescribedGroup,
    DescribedGroupMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
)
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.groups.classic_events import ClassicGroupState
from kafkalite.network.server.groups.classic_groups import ClassicGroups
from kafkalite.network.server.groups.classic_state_machine import ClassicGroup
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.system.loop.threads import SCANS

FIRST_WITH_NOT_FOUND = 6


@Endpoint(DESCRIBE_GROUPS, {"GROUP": "DESCRIBE"}, SCANS, max_items=MAX_ENTRIES, merges_repeats=True)
async def describe_groups(request: DescribeGroupsRequest, call: Call) -> DescribeGroupsResponse:
    """Describe the groups. Before version 6 an unknown group is `Dead`, which is not an error."""
    # The groups are read outside the coordinator's thread, which may be waiting for the write lock.
    groups = call.broker.coordinator.groups.classic
    await call.run(try_remove_dead, call.broker.engine, *request.groups)
    described = await call.run(lambda: [_described(group_id, groups, call) for group_id in request.groups])
    if request.include_authorized_operations:
        for group in described:
            if not group.error_code:
                group.authorized_operations = await call.run(call.authorized_operations, "GROUP", group.group_id)
    return DescribeGroupsResponse(groups=described)


def _described(group_id: str, groups: ClassicGroups, call: Call) -> DescribedGroup:
    try:
        call.check("GROUP", group_id)
        call.broker.check_is_coordinator()
        check_group_id(group_id, may_be_empty=True)
        if groups.type_of(group_id) == "Classic":
            return _classic(groups.get(group_id))

        info = outline(call.broker.engine, group_id)
        if info is None:
            raise group_not_found(group_id)
        if info.type == "Share" or all(kafka_host(member) != LOCAL_HOST for member in info.members):
            raise GroupNotFoundError(f"the group {group_id!r} is not a classic group: use {info.type}GroupDescribe")
    except KafkaliteError as error:
        # Older versions report a missing group as Dead, without an error.
        is_just_dead = call.version < FIRST_WITH_NOT_FOUND and isinstance(error, GroupNotFoundError)
        code = 0 if is_just_dead else code_of(error)
        return DescribedGroup(
            error_code=code,
            error_message=str(error),
            group_id=group_id,
            group_state="Dead",
            protocol_type="",
            protocol_data="",
            members=(),
        )
    return _embedded(info, call)


def _classic(group: ClassicGroup) -> DescribedGroup:
    protocol = group.protocol if group.state is ClassicGroupState.STABLE else None

    members = [
        DescribedGroupMember(
            member_id=member.member_id,
            group_instance_id=member.instance_id,
            client_id=member.client_id,
            client_host=member.client_host,
            member_metadata=member.metadata(protocol),
            member_assignment=member.assignment,
        )
        for member in list(group.members.values())
    ]
    return DescribedGroup(
        error_code=0,
        group_id=group.group_id,
        group_state=group.state,
        protocol_type=group.protocol_type,
        protocol_data=protocol or "",
        members=members,
    )


def _embedded(info: GroupInfo, call: Call) -> DescribedGroup:
    """Describe a consumer group that has embedded members in the form of a classic group."""
    members = [
        DescribedGroupMember(
            member_id=member.member_id,
            group_instance_id=member.instance_id,
            client_id=member.client_id,
            client_host=kafka_host(member),
            member_metadata=b"",
            member_assignment=_assignment(member, call),
        )
        for member in info.members
    ]
    return DescribedGroup(
        error_code=0,
        group_id=info.group_id,
        group_state=info.state,
        protocol_type="consumer",
        protocol_data=info.assignor,
        members=members,
    )


def _assignment(member: Embedded, call: Call) -> bytes:
    """Encode the member's partitions of the topics that the client may describe."""
    partitions: dict[str, list[int]] = defaultdict(list)
    for topic, number in member.partitions:
        partitions[topic].append(number)
    visible = {name: numbers for name, numbers in partitions.items() if call.allows("TOPIC", name, "DESCRIBE")}
    return ConsumerProtocolAssignment(partitions=visible).write()
