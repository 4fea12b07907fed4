"""A worker: one process of a `pool`. It is a member of the group, and passes each record to a handler.

    take a record -> publish it in a seat -> call the handler -> clear the seat -> accept, retry or discard the record

One thread runs this loop, and only that thread uses the group: `ConsumerWork` or `ShareWork`, depending on its type. A
blocking handler is called in that thread, which is the main one. For an `async def` handler, the main thread runs an
event loop instead, and the member's thread starts a task there for each record. So a call of the group delays the
handlers by at most `PAUSE_SECONDS`. Either way, an attempt reports its end through one queue.

The `lifespan` is entered in the main thread before the worker joins the group, and is exited after it has left.

After SIGTERM, or when the pipe to the supervisor closes, a worker finishes its in-flight records and exits. It ignores
SIGINT, because Ctrl-C in a terminal reaches the supervisor too. A stop interrupts the lifespan's startup.

Python waits at exit for every thread that is not a daemon, and a handler may have left one that never ends. So once a
worker has closed its store, it limits that wait.
"""

import asyncio
import atexit
import contextvars
import inspect
import logging
import operator
import os
import pickle
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    closing,
    contextmanager,
    nullcontext,
    suppress,
)
from queue import Empty, SimpleQueue
from typing import Any, Final

from kafkalite.api.handle import Handle
from kafkalite.api.retries import EXPIRES, expires_within
from kafkalite.common.unstored_sends import unstored_sends
from kafkalite.errors import ConfigError, DeliveryError
from kafkalite.log import traceback_text
from kafkalite.noop import always
from kafkalite.system import background, clock, signals
from kafkalite.workers.attempt import Attempt, AttemptFailure, Outcome, call, call_async, current, failure_of
from kafkalite.workers.consumer_work import POLL_SECONDS, ConsumerWork
from kafkalite.workers.link import Pipe, SupervisorLink
from kafkalite.workers.memory import PoolMemory
from kafkalite.workers.messages import (
    ATTEMPT,
    BEGAN,
    CLAIMED,
    DEADLINE,
    HANDLED,
    HOLDS,
    LOG,
    NAME,
    NAME_FORMAT,
    OFFSET,
    RETRIED,
    STARTED,
    Ended,
    Imported,
    Job,
    Ready,
    Retired,
    TurnEnded,
    position_text,
    seats,
)
from kafkalite.workers.recall import claim
from kafkalite.workers.share_work import ShareWork

PAUSE_SECONDS: Final = 0.05
"""How long the event loop waits for an acquisition from a local store."""
EXIT_SECONDS: Final = 2.0
"""How long leftover threads and tasks may delay a worker's exit."""
CRASH_EXIT_SECONDS: Final = 0.5
"""The same after a crash. It is less than the pool's `DEATH_SECONDS`, so that the next worker learns of the crash."""


def main(connection: Pipe, memory: PoolMemory, number: int, job: bytes) -> None:
    """Run the process. Its supervisor has blocked the signals until this installs handlers for them."""
    link = SupervisorLink(connection, memory.words_of(number))
    signals.start_child(link.terminate)
    link.send(Imported())
    with closing(asyncio.Runner()) as runner:  # closing it waits for leftover tasks, and for `asyncio.to_thread`
        status = 0
        try:
            _run(link, job, runner)
        except SystemExit as error:
            status = (error.code or 0) if isinstance(error.code, int | None) else _report_crash(error)
        except BaseException as error:  # noqa: BLE001  (reported now, because the exit may be forced)
            status = _report_crash(error)
        _limit_exit(CRASH_EXIT_SECONDS if status else EXIT_SECONDS, status)
    sys.exit(status)


def _report_crash(error: BaseException) -> int:
    print(traceback_text(error), file=sys.stderr)  # noqa: T201  (as Python would)
    return 1


def _limit_exit(seconds: float, status: int) -> None:
    """Exit from another thread, unless the main thread reaches the `atexit` functions in time. They run either way."""
    exiting = threading.RLock()
    atexit.register(exiting.acquire)  # it is called first, so only one thread calls the others

    def force() -> None:
        exiting.acquire()
        try:
            atexit._run_exitfuncs()  # these close the stores that the handler left open
            sys.stdout.flush()
            sys.stderr.flush()
        finally:
            os._exit(status)

    timer = threading.Timer(seconds, force)
    timer.daemon = True
    timer.start()


