"""Passes what a worker logs to the handlers of the program that started the pool.

Many programs configure logging under `if __name__ == "__main__":`, which workers do not run. If the program has any
handler, its workers therefore adopt its levels, and send it each log record for which they have no handler themselves.

`logging.basicConfig` does nothing once the root logger has a handler. So that a lifespan can still call it, the
`Forwarder` is only the handler of last resort until the lifespan has started.
"""

import logging
import traceback
from collections.abc import Iterator
from typing import Any, Final

from kafkalite.runtime import interrupts
from kafkalite.runtime.log import has_handlers
from kafkalite.system import lifecycle
from kafkalite.workers.messages import ForwardedLog
from kafkalite.workers.supervisor_link import SupervisorLink

FAILURE_LOGGER: Final = "kafkalite.workers"
"""Its records are not forwarded, because `reporting` has the supervisor log them."""
MAX_DEPTH: Final = 5
"""Containers that are nested more deeply are sent as text. They may contain themselves."""
_PLAIN_TYPES: Final = (str, int, float, bool, type(None))


def handlers_of(logger: logging.Logger) -> Iterator[logging.Handler]:
    """Yield the handlers that write a logger's records in this process."""
    for handler in logger.handlers:
        if not isinstance(handler, logging.NullHandler | Forwarder):
            yield handler
    if logger.propagate and logger.parent is not None:
        yield from handlers_of(logger.parent)


# In the supervisor


def levels_for_workers() -> dict[str, int] | None:
    """Return the levels of this program's loggers by name, or None if it has no handler to forward records to."""
    if not has_handlers():
        return None
    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    levels = {logger.name: logger.level for logger in loggers if isinstance(logger, logging.Logger) and logger.level}
    return levels | {logging.root.name: logging.root.level}


def write(message: ForwardedLog) -> None:
    """Pass a worker's record to this program's handlers. An error in the program's logging does not stop the pool."""
    try:
        _write(message)
    except Exception:  # noqa: BLE001  (factories, filters and handlers are the application's code)
        interrupts.reraise()
        traceback.print_exc()


def _write(message: ForwardedLog) -> None:
    attributes = message.attributes
    logger = logging.getLogger(attributes["name"])
    level = attributes["levelno"]
    if level <= logger.manager.disable:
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

    handlers = list(handlers_of(logger))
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
        self._forks = lifecycle.forks
        self._standard_error = logging.lastResort

    def emit(self, record: logging.LogRecord) -> None:
        """Send a record, unless it is written in another way."""
        logger = logging.getLogger(record.name)
        if record.name == FAILURE_LOGGER or any(handlers_of(logger)):
            return

        if self._forks != lifecycle.forks:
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


def begin_forwarding(link: SupervisorLink, levels: dict[str, int] | None) -> None:
    """Adopt the supervisor's levels and forward records, unless the worker's imports have configured logging."""
    if levels is None or logging.root.handlers:
        return

    for name, level in levels.items():
        logger = logging.getLogger(name)
        default_level = logging.WARNING if logger is logging.root else logging.NOTSET
        if logger.level == default_level:
            logger.setLevel(level)
    logging.lastResort = Forwarder(link)


def end_startup() -> None:
    """Make the forwarder the root logger's handler. Otherwise `logging.info` would add one for standard error."""
    if isinstance(logging.lastResort, Forwarder) and not logging.root.handlers:
        logging.root.addHandler(logging.lastResort)
