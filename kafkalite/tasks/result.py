"""`TaskResult`: reads, awaits, cancels and retries one enqueued call."""

from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from typing import (
    Any,
    Final,
    Protocol,
)

from kafkalite.errors import KafkaTimeoutError, TaskFailedError, TaskNotFoundError
from kafkalite.runtime.habits import AnswersHabits
from kafkalite.runtime.log import log_text
from kafkalite.system.clock import Deadline, check_timeout
from kafkalite.system.loop.threads import READS, DedicatedThread, in_this_context
from kafkalite.tasks.connection import Connection
from kafkalite.tasks.display import waiting_for
from kafkalite.tasks.options import is_seconds
from kafkalite.tasks.state import UNKNOWN_NAME, Status, TaskState
from kafkalite.tasks.task_store import TaskId, TaskStore
from kafkalite.tasks.topics import Unfinished

SERVER_SECONDS: Final = 3.0
"""How much longer than its timeout a waiting call may take, if the store does not respond."""
RECHECK_SECONDS: Final = 30.0
"""A waiting process looks a task up this often, in case it was suspended while compaction removed the last change."""


class Application(Protocol):
    """What a task and a result use of `Tasks`. They keep no connection, because `Tasks.testing` replaces it."""

    _connection: Connection
    _queues: dict[str, None]

    @property
    def task_store(self) -> TaskStore:
        """The tasks' topics."""

    def _decode_result(self, state: TaskState) -> Any: ...


