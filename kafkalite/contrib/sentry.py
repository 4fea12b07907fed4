"""Error reports for Sentry, with versions 2 and 3 of its SDK.

    import sentry_sdk
    from kafkalite.contrib.sentry import KafkaliteIntegration

    sentry_sdk.init(integrations=[KafkaliteIntegration()])

Each attempt at a record or a task has a scope of its own, so its user, tags and breadcrumbs reach no other attempt.
"""

import re
import sys
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from functools import cache
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from kafkalite import interceptors
from kafkalite.contrib.quoted_data import may_quote_data
from kafkalite.errors import TaskTimeoutError, WorkerError, WorkerLostError
from kafkalite.interceptors import AttemptInfo
from kafkalite.runtime.extras import Extra
from kafkalite.runtime.log import ERROR

with Extra("kafkalite.contrib.sentry", "sentry", error=ImportError):
    import sentry_sdk
    from sentry_sdk.integrations import Integration
    from sentry_sdk.scope import add_global_event_processor
    from sentry_sdk.utils import event_from_exception

if TYPE_CHECKING:
    from sentry_sdk.types import Event, Hint

__all__ = ["KafkaliteIntegration"]

NAME: Final = "sentry"
FLUSH_SECONDS: Final = 2.0
"""How long a failure waits until its event is sent."""
OUTAGE_SECONDS: Final = 60.0
"""After such a wait has timed out, failures do not wait for this long."""
LIBRARIES: Final = sys.stdlib_module_names | {"confluent_kafka", "obstore"}
"""The packages to which kafkalite passes passwords and other credentials."""
FAILURE_LOGGERS: Final = ("kafkalite.workers", "kafkalite.tasks")
"""The loggers whose lines have the text of an attempt's exception."""

_is_in_attempt: Final = ContextVar("kafkalite.sentry.is_in_attempt", default=False)


class KafkaliteIntegration(Integration):
    """Sends one event for each record or task that fails permanently. Attempts that are retried send none.

    Workers are separate processes. Call `sentry_sdk.init` in a module that they import, or in the pool's `lifespan`.

    No event has the local variables of kafkalite's own frames, because those may hold a password.

    Args:
        include_data: Whether events may contain keys, values and the arguments of tasks. By default, the frames of an
            attempt have no local variables, and exceptions have no message if one of them is an error of serialization.
    """

    identifier = "kafkalite"

    def __init__(self, *, include_data: bool = False) -> None:
        self.include_data = include_data

    @staticmethod
    def setup_once() -> None:
        """Add the interceptor. The SDK calls this."""
        interceptors.add(NAME, around_attempt=_attempt_scope, on_failure=_capture_failure)
        add_global_event_processor(_drop_copy_of_failure)
        add_global_event_processor(_remove_secrets)
        add_global_event_processor(_remove_quoted_data)


class _Flusher:
    """Waits for Sentry, unless that has timed out recently."""

    def __init__(self) -> None:
        self._outage_ends_at = 0.0

    def flush(self) -> None:
        """Send the queued events now, because the next attempt may crash this worker, or get it killed."""
        began_at = monotonic()
        if began_at < self._outage_ends_at:
            return

        sentry_sdk.flush(FLUSH_SECONDS)
        if monotonic() - began_at >= FLUSH_SECONDS:
            self._outage_ends_at = monotonic() + OUTAGE_SECONDS


_flusher: Final = _Flusher()


def _integration() -> KafkaliteIntegration | None:
    integration: KafkaliteIntegration | None = sentry_sdk.get_client().get_integration(KafkaliteIntegration)
    return integration


@contextmanager
def _attempt_scope(attempt: AttemptInfo) -> Iterator[None]:
    if _integration() is None:
        yield
        return

    with sentry_sdk.isolation_scope() as scope:
        scope.clear_breadcrumbs()
        sentry_sdk.continue_trace({})  # Otherwise all attempts of a worker would share one trace id.
        _describe(scope, attempt)
        token = _is_in_attempt.set(True)
        try:
            yield
        finally:
            _is_in_attempt.reset(token)


def _capture_failure(attempt: AttemptInfo, error: BaseException) -> None:
    """Send the permanent failure of a record or a task to Sentry."""
    client = sentry_sdk.get_client()
    if not client.is_active():
        _warn_of_missing_client()
    if _integration() is None:
        return

    # There is no attempt's scope after a crash or a timeout, or if the record could not be deserialized.
    with nullcontext() if _is_in_attempt.get() else _attempt_scope(attempt):
        mechanism = {"type": KafkaliteIntegration.identifier, "handled": False}
        # Version 2 takes the options for frames as an argument, and version 3 reads them from the client.
        options: dict[str, Any] = {"client_options": client.options} if sentry_sdk.VERSION.startswith("2.") else {}
        event, hint = event_from_exception(error, mechanism=mechanism, **options)
        if error.__traceback__ is None and isinstance(error, TaskTimeoutError | WorkerLostError | WorkerError):
            event["fingerprint"] = _fingerprint(attempt, error)
        sentry_sdk.capture_event(event, hint=hint)
    _flusher.flush()


