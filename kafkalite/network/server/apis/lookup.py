"""Lookup, version 1: the records of a key.

The key index has a record as soon as it is appended. A lookup that finds an unpublished one waits for its flush, so
that a crash cannot take back what a client has read.
"""

from collections.abc import Iterator
from itertools import groupby
from typing import Any

from kafkalite.backend.protocols import Fetched, KeyRange, Source
from kafkalite.formats.records import envelope, native
from kafkalite.formats.records.envelope import LOG_APPEND_TIME
from kafkalite.formats.serde import resolve, resolve_key
from kafkalite.local.read import table
from kafkalite.network.protocol.apis.lookup import LOOKUP, LookupBatch, LookupRequest, LookupResponse
from kafkalite.network.protocol.extension import ErrorDetails
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.extensions import authorized_topic, on_leader
from kafkalite.network.server.limits import MAX_FILTERS
from kafkalite.storage.access.quotas import CONSUMER
from kafkalite.system.loop.threads import READS


@Endpoint(LOOKUP, {"TOPIC": "READ"}, READS, max_items=MAX_FILTERS, quota=CONSUMER)
async def lookup(request: LookupRequest, call: Call) -> LookupResponse:
    """Only the leader responds, so that a client reads its own writes."""
    response = await on_leader(call, lambda: _lookup(request, call))
    if isinstance(response, ErrorDetails):
        return LookupResponse(failure=response)
    return response


def _lookup(request: LookupRequest, call: Call) -> LookupResponse:
    """Return the first page of a key's records in the partition that the client has chosen."""
    topic = authorized_topic(call, request.name, request.topic_id)
    # The response has the partition count as of the read, so that the client can tell whether it chose the right
    # partition. `history` may call `partition_of` several times, the last time with the topic that it reads.
    counts = []

    def partition_of(_: bytes) -> int:
        counts.append(topic.partition_count)
        return request.partition

    bounds = (None if bound < 0 else bound for bound in (request.start, request.end, request.last))
    key_range = KeyRange(request.record_key, partition_of, *bounds)
    source = Source(topic, resolve_key(None), resolve(None))
    page = table.history(call.broker.engine, source, key_range, flushes=True)
    batches = [LookupBatch(records=batch) for fetched in page.records for batch in _batches(fetched)]
    return LookupResponse(
        partition_count=counts[-1], batches=batches, start=page.start, end=page.end, damage=page.damage
    )


def _batches(fetched: Fetched) -> Iterator[bytes]:
    """Yield records as native batches. A batch has one append time, and spans less than 2**31 offsets."""

    def batch_key(record: tuple[Any, ...]) -> tuple[int, int | None]:
        # A record starts with its offset and its timestamp.
        append_time_ms = record[1] if fetched.is_log_append_time else None
        return record[0] >> 30, append_time_ms

    for _, records in groupby(zip(*fetched.columns, strict=True), batch_key):
        offsets, timestamps_ms, keys, values, headers = zip(*records, strict=True)
        sealed = native.encode(
            values,
            keys=keys,
            base_timestamp=0,
            timestamp_deltas=timestamps_ms,
            headers=headers,
            offset_deltas=[offset - offsets[0] for offset in offsets],
            attributes=LOG_APPEND_TIME if fetched.is_log_append_time else 0,
        )
        yield envelope.to_bytes(sealed, offsets[0], fetched.leader_epoch)
