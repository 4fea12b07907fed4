"""When a worker pool retries a record: the exceptions with which a handler overrides its `Backoff`."""

from contextlib import suppress
from datetime import UTC, timedelta
from typing import Any, Final

from kafkalite.errors import ConfigError
from kafkalite.model import Record
from kafkalite.runtime.scalars import plain
from kafkalite.system import clock
from kafkalite.system.backoff import MAX_SECONDS, check_range

MIN_DEFERRAL: Final = 0.001
"""The shortest deferral, in seconds. Without a delay, a deferred record would come next again, and starve others."""
EXPIRES: Final = "the topic's retention would remove it before its next attempt"
"""The reason that is reported for a record that is not retried because of `expires_within`."""


def expires_within(seconds: float, record: Record[Any, Any], retention_ms: float) -> bool:
    """Return whether retention may remove a record while it waits this long for a retry."""
    has_timestamp = record.timestamp_ms >= 0
    if seconds <= 0 or not has_timestamp:
        return False

    retry_ms = clock.now_ms() + 1000 * seconds
    return record.timestamp_ms < retry_ms - retention_ms


def _parse_retry_after(name: str, text: str) -> float:
    """Return the seconds that a `Retry-After` header states as a number or as a date. Errors call the text `name`."""
    from email.utils import parsedate_to_datetime  # noqa: PLC0415  (slow to import)

    with suppress(ValueError):
        return float(text)

    try:
        due_time = parsedate_to_datetime(text)
    except ValueError:
        raise ConfigError(f"{name}={text!r} is not valid: pass seconds or an HTTP date") from None
    if due_time.tzinfo is None:
        due_time = due_time.replace(tzinfo=UTC)
    return due_time.timestamp() - clock.now_ms() / 1000


class _Delay(Exception):  # noqa: N818  (an instruction, like StopIteration)
    """The base of the exceptions that carry a delay, which it converts to seconds."""

    def __init__(self, delay: float | timedelta | str) -> None:
        name = f"{type(self).__name__}'s delay"
        if isinstance(delay, str):
            seconds = _parse_retry_after(name, delay)
        elif isinstance(delay, timedelta):
            seconds = delay.total_seconds()
        else:
            seconds = plain(delay)

        # A negative delay is not an error: it may have been computed from a time that has just passed.
        if isinstance(seconds, int | float) and seconds < 0:
            seconds = 0
        check_range(name, seconds, 0, MAX_SECONDS, "a timedelta, or seconds")

        super().__init__(seconds)
        self.seconds: float = seconds

    def __str__(self) -> str:
        return f"{self.seconds:g} s"


class RetryAfter(_Delay):
    """Raise this in a pool's handler to choose the delay before the record's next attempt.

    It uses up an attempt like any other exception; `Defer` does not. `Backoff` neither limits nor varies the delay.

    Args:
        delay: Seconds, a `timedelta`, or the text of an HTTP `Retry-After` header (RFC 9110); at most one year. A
            negative delay counts as 0.

    Attributes:
        seconds: The delay in seconds.

    Raises:
        ConfigError: The delay is not valid.
    """


class Defer(_Delay):
    """Raise this in a pool's handler to get the record again later, without using up an attempt.

    It means "not now", as when a rate limit is reached, and is not logged as a failure. A record can be deferred any
    number of times. In a consumer group, the later records of its partition wait with it.

    Args:
        delay: Seconds, a `timedelta`, or the text of an HTTP `Retry-After` header (RFC 9110); at most one year. A
            negative delay counts as 0.

    Attributes:
        seconds: The delay in seconds.

    Raises:
        ConfigError: The delay is not valid.
    """


class DoNotRetry(Exception):  # noqa: N818  (an instruction, like StopIteration)
    """Raise this in a pool's handler to fail a record permanently, as if it had no attempts left.

    Its message, and the exception that it is raised from, go into the log and the dead letter.
    """
