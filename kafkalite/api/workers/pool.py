"""The pool of worker processes that process a group's records, and the supervisor that restarts them.

Each `worker` is a spawned process, never a forked one, and a member of the group. The supervisor is not a member. It
starts the workers, logs their messages, and stops them together. It restarts a crashed worker after 0.1 s, and doubles
that delay with each crash, up to 10 s. A worker that ran for a long time resets the delay.

    first SIGTERM or Ctrl-C, `group.stop()`    workers finish their in-flight records and leave; `run` returns
    second SIGTERM or Ctrl-C                   workers are killed; their in-flight records are delivered again
    no attempts left, and on_error="raise"     workers finish, and `run` raises a `WorkerError` that names the record
    a worker fails to start three times        the same
    the supervisor is killed                   workers see their pipes close, finish and leave

**A record that kills its worker** cannot be counted by that worker. So each worker publishes its in-flight record in
memory that it shares with the supervisor, which counts a kill for that record when the worker dies. There is one count
per partition, because only a partition's first unconfirmed record can be in flight. Counts last as long as the
supervisor. A worker that was killed externally counts too, since the supervisor cannot tell the difference.

A worker requests the count before the first record of a new partition. A dead worker's partition may be reassigned
before the supervisor notices the death. So if another worker's memory still has the record, the supervisor first waits
for that worker to exit. The supervisor also removes dead workers from the group immediately.

**A slow job is not a failed job.** The supervisor renews its workers' locks in a share group, and their heartbeats in a
consumer group. A thread of the worker could not, because a handler may hold the GIL for minutes. Nothing is renewed for
a suspended process. The supervisor also enforces `job_timeout`, by killing the worker.

A share group counts deliveries itself, so the supervisor keeps no counts for it. No record stops its pool: the group
archives the record and continues.
"""

import inspect
import multiprocessing
import pickle
import signal
import sys
import threading
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection, wait
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, Union

from kafkalite.api.handle import DEFAULT_TIMEOUT
from kafkalite.api.subscription import CHOICES, check_topics, error_settings
from kafkalite.api.topic import Topic
from kafkalite.api.workers.worker import (
    ATTEMPT,
    BEGAN,
    HANDLED,
    HANDLED_SIGNALS,
    HOLDS,
    LETTERS,
    LOG,
    MAX_KILLS,
    OFFSET,
    RETRIED,
    WORDS,
    Ended,
    Failed,
    Job,
    Joined,
    Kills,
    KillsRequest,
    LogMessage,
    Reads,
    Ready,
    RecordPosition,
    backoff_seconds,
    main,
    position_text,
)
from kafkalite.backend import Backend, ShareConfig, ShareMember
from kafkalite.config import SETTINGS
from kafkalite.errors import ConcurrentUseError, ConfigError, KafkaliteError, WorkerError
from kafkalite.log import log
from kafkalite.system import clock, disk

if TYPE_CHECKING:
    from kafkalite.api.consumer_group import ConsumerGroup
    from kafkalite.api.share_group import ShareGroup

_log: Final = log().getChild("workers")
MAX_WORKERS: Final = 256
MAX_FAILED_STARTS: Final = 3
"""The pool stops if a worker exits this many times before it joins the group."""
TICK_SECONDS: Final = 0.1
"""The maximum delay before a signal is noticed."""
WATCH_SECONDS: Final = 0.5
STABLE_SECONDS: Final = 10.0
"""A worker that ran this long is restarted after the shortest delay."""
DEATH_SECONDS: Final = 1.0
"""How long to wait for the exit of a worker whose partition was already reassigned."""
MIN_LOCK_MS: Final = 2000
"""A shorter lock could expire between two rounds of the supervisor."""
RENEWALS: Final = 4
"""Renewals per lock duration or session timeout."""
SLOW_JOB_MS: Final = 300_000
"""A job that is still running is logged this often."""

Handler = Callable[[Any], object]
AnyGroup = Union["ConsumerGroup[Any, Any]", "ShareGroup[Any, Any]"]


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


class Status(NamedTuple):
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


