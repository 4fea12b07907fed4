"""DescribeCluster: the brokers of the cluster, or its controllers."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int8, Int16, Int32, String, Struct, field
from kafkalite.network.protocol.api import Api


class DescribeClusterRequest(Struct):
    """Endpoint types: 1 brokers, 2 controllers."""

    include_cluster_authorized_operations: Boolean
    endpoint_type: Int8 = field("1+", default=1)
    include_fenced_brokers: Boolean = field("2+", default=False)


class DescribeClusterBroker(Struct):
    """The address of a broker."""

    broker_id: Int32
    host: String
    port: Int32
    rack: String | None = None
    is_fenced: Boolean = field("2+", default=False)


class DescribeClusterResponse(Struct):
    """The cluster's id and brokers."""

    throttle_time_ms: Int32 = 0
    error_code: Int16
    error_message: String | None = None
    endpoint_type: Int8 = field("1+", default=1)
    cluster_id: String
    controller_id: Int32 = -1
    brokers: Sequence[DescribeClusterBroker]
    cluster_authorized_operations: Int32 = -(2**31)


DESCRIBE_CLUSTER = Api(60, DescribeClusterRequest, DescribeClusterResponse, first=0, last=2, flexible=0)
