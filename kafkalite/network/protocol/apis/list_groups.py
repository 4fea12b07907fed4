"""ListGroups: the groups that a broker coordinates."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, String, Struct, field
from kafkalite.network.protocol.api import Api


class ListGroupsRequest(Struct):
    """Which states and types of groups to list; empty means all."""

    states_filter: Sequence[String] = field("4+", default=())
    types_filter: Sequence[String] = field("5+", default=())


class ListedGroup(Struct):
    """A group."""

    group_id: String
    protocol_type: String
    group_state: String = field("4+", default="")
    group_type: String = field("5+", default="")


class ListGroupsResponse(Struct):
    """The groups."""

    throttle_time_ms: Int32 = field("1+", default=0)
    error_code: Int16
    groups: Sequence[ListedGroup]


LIST_GROUPS = Api(16, ListGroupsRequest, ListGroupsResponse, first=0, last=5, flexible=3)
