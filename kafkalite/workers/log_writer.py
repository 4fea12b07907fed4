"""Runs the program's log handlers in a thread of their own while a pool is running.

A handler may take seconds, as one that sends mail does. The supervisor cannot wait for it: the workers would block on
their full pipes and exceed `job_timeout`, and their locks would expire. So the supervisor only queues the records of
its workers. It queues its own too, because they need the same handlers.

The queue is limited in size: if the handlers never catch up, records have to be dropped.
"""

import logging
import pickle
import threading
import traceback
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from queue import SimpleQueue
from typing import Final, Self

from kafkalite.config import KIB, MIB
from kafkalite.runtime.log import log, plural
from kafkalite.workers import forwarded_logs
from kafkalite.workers.messages import ForwardedLog

BEHIND_BYTES: Final = 16 * MIB
"""With this backlog, the supervisor pauses in each round, which lets a handler of ordinary speed catch up."""
MAX_INFO_BYTES: Final = 48 * MIB
"""With this backlog, records below the level WARNING are dropped."""
MAX_BACKLOG_BYTES: Final = 64 * MIB
"""With this backlog, all records are dropped."""
OWN_RECORD_BYTES: Final = 2 * KIB
"""The estimated size of a record that the supervisor logs itself."""
INTERRUPTED_SECONDS: Final = 1.0
"""How long a pool that must exit immediately waits for its backlog."""
_SUPERVISOR_LOGGERS: Final = ("kafkalite", "kafkalite.workers", "kafkalite.tasks")

_writers: Final[dict[int, "LogWriter"]] = {}
"""The writer of each running pool, by the id of its supervisor's thread."""


class LogWriter:
    """A context manager for the supervisor's thread. Leaving it waits until all records are written."""

    def __init__(self) -> None:
        self._queue: SimpleQueue[tuple[Callable[[], object], int] | None] = SimpleQueue()
        """A function that writes a record, and the size of that record. None ends the thread."""
        self._thread = threading.Thread(target=self._write_all, name="kafkalite-pool-log", daemon=True)
        # Only one thread changes each of these counters, so they need no lock.
        self._queued_bytes = 0
        self._written_bytes = 0
        self._dropped_count = 0

    def __enter__(self) -> Self:
        for logger in map(log, _SUPERVISOR_LOGGERS):
            if _divert not in logger.filters:
                # This filter comes first, so that the others see each record only once, in the writer's thread.
                logger.filters = [_divert, *logger.filters]
        self._thread.start()
        _writers[threading.get_ident()] = self
        return self

    def __exit__(self, kind: object, error: BaseException | None, _traceback: object) -> None:
        del _writers[threading.get_ident()]
        self._report_dropped()
        self._queue.put(None)
        is_interrupted = isinstance(error, KeyboardInterrupt | SystemExit)
        self._thread.join(INTERRUPTED_SECONDS if is_interrupted else None)

    def is_behind(self) -> bool:
        """Return whether the backlog is large."""
        return self._backlog_bytes() >= BEHIND_BYTES

    def add_forwarded(self, message: ForwardedLog) -> None:
        """Queue a worker's record. It is kept pickled, which takes less memory, and shows how much."""
        pickled = pickle.dumps(message)
        self._add(partial(_write_forwarded, pickled), message.attributes["levelno"], len(pickled))

    def add_own(self, record: logging.LogRecord) -> None:
        """Queue a record of the supervisor. Its context variables go with it, because error trackers read them."""
        self._add(partial(copy_context().run, log(record.name).handle, record), record.levelno, OWN_RECORD_BYTES)

    def _backlog_bytes(self) -> int:
        return self._queued_bytes - self._written_bytes

    def _add(self, write: Callable[[], object], level: int, size: int) -> None:
        max_bytes = MAX_BACKLOG_BYTES if level >= logging.WARNING else MAX_INFO_BYTES
        if self._backlog_bytes() >= max_bytes:
            self._dropped_count += 1
            return

        if not self.is_behind():
            self._report_dropped()
        self._queued_bytes += size
        self._queue.put((write, size))

    def _report_dropped(self) -> None:
        if self._dropped_count:
            self._queue.put((partial(_warn_of_dropped, self._dropped_count), 0))
            self._dropped_count = 0

    def _write_all(self) -> None:
        for write, size in iter(self._queue.get, None):
            try:
                write()
            except BaseException:  # noqa: BLE001  (factories, filters and handlers are the application's code)
                traceback.print_exc()
            self._written_bytes += size


def _divert(record: logging.LogRecord) -> bool:
    """Queue a record if this thread is a supervisor. As a logger's filter, return whether to handle it here instead."""
    writer = _writers.get(threading.get_ident())
    if writer is None:
        return True
    writer.add_own(record)
    return False


def _write_forwarded(pickled: bytes) -> None:
    forwarded_logs.write(pickle.loads(pickled))  # noqa: S301  (this process has pickled it)


def _warn_of_dropped(count: int) -> None:
    log("kafkalite.workers").warning(
        "the pool dropped %s, because the log handlers were too far behind: log less, or use faster handlers",
        plural(count, "log record"),
    )
