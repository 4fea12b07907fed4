"""CreateAcls, versions 1 to 3: add ACLs, which take effect immediately.

They are refused if the client would lose the permission to change them. The first ACLs forbid everything else.
"""

from kafkalite.backend.acls import check_acl
from kafkalite.errors import ConfigError, KafkaliteError
from kafkalite.model import Acl
from kafkalite.network.protocol.acl_codes import OPERATIONS, PATTERN_TYPES, PERMISSIONS, RESOURCE_TYPES
from kafkalite.network.protocol.apis.create_acls import (
    CREATE_ACLS,
    AclCreation,
    AclCreationResult,
    CreateAclsRequest,
    CreateAclsResponse,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.apis.describe_acls import name_of_code
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import forwarded_code_of
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.storage.access.acls import add_acls
from kafkalite.system.loop.threads import MAINTENANCE


@Endpoint(CREATE_ACLS, {"CLUSTER": "ALTER"}, MAINTENANCE, max_items=MAX_ENTRIES, is_forwarded=True)
def create_acls(request: CreateAclsRequest, call: Call) -> CreateAclsResponse:
    """Add all valid ACLs in one commit, with a result for each ACL."""
    outcomes = [_acl(creation, call) for creation in request.creations]
    acls = [outcome for outcome in outcomes if isinstance(outcome, Acl)]
    try:
        call.broker.authorizer.refuse_lock_out(call.client, acls)
        add_acls(call.broker.engine, acls)
        call.broker.authorizer.rules()  # This loads the new ACLs, so that the event loop does not have to.
    except KafkaliteError as error:
        outcomes = [error if isinstance(outcome, Acl) else outcome for outcome in outcomes]
    return CreateAclsResponse(results=[_result(outcome) for outcome in outcomes])


def _result(outcome: Acl | KafkaliteError) -> AclCreationResult:
    if isinstance(outcome, Acl):
        return AclCreationResult(error_code=0)
    code = ErrorCode.INVALID_REQUEST if isinstance(outcome, ConfigError) else forwarded_code_of(outcome)
    return AclCreationResult(error_code=code, error_message=str(outcome))


def _acl(creation: AclCreation, call: Call) -> Acl | KafkaliteError:
    """Return the requested ACL, or the error if the client is not authorized or the ACL is not valid."""
    try:
        call.check("CLUSTER")
        acl = Acl(
            principal=creation.principal,
            operation=name_of_code(OPERATIONS, creation.operation, "operation"),
            resource_type=name_of_code(RESOURCE_TYPES, creation.resource_type, "resource type"),
            resource_name=creation.resource_name,
            pattern_type=name_of_code(PATTERN_TYPES, creation.resource_pattern_type, "pattern type"),
            host=creation.host,
            permission=name_of_code(PERMISSIONS, creation.permission_type, "permission type"),
        )
        check_acl(acl)
    except KafkaliteError as error:
        return error
    return acl
