"""ShareGroupDescribe: share groups with their members (KIP-932)."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int16, Int32, String, Struct
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis.consumer_group_describe import Assignment


class ShareGroupDescribeRequest(Struct):
    """The groups that the client wants to know about."""

    group_ids: Sequence[String]
    include_authorized_operations: Boolean = False


class Member(Struct):
    """A member, and what it takes records from."""

    member_id: String
    rack_id: String | None = None
    member_epoch: Int32
    client_id: String
    client_host: String
    subscribed_topic_names: Sequence[String]
    assignment: Assignment


class DescribedGroup(Struct):
    """A group, or why it cannot be described."""

    error_code: Int16
    error_message: String | None = None
    group_id: String
    group_state: String = ""
    group_epoch: Int32 = 0
    assignment_epoch: Int32 = 0
    assignor_name: String = ""
    members: Sequence[Member] = ()
    authorized_operations: Int32 = -(2**31)


class ShareGroupDescribeResponse(Struct):
    """Each group."""

    throttle_time_ms: Int32 = 0
    groups: Sequence[DescribedGroup]


SHARE_GROUP_DESCRIBE = Api(77, ShareGroupDescribeRequest, ShareGroupDescribeResponse, first=1, last=1, flexible=0)
