"""DescribeDelegationToken: list tokens (KIP-48)."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Bytes, Int16, Int32, Int64, String, Struct, field
from kafkalite.network.protocol.api import Api


class TokenPrincipal(Struct):
    """The owner or a renewer of a token."""

    principal_type: String
    principal_name: String


class DescribeDelegationTokenRequest(Struct):
    """The owners whose tokens to list. Null means all."""

    owners: Sequence[TokenPrincipal] | None


class DescribedDelegationToken(Struct):
    """A token."""

    principal_type: String
    principal_name: String
    token_requester_principal_type: String = field("3+", default="")
    token_requester_principal_name: String = field("3+", default="")
    issue_timestamp: Int64
    expiry_timestamp: Int64
    max_timestamp: Int64
    token_id: String
    hmac: Bytes
    renewers: Sequence[TokenPrincipal]


class DescribeDelegationTokenResponse(Struct):
    """The tokens."""

    error_code: Int16
    tokens: Sequence[DescribedDelegationToken]
    throttle_time_ms: Int32 = 0


DESCRIBE_DELEGATION_TOKEN = Api(
    41, DescribeDelegationTokenRequest, DescribeDelegationTokenResponse, first=1, last=3, flexible=2
)
