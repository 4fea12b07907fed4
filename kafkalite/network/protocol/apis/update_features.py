"""UpdateFeatures: change the finalized levels of features (KIP-584)."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int8, Int16, Int32, String, Struct, field
from kafkalite.network.protocol.api import Api


class FeatureUpdateKey(Struct):
    """A feature and its new level. Upgrade types: 1 upgrade, 2 safe downgrade, 3 unsafe downgrade."""

    feature: String
    max_version_level: Int16
    allow_downgrade: Boolean = field("0", default=False)
    upgrade_type: Int8 = field("1+", default=1)


class UpdateFeaturesRequest(Struct):
    """The features to change."""

    timeout_ms: Int32 = 60_000
    feature_updates: Sequence[FeatureUpdateKey]
    validate_only: Boolean = field("1+", default=False)


class UpdatableFeatureResult(Struct):
    """The outcome for a feature."""

    feature: String
    error_code: Int16
    error_message: String | None = None


class UpdateFeaturesResponse(Struct):
    """One outcome for all features."""

    throttle_time_ms: Int32 = 0
    error_code: Int16
    error_message: String | None = None
    results: Sequence[UpdatableFeatureResult] = field("0-1", default=())


UPDATE_FEATURES = Api(57, UpdateFeaturesRequest, UpdateFeaturesResponse, first=0, last=2, flexible=0)
