"""The pool of worker processes that handle a group's records, and the supervisor that restarts them.

Each worker (`worker`) is a spawned process, never a forked one, and a member of the group. The supervisor is not a
member. It starts the workers, writes their messages to the log, and ends them together. It restarts workers that
crashed: after 0.1 s, then after twice as long each time, up to 10 s. After a worker that ran for long the delay begins
anew.

    first SIGTERM or Ctrl-C, `group.stop()`    workers finish the record in hand and leave; `run` returns
    second SIGTERM or Ctrl-C                   workers are killed; the records in hand are handed out again
    a record is given up, on_error="raise"     workers finish, and `run` raises `WorkerError` naming the record
    a worker that cannot start, three times    the same
    the supervisor is killed                   workers notice the end of their pipe, finish and leave

**A record that kills its worker** cannot be counted by that worker. So each worker notes its record in hand in memory
that it shares with the supervisor. When a worker dies, the supervisor counts a kill for that record. It keeps one count
for each partition, because only the first unconfirmed record of a partition can be in hand. Counts last as long as the
supervisor. A worker that was killed from outside counts as well, since the supervisor cannot tell the difference.

A worker asks for the count before the first record of a new partition. A dead worker's partition may move on before the
supervisor has noticed the death. So if another worker's memory still holds the record, the supervisor first waits for
that worker's end. The supervisor also removes dead workers from the group at once.

**A slow job is not a failed job.** The supervisor renews its workers' locks in a share group, and their heartbeats in a
consumer group. A thread of the worker could not: a handler may hold the interpreter's lock for minutes. Nothing is
renewed for a stopped process. The supervisor also enforces `job_timeout`, by killing the worker.

A share group counts deliveries itself, so the supervisor counts nothing for it. No record ends its pool: the group
gives the record up and continues.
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
    MOST_KILLS,
    OFFSET,
    RETRIED,
    WORDS,
    Ask,
    Ended,
    Failed,
    Job,
    Joined,
    Kills,
    Place,
    Reads,
    Ready,
    Said,
    main,
    named,
    wait_before,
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
MOST_WORKERS: Final = 256
FALSE_STARTS: Final = 3
"""If a worker ends this often before it has joined, the pool ends."""
TICK_SECONDS: Final = 0.1
"""Within how many seconds a signal is noticed."""
WATCH_SECONDS: Final = 0.5
LASTING_SECONDS: Final = 10.0
"""A worker that ran this long is restarted after the shortest delay."""
DEATH_SECONDS: Final = 1.0
"""How long to wait for the end of a worker whose partition another worker has already."""
MIN_LOCK_MS: Final = 2000
"""A shorter lock could expire between two rounds of the supervisor."""
RENEWALS: Final = 4
"""Renewals per lock duration or session timeout."""
SLOW_JOB_MS: Final = 300_000
"""A job that is still running is logged this often."""

Handler = Callable[[Any], object]
AnyGroup = Union["ConsumerGroup[Any, Any]", "ShareGroup[Any, Any]"]


class WorkerStatus(NamedTuple):
    """One worker: `state` is starting, at work, waiting (for its restart) or ended; counts include all restarts."""

    number: int
    state: Literal["starting", "at work", "waiting", "ended"]
    pid: int | None
    handled: int
    retried: int
    letters: int
    restarts: int
    in_hand: Place | None


class Status(NamedTuple):
    """The pool's present state."""

    workers: tuple[WorkerStatus, ...]
    is_stopping: bool

    @property
    def handled(self) -> int:
        """Records that the handler has done."""
        return sum(one.handled for one in self.workers)

    @property
    def retried(self) -> int:
        """Failures after which a record was tried again."""
        return sum(one.retried for one in self.workers)

    @property
    def letters(self) -> int:
        """Records that were sent to the dead letter topic."""
        return sum(one.letters for one in self.workers)

    @property
    def restarts(self) -> int:
        """Workers that crashed and were restarted."""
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
    """`ConsumerGroup.run`. Each worker calls `begin` first; this thread calls `watch` every `watch_seconds`."""
    _check_numbers(workers, retries, job_timeout, until)
    _refuse_entered(group, is_entered=group._member is not None)
    if not group.settings["enable_auto_commit"]:
        raise ConfigError("enable_auto_commit=False does not go with run(): workers commit what their handler has done")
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
    """`ShareGroup.run`; see `run` for the other arguments."""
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
            f"group {group.group_id!r} is entered: run() starts members of its own, so call it outside of `with`"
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
    if type(workers) is not int or not 1 <= workers <= MOST_WORKERS:
        raise ConfigError(f"workers={workers!r} is not valid: give 1 to {MOST_WORKERS}")
    if type(retries) is not int or retries < 0:
        raise ConfigError(f"retries={retries!r} is not valid: give 0 or more")
    if job_timeout is not None and (type(job_timeout) not in (int, float) or not job_timeout > 0):
        raise ConfigError(f"job_timeout={job_timeout!r} is not valid: give seconds, more than 0, or None for no limit")
    if until not in (None, "end"):
        raise ConfigError(f"until={until!r} is not valid: give 'end', or None to run forever")


