"""The mapping of errors to Kafka's error codes."""

from kafkalite import errors
from kafkalite.network.server.error_code import code_of

RETRIED = {7, 19, 56}
"""REQUEST_TIMED_OUT, NOT_ENOUGH_REPLICAS and KAFKA_STORAGE_ERROR, after which clients send a request again."""


def test_retriable_errors_have_retriable_codes() -> None:
    kinds = [
        kind for kind in vars(errors).values() if isinstance(kind, type) and issubclass(kind, errors.KafkaliteError)
    ]
    assert {code_of(kind("")) for kind in kinds if kind.retriable and kind is not errors.TransientError} == RETRIED
