"""Maps errors to Kafka's error codes. Each class in `errors.py` has one."""

from kafkalite.errors import InvalidRequestError, KafkaliteError, NotLeaderError, ProducerFencedError
from kafkalite.network.protocol.error_codes import ErrorCode


class RefusalError(KafkaliteError):
    """An error that only Kafka's clients get. The code that raises it sets its error code."""

    def __init__(self, kafka_code: int, message: str) -> None:
        super().__init__(message)
        self.kafka_code = kafka_code


def code_of(error: KafkaliteError) -> int:
    """Return Kafka's code for an error."""
    if isinstance(error, RefusalError):
        return error.kafka_code
    return ErrorCode.UNKNOWN_SERVER_ERROR if error.code is None else error.code


def controller_code_of(error: KafkaliteError) -> int:
    """Return the code for a request to the controller, which is the leader. Clients then look it up again."""
    return ErrorCode.NOT_CONTROLLER if isinstance(error, NotLeaderError) else code_of(error)


def forwarded_code_of(error: KafkaliteError) -> int:
    """Return the code for a change that clients may send to any broker; see `forwarding`.

    Raises `NotLeaderError` if this broker has just been deposed. That closes the connection: only then does Java's
    `AdminClient` try another broker.
    """
    if isinstance(error, NotLeaderError):
        raise error
    return code_of(error)


def coordinator_code_of(error: KafkaliteError) -> int:
    """Return the code for a request to the group or transaction coordinator, which is the leader.

    Clients retry after these two codes. NOT_ENOUGH_REPLICAS, for example, would be fatal to a member or a transaction.
    """
    if isinstance(error, NotLeaderError):
        return ErrorCode.NOT_COORDINATOR
    return ErrorCode.COORDINATOR_NOT_AVAILABLE if error.retriable else code_of(error)


def fencing_code_of(error: KafkaliteError, *, has_producer_fenced: bool) -> int:
    """Return the code for a transaction's error. Older versions report fencing as INVALID_PRODUCER_EPOCH."""
    if isinstance(error, ProducerFencedError) and not has_producer_fenced:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    return coordinator_code_of(error)


def abortable(code: int) -> int:
    """Return the code of a write outside of its transaction, for clients that can abort and continue (KIP-890)."""
    return ErrorCode.TRANSACTION_ABORTABLE if code == ErrorCode.INVALID_TXN_STATE else code


def refuse_blank(**fields: str | None) -> None:
    """Raise `InvalidRequestError` if a field of a request is empty or only whitespace. Null is allowed."""
    for name, value in fields.items():
        if value is not None and not value.strip():
            raise InvalidRequestError(f"{name}={value[:80]!r} is blank: send a name")
