"""The delays of `Backoff` and `RetryAfter`."""

from datetime import timedelta
from email.utils import formatdate
from typing import Any

import pytest

from kafkalite import Backoff, RetryAfter
from kafkalite.errors import ConfigError
from kafkalite.system import clock
from kafkalite.system.backoff import backoff_of


def test_the_default_delays_span_minutes_and_are_capped() -> None:
    assert [Backoff(jitter=0).delay(attempt) for attempt in (1, 2, 3, 4, 5, 32767)] == [1, 5, 25, 125, 600, 600]
    assert Backoff(initial=0).delay(32767) == 0


def test_jitter_spreads_delays_in_both_directions_but_not_beyond_the_maximum() -> None:
    third, capped = ([Backoff().delay(attempt) for _ in range(500)] for attempt in (3, 9))
    assert 20 <= min(third) < 24
    assert 26 < max(third) <= 30
    assert 480 <= min(capped) < 540 < max(capped) <= 600


def test_a_number_is_a_fixed_delay() -> None:
    assert [backoff_of(900).delay(attempt) for attempt in (1, 7)] == [900, 900]


def test_invalid_values_are_named() -> None:
    invalid: dict[str, Any] = {"initial": float("nan"), "factor": 0.5, "maximum": 0.5, "jitter": True}
    for name, value in invalid.items():
        with pytest.raises(ConfigError, match=f"{name}={value}"):
            Backoff(**{name: value})
    with pytest.raises(ConfigError, match="delay='soon'"):
        RetryAfter("soon")


def test_retry_after_takes_seconds_or_a_timedelta() -> None:
    assert [RetryAfter(delay).seconds for delay in (1.5, timedelta(minutes=2), timedelta(seconds=-1))] == [1.5, 120, 0]


def test_retry_after_takes_the_http_header(monkeypatch: pytest.MonkeyPatch) -> None:
    now_seconds = clock.now_ms() // 1000
    monkeypatch.setattr(clock, "wall_ns", lambda: now_seconds * 10**9)

    in_a_minute = formatdate(now_seconds + 60, usegmt=True)
    assert RetryAfter(in_a_minute).seconds == 60
    assert [RetryAfter(header).seconds for header in ("120", "Fri, 31 Dec 1999 23:59:59 GMT")] == [120, 0]
