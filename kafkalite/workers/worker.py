"""A worker process of a `pool`: its startup, its lifespan and its exit. `dispatcher` has its loop.

The `lifespan` is entered in the main thread before the worker joins the group, and is exited after it has left. With a
blocking handler, the main thread is also the member's thread. With an `async def` handler, it runs an event loop.

After SIGTERM, or when the pipe to the supervisor closes, a worker finishes its in-flight records and exits. It ignores
SIGINT, because Ctrl-C in a terminal reaches the supervisor too. A stop interrupts the lifespan's startup.

Python waits at exit for every thread that is not a daemon, and a handler may have left one that never ends. So once a
worker has closed its store, it limits that wait.
"""

import asyncio
import atexit
import inspect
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
from functools import partial
from typing import Any, Final

from kafkalite.api import interception
from kafkalite.api.handle import Handle
from kafkalite.api.store import Store
from kafkalite.errors import ConfigError
from kafkalite.runtime import mutex
from kafkalite.runtime.log import traceback_text
from kafkalite.system import process_tree, signals
from kafkalite.workers import forwarded_logs
from kafkalite.workers.arguments import check_signature
from kafkalite.workers.dispatcher import Dispatcher
from kafkalite.workers.executors import InEventLoop, InMemberThread, InThreads
from kafkalite.workers.failures import failure_of
from kafkalite.workers.handler import Handler
from kafkalite.workers.memory import WorkerMemory
from kafkalite.workers.messages import Imported, Job
from kafkalite.workers.reporting import fail_pool
from kafkalite.workers.stacks import StackDumps
from kafkalite.workers.supervisor_link import Pipe, SupervisorLink

EXIT_SECONDS: Final = 2.0
"""How long leftover threads and tasks may delay a worker's exit."""
CRASH_EXIT_SECONDS: Final = 0.5
"""The same after a crash. It is less than the pool's `DEATH_SECONDS`, so that the next worker learns of the crash."""


def pickle_job(job: Job) -> bytes:
    """Return the last argument of `main`. Unpickling the job imports the handler, so `begin` is kept outside of it."""
    return pickle.dumps((job.handling.begin, pickle.dumps((job, interception.pickle_all()))))


def main(connection: Pipe, memory: WorkerMemory, stack_dumps: StackDumps, number: int, begin_and_job: bytes) -> None:
    """Run the process. Its supervisor has blocked the signals until this installs handlers for them."""
    process_tree.become_root()
    stack_dumps.enable()
    link = SupervisorLink(connection, memory, number)
    signals.start_child(link.terminate)
    link.send(Imported())

    # Closing the runner waits for leftover tasks, and for `asyncio.to_thread`.
    with closing(asyncio.Runner()) as runner:
        status = 0
        try:
            _begin_and_run(link, begin_and_job, runner)
        except BaseException as error:  # noqa: BLE001  (it is reported now, because the exit may be forced)
            status = _report_exit(error)
        _limit_exit(CRASH_EXIT_SECONDS if status else EXIT_SECONDS, status)
    sys.exit(status)


def _report_exit(error: BaseException) -> int:
    """Print an uncaught exception and return its exit status, as Python would."""
    if isinstance(error, SystemExit) and isinstance(error.code, int | None):
        return error.code or 0
    print(traceback_text(error), file=sys.stderr)  # noqa: T201
    return 1


def _limit_exit(seconds: float, status: int) -> None:
    """Exit from another thread, unless the main thread reaches the `atexit` functions in time. They run either way."""
    exiting = mutex.RLock()
    atexit.register(exiting.acquire)  # It is called first, so only one thread calls the others.

    def force_exit() -> None:
        exiting.acquire()
        try:
            atexit._run_exitfuncs()  # These close the stores that the handler has left open.
            sys.stdout.flush()
            sys.stderr.flush()
        finally:
            os._exit(status)

    timer = threading.Timer(seconds, force_exit)
    timer.daemon = True
    timer.start()


def _begin_and_run(link: SupervisorLink, begin_and_job: bytes, runner: asyncio.Runner) -> None:
    """Call `begin` before the handler's module is imported, which may already log. Then run the worker."""
    begin, pickled_job = pickle.loads(begin_and_job)  # noqa: S301  (its own parent has pickled it)
    run = partial(_load_and_run, link, pickled_job, runner)

    wrapper = None if begin is None else begin()
    if callable(wrapper):
        wrapper(run)
    else:
        run()


