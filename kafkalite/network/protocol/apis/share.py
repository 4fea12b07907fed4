"""Share, an extension: a member of a share group that runs on the server and ends with its connection.

Kafka's share APIs have no per-member limits, delays, dead letters, or a way to renew another member's locks.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

from kafkalite.formats.codec.fields import (
    Boolean,
    Bytes,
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

ACKNOWLEDGE_TYPES: Final = ("skip", "accept", "release", "reject", "renew", "return", "excuse")
"""The types of acknowledgements, by their number. The first five numbers are Kafka's."""
MAX_MESSAGE_BYTES: Final = 1 << 20
"""The size at which a client truncates the message for a dead letter."""


class ShareAction(IntEnum):
    """What a request does. JOIN and EXCHANGE use the member's own connection, and the others any connection."""

    JOIN = 0
    EXCHANGE = 1
    WAIT = 2
    RENEW = 3
    END_OFFSETS = 4
    LAG = 5
    DESCRIBE = 6
    ACKNOWLEDGE = 7
    """A pool's supervisor acknowledges records for the worker in `member_id`."""


class ShareTopic(Struct):
    """A topic as the client knows it."""

    name: String
    topic_id: Uuid


class ShareSettings(Struct):
    """What a member joins with."""

    topics: Sequence[ShareTopic]
    max_delivery_count: Int16
    acquire_timeout_ms: Int32
    dead_letter: ShareTopic | None = None
    has_priority: Boolean = False
    has_no_time_limit: Boolean = field("1+", tag=0, default=False)
    """Whether the member renews its own locks. Only a server that lacks this field uses `acquire_timeout_ms` then."""
    isolates_retries: Boolean = field("1+", tag=1, default=True)
    """Whether a record is acquired alone even after a delay."""


class OffsetRange(Struct):
    """An acknowledgement of offsets `first` to `last`. `message` is the UTF-8 text for a dead letter."""

    topic: String
    partition: Int32
    first: Int64
    last: Int64
    type: Int8
    delay_ms: Int64 = 0
    message: Bytes | None = None


class RemovedRange(Struct):
    """Offsets `first` to `last`, which were removed from the log before the group had finished all of them."""

    topic: String
    partition: Int32
    first: Int64
    last: Int64


class PartitionNumber(Struct):
    """An offset or a count of a partition."""

    topic: String
    partition: Int32
    number: Int64


class ShareRequest(Struct):
    """One action. EXCHANGE and WAIT name a member in `member_id`; the others pass `settings` instead."""

    action: Int8
    group_id: String
    member_id: String = ""
    settings: ShareSettings | None = None
    acknowledgements: Sequence[OffsetRange] = ()
    max_records: Int32 = 0
    ends: Sequence[PartitionNumber] | None = None
    is_last: Boolean = False
    timeout_ms: Int32 = 0
    renewed_ids: Sequence[String] = ()


class AcquiredData(Struct):
    """Acquired records, as a native batch of their own."""

    topic: String
    partition: Int32
    delivery_count: Int32
    records: Records


class SpanState(Struct):
    """Consecutive records in one state. `until_ms` is by the server's clock."""

    first: Int64
    last: Int64
    state: String
    deliveries: Int32
    owner: String = ""
    until_ms: Int64 = 0


class PartitionState(Struct):
    """The state of a share partition."""

    topic: String
    partition: Int32
    start_offset: Int64
    end_offset: Int64
    spans: Sequence[SpanState]
    delayed: Int64


class ShareResponse(Struct):
    """The outcome of an action. That of an exchange is valid together with a `failure`."""

    throttle_time_ms: Int32 = 0
    failure: ErrorDetails | None = None
    member_id: String = ""
    is_acknowledged: Boolean = False
    refused: Sequence[OffsetRange] = ()
    acquired: Sequence[AcquiredData] = ()
    archived_count: Int64 = 0
    is_ready: Boolean = False
    """WAIT: whether records may be available."""
    is_finished: Boolean = False
    """WAIT: whether all records before `ends` are finished."""
    numbers: Sequence[PartitionNumber] = ()
    partitions: Sequence[PartitionState] = ()
    removed: Sequence[RemovedRange] = field("1+", tag=0, default=())
    time_limit_ms: Int32 = field("1+", tag=1, default=0)
    """JOIN: the time limit that a member without one has adopted from its group's settings, or 0."""


SHARE = Api(FIRST_KEY + 4, ShareRequest, ShareResponse, first=1, last=1, flexible=0)
