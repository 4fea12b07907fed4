"""ShareGroupHeartbeat: join a share group, stay in it, leave it, and learn one's partitions (KIP-932).

The client chooses the member's id. Member epoch 0 joins, -1 leaves. Null means that nothing changed since the last
request.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, String, Struct
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis.consumer_group_heartbeat import Assignment


class ShareGroupHeartbeatRequest(Struct):
    """A member is alive, and says what it subscribes to."""

    group_id: String
    member_id: String
    member_epoch: Int32
    rack_id: String | None = None
    subscribed_topic_names: Sequence[String] | None = None


class ShareGroupHeartbeatResponse(Struct):
    """The member's epoch, and its assignment if that changed."""

    throttle_time_ms: Int32 = 0
    error_code: Int16
    error_message: String | None = None
    member_id: String | None = None
    member_epoch: Int32 = 0
    heartbeat_interval_ms: Int32 = 0
    assignment: Assignment | None = None


SHARE_GROUP_HEARTBEAT = Api(76, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, first=1, last=1, flexible=0)
