"""DescribeTransactions, version 0: transactional ids, and the partitions of their open transactions."""

from itertools import groupby

from kafkalite.local.transactions.transaction_log import read
from kafkalite.network.protocol.apis.describe_transactions import (
    DESCRIBE_TRANSACTIONS,
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    TopicData,
    TransactionState,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.security.permissions import AUTHORIZATION_ERRORS
from kafkalite.system.loop.threads import SCANS


@Endpoint(DESCRIBE_TRANSACTIONS, {"TRANSACTIONAL_ID": "DESCRIBE", "TOPIC": "DESCRIBE"}, SCANS, merges_repeats=True)
def describe_transactions(request: DescribeTransactionsRequest, call: Call) -> DescribeTransactionsResponse:
    """Describe the transactions, with a result for each id."""
    states = [_state(name, call) for name in request.transactional_ids]
    return DescribeTransactionsResponse(transaction_states=states)


def _state(name: str, call: Call) -> TransactionState:
    engine = call.broker.engine
    if not call.allows("TRANSACTIONAL_ID", name):
        return _refused(name, AUTHORIZATION_ERRORS["TRANSACTIONAL_ID"])
    stored = engine.read(lambda snapshot: read(snapshot, name))
    if stored.producer_id < 0:
        code = ErrorCode.TRANSACTIONAL_ID_NOT_FOUND if name else ErrorCode.INVALID_REQUEST
        return _refused(name, code)

    topics = [
        TopicData(topic=topic, partitions=[partition.partition for partition in topic_partitions])
        for topic, topic_partitions in groupby(sorted(stored.partitions), lambda topic_partition: topic_partition.topic)
        if call.allows("TOPIC", topic)
    ]
    return TransactionState(
        error_code=0,
        transactional_id=name,
        transaction_state=stored.state.kafka_name,
        transaction_timeout_ms=stored.timeout_ms,
        transaction_start_time_ms=stored.started_ms,
        producer_id=stored.producer_id,
        producer_epoch=stored.epoch,
        topics=topics,
    )


def _refused(name: str, code: int) -> TransactionState:
    return TransactionState(
        error_code=code,
        transactional_id=name,
        transaction_state="",
        transaction_timeout_ms=0,
        transaction_start_time_ms=0,
        producer_id=0,
        producer_epoch=0,
        topics=(),
    )
