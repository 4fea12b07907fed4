"""How a `Runner` calls Django's tasks, and sends the signals `task_started` and `task_finished`."""

from contextlib import suppress
from functools import partial
from typing import Any

from kafkalite.contrib.django import compat, loading, testcases
from kafkalite.contrib.django.options import Options
from kafkalite.tasks import TaskContext, TaskState
from kafkalite.tasks.call import Call
from kafkalite.tasks.decorators import detecting_refusal


class Caller:
    """The callbacks of a `Runner` for one `KafkaliteBackend`."""

    def __init__(self, backend: Any, options: Options, timeout: float | None) -> None:
        self._backend = backend
        self._options = options
        self._timeout = timeout

    def prepare(self, state: TaskState, arguments: bytes) -> Call:
        """Import a task, and check its arguments, which may come from other code. An exception blocks the task."""
        task = loading.import_task(state.name, self._options.task_modules)
        args, kwargs = compat.decode(arguments)
        loading.check_arguments(task, args, kwargs)

        return Call(
            function=partial(self._call, task, arguments),
            encode=compat.encode,
            retries=self._options.max_attempts - 1,
            backoff=None,
            timeout=self._timeout,
        )

    def on_finished(self, state: TaskState, error: BaseException | None) -> None:
        """Send `task_finished`. Its receivers get a task's exception from `sys.exc_info()`."""
        if error is None:
            self._send_finished(state)
            return

        # If the task has failed in other workers, this one may not have imported it yet.
        with suppress(BaseException):
            loading.import_task(state.name, self._options.task_modules)

        try:
            raise error
        except BaseException:  # noqa: BLE001
            self._send_finished(state)

    def _call(self, task: Any, arguments: bytes, context: TaskContext) -> object:
        """Send `task_started`, and call a Django task with its stored arguments. Return its value."""
        api = compat.api_of(task)
        enqueued_task = compat.as_enqueued(self._backend, context.state, task)
        result = compat.result_of(self._backend, context.state, arguments, enqueued_task)
        api.signals.task_started.send(type(self._backend), task_result=result)

        args = result.args
        if task.takes_context:
            args = [api.TaskContext(task_result=result), *args]

        # `call` also waits for an async task, whose queries then run in this thread. On the runner's event loop, all
        # tasks would share the connections of another thread, which nothing would roll back or close.
        with detecting_refusal(task.func), testcases.containing_database_errors():
            return enqueued_task.call(*args, **result.kwargs)

    def _send_finished(self, state: TaskState) -> None:
        # The outcome is stored. Neither invalid stored arguments nor a receiver's `sys.exit()` may stop the worker.
        with suppress(BaseException):
            result = compat.result_of(self._backend, state, self._backend.task_store.arguments(state))
            signal = compat.api_of(result.task).signals.task_finished
            signal.send_robust(type(self._backend), task_result=result)