def _error_settings(group: "ConsumerGroup[Any, Any]", on_error: str | None, dead_letter: Any) -> dict[str, Any]:
    """`on_error` and `dead_letter` as given, else from the group's settings."""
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
        raise ConfigError(f"handler={handler!r} is not valid: give a function that takes a record")
    name = getattr(handler, "__qualname__", type(handler).__qualname__)
    if inspect.iscoroutinefunction(handler) or inspect.iscoroutinefunction(getattr(handler, "__call__", None)):  # noqa: B004
        raise ConfigError(f"the handler {name!r} is asynchronous, and workers call it without a loop: give a plain one")
    why = ""
    if "<lambda>" in name:
        why = "it is a lambda, which has no name to import it by"
    elif "<locals>" in name:
        why = "it is defined inside of a function"
    elif getattr(handler, "__module__", "") == "__main__" and not _has_main_file():
        why = "it was typed into an interpreter, whose module no other process can import"
    if why:
        raise ConfigError(f"the handler {name!r} cannot be imported by worker processes: {why}; {_FIX}")
    try:
        pickle.dumps(handler)
    except Exception as error:
        raise ConfigError(f"the handler {name!r} cannot be imported by worker processes: {error}; {_FIX}") from error


_FIX: Final = (
    "define it at the top of a module, or of a script whose own work stands below `if __name__ == '__main__':`"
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
            f"group {job.group_id!r} cannot be handed to worker processes: {error}; its types, settings and callbacks "
            "have to be importable by name"
        ) from error


# The pool


