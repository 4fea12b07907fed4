"""Produce, versions 0 to 13: append record batches.

Each partition has its own outcome. `acks` 1 and -1 (all) mean the same: the response is sent once the batch is as
durable as the store promises. With 0 there is no response, and an error closes the connection, as in Kafka. Versions 0
to 2 have record formats that are refused. Version 13 names topics by id. Only `acks` -1 requires the topic's
`min.insync.replicas`.

A batch of a transaction belongs to a partition that the client has added. From version 12 on, the batch adds it.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from itertools import compress
from typing import Any, Final

from kafkalite.backend.topic_state import check_name
from kafkalite.errors import (
    InvalidProducerEpochError,
    InvalidRecordError,
    InvalidRequestError,
    InvalidTopicError,
    KafkaliteError,
    SequenceError,
    TransactionStateError,
    UnknownTopicError,
    UnknownTopicIdError,
)
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.formats.records.envelope import CODEC_BITS, PREFIX_SIZE
from kafkalite.model import INTERNAL_TOPICS
from kafkalite.network.protocol.apis.produce import (
    PRODUCE,
    BatchIndexAndErrorMessage,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
    TopicProduceResponse,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError, abortable, code_of
from kafkalite.network.server.limits import MAX_PRODUCE_ITEMS
from kafkalite.network.server.logs.partition_log import (
    Appended,
    ProducedBatch,
    WouldWaitError,
    check_all,
    check_quickly,
)
from kafkalite.network.server.logs.produce_rules import RefusedRecordsError, check_replicas
from kafkalite.network.server.logs.producer_order import Sequenced
from kafkalite.storage.access.quotas import PRODUCER
from kafkalite.system.loop.threads import READS, SCANS

ALL: Final = -1
FIRST_WITH_BATCHES: Final = 3
FIRST_ABORTABLE: Final = 11
FIRST_WITH_IMPLICIT_ADD: Final = 12
FIRST_WITH_IDS: Final = 13
AT_CODEC: Final = PREFIX_SIZE + 1
"""The position in a batch of the low byte of its attributes, which has the compression codec."""
INLINE_BYTES: Final = 32 * 1024
"""Batches up to this size are usually checked in the event loop: that takes less time than a thread would."""
LARGE_COMPRESSED_BYTES: Final = 64 * 1024
"""A request with more compressed bytes is checked in the pool for large requests."""


@Endpoint(
    PRODUCE,
    {"TOPIC": "WRITE", "TRANSACTIONAL_ID": "WRITE"},
    READS,
    max_items=MAX_PRODUCE_ITEMS,
    max_bytes=None,
    quota=PRODUCER,
    is_pipelined=True,
)
async def produce(request: ProduceRequest, call: Call) -> Callable[[], Awaitable[ProduceResponse | None]]:
    """Queue all batches, to be appended in one transaction; the returned function waits for the outcomes."""
    broker = call.broker
    await broker.until_readable()
    refusal = _refusal(request, call)
    # Each partition of the request has one entry: its batch, or the error that refuses it.
    entries = [entry for topic in request.topic_data for entry in _produced(call, topic, refusal, request)]
    batches = await _checked([entry for entry in entries if isinstance(entry, ProducedBatch)], call)

    if broker.authorizer.known.quotas:
        added_bytes = sum(batch.added_bytes for batch in batches)
        if added_bytes:
            call.charge(added_bytes)
    appending = _append(batches, call)

    async def response() -> ProduceResponse | None:
        appended = await appending
        outcomes = [_confirmed(batch, outcome, request, call) for batch, outcome in zip(batches, appended, strict=True)]

        # Only a batch that has reached its log gets the log start offset. The others get -1.
        await broker.until_readable()
        reached = list(map(_reached_log, batches, outcomes, strict=False))
        starts = iter(broker.logs.log_start_offsets(compress(batches, reached)))
        results = (
            (outcome, next(starts) if has_start else -1) for outcome, has_start in zip(outcomes, reached, strict=True)
        )

        merged = [next(results) if isinstance(entry, ProducedBatch) else (entry, -1) for entry in entries]
        return _response(request, merged, call)

    return response


def _append(batches: Sequence[ProducedBatch], call: Call) -> "asyncio.Future[Any]":
    """Start the append. For one small batch without a flush, switching threads costs more than appending."""
    broker = call.broker
    size = sum(len(produced.batch) for produced in batches)
    is_quick = len(batches) == 1 and size <= INLINE_BYTES and not batches[0].topic.has_append_rules
    if is_quick and not call.stream.has_next() and broker.can_append_now():
        try:
            outcomes = broker.logs.append(batches, timeout=0)
        except WouldWaitError as unfinished:
            batches = unfinished.batches
        else:
            done = asyncio.get_running_loop().create_future()
            done.set_result(outcomes)
            return done
    return broker.produce_queue.submit(batches, size)


def _confirmed(
    batch: ProducedBatch, outcome: Appended | KafkaliteError, request: ProduceRequest, call: Call
) -> Appended | KafkaliteError:
    """Return an append's outcome, or an error if a required replica fell out of sync in the meantime."""
    if batch.topic.has_append_rules and request.acks == ALL and isinstance(outcome, Appended):
        try:
            check_replicas(batch.topic, len(call.brokers.in_sync))
        except KafkaliteError as error:
            return RefusalError(ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND, str(error))
    return outcome


