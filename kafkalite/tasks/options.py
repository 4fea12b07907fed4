"""The options of applications and tasks, and the checks of their values."""

import re
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple, TypedDict, TypeGuard

import kafkalite
from kafkalite import Backoff, Transaction
from kafkalite.errors import ConfigError
from kafkalite.tasks.topics import MAX_TTL, PREFIX

MAX_SECONDS: Final = 365 * 86400
MAX_DELAY_DAYS: Final = 100_000
_UNIQUE_KEY: Final = re.compile(r"[^\ud800-\udfff]{0,1000}")
"""Excludes surrogates, which UTF-8 cannot encode."""


class TaskOptions(TypedDict, total=False):
    """The options of `Tasks.task`."""

    name: str
    queue_name: str
    priority: int
    retries: int
    backoff: Backoff | float
    timeout: float | None
    cron: str
    timezone: str
    discard_result: bool


class Limits(NamedTuple):
    """When a task fails for reasons other than its own errors."""

    max_lost_workers: int = 5
    max_blocked_time: timedelta = timedelta(days=7)


def check_options(**options: object) -> None:
    """Raise `ConfigError` for an option that is not valid. A name may be in upper case, as in Django's settings."""
    for name, value in options.items():
        _check_option(name, value)


def _check_option(name: str, value: object) -> None:  # noqa: C901  (it parses options, with one case for each)
    def require(is_valid: bool, expected: str) -> None:
        if not is_valid:
            raise ConfigError(f"{name}={value!r:.200} is not valid: pass {expected}")

    match name.lower():
        case "name" | "queue_name" | "timezone":
            require(_is_name(value), "1 to 200 printable characters")
        case "cron":
            require(_is_name(value), "a cron expression of up to 200 characters, such as '*/5 * * * *' or '@daily'")
        case "queues":
            require(isinstance(value, list | tuple) and all(map(_is_name, value)), "a list of names")
        case "prefix":
            require(_matches(value, PREFIX), "1 to 115 of the characters a-z A-Z 0-9 . _ -")
        case "unique":
            require(_matches(value, _UNIQUE_KEY), "a string of up to 1000 characters")
        case "max_lost_workers":
            require(_is_int_between(value, 1, 100), "1 to 100")
        case "retries":
            require(_is_int_between(value, 0, 10_000), "0 to 10000")
        case "priority":
            require(_is_int_between(value, -100, 100), "-100 to 100")
        case "discard_result":
            require(isinstance(value, bool), "True or False")
        case "backoff":
            require(isinstance(value, Backoff) or is_seconds(value), "a kafkalite.Backoff, or seconds")
        case "timeout":
            require(value is None or (is_seconds(value) and value != 0), "seconds, more than 0")
        case "result_ttl" | "max_blocked_time":
            require(isinstance(value, timedelta) and timedelta(0) < value <= MAX_TTL, "a timedelta of up to ten years")
        case "since" | "until":
            require(value is None or _is_aware_datetime(value), "an aware datetime")
        case "run_after":
            require(_is_start_time(value), "an aware datetime, or a timedelta from now")
        case "transaction":
            require(isinstance(value, Transaction) or is_async_transaction(value), "a transaction of the tasks' store")
        case _:
            raise AssertionError(f"the option {name} has no check")


def is_async_transaction(value: object) -> "TypeGuard[kafkalite.aio.Transaction]":
    """Return whether a value is an `aio.Transaction`, without making a blocking program import asyncio."""
    if value is None or isinstance(value, Transaction):
        return False
    return isinstance(value, kafkalite.aio.Transaction)


def is_seconds(value: Any) -> bool:
    """Return whether a value is a number of seconds, of up to a year."""
    return type(value) in (int, float) and 0 <= value <= MAX_SECONDS


def _is_name(value: object) -> bool:
    return isinstance(value, str) and 0 < len(value) <= 200 and value.isprintable()


def _matches(value: object, pattern: re.Pattern[str]) -> bool:
    return isinstance(value, str) and pattern.fullmatch(value) is not None


def _is_int_between(value: object, first: int, last: int) -> bool:
    return type(value) is int and first <= value <= last


def _is_aware_datetime(value: object) -> bool:
    return isinstance(value, datetime) and value.utcoffset() is not None


def _is_start_time(value: Any) -> bool:
    if isinstance(value, timedelta):
        return abs(value.days) < MAX_DELAY_DAYS
    # In the first and the last year, the conversion to UTC can overflow.
    return _is_aware_datetime(value) and 1 < value.year < 9999
