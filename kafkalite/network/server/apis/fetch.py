"""Fetch, versions 4 to 18: read record batches, and wait for them.

The response is sent once there are `min_bytes`, a partition has an error, or `max_wait_ms` have passed. Appends of any
process end the wait. Sessions (KIP-227) are declined: every request names all its partitions. Versions from 13 on name
topics by id.
"""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from kafkalite.errors import KafkaliteError
from kafkalite.formats.records.budget import Budget, OverBudgetError, is_budget_spent
from kafkalite.formats.records.envelope import HEADER_SIZE
from kafkalite.network.protocol.apis.fetch import (
    FETCH,
    AbortedTransaction,
    FetchableTopicResponse,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    PartitionData,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.broker import Broker
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.limits import QUICK_BYTES, QUICK_ENTRIES
from kafkalite.network.server.logs.leader_epoch import UNSPECIFIED, epoch_error_code
from kafkalite.network.server.logs.partition_log import MAX_FETCHED_BATCHES, FetchedPartition, FetchRange
from kafkalite.network.server.request_stream import SMALL_BYTES
from kafkalite.storage.access.quotas import CONSUMER
from kafkalite.storage.changes import Changes
from kafkalite.storage.index.index import Positions
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.threads import READS
from kafkalite.system.wakeup import Interest

FULL_FETCH_EPOCHS: Final = (0, -1)
"""Session epochs of a request that names all its partitions. Its session id does not matter."""
READ_COMMITTED: Final = 1
MAX_RESPONSE_BYTES: Final = 55 * 1024 * 1024
"""The maximum size of one response: Kafka's `fetch.max.bytes`."""
MAX_WAIT_MS: Final = 60_000
MAX_MIN_BYTES: Final = SMALL_BYTES
"""A fetch does not wait for more than this, whatever its `min_bytes`: it holds what it has read while it waits."""
MAX_LOOP_PARTITIONS: Final = 10
"""The maximum number of partitions that the event loop reads itself after a wait.

Records that were just appended are in memory, so starting a thread would take longer than the read.
"""
PAUSE_SECONDS: Final = 0.005
"""Seconds between two reads when there are records, but fewer than the client wants."""
PAUSE_PER_BATCH_SECONDS: Final = 50e-6
"""A further pause for each partition and batch that the next read visits again."""
END_MARKER_VERSION: Final = 11
"""Older clients get no marker for a removed last record. kafka-go, at version 10, would deliver it as a record."""


class _ReadResult(NamedTuple):
    """The results in the order of the request: batches, or an error code."""

    outcomes: Sequence[FetchedPartition | int]
    size: int
    ends: Mapping[int, int]
    """The high watermark of each log. Empty if there is nothing to wait for."""
    positions: Positions
    """The journal's positions before the read."""


@Endpoint(FETCH, {"TOPIC": "READ"}, READS, merges_repeats=True, quota=CONSUMER, is_long_poll=True)
async def fetch(request: FetchRequest, call: Call) -> FetchResponse:
    """Read, and wait until there is enough."""
    if request.session_epoch not in FULL_FETCH_EPOCHS:
        return FetchResponse(error_code=ErrorCode.FETCH_SESSION_ID_NOT_FOUND, responses=())
    deadline = Deadline(min(max(request.max_wait_ms, 0), MAX_WAIT_MS) / 1000)
    found = await _read_in_thread(request, call)
    while found.size < min(request.min_bytes, MAX_MIN_BYTES) and found.ends and not deadline.passed():
        count = sum(len(one.batches) + one.joined for one in found.outcomes if isinstance(one, FetchedPartition))
        if count >= MAX_FETCHED_BATCHES:
            break
        with call.stream.cancelable():
            if found.size:
                pause = PAUSE_SECONDS + PAUSE_PER_BATCH_SECONDS * (count + len(found.ends))
                await asyncio.sleep(min(pause, deadline.left()))
            await _wait_for_change(call.broker, found, deadline)
        if len(found.ends) <= MAX_LOOP_PARTITIONS and not found.size and call.broker.can_read():
            with suppress(OverBudgetError):
                found = Budget(QUICK_ENTRIES, QUICK_BYTES, is_strict=True).run(_read, request, call, SMALL_BYTES)
                continue
        found = await _read_in_thread(request, call)
    outcomes = iter(found.outcomes)
    responses = []
    for topic in request.topics:
        if topic.partitions:
            partitions = [_response(one.partition, next(outcomes), request) for one in topic.partitions]
            responses.append(FetchableTopicResponse(topic=topic.topic, topic_id=topic.topic_id, partitions=partitions))
    return FetchResponse(responses=responses)


async def _read_in_thread(request: FetchRequest, call: Call) -> _ReadResult:
    requested = sum(max(0, one.partition_max_bytes) for topic in request.topics for one in topic.partitions)
    with call.stream.response_budget(min(request.max_bytes, MAX_RESPONSE_BYTES, requested)) as max_bytes:
        return await call.run(_read, request, call, max_bytes)


def _read(request: FetchRequest, call: Call, max_bytes: int) -> _ReadResult:
    broker = call.broker
    positions = broker.engine.positions()
    found = [one for topic in request.topics for one in _fetch_ranges(call, topic)]
    wanted = [one for one in found if isinstance(one, FetchRange)]
    reads_committed = request.isolation_level == READ_COMMITTED
    limit = call.max_fetch_bytes(min(request.max_bytes, max_bytes))
    fetched = broker.logs.fetch(wanted, limit, reads_committed=reads_committed)
    results = iter([code_of(one) if isinstance(one, KafkaliteError) else one for one in fetched])
    outcomes = [next(results) if isinstance(one, FetchRange) else one for one in found]
    batches = [one for one in outcomes if isinstance(one, FetchedPartition)]
    ends = {}
    if len(batches) == len(outcomes) and not is_budget_spent():
        ends = {
            one.topic.log_id(one.partition): batch.high_watermark for one, batch in zip(wanted, batches, strict=True)
        }
    # As in Kafka, `min_bytes` counts the log's bytes. Otherwise a full response of runs would wait for more.
    size = sum(sum(map(len, one.batches)) + one.joined * HEADER_SIZE for one in batches)
    return _ReadResult(outcomes, size, ends, positions)


def _fetch_ranges(call: Call, topic: FetchTopic) -> list[FetchRange | int]:
    epoch = call.broker.leader_epoch
    codes = [epoch_error_code(max(one.current_leader_epoch, UNSPECIFIED), epoch) for one in topic.partitions]
    try:
        found = call.topic(topic.topic, topic.topic_id)
    except KafkaliteError as error:
        return [code or code_of(error) for code in codes]
    marks_end = call.version >= END_MARKER_VERSION
    is_worker = call.stream.is_worker
    return [
        code
        or FetchRange(
            found, one.partition, one.fetch_offset, one.partition_max_bytes, marks_end=marks_end, decompresses=is_worker
        )
        for code, one in zip(codes, topic.partitions, strict=True)
    ]


async def _wait_for_change(broker: Broker, found: _ReadResult, deadline: Deadline) -> None:
    """Return when a log has grown, a topic was changed, or the deadline has passed."""
    changes, ends = Changes(broker.engine, found.positions), found.ends

    def has_changed(snapshot: Snapshot) -> bool:
        if snapshot.positions.catalog != found.positions.catalog:
            return True
        grown = changes.take(snapshot.positions, len(ends))
        logs = ends if grown is None else filter(ends.__contains__, grown)
        return any(snapshot.high_watermark(log_id) != ends[log_id] for log_id in logs)

    await broker.wait_for_change(Interest(ends), found.positions, lambda: broker.engine.read(has_changed), deadline)


def _response(partition: int, outcome: FetchedPartition | int, request: FetchRequest) -> PartitionData:
    if isinstance(outcome, int):
        is_null = outcome in (ErrorCode.OFFSET_OUT_OF_RANGE, ErrorCode.UNKNOWN_LEADER_EPOCH)
        return PartitionData(
            partition_index=partition, error_code=outcome, high_watermark=-1, records=(),
            aborted_transactions=None if is_null else (),
        )  # fmt: skip
    aborted = [
        AbortedTransaction(producer_id=one.producer_id, first_offset=one.first_offset) for one in outcome.aborted
    ]
    return PartitionData(
        partition_index=partition, error_code=0, high_watermark=outcome.high_watermark,
        last_stable_offset=outcome.last_stable_offset, log_start_offset=outcome.log_start_offset,
        aborted_transactions=aborted if request.isolation_level == READ_COMMITTED else None, records=outcome.batches,
    )  # fmt: skip