class TaskResult[R](metaclass=AnswersHabits):
    """A handle for one enqueued task. Each use reads the store, so there is nothing to refresh."""

    def __init__(self, app: Application, task_id: str | TaskId, name: str | None = None) -> None:
        self._id = task_id if isinstance(task_id, TaskId) else TaskId(task_id)
        self._app = app
        self._name = name

    def __repr__(self) -> str:
        return f"<TaskResult {self.id}>"

    @property
    def id(self) -> str:
        """The task's id, which cannot be guessed. Pass it to `get_result` in any process.

        With a unique key, the commit of a transaction can change it to the id of a waiting task. Both ids then work.
        """
        return self._id.read()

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
            DeserializationError: It has succeeded, but its value was not stored, or does not match its annotation.
            TaskNotFoundError: The id is unknown, or the result has expired or was deleted in a full store.
            TimeoutError: The task is not finished yet, or a server has not responded 3 seconds after the timeout.
        """
        check_timeout(timeout)
        deadline = Deadline(timeout)
        is_remote = self._app._connection.location.startswith("kafka://")
        if timeout is None or not is_seconds(timeout) or not is_remote:
            return self._wait(deadline)

        # A lookup on a server has no timeout of its own, so it runs in a thread that can be abandoned.
        waiting = DedicatedThread().begin(partial(self._wait, deadline))
        return waiting.result(timeout + SERVER_SECONDS)

    def _wait(self, deadline: Deadline) -> R:
        while True:
            with _ignoring_outages_until(deadline):
                task = self._look_up(deadline)
                if not isinstance(task, Unfinished):
                    return self._value(task)
                self._app.task_store.wait(task, min(deadline.left(), RECHECK_SECONDS))

    async def aget(self, timeout: float | None = None) -> R:
        """Wait until the task is finished, without a thread. The commit of its result wakes this call.

        Args:
            timeout: Seconds to wait. `None` waits forever.

        Returns:
            The task's return value, converted by its annotation.

        Raises:
            TaskFailedError: The task has failed, or was canceled.
            DeserializationError: It has succeeded, but its value was not stored, or does not match its annotation.
            TaskNotFoundError: The id is unknown, or the result has expired or was deleted in a full store.
            TimeoutError: The task is not finished yet, or a server has not responded 3 seconds after the timeout.
        """
        check_timeout(timeout)
        deadline = Deadline(timeout)
        look_up = partial(self._look_up, deadline)
        max_seconds = None if timeout is None else timeout + SERVER_SECONDS

        import asyncio  # noqa: PLC0415  (slow to import, and the running loop has imported it)

        async with asyncio.timeout(max_seconds):
            while True:
                with _ignoring_outages_until(deadline):
                    task = await self._app._connection.threads.call_unless_canceled(look_up, READS)
                    if not isinstance(task, Unfinished):
                        return self._value(task)
                    await self._app.task_store.wait_async(task, min(deadline.left(), RECHECK_SECONDS))

    def cancel(self) -> bool:
        """Cancel the task. It becomes FAILED, with a `TaskCanceledError`, and is not retried.

        A running task is stopped as after a timeout, and stays RUNNING until its code has stopped. This call does not
        wait for that, but `get` does. Neither its result nor its transaction is stored.

        Returns:
            True if this call canceled the task. False if it is finished, or was canceled before.

        Raises:
            TaskNotFoundError: The id is unknown, or the result has expired or was deleted in a full store.
            TransactionStateError: The call is inside a transaction of this store, and would not be part of it.
        """
        return self._app.task_store.cancel(self.state.id)

    async def acancel(self) -> bool:
        """Cancel the task. It becomes FAILED, with a `TaskCanceledError`, and is not retried.

        A running task is stopped as after a timeout, and stays RUNNING until its code has stopped. This call does not
        wait for that, but `get` does. Neither its result nor its transaction is stored.

        Returns:
            True if this call canceled the task. False if it is finished, or was canceled before.

        Raises:
            TaskNotFoundError: The id is unknown, or the result has expired or was deleted in a full store.
            TransactionStateError: The call is inside a transaction of this store, and would not be part of it.
        """
        return await self._app._connection.threads.call(in_this_context(self.cancel))

    def retry(self) -> TaskResult[R] | None:
        """Make a FAILED task READY now, with all of its attempts. It keeps its id and its errors.

        Returns:
            The task that will run, or `None` if this one is not FAILED. If another task with the same unique key has
            not started, that one is returned, and nothing changes.

        Raises:
            TaskNotFoundError: The id is unknown, or the result has expired or was deleted in a full store.
            TransactionStateError: The call is inside a transaction of this store, and would not be part of it.
        """
        task_id = self._app.task_store.retry(self.state.id)
        if task_id is None:
            return None
        return TaskResult(self._app, task_id, self._name)

    def _checked(self, state: TaskState | None) -> TaskState:
        if state is None or (self._name and state.name not in (self._name, UNKNOWN_NAME)):
            raise TaskNotFoundError(
                f"there is no {self._name or 'such'} task with the id {self.id!r:.80}: either its result is gone, "
                "because it has expired or was deleted to make room in a full store, or its transaction has not "
                "committed"
            )
        return state

    def _look_up(self, deadline: Deadline) -> TaskState | Unfinished:
        """Return the final state, or the one whose change to wait for."""
        task_id = self.id
        while True:
            unfinished = self._app.task_store.unfinished(task_id)
            if unfinished and not unfinished.state.is_finished:
                break
            state = self.state
            if state.is_finished:
                return state
            # Another task stands in for this one, or it was enqueued or retried between the two reads.
            task_id = state.id

        state = self._checked(unfinished.state)
        if deadline.passed():
            raise TimeoutError(
                f"{state} is still {state.status}, and is waiting for {waiting_for(self._app.task_store, state)}"
            )
        return unfinished

    def _value(self, state: TaskState) -> R:
        if state.status == "FAILED":
            error = TaskFailedError(f"{state} failed: {state.reason}")
            error.add_note(log_text(state.errors[-1].traceback.rstrip()))
            raise error

        value: R = self._app._decode_result(state)
        return value


def _ignoring_outages_until(deadline: Deadline) -> AbstractContextManager[None]:
    if deadline.passed():
        return nullcontext()
    return suppress(KafkaTimeoutError)
