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
    result = await _read_in_thread(request, call)
    while result.size < min(request.min_bytes, MAX_MIN_BYTES) and result.ends and not deadline.passed():
        batch_count = sum(
            len(outcome.batches) + outcome.joined
            for outcome in result.outcomes
            if isinstance(outcome, FetchedPartition)
        )
        if batch_count >= MAX_FETCHED_BATCHES:
            break

        with call.stream.cancelable():
            if result.size:
                pause = PAUSE_SECONDS + PAUSE_PER_BATCH_SECONDS * (batch_count + len(result.ends))
                await asyncio.sleep(min(pause, deadline.left()))
            await _wait_for_change(call.broker, result, deadline)

        # The event loop tries a small read itself. If that exceeds its budget, a thread repeats it.
        if len(result.ends) <= MAX_LOOP_PARTITIONS and not result.size and call.broker.can_read():
            with suppress(OverBudgetError):
                result = Budget(QUICK_ENTRIES, QUICK_BYTES, is_strict=True).run(_read, request, call, SMALL_BYTES)
                continue
        result = await _read_in_thread(request, call)

    outcomes = iter(result.outcomes)
    responses = []
    for topic in request.topics:
        if topic.partitions:
            partitions = [_response(requested.partition, next(outcomes), request) for requested in topic.partitions]
            responses.append(FetchableTopicResponse(topic=topic.topic, topic_id=topic.topic_id, partitions=partitions))
    return FetchResponse(responses=responses)


async def _read_in_thread(request: FetchRequest, call: Call) -> _ReadResult:
    requested = sum(max(0, partition.partition_max_bytes) for topic in request.topics for partition in topic.partitions)
    with call.stream.response_budget(min(request.max_bytes, MAX_RESPONSE_BYTES, requested)) as max_bytes:
        return await call.run(_read, request, call, max_bytes)


def _read(request: FetchRequest, call: Call, max_bytes: int) -> _ReadResult:
    """Read all requested partitions once, without waiting for records."""
    broker = call.broker
    positions = broker.engine.positions()
    entries = [entry for topic in request.topics for entry in _fetch_ranges(call, topic)]
    ranges = [entry for entry in entries if isinstance(entry, FetchRange)]
    reads_committed = request.isolation_level == READ_COMMITTED
    limit = call.max_fetch_bytes(min(request.max_bytes, max_bytes))
    fetched = broker.logs.fetch(ranges, limit, reads_committed=reads_committed)

    # Merge the results with the error codes of the partitions that were not read, in the order of the request.
    results = iter([code_of(result) if isinstance(result, KafkaliteError) else result for result in fetched])
    outcomes = [next(results) if isinstance(entry, FetchRange) else entry for entry in entries]
    partitions = [outcome for outcome in outcomes if isinstance(outcome, FetchedPartition)]

    # After an error, or once the read's budget is spent, the response is sent without waiting.
    ends = {}
    if len(partitions) == len(outcomes) and not is_budget_spent():
        ends = {
            fetch_range.topic.log_id(fetch_range.partition): partition.high_watermark
            for fetch_range, partition in zip(ranges, partitions, strict=True)
        }

    # As in Kafka, `min_bytes` counts the log's bytes, including the headers that were dropped when batches were joined.
    # Otherwise a full response of joined batches would wait for more.
    size = sum(sum(map(len, partition.batches)) + partition.joined * HEADER_SIZE for partition in partitions)
    return _ReadResult(outcomes, size, ends, positions)


def _fetch_ranges(call: Call, topic: FetchTopic) -> list[FetchRange | int]:
    """Return what to read from each partition of a topic, or its error code."""
    epoch = call.broker.leader_epoch
    codes = [
        epoch_error_code(max(partition.current_leader_epoch, UNSPECIFIED), epoch) for partition in topic.partitions
    ]
    try:
        state = call.topic(topic.topic, topic.topic_id)
    except KafkaliteError as error:
        return [code or code_of(error) for code in codes]

    marks_end = call.version >= END_MARKER_VERSION
    is_worker = call.stream.is_worker
    entries: list[FetchRange | int] = []
    for code, partition in zip(codes, topic.partitions, strict=True):
        if code:
            entries.append(code)
            continue
        entries.append(
            FetchRange(
                state,
                partition.partition,
                partition.fetch_offset,
                partition.partition_max_bytes,
                marks_end=marks_end,
                decompresses=is_worker,
            )
        )
    return entries


async def _wait_for_change(broker: Broker, result: _ReadResult, deadline: Deadline) -> None:
    """Return when a log has grown, a topic was changed, or the deadline has passed."""
    changes = Changes(broker.engine, result.positions)
    ends = result.ends

    def has_changed(snapshot: Snapshot) -> bool:
        if snapshot.positions.catalog != result.positions.catalog:
            return True
        grown = changes.take(snapshot.positions, len(ends))
        logs = ends if grown is None else filter(ends.__contains__, grown)
        return any(snapshot.high_watermark(log_id) != ends[log_id] for log_id in logs)

    await broker.wait_for_change(
        Interest(ends), since=result.positions, has_changed=lambda: broker.engine.read(has_changed), deadline=deadline
    )


def _response(partition: int, outcome: FetchedPartition | int, request: FetchRequest) -> PartitionData:
    """Describe one partition: its batches and bounds, or its error code if `outcome` is a number."""
    if isinstance(outcome, int):
        is_null = outcome in (ErrorCode.OFFSET_OUT_OF_RANGE, ErrorCode.UNKNOWN_LEADER_EPOCH)
        return PartitionData(
            partition_index=partition,
            error_code=outcome,
            high_watermark=-1,
            records=(),
            aborted_transactions=None if is_null else (),
        )

    aborted = [
        AbortedTransaction(producer_id=transaction.producer_id, first_offset=transaction.first_offset)
        for transaction in outcome.aborted
    ]
    return PartitionData(
        partition_index=partition,
        error_code=0,
        high_watermark=outcome.high_watermark,
        last_stable_offset=outcome.last_stable_offset,
        log_start_offset=outcome.log_start_offset,
        aborted_transactions=aborted if request.isolation_level == READ_COMMITTED else None,
        records=outcome.batches,
    )
