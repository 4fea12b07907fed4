"""RenewDelegationToken: extend the life of a token (KIP-48)."""

from kafkalite.formats.codec.fields import Bytes, Int16, Int32, Int64, Struct
from kafkalite.network.protocol.api import Api


class RenewDelegationTokenRequest(Struct):
    """The token, and how long to extend it."""

    hmac: Bytes
    renew_period_ms: Int64


class RenewDelegationTokenResponse(Struct):
    """When the token expires."""

    error_code: Int16
    expiry_timestamp_ms: Int64 = -1
    throttle_time_ms: Int32 = 0


RENEW_DELEGATION_TOKEN = Api(39, RenewDelegationTokenRequest, RenewDelegationTokenResponse, first=1, last=2, flexible=2)
