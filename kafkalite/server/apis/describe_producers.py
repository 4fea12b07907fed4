"""DescribeProducers, version 0: the idempotent producers that a partition remembers, and their open transactions."""

from collections.abc import Mapping
from typing import Final

from kafkalite.errors import KafkaliteError
from kafkalite.formats.schemas.apis.describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    PartitionResponse,
    ProducerState,
    TopicResponse,
)
from kafkalite.model import TopicPartition
from kafkalite.server.call import Call
from kafkalite.server.error_code import code_of
from kafkalite.storage import index

NOBODY: Final = -1
NO_TRANSACTION: Final = -1


async def describe_producers(request: DescribeProducersRequest, call: Call) -> DescribeProducersResponse:
    """Each partition has its own outcome."""
    return await call.run(_answer, request, call)


def _answer(request: DescribeProducersRequest, call: Call) -> DescribeProducersResponse:
    topics = [
        TopicResponse(
            name=topic.name, partitions=[_partition(topic.name, one, call) for one in topic.partition_indexes]
        )
        for topic in request.topics
    ]
    return DescribeProducersResponse(topics=topics)


def _partition(name: str, number: int, call: Call) -> PartitionResponse:
    engine = call.broker.engine
    try:
        log_id = call.topic(name).log_id(number)
        with engine.reading, engine.snapshot() as transaction:
            rows = list(index.rows(transaction, index.LOG_KEY.pack(index.PRODUCER, log_id)))
            place = TopicPartition(name, number)
            begins = {
                one.producer_id: one.partitions[place]
                for one in call.broker.transactions.open(transaction)
                if place in one.partitions
            }
    except KafkaliteError as error:
        return PartitionResponse(
            partition_index=number, error_code=code_of(error), error_message=str(error), active_producers=()
        )
    return PartitionResponse(
        partition_index=number, error_code=0, active_producers=[_producer(*row, begins) for row in rows]
    )


def _producer(key: bytes, value: bytes, begins: Mapping[int, int]) -> ProducerState:
    state, producer_id = index.ProducerState.decode(value), index.PRODUCER_KEY.unpack(key)[2]
    return ProducerState(
        producer_id=producer_id, producer_epoch=state.epoch, last_sequence=state.batches[-1][1],
        coordinator_epoch=NOBODY, current_txn_start_offset=begins.get(producer_id, NO_TRANSACTION),
    )  # fmt: skip
