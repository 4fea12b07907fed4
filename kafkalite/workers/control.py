"""Lets other threads of the supervisor's process list a pool's jobs, stop them, and change its topics.

A handler marks the user's code as a `cancelable` block, whose id is then in its seat. `cancel` writes that id into
another field of the seat, so it cannot affect a later block. The supervisor then treats the call as if its time limit
had ended (`timeouts`).

Nothing here waits for the supervisor's thread, which an outage of the store may block.
"""

from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from kafkalite.api.share_group import ShareGroup
from kafkalite.runtime import mutex
from kafkalite.runtime.noop import do_nothing
from kafkalite.system import clock, process_tree
from kafkalite.workers.in_flight import Call
from kafkalite.workers.messages import CancelRequest, FrameworkRules
from kafkalite.workers.process import WorkerProcess


class RunningJob(NamedTuple):
    """A call of the handler, and the process of its worker."""

    pid: int
    call: Call


class PoolControl:
    """The workers of one pool. The supervisor calls `on_lost_job` for each job of a dead worker; it must not block."""

    def __init__(self, on_lost_job: Callable[[RunningJob], object] = do_nothing) -> None:
        self._on_lost_job = on_lost_job
        self._lock = mutex.Lock()
        self._workers: dict[int, WorkerProcess] = {}
        self._next_group: ShareGroup[Any, Any] | None = None

    def jobs(self) -> list[RunningJob]:
        """Return the jobs that are in flight."""
        with self._lock:
            return [RunningJob(pid, call) for pid, worker in self._workers.items() for call in worker.calls()]

    def cancel(self, job: RunningJob) -> None:
        """Stop a job as a timeout would, if it is still in the same `cancelable` block."""
        with self._lock:
            worker = self._worker_of(job)
            if worker is None or job.call.is_canceled:
                return
            seat = worker.memory.seats[job.call.seat_index]
            seat.canceled_ms = clock.awake_ms()
            seat.canceled_block_id = job.call.block_id
            worker.send(CancelRequest(job.call.seat_index))

    def kill(self, job: RunningJob) -> bool:
        """Kill a job's worker now, if the job is still in the same `cancelable` block. Return whether it was."""
        with self._lock:
            if self._worker_of(job) is None:
                return False
            process_tree.kill(job.pid)
            del self._workers[job.pid]
            return True

    def _worker_of(self, job: RunningJob) -> WorkerProcess | None:
        worker = self._workers.get(job.pid)
        if worker is None or not job.call.block_id:
            return None
        seat = worker.memory.seats[job.call.seat_index]
        return worker if seat.block_id == job.call.block_id else None

    def change_topics(self, group: ShareGroup[Any, Any]) -> None:
        """Have new workers read the topics of this group. The current ones finish their jobs, and exit."""
        with self._lock:
            self._next_group = group

    # For the supervisor

    def take_next_group(self) -> ShareGroup[Any, Any] | None:
        """Return the latest argument of `change_topics`, once."""
        with self._lock:
            group = self._next_group
            self._next_group = None
            return group

    def add_worker(self, worker: WorkerProcess) -> None:
        """Register a new worker."""
        with self._lock:
            self._workers[worker.pid] = worker

    def remove_worker(self, worker: WorkerProcess) -> None:
        """Forget a worker that has exited."""
        with self._lock:
            self._workers.pop(worker.pid, None)
        for call in worker.calls():
            self._on_lost_job(RunningJob(worker.pid, call))


class Framework(Protocol):
    """A framework, as the supervisor sees it. It calls each method in a thread, and waits for at most 2 s."""

    rules: FrameworkRules
    control: PoolControl

    def record_timeout(self, name: str, pid: int, stack: str) -> None:
        """Record that a worker is about to be killed, because the job with this name hangs at this stack."""

    def excuse(self, pid: int) -> None:
        """Record that the jobs of a worker are not at fault if it is killed, as when the pool has begun to stop."""
