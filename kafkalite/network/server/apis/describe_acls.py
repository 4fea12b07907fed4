"""DescribeAcls, versions 1 to 3: the ACLs that match a filter."""

from collections.abc import Callable, Mapping
from itertools import groupby
from typing import Final

from kafkalite.backend.acls import has_name
from kafkalite.errors import InvalidRequestError, KafkaliteError
from kafkalite.model import Acl, PatternType, ResourceType
from kafkalite.network.protocol.acl_codes import ANYTHING, OPERATIONS, PATTERN_TYPES, PERMISSIONS, RESOURCE_TYPES
from kafkalite.network.protocol.apis.describe_acls import (
    DESCRIBE_ACLS,
    AclDescription,
    DescribeAclsRequest,
    DescribeAclsResource,
    DescribeAclsResponse,
)
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.limits import MAX_FILTERS
from kafkalite.storage.access.acls import acls_of
from kafkalite.system.loop.threads import SCANS

MATCH: Final = 2
"""The filter pattern type that selects all ACLs that apply to the named resource, whatever their pattern."""


@Endpoint(DESCRIBE_ACLS, {"CLUSTER": "DESCRIBE"}, SCANS, max_items=MAX_FILTERS)
def describe_acls(request: DescribeAclsRequest, call: Call) -> DescribeAclsResponse:
    """Return the ACLs, grouped by resource."""
    try:
        call.check("CLUSTER")
        acls = list(filter(acl_filter(request), acls_of(call.broker.engine)))
    except KafkaliteError as error:
        return DescribeAclsResponse(error_code=code_of(error), error_message=str(error), resources=())

    resources = [
        DescribeAclsResource(
            resource_type=RESOURCE_TYPES[kind],
            resource_name=name,
            pattern_type=PATTERN_TYPES[pattern],
            acls=[_described(acl) for acl in resource_acls],
        )
        for (kind, name, pattern), resource_acls in groupby(sorted(acls, key=_resource), _resource)
    ]
    return DescribeAclsResponse(error_code=0, resources=resources)


def _described(acl: Acl) -> AclDescription:
    operation = OPERATIONS[acl.operation]
    permission = PERMISSIONS[acl.permission]
    return AclDescription(principal=acl.principal, host=acl.host, operation=operation, permission_type=permission)


def _resource(acl: Acl) -> tuple[ResourceType, str, PatternType]:
    return acl.resource_type, acl.resource_name, acl.pattern_type


def acl_filter(request: DescribeAclsRequest) -> Callable[[Acl], bool]:
    """Return a predicate for the ACLs that match a filter. Raises `RefusalError` if the filter is invalid."""
    # With the pattern type MATCH, the name and the pattern type need not be equal: `has_name` decides.
    name = request.resource_name_filter
    is_match = request.pattern_type_filter == MATCH
    exact: dict[str, str | None] = {
        "resource_type": _filter_value(RESOURCE_TYPES, request.resource_type_filter, "resource type"),
    }
    if not is_match:
        exact["pattern_type"] = _filter_value(PATTERN_TYPES, request.pattern_type_filter, "pattern type")
        exact["resource_name"] = name
    exact |= {
        "principal": request.principal_filter,
        "host": request.host_filter,
        "operation": _filter_value(OPERATIONS, request.operation, "operation"),
        "permission": _filter_value(PERMISSIONS, request.permission_type, "permission type"),
    }
    chosen = {field: value for field, value in exact.items() if value is not None}

    def is_chosen(acl: Acl) -> bool:
        is_about = not is_match or name is None or has_name(acl, name)
        return is_about and all(getattr(acl, field) == value for field, value in chosen.items())

    return is_chosen


def name_of_code[W: str](numbers: Mapping[W, int], number: int, what: str) -> W:
    """Return the name for one of Kafka's codes. Raises `RefusalError` if it is unknown."""
    for name, code in numbers.items():
        if code == number:
            return name
    raise InvalidRequestError(f"an ACL cannot have {what} {number}: it can have {', '.join(numbers)}")


def _filter_value[W: str](numbers: Mapping[W, int], number: int, what: str) -> W | None:
    return None if number == ANYTHING else name_of_code(numbers, number, what)
