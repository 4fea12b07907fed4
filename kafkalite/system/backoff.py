"""Exponential backoff, for the retries of worker pools and for kafkalite's own."""

import math
import random
from dataclasses import dataclass
from typing import Final

from kafkalite.config import MAX_DELAY_MS
from kafkalite.errors import ConfigError
from kafkalite.runtime.scalars import plain

MAX_SECONDS: Final = MAX_DELAY_MS // 1000


def check_range(name: str, value: object, minimum: float, maximum: float, description: str = "seconds") -> None:
    """Raise `ConfigError` unless the argument `name` is a number in this inclusive range. A bool is not a number."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not minimum <= value <= maximum:
        raise ConfigError(f"{name}={value!r} is not valid: pass {description}, {minimum} to {maximum}")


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
        # NumPy's scalars are converted through `vars`, because a frozen dataclass refuses assignments.
        fields = vars(self)
        fields.update({name: plain(value) for name, value in fields.items()})

        check_range("initial", self.initial, 0, MAX_SECONDS)
        check_range("factor", self.factor, 1, 1000, "a number")
        check_range("maximum", self.maximum, self.initial, MAX_SECONDS)
        check_range("jitter", self.jitter, 0, 1, "a fraction")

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

        shortest = seconds * (1 - self.jitter)
        longest = min(self.maximum, seconds * (1 + self.jitter))
        # Rounding could take the result of `uniform` slightly above its upper bound.
        return min(longest, random.uniform(shortest, longest))  # noqa: S311  (not a secret)


def backoff_of(backoff: Backoff | float | None) -> Backoff:
    """Convert the `backoff` argument of a pool. A number is a constant delay. Raises `ConfigError`."""
    if backoff is None:
        return Backoff()
    if isinstance(backoff, Backoff):
        return backoff
    check_range("backoff", backoff, 0, MAX_SECONDS, "a kafkalite.Backoff, or seconds")
    return Backoff(initial=backoff, factor=1, maximum=backoff, jitter=0)
