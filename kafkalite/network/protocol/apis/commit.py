"""Commit, an extension: atomic commits of native batches, with preconditions and offsets, in one round trip.

Each commit has a producer id and an epoch that no other commit has, and a retry repeats both. The server stamps a
digest of the id, and the epoch, on the first batch of each log, with sequence 0. The index's producer state is then the
commit's receipt, on every replica: a retry finds it before anything else is checked, and returns the first outcome.

Batches have the limits of Produce (`records.limits`). After a commit that exceeds one, the server tries no later commit
of the request, so that the client can send smaller batches without changing the order.

A request without commits only asks whether this broker is the leader, and for its epoch and limits.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

from kafkalite.formats.codec.fields import (
    Boolean,
    Bytes,
    Float64,
    Int8,
    Int16,
    Int32,
    Int64,
    Records,
    String,
    Struct,
    Uuid,
    field,
)
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.extension import FIRST_KEY, ErrorDetails

MAX_COMMITS: Final = 256
"""Commits of one request."""
MAX_ITEMS: Final = 1 << 17
"""Commits, batches, expectations, cancellations, groups and offsets of one request."""
NO_OFFSET: Final = -1


class CommitBatch(Struct):
    """A native batch for a log. The log id and the partition count are those with which its keys were routed.

    If the records are scheduled, `schedule_ids` has each one's id (`backend.scheduled`).
    """

    name: String
    topic_id: Uuid
    log_id: Int64
    partition_count: Int32
    expected_end_offset: Int64 = NO_OFFSET
    records: Records
    schedule_ids: Bytes = b""


class CommitCancellation(Struct):
    """A scheduled record to remove. Unless `missing_ok`, the commit is refused if it is not scheduled."""

    name: String
    topic_id: Uuid
    schedule_id: Uuid
    missing_ok: Boolean = False


class KeyExpectation(Struct):
    """The offset that the last record of a key must have; -1 if the key must have none.

    With a null key, it is the log's end offset.
    Unless `partition_count` is 0, the topic must still have that many partitions.
    With a null key and a `scan_start`, no record from that offset on may have been deleted since `scan_position`.
    """

    name: String
    topic_id: Uuid
    log_id: Int64
    record_key: Bytes | None
    offset: Int64
    partition_count: Int32 = 0
    scan_start: Int64 = field(default=NO_OFFSET, tag=0)
    scan_position: Int64 = field(default=0, tag=1)


class CommitOffset(Struct):
    """The next offset of a partition."""

    name: String
    topic_id: Uuid
    partition: Int32
    offset: Int64
    metadata: String = ""


class CommitGroup(Struct):
    """Offsets of a group. The member must own the partitions if `is_owner`, or else be at `member_epoch`, if named."""

    group_id: String
    member_id: String = ""
    member_epoch: Int32 = -1
    is_owner: Boolean = False
    offsets: Sequence[CommitOffset]


class TransactionalClaim(Struct):
    """A transactional id, and the producer id and epoch of its claim. With producer id -1, this commit claims it."""

    transactional_id: String
    producer_id: Int64 = -1
    producer_epoch: Int16 = -1


class CommitData(Struct):
    """One atomic commit. `attempt` counts the earlier sends whose outcome the client does not know.

    `is_dead_letter` asks for the reserve of a full store; `server.logs.dead_letters` has the conditions.
    `min_free` is the fraction of a bounded store that must remain free (`storage.free_space`).
    """

    producer_id: Int64
    producer_epoch: Int16
    attempt: Int32 = 0
    validate_only: Boolean = False
    batches: Sequence[CommitBatch] = ()
    expectations: Sequence[KeyExpectation] = ()
    groups: Sequence[CommitGroup] = ()
    claim: TransactionalClaim | None = None
    cancellations: Sequence[CommitCancellation] = ()
    is_dead_letter: Boolean = field(default=False, tag=0)
    min_free: Float64 = field(default=0.0, tag=1)


class CommitRequest(Struct):
    """Commits, applied in order. Each has its own outcome."""

    commits: Sequence[CommitData]


class Status(IntEnum):
    """What became of a commit."""

    STORED = 0
    REFUSED = 1
    """No attempt stored it, and none will."""
    NOT_TRIED = 2
    """This attempt stored nothing. An earlier one may have."""
    UNKNOWN = 3


class CommitResult(Struct):
    """The outcome of a commit. If it is stored: the base offset and maximum timestamp of each batch, and its claim."""

    status: Int8
    failure: ErrorDetails | None = None
    base_offsets: Sequence[Int64] = ()
    timestamps_ms: Sequence[Int64] = ()
    claim: TransactionalClaim | None = None


class CommitResponse(Struct):
    """A result for each commit, unless the whole request failed."""

    throttle_time_ms: Int32 = 0
    failure: ErrorDetails | None = None
    leader_epoch: Int64 = -1
    max_commit_bytes: Int32 = 0
    max_request_bytes: Int32 = 0
    results: Sequence[CommitResult] = ()


COMMIT = Api(FIRST_KEY, CommitRequest, CommitResponse, first=1, last=1, flexible=0)
