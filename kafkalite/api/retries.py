"""When a worker pool retries a record: `Backoff`, and the exceptions with which a handler overrides it."""

import math
import random
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, timedelta
from typing import Any, Final

from kafkalite.backend import MAX_DELAY_MS
from kafkalite.errors import ConfigError
from kafkalite.model import Record
from kafkalite.scalars import plain
from kafkalite.system import clock

MAX_SECONDS: Final = MAX_DELAY_MS // 1000
MIN_DEFERRAL: Final = 0.001
"""Seconds. Without a delay, a deferred record would be the next one again, and no other would have its turn."""
EXPIRES: Final = "the topic's retention would remove it before its next attempt"


def expires_within(seconds: float, record: Record[Any, Any], retention_ms: float) -> bool:
    """Return whether retention may remove a record while it waits this long for a retry."""
    return seconds > 0 and 0 <= record.timestamp_ms < clock.now_ms() + 1000 * seconds - retention_ms


def _check(name: str, value: object, low: float, high: float, what: str = "seconds") -> None:
    if isinstance(value, bool) or not isinstance(value, int | float) or not low <= value <= high:
        raise ConfigError(f"{name}={value!r} is not valid: pass {what}, {low} to {high}")


@dataclass(frozen=True)
class Backoff:
    """Exponential backoff with jitter: the delays between a worker pool's attempts at one record.

    The default delays are about 1 s, 5 s, 25 s and 125 s, and then 10 minutes each.

    Attributes:
        initial: Seconds before the first retry.
        factor: How much longer each delay is than the previous one, 1 to 1000.
        maximum: The longest delay in seconds, at most one year.
        jitter: The fraction by which a delay is randomly shorter or longer, 0 to 1. It keeps records that failed
            together from being retried together.

    Raises:
        ConfigError: A value is out of range, or `maximum` is less than `initial`.
    """

    initial: float = 1.0
    factor: float = 5.0
    maximum: float = 600.0
    jitter: float = 0.2

    def __post_init__(self) -> None:
        vars(self).update({name: plain(value) for name, value in vars(self).items()})
        _check("initial", self.initial, 0, MAX_SECONDS)
        _check("factor", self.factor, 1, 1000, "a number")
        _check("maximum", self.maximum, self.initial, MAX_SECONDS)
        _check("jitter", self.jitter, 0, 1, "a fraction")

    def delay(self, attempt: int) -> float:
        """Choose the delay after a failed attempt.

        Args:
            attempt: The number of the attempt that failed, counted from 1.

        Returns:
            Seconds, at most `maximum`.
        """
        try:
            seconds = min(self.maximum, self.initial * math.pow(self.factor, attempt - 1))
        except OverflowError:
            seconds = self.maximum if self.initial else 0
        shortest, longest = seconds * (1 - self.jitter), min(self.maximum, seconds * (1 + self.jitter))
        return min(longest, random.uniform(shortest, longest))  # noqa: S311  (not a secret)


def backoff_of(given: Backoff | float | None) -> Backoff:
    """Convert the `backoff` argument of a pool. Raises `ConfigError`."""
    if given is None or isinstance(given, Backoff):
        return given or Backoff()
    _check("backoff", given, 0, MAX_SECONDS, "a kafkalite.Backoff, or seconds")
    return Backoff(given, 1, given, 0)


def _from_header(name: str, text: str) -> float:
    """Return the seconds that a `Retry-After` header states as a number or as a date."""
    from email.utils import parsedate_to_datetime  # noqa: PLC0415  (slow to import)

    with suppress(ValueError):
        return float(text)
    try:
        when = parsedate_to_datetime(text)
    except ValueError:
        raise ConfigError(f"{name}={text!r} is not valid: pass seconds or an HTTP date") from None
    return when.replace(tzinfo=when.tzinfo or UTC).timestamp() - clock.now_ms() / 1000


class _Delay(Exception):  # noqa: N818  (an instruction, like StopIteration)
    def __init__(self, delay: float | timedelta | str) -> None:
        name = f"{type(self).__name__}'s delay"
        given = _from_header(name, delay) if isinstance(delay, str) else delay
        seconds = given.total_seconds() if isinstance(given, timedelta) else plain(given)
        if isinstance(seconds, int | float) and seconds < 0:  # computed from a time that has just passed
            seconds = 0
        _check(name, seconds, 0, MAX_SECONDS, "a timedelta, or seconds")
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


class DoNotRetry(Exception):  # noqa: N818  (as above)
    """Raise this in a pool's handler to fail a record permanently, as if it had no attempts left.

    Its message, and the exception that it is raised from, go into the log and the dead letter.
    """
