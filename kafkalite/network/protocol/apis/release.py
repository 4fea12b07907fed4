"""Release, an extension: a client that cannot use a server's extension APIs tells it so, and learns its release.

Both can then name the two releases, and the side to upgrade. This API must never change: it is the one that all
releases share.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from kafkalite.formats.codec.fields import Int16, String, Struct
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.extension import FIRST_KEY

UNNAMED_RELEASE: Final = "0.1.0"
"""The release of every client and server that lacks this API."""


class NeededVersion(Struct):
    """The version in which a client sends an API."""

    api_key: Int16
    version: Int16


class ReleaseRequest(Struct):
    """The client's release, and what it needs."""

    release: String
    needed: Sequence[NeededVersion]


class ReleaseResponse(Struct):
    """The server's release."""

    release: String


RELEASE = Api(FIRST_KEY + 5, ReleaseRequest, ReleaseResponse, first=0, last=0, flexible=0)


def side_to_upgrade(needed: Sequence[NeededVersion], offered: Mapping[int, range]) -> str:
    """Return "client" or "server"; empty if the server offers all that the client needs. `offered` is by API key."""
    for api in needed:
        versions = offered.get(api.api_key, range(0))
        if api.version not in versions:
            return "client" if api.version < versions.start else "server"
    return ""
