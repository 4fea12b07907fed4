"""The `kafkalite` logger, and the limits on repeated lines.

The logger has no handler, so Python prints its warnings and errors unless the application has configured logging. A
healthy program must print nothing: whatever it can cause is logged at INFO or DEBUG.

A retry loop has an `Outage`. A message that records or clients can cause again and again goes to `rarely`. Both log the
first occurrence, then one after 1, 2, 4 … minutes and at least hourly, and the end. The rest is logged at DEBUG.
A message that `is_essential`, such as the only trace of a discarded record, loses only its traceback to these limits.

Every logger comes from `log`, whose filter escapes and shortens a record before any handler sees it.

Errors are logged as text. An application may keep log records, and an error's traceback would keep the store's files
open. Nothing here takes a lock, because of signal handlers and forks: a race only miscounts.
"""

import atexit
import contextlib
import re
import sys
import threading
import warnings
from collections.abc import Iterator
from contextvars import ContextVar
from functools import cache, partialmethod
from time import monotonic
from typing import TYPE_CHECKING, Final, Protocol

from kafkalite.errors import KafkaliteError
from kafkalite.runtime import interrupts

if TYPE_CHECKING:
    import logging

# The levels of `logging`, which is not imported before the first message.
DEBUG: Final = 10
INFO: Final = 20
WARNING: Final = 30
ERROR: Final = 40
CRITICAL: Final = 50

MIN_INTERVAL_SECONDS: Final = 60.0
"""The first interval between lines, and the time without an occurrence after which a repeated message has ended."""
MAX_INTERVAL_SECONDS: Final = 3600.0
MAX_LINES: Final = 12
"""How many lines one outage or message may log in an interval, however much their texts differ."""
MAX_SIMILAR: Final = 5
"""How many lines that differ only in numbers a repeated message may log in its first interval."""
_NO_DIGITS: Final = dict.fromkeys(b"0123456789")
"""A table for `str.translate` that removes digits."""
MAX_LINE_CHARACTERS: Final = 2000
MAX_TEXT_CHARACTERS: Final = 20_000
"""The maximum length of a message or a traceback, with all its lines."""
UNPRINTABLE: Final = "[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"
"""Control characters, those that break a line or reorder its text, and surrogates, which may become raw bytes."""
_MARGIN: Final = "  | "


def printable(text: str) -> str:
    """Replace control characters with escape sequences as in Python, so that data cannot control the terminal."""
    if text.isprintable():
        return text
    return re.sub(UNPRINTABLE, _escape_sequence, text)


def _escape_sequence(match: re.Match[str]) -> str:
    quoted_character = ascii(match[0])
    return quoted_character[1:-1]


def plural(count: int, noun: str, plural_noun: str | None = None) -> str:
    """Return a number with its noun, such as "1,200 rows". Pass `plural_noun` if it is not the noun with an "s"."""
    if count == 1:
        return f"1 {noun}"
    if plural_noun is None:
        plural_noun = f"{noun}s"
    return f"{count:,} {plural_noun}"


def log_text(text: str) -> str:
    """Return one printable line. A traceback keeps its lines, with a margin so that none looks like a log line."""
    is_traceback = "(most recent call last):" in text  # This also matches the stack of a job that has timed out.
    lines = text.split("\n") if is_traceback else [text]
    # A text that has passed through here before must not get a second margin.
    printable_lines = [printable(line.removeprefix(_MARGIN)) for line in lines]
    return f"\n{_MARGIN}".join(printable_lines)


def traceback_text(error: BaseException) -> str:
    """Return an exception's traceback, as `log_text` does."""
    import traceback  # noqa: PLC0415  (slow to import)

    return log_text("".join(traceback.format_exception(error)).rstrip())


def _shortened(text: str) -> str:
    """Limit the length of each line, and then that of the whole text."""
    lines = [_cut_middle(line, MAX_LINE_CHARACTERS) for line in text.split("\n")]
    return _cut_middle("\n".join(lines), MAX_TEXT_CHARACTERS)


