"""Recognizes the errors whose messages may contain the data of a record, for OpenTelemetry and Sentry."""

from kafkalite.errors import DeserializationError, SerializationError


def may_quote_data(error: BaseException) -> bool:
    """Return whether an exception is an error of serialization, or has one among its causes or in its group.

    The message of such an error quotes the data, and the exceptions around it may repeat that message.
    """
    seen_ids = set()
    pending: list[BaseException | None] = [error]
    while pending:
        current = pending.pop()
        if current is None or id(current) in seen_ids:
            continue
        if isinstance(current, SerializationError | DeserializationError):
            return True

        seen_ids.add(id(current))
        pending += (current.__cause__, current.__context__)
        if isinstance(current, BaseExceptionGroup):
            pending += current.exceptions
    return False
