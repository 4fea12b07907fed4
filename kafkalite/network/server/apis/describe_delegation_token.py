"""DescribeDelegationToken, versions 1 to 3: refused, because there are no delegation tokens."""

from kafkalite.network.protocol.apis.describe_delegation_token import (
    DESCRIBE_DELEGATION_TOKEN,
    DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse,
)
from kafkalite.network.server.apis.create_delegation_token import token_refusal
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.limits import MAX_FILTERS
from kafkalite.system.loop.threads import READS


@Endpoint(DESCRIBE_DELEGATION_TOKEN, {}, READS, max_items=MAX_FILTERS)
async def describe_delegation_token(
    _request: DescribeDelegationTokenRequest, call: Call
) -> DescribeDelegationTokenResponse:
    """Refuse the request."""
    return DescribeDelegationTokenResponse(error_code=token_refusal(call), tokens=())
