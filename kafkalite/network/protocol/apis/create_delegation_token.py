"""CreateDelegationToken: issue a token with which a client can authenticate (KIP-48)."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Bytes, Int16, Int32, Int64, String, Struct, field
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis.describe_delegation_token import TokenPrincipal


class CreateDelegationTokenRequest(Struct):
    """The token's owner, its renewers and its lifetime."""

    owner_principal_type: String | None = field("3+", default=None)
    owner_principal_name: String | None = field("3+", default=None)
    renewers: Sequence[TokenPrincipal]
    max_lifetime_ms: Int64


class CreateDelegationTokenResponse(Struct):
    """The token."""

    error_code: Int16
    principal_type: String
    principal_name: String
    token_requester_principal_type: String = field("3+", default="")
    token_requester_principal_name: String = field("3+", default="")
    issue_timestamp_ms: Int64 = -1
    expiry_timestamp_ms: Int64 = -1
    max_timestamp_ms: Int64 = -1
    token_id: String = ""
    hmac: Bytes = b""
    throttle_time_ms: Int32 = 0


CREATE_DELEGATION_TOKEN = Api(
    38, CreateDelegationTokenRequest, CreateDelegationTokenResponse, first=1, last=3, flexible=2
)
