"""ListConfigResources: the names of resources that can have settings.

Version 0 lists client metrics only. Types are those of DescribeConfigs.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int8, Int16, Int32, String, Struct, field
from kafkalite.network.protocol.api import Api


class ListConfigResourcesRequest(Struct):
    """The types to list; none means all."""

    resource_types: Sequence[Int8] = field("1+", default=())


class ConfigResource(Struct):
    """A resource."""

    resource_name: String
    resource_type: Int8 = field("1+", default=16)


class ListConfigResourcesResponse(Struct):
    """The resources."""

    throttle_time_ms: Int32 = 0
    error_code: Int16
    config_resources: Sequence[ConfigResource]


LIST_CONFIG_RESOURCES = Api(74, ListConfigResourcesRequest, ListConfigResourcesResponse, first=0, last=1, flexible=0)
