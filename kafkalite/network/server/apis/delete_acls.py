"""DeleteAcls, versions 1 to 3: delete the ACLs that match filters, unless that locks out the client."""

from kafkalite.errors import KafkaliteError
from kafkalite.model import Acl
from kafkalite.network.protocol.acl_codes import OPERATIONS, PATTERN_TYPES, PERMISSIONS, RESOURCE_TYPES
from kafkalite.network.protocol.apis.delete_acls import (
    DELETE_ACLS,
    DeleteAclsFilter,
    DeleteAclsFilterResult,
    DeleteAclsMatchingAcl,
    DeleteAclsRequest,
    DeleteAclsResponse,
)
from kafkalite.network.server.apis.describe_acls import acl_filter
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import forwarded_code_of
from kafkalite.network.server.limits import MAX_FILTERS
from kafkalite.storage.access.acls import delete_acls as delete
from kafkalite.system.loop.threads import MAINTENANCE


@Endpoint(DELETE_ACLS, {"CLUSTER": "ALTER"}, MAINTENANCE, max_items=MAX_FILTERS, is_forwarded=True)
def delete_acls(request: DeleteAclsRequest, call: Call) -> DeleteAclsResponse:
    """Delete the matching ACLs, with a result for each filter."""
    results = [_deleted(deletion, call) for deletion in request.filters]
    return DeleteAclsResponse(filter_results=results)


def _deleted(deletion: DeleteAclsFilter, call: Call) -> DeleteAclsFilterResult:
    """Delete the ACLs that match one filter, and return them, or the error."""
    try:
        call.check("CLUSTER")
        is_chosen = acl_filter(deletion)
        call.broker.authorizer.refuse_lock_out(call.client, is_deleted=is_chosen)
        deleted = delete(call.broker.engine, is_chosen)
        call.broker.authorizer.rules()  # This loads the remaining ACLs, so that the event loop does not have to.
    except KafkaliteError as error:
        return DeleteAclsFilterResult(error_code=forwarded_code_of(error), error_message=str(error), matching_acls=())
    return DeleteAclsFilterResult(error_code=0, matching_acls=[_described(acl) for acl in deleted])


def _described(acl: Acl) -> DeleteAclsMatchingAcl:
    return DeleteAclsMatchingAcl(
        resource_type=RESOURCE_TYPES[acl.resource_type],
        resource_name=acl.resource_name,
        pattern_type=PATTERN_TYPES[acl.pattern_type],
        principal=acl.principal,
        host=acl.host,
        operation=OPERATIONS[acl.operation],
        permission_type=PERMISSIONS[acl.permission],
    )