def _load_and_run(link: SupervisorLink, pickled_job: bytes, runner: asyncio.Runner) -> None:
    """Unpickle the job, which imports the handler. Then open the store, and process records until the end."""
    with _failing_the_pool(link, "a worker cannot load its handler"):
        job, interceptors = pickle.loads(pickled_job)  # noqa: S301  (as above)
    forwarded_logs.adopt(link, job.log_settings)
    interception.adopt(interceptors)

    with Store(Handle(job.connect(), read_only=False)) as store:
        worker = _Worker(store, job, link)
        if job.handling.is_async:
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
        fail_pool(link, f"{what}: {failure.text}", error, failure.lines)
        raise SystemExit(1) from None


def _context_manager(lifespan: Callable[[], Any] | None) -> Any:
    """Call a lifespan. A generator function needs no decorator."""
    if lifespan is None:
        return nullcontext()
    if inspect.isasyncgenfunction(lifespan):
        return asynccontextmanager(lifespan)()
    if inspect.isgeneratorfunction(lifespan):
        return contextmanager(lifespan)()

    manager = lifespan()
    if isinstance(manager, AbstractContextManager | AbstractAsyncContextManager):
        return manager

    if inspect.iscoroutine(manager):
        manager.close()
    raise ConfigError(
        f"the lifespan returned {manager!r}, which is not a context manager: put `yield` between its startup and its "
        "shutdown"
    )


class _Worker:
    """Runs the dispatcher inside the lifespan, in the main thread."""

    def __init__(self, store: Store, job: Job, link: SupervisorLink) -> None:
        self._job = job
        self._handling = job.handling
        self._link = link
        self._is_local = not store._backend.is_remote
        self._dispatcher = Dispatcher(store, job, link)
        self._exit_error: BaseException | None = None
        """The first `SystemExit` or `KeyboardInterrupt` that has left the event loop."""

    def _new_handler(self, lifespan_value: object) -> Handler:
        """Raises `ConfigError` if every call of the handler would fail."""
        forwarded_logs.end_startup()
        state = () if lifespan_value is None else (lifespan_value,)
        check_signature(self._handling, state)
        return Handler(self._job, state, self._link)

    def run(self) -> None:
        """Process records with a blocking handler."""
        link = self._link
        stack = ExitStack()
        try:
            with _failing_the_pool(link, "a worker's startup failed"), link.interruptible():
                lifespan = _context_manager(self._handling.lifespan)
                if not isinstance(lifespan, AbstractContextManager):
                    raise ConfigError("the lifespan is asynchronous, so the handler must be `async def` too")
                handler = self._new_handler(stack.enter_context(lifespan))

            if self._handling.runs_in_member_thread:
                self._dispatcher.run(handler, InMemberThread(handler, self._dispatcher.work, link))
            else:
                self._dispatcher.run(handler, InThreads(handler))
        finally:
            with _failing_the_pool(link, "a worker's shutdown failed"):
                stack.close()

    def run_in(self, loop: asyncio.AbstractEventLoop) -> None:
        """Process records with an `async def` handler. Any task may stop the loop, but the shutdown still needs it."""
        task = loop.create_task(self._run_async())
        while not task.done():
            try:
                with suppress(asyncio.CancelledError):
                    loop.run_until_complete(task)
            except (SystemExit, KeyboardInterrupt) as error:
                if self._exit_error is None:
                    self._exit_error = error
                    task.cancel()

        if self._exit_error is not None:
            raise self._exit_error

    async def _run_async(self) -> None:
        """Enter the lifespan, process records, and exit the lifespan, all in one task."""
        link = self._link
        stack = AsyncExitStack()
        shutdown_failure = "a worker's shutdown failed"
        try:
            with _failing_the_pool(link, "a worker's startup failed"), link.interruptible():
                lifespan = _context_manager(self._handling.lifespan)
                if isinstance(lifespan, AbstractAsyncContextManager):
                    handler = self._new_handler(await stack.enter_async_context(lifespan))
                else:
                    handler = self._new_handler(stack.enter_context(lifespan))

            await self._dispatch_in_thread(handler)
        except asyncio.CancelledError:
            if self._exit_error is None:
                # A task group of the lifespan has canceled this task, and raises its error when it is exited.
                shutdown_failure = "a background task of a worker's lifespan failed"
            raise
        finally:
            with _failing_the_pool(link, shutdown_failure):
                await stack.aclose()

    async def _dispatch_in_thread(self, handler: Handler) -> None:
        """Run the dispatcher in a thread, from which it starts the handler's tasks in this loop. Wait for its end."""
        executor = InEventLoop(handler, is_local=self._is_local)
        with ThreadPoolExecutor(1, "kafkalite-worker-member") as thread:
            dispatching = asyncio.wrap_future(thread.submit(self._dispatcher.run, handler, executor))
            try:
                await asyncio.shield(dispatching)
            except asyncio.CancelledError:
                # A handler has raised `SystemExit`, or the lifespan has failed.
                self._link.abort()
                executor.close()
                await asyncio.gather(dispatching, return_exceptions=True)
                raise
