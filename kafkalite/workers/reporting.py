"""Reports a failure in the worker where it happened, so that error trackers get the exception and its frames.

Many programs configure logging under `if __name__ == "__main__":`, which workers do not run. If no handler in a worker
would write a failure, its supervisor therefore logs a copy, as text.
"""

import logging
import sys
import warnings
from typing import Final

from kafkalite.api import interception
from kafkalite.api.interception import AttemptInfo
from kafkalite.errors import WorkerError
from kafkalite.runtime.log import RepeatedLog, log, log_text, printable
from kafkalite.workers.failures import AttemptFailure
from kafkalite.workers.forwarded_logs import FAILURE_LOGGER, handlers_of
from kafkalite.workers.messages import Failed, Job, RecordPosition
from kafkalite.workers.supervisor_link import SupervisorLink

_log: Final = log(FAILURE_LOGGER)
rarely: Final = RepeatedLog(_log.name)


def log_failure(
    link: SupervisorLink, level: int, text: str, error: BaseException | None, lines: str, *, is_discarded: bool = False
) -> None:
    """Log a failure with its exception. `lines` is the traceback for the supervisor's copy.

    A record that `is_discarded` leaves no other trace, so it gets a line however many others have failed.
    """
    rarely.log(level, "worker %d: %s", link.number, text, exc_info=error, is_essential=is_discarded)
    if not _is_written_here(level):
        link.log(level, f"{text}{lines}", is_essential=is_discarded)


def fail_pool(
    link: SupervisorLink, text: str, error: BaseException, lines: str = "", position: RecordPosition | None = None
) -> None:
    """Log a failure, and stop the whole pool with a `WorkerError`."""
    _log.error("%s", text, exc_info=error)
    link.send(Failed(text, position, lines, is_logged=_is_written_here(logging.ERROR)))
    link.abort()


def stand_in(text: str, stack: str = "") -> WorkerError:
    """Return an exception for a failure that has none, such as a crash. `stack` is where a timeout found the call."""
    error = WorkerError(printable(text))
    if stack:
        error.add_note(log_text(stack.rstrip()))
    return error


def give_up(
    job: Job, attempt: AttemptInfo, text: str, failure: AttemptFailure, error: BaseException | None
) -> BaseException:
    """Tell the interceptors that a record has failed permanently. Return the exception to log."""
    if error is None:
        error = stand_in(text, failure.traceback)
    if job.handling.framework is None:
        interception.report_failure(attempt, error)
    return error


def warn_of_missing_sentry_integration() -> None:
    """Warn if the application has set up Sentry without kafkalite's integration. This never imports the SDK."""
    get_client = getattr(sys.modules.get("sentry_sdk"), "get_client", None)  # Version 1 of the SDK lacks this.
    if get_client is None:
        return

    client = get_client()
    if client.is_active() and client.get_integration("kafkalite") is None:
        warnings.warn(
            "Sentry is set up without kafkalite's integration, so it may get no event when a task or a record fails: "
            "import KafkaliteIntegration from kafkalite.contrib.sentry, and pass integrations=[KafkaliteIntegration()] "
            "to sentry_sdk.init()",
            RuntimeWarning,
            stacklevel=1,
        )


def _is_written_here(level: int) -> bool:
    """Return whether a log record with this level reaches a handler of this process that does something."""
    return _log.isEnabledFor(level) and any(handler.level <= level for handler in handlers_of(_log))
