"""Regular expressions of Kafka clients. As in Kafka they are RE2's, which matches in linear time.

Python's `re` must never see one: it can take years for a short text, and blocks all other threads.
"""

from collections.abc import Iterable
from typing import Any, Final

from kafkalite.config import MIB
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.error_code import RefusalError
from kafkalite.runtime.extras import Extra
from kafkalite.system import clock

MAX_PATTERN_MEMORY: Final = MIB
"""Bytes of a compiled pattern and its automaton: enough for thousands of alternatives. RE2 caches 128 patterns."""
MAX_UNICODE_CLASSES: Final = 100
r"""Each one, such as `\pL`, is expanded to hundreds of ranges before RE2 checks its memory."""
MAX_MATCH_SECONDS: Final = 1.0
"""CPU time to match a pattern against all names. An ordinary pattern takes about 5 µs per name."""


def compiled(pattern: str) -> Any:
    """Compile a pattern; raises `RefusalError` if it is not valid or too large."""
    with Extra("matching a client's pattern", "wire", "google-re2"):
        import re2  # noqa: PLC0415  (of an extra)
    if pattern.lower().count("\\p") > MAX_UNICODE_CLASSES:
        raise _refusal(pattern, f"has more than {MAX_UNICODE_CLASSES} Unicode classes: use fewer")
    options = re2.Options()
    options.max_mem = MAX_PATTERN_MEMORY
    options.never_capture = True
    options.log_errors = False
    try:
        return re2.compile(pattern, options)
    except re2.error as error:
        reason = error.args[0].decode(errors="replace") if isinstance(error.args[0], bytes) else str(error)
        raise _refusal(pattern, f"is not valid in RE2's syntax: {reason[:200]}") from error


def matching(pattern: str, names: Iterable[str]) -> list[str]:
    """Return the names that fully match a pattern. Raises `RefusalError`."""
    regex = compiled(pattern)
    matched = []
    deadline = clock.thread_cpu_seconds() + MAX_MATCH_SECONDS
    for name in names:
        if regex.fullmatch(name):
            matched.append(name)
        if clock.thread_cpu_seconds() > deadline:
            raise _refusal(pattern, f"takes more than {MAX_MATCH_SECONDS} s to match: use smaller repetition counts")
    return matched


def _refusal(pattern: str, problem: str) -> RefusalError:
    return RefusalError(ErrorCode.INVALID_REGULAR_EXPRESSION, f"the pattern {pattern[:80]!r} {problem}")
