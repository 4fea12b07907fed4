"""The rules for user names and passwords, and the SCRAM mechanisms (RFC 5802) that kafkalite supports."""

import re
from collections.abc import Mapping
from typing import Final

from kafkalite.errors import ConfigError

MECHANISMS: Final[Mapping[str, str]] = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
"""The mechanisms, and the hash function of each."""
ITERATIONS: Final = 16_384
"""The maximum number of iterations that Kafka allows: a guess then costs about 10 ms."""
USER_NAME: Final = re.compile(r"[!-~]{1,249}")


def check_password(name: str, password: str) -> None:
    """Raise `ConfigError` for a password that is not valid."""
    if not isinstance(password, str) or not password or not password.isprintable():
        raise ConfigError(f"the password of user {name!r} is not valid: pass a str of printable characters")


def check_user_name(name: str) -> None:
    """Raise `ConfigError` for a name that is not valid."""
    if not isinstance(name, str) or not USER_NAME.fullmatch(name):
        raise ConfigError(
            f"the user name {name!r} is not valid: use 1 to 249 ASCII letters, digits or punctuation characters"
        )
