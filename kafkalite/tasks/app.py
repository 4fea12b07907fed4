"""The public classes: an application's `Tasks`, each `Task` of it, and the `TaskResult` of an enqueued call."""

import asyncio
import copy
import inspect
import json
import logging
import os
import re
import sys
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from datetime import datetime, timedelta
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from typing import (
    Any,
    Concatenate,
    Final,
    Generic,
    Literal,
    ParamSpec,
    Protocol,
    Self,
    TypedDict,
    TypeVar,
    Unpack,
    overload,
)

from kafkalite import Backoff, Store, Transaction, aio
from kafkalite.api.store import refusing_writes
from kafkalite.config import ConfigMapping
from kafkalite.errors import ConfigError, KafkaTimeoutError, TaskFailedError, TaskNotFoundError
from kafkalite.log import log_text
from kafkalite.system.clock import Deadline, check_timeout
from kafkalite.system.loop.threads import READS, DedicatedThread
from kafkalite.tasks import pool
from kafkalite.tasks.cron import Schedule
from kafkalite.tasks.runner import Call, Limits, Runner, TaskContext, steps
from kafkalite.tasks.signature import Signature
from kafkalite.tasks.state import UNKNOWN_NAME, Status, TaskState, now
from kafkalite.tasks.stopping import Stopper
from kafkalite.tasks.task_store import MAX_TTL, PREFIX, RESULT_TTL, Connection, TaskStore, Unfinished, new_state

P = ParamSpec("P")
R = TypeVar("R")

_STORED: Final = {"queue_name", "priority", "unique", "run_after"}
"""The options that are part of a task's state. For the others, the worker's code decides."""
_KEY: Final = r"[^\ud800-\udfff]{0,1000}"
SERVER_SECONDS: Final = 3.0
"""How much longer than its timeout a waiting call may take, if the store does not respond."""
RECHECK_SECONDS: Final = 30.0
"""A waiting process looks a task up this often, in case it was suspended while compaction removed the last change."""


def _is_name(value: object) -> bool:
    return isinstance(value, str) and 0 < len(value) <= 200 and value.isprintable()


def _is_time(value: object) -> bool:
    return isinstance(value, datetime) and value.utcoffset() is not None


def _is_seconds(value: Any) -> bool:
    return type(value) in (int, float) and 0 <= value <= 365 * 86400


_PERIOD: Final = lambda it: isinstance(it, timedelta) and timedelta(0) < it <= MAX_TTL, "a timedelta of up to ten years"
_RULES: Final[dict[str, tuple[Callable[[Any], object], str]]] = {
    **dict.fromkeys(("name", "queue_name", "cron", "timezone"), (_is_name, "1 to 200 printable characters")),
    **dict.fromkeys(("result_ttl", "max_blocked_time"), _PERIOD),
    **dict.fromkeys(("since", "until"), (lambda it: it is None or _is_time(it), "an aware datetime")),
    "prefix": (lambda it: isinstance(it, str) and PREFIX.fullmatch(it), "1 to 115 of the characters a-z A-Z 0-9 . _ -"),
    "queues": (lambda it: isinstance(it, list | tuple) and all(map(_is_name, it)), "a list of names"),
    "max_lost_workers": (lambda it: type(it) is int and 1 <= it <= 100, "1 to 100"),
    "retries": (lambda it: type(it) is int and 0 <= it <= 10_000, "0 to 10000"),
    "priority": (lambda it: type(it) is int and -100 <= it <= 100, "-100 to 100"),
    "backoff": (lambda it: isinstance(it, Backoff) or _is_seconds(it), "a kafkalite.Backoff, or seconds"),
    "timeout": (lambda it: it is None or (_is_seconds(it) and it), "seconds, more than 0"),
    "unique": (lambda it: isinstance(it, str) and re.fullmatch(_KEY, it), "a string of up to 1000 characters"),
    "run_after": (
        lambda it: abs(it.days) < 100_000 if isinstance(it, timedelta) else _is_time(it) and 1 < it.year < 9999,
        "an aware datetime, or a timedelta from now",
    ),
    "transaction": (lambda it: isinstance(it, Transaction | aio.Transaction), "a transaction of the tasks' store"),
}


