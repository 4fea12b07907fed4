"""SyncGroup: the leader of a classic group sends the assignments, and each member gets its own."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Bytes, Int16, Int32, String, Struct, field
from kafkalite.network.protocol.api import Api


class SyncGroupRequestAssignment(Struct):
    """What a member gets, as bytes of the group's protocol."""

    member_id: String
    assignment: Bytes


class SyncGroupRequest(Struct):
    """A member of this generation; only the leader sends assignments."""

    group_id: String
    generation_id: Int32
    member_id: String
    group_instance_id: String | None = field("3+", default=None)
    protocol_type: String | None = field("5+", default=None)
    protocol_name: String | None = field("5+", default=None)
    assignments: Sequence[SyncGroupRequestAssignment]


class SyncGroupResponse(Struct):
    """The member's assignment."""

    throttle_time_ms: Int32 = field("1+", default=0)
    error_code: Int16
    protocol_type: String | None = field("5+", default=None)
    protocol_name: String | None = field("5+", default=None)
    assignment: Bytes


SYNC_GROUP = Api(14, SyncGroupRequest, SyncGroupResponse, first=0, last=5, flexible=4)
