"""IncrementalAlterConfigs: change single settings of a resource."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int8, Int32, String, Struct
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis.alter_configs import AlterConfigsResourceResponse


class AlterableConfig(Struct):
    """A setting and what to do with it: 0 set, 1 delete, 2 append to its list, 3 subtract from it."""

    name: String
    config_operation: Int8
    value: String | None


class AlterConfigsResource(Struct):
    """A resource and its changed settings. Types are those of DescribeConfigs."""

    resource_type: Int8
    resource_name: String
    configs: Sequence[AlterableConfig]


class IncrementalAlterConfigsRequest(Struct):
    """The resources; with `validate_only` nothing is changed."""

    resources: Sequence[AlterConfigsResource]
    validate_only: Boolean


class IncrementalAlterConfigsResponse(Struct):
    """The outcome for each resource."""

    throttle_time_ms: Int32 = 0
    responses: Sequence[AlterConfigsResourceResponse]


INCREMENTAL_ALTER_CONFIGS = Api(
    44, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, first=0, last=1, flexible=1
)
