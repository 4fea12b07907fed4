"""Leases keep a task from running twice at once when its worker is connected to a server.

A queue delivers the record of a local worker again only if that worker is dead or suspended. A server also does so
after a restart, or if the connection is lost, while the task may still be running. So its state has `has_lease`:

    every `RENEW_SECONDS`                        the worker's pool writes the time to the task's lease
    `LEASE_SECONDS` after it last could          the pool kills the worker, if the task's code is still running
    when the worker has died                     the pool clears `has_lease`, so that the task can restart at once
    after `TAKEOVER_SECONDS` without a change    any other pool clears it

The start counts as the first renewal, so a short task writes no lease. Each side measures with its own clock. The pool
does this instead of the worker, because a task may hold the GIL.

A full store refuses renewals. Such a refusal counts as one, because others count only the time in which they can write.
"""

from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from kafkalite import OffsetConflictError, StoreFullError
from kafkalite.system import clock
from kafkalite.tasks.logs import logger
from kafkalite.tasks.running import running_tasks
from kafkalite.tasks.state import now
from kafkalite.tasks.task_store import TaskStore
from kafkalite.tasks.topics import Unfinished
from kafkalite.tasks.worker_notes import WorkerIds, task_id_in
from kafkalite.workers.framework import PoolControl, RunningJob

RENEW_SECONDS: Final = 1.0
LEASE_SECONDS: Final = 12.0
MAX_START_SECONDS: Final = 5.0
"""If the commit of a task's start has taken longer, too little of its lease is left to call its function."""
TAKEOVER_SECONDS: Final = 20.0
"""This exceeds the lease by more than the start, and by more than the 5 s by which a worker can outlive its pool."""
OBSERVE_SECONDS: Final = 2.0
PROBE: Final = ("probe",)
"""Writing this entry shows that the store has room for a renewal."""

LeaseKey = tuple[str, str, str]


def lease_key(task_id: str, worker_id: str) -> LeaseKey:
    """Return the key of a lease's entry."""
    return "lease", task_id, worker_id


class PoolLeases:
    """The leases of a pool's tasks. `renew` can block, so `enforce` needs another thread."""

    def __init__(self, tasks: TaskStore, control: PoolControl, ids: WorkerIds) -> None:
        self._tasks = tasks
        self._control = control
        self._ids = ids
        self._renewed_ms: dict[LeaseKey, int] = {}
        """When the last successful renewal was sent, by the awake clock."""

    def renew(self) -> None:
        """Renew the leases of the tasks that have been running for a while, and delete those of the others."""
        now_ms = clock.awake_ms()
        keys = {self._key(job) for job in self._control.jobs() if now_ms - job.call.began_ms > 1000 * RENEW_SECONDS}
        if not keys and not self._renewed_ms:
            return

        with suppress(StoreFullError), self._tasks.brief_transaction() as tx:
            for key in keys:
                self._tasks.topics.set_entry(tx, key, now())
            for key in self._renewed_ms.keys() - keys:
                self._tasks.topics.delete_entry(tx, key)
        self._renewed_ms = dict.fromkeys(keys, now_ms)

    def enforce(self) -> None:
        """Kill each worker that runs the code of a task whose lease has expired."""
        for job in self._control.jobs():
            renewed_ms = max(job.call.block_began_ms, self._renewed_ms.get(self._key(job), 0))
            has_expired = clock.awake_ms() - renewed_ms > 1000 * LEASE_SECONDS
            if has_expired and self._control.kill(job):
                logger.warning(
                    "killed the worker of %s, because the server has accepted no write for %g s, and another worker "
                    "may start the task",
                    job.call.name,
                    LEASE_SECONDS,
                )

    def _key(self, job: RunningJob) -> LeaseKey:
        return lease_key(task_id_in(job.call.name), self._ids.of(job.pid))


class _Observation(NamedTuple):
    version: tuple[int, str | None]
    """The offset of the task's state, and the time in its lease."""
    unchanged_seconds: float
    """Only the pauses between checks count. After an outage, the owner thus has time to store the task's outcome."""


class LeaseObserver:
    """Ends the leases that nobody renews. Every pool does this, also one that has opened the store's file."""

    def __init__(self, tasks: TaskStore) -> None:
        self._tasks = tasks
        self._observations: dict[LeaseKey, _Observation] = {}

    def check(self) -> None:
        """Look at the leases of all running tasks. Call this at most every `OBSERVE_SECONDS`."""
        # After an error, the wait starts again. The owner has probably been unable to write too.
        previous = self._observations
        self._observations = {}

        observations = {}
        for task in running_tasks(self._tasks.topics):
            if task.state.has_lease:
                key = lease_key(task.state.id, task.state.worker_ids[-1])
                with suppress(OffsetConflictError):
                    observations[key] = self._observe(task, key, previous.get(key))
        self._observations = observations

    def _observe(self, task: Unfinished, key: LeaseKey, previous: _Observation | None) -> _Observation:
        """Compare a lease with the previous check, and end it if it has not changed for `TAKEOVER_SECONDS`."""
        topics = self._tasks.topics
        renewed_at = topics.entry(key, str)
        version = (task.offset, renewed_at)
        if previous is None or previous.version != version:
            return _Observation(version, 0)

        unchanged_seconds = previous.unchanged_seconds + OBSERVE_SECONDS
        with self._tasks.brief_transaction() as tx:
            if unchanged_seconds < TAKEOVER_SECONDS:
                # If this write fails, the owner could not renew either, and the error restarts the wait.
                topics.set_entry(tx, PROBE, now())
            elif topics.entry(key, str, tx) == renewed_at:
                self._tasks.save_in(tx, task, replace(task.state, has_lease=False))
                topics.delete_entry(tx, key)
        return _Observation(version, unchanged_seconds)
