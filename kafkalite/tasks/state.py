"""What is stored about a task: a JSON object without the fields that have their default values.

    {"id": "9f0c…", "name": "shop.resize", "enqueued_at": "2026-01-05T09:30:00Z", "arguments": [[], {"width": 64}]}

A topic may contain anything, so a state that is not valid is read as a failed task.
"""

import traceback
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta, Raw
from msgspec.structs import replace

from kafkalite.errors import RecordTooLargeError, TaskCanceledError, text_of
from kafkalite.system import clock

Status = Literal["READY", "RUNNING", "SUCCESSFUL", "FAILED"]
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
        worker_ids: The worker of each attempt.
        errors: The errors of the last 100 attempts that had one, oldest first.
        failures: The number of attempts that it has used up.
        lost_workers: The number of workers that were lost while they ran it.
        blocked_by: Why the last worker could not run it, such as an unknown name.
        blocked_since: When that first happened.
        blocked_at: When that last happened.
        return_value: The return value, as JSON.
        arguments: `[args, kwargs]` as JSON, or null if they exceed 512 bytes and have a record of their own.
        generation: How many times `TaskResult.retry` has enqueued it again.
        is_timed_out: Whether its worker is being killed for a timeout.
        schedule_id: The scheduled record that puts it in its queue, or that deletes its arguments once it has expired.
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
    worker_ids: list[str] = []
    errors: list[TaskError] = []
    failures: Count = 0
    lost_workers: Count = 0
    blocked_by: TaskError | None = None
    blocked_since: Time | None = None
    blocked_at: Time | None = None
    return_value: Raw = NULL
    arguments: Raw = NULL
    generation: Count = 0
    is_timed_out: bool = False
    schedule_id: Id | None = None

    def __str__(self) -> str:
        return f"task {self.name} {self.id}"

    @property
    def is_finished(self) -> bool:
        """Whether the status is SUCCESSFUL or FAILED."""
        return self.finished_at is not None

    @property
    def is_canceled(self) -> bool:
        """Whether the task is FAILED because it was canceled."""
        return self.status == "FAILED" and self.errors[-1].exception_class_path == _path(TaskCanceledError)

    @property
    def reason(self) -> str:
        """Why the task has failed or must run again, on one line. It is empty if there is no such error."""
        error = self.blocked_by or (self.errors[-1] if self.errors and self.status != "SUCCESSFUL" else None)
        return error.message if error else ""

    @property
    def time(self) -> datetime:
        """The time by which tasks are listed: `finished_at`, or else `enqueued_at`."""
        return self.finished_at or self.enqueued_at


_CALLING_PACKAGES: Final = ("kafkalite.tasks", "kafkalite.workers")
"""A task's traceback omits the leading frames of these."""
_decode: Final = msgspec.json.Decoder(TaskState).decode
encode: Final = msgspec.json.encode


def decode(task_id: str, data: bytes, statuses: tuple[Status, ...]) -> TaskState:
    """Return the state in a record of the topic for these statuses."""
    try:
        state = _decode(data)
        is_complete = {"RUNNING": state.worker_ids, "FAILED": state.errors}.get(state.status, True)
        is_expected = state.id == task_id and state.status in statuses
        if is_expected and state.is_finished != ("READY" in statuses) and is_complete:
            return state
        why = "its fields are inconsistent"
    except (ValueError, RecursionError, msgspec.MsgspecError) as error:
        why = str(error)
    return failed(TaskState(task_id, UNKNOWN_NAME, now()), ValueError(f"the task's stored state is not valid: {why}"))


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
    message, half = f"{type(error).__name__}: {text_of(error, 200)}".removesuffix(": "), MAX_TRACEBACK // 2
    text = message
    with suppress(Exception):  # its attributes are the user's code too
        frames = error.__traceback__
        while frames and frames.tb_next and frames.tb_frame.f_globals.get("__package__") in _CALLING_PACKAGES:
            frames = frames.tb_next
        text = (
            "".join(traceback.format_exception(type(error), error, frames)).encode(errors="backslashreplace").decode()
        )
    text = text if len(text) <= MAX_TRACEBACK else f"{text[:half]}\n...\n{text[-half:]}"
    return TaskError(_path(type(error)), text, " ".join(message.split()))


def with_error(state: TaskState, error: BaseException) -> TaskState:
    """Return a state with one more error."""
    return replace(state, errors=[*state.errors, error_of(error)][-MAX_ERRORS:])


def unblocked(state: TaskState) -> TaskState:
    """Return a state without what has kept workers from running the task."""
    return replace(state, blocked_by=None, blocked_since=None, blocked_at=None)


def failed(state: TaskState, error: BaseException) -> TaskState:
    """Return the final state of a task that has failed."""
    return replace(with_error(unblocked(state), error), status="FAILED", finished_at=now(), retry_at=None)