def run(
    group: "ConsumerGroup[Any, Any]",
    handler: Handler,
    *,
    workers: int = 1,
    retries: int = 3,
    job_timeout: float | None = None,
    on_error: Literal["raise", "skip", "dead_letter"] | None = None,
    dead_letter: "str | Topic[Any, Any] | None" = None,
    until: Literal["end"] | None = None,
    begin: Callable[[], object] | None = None,
    watch: Callable[[Status], object] | None = None,
    watch_seconds: float = WATCH_SECONDS,
) -> Status:
    """Implement `ConsumerGroup.run`. Each worker calls `begin` first; this thread calls `watch` periodically."""
    _check_numbers(workers, retries, job_timeout, until)
    _refuse_entered(group, is_entered=group._member is not None)
    if not group.settings["enable_auto_commit"]:
        raise ConfigError("enable_auto_commit=False cannot be used with run(): workers commit their own progress")
    group._store._handle.use_to_write()
    settings = _error_settings(group, on_error, dead_letter)
    _check_handler(handler)
    _warn_of_idle_workers(group, workers)
    job = Job(
        group._backend.opener(), type(group), group.group_id, group._subscription, settings,
        (group._on_assigned, group._on_revoked, group._on_lost), handler, retries, until, begin, job_timeout,
    )  # fmt: skip
    _pickled(job)
    return _Pool(group, group._backend, job, workers, watch, watch_seconds).run()


def run_share_group(
    group: "ShareGroup[Any, Any]",
    handler: Handler,
    *,
    workers: int = 1,
    job_timeout: float | None = None,
    until: Literal["end"] | None = None,
    begin: Callable[[], object] | None = None,
    watch: Callable[[Status], object] | None = None,
    watch_seconds: float = WATCH_SECONDS,
) -> Status:
    """Implement `ShareGroup.run`. See `run` for the other arguments."""
    _check_numbers(workers, 0, job_timeout, until)
    group._check_open()
    _refuse_entered(group, is_entered=group._is_entered)
    group._backend.use()
    _check_handler(handler)
    config = group._config._replace(acquire_timeout_ms=max(group._config.acquire_timeout_ms, MIN_LOCK_MS))
    job = Job(
        group._backend.opener(),
        type(group),
        group.group_id,
        config,
        {},
        (None, None, None),
        handler,
        0,
        until,
        begin,
        job_timeout,
    )
    _pickled(job)
    group._acquisitions.member.renew((), DEFAULT_TIMEOUT)  # fails if the backend cannot renew locks
    return _Pool(group, group._backend, job, workers, watch, watch_seconds).run()


# Arguments


def _refuse_entered(group: AnyGroup, *, is_entered: bool) -> None:
    if is_entered:
        raise ConcurrentUseError(
            f"group {group.group_id!r} is entered: run() starts members of its own, so call it outside `with`"
        )


def _warn_of_idle_workers(group: "ConsumerGroup[Any, Any]", workers: int) -> None:
    """Warn when there are more workers than partitions: a partition has one worker."""
    topics = group._backend.topics
    partitions = sum(topics.get(name).partition_count for name in group._subscription.names(topics.names))
    if workers > partitions > 0:
        noun = "partition" if partitions == 1 else "partitions"
        warnings.warn(
            f"group {group.group_id!r} has {workers} workers for {partitions} {noun}, and a partition has one worker "
            f"at a time: {workers - partitions} will have nothing to do; add partitions with "
            "topic.alter(partitions=...), or use a share group, whose workers take records from the same partitions",
            RuntimeWarning,
            stacklevel=4,
        )


def _check_numbers(workers: Any, retries: Any, job_timeout: Any, until: Any) -> None:
    if type(workers) is not int or not 1 <= workers <= MAX_WORKERS:
        raise ConfigError(f"workers={workers!r} is not valid: pass 1 to {MAX_WORKERS}")
    if type(retries) is not int or retries < 0:
        raise ConfigError(f"retries={retries!r} is not valid: pass 0 or more")
    if job_timeout is not None and (type(job_timeout) not in (int, float) or not job_timeout > 0):
        raise ConfigError(f"job_timeout={job_timeout!r} is not valid: pass seconds, more than 0, or None for no limit")
    if until not in (None, "end"):
        raise ConfigError(f"until={until!r} is not valid: pass 'end', or None to run forever")