class _Post:
    """One worker's place in the pool. Several processes may fill it, one after another."""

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
        """Crashes in a row."""
        self.false_starts = 0
        self.restarts = 0
        self.member_id: str | None = None
        self.timed_out: tuple[int, int] | None = None
        """The record for which the supervisor has killed the process."""
        self.reported_ms = 0
        """When a slow job was last logged."""

    def held(self) -> tuple[int, int] | None:
        """Log id and offset of the record in the handler."""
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
        self._posts = [_Post(number, self._context.RawArray("q", WORDS)) for number in range(1, workers + 1)]
        self._kills: dict[int, Kills] = {}
        """By log id."""
        self._names: dict[int, tuple[str, int]] = {}
        self._signals: list[int] = []
        self._is_stopping = False
        self._failure: WorkerError | None = None

    def run(self) -> Status:
        """Run until all workers have ended."""
        self._group._stops = False
        resource_tracker.ensure_running()  # started in `_start`, it would unblock the signals
        try:
            with self._signals_noted():
                while not all(post.has_ended and post.process is None for post in self._posts):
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
        """The pool's present state."""
        return Status(tuple(map(self._status_of, self._posts)), self._is_stopping)

    def _status_of(self, post: _Post) -> WorkerStatus:
        state: Literal["starting", "at work", "waiting", "ended"] = "waiting"
        if post.has_ended:
            state = "ended"
        elif post.process is not None:
            state = "at work" if post.is_ready else "starting"
        words, held = post.words, post.held()
        return WorkerStatus(
            post.number, state, post.process.pid if post.process is not None else None,
            words[HANDLED], words[RETRIED], words[LETTERS], post.restarts,
            None if held is None or held[0] not in self._names else (*self._names[held[0]], held[1]),
        )  # fmt: skip

    @contextmanager
    def _signals_noted(self) -> Iterator[None]:
        """A block in which SIGTERM and SIGINT are noted, if this thread may have handlers."""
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
        """Start the workers that are due, and look after all."""
        if (self._signals or self._group._stops) and not self._is_stopping:
            self._stop()
            _log.info("stopping: the records in hand are finished; a second signal ends at once")
        if len(self._signals) > 1:
            self._kill()
            raise KeyboardInterrupt if self._signals[1] == signal.SIGINT else SystemExit(128 + self._signals[1])
        now = clock.monotonic()
        for post in self._posts:
            if post.process is None and not post.has_ended and post.due <= now:
                self._start(post)
        watched: list[Any] = []
        for post in self._posts:
            if post.process is not None:
                watched.append(post.process.sentinel)
                if post.connection is not None and not post.connection.closed:
                    watched.append(post.connection)
        if watched:
            wait(watched, TICK_SECONDS)
        else:
            clock.sleep(TICK_SECONDS)
        for post in self._posts:
            self._look_at(post)
            self._check_time(post)
        if now >= self._renew_at:
            self._renew()
        if self._watch is not None and now >= self._watch_at:
            self._watch_at = now + self._watch_seconds
            self._watch(self.status())

    def _check_time(self, post: _Post) -> None:
        """Kill a worker whose handler has exceeded the job timeout, and report one that is slow."""
        held, now_ms, timeout = post.held(), clock.boot_ms(), self._job.timeout
        began_ms = post.words[BEGAN]
        if held is None or held[0] not in self._names or post.timed_out is not None:
            return
        if timeout is not None and now_ms - began_ms > 1000 * timeout:
            post.timed_out = held
            post.process.kill()
        elif now_ms - max(began_ms, post.reported_ms) > SLOW_JOB_MS:
            post.reported_ms = now_ms
            place = named((*self._names[held[0]], held[1]))
            _log.warning("worker %d has been handling %s for %d s", post.number, place, (now_ms - began_ms) // 1000)

    def _renew(self) -> None:
        """Keep the locks or the membership of each running worker alive."""
        config = self._job.subscription
        timeout_ms = (
            config.acquire_timeout_ms if isinstance(config, ShareConfig) else self._job.settings["session_timeout_ms"]
        )
        seconds = timeout_ms / 1000 / RENEWALS
        member_ids = {one.member_id for one in self._posts if one.member_id and not disk.is_stopped(one.process.pid)}
        try:
            if self._renewer is not None:
                self._renewer.renew(member_ids, min(seconds, TICK_SECONDS * RENEWALS))
            else:
                self._admin.renew_members(member_ids)
        except KafkaliteError as error:  # the next round tries again
            _log.debug("the workers' locks were not renewed: %s", error)
        else:
            self._renew_at = clock.monotonic() + seconds

    def _start(self, post: _Post) -> None:
        mine, its = self._context.Pipe()
        names = ("client_id", "group_instance_id")  # a share group has none
        given = {name: self._job.settings.get(name) for name in names}
        own = {name: f"{value}-{post.number}" for name, value in given.items() if value is not None}
        job = pickle.dumps(self._job._replace(settings=self._job.settings | own))
        name = f"{WORKER_NAME}{post.number}"
        post.words[HOLDS] = 0
        post.process = self._context.Process(target=main, args=(its, post.words, job), name=name)
        blocked = signal.pthread_sigmask(
            signal.SIG_BLOCK, HANDLED_SIGNALS
        )  # the child inherits the blocked signals, and has no handlers yet
        try:
            post.process.start()
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
            its.close()
        post.connection, post.is_ready, post.began = mine, False, clock.monotonic()

    def _look_at(self, post: _Post) -> None:
        """Receive a worker's messages, and notice its end."""
        if post.process is None:
            return
        has_ended = not post.process.is_alive()  # asked first, so that its last messages are received
        assert post.connection is not None
        try:
            while post.process is not None and post.connection.poll():
                self._hear(post, post.connection.recv())
        except (EOFError, OSError):  # it says no more, and its process may still have work to do before it ends
            post.connection.close()
        if has_ended and post.process is not None:
            self._note_end(post)

    def _hear(self, post: _Post, said: object) -> None:
        match said:
            case Ready():
                post.is_ready, post.false_starts = True, 0
                _log.info("worker %d is at work (process %d)", post.number, post.process.pid)
            case Joined(member_id=member_id):
                post.member_id = member_id
            case Ask(place=place, log_id=log_id):
                self._answer(post, place, log_id)
            case Reads(topic=topic, partition=partition, log_id=log_id):
                self._names[log_id] = topic, partition
            case Said(level=level, text=text):
                _log.log(level, "worker %d: %s", post.number, text)
            case Failed(text=text, place=place, lines=lines):
                self._fail(text, place, lines)
            case Ended():
                post.has_ended = True

    def _answer(self, post: _Post, place: Place, log_id: int) -> None:
        """Answer which record of a partition has killed workers, including those that have just died."""
        self._names[log_id] = place[:2]
        for other in self._posts:
            if other is not post and other.process is not None and other.held() == (log_id, place[2]):
                other.process.join(DEATH_SECONDS)
                self._look_at(other)
        assert post.connection is not None
        try:
            post.connection.send(self._kills.get(log_id, Kills()))
        except OSError:  # the worker has ended meanwhile
            return

    def _note_end(self, post: _Post) -> None:
        """A process ended: plan its restart, unless it was told to end."""
        status, lived = post.process.exitcode, clock.monotonic() - post.began
        held = post.held()
        post.words[HOLDS] = 0
        post.process.join()
        post.process.close()
        assert post.connection is not None
        post.connection.close()
        timed_out, post.timed_out = post.timed_out, None
        self._remove_dead([post])
        post.process, post.connection, post.member_id = None, None, None
        what = _ending(status)
        if held is not None and held == timed_out:
            self._count_timeout(post, held)
            what = "was killed"
        elif held is not None:
            what += self._count_kill(held)
        if post.has_ended or self._is_stopping:
            post.has_ended = True
            _log.info("worker %d %s", post.number, what)
            return
        post.crashes = 1 if lived > LASTING_SECONDS or timed_out else post.crashes + 1
        post.restarts += 1
        if not post.is_ready:
            post.false_starts += 1
            if post.false_starts >= FALSE_STARTS:
                self._fail(
                    f"worker {post.number} {what} {FALSE_STARTS} times before it had joined its group. Its output has "
                    'the reason. A script must call run() under `if __name__ == "__main__":`: each worker imports it',
                    None,
                )
        seconds = wait_before(post.crashes)
        post.due = clock.monotonic() + seconds
        if not self._is_stopping:
            _log.warning("worker %d %s; another one in %g s", post.number, what, seconds)
        post.has_ended = self._is_stopping

    def _count_timeout(self, post: _Post, held: tuple[int, int]) -> None:
        """Count a timeout as a failed try. A share group does so itself."""
        log_id, offset = held
        text = f"{named((*self._names[log_id], offset))} timed out after job_timeout={self._job.timeout:g} s"
        if self._renewer is None:
            before = self._kills.get(log_id, Kills()).by(offset)
            self._kills[log_id] = Kills(offset, before.workers, post.words[ATTEMPT])
            text += f", try {post.words[ATTEMPT]} of {self._job.retries + 1}"
        _log.warning("worker %d: %s", post.number, text)

    def _count_kill(self, held: tuple[int, int]) -> str:
        """Count a worker's end for the record in hand; return words for the log."""
        log_id, offset = held
        if self._renewer is not None:
            return f" with {named((*self._names[log_id], offset))} in hand"
        before = self._kills.get(log_id, Kills()).by(offset)
        kills = before.workers + 1
        self._kills[log_id] = Kills(offset, kills, before.attempts)
        place = (*self._names[log_id], offset)
        if kills >= MOST_KILLS and self._job.settings["on_error"] == "raise":
            self._fail(f"{named(place)} killed its worker {kills} times; there is no dead letter topic", place)
        return f" with {named(place)} in hand, {kills} of {MOST_KILLS}"

    # Ending

    def _fail(self, text: str, place: Place | None, lines: str = "") -> None:
        if self._failure is None:
            fix = f"mend the handler, or give {CHOICES}; it is handed out again by the next run"
            self._failure = WorkerError(f"{text}: {fix}" if place else text, place)
            if lines:
                self._failure.add_note(lines.lstrip())
            _log.error("%s%s", text, lines)
        self._stop()

    def _stop(self) -> None:
        """Tell all workers to end, and start no more."""
        self._is_stopping = True
        for post in self._posts:
            if post.process is None:
                post.has_ended = True
            else:
                post.process.terminate()

    def _kill(self) -> None:
        """Kill the remaining workers, and remove them from the group."""
        running = [post.process for post in self._posts if post.process is not None and post.process.pid is not None]
        for process in running:
            process.kill()
        for process in running:
            process.join()
        if running:
            self._remove_dead(self._posts)

    def _remove_dead(self, posts: list[_Post]) -> None:
        """Remove dead workers from the group now. If that fails, the group removes them later."""
        if self._renewer is not None:  # a share group notices that itself
            return
        with suppress(KafkaliteError):
            self._admin.remove_dead_members(self._job.group_id, [one.member_id for one in posts if one.member_id])


WORKER_NAME: Final = "kafkalite-worker-"
_SIGNALS: Final[Mapping[int, str]] = {-number: number.name for number in signal.Signals}


def _ending(status: int) -> str:
    return f"was ended by {_SIGNALS.get(status, status)}" if status < 0 else f"ended with status {status}"
