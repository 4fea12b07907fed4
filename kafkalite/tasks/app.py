"""`Tasks`: an application declares its tasks with it, and runs them."""

import logging
import os
import sys
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import partial
from importlib import import_module
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Literal,
    ParamSpec,
    Protocol,
    Self,
    TypeVar,
    Unpack,
    overload,
)

import kafkalite
from kafkalite import Store
from kafkalite.api.handle import refusing_writes
from kafkalite.config import ConfigMapping, without_login
from kafkalite.errors import ConfigError
from kafkalite.runtime.habits import AnswersHabits
from kafkalite.runtime.log import has_handlers, plural
from kafkalite.runtime.noop import do_nothing
from kafkalite.tasks.connection import Connection
from kafkalite.tasks.context import TaskContext
from kafkalite.tasks.cron import Schedule
from kafkalite.tasks.logs import logger
from kafkalite.tasks.options import Limits, TaskOptions, check_options
from kafkalite.tasks.queues import check_queues
from kafkalite.tasks.result import TaskResult
from kafkalite.tasks.signature import decode_untyped_result
from kafkalite.tasks.state import Status, TaskState
from kafkalite.tasks.stopping import Stopper
from kafkalite.tasks.task import Task
from kafkalite.tasks.task_store import TaskStore
from kafkalite.tasks.topics import RESULT_TTL

if TYPE_CHECKING:
    from kafkalite.tasks.call import Call
    from kafkalite.tasks.pool import Handler
    from kafkalite.tasks.runner import Runner

P = ParamSpec("P")
R = TypeVar("R")


class _Decorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Task[P, R]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> Task[P, R]: ...


class _ContextDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[Concatenate[TaskContext, P], Coroutine[Any, Any, R]], /) -> Task[P, R]: ...
    @overload
    def __call__(self, function: Callable[Concatenate[TaskContext, P], R], /) -> Task[P, R]: ...


