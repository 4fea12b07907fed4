"""The backend that Django calls: its options, enqueuing on commit, and how a `Runner` calls its tasks.

Django creates a backend for each thread and each asynchronous context, so the open stores belong to the process.

Under a test runner, each test gets temporary stores instead. Django has no public hook for that: both its runner and
pytest-django call `setup_test_environment`, and a test ends with `_post_teardown`, or when pytest names another one.
"""

import inspect
import os
import sys
import threading
import traceback
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache, partial
from typing import Any, Final, cast
from weakref import finalize

from asgiref.sync import sync_to_async
from django import conf, db
from django.core import checks, exceptions, signals
from django.db.models.signals import post_migrate
from django.utils.asyncio import async_unsafe
from django.utils.module_loading import import_string

from kafkalite.contrib.django import compat
from kafkalite.errors import ConfigError, TaskCanceledError
from kafkalite.tasks import TaskContext, TaskState, runner
from kafkalite.tasks.options import check_options
from kafkalite.tasks.state import failed
from kafkalite.tasks.task_store import RESULT_TTL, Connection, TaskStore, new_state, topic_part

DEFAULTS: Any = {"STORE": None, "CONFIG": {}, "RESULT_TTL": RESULT_TTL, "MAX_ATTEMPTS": 5, "ENQUEUE_ON_COMMIT": True}
LIMITS: Final = {name.upper(): value for name, value in runner.Limits()._asdict().items()}
RULES: Final = {
    "store": (lambda it: it and isinstance(it, str | os.PathLike), "a path or a kafka:// URL"),
    "config": (lambda it: isinstance(it, Mapping), "a dict"),
    "max_attempts": (lambda it: type(it) is int and 1 <= it <= 100, "1 to 100"),
    "enqueue_on_commit": (lambda it: isinstance(it, bool), "True or False"),
}

stores: Final[dict[object, Connection]] = {}
_test_stores: Final[dict[object, Connection]] = {}
_uncommitted: Final[dict[str, "_Uncommitted"]] = {}


