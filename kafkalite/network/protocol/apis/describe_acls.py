"""DescribeAcls: the access control lists that pass a filter. `acl_codes` has the codes."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int8, Int16, Int32, String, Struct
from kafkalite.network.protocol.api import Api


class DescribeAclsRequest(Struct):
    """The filter; null means any."""

    resource_type_filter: Int8
    resource_name_filter: String | None
    pattern_type_filter: Int8 = 3
    principal_filter: String | None
    host_filter: String | None
    operation: Int8
    permission_type: Int8


class AclDescription(Struct):
    """An entry, without its resource."""

    principal: String
    host: String
    operation: Int8
    permission_type: Int8


class DescribeAclsResource(Struct):
    """A resource and its entries."""

    resource_type: Int8
    resource_name: String
    pattern_type: Int8 = 3
    acls: Sequence[AclDescription]


class DescribeAclsResponse(Struct):
    """The entries that pass the filter, by resource."""

    throttle_time_ms: Int32 = 0
    error_code: Int16
    error_message: String | None = None
    resources: Sequence[DescribeAclsResource]


DESCRIBE_ACLS = Api(29, DescribeAclsRequest, DescribeAclsResponse, first=1, last=3, flexible=2)
