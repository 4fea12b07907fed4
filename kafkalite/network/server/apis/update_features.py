"""UpdateFeatures, versions 0 to 2: each feature has one level here, so an update can only confirm it."""

from kafkalite.network.protocol.apis.update_features import (
    UPDATE_FEATURES,
    UpdatableFeatureResult,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.apis.api_versions import FEATURES
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.limits import MAX_FILTERS
from kafkalite.network.server.security.permissions import AUTHORIZATION_ERRORS
from kafkalite.system.loop.threads import READS


@Endpoint(UPDATE_FEATURES, {"CLUSTER": "ALTER"}, READS, max_items=MAX_FILTERS)
async def update_features(request: UpdateFeaturesRequest, call: Call) -> UpdateFeaturesResponse:
    """Succeed if every update names its feature's current level."""
    if not await call.run(call.allows, "CLUSTER"):
        return UpdateFeaturesResponse(error_code=AUTHORIZATION_ERRORS["CLUSTER"])
    for update in request.feature_updates:
        if FEATURES.get(update.feature) != update.max_version_level:
            feature = update.feature[:100]
            message = f"feature {feature!r} cannot have level {update.max_version_level}: the levels are {FEATURES}"
            return UpdateFeaturesResponse(error_code=ErrorCode.INVALID_UPDATE_VERSION, error_message=message)
    results = [UpdatableFeatureResult(feature=update.feature, error_code=0) for update in request.feature_updates]
    return UpdateFeaturesResponse(error_code=0, results=results)
