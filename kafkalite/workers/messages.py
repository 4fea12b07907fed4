"""What the supervisor and a worker exchange: the job, messages over a pipe, and integers in shared memory.

The integers are written one at a time, so after SIGKILL each has either its old or its new value. Four counters come
first: the records that were started, handled, retried, and sent to the dead letter topic. The next integers are those
of `recall`. Then there is one *seat* for each record that the worker may have in flight:

    0  holds     1 while the handler has a record
    1  log id    of that record's partition
    2  offset    of that record
    3  began     when the handler was called, in ms of the awake clock
    4  attempt   the number of this attempt
    5  deadline  when the earliest `time_limit` ends, by the same clock, or 0
    6  limit     the length of that limit, in ms
    7  claimed   1 from the call of the handler until the record is acknowledged; a task may wait for that call
    8  name      32 integers: a length byte, and the job's name in UTF-8; empty without `name_of`
"""

import struct
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple

from kafkalite.backend import MAX_DELIVERY_COUNT, Backend, ShareConfig, Subscription
from kafkalite.common.backoff import Backoff
from kafkalite.model import Record, TopicPartition

STARTED, HANDLED, RETRIED, LETTERS, FETCH_MS, RECALLS, FINISHED_COUNT, FINISHED = range(8)
FIRST_SEAT: Final = FINISHED + 2 * 8192
"""There is room for the finished records of one acquisition, and of all seats."""
HOLDS, LOG, OFFSET, BEGAN, ATTEMPT, DEADLINE, LIMIT, CLAIMED, NAME = range(9)
NAME_FORMAT: Final = struct.Struct("251p")
SEAT_WORDS: Final = NAME + 32
MAX_KILLS: Final = 3
"""A record that has killed this many workers gets no more attempts."""

RecordPosition = tuple[str, int, int]
"""Topic, partition and offset of a record."""


def seats(concurrency: int) -> range:
    """Return the index of each seat's first integer. `stop` is the number of all integers."""
    return range(FIRST_SEAT, FIRST_SEAT + concurrency * SEAT_WORDS, SEAT_WORDS)


def position_text(place: RecordPosition) -> str:
    """Return a record's position, for messages."""
    topic, partition, offset = place
    return f"{topic!r}, partition {partition}, offset {offset}"


class Handling(NamedTuple):
    """How a worker of either kind of group calls its handler. `begin` is called first."""

    handler: Callable[..., object]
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
    name_of: Callable[[Any], str] | None
    begin: Callable[[], object] | None
    stores_own_sends: bool = False
    """Whether the handler waits for its sends and deals with their failures, as the runner of tasks does."""
    is_transactional: bool = False
    """Whether the handler gets the keyword `tx`, a transaction that also commits the offsets."""
    orders_by_key: bool = False
    """Whether records of one partition may run concurrently if their keys differ."""
    batch_size: int | None = None
    """The maximum number of records in a batch, or `None` if the handler takes single records."""
    max_wait: float = 0.0
    """Seconds that a batch may wait for more records."""

    def name(self, record: Record[Any, Any]) -> str:
        """Return what the log calls a record's job."""
        with suppress(Exception):  # `name_of` is the user's code
            if self.name_of is not None:
                return self.name_of(record).encode(errors="replace")[: NAME_FORMAT.size - 1].decode(errors="ignore")
        return position_text(record[:3])


class Job(NamedTuple):
    """A worker's task.

    `connect` opens the backend. `make_work` is `ConsumerWork` or `ShareWork`, and the next fields are the group's
    arguments. A share group has no settings or callbacks.
    """

    connect: Callable[[], Backend]
    make_work: Callable[..., Any]
    group_id: str
    subscription: Subscription | ShareConfig
    settings: dict[str, Any]
    callbacks: tuple[Any, Any, Any]
    max_attempts: int
    handling: Handling
    ends: dict[TopicPartition, int] | None = None
    """With until="end": the end offsets, in the pool's current lap, of the partitions that had records."""
    compacted_topics: frozenset[str] = frozenset()
    """With until="end": the topics whose handled records the worker reports."""

    def attempt_text(self, number: int) -> str:
        """Name an attempt for the log. The highest limit stands for none: such a handler applies its own."""
        return f"attempt {number}" + ("" if self.max_attempts == MAX_DELIVERY_COUNT else f" of {self.max_attempts}")


class History(NamedTuple):
    """What the supervisor knows about a record that has failed or killed workers."""

    offset: int = -1
    kills: int = 0
    attempts: int = 0
    due_ms: int = 0
    """When the next attempt may start, in ms since boot."""
    limit: str = ""
    """The time limit that the last attempt exceeded."""

    def of(self, offset: int) -> "History":
        """Return this history if it belongs to the record at this offset, and otherwise an empty one."""
        return self if offset == self.offset else History(offset)


class HistoryRequest(NamedTuple):
    """A worker of a consumer group is about to start this record. The response may be about a later record."""

    log_id: int
    offset: int


class TurnRequest(NamedTuple):
    """The worker has a record that may be a suspect. `kills` is a consumer group's count, which outlasts a pool."""

    log_id: int
    offset: int
    is_last: bool
    kills: int = 0


class Turn(NamedTuple):
    """The response: the seconds by which to defer the record, or else 0 and how to run it."""

    delay: float = 0.0
    is_suspect: bool = False
    is_alone: bool = False


class TurnEnded(NamedTuple):
    """A record that was given a turn is no longer in flight."""

    log_id: int
    offset: int


class Retrying(NamedTuple):
    """A record of a consumer group has failed, and waits for its next attempt."""

    log_id: int
    history: History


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


class LogMessage(NamedTuple):
    """A message for the log."""

    level: int
    text: str


class Failed(NamedTuple):
    """The worker cannot continue. `place` is the record that caused it, if any, and `lines` is the traceback."""

    text: str
    place: RecordPosition | None
    lines: str = ""


class Retired(NamedTuple):
    """The worker has reached `max_jobs` and left the group."""


class Handled(NamedTuple):
    """The worker has handled these runs of records, each with its start and end offset. Compaction may remove them."""

    runs: dict[TopicPartition, list[list[int]]]


class EndsRequest(NamedTuple):
    """The group has reached these ends. The response has the pool's ends, which compaction may have moved."""

    reached: dict[TopicPartition, int]


class Ended(NamedTuple):
    """The group has finished all records before `Job.ends`."""
