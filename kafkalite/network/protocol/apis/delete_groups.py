"""DeleteGroups: remove empty groups and their offsets."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, String, Struct
from kafkalite.network.protocol.api import Api


class DeleteGroupsRequest(Struct):
    """The groups to delete."""

    groups_names: Sequence[String]


class DeletableGroupResult(Struct):
    """The outcome for a group."""

    group_id: String
    error_code: Int16


class DeleteGroupsResponse(Struct):
    """The outcome for each group."""

    throttle_time_ms: Int32 = 0
    results: Sequence[DeletableGroupResult]


DELETE_GROUPS = Api(42, DeleteGroupsRequest, DeleteGroupsResponse, first=0, last=2, flexible=2)