def check_options(more_rules: Any = None, /, **options: object) -> None:
    """Raise `ConfigError` for an option that is not valid. Django has more options, and writes all in upper case."""
    for name, value in options.items():
        is_valid, expected = _RULES.get(name.lower()) or more_rules[name.lower()]
        if not is_valid(value):
            raise ConfigError(f"{name}={value!r:.200} is not valid: pass {expected}")


class TaskOptions(TypedDict, total=False):
    """The options of `Tasks.task`."""

    name: str
    queue_name: str
    priority: int
    retries: int
    backoff: Backoff | float
    timeout: float | None
    cron: str
    timezone: str


class _Decorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> "Task[P, R]": ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> "Task[P, R]": ...


class _ContextDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[Concatenate[TaskContext, P], Coroutine[Any, Any, R]], /) -> "Task[P, R]": ...
    @overload
    def __call__(self, function: Callable[Concatenate[TaskContext, P], R], /) -> "Task[P, R]": ...


class Tasks:
    """The tasks of an application. Create it at the top level of a module, where workers find it.

    The store is opened on first use. Threads and forked processes may share this object.

    Args:
        target: The path of a store, or the `kafka://` URL of a kafkalite server or a replicated store.
        config: The `config` of `kafkalite.connect`: store settings, or connection settings for a URL.
        prefix: The start of the topics' names, and the name of the share group. Applications that share a store need
            different ones.
        queues: Queues that `Task.using` may name, in addition to "default" and those of the decorators.
        result_ttl: How long a finished task is kept. Unfinished tasks never expire.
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
        self._tasks: dict[str, Task[..., Any]] = {}
        self._schedules: list[Schedule] = []
        self._stopper = Stopper()

    def __repr__(self) -> str:
        return f"<Tasks of {self._connection.location!r}>"

    @property
    def task_store(self) -> TaskStore:
        """The tasks' topics, for kafkalite's own commands. This is internal, and can change without notice."""
        return self._connection.open()

    @property
    def store(self) -> Store:
        """The open store, for your own topics and transactions."""
        return self.task_store.store

    @property
    def astore(self) -> aio.Store:
        """The same store for asyncio."""
        return self.task_store.astore

    def close(self) -> None:
        """Close the store. The next use opens it again. In a worker and in `testing`, this does nothing."""
        if not self._connection.is_pinned:
            self._connection.close()

    @overload
    def task(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> "Task[P, R]": ...
    @overload
    def task(self, function: Callable[P, R], /) -> "Task[P, R]": ...
    @overload
    def task(self, /, *, takes_context: Literal[False] = False, **options: Unpack[TaskOptions]) -> _Decorator: ...
    @overload
    def task(self, /, *, takes_context: Literal[True], **options: Unpack[TaskOptions]) -> _ContextDecorator: ...
    def task(self, function: Any = None, /, *, takes_context: bool = False, **options: Any) -> Any:
        """Declare a function, plain or `async def`, as a task: `@app.task` or `@app.task(retries=3)`.

        Its arguments and its return value are stored as JSON, and converted by its annotations.

        Args:
            function: The function, if the decorator is used without parentheses.
            takes_context: Whether its first argument is a `TaskContext`.
            **options: `name`, by default the function's module and name. `queue_name`, "default" by default.
                `priority`, -100 to 100, of which only the sign counts. `retries`, how many times to run it again after
                an exception or a timeout, 0 by default. `backoff`, the delays between attempts, as a `Backoff` or in
                seconds. `timeout`, the seconds after which an async task is canceled, or a blocking one's worker is
                replaced. `cron`, an expression such as "0 3 * * *", with an optional first field for seconds.
                `timezone`, the IANA time zone of `cron`, "UTC" by default.

        Returns:
            The `Task`, or a decorator that returns it.

        Raises:
            ConfigError: An option is not valid, the name is taken, or the function cannot be a task.
        """
        if unknown := options.keys() - TaskOptions.__optional_keys__:
            raise ConfigError(f"a task has no option {min(unknown)!r}: use {', '.join(TaskOptions.__annotations__)}")
        check_options(**options)
        if function is None:
            return partial(self.task, takes_context=takes_context, **options)
        _check_function(function, takes_context=takes_context, is_periodic="cron" in options)
        task: Task[..., Any] = Task(self, function, takes_context, options)
        if task.name in self._tasks:
            raise ConfigError(f"there already is a task {task.name!r}: rename the function, or pass name=")
        if "cron" in options:
            new_task = lambda due: task.using(run_after=due)._new_state((), {})  # noqa: E731
            self._schedules.append(Schedule(task.name, options["cron"], options.get("timezone", "UTC"), new_task))
        self._tasks[task.name], self._queues[options.get("queue_name", "default")] = task, None
        return task

    def get_result(self, task_id: str) -> "TaskResult[Any]":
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
        """Count the tasks, without reading the successful ones.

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
            queues: The queues to run. By default, those of this application, and any others that have tasks now.
            burst: Return once no task is due or waits for a retry.
            max_jobs: Replace a worker with a new process after this many tasks. `None` means no limit.
            reload: Run this program again whenever a Python file below the working directory changes.
            imports: Modules that each worker imports first, in addition to those that define tasks.
            begin: A function that each worker calls after its imports. The default is `logging.basicConfig`.

        Returns:
            With `burst`, the tasks that are still READY because the workers could not run them.

        Raises:
            ConfigError: An argument is not valid, or workers cannot import this object.
            WorkerError: Workers cannot start.
        """
        check_options(queues=queues)
        known = [*self._queues, *self.task_store.other_queues(self._queues)]
        if unknown := set(queues) - set(known):
            raise ConfigError(f"there is no queue {min(unknown)!r}: pass some of {known}")
        modules = list(dict.fromkeys(task.func.__module__ for task in self._tasks.values()))
        module, name = self._import_path(modules)
        start = partial(_start_worker, module, name, self._connection)
        begin = partial(_import_all, [*imports, module, *modules], begin or logging.basicConfig)
        return pool.run(
            self.task_store, start, queues or known, schedules=self._schedules, burst=burst, workers=workers,
            concurrency=concurrency, max_jobs=max_jobs, reload=reload, begin=begin,
            max_crashes=self._limits.max_lost_workers, stopper=self._stopper,
        )  # fmt: skip

    def stop(self) -> None:
        """Make `run` return once the running tasks have finished. This call does not wait for that.

        It stops all pools of this object in this process. If there is none, it stops the next one, whose thread may
        just be starting. Any thread or signal handler may call it.
        """
        self._stopper.stop()

    def _import_path(self, first: list[str]) -> tuple[str, str]:
        for module in [*first, *sys.modules]:
            for name, value in list(getattr(sys.modules.get(module), "__dict__", {}).items()):
                if value is self or (type(value) is Task and value._app is self):
                    return module, name
        raise ConfigError(f"workers cannot import {self!r}: assign it to a name at the top level of a module")

    @contextmanager
    def testing(self) -> Iterator[Self]:
        """Use a new, temporary store for a `with` block, so that a test leaves nothing in the real one.

        Topics that were opened before the block belong to the real store, so `append` and new transactions refuse
        them. A producer that is already open, and other connections to that store, still write to it.

        Yields:
            This object. Call `run_due` to run the tasks that the test has enqueued.
        """
        real = self._connection
        reason = f"{real.location} is the real store: inside testing(), open the topic again with app.store.topic()"
        self._connection = Connection(":memory:", None, real.prefix, real.result_ttl)
        self._connection.is_pinned = True
        try:
            with refusing_writes(real.open().store, reason) if real.is_open else nullcontext():
                yield self
        finally:
            temporary, self._connection = self._connection, real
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
        return self._runner().run_due(skip_delays=skip_delays)

    def _runner(self) -> Runner:
        return Runner(self.task_store, self._limits, self._prepare)

    def _prepare(self, state: TaskState, arguments: bytes) -> Call:
        if state.name not in self._tasks:
            raise LookupError(f"this worker has no task {state.name!r}: restart it with code that imports the task")
        return self._tasks[state.name]._call(arguments)


def _import_all(modules: list[str], begin: Callable[[], object]) -> None:
    """Import an application as a script would: in the main thread, without an event loop, and before any logging."""
    for one in modules:
        import_module(one)
    begin()


def _start_worker(module: str, name: str, connection: Connection) -> pool.Handler:
    """Give a worker the pool's connection, since the code on disk may name another store by now."""
    found = getattr(sys.modules[module], name)
    app: Tasks = found._app if isinstance(found, Task) else found
    if (app._connection.location, app._connection.prefix) != (connection.location, connection.prefix):
        app._connection = connection
    app._connection.is_pinned = True
    return app._runner().handle


