"""CreateTopics: new topics.

The number of partitions and the replication factor are -1 for the broker's default, or with assignments.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import NO_UUID, Boolean, Int8, Int16, Int32, String, Struct, Uuid, field
from kafkalite.network.protocol.api import Api


class CreatableReplicaAssignment(Struct):
    """The brokers that are to have a partition."""

    partition_index: Int32
    broker_ids: Sequence[Int32]


class CreatableTopicConfig(Struct):
    """A setting of the topic."""

    name: String
    value: String | None


class CreatableTopic(Struct):
    """A topic to create."""

    name: String
    num_partitions: Int32
    replication_factor: Int16
    assignments: Sequence[CreatableReplicaAssignment]
    configs: Sequence[CreatableTopicConfig]


class CreateTopicsRequest(Struct):
    """The topics; with `validate_only` none is created."""

    topics: Sequence[CreatableTopic]
    timeout_ms: Int32 = 60000
    validate_only: Boolean = False


class CreatableTopicConfigs(Struct):
    """A setting of the new topic, and where its value comes from."""

    name: String
    value: String | None
    read_only: Boolean
    config_source: Int8 = -1
    is_sensitive: Boolean


class CreatableTopicResult(Struct):
    """A new topic, or why it was not created."""

    name: String
    topic_id: Uuid = field("7+", default=NO_UUID)
    error_code: Int16
    error_message: String | None
    topic_config_error_code: Int16 = field("5+", tag=0, default=0)
    num_partitions: Int32 = field("5+", default=-1)
    replication_factor: Int16 = field("5+", default=-1)
    configs: Sequence[CreatableTopicConfigs] | None = field("5+", default=())


class CreateTopicsResponse(Struct):
    """The outcome for each topic."""

    throttle_time_ms: Int32 = 0
    topics: Sequence[CreatableTopicResult]


CREATE_TOPICS = Api(19, CreateTopicsRequest, CreateTopicsResponse, first=2, last=7, flexible=5)