def _fingerprint(attempt: AttemptInfo, error: BaseException) -> list[str]:
    """Return what groups the events of a crash or a timeout.

    Such an event has no frames, so Sentry would group it by its message, which names a worker or an offset.
    """
    if attempt.task_name is not None:
        return ["kafkalite", attempt.task_name, type(error).__name__]

    # A record's crash and its timeout are both a `WorkerError`, and differ only in their words.
    return ["kafkalite", attempt.source, re.sub(r"\d+", "N", str(error))]


@cache
def _warn_of_missing_client() -> None:
    warnings.warn(
        "this worker reports no failures to Sentry, because it has not called sentry_sdk.init(): call that in a module "
        'that workers import, or in the pool\'s lifespan, and not under `if __name__ == "__main__":`',
        RuntimeWarning,
        stacklevel=1,
    )


def _describe(scope: sentry_sdk.Scope, attempt: AttemptInfo) -> None:
    """Make a scope's events say which attempt they come from."""
    scope.set_transaction_name(attempt.task_name or attempt.source, source="task")

    if attempt.task_name is None:
        scope.set_tag("kafkalite.topic", attempt.source)
        scope.set_tag("kafkalite.group", attempt.group_id)
        details: dict[str, Any] = {"partition": attempt.partition, "offset": attempt.offset}
    else:
        scope.set_tag("kafkalite.task", attempt.task_name)
        scope.set_tag("kafkalite.queue", attempt.source)
        details = {"task_id": attempt.task_id}
    scope.set_context("kafkalite", {**details, "attempt": attempt.number})

    integration = _integration()
    if integration is not None and not integration.include_data:
        scope.add_event_processor(_remove_variables)


def _stacks(event: "Event") -> list[list[dict[str, Any]]]:
    """Return the frames of each stack in an event, with the outermost frame first."""
    exceptions = event.get("exception", {}).get("values", ())
    threads = event.get("threads", {}).get("values", ())
    entries: list[Any] = [event, *exceptions, *threads]
    return [entry["stacktrace"].get("frames", []) for entry in entries if entry.get("stacktrace")]


def _remove_variables(event: "Event", _hint: "Hint") -> "Event":
    """Remove all local variables, which in an attempt hold keys, values or arguments."""
    for frames in _stacks(event):
        for frame in frames:
            frame.pop("vars", None)
    return event


def _remove_secrets(event: "Event", _hint: "Hint") -> "Event":
    """Remove the local variables of kafkalite's frames, and of the libraries that those have called."""
    if _integration() is None:
        return event

    for frames in _stacks(event):
        is_ours = False
        for frame in frames:
            package, _, _ = str(frame.get("module")).partition(".")
            if package not in LIBRARIES:  # A library's frame belongs to its caller.
                is_ours = package == "kafkalite"
            if is_ours:
                frame.pop("vars", None)
    return event


def _remove_quoted_data(event: "Event", hint: "Hint") -> "Event":
    """Remove the messages that may repeat an error of serialization, which quotes a key, a value or an argument."""
    integration = _integration()
    if integration is None or integration.include_data:
        return event

    breadcrumbs = event.get("breadcrumbs")
    if isinstance(breadcrumbs, dict):
        lines = breadcrumbs.get("values", [])
        breadcrumbs["values"] = [line for line in lines if line.get("category") not in FAILURE_LOGGERS]

    _, error, _ = hint.get("exc_info") or (None, None, None)
    if error is not None and may_quote_data(error):
        event.pop("logentry", None)
        for exception in event.get("exception", {}).get("values", ()):
            exception["value"] = "(omitted, because it may quote the data: see the log)"
    return event


def _drop_copy_of_failure(event: "Event", hint: "Hint") -> "Event | None":
    """Drop the events with which a pool's process would repeat a failure that its worker has reported."""
    if _integration() is None:
        return event

    # The pool logs the text of the failure. In the worker, the SDK recognizes the duplicate by its exception.
    record = hint.get("log_record")
    if record is not None and record.name == "kafkalite.workers" and record.levelno >= ERROR and not record.exc_info:
        return None

    # With on_error="raise", the record has also stopped the pool.
    _, error, _ = hint.get("exc_info") or (None, None, None)
    if isinstance(error, WorkerError) and error.record is not None:
        return None
    return event