class KafkaliteBackend(compat.tasks.backends.base.BaseTaskBackend):  # type: ignore[misc]
    """A task backend on a kafkalite store. `manage.py kafkalite_worker` runs its tasks.

    Its `OPTIONS` are:

    - `STORE`: the path of the store, or a `kafka://` URL of a kafkalite server or a replicated store. Required.
    - `CONFIG`: the `config` of `kafkalite.connect`: store settings, or connection settings for a URL.
    - `ENQUEUE_ON_COMMIT`: whether a task that is enqueued inside `atomic()` waits for the commit. The default is True.
    - `RESULT_TTL`: a `timedelta`, for how long results are kept. The default is seven days.
    - `MAX_ATTEMPTS`: how often a task may start if it raises `RetryAfter`, 1 to 100. The default is 5.
    - `MAX_LOST_WORKERS`: a task fails once this many workers have died while they ran it, 1 to 100. The default is 5.
    - `MAX_BLOCKED_TIME`: a `timedelta`, after which a task that workers cannot import fails. The default is seven days.
    - `PREFIX`: the start of the topics' names, and the name of the share group. The default is "django.ALIAS".

    Raises:
        ImproperlyConfigured: An option is unknown or not valid.
    """

    supports_defer = supports_async_task = supports_get_result = supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        known = DEFAULTS | LIMITS | {"PREFIX": f"django.{topic_part(alias)[-108:]}"}
        self._options = given = {**known, **self.options}
        try:
            if unknown := given.keys() - known.keys():
                raise ConfigError(f"there is no option {min(unknown)!r}: use {', '.join(known)}")
            for name, value in given.items():
                if name.lower() not in RULES:
                    check_options(**{name: value})
                    continue
                is_valid, expected = cast("Any", RULES[name.lower()])
                if not is_valid(value):
                    raise ConfigError(f"{name}={value!r:.200} is not valid: pass {expected}")
        except ConfigError as error:
            raise exceptions.ImproperlyConfigured(f"task backend {alias!r}: {error}") from None
        self.location, self._limits = os.fspath(given["STORE"]), runner.Limits(*(given[name] for name in LIMITS))
        self._key = self.location, repr(given["CONFIG"]), given["PREFIX"], given["RESULT_TTL"]
        self._wanted = Connection(self.location, given["CONFIG"], given["PREFIX"], given["RESULT_TTL"])
        # Only the caller tells which of the two APIs this instance is for.
        callers = (frame.f_globals.get("__name__") for frame, _ in traceback.walk_stack(inspect.currentframe()))
        self.api = compat.api_named(next((name for name in callers if name in compat.PACKAGES), compat.PACKAGE))
        self.task_class: Any = self.api.base.Task if self.task_class is compat.tasks.base.Task else self.task_class

    @property
    def task_store(self) -> TaskStore:
        """The tasks' topics, opened on first use. This is internal, and can change without notice."""
        return self._connection().open()

    def check(self, **_: object) -> Iterator[Any]:
        """Warn of a relative path, for Django's system checks. This does not open the store."""
        if self.location != self._wanted.location:
            text = f"STORE of task backend {self.alias!r} is a relative path, so it depends on the working directory."
            yield checks.Warning(text, hint=f"Use BASE_DIR / {self.location!r}.", id="kafkalite.W001")

    def validate_task(self, task: Any) -> None:
        """Check a task by the rules, and with the exceptions, of the API that has created this backend."""
        self.api.backends.base.BaseTaskBackend.validate_task(self, task)

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Store a task. Inside `atomic()`, check it now, and store it once every open transaction has committed.

        Args:
            task: The `Task`.
            args: Its positional arguments.
            kwargs: Its keyword arguments.

        Returns:
            A `TaskResult` with the status READY.

        Raises:
            InvalidTask: The task is not valid, or workers cannot import it.
            TypeError: An argument is missing, is unknown, or cannot be converted to JSON.
            RecordTooLargeError: The arguments exceed 4 MiB.
            KafkaliteError: The commit failed. After `OutcomeUnknownError`, the task may still run.
        """
        self.validate_task(task)
        if getattr(compat.declared(path := task.module_path), "func", None) is not task.func:
            kind = getattr(self.api.exceptions, "InvalidTask", None) or self.api.exceptions.InvalidTaskError
            raise kind(f"workers cannot import {path!r}: put @task above a top-level function and its other decorators")
        _check_call(task.func, task.takes_context + len(args), *kwargs)
        data = compat.encode([args, kwargs])
        state = new_state(path, data, priority=int(task.priority), queue_name=task.queue_name, run_after=task.run_after)
        return _Uncommitted(self, state, compat.result_of(self, state, data, task)).result

    def get_result(self, result_id: str) -> Any:
        """Look up a task's current status, in any process. This does not import the task's module.

        Args:
            result_id: The `id` of a `TaskResult`.

        Returns:
            The `TaskResult`.

        Raises:
            TaskResultDoesNotExist: There is no such task, its transaction was rolled back, or its result has expired.
        """
        if not (state := new.state if (new := self._waiting(result_id)) else self.task_store.get(result_id)):
            raise self.api.exceptions.TaskResultDoesNotExist(result_id)
        return compat.result_of(self, state, self.task_store.arguments(state))

    def cancel(self, result_id: str) -> bool:
        """Cancel a task that is READY. It becomes FAILED, with a `TaskCanceledError`. No signal is sent.

        Args:
            result_id: The `id` of a `TaskResult`.

        Returns:
            True if this call canceled the task, which will then never start. False if the task is running, is finished
            or does not exist.
        """
        _commit_test_case()
        if new := self._waiting(result_id):
            with new.lock:
                if self._waiting(result_id) and not new.state.is_finished:
                    new.state = failed(new.state, TaskCanceledError("the task was canceled"))
                    return True
        is_canceled = self.task_store.cancel(result_id)
        _commit_test_case()
        return is_canceled

    async def acancel(self, result_id: str) -> bool:
        """Cancel a task that is READY. It becomes FAILED, with a `TaskCanceledError`. No signal is sent.

        Args:
            result_id: The `id` of a `TaskResult`.

        Returns:
            True if this call canceled the task, which will then never start. False if the task is running, is finished
            or does not exist.
        """
        return bool(await sync_to_async(self.cancel)(result_id))

    @async_unsafe  # type: ignore[untyped-decorator]
    def run_due(self, *, skip_delays: bool = False) -> int:
        """Run the tasks that are due in this thread, and those that they enqueue. This is for tests.

        The transaction of a `TestCase` counts as committed. A task's exception is stored in its result, as in a worker.

        Args:
            skip_delays: Also run the tasks that are now waiting for `run_after` or for a retry.

        Returns:
            The number of attempts.
        """
        counts: list[int] = []
        while _commit_test_case() or not counts:
            counts.append(self._runner().run_due(skip_delays=skip_delays and not counts))
        return sum(counts)

    def _connection(self) -> Connection:
        """Return the shared connection. A test gets a real store only if it has overridden `TASKS` with its own."""
        if hasattr(getattr(sys.modules.get("django.test.utils"), "_TestState", None), "saved_data"):
            site = conf.settings._wrapped
            while hasattr(getattr(site, "default_settings", None), "is_overridden"):
                site = site.default_settings
            if os.path.realpath(self.location) not in _locations(conf.settings) - _locations(site):
                _begin_test(os.getpid(), os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0])
                return _test_stores.setdefault(self._key, Connection(":memory:", None, *self._key[2:]))
        return stores.setdefault(self._key, self._wanted)

    def _waiting(self, result_id: str) -> "_Uncommitted | None":
        new = _uncommitted.get(result_id)
        return new if new and new.backend._key == self._key and new.stored_in is not self.task_store else None

    def _runner(self, timeout: float | None = None) -> runner.Runner:
        return runner.Runner(self.task_store, self._limits, partial(self._prepare, timeout), self._finished)

    def _prepare(self, timeout: float | None, state: TaskState, arguments: bytes) -> runner.Call:
        """Import a task. Anything else is refused, so that whoever can write to the store cannot call any function."""
        if not (api := compat.api_of(type(task := import_string(state.name)))):  # type: ignore[arg-type]
            raise ImportError(f"{state.name!r} is not a task")
        args, kwargs = compat.decode(arguments)
        _check_call(task.func, task.takes_context + len(args), *kwargs)  # newer code may have enqueued it

        def call(context: TaskContext) -> object:
            it = compat.result_of(self, context.state, arguments, compat.restored(self, state, task))
            api.signals.task_started.send(type(self), task_result=it)
            with _as_in_a_worker(inspect.unwrap(task.func)):
                return it.task.call(*[api.TaskContext(task_result=it)] * task.takes_context, *it.args, **it.kwargs)

        return runner.Call(call, compat.encode, self._options["MAX_ATTEMPTS"] - 1, None, timeout)

    def _finished(self, state: TaskState, error: BaseException | None) -> None:
        """Send `task_finished` while the task's exception is being raised, which is how receivers get it."""
        with suppress(BaseException):  # the task's exception; or the stored arguments are not valid
            try:
                if error is not None:
                    with suppress(BaseException):  # only its lost workers may have imported it
                        import_string(state.name)
                    raise error
            finally:
                result = compat.result_of(self, state, self.task_store.arguments(state))
                compat.api_of(result.task.__class__).signals.task_finished.send_robust(type(self), task_result=result)


