"""What is stored about a task: a JSON object without the fields that have their default values.

    {"id": "9f0c…", "name": "shop.resize", "enqueued_at": "2026-01-05T09:30:00Z", "arguments": [[], {"width": 64}]}

A topic may contain anything, so a state that is not valid is read as a failed task.
"""

import os
import traceback
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta, Raw
from msgspec.structs import replace

from kafkalite.api import interception
from kafkalite.errors import RecordTooLargeError, TaskCanceledError, text_of
from kafkalite.runtime import interrupts
from kafkalite.system import clock

Status = Literal["READY", "RUNNING", "SUCCESSFUL", "FAILED"]
UNFINISHED: Final[tuple[Status, ...]] = ("READY", "RUNNING")
Time = Annotated[datetime, Meta(tz=True)]
Count = Annotated[int, Meta(ge=0)]
Id = Annotated[str, Meta(pattern=r"\A[0-9a-f]{32}\Z")]

MAX_VALUE_BYTES: Final = 4 << 20
"""Of a task's arguments, and of its return value, as JSON."""
MAX_TRACEBACK: Final = 16_000
"""Characters."""
MAX_ERRORS: Final = 100
UNKNOWN_NAME: Final = "(unknown)"
EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
"""Times are computed from this, because msgspec does not encode subclasses of `datetime`, such as freezegun's."""
MILLISECOND: Final = timedelta(milliseconds=1)
NULL: Final = Raw(b"null")


class TaskError(msgspec.Struct, frozen=True):
    """The error of one attempt.

    Attributes:
        exception_class_path: The module and the name of the exception's class.
        traceback: The formatted traceback, shortened to 16,000 characters.
        message: The exception's name and text on one line, shortened to 200 characters.
    """

    exception_class_path: str
    traceback: str
    message: str


class TaskState(msgspec.Struct, frozen=True, omit_defaults=True):
    """A task at one point in time. All times are aware `datetime`s.

    Attributes:
        id: The task's id, 32 hexadecimal digits.
        name: The name of its function.
        enqueued_at: When it was enqueued.
        status: "READY", "RUNNING", "SUCCESSFUL" or "FAILED".
        queue_name: Its queue.
        priority: Its priority, of which only the sign counts.
        unique: Its unique key, if any.
        run_after: The earliest time of its first attempt. For a cron task, this is the due time.
        retry_at: The earliest time of its next attempt, after a failure or `Defer`.
        started_at: When it first started.
        last_attempted_at: When it last started.
        finished_at: When it got its final status.
        canceled_at: When it was canceled. It stays RUNNING until its code has stopped, and then becomes FAILED.
        worker_ids: The worker of each attempt.
        errors: The errors of the last 100 attempts that had one, oldest first.
        failures: The number of attempts that it has used up.
        lost_workers: The number of workers that were lost while they ran it.
        reruns: The number of runs that were repeated without counting as a failure or a lost worker.
        rerun_reason: Why the last of those was repeated, such as a conflict of its transaction.
        blocked_by: Why the last worker could not run it, such as an unknown name.
        blocked_since: When that first happened.
        blocked_at: When that last happened.
        return_value: The return value as undecoded JSON bytes, in a `msgspec.Raw`. For the value itself, call
            `TaskResult.get`.
        arguments: `[args, kwargs]` as JSON, or null if they exceed 512 bytes and have a record of their own.
        generation: How many times `TaskResult.retry` has enqueued it again.
        is_timed_out: Whether its worker is being killed for a timeout.
        schedule_id: The scheduled record that puts it in its queue, or that deletes its arguments once it has expired.
        has_lease: Whether its worker is connected to a server, and may still be running it without that connection.
        headers: Pairs of name and value that interceptors added when it was enqueued, such as its trace context.
    """

    id: str
    name: str
    enqueued_at: Time
    status: Status = "READY"
    queue_name: str = "default"
    priority: int = 0
    unique: str | None = None
    run_after: Time | None = None
    retry_at: Time | None = None
    started_at: Time | None = None
    last_attempted_at: Time | None = None
    finished_at: Time | None = None
    canceled_at: Time | None = None
    worker_ids: list[str] = []
    errors: list[TaskError] = []
    failures: Count = 0
    lost_workers: Count = 0
    reruns: Count = 0
    rerun_reason: str = ""
    blocked_by: TaskError | None = None
    blocked_since: Time | None = None
    blocked_at: Time | None = None
    return_value: Raw = NULL
    arguments: Raw = NULL
    generation: Count = 0
    is_timed_out: bool = False
    schedule_id: Id | None = None
    has_lease: bool = False
    headers: tuple[tuple[str, bytes | None], ...] = ()

    def __str__(self) -> str:
        return f"task {self.name} {self.id}"

    @property
    def is_finished(self) -> bool:
        """Whether the status is SUCCESSFUL or FAILED."""
        return self.finished_at is not None

    @property
    def is_canceled(self) -> bool:
        """Whether the task was canceled. It is then FAILED, or RUNNING until its code has stopped."""
        if self.status == "RUNNING":
            return self.canceled_at is not None
        return self.status == "FAILED" and self.errors[-1].exception_class_path == _path(TaskCanceledError)

    @property
    def is_blocked(self) -> bool:
        """Whether the task is READY, and the last worker could not run it."""
        return self.status == "READY" and self.blocked_by is not None

    @property
    def reason(self) -> str:
        """Why the task has failed or must run again, on one line. It is empty if there is no such error."""
        if self.status == "RUNNING" and self.is_canceled:
            return "canceled, and its code has not stopped yet"
        if self.blocked_by is not None:
            return self.blocked_by.message
        if self.errors and self.status != "SUCCESSFUL":
            return self.errors[-1].message
        return ""

    @property
    def time(self) -> datetime:
        """The time by which tasks are listed: `finished_at`, or else `enqueued_at`."""
        return self.finished_at or self.enqueued_at