def _run(link: SupervisorLink, job: bytes, runner: asyncio.Runner) -> None:
    begin, pickled = pickle.loads(job)  # noqa: S301  (its own parent pickled it)
    around = begin and begin()  # before the handler's module is imported, which may already log
    (around if callable(around) else operator.call)(lambda: _load_and_run(link, pickled, runner))


def _load_and_run(link: SupervisorLink, pickled: bytes, runner: asyncio.Runner) -> None:
    with _failing_the_pool(link, "a worker cannot load its handler"):
        given: Job = pickle.loads(pickled)  # noqa: S301  (as above)
    with closing(given.connect()) as backend:
        worker = WorkerProcess(Handle(backend, read_only=False), given, link)
        if given.handling.is_async:
            worker.run_in(runner.get_loop())
        else:
            worker.run()


@contextmanager
def _failing_the_pool(link: SupervisorLink, what: str) -> Iterator[None]:
    """Stop the pool if the user's code in this block raises, because a restart would only repeat the error."""
    try:
        yield
    except Exception as error:  # noqa: BLE001  (the user's code may raise anything)
        failure = failure_of(error)
        link.fail(f"{what}: {failure.text}", None, failure.lines)
        raise SystemExit(1) from None


def _context_manager(lifespan: Callable[[], Any] | None) -> Any:
    """Call a lifespan. A generator function needs no decorator."""
    if lifespan is None:
        return nullcontext()
    if inspect.isasyncgenfunction(lifespan):
        return asynccontextmanager(lifespan)()
    made = contextmanager(lifespan)() if inspect.isgeneratorfunction(lifespan) else lifespan()
    if not isinstance(made, AbstractContextManager | AbstractAsyncContextManager):
        if inspect.iscoroutine(made):
            made.close()
        raise ConfigError(
            f"the lifespan returned {made!r}, which is not a context manager: put `yield` between its startup and its "
            "shutdown"
        )
    return made