class _Uncommitted:
    """A new task. Django reports no rollback, but it drops the `on_commit` hooks, and a finalizer notices that.

    A task of `setUpTestData` outlives a test, and is stored again in the temporary store of the next one.
    """

    def __init__(self, backend: KafkaliteBackend, state: TaskState, result: Any) -> None:
        self.backend, self.state, self.result, self.lock = backend, state, result, threading.Lock()
        self.stored_in: TaskStore | None = None
        self._open = set(_in_atomic() if backend._options["ENQUEUE_ON_COMMIT"] else ())
        for one in self._open:
            _uncommitted[state.id] = self
            one.on_commit(hook := partial(_Uncommitted.committed, self, one))
            finalize(hook, lambda it: (it in self._open or not self._open) and _uncommitted.pop(state.id, None), one)
        self.committed()

    def committed(self, database: Any = None) -> bool:
        """Store the task if it has waited only for this database. Return whether this call did."""
        with self.lock:
            self._open.discard(database)
            if self._open or self.stored_in is (tasks := self.backend.task_store):
                return False
            try:
                tasks.save(self.state, -1) if self.state.is_finished else tasks.add(self.state)
            finally:
                self.stored_in = tasks
        signal = compat.api_of(self.result.task.__class__).signals.task_enqueued
        # An exception in a hook would make Django drop the later ones, with their tasks.
        (signal.send_robust if database else signal.send)(type(self.backend), task_result=self.result)
        return True