_CALLING_PACKAGES: Final = ("kafkalite.tasks", "kafkalite.workers")
"""A task's traceback omits the leading frames of these."""
_decode: Final = msgspec.json.Decoder(TaskState).decode
encode: Final = msgspec.json.encode


def new_state(name: str, arguments: bytes, **options: Any) -> TaskState:
    """Return a task for `TaskStore.add`. `arguments` is `[args, kwargs]` as JSON. Raises `RecordTooLargeError`."""
    run_after = options.get("run_after")
    if run_after is not None:
        options["run_after"] = EPOCH + timedelta(seconds=run_after.timestamp())
    state = TaskState(os.urandom(16).hex(), name, now(), arguments=limited(arguments, "the arguments"), **options)
    if not interception.send_hooks:
        return state

    # The headers are part of the state, so every attempt has them, also in a test and after `retry`.
    send = interception.SendInfo(state.queue_name, task_name=name, task_id=state.id)
    return replace(state, headers=interception.with_additions((), interception.headers_for(send)))


def decode(task_id: str, data: bytes, statuses: tuple[Status, ...]) -> TaskState:
    """Return the state in a record of the topic for these statuses."""
    try:
        state = _decode(data)
    except (ValueError, RecursionError, msgspec.MsgspecError) as error:
        return _invalid(task_id, str(error))

    if state.id != task_id or state.status not in statuses or not _is_consistent(state):
        return _invalid(task_id, "its fields are inconsistent")
    return state


def _is_consistent(state: TaskState) -> bool:
    if state.status == "RUNNING" and not state.worker_ids:
        return False
    if state.status == "FAILED" and not state.errors:
        return False
    return state.is_finished == (state.status not in UNFINISHED)


def _invalid(task_id: str, reason: str) -> TaskState:
    error = ValueError(f"the task's stored state is not valid: {reason}")
    return failed(TaskState(task_id, UNKNOWN_NAME, now()), error)


def now() -> datetime:
    """Return the current time."""
    return EPOCH + timedelta(microseconds=clock.wall_ns() // 1000)


def seconds_until_due(state: TaskState) -> float:
    """Return how long a READY task must still wait. It is not positive once the task is due."""
    due = state.retry_at or state.run_after
    return (due - now()).total_seconds() if due else 0


def limited(data: bytes, what: str) -> Raw:
    """Return JSON for a field of a state. Raises `RecordTooLargeError`."""
    if len(data) > MAX_VALUE_BYTES:
        raise RecordTooLargeError(
            f"{what} of the task would take {len(data)} bytes, and the limit is {MAX_VALUE_BYTES}: store the data "
            "elsewhere, and pass its id"
        )
    return Raw(data)


def _path(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def error_of(error: BaseException) -> TaskError:
    """Describe an exception."""
    message = f"{type(error).__name__}: {text_of(error, 200)}".removesuffix(": ")
    text = message
    with interrupts.suppress(Exception):  # The exception's attributes are the user's code too.
        text = _traceback_of(error)

    if len(text) > MAX_TRACEBACK:
        half = MAX_TRACEBACK // 2
        text = f"{text[:half]}\n...\n{text[-half:]}"
    return TaskError(_path(type(error)), text, " ".join(message.split()))


def _traceback_of(error: BaseException) -> str:
    frames = error.__traceback__
    while frames and frames.tb_next and frames.tb_frame.f_globals.get("__package__") in _CALLING_PACKAGES:
        frames = frames.tb_next

    text = "".join(traceback.format_exception(type(error), error, frames))
    return text.encode(errors="backslashreplace").decode()  # JSON cannot have lone surrogates.


# Changes of a state


def with_error(state: TaskState, error: BaseException) -> TaskState:
    """Return a state with one more error."""
    return replace(state, errors=[*state.errors, error_of(error)][-MAX_ERRORS:])


def unblocked(state: TaskState) -> TaskState:
    """Return a state without what has kept workers from running the task."""
    return replace(state, blocked_by=None, blocked_since=None, blocked_at=None)


def failed(state: TaskState, error: BaseException) -> TaskState:
    """Return the final state of a task that has failed."""
    state = with_error(unblocked(released(state)), error)
    return replace(state, status="FAILED", finished_at=now(), retry_at=None)


def canceled(state: TaskState) -> TaskState:
    """Return the final state of a task that was canceled, and whose code is not running."""
    state = failed(state, TaskCanceledError("the task was canceled"))
    return replace(state, canceled_at=state.canceled_at or state.finished_at)


def succeeded(state: TaskState, return_value: bytes) -> TaskState:
    """Return the final state of a task that has returned this JSON. Raises `RecordTooLargeError`."""
    value = limited(return_value, "the return value")
    return replace(unblocked(released(state)), status="SUCCESSFUL", finished_at=now(), return_value=value)


def released(state: TaskState) -> TaskState:
    """Return the READY state of a task whose attempt has ended."""
    return replace(state, status="READY", is_timed_out=False, has_lease=False)


def with_rerun(state: TaskState, reason: str) -> TaskState:
    """Return a state that records a run that is repeated, and counts toward no limit."""
    return replace(state, reruns=state.reruns + 1, rerun_reason=reason)


def unstarted(state: TaskState) -> TaskState:
    """Return the READY state of a RUNNING task whose attempt does not count."""
    return replace(released(state), worker_ids=state.worker_ids[:-1])
