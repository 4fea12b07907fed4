"""DescribeProducers, version 0: the idempotent producers that a partition remembers, and their open transactions."""

from collections.abc import Mapping
from typing import Final

from kafkalite.errors import KafkaliteError
from kafkalite.formats.codec.internal_records import NO_BATCH
from kafkalite.local.transactions.transaction_log import COORDINATOR_EPOCH
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.apis.describe_producers import (
    DESCRIBE_PRODUCERS,
    DescribeProducersRequest,
    DescribeProducersResponse,
    PartitionResponse,
    ProducerState,
    TopicResponse,
)
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.logs.topics import lookup_code_of
from kafkalite.storage.index.index import ProducerState as StoredProducerState
from kafkalite.system.loop.threads import SCANS

NO_COORDINATOR_EPOCH: Final = -1
NO_SEQUENCE: Final = -1
NO_TRANSACTION: Final = -1


@Endpoint(DESCRIBE_PRODUCERS, {"TOPIC": "READ"}, SCANS, merges_repeats=True)
def describe_producers(request: DescribeProducersRequest, call: Call) -> DescribeProducersResponse:
    """Describe the producers, with a result for each partition."""
    topics = []
    for topic in request.topics:
        partitions = [_partition(topic.name, number, call) for number in topic.partition_indexes]
        topics.append(TopicResponse(name=topic.name, partitions=partitions))
    return DescribeProducersResponse(topics=topics)


def _partition(name: str, number: int, call: Call) -> PartitionResponse:
    engine = call.broker.engine
    try:
        log_id = call.topic(name).log_id(number)
        producers, ongoing = engine.read(
            lambda snapshot: (snapshot.producers(log_id), list(call.broker.transactions.open(snapshot)))
        )
        topic_partition = TopicPartition(name, number)
        first_offsets = {
            transaction.producer_id: transaction.partitions.get(topic_partition, NO_BATCH) for transaction in ongoing
        }
    except KafkaliteError as error:
        code = lookup_code_of(error, name)
        return PartitionResponse(partition_index=number, error_code=code, error_message=str(error), active_producers=())

    active = [_producer(*row, first_offsets) for row in producers.items()]
    return PartitionResponse(partition_index=number, error_code=0, active_producers=active)


def _producer(producer_id: int, state: StoredProducerState, first_offsets: Mapping[int, int]) -> ProducerState:
    """Describe a producer. `first_offsets` has, by producer id, where each open transaction begins in the partition."""
    last_sequence = NO_SEQUENCE
    if state.batches:
        _, last_sequence, _ = state.batches[-1]
    first_offset = first_offsets.get(producer_id, NO_BATCH)
    return ProducerState(
        producer_id=producer_id,
        producer_epoch=state.epoch,
        last_sequence=last_sequence,
        last_timestamp=state.last_timestamp,
        coordinator_epoch=COORDINATOR_EPOCH if state.has_marker else NO_COORDINATOR_EPOCH,
        current_txn_start_offset=NO_TRANSACTION if first_offset == NO_BATCH else first_offset,
    )