@lru_cache(1024)
def _check_call(function: Any, count: int, *names: str) -> None:
    """Raise `TypeError` unless a function takes these arguments. What it wraps may differ: decorators can add some."""
    inspect.signature(function, follow_wrapped=False).bind(*range(count), **dict.fromkeys(names))


def _in_atomic() -> list[Any]:
    """Return the databases that will run hooks on commit. Without `AUTOCOMMIT`, Django never does."""
    return [c for c in db.connections.all(initialized_only=True) if c.atomic_blocks and c.settings_dict["AUTOCOMMIT"]]


def _in_test_case() -> list[Any]:
    return [one for one in _in_atomic() if one.atomic_blocks[-1]._from_testcase]


@contextmanager
def _as_in_a_worker(function: Any) -> Iterator[None]:
    """Keep a task's database error from breaking a `TestCase`, and notice if an undecorated function was not called."""
    savepoints = {one: one.savepoint() for one in _in_test_case()}
    try:
        yield
    except Exception as error:
        for one, savepoint in savepoints.items():
            if one.needs_rollback:
                one.set_rollback(False)
                one.savepoint_rollback(savepoint)
        code, frames = getattr(function, "__code__", None), traceback.walk_tb(error.__traceback__)
        is_refusal = code and type(error) is TypeError and str(error).startswith(f"{function.__qualname__}() ")
        if is_refusal and all(frame.f_code is not code for frame, _ in frames):
            raise runner.NotCalledError(error) from error
        raise


def _commit_test_case() -> int:
    """Run this module's hooks in the transactions of a `TestCase`. Return the number of tasks that they have stored."""
    count = 0
    for one, hook in [(c, it[1]) for c in _in_test_case() for it in c.run_on_commit]:
        if getattr(hook, "func", None) is _Uncommitted.committed:
            count += hook()
            if len(one.atomic_blocks) == 1 and (new := hook.args[0]).stored_in and not new.state.is_finished:
                new.state = new.stored_in.outcome(new.state)  # what `setUpTestData` has done holds for every test
    return count


def _locations(site: Any) -> set[str]:
    return {os.path.realpath(str(one.get("OPTIONS", {}).get("STORE"))) for one in getattr(site, "TASKS", {}).values()}


@lru_cache(1)
def _begin_test(*_: object) -> None:
    """Discard the temporary stores whenever the arguments change, and after each of Django's test cases."""
    _close(_test_stores)
    sys.modules["django.test"].SimpleTestCase._post_teardown = lambda _: _close(_test_stores)  # Django's own is empty


def _close(connections: dict[object, Connection]) -> None:
    while connections:
        connections.popitem()[1].close()


signals.setting_changed.connect(lambda setting, **_: _close(stores) if setting == "TASKS" else None, weak=False)
post_migrate.connect(lambda **_: _close(_test_stores), weak=False)  # or the first test would get a migration's tasks
