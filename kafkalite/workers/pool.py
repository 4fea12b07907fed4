"""The pool of worker processes that process a group's records, and the supervisor that restarts them.

Each `worker` is a spawned process, never a forked one, and a member of the group. The supervisor is not a member. It
starts the workers, logs their messages, and stops them together. It restarts a crashed worker after 0.1 s, and doubles
that delay with each crash, up to 10 s. A worker that ran for a long time resets the delay, and so does one that died
with a record in flight: that record waits instead. One that has reached `max_jobs` is replaced at once.

    first SIGTERM or Ctrl-C, `group.stop()`    workers finish their in-flight records and leave; `run` returns
    second SIGTERM or Ctrl-C                   workers are killed; their in-flight records are delivered again
    no attempts left, and on_error="raise"     workers finish, and `run` raises a `WorkerError` that names the record
    a worker fails to start three times        the same, if none has joined the group yet, or with until="end"
    a worker's lifespan raises                 the same, at once
    the supervisor is killed                   workers see their pipes close, finish and leave; the `reaper` kills those
                                               that exceed `job_timeout` or `ORPHAN_SECONDS`

**A record that kills its worker** cannot be counted by that worker. So each worker publishes its in-flight records in
memory that it shares with the supervisor, which counts a kill for each of them when the worker dies. A worker that was
killed externally counts too, since the supervisor cannot tell the difference. See `suspects` for what follows.

**A slow job is not a failed job.** The supervisor renews its workers' locks in a share group, and their heartbeats in a
consumer group. A thread of the worker could not, because a handler may hold the GIL for minutes. Nothing is renewed for
a suspended process. The supervisor also enforces `job_timeout`, by killing the worker. A worker cancels an async
handler itself, so it is killed only if that has had no effect after `CANCEL_SECONDS`.
"""

import math
import multiprocessing
import pickle
import signal
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from multiprocessing.connection import wait
from typing import Any, Final, Literal, Unpack

from kafkalite import interrupts
from kafkalite.api.groups.subscription import CHOICES
from kafkalite.api.share_group import ShareGroup
from kafkalite.api.topic import Topic
from kafkalite.common import calls
from kafkalite.common.backoff import Backoff
from kafkalite.errors import ConfigError, KafkaliteError, WorkerError, text_of
from kafkalite.log import RepeatedLog, log, log_text, printable
from kafkalite.system import clock, descriptors, greenlets, init_process, processes, signals
from kafkalite.system.reaper import Reaper
from kafkalite.workers.arguments import (
    MAX_WORKERS,
    WORKER_NAME,
    HandlingOptions,
    check_count,
    check_picklable,
    checked_handling,
)
from kafkalite.workers.groups import CALL_SECONDS, AnyGroup, PooledConsumerGroup, PooledShareGroup, recording_signals
from kafkalite.workers.lifetime import Lifetime, notice_if_reaped
from kafkalite.workers.memory import PoolMemory
from kafkalite.workers.messages import (
    CLAIMED,
    HOLDS,
    STARTED,
    Ended,
    EndsRequest,
    Failed,
    Handled,
    History,
    HistoryRequest,
    Imported,
    Joined,
    LogMessage,
    Reads,
    Ready,
    RecordPosition,
    Retired,
    Retrying,
    TurnEnded,
    TurnRequest,
    seats,
)
from kafkalite.workers.slot import Held, PoolStatus, Slot
from kafkalite.workers.suspects import Suspects
from kafkalite.workers.worker import main

_log: Final = log("kafkalite.workers")
rarely: Final = RepeatedLog(_log.name)
RESTART_BACKOFF: Final = Backoff(initial=0.1, factor=2, maximum=10, jitter=0)
MAX_FAILED_STARTS: Final = 3
"""The pool stops if a worker exits this many times before it joins the group."""
TICK_SECONDS: Final = 0.1
"""The maximum delay before a signal is noticed."""
IDLE_TICK_SECONDS: Final = 0.25
"""The same while all workers wait for records."""
WATCH_SECONDS: Final = 0.5
STABLE_SECONDS: Final = 10.0
"""A worker that ran this long is restarted after the shortest delay."""
DEATH_SECONDS: Final = 1.0
"""How long to wait for the exit of a worker whose partition was already reassigned."""
RENEWALS: Final = 4
"""Renewals per lock duration or session timeout."""
ORPHAN_SECONDS: Final = 5.0
"""How long a worker may outlive its supervisor."""
UNTIL_SECONDS: Final = 1.75
"""How often a busy pool calls `until`."""


