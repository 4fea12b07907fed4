"""DescribeTransactions: transactional ids, with the partitions of their open transactions."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, Int64, String, Struct
from kafkalite.network.protocol.api import Api


class DescribeTransactionsRequest(Struct):
    """The ids that the client wants to know about."""

    transactional_ids: Sequence[String]


class TopicData(Struct):
    """The partitions of a topic."""

    topic: String
    partitions: Sequence[Int32]


class TransactionState(Struct):
    """A transactional id, its producer and its transaction."""

    error_code: Int16
    transactional_id: String
    transaction_state: String
    transaction_timeout_ms: Int32
    transaction_start_time_ms: Int64
    producer_id: Int64
    producer_epoch: Int16
    topics: Sequence[TopicData]


class DescribeTransactionsResponse(Struct):
    """Each id."""

    throttle_time_ms: Int32 = 0
    transaction_states: Sequence[TransactionState]


DESCRIBE_TRANSACTIONS = Api(65, DescribeTransactionsRequest, DescribeTransactionsResponse, first=0, last=0, flexible=0)
