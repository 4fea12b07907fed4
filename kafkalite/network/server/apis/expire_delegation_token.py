"""ExpireDelegationToken, versions 1 to 2: refused, because there are no delegation tokens."""

from kafkalite.network.protocol.apis.expire_delegation_token import (
    EXPIRE_DELEGATION_TOKEN,
    ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse,
)
from kafkalite.network.server.apis.create_delegation_token import token_refusal
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.limits import MAX_FILTERS
from kafkalite.system.loop.threads import READS


@Endpoint(EXPIRE_DELEGATION_TOKEN, {}, READS, max_items=MAX_FILTERS)
async def expire_delegation_token(_request: ExpireDelegationTokenRequest, call: Call) -> ExpireDelegationTokenResponse:
    """Refuse the request."""
    return ExpireDelegationTokenResponse(error_code=token_refusal(call))