def _check_function(function: Any, *, takes_context: bool, is_periodic: bool) -> None:
    name = getattr(function, "__qualname__", None)
    is_generator = inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)
    if not (callable(function) and name) or is_generator:
        raise ConfigError(f"{function!r} cannot be a task: pass a function without `yield`, and options by name")
    signature = inspect.signature(function)
    try:
        (signature.bind if is_periodic else signature.bind_partial)(*[None] * takes_context)
    except TypeError as error:
        raise ConfigError(
            f"{name}{signature} cannot be a task ({error}): with takes_context=True, the first parameter is the "
            "context, and with cron=, all others need defaults"
        ) from None


def _default_name(function: Callable[..., Any]) -> str:
    """Return a name that is the same whether the function's module is imported or is run as a script."""
    module = function.__module__
    if module in ("__main__", "__mp_main__"):
        main = sys.modules[module]
        module = main.__spec__.name if main.__spec__ else Path(getattr(main, "__file__", module)).stem
    return f"{module}.{function.__qualname__}"


class Task(Generic[P, R]):
    """A function that workers can run, returned by `Tasks.task`.

    Attributes:
        name: The name under which its calls are stored.
        func: The undecorated function, for calling it directly.
    """

    def __init__(self, app: Tasks, function: Callable[..., Any], takes_context: bool, options: dict[str, Any]) -> None:
        self.name: str = options.get("name") or _default_name(function)
        self.func = function
        self.__doc__ = function.__doc__
        self._app = app
        self._takes_context = takes_context
        self._options = options
        backoff = options.get("backoff", Backoff())
        self._backoff = backoff if isinstance(backoff, Backoff) else Backoff(backoff, 1, backoff, 0)
        self._signature = cache(partial(Signature, self.name, function, takes_context=takes_context))
        """Created on first use, because an annotation may name a class that is defined later."""

    def __repr__(self) -> str:
        return f"<Task {self.name}>"

    def using(
        self,
        *,
        run_after: datetime | timedelta | None = None,
        priority: int | None = None,
        queue_name: str | None = None,
        unique: str | None = None,
        transaction: Transaction | aio.Transaction | None = None,
    ) -> Self:
        """Choose how the task is enqueued. `None` leaves an option unchanged.

        Args:
            run_after: The earliest start: an aware `datetime`, or a `timedelta` after the call of `enqueue`.
            priority: -100 to 100. Positive priorities run first, and negative ones last.
            queue_name: One of the application's queues.
            unique: A key within this task's name. If a task with this key has not started, `enqueue` returns that one.
                Otherwise it adds one, which waits until the earlier one is finished.
            transaction: An open transaction of the application's store, such as `context.transaction`. The task exists
                only once that commits. With `unique`, the commit can raise `OffsetConflictError`.

        Returns:
            A copy of the task with these options.

        Raises:
            ConfigError: An option is not valid.
        """
        given = {name: value for name, value in locals().items() if name in _RULES and value is not None}
        check_options(**given)
        if queue_name is not None and queue_name not in self._app._queues:
            raise ConfigError(f"no worker would run queue_name={queue_name!r}: add it to Tasks(queues=[...])")
        task = copy.copy(self)
        task._options = self._options | given
        return task

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> "TaskResult[R]":
        """Store a call of the task, for a worker to run.

        Args:
            *args: Its positional arguments.
            **kwargs: Its keyword arguments.

        Returns:
            A handle for the task's status and return value.

        Raises:
            SerializationError: An argument is missing, is unknown, or does not match its annotation.
            ConfigError: An annotation is not supported.
            RecordTooLargeError: The arguments exceed 4 MiB.
            StoreFullError: Half of `max_store_bytes` is in use. The rest is kept for finishing the waiting tasks.
            OutcomeUnknownError: Over `kafka://`, no retry got a response. The task may still run.
        """
        if isinstance(tx := self._options.get("transaction"), aio.Transaction):
            raise ConfigError(f"the transaction of task {self.name} is asynchronous: use `await task.aenqueue()`")
        return self._add(self._new_state(args, kwargs), tx)

    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> "TaskResult[R]":
        """Store a call of the task without blocking the event loop. If this is canceled, the task may still run.

        Args:
            *args: Its positional arguments.
            **kwargs: Its keyword arguments.

        Returns:
            A handle for the task's status and return value.

        Raises:
            SerializationError: An argument is missing, is unknown, or does not match its annotation.
            ConfigError: An annotation is not supported.
            RecordTooLargeError: The arguments exceed 4 MiB.
            StoreFullError: Half of `max_store_bytes` is in use. The rest is kept for finishing the waiting tasks.
            OutcomeUnknownError: Over `kafka://`, no retry got a response. The task may still run.
        """
        add, tx = partial(self._add, self._new_state(args, kwargs)), self._options.get("transaction")
        if isinstance(tx, Transaction):  # in a thread, half of the task could be added when the transaction commits
            return add(tx)
        return await (self._app._connection.threads.call(partial(add, None)) if tx is None else tx.apply(add))

    def get_result(self, task_id: str) -> "TaskResult[R]":
        """Return the result of a call of this task, in any process.

        Args:
            task_id: The `id` of a `TaskResult`.

        Returns:
            A handle. This call does not read the store: using the handle raises `TaskNotFoundError` if the id is
            unknown, or belongs to a task with another name.
        """
        return TaskResult(self._app, task_id, self.name)

    def _new_state(self, args: Sequence[Any], kwargs: dict[str, Any]) -> TaskState:
        options = {name: value for name, value in self._options.items() if name in _STORED}
        if isinstance(options.get("run_after"), timedelta):
            options["run_after"] += now()
        return new_state(self.name, self._signature().encode_arguments(args, kwargs), **options)

    def _add(self, state: TaskState, tx: Transaction | None) -> "TaskResult[R]":
        return self.get_result(self._app.task_store.add(state, tx, is_exempt=tx is not None and tx in steps))

    def _call(self, arguments: bytes) -> Call:
        bound, get = self._signature().decode_arguments(arguments), self._options.get
        return Call(
            lambda context: self.func(*[context] * self._takes_context, *bound.args, **bound.kwargs),
            partial(self._signature().encode, "return"), get("retries", 0), self._backoff, get("timeout"),
        )  # fmt: skip


