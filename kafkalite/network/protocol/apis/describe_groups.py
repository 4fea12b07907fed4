"""DescribeGroups: classic groups with their members."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Bytes, Int16, Int32, String, Struct, field
from kafkalite.network.protocol.api import Api


class DescribeGroupsRequest(Struct):
    """The groups that the client wants to know about."""

    groups: Sequence[String]
    include_authorized_operations: Boolean = field("3+", default=False)


class DescribedGroupMember(Struct):
    """A member, with metadata and assignment as bytes of the group's protocol."""

    member_id: String
    group_instance_id: String | None = field("4+", default=None)
    client_id: String
    client_host: String
    member_metadata: Bytes
    member_assignment: Bytes


class DescribedGroup(Struct):
    """A group, or why it cannot be described."""

    error_code: Int16
    error_message: String | None = field("6+", default=None)
    group_id: String
    group_state: String
    protocol_type: String
    protocol_data: String
    members: Sequence[DescribedGroupMember]
    authorized_operations: Int32 = field("3+", default=-(2**31))


class DescribeGroupsResponse(Struct):
    """Each group."""

    throttle_time_ms: Int32 = field("1+", default=0)
    groups: Sequence[DescribedGroup]


DESCRIBE_GROUPS = Api(15, DescribeGroupsRequest, DescribeGroupsResponse, first=0, last=6, flexible=5)
