"""The backend that Django calls."""

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from asgiref.sync import sync_to_async
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.utils.asyncio import async_unsafe

from kafkalite.contrib.django import compat, loading, on_commit, testcases
from kafkalite.contrib.django.options import parse_options
from kafkalite.contrib.django.schedules import load_schedule
from kafkalite.contrib.django.stores import SharedStore
from kafkalite.errors import ConfigError
from kafkalite.tasks.state import new_state
from kafkalite.tasks.task_store import TaskStore

if TYPE_CHECKING:
    from kafkalite.tasks.runner import Runner


class KafkaliteBackend(compat.tasks.backends.base.BaseTaskBackend):  # type: ignore[misc]
    """A task backend on a kafkalite store. `manage.py kafkalite_worker` runs its tasks.

    Its `OPTIONS` are:

    - `STORE`: the path of the store, or a `kafka://` URL of a kafkalite server or a replicated store. Required.
    - `CONFIG`: the `config` of `kafkalite.connect`: store settings, or connection settings for a URL.
    - `TASK_MODULES`: a list of the modules or packages with tasks that are not part of an installed app.
    - `CRON`: periodic tasks, as in `{"nightly": {"TASK": "shop.tasks.clean_up", "SCHEDULE": "0 3 * * *"}}`. An entry
      may also have `ARGS`, `KWARGS` and `TIME_ZONE`. The default time zone is the site's.
    - `ENQUEUE_ON_COMMIT`: whether a task that is enqueued inside `atomic()` waits for the commit. The default is True.
    - `RESULT_TTL`: a `timedelta`, for how long successful tasks are kept. The default is seven days.
    - `MAX_ATTEMPTS`: how often a task may start if it raises `RetryAfter`, 1 to 100. The default is 5.
    - `MAX_LOST_WORKERS`: a task fails once this many workers have died while they ran it, 1 to 100. The default is 5.
    - `MAX_BLOCKED_TIME`: a `timedelta`, after which a task that workers cannot import fails. The default is seven days.
    - `PREFIX`: the start of the topics' names, and the name of the share group. The default is "django.ALIAS".

    Raises:
        ImproperlyConfigured: An option is unknown or not valid.
    """

    supports_async_task = True
    supports_defer = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        try:
            self._options = parse_options(alias, self.options)
        except ConfigError as error:
            raise ImproperlyConfigured(f"task backend {alias!r}: {error}") from None
        self._store = SharedStore(self._options)

        # Each API needs tasks of its own class, unless a subclass of this backend has chosen another.
        self.api = compat.api_of_caller()
        self.task_class: Any
        if self.task_class is compat.tasks.base.Task:
            self.task_class = self.api.base.Task

    @property
    def task_store(self) -> TaskStore:
        """The tasks' topics, opened on first use. This is internal, and can change without notice."""
        return self._store.open()

    def check(self, **_: object) -> Iterator[Any]:
        """Run Django's system checks. This imports the tasks in `CRON`, but does not open the store."""
        if self._store.has_relative_path:
            text = f"STORE of task backend {self.alias!r} is a relative path, so it depends on the working directory."
            yield checks.Warning(text, hint=f"Use BASE_DIR / {self._options.location!r}.", id="kafkalite.W001")

        for name in self._options.cron:
            try:
                load_schedule(self.alias, self._options, name)
            except ConfigError as error:
                yield checks.Error(str(error), id="kafkalite.E001")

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
            InvalidTask: The task is not valid, or its module is in neither an installed app nor `TASK_MODULES`.
            TypeError: An argument is missing, is unknown, or cannot be converted to JSON.
            RecordTooLargeError: The arguments exceed 4 MiB.
            KafkaliteError: The commit failed. After `OutcomeUnknownError`, the task may still run.
        """
        self.validate_task(task)
        self._check_importable(task)
        loading.check_arguments(task, args, kwargs)

        arguments = compat.encode([args, kwargs])
        state = new_state(
            task.module_path,
            arguments,
            priority=int(task.priority),
            queue_name=task.queue_name,
            run_after=task.run_after,
        )
        result = compat.result_of(self, state, arguments, task)

        databases = on_commit.databases_in_atomic() if self._options.enqueue_on_commit else []
        on_commit.PendingTask(self._store, state, result, sender=type(self)).store_after(databases)
        return result

    def get_result(self, result_id: str) -> Any:
        """Look up a task's current status, in any process. This does not import the task's module.

        Args:
            result_id: The `id` of a `TaskResult`.

        Returns:
            The `TaskResult`.

        Raises:
            TaskResultDoesNotExist: There is no such task, its transaction was rolled back, or its result has expired.
        """
        pending = on_commit.find_pending(self._store, result_id)
        state = pending.state if pending else self.task_store.get(result_id)
        if state is None:
            raise self.api.exceptions.TaskResultDoesNotExist(result_id)
        return compat.result_of(self, state, self.task_store.arguments(state))

    def cancel(self, result_id: str) -> bool:
        """Cancel a task that is READY or RUNNING. It becomes FAILED, with a `TaskCanceledError`. No signal is sent.

        A running task stays RUNNING until its code has stopped. What it has committed to a database remains.

        Args:
            result_id: The `id` of a `TaskResult`.

        Returns:
            True if this call canceled the task. False if the task is finished or does not exist.
        """
        testcases.store_pending_tasks()
        pending = on_commit.find_pending(self._store, result_id)
        if pending and pending.cancel():
            return True

        is_canceled = self.task_store.cancel(result_id)

        # In `setUpTestData`, this call carries the cancellation over to each test.
        testcases.store_pending_tasks()
        return is_canceled

    async def acancel(self, result_id: str) -> bool:
        """Cancel a task that is READY or RUNNING. It becomes FAILED, with a `TaskCanceledError`. No signal is sent.

        A running task stays RUNNING until its code has stopped. What it has committed to a database remains.

        Args:
            result_id: The `id` of a `TaskResult`.

        Returns:
            True if this call canceled the task. False if the task is finished or does not exist.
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
        testcases.store_pending_tasks()
        attempt_count = self._runner().run_due(skip_delays=skip_delays)
        while testcases.store_pending_tasks():
            attempt_count += self._runner().run_due()
        return attempt_count

    def _check_importable(self, task: Any) -> None:
        """Refuse a task that no worker would find by its name."""
        path = task.module_path
        imported = compat.find_imported_task(path)
        if imported is None or imported.func is not task.func:
            message = f"workers cannot import {path!r}: put @task above a top-level function and its other decorators"
            raise compat.invalid_task_error(self.api, message)

        try:
            loading.check_allowed(path, self._options.task_modules)
        except ImportError as error:
            raise compat.invalid_task_error(self.api, str(error)) from None

    def _runner(self, timeout: float | None = None) -> "Runner":
        # These import the pool, which a process that only enqueues does not need.
        from kafkalite.contrib.django.calling import Caller  # noqa: PLC0415
        from kafkalite.tasks.runner import Runner  # noqa: PLC0415

        caller = Caller(self, self._options, timeout)
        return Runner(self.task_store, self._options.limits, caller.prepare, caller.on_finished)