@init_process.terminable()
def run(
    group: AnyGroup,
    handler: Callable[..., object],
    *,
    workers: int = 1,
    retries: int | None = None,
    on_error: Literal["raise", "skip", "dead_letter"] | None = None,
    dead_letter: "str | Topic[Any, Any] | None" = None,
    watch: Callable[[PoolStatus], object] | None = None,
    watch_seconds: float = WATCH_SECONDS,
    on_timeout: Callable[[str, int], object] | None = None,
    max_crashes: int = 0,
    **options: Unpack[HandlingOptions],
) -> PoolStatus:
    """Process a group's records in worker processes, until SIGTERM, Ctrl-C or `group.stop()`.

    Args:
        group: A consumer group or a share group that is not entered. Its `run` describes the errors.
        handler: A module-level function, plain or `async def`, that takes a record.
        workers: The number of processes.
        retries: How many times to retry a record after the handler raises.
        on_error: What to do with a permanently failed record, as in the group's `run`.
        dead_letter: The dead letter topic or its name.
        watch: Called in this thread with the pool's status, periodically and at the end.
        watch_seconds: The interval of those calls.
        on_timeout: Called in a thread of this process with the job's name and the worker's pid, before the worker is
            killed for exceeding `job_timeout` or a `time_limit`. The kill waits for it for at most 2 s, and is dropped
            if the job is no longer over its limit.
        max_crashes: After how many lost workers the handler itself fails a job, if it counts them. With five or more,
            the jobs of a lost worker restart together the first time.
        **options: `concurrency`, `lifespan`, `backoff`, `job_timeout`, `max_jobs` and `until`, as in the group's `run`.
            `until` may also be a function that returns true to stop the pool. It is called about every 0.25 s while
            the pool is idle, and otherwise every 2 s. Each worker calls `begin()` before it imports the handler, and
            `name_of(record)` for the job's name in the log and the status, of which 250 bytes are kept.
            If `begin` returns a function, that gets the rest of the worker's life as a function to call.
            `stores_own_sends=True` says that the handler waits for its producers itself, so the group does not.

    Returns:
        The final status.
    """
    if greenlets.is_patched() or greenlets.is_patched("socket"):
        raise ConfigError(
            "a worker pool cannot run after gevent's monkey patching: patch in the web server's entry point, not in a "
            "module that the pool imports. For concurrent jobs, use `async def` functions"
        )
    check_count("workers", workers, MAX_WORKERS)
    if type(max_crashes) is not int or max_crashes < 0:
        raise ConfigError(f"max_crashes={max_crashes!r} is not valid: pass an int, 0 or more")
    kind: Any = PooledShareGroup if isinstance(group, ShareGroup) else PooledConsumerGroup
    until = options.get("until")
    with Lifetime(group, is_finite=until is not None) as lifetime:
        pooled = kind(group, checked_handling(handler, **options), retries, on_error, dead_letter)
        check_picklable(pooled.job)
        if not pooled.prepare(workers, until, lifetime.must_stop):
            return PoolStatus((), is_stopping=True)
        return _Pool(pooled, workers, watch, watch_seconds, until, on_timeout, max_crashes, lifetime).run()


