"""A backend's `OPTIONS` in the setting `TASKS`: their defaults, and their checks."""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final

from kafkalite.errors import ConfigError
from kafkalite.tasks.options import Limits, check_options
from kafkalite.tasks.topics import RESULT_TTL, topic_part

DEFAULTS: Final[dict[str, Any]] = {
    "STORE": None,
    "CONFIG": {},
    "CRON": {},
    "TASK_MODULES": (),
    "ENQUEUE_ON_COMMIT": True,
    "RESULT_TTL": RESULT_TTL,
    "MAX_ATTEMPTS": 5,
    "MAX_LOST_WORKERS": Limits().max_lost_workers,
    "MAX_BLOCKED_TIME": Limits().max_blocked_time,
}
MAX_ALIAS_LENGTH: Final = 108
"""How much of an alias fits in the default prefix. Its end is kept, which has the hash that makes it unique."""


@dataclass(frozen=True)
class Options:
    """The options of one backend, as `KafkaliteBackend` describes them."""

    location: str
    config: Mapping[str, Any]
    prefix: str
    result_ttl: timedelta
    max_attempts: int
    limits: Limits
    enqueue_on_commit: bool
    cron: Mapping[str, Mapping[str, Any]]
    """`schedules` checks the entries, because that needs their tasks to be imported."""
    task_modules: tuple[str, ...]
    """`TASK_MODULES`, and the modules of the tasks in `CRON`."""


def parse_options(alias: str, options: Mapping[str, Any]) -> Options:
    """Check a backend's options, and add the defaults. Raises `ConfigError`."""
    default_prefix = f"django.{topic_part(alias)[-MAX_ALIAS_LENGTH:]}"
    values = with_defaults(options, DEFAULTS | {"PREFIX": default_prefix})
    for name, value in values.items():
        _check_option(name, value)

    cron_modules = [str(entry.get("TASK")).rpartition(".")[0] for entry in values["CRON"].values()]
    return Options(
        location=os.fspath(values["STORE"]),
        config=values["CONFIG"],
        prefix=values["PREFIX"],
        result_ttl=values["RESULT_TTL"],
        max_attempts=values["MAX_ATTEMPTS"],
        limits=Limits(values["MAX_LOST_WORKERS"], values["MAX_BLOCKED_TIME"]),
        enqueue_on_commit=values["ENQUEUE_ON_COMMIT"],
        cron=values["CRON"],
        task_modules=(*values["TASK_MODULES"], *cron_modules),
    )


def with_defaults(options: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options with their defaults. Raises `ConfigError` for an unknown name."""
    for name in options:
        if name not in defaults:
            raise ConfigError(f"there is no option {name!r}: use {', '.join(defaults)}")
    return {**defaults, **options}


def invalid_option(name: str, value: object, expected: str) -> ConfigError:
    """Return the error for an option's value."""
    return ConfigError(f"{name}={value!r:.200} is not valid: pass {expected}")


def is_dotted_name(value: object) -> bool:
    """Return whether a value could name a module. A part may start with a digit, as that of a migration does."""
    return isinstance(value, str) and re.fullmatch(r"[\w-]+(\.[\w-]+)*", value) is not None


def _check_option(name: str, value: Any) -> None:
    match name:
        case "STORE":
            is_valid = isinstance(value, str | os.PathLike) and value != ""
            expected = "a path or a kafka:// URL"
        case "CONFIG":
            is_valid = isinstance(value, Mapping)
            expected = "a dict"
        case "MAX_ATTEMPTS":
            is_valid = type(value) is int and 1 <= value <= 100
            expected = "1 to 100"
        case "ENQUEUE_ON_COMMIT":
            is_valid = isinstance(value, bool)
            expected = "True or False"
        case "TASK_MODULES":
            is_valid = isinstance(value, list | tuple) and all(map(is_dotted_name, value))
            expected = "a list of modules or packages, such as ['mysite.tasks']"
        case "CRON":
            is_valid = isinstance(value, Mapping) and all(isinstance(entry, Mapping) for entry in value.values())
            expected = "a dict such as {'nightly': {'TASK': 'shop.tasks.clean_up', 'SCHEDULE': '0 3 * * *'}}"
        case _:
            # `kafkalite.tasks` has the other options too.
            check_options(**{name: value})
            return

    if not is_valid:
        raise invalid_option(name, value, expected)
