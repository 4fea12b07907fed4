"""AddPartitionsToTxn, versions 0 to 3: partitions that a transaction will write to. Either all are added or none.

Later versions are for brokers, and need CLUSTER_ACTION. They are not advertised, because some clients would use them.
"""

from typing import Final

from kafkalite.errors import KafkaliteError
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.apis.add_partitions_to_txn import (
    ADD_PARTITIONS_TO_TXN,
    AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopicResult,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError, code_of, fencing_code_of
from kafkalite.network.server.logs.transactions import TransactionalProducer
from kafkalite.system.loop.threads import COMMITS

FIRST_WITH_PRODUCER_FENCED: Final = 2


@Endpoint(ADD_PARTITIONS_TO_TXN, {"TRANSACTIONAL_ID": "WRITE", "TOPIC": "WRITE"}, COMMITS)
def add_partitions_to_txn(request: AddPartitionsToTxnRequest, call: Call) -> AddPartitionsToTxnResponse:
    """Add the partitions, and return a code for each."""
    codes = _add(request, call)
    topics = []
    for topic in request.v3_and_below_topics:
        rows = []
        for number in topic.partitions:
            code = codes[TopicPartition(topic.name, number)]
            rows.append(AddPartitionsToTxnPartitionResult(partition_index=number, partition_error_code=code))
        topics.append(AddPartitionsToTxnTopicResult(name=topic.name, results_by_partition=rows))
    return AddPartitionsToTxnResponse(results_by_topic_v3_and_below=topics)


def _add(request: AddPartitionsToTxnRequest, call: Call) -> dict[TopicPartition, int]:
    """Add the partitions, and return the error code of each."""
    requested = [
        TopicPartition(topic.name, number) for topic in request.v3_and_below_topics for number in topic.partitions
    ]
    try:
        call.check("TRANSACTIONAL_ID", request.v3_and_below_transactional_id)
    except RefusalError as error:
        return dict.fromkeys(requested, code_of(error))

    codes = {partition: call.partition_code(*partition) for partition in dict.fromkeys(requested)}
    if any(codes.values()):
        return {topic_partition: code or ErrorCode.OPERATION_NOT_ATTEMPTED for topic_partition, code in codes.items()}

    producer = TransactionalProducer(
        request.v3_and_below_transactional_id, request.v3_and_below_producer_id, request.v3_and_below_producer_epoch
    )
    try:
        call.broker.transactions.add_partitions(producer, codes)
    except KafkaliteError as error:
        refusal = fencing_code_of(error, has_producer_fenced=call.version >= FIRST_WITH_PRODUCER_FENCED)
        return dict.fromkeys(requested, refusal)
    return codes
