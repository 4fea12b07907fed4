"""Metadata: brokers, topics and partitions.

No topics means all: null from version 1 on, an empty array in version 0.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import NO_UUID, Boolean, Int16, Int32, String, Struct, Uuid, field
from kafkalite.network.protocol.api import Api


class MetadataRequestTopic(Struct):
    """A topic, by name or, with a null name, by id."""

    topic_id: Uuid = field("10+", default=NO_UUID)
    name: String | None = field(nullable="10+")


class MetadataRequest(Struct):
    """The topics that the client wants to know about."""

    topics: Sequence[MetadataRequestTopic] | None = field(nullable="1+")
    allow_auto_topic_creation: Boolean = field("4+", default=True)
    include_cluster_authorized_operations: Boolean = field("8-10", default=False)
    include_topic_authorized_operations: Boolean = field("8+", default=False)


class MetadataResponseBroker(Struct):
    """The address of a broker."""

    node_id: Int32
    host: String
    port: Int32
    rack: String | None = field("1+", default=None)


class MetadataResponsePartition(Struct):
    """A partition and the brokers that have it."""

    error_code: Int16
    partition_index: Int32
    leader_id: Int32
    leader_epoch: Int32 = field("7+", default=-1)
    replica_nodes: Sequence[Int32]
    isr_nodes: Sequence[Int32]
    offline_replicas: Sequence[Int32] = field("5+", default=())


class MetadataResponseTopic(Struct):
    """A topic. Its operations are a bit field, and -2^31 if the client did not ask for them."""

    error_code: Int16
    name: String | None = field(nullable="12+")
    topic_id: Uuid = field("10+", default=NO_UUID)
    is_internal: Boolean = field("1+", default=False)
    partitions: Sequence[MetadataResponsePartition]
    topic_authorized_operations: Int32 = field("8+", default=-(2**31))


class MetadataResponse(Struct):
    """What the client asked for."""

    throttle_time_ms: Int32 = field("3+", default=0)
    brokers: Sequence[MetadataResponseBroker]
    cluster_id: String | None = field("2+", default=None)
    controller_id: Int32 = field("1+", default=-1)
    topics: Sequence[MetadataResponseTopic]
    cluster_authorized_operations: Int32 = field("8-10", default=-(2**31))
    error_code: Int16 = field("13+", default=0)


METADATA = Api(3, MetadataRequest, MetadataResponse, first=0, last=13, flexible=9)
