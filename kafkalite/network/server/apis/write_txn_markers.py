"""WriteTxnMarkers, versions 1 and 2: an administrator aborts a transaction, with `kafka-transactions.sh abort`.

Kafka marks only the named partitions. Here the whole transaction is aborted and its producer is fenced, as after a
timeout, so that the rest cannot be committed. Commit markers are refused: only Kafka's coordinators send them.
"""

from kafkalite.errors import InvalidRequestError, KafkaliteError
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.apis.write_txn_markers import (
    WRITE_TXN_MARKERS,
    WritableTxnMarker,
    WritableTxnMarkerResult,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from kafkalite.network.protocol.structs import PartitionErrorCode, TopicErrorCodes
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.system.loop.threads import MAINTENANCE


@Endpoint(WRITE_TXN_MARKERS, {"CLUSTER": "ALTER"}, MAINTENANCE, max_items=MAX_ENTRIES)
def write_txn_markers(request: WriteTxnMarkersRequest, call: Call) -> WriteTxnMarkersResponse:
    """Abort the transactions, with a result for each partition."""
    return WriteTxnMarkersResponse(markers=[_result(marker, call) for marker in request.markers])


def _result(marker: WritableTxnMarker, call: Call) -> WritableTxnMarkerResult:
    topics = []
    for topic in marker.topics:
        partitions = []
        for number in topic.partition_indexes:
            code = _abort(marker, TopicPartition(topic.name, number), call)
            partitions.append(PartitionErrorCode(partition_index=number, error_code=code))
        topics.append(TopicErrorCodes(name=topic.name, partitions=partitions))
    return WritableTxnMarkerResult(producer_id=marker.producer_id, topics=topics)


def _abort(marker: WritableTxnMarker, topic_partition: TopicPartition, call: Call) -> int:
    try:
        call.check("CLUSTER")
        # This raises for an unknown topic or partition.
        call.broker.topics.find(topic_partition.topic).log_id(topic_partition.partition)
        if marker.transaction_result:  # True asks for a commit marker.
            raise InvalidRequestError("only a transaction's producer can commit it: use EndTxn")
        call.broker.transactions.abort(marker.producer_id, marker.producer_epoch, topic_partition)
    except KafkaliteError as error:
        return code_of(error)
    return 0