def _cut_middle(text: str, max_length: int) -> str:
    if len(text) <= max_length:
        return text
    head = text[: max_length // 2]
    tail = text[-max_length // 2 :]
    return f"{head}…{tail}"


def sanitize(record: "logging.LogRecord") -> bool:
    """Escape and shorten a record. This is a filter for a logger or a handler, and returns True to keep the record."""
    # If the arguments do not fit the format string, the handler fails on them too, and reports that.
    with interrupts.suppress(Exception):
        message = record.getMessage()
        safe_message = _shortened(log_text(message))
        if safe_message != message:
            record.msg = safe_message
            record.args = ()

    error = _exception_of(record)
    if error is not None:
        # The exception may be the user's, and formatting it may raise. Handlers use this text instead of trying again.
        record.exc_text = printable(type(error).__name__)
        with interrupts.suppress(Exception):
            record.exc_text = _shortened(traceback_text(error))
    return True


def _exception_of(record: "logging.LogRecord") -> BaseException | None:
    if not record.exc_info:
        return None
    return record.exc_info[1]


@cache
def log(name: str = "kafkalite") -> "logging.Logger":
    """Return a logger, created on first use because importing `logging` takes a fifth of kafkalite's import time.

    Later calls bypass `logging`: an exception from a signal handler can leave that module's lock held forever, and any
    thread that looked up the logger would then hang.
    """
    import logging  # noqa: PLC0415  (slow to import)

    logger = logging.getLogger(name)
    logger.addFilter(sanitize)
    return logger


def has_handlers() -> bool:
    """Return whether any logger of this process has a handler that does something."""
    import logging  # noqa: PLC0415  (slow to import)

    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    handlers = [handler for logger in loggers if isinstance(logger, logging.Logger) for handler in logger.handlers]
    return not all(isinstance(handler, logging.NullHandler) for handler in handlers)


class ProgressDisplay(Protocol):
    """Shows the progress of long work that a call has not asked for, such as a recovery in `connect`."""

    def show(self, phase: str, percent: int) -> None:
        """Show a phase instead of the previous one. This is called very often."""

    def close(self) -> None:
        """Show nothing until the next call of `show`."""


progress_display: Final = ContextVar[ProgressDisplay | None]("kafkalite.progress_display", default=None)
"""The command line sets this on a terminal."""


def warn_caller(message: str) -> None:
    """Issue a `RuntimeWarning` that points to the line of the application that has called kafkalite.

    A helper thread of the asyncio API has no such line on its stack. There, the warning points to kafkalite's own.
    """
    import traceback  # noqa: PLC0415  (slow to import)

    stacklevel = 2
    for level, (frame, _line) in enumerate(traceback.walk_stack(sys._getframe(1)), start=2):
        package, _, _ = str(frame.f_globals.get("__name__")).partition(".")
        if package != "kafkalite" and package not in sys.stdlib_module_names:
            stacklevel = level
            break
    warnings.warn(message, RuntimeWarning, stacklevel=stacklevel)


class Outage:
    """The failures of a task that is retried. Call `fail` and `end`, or use it as a `with` block around each attempt.

    The block logs an exception instead of raising it. If it `is_shared` by several subjects, such as groups, one
    success proves nothing, and the outage ends after a minute without a failure.

    With an empty `task`, it counts the occurrences of a repeated message instead, for `RepeatedLog`.
    """

    def __init__(self, task: str, logger: str = "kafkalite", *, is_shared: bool = False) -> None:
        self._task = task
        self._logger = logger
        self._is_shared = is_shared

        self._count = 0
        """The number of occurrences in the current outage, or 0 if there is no outage."""
        self._began_at = 0.0
        self._last_at = 0.0
        self._ending: tuple[int, str] | None = None
        """The level and the last text for the line that reports the end. None if the end is not worth a line."""
        self._timer: threading.Timer | None = None

        self._interval_seconds = 0.0
        self._interval_ends_at = 0.0
        self._line_count = 0
        """The number of lines in this interval. `end` does not reset it, so many short outages are limited too."""
        self._logged_causes: list[str] = []
        """The texts that this outage has logged in this interval, without their numbers."""

    def fail(self, error: BaseException | str, level: int = WARNING) -> None:
        """Record a failed attempt. An unexpected exception is logged as an error, with its traceback."""
        summary = f"{self._task} failed, and will be tried again"
        if isinstance(error, str | KafkaliteError | OSError):
            self.record(level, f"{summary}: {error}")
        else:
            self.record(ERROR, f"{summary}: {error!r}", error)

    def record(
        self, level: int, text: str, exc_info: BaseException | bool | None = None, *, is_essential: bool = False
    ) -> None:
        """Record an occurrence, and log it if it is the first, has a new cause, or is the first of an interval."""
        now = monotonic()
        if self._is_shared and now - self._last_at >= MIN_INTERVAL_SECONDS:
            self.end()
        if now >= self._interval_ends_at:
            self._begin_interval(now)

        if not self._count:
            self._began_at = now
        self._count += 1
        self._last_at = now

        first_line, _, _ = text.partition("\n")
        has_just_begun = now - self._began_at < MIN_INTERVAL_SECONDS
        is_logged = self._admit_line(first_line, has_just_begun)
        if is_essential and not is_logged:
            log(self._logger).log(level, "%s", first_line)
            return
        if is_logged and not has_just_begun:
            text += f" ({self._totals(now)})"

        # A task's recovery is worth a line if a failure was logged. A message's total is, if a line was omitted.
        needs_ending = is_logged if self._task else not is_logged
        if self._ending or needs_ending:
            self._ending = (min(level, WARNING), first_line)
            if self._is_shared and not (self._timer and self._timer.is_alive()):
                self._end_when_quiet()

        effective_level = level if is_logged else DEBUG
        log(self._logger).log(effective_level, "%s", text, exc_info=exc_info)

    def _begin_interval(self, now: float) -> None:
        """Reset the limits on lines. While the failures continue, each interval is twice as long as the last."""
        is_lasting = self._count > 0 or now - self._last_at < MIN_INTERVAL_SECONDS
        seconds = MIN_INTERVAL_SECONDS
        if is_lasting:
            seconds = max(2 * self._interval_seconds, seconds)

        self._interval_seconds = min(seconds, MAX_INTERVAL_SECONDS)
        self._interval_ends_at = now + self._interval_seconds
        self._line_count = 0
        self._logged_causes = []

    def _admit_line(self, line: str, has_just_begun: bool) -> bool:
        """Return whether this interval's limits allow a line, and count it if they do."""
        cause = line.translate(_NO_DIGITS)
        is_new_message = has_just_begun and not self._task
        max_similar = MAX_SIMILAR if is_new_message else 1
        if self._line_count >= MAX_LINES or self._logged_causes.count(cause) >= max_similar:
            return False

        self._line_count += 1
        self._logged_causes.append(cause)
        return True

    def end(self) -> None:
        """Record a success, and log the end of the outage, if there was one."""
        if not self._count:
            return
        ending = self._ending
        ended_at = self._last_at if self._is_shared else monotonic()
        totals = self._totals(ended_at)
        self.forget()

        if ending is None:
            return
        level, last_text = ending
        if self._task:
            log(self._logger).log(level, "%s works again (it failed %s)", self._task, totals)
        else:
            log(self._logger).log(level, "no longer repeated (%s): %s", totals, last_text)

    def forget(self) -> None:
        """End the outage without a line. Call this when a shared task stops, or its timer would report a recovery."""
        self._count = 0
        self._ending = None
        self._logged_causes = []
        if self._timer:
            self._timer.cancel()
        self._timer = None

    def _totals(self, now: float) -> str:
        if self._count == 1:
            return "once"
        return f"{self._count} times in {now - self._began_at:.0f} s"

    def _end_when_quiet(self) -> None:
        """End a shared outage if it has had no occurrence for a minute. Otherwise set a timer to check again."""
        seconds_left = self._last_at + MIN_INTERVAL_SECONDS - monotonic()
        if seconds_left <= 0:
            self.end()
            return

        timer = threading.Timer(seconds_left, self._end_when_quiet)
        self._timer = timer
        timer.name = "kafkalite-log"
        timer.daemon = True
        # If no thread can be started, the next occurrence logs the end instead.
        with contextlib.suppress(RuntimeError):
            timer.start()

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if isinstance(error, Exception) and not interrupts.is_interrupt(error):
            self.fail(error)
            return True
        if error is None and not self._is_shared:
            self.end()
        return False


_repeated: Final[dict[tuple[str, int, str], Outage]] = {}
"""The occurrences of each repeated message, by logger, level and format string."""


class RepeatedLog:
    """A logger for messages that may repeat without limit. Each format string is limited separately."""

    def __init__(self, logger: str) -> None:
        self._logger = logger

    def log(
        self,
        level: int,
        message: str,
        *arguments: object,
        exc_info: BaseException | bool | None = False,
        is_essential: bool = False,
    ) -> None:
        """Log as `logging.Logger.log` does, unless similar lines were logged recently."""
        if not log(self._logger).isEnabledFor(level):
            return
        key = (self._logger, level, message)
        if key not in _repeated:
            _repeated[key] = Outage("", self._logger, is_shared=True)
        _repeated[key].record(level, message % arguments, exc_info, is_essential=is_essential)

    info = partialmethod(log, INFO)
    warning = partialmethod(log, WARNING)
    error = partialmethod(log, ERROR)
    exception = partialmethod(log, ERROR, exc_info=True)


rarely: Final = RepeatedLog("kafkalite")


@contextlib.contextmanager
def limiting(name: str) -> Iterator[None]:
    """Pass what another library's logger gets from this thread to `rarely`. Other threads are the application's."""
    import logging  # noqa: PLC0415  (slow to import)

    own_thread = threading.get_ident()

    def divert(record: logging.LogRecord) -> bool:
        """Return whether the library's logger keeps the record."""
        if threading.get_ident() != own_thread:
            return True
        rarely.log(record.levelno, name + ": %s", record.getMessage(), exc_info=_exception_of(record))
        return False

    logger = logging.getLogger(name)
    logger.addFilter(divert)
    try:
        yield
    finally:
        logger.removeFilter(divert)


@atexit.register
def end_repeated() -> None:
    """Log the totals of the messages that are being repeated, and forget them."""
    while _repeated:
        _, outage = _repeated.popitem()
        outage.end()
