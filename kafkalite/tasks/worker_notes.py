"""The ids of workers, and the entries with which a pool tells the next worker of a task why it killed the last one."""

import os
import secrets
from contextlib import suppress
from datetime import timedelta
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from kafkalite import KafkaliteError, ShareRecord
from kafkalite.system import processes
from kafkalite.tasks.state import TaskState
from kafkalite.tasks.task_store import TaskStore
from kafkalite.tasks.topics import Unfinished, id_of

NOTE_TTL: Final = timedelta(days=1)
MAX_HOST_LENGTH: Final = 40
MAX_NAME_BYTES: Final = 200


class WorkerIds(NamedTuple):
    """Names the workers of one pool, in its process and in theirs. Other pools may have the same host name and pids."""

    host: str
    pool_id: str

    @classmethod
    def create(cls) -> "WorkerIds":
        """Return the ids for a new pool."""
        host = processes.with_pid(os.getpid()).host
        return cls(host[:MAX_HOST_LENGTH], secrets.token_hex(7))

    def of(self, pid: int) -> str:
        """Return the id of a worker."""
        return f"{self.host}-{pid}-{self.pool_id}"


_pool_ids: WorkerIds | None = None


def join_pool(ids: WorkerIds) -> None:
    """Make this process a worker of a pool."""
    global _pool_ids  # noqa: PLW0603  (a process belongs to one pool)
    _pool_ids = ids


def own_id() -> str:
    """Return the id of this worker, or outside a pool a new one."""
    return (_pool_ids or WorkerIds.create()).of(os.getpid())


def is_in_pool() -> bool:
    """Return whether this process is a worker."""
    return _pool_ids is not None


def job_name(record: ShareRecord[Any, Any]) -> str:
    """Return what a pool calls the task of a queue's record."""
    _generation, _, name = (record.value or b"").partition(b" ")
    return f"task {name[:MAX_NAME_BYTES].decode(errors='ignore')} {id_of(record)}"


def task_id_in(name: str) -> str:
    """Return the id in a result of `job_name`."""
    return name.rpartition(" ")[2]


def running_task(tasks: TaskStore, name: str, worker_id: str) -> Unfinished | None:
    """Return the task that has this `job_name`, if its state says that it is running in this worker."""
    task = tasks.unfinished(task_id_in(name))
    if task is not None and task.state.status == "RUNNING" and task.state.worker_ids[-1] == worker_id:
        return task
    return None


# In the pool's process. If one of these fails, the kill counts as a lost worker.


def mark_timed_out(tasks: TaskStore, ids: WorkerIds, name: str, pid: int, stack: str) -> None:
    """Record that a task's worker is being killed for it, and so not for its other tasks."""
    if not tasks.is_responsive():
        return  # An outage may be the reason for the timeout.

    with suppress(KafkaliteError), tasks.brief_transaction() as tx:
        worker_id = ids.of(pid)
        task = running_task(tasks, name, worker_id)
        if task is not None:
            tasks.save_in(tx, task, replace(task.state, is_timed_out=True))
            tasks.topics.set_entry(tx, ("killed", worker_id), value=True, ttl=NOTE_TTL)
            tasks.topics.set_entry(tx, ("stack", task.state.id, worker_id), stack, ttl=NOTE_TTL)


def excuse(tasks: TaskStore, ids: WorkerIds, pid: int) -> None:
    """Record that the tasks of a worker are not at fault if it is killed."""
    # A full store may be why the pool is being stopped.
    with suppress(KafkaliteError), tasks.brief_transaction(uses_reserve=True) as tx:
        tasks.topics.set_entry(tx, ("killed", ids.of(pid)), value=True, ttl=NOTE_TTL)


# In a task's worker


def excuse_crash(tasks: TaskStore, state: TaskState, worker_id: str) -> None:
    """Record that a crash of this worker does not count against a task that is about to start."""
    with tasks.transaction() as tx:
        tasks.topics.set_entry(tx, ("excused", state.id, worker_id), value=True, ttl=NOTE_TTL)


# In the next worker


def has_excused_crash(tasks: TaskStore, state: TaskState) -> bool:
    """Return whether a RUNNING task's worker has called `excuse_crash` for it."""
    return tasks.topics.entry(("excused", state.id, state.worker_ids[-1]), bool) is not None


def is_excused(tasks: TaskStore, state: TaskState) -> bool:
    """Return whether a RUNNING task's worker was stopping, or was killed for a timeout or a cancellation."""
    return tasks.topics.entry(("killed", state.worker_ids[-1]), bool) is not None


def stack_at_timeout(tasks: TaskStore, state: TaskState) -> str:
    """Return where a task hung before its worker was killed. It is empty if that is unknown."""
    return tasks.topics.entry(("stack", state.id, state.worker_ids[-1]), str) or ""
