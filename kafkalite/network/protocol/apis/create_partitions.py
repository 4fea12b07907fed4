"""CreatePartitions: more partitions for existing topics."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int16, Int32, String, Struct
from kafkalite.network.protocol.api import Api


class CreatePartitionsAssignment(Struct):
    """The brokers that are to have a new partition."""

    broker_ids: Sequence[Int32]


class CreatePartitionsTopic(Struct):
    """A topic, and how many partitions it is to have in all."""

    name: String
    count: Int32
    assignments: Sequence[CreatePartitionsAssignment] | None


class CreatePartitionsRequest(Struct):
    """The topics; with `validate_only` nothing is changed."""

    topics: Sequence[CreatePartitionsTopic]
    timeout_ms: Int32
    validate_only: Boolean


class CreatePartitionsTopicResult(Struct):
    """The outcome for a topic."""

    name: String
    error_code: Int16
    error_message: String | None = None


class CreatePartitionsResponse(Struct):
    """The outcome for each topic."""

    throttle_time_ms: Int32 = 0
    results: Sequence[CreatePartitionsTopicResult]


CREATE_PARTITIONS = Api(37, CreatePartitionsRequest, CreatePartitionsResponse, first=0, last=3, flexible=2)