class WorkerProcess:
    """The process: a member of the group that calls the handler and reports to the supervisor."""

    def __init__(self, handle: Handle, job: Job, link: SupervisorLink) -> None:
        self._handle = handle
        self._job = job
        self._handling = job.handling
        self._link = link
        self._state: tuple[object, ...] = ()
        """The handler's arguments after the record."""
        self._free = list(seats(job.handling.concurrency))
        self._calls = 0
        self._running: set[Attempt] = set()
        self._ended: SimpleQueue[Attempt] = SimpleQueue()
        self._tasks: set[asyncio.Task[None]] = set()
        self._exit: BaseException | None = None
        """The first `SystemExit` or `KeyboardInterrupt` that left the event loop."""
        self._is_abandoning = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self._work: ConsumerWork | ShareWork = job.make_work(self, job, link)

    # The main thread

    def run(self) -> None:
        """Process records with a blocking handler."""
        stack = ExitStack()
        try:
            with _failing_the_pool(self._link, "a worker's startup failed"), self._link.interruptible():
                lifespan = _context_manager(self._handling.lifespan)
                if not isinstance(lifespan, AbstractContextManager):
                    raise ConfigError("the lifespan is asynchronous, so the handler must be `async def` too")
                self._set_state(stack.enter_context(lifespan))
            self._process(self._call)
        finally:
            with _failing_the_pool(self._link, "a worker's shutdown failed"):
                stack.close()

    def run_in(self, loop: asyncio.AbstractEventLoop) -> None:
        """Process records with an `async def` handler. Any task may stop the loop, but the shutdown still needs it."""
        self._loop = loop
        task = loop.create_task(self._run_async())
        while not task.done():
            try:
                with suppress(asyncio.CancelledError):
                    loop.run_until_complete(task)
            except (SystemExit, KeyboardInterrupt) as error:
                if self._exit is None:
                    self._exit = error
                    task.cancel()
        if self._exit is not None:
            raise self._exit

    async def _run_async(self) -> None:
        stack, what = AsyncExitStack(), "a worker's shutdown failed"
        try:
            with _failing_the_pool(self._link, "a worker's startup failed"), self._link.interruptible():
                lifespan = _context_manager(self._handling.lifespan)
                if isinstance(lifespan, AbstractAsyncContextManager):
                    self._set_state(await stack.enter_async_context(lifespan))
                else:
                    self._set_state(stack.enter_context(lifespan))
            await self._process_in_thread()
        except asyncio.CancelledError:
            if self._exit is None:  # a task group of the lifespan canceled this task, and raises when it is exited
                what = "a background task of a worker's lifespan failed"
            raise
        finally:
            with _failing_the_pool(self._link, what):
                await stack.aclose()

    def _set_state(self, state: object) -> None:
        """Keep what the lifespan yielded. Raises `ConfigError` if every call of the handler would fail."""
        self._state = () if state is None else (state,)
        try:
            inspect.signature(self._handling.handler, follow_wrapped=False).bind(None, *self._state)
        except ValueError:  # a built-in function has no signature
            return
        except TypeError as error:
            what = "a record and the value that the lifespan yields" if self._state else "only a record"
            raise ConfigError(f"the handler is called with {what}, and does not accept that: {error}") from None

    async def _process_in_thread(self) -> None:
        loop, context = asyncio.get_running_loop(), contextvars.copy_context()

        def start(attempt: Attempt) -> None:
            loop.call_soon_threadsafe(self._create_task, attempt, context=context)

        with ThreadPoolExecutor(1, "kafkalite-worker-member") as thread:
            member = loop.run_in_executor(thread, self._process, start)
            try:
                await asyncio.shield(member)
            except BaseException:  # the group has failed, or a handler has raised SystemExit
                self._link.stop()
                self._is_abandoning = True
                for task in self._tasks:
                    task.cancel()
                await asyncio.wait([member, *self._tasks])
                raise

    def _begin(self, attempt: Attempt) -> bool:
        """Return whether to call the handler."""
        current.set((self._link.words, attempt))
        if not claim(self._link.words, attempt.seat, attempt.recalls):
            attempt.outcome, self._link.words[attempt.seat + HOLDS] = Outcome.RECALLED, 0
        return attempt.outcome is not Outcome.RECALLED

    def _call(self, attempt: Attempt) -> None:
        if self._begin(attempt):
            last_send = unstored_sends.last_number
            try:
                attempt.outcome = call(self._handling.handler, attempt.record, *self._state)
            except BaseException as error:
                self._work.abandon(attempt, failure_of(error))
                raise
            if attempt.outcome is not Outcome.HANDLED:  # retries and dead letters cover its own sends
                self._work.sends.forget_failures_after(last_send)
        self._end(attempt)

    def _create_task(self, attempt: Attempt) -> None:
        async def handle() -> None:
            handling = self._handling
            if not self._begin(attempt):
                return
            try:
                outcome = await call_async(handling.timeout, handling.handler, attempt.record, *self._state)
            except BaseException as error:
                attempt.cause = failure_of(error)
                raise
            if self._is_abandoning and isinstance(outcome, AttemptFailure):  # the worker canceled it
                return
            attempt.outcome = outcome
            self._link.words[attempt.seat + HOLDS] = 0  # now: the next task may kill the process

        task = asyncio.create_task(handle(), name=position_text(attempt.record[:3]))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: self._end(attempt))

    def _end(self, attempt: Attempt) -> None:
        """Report that an attempt has ended. An abandoned one keeps its seat, so that the supervisor counts a kill."""
        if attempt.outcome is not Outcome.ABANDONED:
            self._link.words[attempt.seat + HOLDS] = 0
        self._ended.put(attempt)

    # The member's thread

    def _process(self, start: Callable[[Attempt], object]) -> None:
        """Process records until the worker is stopped, or reaches `max_jobs` or the end."""
        link, work = self._link, self._work
        if link.is_stopping:
            return
        try:
            with work.group as group:
                if self._handling.stores_own_sends:
                    work.sends.disable()
                link.stop_group = group.stop
                link.send(Ready())
                while not link.is_stopping and self._calls != self._handling.max_jobs and self._step(start):
                    pass
                self.finish()
        except DeliveryError as error:  # a new worker would fail in the same way, and use up its records' attempts
            link.fail(str(error))
            raise
        work.close()
        if not link.is_stopping:
            link.send(Retired() if self._calls == self._handling.max_jobs else Ended())

    def _step(self, start: Callable[[Attempt], object]) -> bool:
        """Start one attempt, or wait briefly for the running ones. Return False if there is nothing left to do."""
        is_idle = not self._running
        attempt = None
        if self._free and (is_idle or not ((turn := next(iter(self._running)).turn) and turn.is_alone)):
            attempt = self._work.take(len(self._free), may_wait=is_idle)
        else:
            self._work.maintain()
        if attempt is None:
            self._apply_outcomes(POLL_SECONDS)
            return not is_idle
        if attempt.turn and attempt.turn.is_alone:
            self.finish()
        if not self._link.may_start():
            self._work.put_back(attempt)
            return False
        words, seat = self._link.words, self._free.pop()
        words[seat + LOG], words[seat + OFFSET] = attempt.log_id, attempt.record.offset
        words[seat + BEGAN], words[seat + ATTEMPT] = clock.awake_ms(), attempt.number
        if self._handling.name_of is not None:
            NAME_FORMAT.pack_into(words, 8 * (seat + NAME), self._handling.name(attempt.record).encode())
        words[seat + DEADLINE], words[seat + HOLDS] = 0, 1
        words[STARTED] += 1
        attempt.seat = seat
        self._running.add(attempt)
        self._calls += 1
        start(attempt)
        is_suspect = attempt.turn and attempt.turn.is_suspect  # if it ends at once, the next one need not be deferred
        self._apply_outcomes(POLL_SECONDS if is_suspect else 0)
        return True

    @contextmanager
    def between_tasks(self) -> Iterator[None]:
        """Wait until all tasks have begun, so that a blocked event loop is given no more records.

        With a local store, also pause the loop: a task that holds the GIL would stop this thread under the write lock.
        """
        reached, done = threading.Event(), threading.Event()

        def pause() -> None:
            reached.set()
            done.wait(0 if self._handle.backend.is_remote else PAUSE_SECONDS)

        if self._loop is not None and self._running:
            self._loop.call_soon_threadsafe(self._loop.call_soon, pause)  # a task begins in the loop's next turn
            while not reached.wait(POLL_SECONDS):
                self._apply_outcomes(0)
            self.finish(lambda one: one.outcome is Outcome.RECALLED)  # before it can be acquired again
        try:
            yield
        finally:
            done.set()

    def _apply_outcomes(self, seconds: float) -> None:
        """Apply the outcomes of the attempts that have ended. Wait at most this long for the first."""
        with suppress(Empty):
            while self._running:
                self._apply_outcome(background.get_within(self._ended, seconds))
                seconds = 0

    def finish(self, is_awaited: Callable[[Attempt], bool] = always) -> None:
        """Wait for running attempts, by default for all, and apply their outcomes."""
        while any(map(is_awaited, self._running)):
            self._apply_outcome(self._ended.get())

    def _apply_outcome(self, attempt: Attempt) -> None:
        self._running.remove(attempt)
        link, outcome = self._link, attempt.outcome
        if outcome is Outcome.ABANDONED:
            self._work.abandon(attempt, attempt.cause)
            link.stop()
            return
        self._free.append(attempt.seat)
        if outcome is Outcome.HANDLED:
            self._work.accept(attempt)
            link.words[HANDLED] += 1
        elif isinstance(outcome, AttemptFailure):
            self._retry_or_discard(attempt, outcome)
        elif outcome is Outcome.RECALLED:
            self._work.put_back(attempt)
        else:
            self._work.put_back(attempt)
            link.fail(
                f"the handler returned an awaitable for {self._handling.name(attempt.record)}, so its work was not "
                "done: define the handler, and any decorator's wrapper, with `async def`, and await the call there"
            )
        link.words[attempt.seat + CLAIMED] = 0
        if attempt.turn:
            link.send(TurnEnded(attempt.log_id, attempt.record.offset))

    def _retry_or_discard(self, attempt: Attempt, failure: AttemptFailure) -> None:
        seconds = failure.next_delay(attempt.number, self._job.max_attempts, self._handling.backoff)
        if seconds is None:
            self._work.discard(attempt, failure)
            return
        if self._work.has_dead_letter and expires_within(seconds, attempt.record, attempt.retention_ms):
            self._work.discard(attempt, failure._replace(text=f"{failure.text}; {EXPIRES}"))
            return
        self._work.retry(attempt, seconds, is_counted=not failure.is_deferred)
        if failure.is_deferred:
            return
        self._link.words[RETRIED] += 1
        text = f"failed, {self._job.attempt_text(attempt.number)}: {failure.text}"
        text += f"; retrying in {round(seconds, 2):g} s"
        self._link.log(logging.WARNING, f"{self._handling.name(attempt.record)} {text}")