@dataclass(eq=False, repr=False)
class _Pool:
    _group: PooledConsumerGroup | PooledShareGroup
    _workers: int
    _watch: Callable[[PoolStatus], object] | None
    _watch_seconds: float
    _until: object
    _on_timeout: Callable[[str, int], object] | None
    _max_crashes: int
    _lifetime: Lifetime

    def __post_init__(self) -> None:
        self._job = self._group.job
        self._laps = self._group.laps
        if self._laps is not None:
            self._job = self._job._replace(ends=dict(self._laps.ends), compacted_topics=self._laps.compacted_topics)
        self._pass_gaps_at = 0.0
        self._ends_requests: list[tuple[Any, EndsRequest]] = []
        """The unanswered ones, each with its worker's pipe."""
        self._until_at = 0.0
        self._watch_at = 0.0
        self._renew_at = 0.0
        self._started = 0
        self._is_idle = False
        descriptors.fill_standard()
        self._context = multiprocessing.get_context("spawn")
        handling = self._job.handling
        self._memory = PoolMemory(self._workers, seats(handling.concurrency).stop)
        self._slots = [Slot(number, handling, self._memory.words_of(number)) for number in range(1, self._workers + 1)]
        self._histories: dict[int, History] = {}
        """By log id. Only the workers of a consumer group ask for them."""
        interrupted, is_remote = self._group.interrupted(), self._group.group._backend.is_remote
        self._suspects = Suspects(self._slots, interrupted, is_remote=is_remote, max_crashes=self._max_crashes)
        self._signals: list[int] = []
        self._is_stopping = False
        self._is_importable = False
        """Whether any worker has imported the main module."""
        self._failure: KafkaliteError | None = None
        self._has_reached_end = False
        self._has_joined = False
        """Whether any worker has joined the group. After that, a service outlasts an outage of its server."""
        self._orphans = init_process.Orphans()
        self._reaper = _new_reaper()

    def run(self) -> PoolStatus:
        """Run until all workers have exited."""
        try:
            with recording_signals(self._signals):
                while not all(slot.has_ended and slot.process is None for slot in self._slots):
                    self._round()
                    if self._lifetime.must_kill():
                        _log.warning("killing the workers that are still busy: their records will be delivered again")
                        break
        finally:
            self._kill()
            self._reaper.close()
        if self._watch is not None:
            self._watch(self.status())
        if self._failure is not None:
            raise self._failure
        if self._signals and self._until is not None and not self._has_reached_end:
            _log.warning("stopped before the end: records may be left")
            raise _interruption(self._signals[0])
        return self.status()

    def status(self) -> PoolStatus:
        """Return the pool's current state."""
        return PoolStatus(tuple(map(Slot.status, self._slots)), self._is_stopping)

    def _round(self) -> None:
        """Start the workers that are due, and check on all of them."""
        if (self._lifetime.must_stop() or self._signals) and not self._is_stopping:
            self._stop()
            _log.info("stopping: finishing the in-flight records; a second signal exits immediately")
        if len(self._signals) > 1:
            self._kill()
            raise _interruption(self._signals[1])
        now = clock.monotonic()
        for slot in self._slots:
            if slot.process is None and not slot.has_ended and slot.due <= now:
                self._start(slot)
        self._update_reaper()
        watched: list[Any] = []
        for slot in self._slots:
            if slot.process is not None:
                watched.append(slot.process.sentinel)
                if slot.connection is not None and not slot.connection.closed:
                    watched.append(slot.connection)
        has_events = True
        if watched:
            with interrupts.suppress(InterruptedError):  # Ctrl-C on Windows, which the handler has recorded
                waited = watched[: signals.MAX_WAITED]
                has_events = bool(wait(waited, self._tick_seconds())) or len(waited) < len(watched)
        else:
            clock.sleep(TICK_SECONDS)
        for slot in self._slots:
            if has_events or (slot.process is not None and not slot.process.is_alive()):  # its child may hold the pipes
                self._poll(slot)
            self._check_time(slot)
        while self._ends_requests:
            self._send_ends(*self._ends_requests.pop())
        if now >= self._renew_at:
            self._renew()
        if self._laps is not None and now >= self._pass_gaps_at:
            with suppress(KafkaliteError):  # the end of the lap checks these offsets instead
                calls.within(clock.Deadline(CALL_SECONDS), self._laps.pass_gaps)
            self._pass_gaps_at = clock.monotonic() + TICK_SECONDS
        self._orphans.reap()
        self._check_until()
        if self._watch is not None and now >= self._watch_at:
            self._watch_at = now + self._watch_seconds
            self._watch(self.status())

    def _update_reaper(self) -> None:
        """Tell the reaper how long each worker could continue if this process were killed now."""
        if not self._reaper.is_running():
            self._reaper.close()
            self._reaper = _new_reaper()
        delays, now_ms = {}, clock.awake_ms()
        for slot in self._slots:
            if slot.process is not None:
                deadline_ms = min((slot.deadline(one)[0] for one in slot.held()), default=math.inf)
                delays[slot.process.pid] = min(ORPHAN_SECONDS, slot.max_seconds, (deadline_ms - now_ms) / 1000)
        self._reaper.watch(delays)

    def _tick_seconds(self) -> float:
        """Return how long to wait for a message or an exit."""
        is_idle = self._is_idle and all(one.process for one in self._slots)
        return max(TICK_SECONDS, min(IDLE_TICK_SECONDS, self._watch_seconds)) if is_idle else TICK_SECONDS

    def _check_until(self) -> None:
        """Stop the pool if its `until` function says so."""
        before, self._started = self._started, sum(slot.words[STARTED] for slot in self._slots)
        self._is_idle, now = before == self._started and not any(map(Slot.held, self._slots)), clock.monotonic()
        if not callable(self._until) or not self._has_joined or self._is_stopping:
            self._until_at = now
        elif now - self._until_at >= (2 * TICK_SECONDS if self._is_idle else UNTIL_SECONDS):
            self._until_at = now
            if self._until():
                self._has_reached_end = True
                self._stop()

    def _check_time(self, slot: Slot) -> None:
        """Take back the records that wait for a slow job, and kill a worker whose job has exceeded its time limit."""
        late = slot.overdue(self._on_timeout)
        self._recall(slot, is_ending=late is not None)
        if late:
            slot.timed_out, slot.limit = late, slot.deadline(late)[1]
            with _warning_of("a timeout was not recorded"):
                self._group.time_out(slot, late)
            slot.process.kill()

    def _recall(self, slot: Slot, *, is_ending: bool) -> None:
        with _warning_of("a worker's prefetched records were not returned"):
            self._group.recall(slot, is_ending=is_ending)

    def _renew(self) -> None:
        """Keep the locks or the membership of each running worker alive. After a failure, the next round does."""
        pids = {slot.member_id: slot.process.pid for slot in self._slots if slot.member_id}
        member_ids = {member_id for member_id, pid in pids.items() if not processes.with_pid(pid).is_stopped()}
        with _warning_of("the workers' locks were not renewed"):
            self._group.renew(member_ids)
            self._renew_at = clock.monotonic() + self._group.timeout_ms / 1000 / RENEWALS

    def _start(self, slot: Slot) -> None:
        descriptors.fill_standard()
        own_end, child_end = self._context.Pipe()
        names = ("client_id", "group_instance_id")  # a share group has none
        given = {name: self._job.settings.get(name) for name in names}
        own = {name: f"{value}-{slot.number}" for name, value in given.items() if value is not None}
        job = pickle.dumps(
            (self._job.handling.begin, pickle.dumps(self._job._replace(settings=self._job.settings | own)))
        )
        name = f"{WORKER_NAME}{slot.number}"
        slot.process = self._context.Process(target=main, args=(child_end, self._memory, slot.number, job), name=name)
        try:
            with child_end, signals.blocked_in_children():
                slot.process.start()
        except FileNotFoundError:
            interrupts.reraise()
            own_end.close()
            slot.process = None
            self._fail("no worker can start, because the working directory was removed: restart the pool", None)
        else:
            slot.connection, slot.is_ready, slot.began = own_end, False, clock.monotonic()

    def _poll(self, slot: Slot) -> None:
        """Receive a worker's messages, and detect its exit."""
        if slot.process is None:
            return
        notice_if_reaped(slot.process)
        has_ended = not slot.process.is_alive()  # checked first, so that its last messages are received
        assert slot.connection is not None
        try:
            while slot.process is not None and slot.connection.poll():
                self._handle_message(slot, slot.connection.recv())
        except InterruptedError:  # as in `_round`
            interrupts.reraise()
            return
        except (EOFError, OSError):  # the pipe is closed, but the process may still be shutting down
            interrupts.reraise()
            slot.connection.close()
        if has_ended and slot.process is not None:
            self._on_exit(slot)

    def _handle_message(self, slot: Slot, message: object) -> None:
        match message:
            case Imported():
                self._is_importable = True
            case Ready():
                self._has_joined = True
                slot.is_ready, slot.failed_starts, slot.joined = True, 0, min(slot.joined, clock.monotonic())
                _log.info("worker %d is running (process %d)", slot.number, slot.process.pid)
            case Joined(member_id=member_id):
                slot.member_id = member_id
            case HistoryRequest(log_id=log_id):
                self._respond(slot, message, lambda: self._histories.get(log_id, History()))
            case TurnRequest():
                self._respond(slot, message, partial(self._suspects.turn, slot, message))
            case TurnEnded():
                self._suspects.end_turn(slot, message)
            case Retrying(log_id=log_id, history=history):
                kills = self._histories.get(log_id, History()).of(history.offset).kills
                self._histories[log_id] = history._replace(kills=kills)
            case Reads(topic=topic, partition=partition, log_id=log_id):
                slot.partitions[log_id] = topic, partition
            case LogMessage(level=level, text=text):
                rarely.log(level, "worker %d: %s", slot.number, text)
            case Failed(text=text, place=place, lines=lines):
                self._fail(text, place, lines)
            case Retired():
                slot.is_retired = True
            case Handled():
                self._record_handled(message)
            case EndsRequest():
                self._ends_requests.append((slot.connection, message))
            case Ended():
                slot.has_ended = self._has_reached_end = True

    def _record_handled(self, message: Handled) -> None:
        assert self._laps is not None
        for name, runs in message.runs.items():
            for start, end in runs:
                self._laps.record_range(name, start, end)

    def _send_ends(self, connection: Any, request: EndsRequest) -> None:
        """Tell a worker where the pool ends. The first request of a lap checks whether another lap is necessary."""
        assert self._laps is not None
        for slot in self._slots:
            self._poll(slot)  # for the last `Handled` messages

        if request.reached == self._job.ends and not self._is_stopping:
            try:
                self._laps.begin_next()
            except KafkaliteError as error:
                self._failure = error
                self._stop()
            self._job = self._job._replace(ends=dict(self._laps.ends))

        with interrupts.suppress(OSError):  # the worker has exited in the meantime
            connection.send(self._job.ends)

    def _respond(self, slot: Slot, request: HistoryRequest | TurnRequest, response: Callable[[], object]) -> None:
        """Answer a question about a record, after counting the deaths of workers that have just happened."""
        for other in self._slots:
            if other is not slot and other.process is not None and other.holds(*request[:2]):
                other.process.join(DEATH_SECONDS)
                self._poll(other)
        assert slot.connection is not None
        with interrupts.suppress(OSError):  # the worker has exited in the meantime
            slot.connection.send(response())

    def _on_exit(self, slot: Slot) -> None:
        """Handle a process's exit: schedule a restart, unless the exit was expected."""
        status, lived = slot.process.exitcode, clock.monotonic() - slot.began
        self._recall(slot, is_ending=True)
        held = slot.held()
        for seat in slot.seats:
            slot.words[seat + HOLDS] = slot.words[seat + CLAIMED] = 0
        self._suspects.end_turn(slot)
        for one in held:
            self._suspects.count_kill((one.log_id, one.offset))
            deadline_ms, limit = slot.deadline(one)
            if clock.awake_ms() > deadline_ms:  # even if the worker crashed before it could be killed
                text = f"{slot.name(one)} timed out after {limit}, {self._job.attempt_text(one.attempt)}"
                _log.warning("worker %d: %s", slot.number, log_text(text))
        slot.process.join()
        slot.process.close()
        assert slot.connection is not None
        slot.connection.close()
        timed_out, slot.timed_out = slot.timed_out, None
        self._group.remove_dead([slot])
        slot.process, slot.connection, slot.member_id = None, None, None
        what = "was killed" if timed_out else _exit_text(status)
        if held == [timed_out]:
            self._count_timeout(slot, held[0])
        elif held:  # any of its tasks may be the cause of a timeout
            what += self._count_kills(slot, held)
        if slot.has_ended or self._is_stopping:
            slot.has_ended = True
            _log.info("worker %d %s", slot.number, what)
            return
        if slot.is_retired:
            slot.is_retired, slot.crashes = False, 0
            _log.info("worker %d has reached max_jobs=%d; replacing it", slot.number, self._job.handling.max_jobs)
            return
        slot.crashes = 1 if lived > STABLE_SECONDS or timed_out or held else slot.crashes + 1
        slot.restarts += 1
        if not slot.is_ready and not (self._has_joined and self._until is None):
            slot.failed_starts += 1
            if slot.failed_starts >= MAX_FAILED_STARTS:
                text = f"{what} {MAX_FAILED_STARTS} times before it joined its group. See its output for the reason"
                hint = '. A script must call run() under `if __name__ == "__main__":`, because each worker imports it'
                self._fail(f"worker {slot.number} {text}{'' if self._is_importable else hint}", None)
        seconds = RESTART_BACKOFF.delay(slot.crashes)
        slot.due, slot.joined = clock.monotonic() + seconds, math.inf
        if not self._is_stopping:
            rarely.warning("worker %d %s; restarting it in %g s", slot.number, what, seconds)
        slot.has_ended = self._is_stopping

    def _count_timeout(self, slot: Slot, held: Held) -> None:
        """Count a timeout as a failed attempt. A share group does that itself."""
        handling = self._job.handling
        before = self._histories.get(held.log_id, History()).of(held.offset)
        due_ms = clock.boot_ms() + round(1000 * handling.backoff.delay(held.attempt))
        kills = max(before.kills, int(handling.is_async))  # it would block other tasks, so it is a suspect
        self._histories[held.log_id] = History(held.offset, kills, held.attempt, due_ms, slot.limit)

    def _count_kills(self, slot: Slot, held: list[Held]) -> str:
        """Count a worker's death against its in-flight records. Return text for the log."""
        for one in held:
            before = self._histories.get(one.log_id, History()).of(one.offset)
            self._histories[one.log_id] = before._replace(kills=before.kills + 1)
        if len(held) > 1:
            return f" with {len(held)} records in flight: {text_of('; '.join(map(slot.name, held)), 1000)}"
        return f" with {slot.name(held[0])} in flight{self._group.kills_text(before.kills + 1)}"

    # Stopping

    def _fail(self, text: str, place: RecordPosition | None, lines: str = "") -> None:
        if self._failure is None:
            choices = "on_error='skip'" if self._job.settings.get("dead_letter") else CHOICES
            fix = f"fix the handler, or pass {choices}; the next run delivers the record again"
            self._failure = WorkerError(printable(f"{text}: {fix}" if place else text), place)
            if lines:
                self._failure.add_note(log_text(lines.lstrip()))
            _log.error("%s%s", text, lines)
        self._stop()

    def _stop(self) -> None:
        """Ask all workers to exit, and start no more.

        The signal stops a worker before its next record. The message stops one that waits: Python does not notice a
        signal that arrives just before a wait begins.
        """
        self._is_stopping = True
        for slot in self._slots:
            if slot.process is None:
                slot.has_ended = True
                continue
            if signals.CAN_SEND:
                slot.process.terminate()
            if slot.connection is not None:
                with interrupts.suppress(OSError):  # the worker has exited
                    slot.connection.send(None)

    def _kill(self) -> None:
        """Kill the remaining workers, and remove them from the group."""
        running = [slot.process for slot in self._slots if slot.process is not None and slot.process.pid is not None]
        for process in running:
            process.kill()
        for process in running:
            process.join()
        if running:
            self._group.remove_dead(self._slots)


@contextmanager
def _warning_of(what: str) -> Iterator[None]:
    try:
        yield
    except KafkaliteError as error:
        rarely.warning("%s: %s", what, error)


def _new_reaper() -> Reaper:
    with signals.blocked_in_children():
        return Reaper()


def _interruption(number: int) -> BaseException:
    """Return the exception that ends a script with the exit status of a signal."""
    return KeyboardInterrupt() if number == signal.SIGINT else SystemExit(128 + number)


_SIGNALS: Final[Mapping[int, str]] = {-number: number.name for number in signal.Signals}


def _exit_text(status: int) -> str:
    return f"was terminated by {_SIGNALS.get(status, status)}" if status < 0 else f"exited with status {status}"
