"""CreateAcls: add access control lists. `acl_codes` has the codes."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int8, Int16, Int32, String, Struct
from kafkalite.network.protocol.api import Api


class AclCreation(Struct):
    """One entry."""

    resource_type: Int8
    resource_name: String
    resource_pattern_type: Int8 = 3
    principal: String
    host: String
    operation: Int8
    permission_type: Int8


class CreateAclsRequest(Struct):
    """The entries to add."""

    creations: Sequence[AclCreation]


class AclCreationResult(Struct):
    """Whether an entry was added."""

    error_code: Int16
    error_message: String | None = None


class CreateAclsResponse(Struct):
    """The outcome of each entry, in the order of the request."""

    throttle_time_ms: Int32 = 0
    results: Sequence[AclCreationResult]


CREATE_ACLS = Api(30, CreateAclsRequest, CreateAclsResponse, first=1, last=3, flexible=2)
