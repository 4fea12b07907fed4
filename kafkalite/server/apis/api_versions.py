"""ApiVersions, versions 0 to 4: the supported APIs, and their versions.

The answer lists Produce from version 0 on, as Kafka's does: librdkafka 2.0 compresses nothing if a broker begins at 3.
Batches of versions 0 to 2 are refused.

The feature `transaction.version` 2 makes clients use the second version of the protocol for transactions (KIP-890).
`group.version` 1 announces consumer groups (KIP-848), `share.version` 1 share groups (KIP-932).
"""

from collections.abc import Iterable

from kafkalite.formats.schemas.api import Api
from kafkalite.formats.schemas.apis.api_versions import (
    API_VERSIONS,
    ApiVersion,
    ApiVersionsRequest,
    ApiVersionsResponse,
    FinalizedFeatureKey,
    SupportedFeatureKey,
)
from kafkalite.server.call import Call

UNSUPPORTED_VERSION = 35
FEATURES = {"group.version": 1, "share.version": 1, "transaction.version": 2}
"""The features that are in use, and their levels."""


class ApiVersions:
    """The handler. It gets the APIs that have a handler."""

    def __init__(self, apis: Iterable[Api]) -> None:
        self._versions = [ApiVersion(api_key=api.key, min_version=api.first, max_version=api.last) for api in apis]

    async def __call__(self, request: ApiVersionsRequest, call: Call) -> ApiVersionsResponse:  # noqa: ARG002
        """The same answer for every client, with an error if the request's version is unknown."""
        is_known = call.version <= API_VERSIONS.last
        return ApiVersionsResponse(
            error_code=0 if is_known else UNSUPPORTED_VERSION,
            api_keys=self._versions,
            supported_features=[
                SupportedFeatureKey(name=name, min_version=0, max_version=level) for name, level in FEATURES.items()
            ],
            finalized_features_epoch=0,
            finalized_features=[
                FinalizedFeatureKey(name=name, max_version_level=level, min_version_level=level)
                for name, level in FEATURES.items()
            ],
        )
