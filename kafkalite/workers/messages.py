"""What the supervisor and a worker exchange: the job at the worker's start, and then messages over a pipe.

They name a partition by a log id that is the same in all processes of a pool (`supervisor_link.log_id_of`).
"""

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from kafkalite.api.interception import AttemptInfo
from kafkalite.backend.protocols import MAX_DELIVERY_COUNT, Backend, ShareConfig, Subscription
from kafkalite.model import Record, TopicPartition
from kafkalite.system.backoff import Backoff
from kafkalite.workers.memory import MAX_NAME_BYTES

RecordPosition = tuple[str, int, int]
"""Topic, partition and offset of a record."""
RecordId = tuple[int, int]
"""Log id and offset of a record."""


def position_text(position: RecordPosition) -> str:
    """Return a record's position, for messages."""
    topic, partition, offset = position
    return f"{topic!r}, partition {partition}, offset {offset}"


class FrameworkRules(NamedTuple):
    """What the workers know of a `Framework`, whose handler accounts for its own attempts."""

    name_of: Callable[[Any], str]
    """Names a record's job in the log and the status, in up to `MAX_NAME_BYTES`. Workers must be able to import it."""
    max_crashes: int
    """The handler fails a job after this many crashes. The run that could be the last is alone in its worker."""


class Handling(NamedTuple):
    """How a worker of either kind of group calls its handler."""

    handler: Callable[..., Any]
    is_async: bool
    concurrency: int
    lifespan: Callable[[], object] | None
    backoff: Backoff
    timeout: float | None
    """Seconds that one call of the handler may take."""
    max_jobs: int | None
    """The number of calls after which a worker is replaced."""
    is_finite: bool
    """Whether the pool has an `until`."""
    begin: Callable[[], object] | None
    """A worker calls this before it imports the handler."""
    framework: FrameworkRules | None = None
    is_transactional: bool = False
    orders_by_key: bool = False
    batch_size: int | None = None
    """The size of a full batch, or None if the handler takes single records."""
    max_wait: float = 0.0
    """Seconds that records may wait for their batch to become full."""

    @property
    def runs_in_member_thread(self) -> bool:
        """Whether the handler is called by the thread that uses the group."""
        return not self.is_async and self.concurrency == 1

    def name(self, record: Record[Any, Any]) -> str:
        """Return what the log calls a record's job."""
        if self.framework is not None:
            with suppress(Exception):  # The record may not be one of the framework's.
                encoded = self.framework.name_of(record).encode(errors="replace")
                return encoded[:MAX_NAME_BYTES].decode(errors="ignore")
        return position_text(record[:3])


class LoggerSettings(NamedTuple):
    """How the supervisor's program has configured one logger."""

    name: str
    level: int = 0
    is_disabled: bool = False
    is_detached: bool = False
    """Whether it neither propagates its records, nor has a handler that writes them."""
    has_null_handler: bool = False


class LogSettings(NamedTuple):
    """How the supervisor's program has configured logging."""

    has_handlers: bool = False
    """Whether the supervisor takes a `ForwardedLog`."""
    disabled_level: int = 0
    """The argument of `logging.disable`."""
    loggers: Sequence[LoggerSettings] = ()


class Job(NamedTuple):
    """Everything that a worker needs to know. A share group has no settings or callbacks."""

    connect: Callable[[], Backend]
    make_work: Callable[..., Any]
    """`ConsumerWork` or `ShareWork`."""
    group_id: str
    subscription: Subscription | ShareConfig
    settings: dict[str, Any]
    callbacks: tuple[Any, Any, Any]
    max_attempts: int
    handling: Handling
    max_call_seconds: float = math.inf
    """When a call is overdue: after `job_timeout`, and for an async handler after the time for its cancellation."""
    transactional_id: str = ""
    """Only the successors of this worker have the same one."""
    ends: dict[TopicPartition, int] | None = None
    """With until="end": the end offsets, in the pool's current lap, of the partitions that had records."""
    compacted_topics: frozenset[str] = frozenset()
    """With until="end": the topics whose handled records the worker reports."""
    log_settings: LogSettings = LogSettings()

    def attempt_info(
        self, position: RecordPosition, number: int, records: Sequence[Record[Any, Any]] = ()
    ) -> AttemptInfo:
        """Describe an attempt for the interceptors."""
        topic, partition, offset = position
        return AttemptInfo(topic, number, self.group_id, partition, offset, records)

    def attempt_text(self, number: int) -> str:
        """Name an attempt for the log."""
        if self.max_attempts == MAX_DELIVERY_COUNT:
            # The highest limit stands for none: such a handler applies its own.
            return f"attempt {number}"
        return f"attempt {number} of {self.max_attempts}"


