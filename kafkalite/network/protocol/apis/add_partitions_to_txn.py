"""AddPartitionsToTxn: partitions that a transaction is about to write to.

Versions 4 and later are for brokers, and are left out.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, Int64, String, Struct
from kafkalite.network.protocol.api import Api


class AddPartitionsToTxnTopic(Struct):
    """The partitions of a topic."""

    name: String
    partitions: Sequence[Int32]


class AddPartitionsToTxnRequest(Struct):
    """The transaction and its partitions."""

    v3_and_below_transactional_id: String
    v3_and_below_producer_id: Int64
    v3_and_below_producer_epoch: Int16
    v3_and_below_topics: Sequence[AddPartitionsToTxnTopic]


class AddPartitionsToTxnPartitionResult(Struct):
    """The outcome for a partition."""

    partition_index: Int32
    partition_error_code: Int16


class AddPartitionsToTxnTopicResult(Struct):
    """The partitions of a topic."""

    name: String
    results_by_partition: Sequence[AddPartitionsToTxnPartitionResult]


class AddPartitionsToTxnResponse(Struct):
    """The outcome for each partition."""

    throttle_time_ms: Int32 = 0
    results_by_topic_v3_and_below: Sequence[AddPartitionsToTxnTopicResult]


ADD_PARTITIONS_TO_TXN = Api(24, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, first=0, last=3, flexible=3)
