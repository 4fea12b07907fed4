"""A job queue: a pool of workers sends a notice for each canceled flight.

Some first attempts fail, as calls to a mail server would, and the pool retries them. A flight without a tail number
fails permanently, and goes to the dead letter topic.
"""

import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from time import perf_counter
from typing import Final

import kafkalite
from examples.flights.events import Canceled, aircraft_of, event_of
from examples.flights.flights import Flight

WORKERS: Final = 2
FAILS_EVERY: Final = 25
STORE_VARIABLE: Final = "KAFKALITE_FLIGHTS_STORE"


@dataclass(frozen=True)
class Notice:
    """The result of the job at offset `job`."""

    job: int
    attempts: int


@dataclass(frozen=True, slots=True)
class Worked:
    """Of `jobs`, `sent` have a notice, `retried` of those after a failure. `dead` are dead letters, `lost` neither."""

    jobs: int
    sent: int
    retried: int
    dead: int
    lost: int
    seconds: float


def open_notices() -> Iterator[kafkalite.Topic[bytes, Notice]]:
    """Open the store once in each worker. This is the pool's lifespan."""
    with kafkalite.connect(os.environ[STORE_VARIABLE], create=False) as store:
        yield store.topic("notices", value=Notice)


def notify(job: kafkalite.ShareRecord[str, Canceled], notices: kafkalite.Topic[bytes, Notice]) -> None:
    """Handle one job, in a worker."""
    if job.key is None:
        raise kafkalite.DoNotRetry("the flight has no tail number")
    if job.offset % FAILS_EVERY == 0 and job.delivery_count == 1:
        raise ConnectionError("the mail server is busy")
    notices.append(Notice(job.offset, job.delivery_count))


def work(store: kafkalite.Store, rows: Sequence[Flight]) -> Worked:
    """Enqueue the canceled flights, run the pool until it has finished them, and count the results."""
    canceled = [(aircraft_of(row), event) for row in rows if isinstance(event := event_of(row), Canceled)]
    jobs = store.topic("cancellations", key=str, value=Canceled)
    jobs.append_many([event for _, event in canceled], keys=[aircraft for aircraft, _ in canceled])
    notices, failed = store.topic("notices", value=Notice), store.topic("cancellations.failed")

    os.environ[STORE_VARIABLE] = str(store.path)  # workers inherit it
    started = perf_counter()
    group = store.share_group("notifiers", jobs, dead_letter=failed)
    group.run(notify, workers=WORKERS, lifespan=open_notices, backoff=0.1, until="end")
    seconds = perf_counter() - started

    attempts = {record.value.job: record.value.attempts for record in notices.read()}
    dead = {letter.source_offset for letter in kafkalite.dead_letters(store, failed.name)}
    lost = set(range(len(canceled))) - attempts.keys() - dead
    retried = sum(count > 1 for count in attempts.values())
    return Worked(len(canceled), len(attempts), retried, len(dead), len(lost), seconds)
