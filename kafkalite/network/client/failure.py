"""Translates errors of a cluster or of the client library into those of `errors.py`.

A Kafka error code maps to the class with that code. The library's own errors have negative codes.
"""

import functools
from collections.abc import Callable
from typing import Any, Final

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


def client_code(name: str) -> int:
    """Return the code of one of librdkafka's own errors. confluent-kafka spells their names with an underscore."""
    return int(getattr(KafkaError, f"_{name}"))


MOVING: Final = (
    KafkaError.LEADER_NOT_AVAILABLE,
    KafkaError.NOT_LEADER_FOR_PARTITION,
    KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
    KafkaError.COORDINATOR_NOT_AVAILABLE,
    KafkaError.NOT_COORDINATOR,
    KafkaError.FENCED_LEADER_EPOCH,
    KafkaError.UNKNOWN_LEADER_EPOCH,
)
"""A partition or a group is moving to another broker, so a retry will soon succeed."""
PURGED: Final = client_code("PURGE_QUEUE"), client_code("PURGE_INFLIGHT")
"""The library has dropped a record, because something else has failed its transaction."""
_FIRST: Final = {kind.code: kind for kind in reversed(ERRORS) if kind.code is not None}
"""The first error class with each code."""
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
    KafkaError.SECURITY_DISABLED: UnsupportedError,
    client_code("TIMED_OUT"): KafkaTimeoutError,
    client_code("TIMED_OUT_QUEUE"): KafkaTimeoutError,
    client_code("DESTROY_BROKER"): KafkaTimeoutError,
    client_code("NOENT"): KafkaTimeoutError,  # the library knows no leader of a partition yet
    client_code("TRANSPORT"): KafkaTimeoutError,
    client_code("ALL_BROKERS_DOWN"): KafkaTimeoutError,
    client_code("RESOLVE"): KafkaTimeoutError,
    client_code("MSG_TIMED_OUT"): OutcomeUnknownError,
    client_code("INCONSISTENT"): OutcomeUnknownError,
    client_code("AUTHENTICATION"): AuthenticationError,
    client_code("SSL"): AuthenticationError,
    client_code("INVALID_ARG"): ConfigError,
    client_code("UNSUPPORTED_FEATURE"): UnsupportedError,
    client_code("UNKNOWN_TOPIC"): UnknownTopicError,
    client_code("UNKNOWN_PARTITION"): UnknownPartitionError,
    client_code("AUTO_OFFSET_RESET"): OffsetOutOfRangeError,
    client_code("FENCED"): ProducerFencedError,
    client_code("FATAL"): SequenceError,
    client_code("STATE"): TransactionStateError,
    **dict.fromkeys(PURGED, KafkaTimeoutError),
}


def unsupported(what: str, instead: str) -> UnsupportedError:
    """Return the error for a feature that only kafkalite has."""
    return UnsupportedError(f"a Kafka cluster has no {what}: {instead}")


def failure(error: KafkaError | KafkaException, what: str) -> KafkaliteError:
    """Return the kafkalite error to raise. `what` describes the operation that failed."""
    kafka_error: KafkaError = error.args[0] if isinstance(error, KafkaException) else error
    return KINDS.get(kafka_error.code(), KafkaliteError)(f"{what}: {kafka_error.str()}")


def code_of(error: KafkaliteError) -> int | None:
    """Return the code of the library's exception that an error was raised for."""
    if not isinstance(error.__cause__, KafkaException):
        return None
    kafka_error = error.__cause__.args[0]
    return int(kafka_error.code())


def translated[C: type](cls: C) -> C:
    """Make the methods that a class inherits from a client of the library raise kafkalite's errors.

    Their messages begin with the object's `description`.
    """
    for name in dir(cls):
        if not name.startswith("_") and callable(method := getattr(cls, name)):
            setattr(cls, name, _translating(method))
    return cls


def _translating(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    def call(client: Any, *arguments: Any, **options: Any) -> Any:
        try:
            return method(client, *arguments, **options)
        except KafkaException as error:
            raise failure(error, f"{client.description}: {method.__name__}") from error
        except RuntimeError as error:  # the client is closed, or in a state that does not allow the call
            raise KafkaliteError(f"{client.description}: {method.__name__}: {error}") from error
        except SystemError as error:  # the library ignored the exception of a signal handler, such as Ctrl-C's
            raise error.__cause__ or error from None

    return call
