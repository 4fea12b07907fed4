"""What a pool's own process does for its tasks while the workers run them.

Each duty has a thread of its own, because any call to the store can block for long.

A `RunningJob` can be canceled only while it runs the task's own code, which its `block_id` shows. The bookkeeping entry
`INTERRUPTIONS` changes whenever a running task is canceled or taken from its worker.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from msgspec.structs import replace

from kafkalite import KafkaliteError, OffsetConflictError
from kafkalite.errors import ClosedError
from kafkalite.system import clock
from kafkalite.system.clock import Deadline
from kafkalite.tasks import leases, retention, running
from kafkalite.tasks.logs import logger, rarely
from kafkalite.tasks.queues import Subscription
from kafkalite.tasks.state import canceled
from kafkalite.tasks.task_store import INTERRUPTIONS, TaskStore
from kafkalite.tasks.worker_notes import WorkerIds, excuse, job_name, mark_timed_out, running_task
from kafkalite.workers.framework import FrameworkRules, PoolControl, RunningJob

TICK_SECONDS: Final = 0.25
QUEUES_SECONDS: Final = 2.0
MAINTENANCE_SECONDS: Final = 60.0
ORPHANS_SECONDS: Final = 3600.0
"""How often a pool may search for orphaned arguments, which reads all large arguments."""
RESCHEDULE_PAUSE_SECONDS: Final = 0.05
"""The pause between the commits that maintain stored arguments, which leaves the store to the workers."""
STOP_SECONDS: Final = 1.0
"""How long a pool that has stopped waits for these threads."""


class Monitor:
    """The duties of one pool, and its `Framework`. `names` are for `TaskStore.apply_settings`."""

    def __init__(self, tasks: TaskStore, subscription: Subscription, names: Sequence[str], max_crashes: int) -> None:
        self._tasks = tasks
        self._subscription = subscription
        self._names = names
        self._lost_jobs: deque[RunningJob] = deque()
        """The jobs whose workers have died, until `_release` has recorded that."""
        self._checked_blocks: set[tuple[int, int]] = set()
        """The pid and the block id of each job that was checked since `INTERRUPTIONS` got its value."""
        self._interruptions: str | None = None
        """The value of `INTERRUPTIONS` at the last check."""
        self._next_review = Deadline(retention.RENEWAL_PERIOD.total_seconds())
        self._stopped = threading.Event()
        self._threads: list[threading.Thread] = []

        self.ids = WorkerIds.create()
        self.control = PoolControl(self._lost_jobs.append)
        self.rules = FrameworkRules(job_name, max_crashes)

    def record_timeout(self, name: str, pid: int, stack: str) -> None:
        """Implement `Framework.record_timeout`."""
        mark_timed_out(self._tasks, self.ids, name, pid, stack)

    def excuse(self, pid: int) -> None:
        """Implement `Framework.excuse`."""
        excuse(self._tasks, self.ids, pid)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Perform the duties during a block."""
        try:
            self._repeat("stop canceled tasks", TICK_SECONDS, self._check_jobs, runs_at_end=True)
            self._repeat("look for new queues", QUEUES_SECONDS, self._find_queues)
            self._repeat("maintain the topics", MAINTENANCE_SECONDS, self._maintain)
            self._repeat("apply result_ttl to stored arguments", MAINTENANCE_SECONDS, self._reschedule_arguments)
            self._repeat("delete the arguments of removed tasks", ORPHANS_SECONDS, self._delete_orphaned_arguments)
            self._repeat("check leases", leases.OBSERVE_SECONDS, leases.LeaseObserver(self._tasks).check)
            if self._tasks.is_remote:
                own_leases = leases.PoolLeases(self._tasks, self.control, self.ids)
                self._repeat("renew leases", leases.RENEW_SECONDS, own_leases.renew, runs_at_end=True)
                self._repeat("enforce leases", TICK_SECONDS, own_leases.enforce)
            yield
        finally:
            self._stopped.set()
            deadline = Deadline(STOP_SECONDS)
            for thread in self._threads:
                thread.join(deadline.left())

    def _repeat(self, purpose: str, seconds: float, duty: Callable[[], None], *, runs_at_end: bool = False) -> None:
        """Start a thread that calls `duty` at an interval, and with `runs_at_end` once more when the pool stops."""

        def perform() -> None:
            try:
                duty()
            except ClosedError, OffsetConflictError:
                pass  # The pool is stopping, or the next round will see what has changed.
            except KafkaliteError as error:
                rarely.warning("the pool cannot %s now: %s", purpose, error)
            except Exception:  # noqa: BLE001  (the duty must not end silently)
                rarely.exception("the pool has failed to %s", purpose)

        def repeat() -> None:
            perform()
            while not self._stopped.wait(seconds):
                perform()
            if runs_at_end:
                perform()

        thread = threading.Thread(target=repeat, name=f"kafkalite-tasks: {purpose}", daemon=True)
        thread.start()
        self._threads.append(thread)

    def _find_queues(self) -> None:
        group = self._subscription.changed_group()
        if group is not None:
            self.control.change_topics(group)

    def _reschedule_arguments(self) -> None:
        retention.reschedule_arguments(self._tasks.topics, lambda: self._stopped.wait(RESCHEDULE_PAUSE_SECONDS))

    def _delete_orphaned_arguments(self) -> None:
        retention.delete_orphaned_arguments(self._tasks.topics, lambda: self._stopped.wait(RESCHEDULE_PAUSE_SECONDS))

    def _check_jobs(self) -> None:
        """Stop the tasks that were canceled or taken over, and release those whose workers have died."""
        try:
            self._stop_interrupted()
        finally:
            while self._lost_jobs:
                self._release(self._lost_jobs[0])
                self._lost_jobs.popleft()

    def _stop_interrupted(self) -> None:
        """Stop the jobs whose tasks were canceled or taken over. Each is read once per value of `INTERRUPTIONS`."""
        # Most tasks end too soon to be worth a lookup.
        latest_start_ms = clock.awake_ms() - 1000 * TICK_SECONDS
        jobs = {
            (job.pid, job.call.block_id): job
            for job in self.control.jobs()
            if job.call.block_id and job.call.block_began_ms < latest_start_ms
        }
        if not jobs:
            return

        interruptions = self._tasks.topics.entry(INTERRUPTIONS, str)
        if interruptions != self._interruptions:
            self._interruptions = interruptions
            self._checked_blocks.clear()

        for block, job in jobs.items():
            if block not in self._checked_blocks:
                self._stop_if_interrupted(job)
        self._checked_blocks = set(jobs)

    def _stop_if_interrupted(self, job: RunningJob) -> None:
        task = running_task(self._tasks, job.call.name, self.ids.of(job.pid))
        if task is None:
            # The worker was suspended, for example. Another copy may be running, so there is no grace period.
            if self.control.kill(job):
                logger.warning("killed the worker of %s, because another worker has taken the task", job.call.name)
                self.excuse(job.pid)
        elif task.state.is_canceled:
            self.control.cancel(job)

    def _release(self, job: RunningJob) -> None:
        """Record that a task's code has stopped. Unless it was canceled, its next worker decides what follows."""
        task = running_task(self._tasks, job.call.name, self.ids.of(job.pid))
        if task is None:
            return
        if task.state.is_canceled:
            self._tasks.save(task, canceled(task.state))
            logger.info("%s was canceled", task.state)
        elif task.state.has_lease:
            self._tasks.save(task, replace(task.state, has_lease=False))

    def _maintain(self) -> None:
        """Remove the idle running keys. Once a `RENEWAL_PERIOD`, renew the settings."""
        running.remove_idle_keys(self._tasks.topics)

        if self._next_review.passed():
            self._next_review = Deadline(retention.RENEWAL_PERIOD.total_seconds())
            self._tasks.apply_settings(self._names)
