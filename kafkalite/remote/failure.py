"""Turns errors of a cluster, or of the client library, into those of `errors.py`.

Kafka's numbers lead to the class that has the number. The library's own errors have negative numbers.
"""

from typing import Final

from confluent_kafka import KafkaError, KafkaException

from kafkalite.errors import (
    ERRORS,
    AuthenticationError,
    ConfigError,
    FencedMemberError,
    KafkaliteError,
    KafkaTimeoutError,
    OffsetOutOfRangeError,
    OutcomeUnknownError,
    ProducerFencedError,
    SequenceError,
    StoreFailedError,
    StorePermissionError,
    TransactionStateError,
    UnknownPartitionError,
    UnknownTopicError,
    UnsupportedError,
)

MOVING: Final = (
    KafkaError.LEADER_NOT_AVAILABLE,
    KafkaError.NOT_LEADER_FOR_PARTITION,
    KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
    KafkaError.COORDINATOR_NOT_AVAILABLE,
    KafkaError.NOT_COORDINATOR,
    KafkaError.FENCED_LEADER_EPOCH,
    KafkaError.UNKNOWN_LEADER_EPOCH,
)
"""A partition or a group is just getting another broker: the same request soon succeeds."""
_FIRST: Final = {kind.code: kind for kind in reversed(ERRORS) if kind.code is not None}
"""The first class of the table with each number."""
KINDS: Final[dict[int, type[KafkaliteError]]] = _FIRST | {
    **dict.fromkeys(MOVING, KafkaTimeoutError),
    KafkaError.REQUEST_TIMED_OUT: KafkaTimeoutError,
    KafkaError.KAFKA_STORAGE_ERROR: StoreFailedError,
    KafkaError.ILLEGAL_GENERATION: FencedMemberError,
    KafkaError.UNKNOWN_MEMBER_ID: FencedMemberError,
    KafkaError.REBALANCE_IN_PROGRESS: FencedMemberError,
    KafkaError.FENCED_INSTANCE_ID: FencedMemberError,
    KafkaError.TOPIC_AUTHORIZATION_FAILED: StorePermissionError,
    KafkaError.GROUP_AUTHORIZATION_FAILED: StorePermissionError,
    KafkaError.CLUSTER_AUTHORIZATION_FAILED: StorePermissionError,
    KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED: StorePermissionError,
    KafkaError._TIMED_OUT: KafkaTimeoutError,
    KafkaError._TIMED_OUT_QUEUE: KafkaTimeoutError,
    KafkaError._DESTROY_BROKER: KafkaTimeoutError,
    KafkaError._NOENT: KafkaTimeoutError,  # the library knows no leader of a partition yet
    KafkaError._TRANSPORT: KafkaTimeoutError,
    KafkaError._ALL_BROKERS_DOWN: KafkaTimeoutError,
    KafkaError._RESOLVE: KafkaTimeoutError,
    KafkaError._MSG_TIMED_OUT: OutcomeUnknownError,
    KafkaError._AUTHENTICATION: AuthenticationError,
    KafkaError._SSL: AuthenticationError,
    KafkaError._INVALID_ARG: ConfigError,
    KafkaError._UNSUPPORTED_FEATURE: UnsupportedError,
    KafkaError._UNKNOWN_TOPIC: UnknownTopicError,
    KafkaError._UNKNOWN_PARTITION: UnknownPartitionError,
    KafkaError._AUTO_OFFSET_RESET: OffsetOutOfRangeError,
    KafkaError._FENCED: ProducerFencedError,
    KafkaError._FATAL: SequenceError,
    KafkaError._STATE: TransactionStateError,
    KafkaError._PURGE_QUEUE: TransactionStateError,
    KafkaError._PURGE_INFLIGHT: TransactionStateError,
}


def failure(error: KafkaError | KafkaException, what: str) -> KafkaliteError:
    """The error to raise; `what` says what failed, and where."""
    found: KafkaError = error.args[0] if isinstance(error, KafkaException) else error
    return KINDS.get(found.code(), KafkaliteError)(f"{what}: {found.str()}")
