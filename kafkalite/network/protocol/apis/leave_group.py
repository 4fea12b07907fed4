"""LeaveGroup: members leave a classic group.

Version 3 and later remove several members at once.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, String, Struct, field
from kafkalite.network.protocol.api import Api


class MemberIdentity(Struct):
    """A member that leaves."""

    member_id: String
    group_instance_id: String | None = None
    reason: String | None = field("5+", default=None)


class LeaveGroupRequest(Struct):
    """Who leaves: one member before version 3, any number since."""

    group_id: String
    member_id: String = field("0-2", default="")
    members: Sequence[MemberIdentity] = field("3+", default=())


class MemberResponse(Struct):
    """The outcome for one member."""

    member_id: String
    group_instance_id: String | None
    error_code: Int16


class LeaveGroupResponse(Struct):
    """The outcome."""

    throttle_time_ms: Int32 = field("1+", default=0)
    error_code: Int16
    members: Sequence[MemberResponse] = field("3+", default=())


LEAVE_GROUP = Api(13, LeaveGroupRequest, LeaveGroupResponse, first=0, last=5, flexible=4)
