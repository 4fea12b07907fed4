"""JoinGroup: become a member of a classic group.

The response waits until all members have joined. The leader's has all members, so that it can assign partitions.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Bytes, Int16, Int32, String, Struct, field
from kafkalite.network.protocol.api import Api


class JoinGroupRequestProtocol(Struct):
    """A protocol that the member supports; its metadata are the members' business."""

    name: String
    metadata: Bytes


class JoinGroupRequest(Struct):
    """A member, and the protocols that it supports, the preferred one first."""

    group_id: String
    session_timeout_ms: Int32
    rebalance_timeout_ms: Int32 = field("1+", default=-1)
    member_id: String
    group_instance_id: String | None = field("5+", default=None)
    protocol_type: String
    protocols: Sequence[JoinGroupRequestProtocol]
    reason: String | None = field("8+", default=None)


class JoinGroupResponseMember(Struct):
    """A member, and its metadata for the chosen protocol."""

    member_id: String
    group_instance_id: String | None = field("5+", default=None)
    metadata: Bytes


class JoinGroupResponse(Struct):
    """The group's new generation."""

    throttle_time_ms: Int32 = field("2+", default=0)
    error_code: Int16
    generation_id: Int32 = -1
    protocol_type: String | None = field("7+", default=None)
    protocol_name: String | None = field(nullable="7+")
    leader: String
    skip_assignment: Boolean = field("9+", default=False)
    member_id: String
    members: Sequence[JoinGroupResponseMember]


JOIN_GROUP = Api(11, JoinGroupRequest, JoinGroupResponse, first=0, last=9, flexible=6)
