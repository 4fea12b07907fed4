"""SaslHandshake: choose how to authenticate."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, String, Struct
from kafkalite.network.protocol.api import NEVER, Api


class SaslHandshakeRequest(Struct):
    """The mechanism that the client wants."""

    mechanism: String


class SaslHandshakeResponse(Struct):
    """The mechanisms that the broker has."""

    error_code: Int16
    mechanisms: Sequence[String]


SASL_HANDSHAKE = Api(17, SaslHandshakeRequest, SaslHandshakeResponse, first=0, last=1, flexible=NEVER)
