"""TxnOffsetCommit, versions 0 to 5: offsets of a group that take effect when the transaction commits.

The client has added the group to the transaction. In version 5 the request adds it. From version 3 on the request names
the member that read the records, which must still be in the group (KIP-447).
"""

from collections.abc import Collection, Mapping
from typing import Final

from kafkalite.errors import InvalidRequestError, KafkaliteError
from kafkalite.local.groups.group_log import Committed
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.apis.txn_offset_commit import (
    TXN_OFFSET_COMMIT,
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
)
from kafkalite.network.server.apis.offset_delete import topic_error_codes
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError, abortable, code_of, fencing_code_of
from kafkalite.network.server.groups.coordinator import GroupsByProtocol
from kafkalite.network.server.logs.transactions import TransactionalProducer
from kafkalite.system.loop.threads import READS

FIRST_ABORTABLE: Final = 4
FIRST_WITH_IMPLICIT_ADD: Final = 5


@Endpoint(TXN_OFFSET_COMMIT, {"TRANSACTIONAL_ID": "WRITE", "GROUP": "READ", "TOPIC": "READ"}, READS)
async def txn_offset_commit(request: TxnOffsetCommitRequest, call: Call) -> TxnOffsetCommitResponse:
    """Add the offsets to the transaction, with a result for each partition."""
    offsets = {
        TopicPartition(topic.name, partition.partition_index): Committed(
            partition.committed_offset, partition.committed_metadata or "", partition.committed_leader_epoch
        )
        for topic in request.topics
        for partition in topic.partitions
    }
    producer = TransactionalProducer(request.transactional_id, request.producer_id, request.producer_epoch)
    member = request.member_id, request.generation_id, request.group_instance_id
    group_id = request.group_id
    may_begin = call.version >= FIRST_WITH_IMPLICIT_ADD

    def commit(groups: GroupsByProtocol) -> Mapping[TopicPartition, int]:
        """Have the group check the member, and write its offsets into the transaction. Return the error codes."""
        call.check("TRANSACTIONAL_ID", request.transactional_id)
        call.check("GROUP", group_id)
        if not request.transactional_id:
            raise InvalidRequestError("the transactional id is empty: send the producer's")
        groups.check_commit(group_id, request.member_id, request.generation_id, is_transactional=True)

        refused = _refused(offsets, call)
        return refused | groups.of(group_id, request.member_id).commit(
            group_id,
            {topic_partition: offset for topic_partition, offset in offsets.items() if topic_partition not in refused},
            *member,
            write=lambda snapshot, accepted: call.broker.transactions.offsets(
                snapshot, producer, group_id, accepted, may_begin
            ),
        )

    codes: Mapping[TopicPartition, int]
    try:
        codes = await call.broker.coordinator.run(commit)
    except KafkaliteError as error:
        code = fencing_code_of(error, has_producer_fenced=False)
        if call.version >= FIRST_ABORTABLE:
            code = abortable(code)
        codes = dict.fromkeys(offsets, code)
    return TxnOffsetCommitResponse(topics=[topic_error_codes(topic, codes) for topic in request.topics])


def _refused(topic_partitions: Collection[TopicPartition], call: Call) -> dict[TopicPartition, int]:
    """Return an error code for each partition of a topic that the client may not read."""
    codes = {}
    for name in {partition.topic for partition in topic_partitions}:
        try:
            call.check("TOPIC", name)
        except RefusalError as error:
            codes[name] = code_of(error)
    return {partition: codes[partition.topic] for partition in topic_partitions if partition.topic in codes}