class Tasks(metaclass=AnswersHabits):
    """The tasks of an application. Create it at the top level of a module, where workers find it.

    The store is opened on first use. Threads and forked processes may share this object.

    Args:
        target: The path of a store, or the `kafka://` URL of a kafkalite server or a replicated store.
        config: The `config` of `kafkalite.connect`: store settings, or connection settings for a URL.
        prefix: The start of the topics' names, and the name of the share group. Applications that share a store need
            different ones.
        queues: Queues that `Task.using` may name, in addition to "default" and those of the decorators.
        result_ttl: How long a successful task is kept. In a full store, the oldest ones are deleted earlier.
            Unfinished tasks never expire, and failed ones only if you set `retention_ms` on the topic `PREFIX.failed`.
        max_lost_workers: A task fails once this many workers have died while they ran it, 1 to 100.
            With `concurrency`, a crash counts against all tasks of its worker, so allow more than one.
            A kill for a timeout, or after the pool was told to stop, does not count.
        max_blocked_time: A task fails once workers have been unable to run it for this long, because they do not know
            its name or cannot decode its arguments.

    Raises:
        ConfigError: An argument is not valid.
    """

    def __init__(
        self,
        target: str | os.PathLike[str],
        *,
        config: ConfigMapping | None = None,
        prefix: str = "tasks",
        queues: Sequence[str] = (),
        result_ttl: timedelta = RESULT_TTL,
        max_lost_workers: int = 5,
        max_blocked_time: timedelta = timedelta(days=7),
    ) -> None:
        self._limits = Limits(max_lost_workers, max_blocked_time)
        check_options(prefix=prefix, queues=queues, result_ttl=result_ttl, **self._limits._asdict())

        self._connection = Connection(os.fspath(target), config, prefix, result_ttl)
        self._queues = dict.fromkeys([*queues, "default"])
        """An ordered set, because workers prefer the earlier queues."""
        self._tasks: dict[str, Task[..., Any]] = {}
        self._schedules: list[Schedule] = []
        self._stopper = Stopper()

    def __repr__(self) -> str:
        return f"<Tasks of {_without_password(self._connection.location)!r}>"

    @property
    def task_store(self) -> TaskStore:
        """The tasks' topics, for kafkalite's own commands. This is internal, and can change without notice."""
        return self._connection.open()

    @property
    def store(self) -> Store:
        """The open store, for your own topics and transactions."""
        return self.task_store.store

    @property
    def astore(self) -> "kafkalite.aio.Store":
        """The same store for asyncio."""
        return self.task_store.astore

    def close(self) -> None:
        """Close the store. The next use opens it again. In a worker and in `testing`, this does nothing."""
        if not self._connection.is_pinned:
            self._connection.close()

    @overload
    def task(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Task[P, R]: ...
    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R]: ...
    @overload
    def task(self, /, *, takes_context: Literal[False] = False, **options: Unpack[TaskOptions]) -> _Decorator: ...
    @overload
    def task(self, /, *, takes_context: Literal[True], **options: Unpack[TaskOptions]) -> _ContextDecorator: ...
    def task(self, function: Any = None, /, *, takes_context: bool = False, **options: Any) -> Any:
        """Declare a function, plain or `async def`, as a task: `@app.task` or `@app.task(retries=3)`.

        Its arguments and its return value are stored as JSON, and converted by its annotations. Where the return
        annotation is missing or not precise, as in `dict`, the result has its JSON form: a date is read as a string.

        Args:
            function: The function, if the decorator is used without parentheses.
            takes_context: Whether its first argument is a `TaskContext`.
            **options: `name`, by default the function's module and name. `queue_name`, "default" by default.
                `priority`, -100 to 100, of which only the sign counts. `retries`, how many times to run it again after
                an exception or a timeout; by default, only `RetryAfter` causes retries, up to 4.
                `backoff`, the delays between attempts, as a `Backoff` or in seconds. `timeout`, the seconds after
                which the attempt fails, and the pool replaces its worker process. `cron`, an expression such as
                "0 3 * * *", with an optional first field for seconds, or a name such as "@daily".
                `timezone`, the IANA time zone of `cron`, "UTC" by default. `discard_result`, whether the return value
                is neither checked nor stored, so that `get` returns `None`; False by default.

        Returns:
            The `Task`, or a decorator that returns it.

        Raises:
            ConfigError: An option is not valid, the name is taken, or the function cannot be a task.
        """
        if unknown := options.keys() - TaskOptions.__optional_keys__:
            valid_names = ", ".join(["takes_context", *TaskOptions.__annotations__])
            raise ConfigError(f"a task has no option {min(unknown)!r}: use {valid_names}")
        check_options(**options)
        if function is None:
            return partial(self.task, takes_context=takes_context, **options)

        task: Task[..., Any] = Task(self, function, takes_context, options)
        if task.name in self._tasks:
            raise ConfigError(f"there already is a task {task.name!r}: rename the function, or pass name=")

        if "cron" in options:
            timezone = options.get("timezone", "UTC")
            self._schedules.append(Schedule(task.name, options["cron"], timezone, task._new_periodic_state))
        self._tasks[task.name] = task
        self._queues.setdefault(options.get("queue_name", "default"))
        return task

    def get_result(self, task_id: str) -> TaskResult[Any]:
        """Return the result of any task, in any process. `Task.get_result` also knows its type.

        Args:
            task_id: The `id` of a `TaskResult`.

        Returns:
            A handle. This call does not read the store: using the handle raises `TaskNotFoundError` for an unknown id.
        """
        return TaskResult(self, task_id)

    def find(
        self, *statuses: Status, name: str | None = None, since: datetime | None = None, until: datetime | None = None
    ) -> Iterator[TaskState]:
        """List tasks. Successful ones are read only if that status is wanted, and only as far as you iterate.

        Args:
            *statuses: Some of "READY", "RUNNING", "SUCCESSFUL" and "FAILED". None means all of them.
            name: A task's name, with or without its module.
            since: The earliest `TaskState.time`, as an aware `datetime`.
            until: The end of that range, exclusive.

        Returns:
            The tasks' states, newest first.

        Raises:
            ConfigError: A status or a time is not valid.
        """
        check_options(since=since, until=until)
        return self.task_store.find(*statuses, name=name, since=since, until=until)

    def counts(self) -> dict[Status, int]:
        """Count the tasks. This reads all unfinished and failed ones, so its time grows with their number.

        The numbers are exact, except that a task that finishes or is retried during the call can be counted twice or
        missed.

        Returns:
            The number for each of the four statuses.
        """
        return self.task_store.counts()

    def run(
        self,
        *,
        workers: int = 1,
        concurrency: int = 1,
        queues: Sequence[str] = (),
        burst: bool = False,
        max_jobs: int | None = None,
        reload: bool = False,
        imports: Sequence[str] = (),
        begin: Callable[[], object] | None = None,
    ) -> list[TaskState]:
        """Run tasks and schedules in worker processes until SIGTERM, Ctrl-C or `stop`, like `kafkalite tasks run`.

        The first signal lets running tasks finish, and a second one kills them. In a script, call this under
        `if __name__ == "__main__":`.

        The pool may run in any thread, but handles signals only in the main one. It also stops when the main thread
        ends or the store is closed, and then kills the workers that are still busy after 5 s.

        Args:
            workers: The number of processes, 1 to 256.
            concurrency: How many tasks each worker runs at a time, 1 to 1000. Async tasks share an event loop, and
                blocking ones run in threads.
            queues: The queues to run. By default, those of this application, and any others that exist or appear later.
            burst: Return once no task is due or waits for a retry.
            max_jobs: Replace a worker with a new process after this many tasks. `None` means no limit.
            reload: Run this program again whenever a Python file below the working directory changes.
            imports: Modules that each worker imports first, in addition to those that define tasks.
            begin: A function that each worker calls after its imports. The default is `logging.basicConfig`, unless
                this program has log handlers, which then get what the workers log.

        Returns:
            With `burst`, the tasks that are still READY because the workers could not run them.

        Raises:
            ConfigError: An argument is not valid, a task's annotation is not supported, or workers cannot import this
                object.
            WorkerError: Workers cannot start.
        """
        from kafkalite.tasks import pool  # noqa: PLC0415  (a process that only enqueues does not need it)

        check_options(queues=queues)
        self._check_annotations()

        check_queues(self.task_store.topics, queues, declared=list(self._queues))

        task_modules = list(dict.fromkeys(task.func.__module__ for task in self._tasks.values()))
        app_module, variable = self._import_path(task_modules)
        start_worker = partial(_start_worker, app_module, variable, self._connection)
        if begin is None:
            begin = do_nothing if has_handlers() else logging.basicConfig
        import_all = partial(_import_all, [*imports, app_module, *task_modules], begin)

        location = _without_password(self._connection.location)
        logger.info("using the store %s; the application defines %s", location, plural(len(self._tasks), "task"))
        return pool.run(
            self.task_store,
            start_worker,
            queues or list(self._queues),
            finds_queues=not queues,
            names=list(self._tasks),
            schedules=self._schedules,
            burst=burst,
            workers=workers,
            concurrency=concurrency,
            max_jobs=max_jobs,
            reload=reload,
            begin=import_all,
            max_crashes=self._limits.max_lost_workers,
            stopper=self._stopper,
        )

    def stop(self) -> None:
        """Make `run` return once the running tasks have finished. This call does not wait for that.

        It stops all pools of this object in this process. If there is none, it stops the next one, whose thread may
        just be starting. Any thread or signal handler may call it.
        """
        self._stopper.stop()

    def _check_annotations(self) -> None:
        """Raise one `ConfigError` for all tasks that could never run."""
        problems = []
        for task in self._tasks.values():
            try:
                task._signature.check_parameter_types()
                task._check_return_type()
            except ConfigError as error:
                problems.append(str(error))
        if problems:
            raise ConfigError("\n".join(problems))

    def _import_path(self, preferred_modules: list[str]) -> tuple[str, str]:
        """Return the names of a module, and of its variable that holds this object or one of its tasks."""
        for module in [*preferred_modules, *sys.modules]:
            namespace = getattr(sys.modules.get(module), "__dict__", {})
            for variable, value in list(namespace.items()):
                if value is self or (type(value) is Task and value._app is self):
                    return module, variable
        raise ConfigError(f"workers cannot import {self!r}: assign it to a name at the top level of a module")

    @contextmanager
    def testing(self) -> Iterator[Self]:
        """Use a new, temporary store for a `with` block, so that a test leaves nothing in the real one.

        Meanwhile, all connections of this process to the real store are read-only. So topics, producers and
        transactions that were opened before the block raise `StorePermissionError` instead of writing to it.

        Yields:
            This object. Call `run_due` to run the tasks that the test has enqueued.
        """
        real = self._connection
        location = real.open().store.location if real.is_open else real.location
        reason = (
            f"{_without_password(location)} is the real store: inside testing(), open the topic again with "
            "app.store.topic(), and use new producers and transactions"
        )

        self._connection = Connection(":memory:", None, real.prefix, real.result_ttl)
        self._connection.is_pinned = True
        try:
            with refusing_writes(location, reason):
                yield self
        finally:
            temporary = self._connection
            self._connection = real
            temporary.close()

    def run_due(self, *, skip_delays: bool = False) -> int:
        """Run the tasks that are due in this process, and those that they enqueue. This is for tests.

        A task's exception is stored in its result, as in a worker. Blocking tasks have no timeout, and cron enqueues
        nothing.

        Args:
            skip_delays: Also run the tasks that are now waiting for `run_after` or for a retry. Later retries
                need another call.

        Returns:
            The number of attempts.
        """
        self.task_store.apply_settings(list(self._tasks))
        attempt_count = self._runner().run_due(skip_delays=skip_delays)
        self.task_store.reschedule_arguments()
        return attempt_count

    def _runner(self) -> "Runner":
        from kafkalite.tasks.runner import Runner  # noqa: PLC0415  (a process that only enqueues does not need it)

        return Runner(self.task_store, self._limits, self._prepare)

    def _prepare(self, state: TaskState, arguments: bytes) -> "Call":
        if state.name not in self._tasks:
            raise LookupError(f"this worker has no task {state.name!r}: restart it with code that imports the task")
        return self._tasks[state.name]._call(arguments)

    def _decode_result(self, state: TaskState) -> Any:
        task = self._tasks.get(state.name)
        if task is None:
            return decode_untyped_result(state.return_value)
        return task._decode_result(state)


def _without_password(location: str) -> str:
    return without_login(location) if "://" in location else location


def _import_all(modules: list[str], begin: Callable[[], object]) -> None:
    """Import an application as a script would: in the main thread, without an event loop, and before any logging."""
    for module in modules:
        import_module(module)
    begin()


def _start_worker(module: str, variable: str, connection: Connection) -> "Handler":
    """Give a worker the pool's connection, since the code on disk may name another store by now."""
    app = getattr(sys.modules[module], variable)
    if isinstance(app, Task):
        app = app._app
    assert isinstance(app, Tasks)

    if (app._connection.location, app._connection.prefix) != (connection.location, connection.prefix):
        app._connection = connection
    app._connection.is_pinned = True
    return app._runner().handle
