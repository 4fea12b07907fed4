"""DeleteAcls: delete the access control lists that pass a filter. `acl_codes` has the codes."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int8, Int16, Int32, String, Struct
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis.describe_acls import DescribeAclsRequest

DeleteAclsFilter = DescribeAclsRequest


class DeleteAclsRequest(Struct):
    """The filters."""

    filters: Sequence[DeleteAclsFilter]


class DeleteAclsMatchingAcl(Struct):
    """A deleted entry."""

    error_code: Int16 = 0
    error_message: String | None = None
    resource_type: Int8
    resource_name: String
    pattern_type: Int8 = 3
    principal: String
    host: String
    operation: Int8
    permission_type: Int8


class DeleteAclsFilterResult(Struct):
    """What a filter deleted."""

    error_code: Int16
    error_message: String | None = None
    matching_acls: Sequence[DeleteAclsMatchingAcl]


class DeleteAclsResponse(Struct):
    """The outcome of each filter, in the order of the request."""

    throttle_time_ms: Int32 = 0
    filter_results: Sequence[DeleteAclsFilterResult]


DELETE_ACLS = Api(31, DeleteAclsRequest, DeleteAclsResponse, first=1, last=3, flexible=2)
