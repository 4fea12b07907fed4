"""What kafkalite's own APIs have in common. Their keys start at 10000, far above Apache Kafka's.

Kafka's error codes are coarser than kafkalite's errors, so `ErrorDetails` also carries the error's class and
attributes.
"""

from typing import Final

from kafkalite.errors import ERRORS, KafkaliteError, OffsetConflictError
from kafkalite.formats.codec.fields import Int16, Int64, String, Struct

FIRST_KEY: Final = 10_000
_CLASSES: Final = {kind.__name__: kind for kind in ERRORS}


class ErrorDetails(Struct):
    """An error, with the offsets of an `OffsetConflictError`."""

    error_code: Int16
    error_class: String
    error_message: String
    expected: Int64 = -1
    actual: Int64 = -1


def error_of(failure: ErrorDetails) -> KafkaliteError:
    """Return the error that a failure describes. A class that this version lacks becomes `KafkaliteError`."""
    kind = _CLASSES.get(failure.error_class, KafkaliteError)
    if kind is OffsetConflictError:
        return OffsetConflictError(failure.error_message, failure.expected, failure.actual)
    return kind(failure.error_message)
