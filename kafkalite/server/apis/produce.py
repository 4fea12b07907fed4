"""Produce, versions 0 to 13: append record batches.

Each partition has its own outcome. `acks` 1 and -1 (all) mean the same: the answer is sent once the batch is as durable
as the store promises. With 0 there is no answer, and an error ends the connection, as in Kafka. Versions 0 to 2 have
record formats that are refused. Version 13 names topics by id.

A batch of a transaction belongs to a partition that the client has added. From version 12 on, the batch adds it.
"""

import contextlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from kafkalite.errors import (
    InvalidRequestError,
    InvalidTopicError,
    KafkaliteError,
    UnknownTopicError,
    UnknownTopicIdError,
)
from kafkalite.schemas.apis.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
    TopicProduceResponse,
)
from kafkalite.server.call import Call
from kafkalite.server.error_code import RefusalError, code_of
from kafkalite.server.partition_log import Appended, Produced
from kafkalite.server.producer_order import Sequenced
from kafkalite.storage.catalogue import check_name

INVALID_REQUIRED_ACKS: Final = 21
UNSUPPORTED_FOR_MESSAGE_FORMAT: Final = 43
FIRST_WITH_BATCHES: Final = 3
FIRST_THAT_ADDS: Final = 12


async def produce(request: ProduceRequest, call: Call) -> Callable[[], Awaitable[ProduceResponse | None]]:
    """Queue all batches, to be appended in one transaction; the returned function waits for the outcomes."""
    broker = call.broker
    await broker.host.until_may_look()
    refusal = _refusal(request, call)
    transaction = request.transactional_id, call.version >= FIRST_THAT_ADDS
    found = [
        _produced(call, topic, data, refusal, *transaction)
        for topic in request.topic_data
        for data in topic.partition_data
    ]
    appending = broker.appender.append([one for one in found if isinstance(one, Produced)])

    async def response() -> ProduceResponse | None:
        appended = iter(await appending)
        return _response(request, [next(appended) if isinstance(one, Produced) else one for one in found])

    return response


def _response(request: ProduceRequest, outcomes: Sequence[Appended | KafkaliteError]) -> ProduceResponse | None:
    if request.acks == 0:
        for error in outcomes:
            if isinstance(error, KafkaliteError):
                raise InvalidRequestError(f"it appended without acknowledgement, and that failed: {error}") from error
        return None
    each = iter(outcomes)
    responses = [
        TopicProduceResponse(
            name=topic.name, topic_id=topic.topic_id,
            partition_responses=[_partition(data.index, next(each)) for data in topic.partition_data],
        )
        for topic in request.topic_data
    ]  # fmt: skip
    return ProduceResponse(responses=responses)


def _refusal(request: ProduceRequest, call: Call) -> RefusalError | None:
    """Why the whole request is refused; None if it is not."""
    if call.version < FIRST_WITH_BATCHES:
        return RefusalError(UNSUPPORTED_FOR_MESSAGE_FORMAT, f"Produce {call.version} carries old record formats")
    if request.acks not in (0, 1, -1):
        return RefusalError(INVALID_REQUIRED_ACKS, f"acks={request.acks} is not valid: give 0, 1 or -1 (all)")
    if request.transactional_id is not None:
        try:
            call.check("TRANSACTIONAL_ID", request.transactional_id)
        except RefusalError as error:
            return error
    return None


def _produced(
    call: Call,
    topic: TopicProduceData,
    data: PartitionProduceData,
    refusal: KafkaliteError | None,
    transactional_id: str | None,
    may_begin: bool,
) -> Produced | KafkaliteError:
    batch = data.records or b""
    if refusal is None:
        try:
            return Produced(call.topic(topic.name, topic.topic_id), data.index, batch, transactional_id, may_begin)
        except KafkaliteError as error:
            refusal = error
    with contextlib.suppress(InvalidTopicError, UnknownTopicError, UnknownTopicIdError):  # no batch can ever get there
        name = topic.name or call.broker.topics.find(None, topic.topic_id).name
        check_name(name)
        if sequenced := Sequenced.of(name, data.index, batch):
            call.broker.logs.order.refused(sequenced, refusal)
    return refusal


def _partition(partition: int, outcome: Appended | KafkaliteError) -> PartitionProduceResponse:
    if isinstance(outcome, KafkaliteError):
        return PartitionProduceResponse(
            index=partition, error_code=code_of(outcome), base_offset=-1, error_message=str(outcome)
        )
    return PartitionProduceResponse(
        index=partition, error_code=0, base_offset=outcome.base_offset, log_append_time_ms=outcome.log_append_time_ms
    )