# Requests of a worker, and their responses


class HistoryRequest(NamedTuple):
    """A worker of a consumer group begins a partition at this offset. The response is a `PartitionHistory`."""

    log_id: int
    offset: int
    earlier_crashes: int
    """How many crashes other pools have counted against the record at this offset."""


class TurnRequest(NamedTuple):
    """The worker has a record that may have been in flight during a crash. The response is a `Turn`."""

    log_id: int
    offset: int
    is_last: bool = False
    """Whether another crash would fail the record, whatever caused it."""


class Turn(NamedTuple):
    """The seconds by which to defer a record, or else 0 and how to run it."""

    delay: float = 0.0
    is_alone: bool = False
    has_crashed_alone: bool = False
    """Whether no other record was in flight during its last crash."""
    is_excused: bool = False
    """Whether a crash uses up no delivery, because the pool is still searching for its cause among many records."""


class EndsRequest(NamedTuple):
    """The group has reached these ends. The response has the pool's ends, which compaction may have moved."""

    reached: dict[TopicPartition, int]


Request = HistoryRequest | TurnRequest | EndsRequest


# Other messages of a worker


class Imported(NamedTuple):
    """The worker has imported the main module."""


class Ready(NamedTuple):
    """The worker has joined the group."""


class Joined(NamedTuple):
    """The worker's current member id. The supervisor keeps its membership or its locks alive."""

    member_id: str


class Reads(NamedTuple):
    """The worker has records of this partition, with this log id."""

    topic: str
    partition: int
    log_id: int


class TurnEnded(NamedTuple):
    """A record that was given a turn is no longer in flight."""

    log_id: int
    offset: int


class Retrying(NamedTuple):
    """A record of a consumer group waits for its next attempt. All records before `position` are finished."""

    log_id: int
    offset: int
    attempts: int
    due_ms: int
    position: int


class BatchFailed(NamedTuple):
    """The batch that starts at this offset runs again in halves, possibly in another worker."""

    log_id: int
    offset: int
    record_count: int


class Hang(NamedTuple):
    """Where an overdue call is. This is the response to a `HangRequest`."""

    seat_index: int
    stack: str
    is_blocked: bool
    """Whether the call is late because another attempt blocks the event loop."""


class LogMessage(NamedTuple):
    """A message for the log. One that `is_essential` gets a line despite the limits on repeated messages."""

    level: int
    text: str
    is_essential: bool


class ForwardedLog(NamedTuple):
    """The attributes of a `logging.LogRecord` for which the worker has no handler."""

    attributes: dict[str, Any]
    is_filtered: bool
    """Whether its logger has filters in the worker. The program's are then the same ones, and must not run again."""


class Failed(NamedTuple):
    """The worker cannot continue. `position` is that of the record that caused it, and `lines` is the traceback."""

    text: str
    position: RecordPosition | None
    lines: str
    is_logged: bool
    """Whether the worker has written it to its own log."""


class MaxJobsReached(NamedTuple):
    """The worker has reached `max_jobs` and left the group."""


class Handled(NamedTuple):
    """The worker has handled these runs of records, each with its start and end offset. Compaction may remove them."""

    runs: dict[TopicPartition, list[list[int]]]


class Ended(NamedTuple):
    """The group has finished all records before `Job.ends`."""


# Messages of the supervisor


class Stop(NamedTuple):
    """The pool is stopping."""


class Retire(NamedTuple):
    """The worker is being replaced. It finishes the records that it has, and takes no more."""


class HangRequest(NamedTuple):
    """The call in this seat is overdue. The worker responds with a `Hang`, unless a handler holds the GIL."""

    seat_index: int


class CancelRequest(NamedTuple):
    """The call in this seat has been marked as canceled. If it is a coroutine, the worker cancels that."""

    seat_index: int