def _outlasting_outages(deadline: Deadline) -> suppress:
    return suppress(*([] if deadline.passed() else [KafkaTimeoutError]))


class TaskResult(Generic[R]):
    """A handle for one enqueued task. Each use reads the store, so there is nothing to refresh.

    Attributes:
        id: The task's id, which cannot be guessed. Pass it to `get_result` in any process.
    """

    def __init__(self, app: Tasks, task_id: str, name: str | None = None) -> None:
        self.id = task_id
        self._app = app
        self._name = name

    def __repr__(self) -> str:
        return f"<TaskResult {self.id}>"

    @property
    def state(self) -> TaskState:
        """The task's current state, with its times and tracebacks. Raises `TaskNotFoundError`."""
        return self._checked(self._app.task_store.get(self.id))

    @property
    def status(self) -> Status:
        """The current status: "READY", "RUNNING", "SUCCESSFUL" or "FAILED". Raises `TaskNotFoundError`."""
        return self.state.status

    def get(self, timeout: float | None = None) -> R:
        """Wait until the task is finished. The commit of its result wakes this call.

        Args:
            timeout: Seconds to wait. `None` waits forever.

        Returns:
            The task's return value, converted by its annotation.

        Raises:
            TaskFailedError: The task has failed, or was canceled.
            TaskNotFoundError: The id is unknown, or the result has expired.
            TimeoutError: The task is not finished yet, or a server has not responded 3 seconds after the timeout.
        """
        check_timeout(timeout)
        if timeout is None or not _is_seconds(timeout) or not self._app._connection.location.startswith("kafka://"):
            return self._wait(Deadline(timeout))
        # A lookup on a server has no timeout of its own.
        return DedicatedThread().begin(partial(self._wait, Deadline(timeout))).result(timeout + SERVER_SECONDS)

    def _wait(self, deadline: Deadline) -> R:
        while True:
            with _outlasting_outages(deadline):
                if not isinstance(found := self._look_up(deadline), Unfinished):
                    return self._value(found)
                self._app.task_store.wait(found, min(deadline.left(), RECHECK_SECONDS))

    async def aget(self, timeout: float | None = None) -> R:
        """Wait until the task is finished, without a thread. The commit of its result wakes this call.

        Args:
            timeout: Seconds to wait. `None` waits forever.

        Returns:
            The task's return value, converted by its annotation.

        Raises:
            TaskFailedError: The task has failed, or was canceled.
            TaskNotFoundError: The id is unknown, or the result has expired.
            TimeoutError: The task is not finished yet, or a server has not responded 3 seconds after the timeout.
        """
        check_timeout(timeout)
        look_up = partial(self._look_up, deadline := Deadline(timeout))
        async with asyncio.timeout(None if timeout is None else timeout + SERVER_SECONDS):
            while True:
                with _outlasting_outages(deadline):
                    found = await self._app._connection.threads.call_unless_canceled(look_up, READS)
                    if not isinstance(found, Unfinished):
                        return self._value(found)
                    await self._app.task_store.wait_async(found, min(deadline.left(), RECHECK_SECONDS))

    def cancel(self) -> bool:
        """Cancel the task if it is READY. It becomes FAILED, with a `TaskCanceledError`.

        Returns:
            True if this call canceled the task, which will then not start. False if it is running or finished.

        Raises:
            TaskNotFoundError: The id is unknown, or the result has expired.
        """
        return self._app.task_store.cancel(self.state.id)

    async def acancel(self) -> bool:
        """Cancel the task if it is READY. It becomes FAILED, with a `TaskCanceledError`.

        Returns:
            True if this call canceled the task, which will then not start. False if it is running or finished.

        Raises:
            TaskNotFoundError: The id is unknown, or the result has expired.
        """
        return await self._app._connection.threads.call(self.cancel)

    def retry(self) -> "TaskResult[R] | None":
        """Make a FAILED task READY now, with all of its attempts. It keeps its id and its errors.

        Returns:
            The task that will run, or `None` if this one is not FAILED. If another task with the same unique key has
            not started, that one is returned, and nothing changes.

        Raises:
            TaskNotFoundError: The id is unknown, or the result has expired.
        """
        task_id = self._app.task_store.retry(self.state.id)
        return None if task_id is None else TaskResult(self._app, task_id, self._name)

    def _checked(self, state: TaskState | None) -> TaskState:
        if state is None or (self._name and state.name not in (self._name, UNKNOWN_NAME)):
            raise TaskNotFoundError(
                f"there is no {self._name or 'such'} task with the id {self.id!r:.80}: its result may have expired, or "
                "its transaction has not committed"
            )
        return state

    def _look_up(self, deadline: Deadline) -> TaskState | Unfinished:
        """Return the final state, or the one whose change to wait for."""
        while not (found := self._app.task_store.unfinished(self.id)) or found.state.is_finished:
            if (state := self.state).is_finished:
                return state
        state = self._checked(found.state)
        if deadline.passed():
            hint = state.reason or ("wait longer" if state.started_at or state.run_after else "is a worker running?")
            raise TimeoutError(f"{state} is still {state.status}: {hint}")
        return found

    def _value(self, state: TaskState) -> R:
        if state.status == "FAILED":
            error = TaskFailedError(f"{state} failed: {state.reason}")
            error.add_note(log_text(state.errors[-1].traceback.rstrip()))
            raise error
        task = self._app._tasks.get(state.name)
        value: R = (
            task._signature().decode("return", state.return_value) if task else json.loads(bytes(state.return_value))
        )
        return value
