"""Error reports for Sentry, with versions 2 and 3 of its SDK.

    import sentry_sdk
    from kafkalite.contrib.sentry import KafkaliteIntegration

    sentry_sdk.init(integrations=[KafkaliteIntegration()])

Each attempt at a record or a task has a scope of its own, so its user, tags and breadcrumbs reach no other attempt.
"""

import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import TYPE_CHECKING, Any, Final

from kafkalite import interceptors
from kafkalite.extras import Extra
from kafkalite.interceptors import AttemptInfo
from kafkalite.log import ERROR

with Extra("kafkalite.contrib.sentry", "sentry", error=ImportError):
    import sentry_sdk
    from sentry_sdk.integrations import Integration
    from sentry_sdk.scope import add_global_event_processor
    from sentry_sdk.utils import event_from_exception

if TYPE_CHECKING:
    from sentry_sdk.types import Event, Hint

__all__ = ["KafkaliteIntegration"]

NAME: Final = "sentry"


class KafkaliteIntegration(Integration):
    """Sends one event for each record or task that fails permanently. Attempts that are retried send none.

    Workers are separate processes. Call `sentry_sdk.init` in a module that they import, or in the pool's `lifespan`.

    Args:
        include_local_variables: Whether the events of an attempt keep the local variables of their frames, if the SDK
            collects those. By default they do not, because they contain keys, values and the arguments of tasks.
    """

    identifier = "kafkalite"

    def __init__(self, *, include_local_variables: bool = False) -> None:
        self.include_local_variables = include_local_variables

    @staticmethod
    def setup_once() -> None:
        """Add the interceptor. The SDK calls this."""
        interceptors.add(NAME, around_attempt=_attempt_scope, on_failure=_capture_failure)
        add_global_event_processor(_drop_copy_of_failure)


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
        yield


def _capture_failure(attempt: AttemptInfo, error: BaseException) -> None:
    client = sentry_sdk.get_client()
    if not client.is_active():
        _warn_of_missing_client()
    if _integration() is None:
        return

    # After a crash or a timeout, the attempt's own scope has ended with its process.
    with sentry_sdk.new_scope() as scope:
        _describe(scope, attempt)
        mechanism = {"type": KafkaliteIntegration.identifier, "handled": False}
        # Version 2 takes the options for frames as an argument, and version 3 reads them from the client.
        options: dict[str, Any] = {"client_options": client.options} if sentry_sdk.VERSION.startswith("2.") else {}
        event, hint = event_from_exception(error, mechanism=mechanism, **options)
        sentry_sdk.capture_event(event, hint=hint)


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
    if integration is not None and not integration.include_local_variables:
        scope.add_event_processor(_remove_local_variables)


def _remove_local_variables(event: "Event", _hint: "Hint") -> "Event":
    exceptions = event.get("exception", {}).get("values", ())
    threads = event.get("threads", {}).get("values", ())
    for entry in (*exceptions, *threads):
        for frame in entry.get("stacktrace", {}).get("frames", ()):
            frame.pop("vars", None)
    return event


def _drop_copy_of_failure(event: "Event", hint: "Hint") -> "Event | None":
    """Drop the event that the SDK's logging integration makes when a pool logs the text of its worker's failure.

    In the worker itself, the log record has the exception, so the SDK recognizes the duplicate.
    """
    record = hint.get("log_record")
    if record is None or record.name != "kafkalite.workers":
        return event

    is_copy = record.levelno >= ERROR and not record.exc_info
    if is_copy and _integration() is not None:
        return None
    return event
