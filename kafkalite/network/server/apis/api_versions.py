"""ApiVersions, versions 0 to 4: the supported APIs, and their versions.

The response lists Produce from version 0 on, as Kafka's does: librdkafka 2.0 compresses nothing if a broker begins at
3. Batches of versions 0 to 2 are refused.

The feature `transaction.version` 2 makes clients use the second version of the protocol for transactions (KIP-890).
`group.version` 1 announces consumer groups (KIP-848), `share.version` 1 share groups (KIP-932).
"""

import re

from kafkalite.network.protocol.apis.api_versions import (
    API_VERSIONS,
    WORKER_SOFTWARE,
    ApiVersionsRequest,
    ApiVersionsResponse,
    FinalizedFeatureKey,
    SupportedFeatureKey,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.limits import MAX_FILTERS, MAX_JOIN_BYTES
from kafkalite.system.loop.threads import READS

FIRST_WITH_SOFTWARE = 3
SOFTWARE = re.compile(r"(?![.-])[a-zA-Z0-9.-]++(?<![.-])")
"""A valid name or version of a client's software (KIP-511)."""
FEATURES = {"group.version": 1, "share.version": 1, "transaction.version": 2}
"""The features that are in use, and their levels."""


@Endpoint(API_VERSIONS, {}, READS, max_items=MAX_FILTERS, max_bytes=MAX_JOIN_BYTES, needs_login=False)
async def api_versions(request: ApiVersionsRequest, call: Call) -> ApiVersionsResponse:
    """Return the same response to every client, with an error if the request's version is unknown."""
    names = request.client_software_name, request.client_software_version
    is_supported = API_VERSIONS.has_version(call.version)
    if is_supported and call.version >= FIRST_WITH_SOFTWARE and not all(map(SOFTWARE.fullmatch, names)):
        return ApiVersionsResponse(error_code=ErrorCode.INVALID_REQUEST, api_keys=())

    call.stream.is_worker = request.client_software_name == WORKER_SOFTWARE
    supported = [SupportedFeatureKey(name=name, min_version=0, max_version=level) for name, level in FEATURES.items()]
    return ApiVersionsResponse(
        error_code=0 if is_supported else ErrorCode.UNSUPPORTED_VERSION,
        api_keys=call.broker.api_versions,
        supported_features=supported,
        finalized_features_epoch=0,
        finalized_features=[
            FinalizedFeatureKey(name=name, max_version_level=level, min_version_level=level)
            for name, level in FEATURES.items()
        ],
    )
