"""Lookup, an extension: the last record of a key, from a topic's key index."""

from typing import Final

from kafkalite.formats.codec.fields import Boolean, Bytes, Int32, Int64, Records, String, Struct, Uuid
from kafkalite.protocol.api import Api
from kafkalite.protocol.extension import FIRST_KEY, ErrorDetails

MAX_KEY_BYTES: Final = 15 * 2**20
"""The largest key that fits into a request."""


class LookupRequest(Struct):
    """A key in a partition."""

    name: String
    topic_id: Uuid
    partition: Int32
    record_key: Bytes
    include_record: Boolean = True


class LookupResponse(Struct):
    """What the index has of the key. If the partition count is not the client's, it may have chosen the wrong one.

    `end_offset` is the offset after the key's last record, even a tombstone, or -1 if the index lacks the key.
    `records` is a native batch of that record; null for a tombstone.
    """

    throttle_time_ms: Int32 = 0
    failure: ErrorDetails | None = None
    partition_count: Int32 = 0
    end_offset: Int64 = -1
    records: Records | None = None


LOOKUP = Api(FIRST_KEY + 1, LookupRequest, LookupResponse, first=0, last=0, flexible=0)
