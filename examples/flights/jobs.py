"""Background tasks: one for each canceled flight. Some fail at first, and one worker is killed in a task."""

import logging
import os
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from time import perf_counter
from typing import Final, Literal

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
    os.environ[STORE_VARIABLE] = str(path)  # The workers inherit the environment.
    from examples.flights.tasks import app, notices, notify  # noqa: PLC0415  (the import reads the variable)

    with closing(app):
        results = []
        with app.store.transaction() as tx:
            enqueue = notify.using(transaction=tx).enqueue
            for number, flight in enumerate(flights):
                fault = _choose_fault(number, len(flights))
                results.append(enqueue(flight, fault))

        started = perf_counter()
        # With `burst`, this returns once no task is due or waits for a retry. Each worker calls `begin` first.
        # The failures are intended, so neither the pool nor its workers log them.
        logging.getLogger("kafkalite").addHandler(logging.NullHandler())
        app.run(workers=WORKERS, burst=True, begin=logging.disable)
        seconds = perf_counter() - started

        states = [result.state for result in results]
        if any(state.status in {"READY", "RUNNING"} for state in states):
            # `app.run` returns normally after Ctrl-C, and leaves these tasks unfinished.
            raise KeyboardInterrupt

        # Each attempt adds a worker id. A repeated attempt follows either an exception or the loss of a worker.
        repeat_count = sum(len(state.worker_ids) - 1 for state in states)
        failure_count = sum(state.failures for state in states)
        return Worked(
            tasks=len(flights),
            retried=failure_count,
            killed=repeat_count - failure_count,
            notified=[record.value for record in notices.read()],
            seconds=seconds,
        )


def _choose_fault(task_number: int, task_count: int) -> Literal["kill", "error"] | None:
    """Return what goes wrong in a task's first attempt, if anything."""
    if task_number == task_count // 2:
        return "kill"
    if task_number % FAILS_EVERY == 0:
        return "error"
    return None
