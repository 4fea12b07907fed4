"""ExpireDelegationToken: shorten the life of a token (KIP-48)."""

from kafkalite.formats.codec.fields import Bytes, Int16, Int32, Int64, Struct
from kafkalite.network.protocol.api import Api


class ExpireDelegationTokenRequest(Struct):
    """The token, and its remaining life."""

    hmac: Bytes
    expiry_time_period_ms: Int64


class ExpireDelegationTokenResponse(Struct):
    """When the token expires."""

    error_code: Int16
    expiry_timestamp_ms: Int64 = -1
    throttle_time_ms: Int32 = 0


EXPIRE_DELEGATION_TOKEN = Api(
    40, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse, first=1, last=2, flexible=2
)
