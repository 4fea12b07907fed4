"""Asks Apache Kafka whether it knows a transactional id (KIP-664), which confluent-kafka cannot."""

from contextlib import closing

from kafkalite.network.client.connection import DEFAULT_TIMEOUT, TRANSACTION_KEY, ClusterConnection, Retries
from kafkalite.network.protocol.apis.describe_transactions import DESCRIBE_TRANSACTIONS, DescribeTransactionsRequest
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.system.clock import Deadline


def is_claimed(connection: ClusterConnection, transactional_id: str) -> bool:
    """Return whether a producer has claimed the id, and that has not expired. Raises `KafkaTimeoutError`."""
    request = DescribeTransactionsRequest(transactional_ids=[transactional_id])

    def attempt(deadline: Deadline) -> bool:
        with closing(connection.open_coordinator(transactional_id, deadline, TRANSACTION_KEY)) as coordinator:
            (state,) = coordinator.call(DESCRIBE_TRANSACTIONS, request, deadline).transaction_states
        if state.error_code == ErrorCode.TRANSACTIONAL_ID_NOT_FOUND:
            return False
        if state.error_code:
            raise ConnectionError(f"the transaction coordinator is unavailable: error code {state.error_code}")
        return True

    return Retries(connection, DEFAULT_TIMEOUT).run(attempt)
