"""Release, version 0: names this server's release to a client that cannot use it, and logs which side to upgrade."""

from kafkalite.network.protocol.apis.api_versions import versions_by_key
from kafkalite.network.protocol.apis.release import RELEASE, ReleaseRequest, ReleaseResponse, side_to_upgrade
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.extensions import log_other_release
from kafkalite.network.server.limits import MAX_FILTERS, MAX_JOIN_BYTES
from kafkalite.system.loop.threads import READS
from kafkalite.version import __version__


@Endpoint(RELEASE, {}, READS, max_items=MAX_FILTERS, max_bytes=MAX_JOIN_BYTES)
async def release(request: ReleaseRequest, call: Call) -> ReleaseResponse:
    """Return the release, on any broker and to any user."""
    if side := side_to_upgrade(request.needed, versions_by_key(call.broker.api_versions)):
        log_other_release(call.stream.peer_address[0], f"kafkalite {request.release:.40}", side)
    return ReleaseResponse(release=__version__)