def _error_settings(group: "ConsumerGroup[Any, Any]", on_error: str | None, dead_letter: Any) -> dict[str, Any]:
    """Return the group's settings, with `on_error` and `dead_letter` replaced if they were passed."""
    settings = group.settings
    if on_error is not None or dead_letter is not None:
        if on_error is not None:
            SETTINGS["group"]["on_error"].check(on_error)
        settings = settings | error_settings(on_error, dead_letter)
    check_topics(group._backend, group._subscription, settings["dead_letter"])
    return settings


def _check_handler(handler: Any) -> None:
    """Raise `ConfigError` unless another process can import the handler."""
    if multiprocessing.current_process().name.startswith(WORKER_NAME):
        raise ConfigError(
            'a worker cannot start workers: call run() under `if __name__ == "__main__":`, because each worker '
            "imports the module of its handler"
        )
    if not callable(handler):
        raise ConfigError(f"handler={handler!r} is not valid: pass a function that takes a record")
    name = getattr(handler, "__qualname__", type(handler).__qualname__)
    if inspect.iscoroutinefunction(handler) or inspect.iscoroutinefunction(getattr(handler, "__call__", None)):  # noqa: B004
        raise ConfigError(f"the handler {name!r} is asynchronous, but workers have no event loop: use a plain function")
    why = ""
    if "<lambda>" in name:
        why = "it is a lambda, which has no name to import it by"
    elif "<locals>" in name:
        why = "it is defined inside a function"
    elif getattr(handler, "__module__", "") == "__main__" and not _has_main_file():
        why = "it was typed into an interpreter, whose module no other process can import"
    if why:
        raise ConfigError(f"the handler {name!r} cannot be imported by worker processes: {why}; {_FIX}")
    try:
        pickle.dumps(handler)
    except Exception as error:
        raise ConfigError(f"the handler {name!r} cannot be imported by worker processes: {error}; {_FIX}") from error


_FIX: Final = (
    "define it at the top level of a module, or of a script whose main code is under `if __name__ == '__main__':`"
)


def _has_main_file() -> bool:
    main_module = sys.modules["__main__"]
    name = getattr(main_module, "__file__", None)
    return getattr(main_module, "__spec__", None) is not None or (name is not None and not name.startswith("<"))


def _pickled(job: Job) -> bytes:
    try:
        return pickle.dumps(job)
    except Exception as error:
        raise ConfigError(
            f"group {job.group_id!r} cannot be passed to worker processes: {error}; its types, settings and callbacks "
            "must be importable by name"
        ) from error


# The pool


class _Slot:
    """One worker's slot in the pool. Several processes may fill it, one after another."""

    def __init__(self, number: int, words: Any) -> None:
        self.number = number
        self.words = words
        self.process: Any = None
        self.connection: Connection | None = None
        self.due = 0.0
        """When to start a process, by the monotonic clock."""
        self.began = 0.0
        self.is_ready = False
        self.has_ended = False
        self.crashes = 0
        """Consecutive crashes."""
        self.failed_starts = 0
        self.restarts = 0
        self.member_id: str | None = None
        self.timed_out: tuple[int, int] | None = None
        """The record for which the supervisor has killed the process."""
        self.reported_ms = 0
        """When a slow job was last logged."""

    def held(self) -> tuple[int, int] | None:
        """Return the log id and offset of the in-flight record."""
        return (self.words[LOG], self.words[OFFSET]) if self.words[HOLDS] else None


