"""The supervisor's view of one worker: its process, its in-flight jobs, and their time limits."""

import math
import threading
from collections.abc import Callable
from typing import Any, Final, Literal, NamedTuple

from kafkalite.log import log
from kafkalite.system import clock
from kafkalite.workers.link import Pipe
from kafkalite.workers.messages import (
    ATTEMPT,
    BEGAN,
    CLAIMED,
    DEADLINE,
    HANDLED,
    HOLDS,
    LETTERS,
    LIMIT,
    LOG,
    NAME,
    NAME_FORMAT,
    OFFSET,
    RETRIED,
    Handling,
    RecordPosition,
    position_text,
    seats,
)

_log: Final = log("kafkalite.workers")
SLOW_JOB_MS: Final = 300_000
"""A job that is still running is logged this often."""
CANCEL_SECONDS: Final = 5.0
"""How long an async handler may take to end after `job_timeout` has canceled it."""
ON_TIMEOUT_SECONDS: Final = 2.0
"""How long `on_timeout` may delay the kill."""


class WorkerStatus(NamedTuple):
    """One worker. "waiting" means waiting for a restart. The counts include all of its previous processes."""

    number: int
    state: Literal["starting", "running", "waiting", "ended"]
    pid: int | None
    handled: int
    retried: int
    letters: int
    restarts: int
    in_flight: RecordPosition | None
    """The record that has been in flight the longest."""
    job_name: str | None
    """What the log calls that record: the result of `name_of`, or else its position."""


class PoolStatus(NamedTuple):
    """The pool's current state."""

    workers: tuple[WorkerStatus, ...]
    is_stopping: bool

    @property
    def handled(self) -> int:
        """The number of records that were processed."""
        return sum(one.handled for one in self.workers)

    @property
    def retried(self) -> int:
        """The number of failures that were followed by a retry."""
        return sum(one.retried for one in self.workers)

    @property
    def letters(self) -> int:
        """The number of records that were sent to the dead letter topic."""
        return sum(one.letters for one in self.workers)

    @property
    def restarts(self) -> int:
        """The number of times that a worker crashed and was restarted."""
        return sum(one.restarts for one in self.workers)


class Held(NamedTuple):
    """A record that a worker's memory shows as in flight."""

    began_ms: int
    log_id: int
    offset: int
    attempt: int
    seat: int


class Slot:
    """One worker's slot in the pool. Several processes may fill it, one after another."""

    def __init__(self, number: int, handling: Handling, words: Any) -> None:
        self.number = number
        self.seats = seats(handling.concurrency)
        self.words = words
        self.partitions: dict[int, tuple[str, int]] = {}
        """By log id. A seat may have one before its message arrives."""
        self._timeout = handling.timeout or math.inf
        self.max_seconds = self._timeout + (CANCEL_SECONDS if handling.is_async else 0)
        """How long a record may be in flight before its worker is killed."""
        self.process: Any = None
        self.connection: Pipe | None = None
        self.due = 0.0
        """When to start a process, by the monotonic clock."""
        self.began = 0.0
        self.is_ready = False
        self.joined = math.inf
        """When a process first joined the group since the last crash."""
        self.is_retired = False
        self.has_ended = False
        self.crashes = 0
        """Consecutive crashes."""
        self.failed_starts = 0
        self.restarts = 0
        self.letters = 0
        """The dead letters that the supervisor wrote for it."""
        self.member_id: str | None = None
        self.timed_out: Held | None = None
        """The record for which the supervisor has killed the process."""
        self.limit = ""
        """The limit that it has exceeded, for messages."""
        self.notified: dict[Held, tuple[threading.Thread, clock.Deadline]] = {}
        """The calls of `on_timeout` for the jobs that are over their limits."""
        self.reported_ms = 0
        """When a slow job was last logged."""

    def held(self) -> list[Held]:
        """Return the in-flight records, oldest first. Those whose tasks have not begun count only if none has."""
        words = self.words
        found = [at for at in self.seats if words[at + HOLDS]]
        found = [at for at in found if words[at + CLAIMED]] or found
        held = (Held(words[at + BEGAN], words[at + LOG], words[at + OFFSET], words[at + ATTEMPT], at) for at in found)
        return sorted(one for one in held if one.log_id in self.partitions)

    def holds(self, log_id: int, offset: int) -> bool:
        """Return whether the handler has this record."""
        words = self.words
        found = (at for at in self.seats if words[at + HOLDS] and words[at + CLAIMED])
        return any(words[at + OFFSET] == offset and words[at + LOG] == log_id for at in found)

    def position(self, held: Held) -> RecordPosition:
        """Return where a record is."""
        return *self.partitions[held.log_id], held.offset

    def name(self, held: Held) -> str:
        """Return what the log calls a job."""
        name: bytes = NAME_FORMAT.unpack_from(self.words, 8 * (held.seat + NAME))[0]
        return name.decode(errors="ignore") or position_text(self.position(held))

    def status(self) -> WorkerStatus:
        """Return the worker's current state."""
        words, held, pid = self.words, self.held(), self.process and self.process.pid
        return WorkerStatus(
            self.number,
            "ended" if self.has_ended else "waiting" if not pid else "running" if self.is_ready else "starting",
            pid, words[HANDLED], words[RETRIED], words[LETTERS] + self.letters, self.restarts,
            self.position(held[0]) if held else None, self.name(held[0]) if held else None,
        )  # fmt: skip

    def deadline(self, held: Held) -> tuple[float, str]:
        """Return when the worker must be killed for a job, in ms of the awake clock, and the name of that limit."""
        deadline_ms = held.began_ms + 1000 * self.max_seconds
        if 0 < (own_ms := self.words[held.seat + DEADLINE]) < deadline_ms:
            return own_ms, f"its time limit of {self.words[held.seat + LIMIT] / 1000:g} s"
        return deadline_ms, f"job_timeout={self._timeout:g} s"

    def overdue(self, on_timeout: Callable[[str, int], object] | None) -> Held | None:
        """Return the job for which to kill the worker now, once `on_timeout` has had its time. Log a slow job."""
        now_ms, held = clock.awake_ms(), [] if self.timed_out else self.held()
        if held and now_ms - max(held[0].began_ms, self.reported_ms) > SLOW_JOB_MS:
            self.reported_ms, seconds = now_ms, (now_ms - held[0].began_ms) // 1000
            _log.warning("worker %d has been handling %s for %d s", self.number, self.name(held[0]), seconds)
        late = [one for one in held if now_ms > self.deadline(one)[0]]
        self.notified = {one: self.notified.get(one) or self._notify(on_timeout, one) for one in late if on_timeout}
        calls = self.notified.values()
        is_waiting = any(thread.is_alive() for thread, _ in calls) and not any(end.passed() for _, end in calls)
        return late[0] if late and not is_waiting else None

    def _notify(self, on_timeout: Callable[[str, int], object], held: Held) -> tuple[threading.Thread, clock.Deadline]:
        thread = threading.Thread(target=on_timeout, args=(self.name(held), self.process.pid), daemon=True)
        thread.start()
        return thread, clock.Deadline(ON_TIMEOUT_SECONDS)
