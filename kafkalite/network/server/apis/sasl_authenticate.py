"""SaslAuthenticate, versions 0 to 2: the messages by which a client logs in. A failure closes the connection."""

from kafkalite.errors import AuthenticationError
from kafkalite.network.protocol.apis.sasl_authenticate import (
    SASL_AUTHENTICATE,
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.limits import MAX_FILTERS, MAX_JOIN_BYTES
from kafkalite.system.loop.threads import READS


@Endpoint(SASL_AUTHENTICATE, {}, READS, max_items=MAX_FILTERS, max_bytes=MAX_JOIN_BYTES, needs_login=False)
async def sasl_authenticate(request: SaslAuthenticateRequest, call: Call) -> SaslAuthenticateResponse:
    """Respond to a SASL message, or report that the login failed."""
    login = call.authentication
    if not await login.is_offered():
        message = "the store has no users: run `kafkalite user add`, or disable SASL in the client"
        return SaslAuthenticateResponse(error_code=ErrorCode.ILLEGAL_SASL_STATE, error_message=message, auth_bytes=b"")
    try:
        reply = await login.answer(bytes(request.auth_bytes))
    except AuthenticationError as error:
        call.stream.end()
        return SaslAuthenticateResponse(error_code=code_of(error), error_message=str(error), auth_bytes=b"")
    return SaslAuthenticateResponse(
        error_code=0, error_message=None, auth_bytes=reply, session_lifetime_ms=login.lifetime_ms
    )
