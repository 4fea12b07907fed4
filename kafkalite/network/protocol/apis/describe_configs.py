"""DescribeConfigs: settings of topics, brokers and groups.

Resource types: 2 topic, 4 broker, 8 broker logger, 16 client metrics, 32 group.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int8, Int16, Int32, String, Struct, field
from kafkalite.network.protocol.api import Api


class DescribeConfigsResource(Struct):
    """A resource, and the settings to describe; null means all."""

    resource_type: Int8
    resource_name: String
    configuration_keys: Sequence[String] | None


class DescribeConfigsRequest(Struct):
    """The resources that the client wants to know about."""

    resources: Sequence[DescribeConfigsResource]
    include_synonyms: Boolean = False
    include_documentation: Boolean = field("3+", default=False)


class DescribeConfigsSynonym(Struct):
    """A place that gives the setting a value; the first one counts."""

    name: String
    value: String | None
    source: Int8


class DescribeConfigsResourceResult(Struct):
    """A setting, its value, and where that comes from."""

    name: String
    value: String | None
    read_only: Boolean
    config_source: Int8 = -1
    is_sensitive: Boolean
    synonyms: Sequence[DescribeConfigsSynonym]
    config_type: Int8 = field("3+", default=0)
    documentation: String | None = field("3+", default=None)


class DescribeConfigsResult(Struct):
    """The settings of a resource."""

    error_code: Int16
    error_message: String | None
    resource_type: Int8
    resource_name: String
    configs: Sequence[DescribeConfigsResourceResult]


class DescribeConfigsResponse(Struct):
    """Each resource."""

    throttle_time_ms: Int32 = 0
    results: Sequence[DescribeConfigsResult]


DESCRIBE_CONFIGS = Api(32, DescribeConfigsRequest, DescribeConfigsResponse, first=1, last=4, flexible=4)
