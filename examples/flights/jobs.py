"""Background tasks: one for each canceled flight. Some fail at first, and one worker is killed in a task."""

import logging
import os
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from time import perf_counter
from typing import Final

from examples.flights import STORE_VARIABLE

WORKERS: Final = 2
FAILS_EVERY: Final = 25


@dataclass(frozen=True, slots=True)
class Worked:
    """Of `tasks`, `retried` ran again after an exception, and `killed` after the loss of their worker."""

    tasks: int
    retried: int
    killed: int
    notified: list[int]
    seconds: float


def work(path: Path, flights: Sequence[int]) -> Worked:
    """Enqueue a task for each flight, run workers until all are finished, and read the notices."""
    os.environ[STORE_VARIABLE] = str(path)  # workers inherit it
    from examples.flights.tasks import app, notices, notify  # noqa: PLC0415  (it needs the variable)

    with closing(app):
        with app.store.transaction() as tx:
            enqueue = notify.using(transaction=tx).enqueue
            results = [
                enqueue(flight, "kill" if number == len(flights) // 2 else None if number % FAILS_EVERY else "error")
                for number, flight in enumerate(flights)
            ]
        started = perf_counter()
        app.run(workers=WORKERS, burst=True, begin=logging.disable)  # the failures are intended
        seconds = perf_counter() - started
        states = [result.state for result in results]
        if any(state.status in {"READY", "RUNNING"} for state in states):  # `run` returns after Ctrl-C
            raise KeyboardInterrupt
        retried = sum(state.failures for state in states)
        killed = sum(len(state.worker_ids) - 1 for state in states) - retried
        return Worked(len(flights), retried, killed, [record.value for record in notices.read()], seconds)
