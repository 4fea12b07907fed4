"""SaslHandshake, versions 0 and 1: a client chooses how to log in.

After version 0, the SASL messages follow without a header, and not in SaslAuthenticate (`connection`).
"""

from kafkalite.network.protocol.apis.sasl_handshake import SASL_HANDSHAKE, SaslHandshakeRequest, SaslHandshakeResponse
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.limits import MAX_FILTERS, MAX_JOIN_BYTES
from kafkalite.runtime.log import rarely
from kafkalite.system.loop.threads import READS


@Endpoint(SASL_HANDSHAKE, {}, READS, max_items=MAX_FILTERS, max_bytes=MAX_JOIN_BYTES, needs_login=False)
async def sasl_handshake(request: SaslHandshakeRequest, call: Call) -> SaslHandshakeResponse:
    """Select the mechanism, or list the supported ones."""
    login = call.authentication
    if not await login.is_offered():
        rarely.warning(
            "a client tried to log in, but the store has no users: run `kafkalite user add`, or disable SASL"
        )
        return SaslHandshakeResponse(error_code=ErrorCode.ILLEGAL_SASL_STATE, mechanisms=())
    is_selected = login.begin(request.mechanism, is_bare=call.version == 0)
    code = 0 if is_selected else ErrorCode.UNSUPPORTED_SASL_MECHANISM
    return SaslHandshakeResponse(error_code=code, mechanisms=login.mechanisms)