class _Pool:
    def __init__(
        self,
        group: AnyGroup,
        backend: Backend,
        job: Job,
        workers: int,
        watch: Callable[[Status], object] | None,
        watch_seconds: float,
    ) -> None:
        self._group = group
        self._admin = backend.admin
        self._job = job
        self._watch = watch
        self._watch_seconds = watch_seconds
        self._watch_at = 0.0
        self._renew_at = 0.0
        self._renewer: ShareMember | None = None
        if isinstance(job.subscription, ShareConfig):
            self._renewer = backend.share_member(job.subscription)
        self._context = multiprocessing.get_context("spawn")
        self._slots = [_Slot(number, self._context.RawArray("q", WORDS)) for number in range(1, workers + 1)]
        self._kills: dict[int, Kills] = {}
        """By log id."""
        self._names: dict[int, tuple[str, int]] = {}
        self._signals: list[int] = []
        self._is_stopping = False
        self._failure: WorkerError | None = None

    def run(self) -> Status:
        """Run until all workers have exited."""
        self._group._stops = False
        resource_tracker.ensure_running()  # started in `_start`, it would unblock the signals
        try:
            with self._recording_signals():
                while not all(slot.has_ended and slot.process is None for slot in self._slots):
                    self._round()
        finally:
            self._kill()
            self._group._stops = False
        if self._watch is not None:
            self._watch(self.status())
        if self._failure is not None:
            raise self._failure
        return self.status()

    def status(self) -> Status:
        """Return the pool's current state."""
        return Status(tuple(map(self._status_of, self._slots)), self._is_stopping)

    def _status_of(self, slot: _Slot) -> WorkerStatus:
        state: Literal["starting", "running", "waiting", "ended"] = "waiting"
        if slot.has_ended:
            state = "ended"
        elif slot.process is not None:
            state = "running" if slot.is_ready else "starting"
        words, held = slot.words, slot.held()
        return WorkerStatus(
            slot.number, state, slot.process.pid if slot.process is not None else None,
            words[HANDLED], words[RETRIED], words[LETTERS], slot.restarts,
            None if held is None or held[0] not in self._names else (*self._names[held[0]], held[1]),
        )  # fmt: skip

    @contextmanager
    def _recording_signals(self) -> Iterator[None]:
        """Record SIGTERM and SIGINT during the block, if this thread can install handlers."""
        if threading.current_thread() is not threading.main_thread():
            yield
            return
        before = {number: signal.signal(number, lambda got, _: self._signals.append(got)) for number in HANDLED_SIGNALS}
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, signal.SIG_DFL if handler is None else handler)

    def _round(self) -> None:
        """Start the workers that are due, and check on all of them."""
        if (self._signals or self._group._stops) and not self._is_stopping:
            self._stop()
            _log.info("stopping: finishing the in-flight records; a second signal exits immediately")
        if len(self._signals) > 1:
            self._kill()
            raise KeyboardInterrupt if self._signals[1] == signal.SIGINT else SystemExit(128 + self._signals[1])
        now = clock.monotonic()
        for slot in self._slots:
            if slot.process is None and not slot.has_ended and slot.due <= now:
                self._start(slot)
        watched: list[Any] = []
        for slot in self._slots:
            if slot.process is not None:
                watched.append(slot.process.sentinel)
                if slot.connection is not None and not slot.connection.closed:
                    watched.append(slot.connection)
        if watched:
            wait(watched, TICK_SECONDS)
        else:
            clock.sleep(TICK_SECONDS)
        for slot in self._slots:
            self._poll(slot)
            self._check_time(slot)
        if now >= self._renew_at:
            self._renew()
        if self._watch is not None and now >= self._watch_at:
            self._watch_at = now + self._watch_seconds
            self._watch(self.status())

    def _check_time(self, slot: _Slot) -> None:
        """Kill a worker whose handler has exceeded the job timeout, and report one that is slow."""
        held, now_ms, timeout = slot.held(), clock.boot_ms(), self._job.timeout
        began_ms = slot.words[BEGAN]
        if held is None or held[0] not in self._names or slot.timed_out is not None:
            return
        if timeout is not None and now_ms - began_ms > 1000 * timeout:
            slot.timed_out = held
            slot.process.kill()
        elif now_ms - max(began_ms, slot.reported_ms) > SLOW_JOB_MS:
            slot.reported_ms = now_ms
            place = position_text((*self._names[held[0]], held[1]))
            _log.warning("worker %d has been handling %s for %d s", slot.number, place, (now_ms - began_ms) // 1000)

    def _renew(self) -> None:
        """Keep the locks or the membership of each running worker alive."""
        config = self._job.subscription
        timeout_ms = (
            config.acquire_timeout_ms if isinstance(config, ShareConfig) else self._job.settings["session_timeout_ms"]
        )
        seconds = timeout_ms / 1000 / RENEWALS
        member_ids = {one.member_id for one in self._slots if one.member_id and not disk.is_stopped(one.process.pid)}
        try:
            if self._renewer is not None:
                self._renewer.renew(member_ids, min(seconds, TICK_SECONDS * RENEWALS))
            else:
                self._admin.renew_members(member_ids)
        except KafkaliteError as error:  # the next round tries again
            _log.debug("the workers' locks were not renewed: %s", error)
        else:
            self._renew_at = clock.monotonic() + seconds

    def _start(self, slot: _Slot) -> None:
        own_end, child_end = self._context.Pipe()
        names = ("client_id", "group_instance_id")  # a share group has none
        given = {name: self._job.settings.get(name) for name in names}
        own = {name: f"{value}-{slot.number}" for name, value in given.items() if value is not None}
        job = pickle.dumps(self._job._replace(settings=self._job.settings | own))
        name = f"{WORKER_NAME}{slot.number}"
        slot.words[HOLDS] = 0
        slot.process = self._context.Process(target=main, args=(child_end, slot.words, job), name=name)
        blocked = signal.pthread_sigmask(
            signal.SIG_BLOCK, HANDLED_SIGNALS
        )  # the child inherits the blocked signals, and has no handlers yet
        try:
            slot.process.start()
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
            child_end.close()
        slot.connection, slot.is_ready, slot.began = own_end, False, clock.monotonic()

    def _poll(self, slot: _Slot) -> None:
        """Receive a worker's messages, and detect its exit."""
        if slot.process is None:
            return
        has_ended = not slot.process.is_alive()  # checked first, so that its last messages are received
        assert slot.connection is not None
        try:
            while slot.process is not None and slot.connection.poll():
                self._handle_message(slot, slot.connection.recv())
        except (EOFError, OSError):  # the pipe is closed, but the process may still be shutting down
            slot.connection.close()
        if has_ended and slot.process is not None:
            self._on_exit(slot)

    def _handle_message(self, slot: _Slot, message: object) -> None:
        match message:
            case Ready():
                slot.is_ready, slot.failed_starts = True, 0
                _log.info("worker %d is running (process %d)", slot.number, slot.process.pid)
            case Joined(member_id=member_id):
                slot.member_id = member_id
            case KillsRequest(place=place, log_id=log_id):
                self._send_kills(slot, place, log_id)
            case Reads(topic=topic, partition=partition, log_id=log_id):
                self._names[log_id] = topic, partition
            case LogMessage(level=level, text=text):
                _log.log(level, "worker %d: %s", slot.number, text)
            case Failed(text=text, place=place, lines=lines):
                self._fail(text, place, lines)
            case Ended():
                slot.has_ended = True

    def _send_kills(self, slot: _Slot, place: RecordPosition, log_id: int) -> None:
        """Tell a worker which record of a partition has killed workers, including those that have just died."""
        self._names[log_id] = place[:2]
        for other in self._slots:
            if other is not slot and other.process is not None and other.held() == (log_id, place[2]):
                other.process.join(DEATH_SECONDS)
                self._poll(other)
        assert slot.connection is not None
        try:
            slot.connection.send(self._kills.get(log_id, Kills()))
        except OSError:  # the worker has exited in the meantime
            return

    def _on_exit(self, slot: _Slot) -> None:
        """Handle a process's exit: schedule a restart, unless the exit was expected."""
        status, lived = slot.process.exitcode, clock.monotonic() - slot.began
        held = slot.held()
        slot.words[HOLDS] = 0
        slot.process.join()
        slot.process.close()
        assert slot.connection is not None
        slot.connection.close()
        timed_out, slot.timed_out = slot.timed_out, None
        self._remove_dead([slot])
        slot.process, slot.connection, slot.member_id = None, None, None
        what = _exit_text(status)
        if held is not None and held == timed_out:
            self._count_timeout(slot, held)
            what = "was killed"
        elif held is not None:
            what += self._count_kill(held)
        if slot.has_ended or self._is_stopping:
            slot.has_ended = True
            _log.info("worker %d %s", slot.number, what)
            return
        slot.crashes = 1 if lived > STABLE_SECONDS or timed_out else slot.crashes + 1
        slot.restarts += 1
        if not slot.is_ready:
            slot.failed_starts += 1
            if slot.failed_starts >= MAX_FAILED_STARTS:
                self._fail(
                    f"worker {slot.number} {what} {MAX_FAILED_STARTS} times before it joined its group. See its "
                    'output for the reason. A script must call run() under `if __name__ == "__main__":`, because each '
                    "worker imports it",
                    None,
                )
        seconds = backoff_seconds(slot.crashes)
        slot.due = clock.monotonic() + seconds
        if not self._is_stopping:
            _log.warning("worker %d %s; restarting it in %g s", slot.number, what, seconds)
        slot.has_ended = self._is_stopping

    def _count_timeout(self, slot: _Slot, held: tuple[int, int]) -> None:
        """Count a timeout as a failed attempt. A share group does that itself."""
        log_id, offset = held
        text = f"{position_text((*self._names[log_id], offset))} timed out after job_timeout={self._job.timeout:g} s"
        if self._renewer is None:
            before = self._kills.get(log_id, Kills()).by(offset)
            self._kills[log_id] = Kills(offset, before.workers, slot.words[ATTEMPT])
            text += f", attempt {slot.words[ATTEMPT]} of {self._job.retries + 1}"
        _log.warning("worker %d: %s", slot.number, text)

    def _count_kill(self, held: tuple[int, int]) -> str:
        """Count a worker's death against its in-flight record. Return text for the log."""
        log_id, offset = held
        if self._renewer is not None:
            return f" with {position_text((*self._names[log_id], offset))} in flight"
        before = self._kills.get(log_id, Kills()).by(offset)
        kills = before.workers + 1
        self._kills[log_id] = Kills(offset, kills, before.attempts)
        place = (*self._names[log_id], offset)
        if kills >= MAX_KILLS and self._job.settings["on_error"] == "raise":
            self._fail(f"{position_text(place)} killed its worker {kills} times; there is no dead letter topic", place)
        return f" with {position_text(place)} in flight, {kills} of {MAX_KILLS}"

    # Stopping

    def _fail(self, text: str, place: RecordPosition | None, lines: str = "") -> None:
        if self._failure is None:
            fix = f"fix the handler, or pass {CHOICES}; the next run delivers the record again"
            self._failure = WorkerError(f"{text}: {fix}" if place else text, place)
            if lines:
                self._failure.add_note(lines.lstrip())
            _log.error("%s%s", text, lines)
        self._stop()

    def _stop(self) -> None:
        """KillsRequest all workers to exit, and start no more."""
        self._is_stopping = True
        for slot in self._slots:
            if slot.process is None:
                slot.has_ended = True
            else:
                slot.process.terminate()

    def _kill(self) -> None:
        """Kill the remaining workers, and remove them from the group."""
        running = [slot.process for slot in self._slots if slot.process is not None and slot.process.pid is not None]
        for process in running:
            process.kill()
        for process in running:
            process.join()
        if running:
            self._remove_dead(self._slots)

    def _remove_dead(self, slots: list[_Slot]) -> None:
        """Remove dead workers from the group now. If that fails, the group removes them later."""
        if self._renewer is not None:  # a share group notices that itself
            return
        with suppress(KafkaliteError):
            self._admin.remove_dead_members(self._job.group_id, [one.member_id for one in slots if one.member_id])


WORKER_NAME: Final = "kafkalite-worker-"
_SIGNALS: Final[Mapping[int, str]] = {-number: number.name for number in signal.Signals}


def _exit_text(status: int) -> str:
    return f"was terminated by {_SIGNALS.get(status, status)}" if status < 0 else f"exited with status {status}"
