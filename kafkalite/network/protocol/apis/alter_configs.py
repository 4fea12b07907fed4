"""AlterConfigs: replace all settings of a resource. What the request does not name returns to its default."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int8, Int16, Int32, String, Struct
from kafkalite.network.protocol.api import Api


class AlterableConfig(Struct):
    """A setting."""

    name: String
    value: String | None


class AlterConfigsResource(Struct):
    """A resource and all its settings. Types are those of DescribeConfigs."""

    resource_type: Int8
    resource_name: String
    configs: Sequence[AlterableConfig]


class AlterConfigsRequest(Struct):
    """The resources; with `validate_only` nothing is changed."""

    resources: Sequence[AlterConfigsResource]
    validate_only: Boolean


class AlterConfigsResourceResponse(Struct):
    """The outcome for a resource."""

    error_code: Int16
    error_message: String | None
    resource_type: Int8
    resource_name: String


class AlterConfigsResponse(Struct):
    """The outcome for each resource."""

    throttle_time_ms: Int32 = 0
    responses: Sequence[AlterConfigsResourceResponse]


ALTER_CONFIGS = Api(33, AlterConfigsRequest, AlterConfigsResponse, first=0, last=2, flexible=2)
