"""Heartbeat: a member of a classic group is alive."""

from kafkalite.formats.codec.fields import Int16, Int32, String, Struct, field
from kafkalite.network.protocol.api import Api


class HeartbeatRequest(Struct):
    """The member and its generation."""

    group_id: String
    generation_id: Int32
    member_id: String
    group_instance_id: String | None = field("3+", default=None)


class HeartbeatResponse(Struct):
    """Error 27 tells the member to join again."""

    throttle_time_ms: Int32 = field("1+", default=0)
    error_code: Int16


HEARTBEAT = Api(12, HeartbeatRequest, HeartbeatResponse, first=0, last=4, flexible=4)
