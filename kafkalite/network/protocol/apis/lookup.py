"""Lookup, an extension: the records of a key, from a topic's key index."""

from collections.abc import Sequence
from typing import Final

from kafkalite.formats.codec.fields import Boolean, Bytes, Int32, Int64, Records, String, Struct, Uuid, field
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.extension import FIRST_KEY, ErrorDetails

MAX_KEY_BYTES: Final = 15 * 2**20
"""The largest key that fits into a request."""


class LookupRequest(Struct):
    """The records of a key with start <= offset < end, or only the `last` ones of them. -1 means no limit."""

    name: String
    topic_id: Uuid
    partition: Int32
    record_key: Bytes
    include_record: Boolean = field("0", default=True)
    start: Int64 = field("1+", default=-1)
    end: Int64 = field("1+", default=-1)
    last: Int64 = field("1+", default=1)


class LookupBatch(Struct):
    """A native batch with records of the key."""

    records: Records


class LookupResponse(Struct):
    """The first records. If the partition count is not the client's, it may have chosen the wrong partition.

    The other records have start <= offset < end. `damage` says why those before `start` cannot be read.
    Version 0 has only the last record, or null for a tombstone, and the offset after it.
    """

    throttle_time_ms: Int32 = 0
    failure: ErrorDetails | None = None
    partition_count: Int32 = 0
    end_offset: Int64 = field("0", default=-1)
    records: Records | None = field("0", default=None)
    batches: Sequence[LookupBatch] = field("1+", default=())
    start: Int64 = field("1+", default=0)
    end: Int64 = field("1+", default=0)
    damage: String | None = field("1+", default=None)


LOOKUP = Api(FIRST_KEY + 1, LookupRequest, LookupResponse, first=0, last=1, flexible=0)
