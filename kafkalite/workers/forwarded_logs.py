"""Passes what a worker logs to the handlers of the program that started the pool.

Many programs configure logging under `if __name__ == "__main__":`, which workers do not run. If the program has any
handler, its workers therefore adopt its levels, and send it each log record for which they have no handler themselves.
A logger that the program has silenced is silent in the workers too, whichever handlers they use.

`logging.basicConfig` does nothing once the root logger has a handler. So that a lifespan can still call it, the
`Forwarder` is only the handler of last resort until the lifespan has started.
"""

import logging
from collections.abc import Iterator
from typing import Any, Final

from kafkalite.runtime.log import has_handlers
from kafkalite.system import forking
from kafkalite.workers.messages import ForwardedLog, LoggerSettings, LogSettings
from kafkalite.workers.supervisor_link import SupervisorLink

FAILURE_LOGGER: Final = "kafkalite.workers"
"""Its records are not forwarded, because `reporting` has the supervisor log them."""
MAX_DEPTH: Final = 5
"""Containers that are nested more deeply are sent as text. They may contain themselves."""
_PLAIN_TYPES: Final = (str, int, float, bool, type(None))


def handlers_of(logger: logging.Logger) -> Iterator[logging.Handler]:
    """Yield the handlers that write a logger's records in this process."""
    for handler in _all_handlers_of(logger):
        if not isinstance(handler, logging.NullHandler | Forwarder):
            yield handler


def _all_handlers_of(logger: logging.Logger) -> Iterator[logging.Handler]:
    yield from logger.handlers
    if logger.propagate and logger.parent is not None:
        yield from _all_handlers_of(logger.parent)


# In the supervisor


def settings_for_workers() -> LogSettings:
    """Return how this program has configured its loggers."""
    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    settings = [_settings_of(logger) for logger in loggers if isinstance(logger, logging.Logger)]
    changed = [one for one in settings if one != LoggerSettings(one.name) or one.name == logging.root.name]
    return LogSettings(has_handlers(), logging.root.manager.disable, changed)


def _settings_of(logger: logging.Logger) -> LoggerSettings:
    is_detached = not logger.propagate and not any(handlers_of(logger))
    has_null_handler = any(isinstance(handler, logging.NullHandler) for handler in logger.handlers)
    return LoggerSettings(logger.name, logger.level, logger.disabled, is_detached, has_null_handler)


def write(message: ForwardedLog) -> None:
    """Pass a worker's record to this program's handlers."""
    attributes = message.attributes
    logger = logging.getLogger(attributes["name"])
    level = attributes["levelno"]
    if logger.disabled or level <= logger.manager.disable:
        return

    record = logger.makeRecord(
        logger.name, level, attributes["pathname"], attributes["lineno"], attributes["msg"], args=(), exc_info=None
    )
    # The program's record factory may have redacted the message.
    vars(record).update(attributes, msg=record.msg)

    if not message.is_filtered:
        verdict: object = logger.filter(record)
        if not verdict:
            return
        if isinstance(verdict, logging.LogRecord):  # Since Python 3.12, a filter may replace the record.
            record = verdict

    handlers = list(_all_handlers_of(logger))
    if not handlers and logging.lastResort is not None:
        handlers = [logging.lastResort]

    # This bypasses `Logger.handle`, where an error tracker would report what it has already seen in the worker.
    for handler in handlers:
        if record.levelno >= handler.level:
            handler.handle(record)


# In a worker


class Forwarder(logging.Handler):
    """Sends the records that no other handler of the worker gets to the supervisor."""

    def __init__(self, link: SupervisorLink) -> None:
        super().__init__()
        self._link = link
        self._forks = forking.forks
        self._standard_error = logging.lastResort

    def emit(self, record: logging.LogRecord) -> None:
        """Send a record, unless it is written in another way."""
        logger = logging.getLogger(record.name)
        if record.name == FAILURE_LOGGER or any(handlers_of(logger)):
            return

        if self._forks != forking.forks:
            # A child that the worker has forked must not write to the worker's pipe.
            if self._standard_error is not None and record.levelno >= self._standard_error.level:
                self._standard_error.handle(record)
            return

        try:
            self._link.send(ForwardedLog(self._plain_attributes(record), is_filtered=bool(logger.filters)))
        except Exception:  # noqa: BLE001  (as in any handler, a bad logging call must not fail its caller)
            self.handleError(record)

    def _plain_attributes(self, record: logging.LogRecord) -> dict[str, Any]:
        """Return a record's attributes, with text in place of the objects that the supervisor may fail to unpickle."""
        self.format(record)  # This sets `message` and `exc_text`.
        is_structured = isinstance(record.msg, dict)  # as with structlog, whose formatter expects the dictionary
        message = record.msg if is_structured else record.message
        attributes = vars(record) | {"msg": message, "args": (), "exc_info": None}
        return {name: _plain(value) for name, value in attributes.items()}


def _plain(value: Any, depth: int = 0) -> Any:
    """Return a copy of a value that has only built-in types."""
    if type(value) in _PLAIN_TYPES:
        return value
    if depth < MAX_DEPTH and isinstance(value, dict):
        return {_plain(key, depth + 1): _plain(item, depth + 1) for key, item in value.items()}
    if depth < MAX_DEPTH and type(value) in (list, tuple):
        return type(value)(_plain(item, depth + 1) for item in value)
    return str(value)


def adopt(link: SupervisorLink, settings: LogSettings) -> None:
    """Silence what the program has silenced. Forward records, unless the worker's imports have configured logging."""
    is_forwarding = settings.has_handlers and not logging.root.handlers
    logging.disable(max(settings.disabled_level, logging.root.manager.disable))
    for logger_settings in settings.loggers:
        _adopt_logger(logger_settings, is_forwarding=is_forwarding)
    if is_forwarding:
        logging.lastResort = Forwarder(link)

    # If the worker has no handler for a failure, the supervisor logs it, so Python must not print it here too.
    logging.getLogger(FAILURE_LOGGER).addHandler(logging.NullHandler())


def _adopt_logger(settings: LoggerSettings, *, is_forwarding: bool) -> None:
    logger = logging.getLogger(settings.name)
    if logger is logging.root:
        # A worker that uses its own handlers becomes quieter with the program, but not more verbose.
        adopts_level = logger.level == logging.WARNING and (is_forwarding or settings.level > logging.WARNING)
    else:
        adopts_level = logger.level == logging.NOTSET
    if adopts_level:
        logger.setLevel(settings.level)

    if settings.is_disabled:
        logger.disabled = True
    if settings.is_detached:
        logger.propagate = False

    # A `NullHandler` keeps records from the handler of last resort, which the `Forwarder` is at first.
    if settings.has_null_handler and not is_forwarding and not logger.handlers:
        logger.addHandler(logging.NullHandler())


def end_startup() -> None:
    """Make the forwarder the root logger's handler. Otherwise `logging.info` would add one for standard error."""
    if isinstance(logging.lastResort, Forwarder) and not logging.root.handlers:
        logging.root.addHandler(logging.lastResort)
