"""Group commit for connections: what they append during one commit goes into the next one, together."""

import asyncio
from collections.abc import Sequence
from concurrent.futures import Future
from itertools import islice
from typing import NamedTuple

from kafkalite.aio.threads import APPENDS, Threads, tell_loop
from kafkalite.errors import KafkaliteError
from kafkalite.server.partition_log import Appended, PartitionLogs, Produced

Outcomes = list[Appended | KafkaliteError]


class _Request(NamedTuple):
    batches: Sequence[Produced]
    known: "asyncio.Future[Outcomes]"


class Appender:
    """Appends the batches of all connections of a loop, in the order in which they came."""

    def __init__(self, logs: PartitionLogs, threads: Threads) -> None:
        self._logs = logs
        self._threads = threads
        self._loop = asyncio.get_running_loop()
        self._requests: list[_Request] = []
        self._is_committing = False

    def append(self, batches: Sequence[Produced]) -> "asyncio.Future[Outcomes]":
        """As `PartitionLogs.append`; the future has the outcomes."""
        request = _Request(batches, self._loop.create_future())
        self._requests.append(request)
        if not self._is_committing:
            self._commit()
        return request.known

    def _commit(self) -> None:
        """Have a thread append what is queued."""
        requests, self._requests = self._requests, []
        batches = [batch for request in requests for batch in request.batches]
        done = self._threads.start(lambda: self._logs.append(batches), APPENDS)
        self._is_committing = True
        done.add_done_callback(lambda done: tell_loop(self._loop, self._tell, requests, done))

    def _tell(self, requests: Sequence[_Request], done: "Future[Outcomes]") -> None:
        """Tell each request its outcomes, then commit the requests that came meanwhile."""
        self._is_committing = False
        if self._requests:
            self._commit()
        error = done.exception()
        outcomes = iter(done.result() if error is None else ())
        for batches, known in requests:
            theirs = list(islice(outcomes, len(batches)))
            if known.done():  # the connection was closed
                continue
            if error is None:
                known.set_result(theirs)
            else:
                known.set_exception(error)
