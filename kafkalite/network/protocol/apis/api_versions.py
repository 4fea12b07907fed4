"""ApiVersions: which APIs and versions the broker speaks.

A client sends it first, in a version that the broker may not know. Then the answer is error 35 in version 0.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int16, Int32, Int64, String, Struct, field
from kafkalite.network.protocol.api import Api

WORKER_SOFTWARE = "kafkalite-worker"
"""The `client_software_name` of a worker of a pool."""


class ApiVersionsRequest(Struct):
    """The client names itself."""

    client_software_name: String = field("3+", default="")
    client_software_version: String = field("3+", default="")


class ApiVersion(Struct):
    """The versions of one API, both ends included."""

    api_key: Int16
    min_version: Int16
    max_version: Int16


class SupportedFeatureKey(Struct):
    """A feature that the broker could have, and its levels."""

    name: String
    min_version: Int16
    max_version: Int16


class FinalizedFeatureKey(Struct):
    """A feature that is in use, and its levels."""

    name: String
    max_version_level: Int16
    min_version_level: Int16


class ApiVersionsResponse(Struct):
    """All APIs, and the features of the cluster."""

    error_code: Int16
    api_keys: Sequence[ApiVersion]
    throttle_time_ms: Int32 = field("1+", default=0)
    supported_features: Sequence[SupportedFeatureKey] = field("3+", tag=0, default=())
    finalized_features_epoch: Int64 = field("3+", tag=1, default=-1)
    finalized_features: Sequence[FinalizedFeatureKey] = field("3+", tag=2, default=())
    zk_migration_ready: Boolean = field("3+", tag=3, default=False)


API_VERSIONS = Api(18, ApiVersionsRequest, ApiVersionsResponse, first=0, last=4, flexible=3)


def versions_by_key(apis: Sequence[ApiVersion]) -> dict[int, range]:
    """Return the versions of each API, by its key."""
    return {api.api_key: range(api.min_version, api.max_version + 1) for api in apis}
