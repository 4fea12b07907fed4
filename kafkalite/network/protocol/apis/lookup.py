"""Lookup, an extension: the records of a key, from a topic's key index."""

from collections.abc import Sequence
from typing import Final

from kafkalite.formats.codec.fields import Bytes, Int32, Int64, Records, String, Struct, Uuid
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
    start: Int64 = -1
    end: Int64 = -1
    last: Int64 = 1


class LookupBatch(Struct):
    """A native batch with records of the key."""

    records: Records


class LookupResponse(Struct):
    """The first records. If the partition count is not the client's, it may have chosen the wrong partition.

    The other records have start <= offset < end. `damage` says why those before `start` cannot be read.
    """

    throttle_time_ms: Int32 = 0
    failure: ErrorDetails | None = None
    partition_count: Int32 = 0
    batches: Sequence[LookupBatch] = ()
    start: Int64 = 0
    end: Int64 = 0
    damage: String | None = None


LOOKUP = Api(FIRST_KEY + 1, LookupRequest, LookupResponse, first=1, last=1, flexible=0)
