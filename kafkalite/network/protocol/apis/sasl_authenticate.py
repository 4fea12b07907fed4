"""SaslAuthenticate: one step of the mechanism that SaslHandshake chose."""

from kafkalite.formats.codec.fields import Bytes, Int16, Int64, String, Struct, field
from kafkalite.network.protocol.api import Api


class SaslAuthenticateRequest(Struct):
    """The client's message, as the mechanism defines it."""

    auth_bytes: Bytes


class SaslAuthenticateResponse(Struct):
    """The broker's message; after the last one, how long the session lasts."""

    error_code: Int16
    error_message: String | None
    auth_bytes: Bytes
    session_lifetime_ms: Int64 = field("1+", default=0)


SASL_AUTHENTICATE = Api(36, SaslAuthenticateRequest, SaslAuthenticateResponse, first=0, last=2, flexible=2)
