"""`Task`: how a declared function is enqueued, and how a worker calls it."""

import inspect
import sys
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    Self,
)

import kafkalite
from kafkalite import Backoff, Transaction
from kafkalite.errors import ConfigError
from kafkalite.runtime import interrupts
from kafkalite.runtime.habits import AnswersHabits
from kafkalite.system.loop.threads import in_this_context
from kafkalite.tasks.context import TaskContext, task_transactions
from kafkalite.tasks.decorators import call_decorated
from kafkalite.tasks.options import check_options, is_async_transaction
from kafkalite.tasks.result import Application, TaskResult
from kafkalite.tasks.signature import Signature
from kafkalite.tasks.state import TaskState, new_state, now

if TYPE_CHECKING:
    from kafkalite.tasks.call import Call


DEFAULT_REQUESTED_RETRIES: Final = 4
"""Without the option `retries`, `RetryAfter` causes as many retries as in a pool, and other exceptions none."""
_STORED_OPTIONS: Final = {"queue_name", "priority", "unique", "run_after"}
"""The options that are part of a task's state. For the others, the worker's code decides."""


class Task[**P, R](metaclass=AnswersHabits):
    """A function that workers can run, returned by `Tasks.task`.

    Attributes:
        name: The name under which its calls are stored.
        func: The undecorated function, for calling it directly.
    """

    def __init__(
        self, app: Application, function: Callable[..., Any], takes_context: bool, options: dict[str, Any]
    ) -> None:
        _check_function(function)

        self.name: str = options.get("name") or _default_name(function)
        self.func = function
        self.__doc__ = function.__doc__
        self._app = app
        self._takes_context = takes_context
        self._options = options
        self._backoff = _as_backoff(options.get("backoff", Backoff()))
        self._discards_result: bool = options.get("discard_result", False)

        self._signature = Signature(self.name, function, takes_context=takes_context)
        if "cron" in options and (required := self._signature.required_parameters()):
            raise ConfigError(f"cron passes no arguments to task {self.name}: add defaults for {', '.join(required)}")

    def __repr__(self) -> str:
        return f"<Task {self.name}>"

    def using(
        self,
        *,
        run_after: datetime | timedelta | None = None,
        priority: int | None = None,
        queue_name: str | None = None,
        unique: str | None = None,
        transaction: "Transaction | kafkalite.aio.Transaction | None" = None,
    ) -> Self:
        """Choose how the task is enqueued. `None` leaves an option unchanged.

        Args:
            run_after: The earliest start: an aware `datetime`, or a `timedelta` after the call of `enqueue`.
            priority: -100 to 100. Positive priorities run first, and negative ones last.
            queue_name: One of the application's queues.
            unique: A key within this task's name. If a task with this key has not started, `enqueue` returns that one.
                Otherwise it adds one, which waits until the earlier one is finished. A task that cannot run is ignored.
            transaction: An open transaction of the application's store, such as `context.transaction`. The task exists
                only once that commits. Its unique key is resolved at that moment.

        Returns:
            A copy of the task with these options.

        Raises:
            ConfigError: An option is not valid.
        """
        options = {
            "run_after": run_after,
            "priority": priority,
            "queue_name": queue_name,
            "unique": unique,
            "transaction": transaction,
        }
        given = {name: value for name, value in options.items() if value is not None}
        check_options(**given)
        if queue_name is not None and queue_name not in self._app._queues:
            raise ConfigError(f"no worker would run queue_name={queue_name!r}: add it to Tasks(queues=[...])")

        # `copy.copy` would raise the error for pickling a task.
        task = object.__new__(type(self))
        vars(task).update(vars(self))
        task._options = self._options | given
        return task

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskResult[R]:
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
            TransactionStateError: The call is inside a transaction of this store, and would not be part of it.
        """
        tx = self._options.get("transaction")
        if is_async_transaction(tx):
            raise ConfigError(f"the transaction of task {self.name} is asynchronous: use `await task.aenqueue()`")
        return self._add(self._new_state(args, kwargs), tx)

    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskResult[R]:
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
            TransactionStateError: The call is inside a transaction of this store, and would not be part of it.
        """
        state = self._new_state(args, kwargs)
        tx = self._options.get("transaction")

        if is_async_transaction(tx):
            return await tx.apply(partial(self._add, state))
        if isinstance(tx, Transaction):
            # In another thread, only half of the task might be added by the time that the transaction commits.
            return self._add(state, tx)

        connection = self._app._connection
        if connection.is_open and (task_id := await self._app.task_store.try_add_async(state)):
            return TaskResult(self._app, task_id, self.name)
        return await connection.threads.call(in_this_context(partial(self._add, state, None)))

    def get_result(self, task_id: str) -> TaskResult[R]:
        """Return the result of a call of this task, in any process.

        Args:
            task_id: The `id` of a `TaskResult`.

        Returns:
            A handle. This call does not read the store: using the handle raises `TaskNotFoundError` if the id is
            unknown, or belongs to a task with another name.
        """
        return TaskResult(self._app, task_id, self.name)

    def _new_state(self, args: Sequence[Any], kwargs: dict[str, Any]) -> TaskState:
        options = {name: value for name, value in self._options.items() if name in _STORED_OPTIONS}
        if isinstance(options.get("run_after"), timedelta):
            options["run_after"] += now()

        arguments = self._signature.encode_arguments(args, kwargs)
        self._check_return_type()
        return new_state(self.name, arguments, **options)

    def _new_periodic_state(self, due: datetime) -> TaskState:
        return self.using(run_after=due)._new_state((), {})

    def _add(self, state: TaskState, tx: Transaction | None) -> TaskResult[R]:
        is_in_task = tx is not None and tx in task_transactions
        task_id = self._app.task_store.add(state, tx, is_exempt=is_in_task, can_run=self._can_run)
        return TaskResult(self._app, task_id, self.name)

    def _can_run(self, state: TaskState) -> bool:
        """Return whether this code could run a stored call, which another version may have enqueued."""
        arguments = self._app.task_store.arguments(state)
        if arguments is None or state.queue_name not in self._app._queues:
            return False
        try:
            self._signature.decode_arguments(arguments)
        except Exception:  # noqa: BLE001  (the stored arguments may be anything)
            interrupts.reraise()
            return False
        return True

    def _call(self, arguments: bytes) -> "Call":
        """Decode stored arguments, and return what a `Runner` needs to run the task. This does not call it."""
        from kafkalite.tasks.call import Call  # noqa: PLC0415  (only workers need it, and their runner has imported it)

        self._check_return_type()
        args, kwargs = self._signature.decode_arguments(arguments)

        def call_function(context: TaskContext) -> object:
            all_args = [context, *args] if self._takes_context else args
            if self._signature.is_decorated:
                return call_decorated(self.func, *all_args, **kwargs)
            return self.func(*all_args, **kwargs)

        return Call(
            function=call_function,
            encode=self._encode_result,
            retries=self._options.get("retries", DEFAULT_REQUESTED_RETRIES),
            backoff=self._backoff if "retries" in self._options else None,
            timeout=self._options.get("timeout"),
            takes_context=self._takes_context,
        )

    def _encode_result(self, value: object) -> bytes:
        if self._discards_result:
            return b"null"
        return self._signature.encode_result(value)

    def _decode_result(self, state: TaskState) -> Any:
        if self._discards_result:
            return None
        return self._signature.decode_result(state.return_value)

    def _check_return_type(self) -> None:
        if not self._discards_result:
            self._signature.check_return_type()


def _as_backoff(backoff: Backoff | float) -> Backoff:
    if isinstance(backoff, Backoff):
        return backoff
    return Backoff(initial=backoff, factor=1, maximum=backoff, jitter=0)


def _check_function(function: Any) -> None:
    name = getattr(function, "__qualname__", None)
    is_generator = inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)
    if not (callable(function) and name) or is_generator:
        raise ConfigError(f"{function!r} cannot be a task: pass a function without `yield`, and options by name")


def _default_name(function: Callable[..., Any]) -> str:
    """Return a name that is the same whether the function's module is imported or is run as a script."""
    module = function.__module__
    if module in ("__main__", "__mp_main__"):
        module = _script_name(function)
    return f"{module}.{function.__qualname__}"


def _script_name(function: Callable[..., Any]) -> str:
    # `sys.modules` is the last resort: while a worker imports the script, importing billiard replaces its entry.
    namespace = getattr(inspect.unwrap(function), "__globals__", {})
    if namespace.get("__name__") != function.__module__:
        namespace = vars(sys.modules[function.__module__])

    if spec := namespace.get("__spec__"):
        return str(spec.name)
    return Path(namespace.get("__file__", "__main__")).stem
