"""RenewDelegationToken, versions 1 to 2: refused, because there are no delegation tokens."""

from kafkalite.network.protocol.apis.renew_delegation_token import (
    RENEW_DELEGATION_TOKEN,
    RenewDelegationTokenRequest,
    RenewDelegationTokenResponse,
)
from kafkalite.network.server.apis.create_delegation_token import token_refusal
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.limits import MAX_FILTERS
from kafkalite.system.loop.threads import READS


@Endpoint(RENEW_DELEGATION_TOKEN, {}, READS, max_items=MAX_FILTERS)
async def renew_delegation_token(_request: RenewDelegationTokenRequest, call: Call) -> RenewDelegationTokenResponse:
    """Refuse the request."""
    return RenewDelegationTokenResponse(error_code=token_refusal(call))
