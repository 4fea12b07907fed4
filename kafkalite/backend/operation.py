"""An atomic commit as a value: its batches, its preconditions, and then its outcome. `storage.commit` appends it."""

from collections.abc import Callable, Mapping, Sequence
from enum import IntEnum
from typing import Any, ClassVar, Final, NamedTuple

from kafkalite.backend.topic_state import TopicState
from kafkalite.formats.records.envelope import SealedBatch
from kafkalite.system import disk

FIRST_RECEIPT_ID: Final = 7 << 60
"""Producer ids from here on are never issued. They mark the Commit API's receipts (`network.server.logs.commits`)."""

NO_RECORD: Final = -1
"""In place of an offset: the key has no record, or its last record is a tombstone."""


class Priority(IntEnum):
    """How much of a full store's reserve an operation may use: see `storage.space_rules`."""

    APPEND = 0
    """New records."""
    COPYING = 1
    """Records that free nothing yet: dead letters, the copies of a repartition, and tombstones in compacted topics."""
    BOOKKEEPING = 2
    """What consumers and compaction write, and new topics."""
    DRAINING = 3
    """What also removes state, such as the delivery of scheduled records."""
    FREEING = 4
    """Deletions, changes of settings and rights, and what empties a segment."""

    @classmethod
    def of_transaction(cls, *, has_records: object, has_state: object) -> "Priority":
        """Return the priority of a user's commit. `has_state` says whether it has offsets or a transactional id."""
        if has_records:
            return cls.APPEND
        if has_state:
            return cls.BOOKKEEPING
        # At most, the commit cancels scheduled records.
        return cls.FREEING


class Prepared(NamedTuple):
    """What a commit needs from the records of a batch: see `storage.prepared`."""

    timestamps_ms: Sequence[int]
    keys: Mapping[bytes, Sequence[int]] | None = None
    """The entries of the key index by row, as if the batch were at offset 0."""
    scheduled: Sequence[bytes] = ()
    """The values for the log of delayed records."""
    rows: Sequence[tuple[bytes, bytes | None]] = ()
    """The rows that a batch of an internal log sets."""
    parts: Sequence[SealedBatch] = ()
    """The small batches to store instead of a large one, in a topic with a key index."""


class Append(NamedTuple):
    """One batch for one log. With `expected_end`, the commit fails unless the log ends at that offset.

    A batch of scheduled records has `schedule_ids`, one for each record (`backend.scheduled`). It must pass through
    `storage.delayed.schedule`, which diverts it to the log of delayed records.
    """

    log_id: int
    batch: SealedBatch
    topic: TopicState | None = None
    expected_end: int | None = None
    schedule_ids: Sequence[bytes] = ()
    prepared: Prepared | None = None


class Cancellation(NamedTuple):
    """The removal of a scheduled record. Unless `missing_ok`, the commit fails if the record is not scheduled."""

    topic: TopicState
    schedule_id: bytes
    missing_ok: bool = False


class Operation:
    """One atomic commit of batches for any number of logs, and then its outcome."""

    __slots__ = (
        "appends",
        "decide",
        "end",
        "error",
        "expectations",
        "has_reclaimed",
        "is_done",
        "may_start_sequence",
        "min_free",
        "offsets",
        "priority",
    )

    is_local_producer: ClassVar[bool] = False
    """Whether the records come from the Python API, and so must still pass their topic's `append_rules`."""
    is_limited: ClassVar[bool] = True
    """Whether `max_commit_bytes` applies."""

    def __init__(
        self,
        appends: Sequence[Append] = (),
        decide: Callable[[Any], Sequence[Append]] | None = None,
        priority: Priority = Priority.APPEND,
    ) -> None:
        self.appends = appends
        self.priority = priority
        self.decide = decide
        """Computes `appends` from a `WritableSnapshot`, under the write lock. Only a local store sets it."""
        self.expectations: Sequence[Precondition] = ()
        """The commit's preconditions. If there is a `decide` function, it checks them."""
        self.min_free = 0.0
        """The fraction of a bounded store that must remain free."""
        self.has_reclaimed = False
        """Whether the cleaner has tried to free that fraction."""
        self.may_start_sequence = True
        """Whether a batch may be its producer's first in its log. False if an earlier batch may still be missing."""

        self.offsets: Sequence[int] = ()
        """After the commit, the base offset of each append."""
        self.end = 0
        """After the commit, the position that must be published for it to be visible."""
        self.error: BaseException | None = None
        self.is_done = False


def new_producer_id() -> int:
    """Return a new random producer id. It needs no record, so no power cut can lose it.

    Of a million ids, two are the same with a probability of 1 in 16 million.
    """
    return int.from_bytes(disk.random_bytes(8)) % FIRST_RECEIPT_ID


class Expectation(NamedTuple):
    """A commit's precondition: the offset of a key's last record, or `NO_RECORD`. Without a key, the log's end."""

    topic: TopicState
    log_id: int
    key: bytes | None
    offset: int
    partition_count: int = 0
    """The number of partitions when the key was read, if it must not change. An empty topic can get more."""


class ScanExpectation(NamedTuple):
    """A commit's precondition: a log still ends at `offset`, and none of its records from `start` on was deleted."""

    topic: TopicState
    log_id: int
    offset: int
    partition_count: int
    start: int
    position: int
    """When the log was scanned, as the end of the journal."""

    @property
    def key(self) -> None:
        """A scan depends on all keys."""


Precondition = Expectation | ScanExpectation
