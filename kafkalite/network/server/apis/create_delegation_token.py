"""CreateDelegationToken, versions 1 to 3: refused, as by a Kafka broker without `delegation.token.secret.key`."""

from kafkalite.network.protocol.apis.create_delegation_token import (
    CREATE_DELEGATION_TOKEN,
    CreateDelegationTokenRequest,
    CreateDelegationTokenResponse,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.limits import MAX_FILTERS
from kafkalite.network.server.security.authentication import ANONYMOUS
from kafkalite.system.loop.threads import READS


def token_refusal(call: Call) -> int:
    """Return the error code for any request about tokens."""
    if call.client.principal == f"User:{ANONYMOUS}":
        return ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED
    return ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED


@Endpoint(CREATE_DELEGATION_TOKEN, {}, READS, max_items=MAX_FILTERS)
async def create_delegation_token(request: CreateDelegationTokenRequest, call: Call) -> CreateDelegationTokenResponse:
    """Refuse the request."""
    kind, _, name = call.client.principal.partition(":")
    return CreateDelegationTokenResponse(
        error_code=token_refusal(call),
        principal_type=request.owner_principal_type or kind,
        principal_name=request.owner_principal_name or name,
        token_requester_principal_type=kind,
        token_requester_principal_name=name,
    )