async def _checked(batches: Sequence[ProducedBatch], call: Call) -> list[ProducedBatch]:
    """Check the records here, and not in the thread that appends for all producers."""
    if sum(len(produced.batch) for produced in batches) <= INLINE_BYTES:
        checked = check_quickly(batches)
        if checked is not None:
            return checked

    compressed = sum(
        len(produced.batch)
        for produced in batches
        if len(produced.batch) > AT_CODEC and produced.batch[AT_CODEC] & CODEC_BITS
    )
    pool = SCANS if compressed > LARGE_COMPRESSED_BYTES else call.pool
    return await call.broker.threads.call(lambda: check_all(batches), pool)


def _response(
    request: ProduceRequest, outcomes: Sequence[tuple[Appended | KafkaliteError, int]], call: Call
) -> ProduceResponse | None:
    """Build the response from each batch's outcome and log start offset."""
    if request.acks == 0:
        for error, _ in outcomes:
            if isinstance(error, KafkaliteError):
                raise InvalidRequestError(
                    f"it sent records with acks=0, and they could not be appended: {error}"
                ) from error
        return None

    remaining = iter(outcomes)
    responses = []
    for topic in request.topic_data:
        partitions = [_partition(data.index, *next(remaining), call) for data in topic.partition_data]
        responses.append(TopicProduceResponse(name=topic.name, topic_id=topic.topic_id, partition_responses=partitions))
    return ProduceResponse(responses=responses)


def _refusal(request: ProduceRequest, call: Call) -> RefusalError | None:
    """Return the error that refuses the whole request, or None."""
    if call.version < FIRST_WITH_BATCHES:
        return RefusalError(
            ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT,
            f"version {call.version} of Produce carries old record formats: upgrade the client",
        )
    if request.acks not in (0, 1, -1):
        return RefusalError(ErrorCode.INVALID_REQUIRED_ACKS, f"acks={request.acks} is not valid: use 0, 1 or -1 (all)")
    if request.transactional_id is not None:
        try:
            call.check("TRANSACTIONAL_ID", request.transactional_id)
        except RefusalError as error:
            return error
    return None


def _produced(
    call: Call, topic: TopicProduceData, refusal: KafkaliteError | None, request: ProduceRequest
) -> Sequence[ProducedBatch | KafkaliteError]:
    """Return the batch for each partition of a topic, or the error that refuses them all."""
    principal = call.client.principal
    if refusal is None:
        try:
            if topic.name in INTERNAL_TOPICS:
                check_name(topic.name)
            if call.version >= FIRST_WITH_IDS and topic.topic_id == NO_UUID:
                raise UnknownTopicIdError("the topic id is zero: use the one from the topic's metadata")
            state = call.topic(topic.name, topic.topic_id)
            may_begin = call.version >= FIRST_WITH_IMPLICIT_ADD
            if state.has_append_rules and request.acks == ALL and call.broker.is_coordinator:
                check_replicas(state, len(call.brokers.in_sync))
        except KafkaliteError as error:
            refusal = error
        else:
            return [
                ProducedBatch(
                    state, partition.index, partition.records or b"", request.transactional_id, may_begin, principal
                )
                for partition in topic.partition_data
            ]

    # Record the refusal, so that the producer's later batches do not overtake this one. That is needless if no batch
    # can ever reach the topic.
    with contextlib.suppress(InvalidTopicError, UnknownTopicError, UnknownTopicIdError):
        name = topic.name or call.broker.topics.find(None, topic.topic_id).name
        check_name(name)
        for partition in topic.partition_data:
            if sequenced := Sequenced.of(name, partition.index, partition.records or b"", principal):
                call.broker.logs.order.refused(sequenced, refusal)
    return [refusal] * len(topic.partition_data)


def _reached_log(batch: ProducedBatch, outcome: Appended | KafkaliteError) -> bool:
    """Return whether the log itself accepted or refused a batch. Then the response has the log start offset."""
    if isinstance(outcome, (InvalidProducerEpochError, TransactionStateError)):
        return not batch.is_transactional
    return isinstance(outcome, (Appended, InvalidRecordError, RefusedRecordsError, SequenceError))


def _partition(partition: int, outcome: Appended | KafkaliteError, start: int, call: Call) -> PartitionProduceResponse:
    """Describe one batch's outcome. `start` is the log start offset, or -1 if the batch did not reach its log."""
    if isinstance(outcome, Appended):
        return PartitionProduceResponse(
            index=partition,
            error_code=0,
            base_offset=outcome.base_offset,
            log_append_time_ms=outcome.log_append_time_ms,
            log_start_offset=start,
        )

    record_errors = []
    if isinstance(outcome, RefusedRecordsError):
        record_errors = [
            BatchIndexAndErrorMessage(batch_index=index, batch_index_error_message=outcome.problem)
            for index in outcome.indexes
        ]
    code = code_of(outcome)
    if call.version >= FIRST_ABORTABLE and start < 0:
        code = abortable(code)
    return PartitionProduceResponse(
        index=partition,
        error_code=code,
        base_offset=-1,
        log_start_offset=start,
        record_errors=record_errors,
        error_message=str(outcome),
    )
