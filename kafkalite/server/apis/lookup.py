"""Lookup, version 0: the last record of a key.

The key index has a record as soon as it is appended. A lookup that finds an unpublished one waits for its flush, so
that a crash cannot take back what a client has read.
"""

from typing import NamedTuple

from kafkalite.common.operation import NO_RECORD
from kafkalite.common.topic_state import TopicState, require_key_index
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import batch, envelope, native
from kafkalite.formats.records.compression import NONE
from kafkalite.formats.records.envelope import LOG_APPEND_TIME
from kafkalite.local.read import log_reader
from kafkalite.protocol.apis.lookup import LOOKUP, LookupRequest, LookupResponse
from kafkalite.protocol.extension import ErrorDetails
from kafkalite.server.call import Call
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.extensions import authorized_topic, on_leader
from kafkalite.server.limits import MAX_FILTERS, Limits
from kafkalite.storage.access.quotas import CONSUMER
from kafkalite.storage.engine import Engine
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system.loop.threads import READS


class _KeyEntry(NamedTuple):
    """A key's index entry. `row` is the batch of its last record, or None for a tombstone or no record."""

    partition_count: int
    log_id: int
    end_offset: int | None
    row: BatchRow | None
    is_published: bool


async def lookup(request: LookupRequest, call: Call) -> LookupResponse:
    """Only the leader responds, so that a client reads its own writes."""
    response = await on_leader(call, lambda: _lookup(request, call))
    return LookupResponse(failure=response) if isinstance(response, ErrorDetails) else response


def _lookup(request: LookupRequest, call: Call) -> LookupResponse:
    engine, topic = call.broker.engine, authorized_topic(call, request.name, request.topic_id)
    records = missing = None
    while True:
        entry = engine.read(_entry, topic, request)
        if entry.row is None or entry.end_offset is None or not request.include_record:
            break
        if entry.row == missing:
            raise CorruptRecordError(
                f"topic {topic.name!r}, partition {request.partition}: the batch at offset {entry.end_offset - 1} is "
                "damaged. Run `kafkalite check` on the server"
            )
        if not entry.is_published:
            engine.flush()
        if (records := _record(engine, entry.log_id, entry.row, entry.end_offset - 1)) is not None:
            break
        missing = entry.row  # the cleaner may just have moved or removed it
    end_offset = -1 if entry.end_offset is None else entry.end_offset
    return LookupResponse(partition_count=entry.partition_count, end_offset=end_offset, records=records)


def _entry(snapshot: Snapshot, topic: TopicState, request: LookupRequest) -> _KeyEntry:
    snapshot.refresh(topic)
    require_key_index(topic)
    log_ids = topic.log_ids
    log_id = topic.log_id(request.partition)
    offset = snapshot.key_offset(log_id, request.record_key)
    row = None if offset == NO_RECORD else next(snapshot.batches(log_id, offset), None)
    is_published = row is None or row.position < snapshot.positions.published
    return _KeyEntry(len(log_ids), log_id, snapshot.key_end_offset(log_id, request.record_key), row, is_published)


def _record(engine: Engine, log_id: int, row: BatchRow, offset: int) -> bytes | None:
    """Return one record of a batch as a batch of its own; None if it is not there."""
    stored = log_reader.read_batch(engine, log_id, row)
    if stored is None:
        return None
    header, columns = batch.decode(stored)
    if offset not in columns.offsets:
        return None
    at = columns.offsets.index(offset)
    sealed = native.encode_one(
        columns.values[at], columns.keys[at], columns.timestamps_ms[at], columns.headers[at] or None,
        header.attributes & LOG_APPEND_TIME, NONE,
    )  # fmt: skip
    return envelope.to_bytes(sealed, offset, header.leader_epoch)


ENDPOINT = Endpoint(
    LOOKUP,
    lookup,
    versions=(0, 0),
    permissions={"TOPIC": "READ"},
    limits=Limits(READS, max_items=MAX_FILTERS),
    quota=CONSUMER,
)
