"""A lineage of worker processes, and the status that the pool reports."""

from collections import Counter
from typing import Final, Literal, NamedTuple

from kafkalite.system import clock
from kafkalite.system.backoff import Backoff
from kafkalite.workers.messages import RecordPosition
from kafkalite.workers.process import WorkerProcess

RESTART_BACKOFF: Final = Backoff(initial=0.1, factor=2, maximum=10, jitter=0)
STABLE_SECONDS: Final = 10.0
"""A worker that has run this long is restarted after the shortest delay."""
MAX_JOIN_SECONDS: Final = 30.0
REBALANCE_SECONDS: Final = 2.5
"""How long after a remote worker has joined the others know of it: a heartbeat, and a poll."""

WorkerState = Literal["starting", "running", "waiting", "ended"]


class WorkerStatus(NamedTuple):
    """One worker. "waiting" means waiting for a restart. The counts include all of its previous processes."""

    number: int
    state: WorkerState
    pid: int | None
    handled: int
    retried: int
    letters: int
    restarts: int
    in_flight: RecordPosition | None
    """The record that has been in flight the longest."""
    job_name: str | None
    """What the log calls that record: its position, unless a framework has named it."""


class PoolStatus(NamedTuple):
    """The pool's current state."""

    workers: tuple[WorkerStatus, ...]
    is_stopping: bool

    @property
    def handled(self) -> int:
        """The number of records that were processed."""
        return sum(worker.handled for worker in self.workers)

    @property
    def retried(self) -> int:
        """The number of failures that were followed by a retry."""
        return sum(worker.retried for worker in self.workers)

    @property
    def letters(self) -> int:
        """The number of records that were sent to the dead letter topic."""
        return sum(worker.letters for worker in self.workers)

    @property
    def restarts(self) -> int:
        """The number of times that a worker crashed, or was killed for a timeout, and was restarted."""
        return sum(worker.restarts for worker in self.workers)


class Lineage:
    """A worker's current process, and its old ones: those that were replaced, and are finishing their records."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.current: WorkerProcess | None = None
        self.old: list[WorkerProcess] = []
        self.replacements = 0
        """How many processes were replaced before they had exited."""
        self.has_ended = False
        """Whether no more processes are started."""

        self.start_at = 0.0
        """When to start the next process, by the monotonic clock."""
        self.assigned_at = clock.monotonic() + MAX_JOIN_SECONDS
        """When a new process is expected to have its partitions."""
        self.failed_starts = 0
        self.restarts = 0
        self._quick_crashes = 0
        self._earlier_counts: Counter[str] = Counter()

    def processes(self) -> list[WorkerProcess]:
        """Return all processes that have not been removed."""
        if self.current is None:
            return list(self.old)
        return [*self.old, self.current]

    def record_ready(self) -> None:
        """Note that the current process has joined the group."""
        self.failed_starts = 0
        self.assigned_at = min(self.assigned_at, clock.monotonic() + REBALANCE_SECONDS)

    def make_room(self) -> None:
        """Let a new process start, although the current one has not exited."""
        assert self.current is not None
        self.old.append(self.current)
        self.current = None
        self.replacements += 1

    def remove(self, process: WorkerProcess) -> None:
        """Forget a process that has exited, except for its counts."""
        self._earlier_counts += _counts_of(process)
        if process is self.current:
            self.current = None
        else:
            self.old.remove(process)

    def schedule_restart(self, crashed: WorkerProcess) -> float:
        """Set when to start the successor of a crashed process, and return the seconds until then."""
        now = clock.monotonic()
        # If a record may have caused the crash, a delay would only hold up the others.
        if crashed.calls() or now - crashed.began > STABLE_SECONDS:
            self._quick_crashes = 0
        self._quick_crashes += 1

        seconds = RESTART_BACKOFF.delay(self._quick_crashes)
        self.start_at = now + seconds
        if crashed.is_ready:
            self.assigned_at = now + MAX_JOIN_SECONDS
        return seconds

    def status(self) -> WorkerStatus:
        """Return the worker's current state."""
        processes = self.processes()
        counts = sum(map(_counts_of, processes), self._earlier_counts)
        oldest_call = min((call for process in processes for call in process.calls()), default=None)

        return WorkerStatus(
            number=self.number,
            state=self._state(),
            pid=None if self.current is None else self.current.pid,
            handled=counts["handled"],
            retried=counts["retried"],
            letters=counts["letters"],
            restarts=self.restarts,
            in_flight=None if oldest_call is None else oldest_call.position,
            job_name=None if oldest_call is None else oldest_call.name,
        )

    def _state(self) -> WorkerState:
        if self.has_ended:
            return "ended"
        if self.current is None:
            return "waiting"
        if self.current.is_ready:
            return "running"
        return "starting"


def _counts_of(process: WorkerProcess) -> Counter[str]:
    header = process.memory.header
    return Counter(handled=header.handled, retried=header.retried, letters=header.letters + process.supervisor_letters)
