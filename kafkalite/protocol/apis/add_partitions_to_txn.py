"""AddPartitionsToTxn: partitions that a transaction is about to write to.

Clients use versions 0 to 3, with one transaction. Later ones are for brokers.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int16, Int32, Int64, String, Struct, field
from kafkalite.protocol.api import Api


class AddPartitionsToTxnTopic(Struct):
    """The partitions of a topic."""

    name: String
    partitions: Sequence[Int32]


class AddPartitionsToTxnTransaction(Struct):
    """A transaction and its partitions."""

    transactional_id: String
    producer_id: Int64
    producer_epoch: Int16
    verify_only: Boolean = False
    topics: Sequence[AddPartitionsToTxnTopic]


class AddPartitionsToTxnRequest(Struct):
    """The transactions."""

    transactions: Sequence[AddPartitionsToTxnTransaction] = field("4+", default=())
    v3_and_below_transactional_id: String = field("0-3", default="")
    v3_and_below_producer_id: Int64 = field("0-3", default=0)
    v3_and_below_producer_epoch: Int16 = field("0-3", default=0)
    v3_and_below_topics: Sequence[AddPartitionsToTxnTopic] = field("0-3", default=())


class AddPartitionsToTxnPartitionResult(Struct):
    """The outcome for a partition."""

    partition_index: Int32
    partition_error_code: Int16


class AddPartitionsToTxnTopicResult(Struct):
    """The partitions of a topic."""

    name: String
    results_by_partition: Sequence[AddPartitionsToTxnPartitionResult]


class AddPartitionsToTxnResult(Struct):
    """The outcome for a transaction."""

    transactional_id: String
    topic_results: Sequence[AddPartitionsToTxnTopicResult]


class AddPartitionsToTxnResponse(Struct):
    """The outcome for each partition."""

    throttle_time_ms: Int32 = 0
    error_code: Int16 = field("4+", default=0)
    results_by_transaction: Sequence[AddPartitionsToTxnResult] = field("4+", default=())
    results_by_topic_v3_and_below: Sequence[AddPartitionsToTxnTopicResult] = field("0-3", default=())


ADD_PARTITIONS_TO_TXN = Api(24, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, first=0, last=5, flexible=3)
