"""AddOffsetsToTxn, versions 0 to 4: a group whose offsets a transaction will commit."""

from typing import Final

from kafkalite.errors import KafkaliteError
from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.network.protocol.apis.add_offsets_to_txn import (
    ADD_OFFSETS_TO_TXN,
    AddOffsetsToTxnRequest,
    AddOffsetsToTxnResponse,
)
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import fencing_code_of
from kafkalite.network.server.logs.transactions import TransactionalProducer
from kafkalite.system.loop.threads import COMMITS

FIRST_WITH_PRODUCER_FENCED: Final = 2


@Endpoint(ADD_OFFSETS_TO_TXN, {"TRANSACTIONAL_ID": "WRITE", "GROUP": "READ"}, COMMITS)
def add_offsets_to_txn(request: AddOffsetsToTxnRequest, call: Call) -> AddOffsetsToTxnResponse:
    """Add the group to the transaction."""
    producer = TransactionalProducer(request.transactional_id, request.producer_id, request.producer_epoch)

    try:
        check_group_id(request.group_id)
        call.check("TRANSACTIONAL_ID", request.transactional_id)
        call.check("GROUP", request.group_id)
        call.broker.transactions.add_group(producer, request.group_id)
    except KafkaliteError as error:
        code = fencing_code_of(error, has_producer_fenced=call.version >= FIRST_WITH_PRODUCER_FENCED)
        return AddOffsetsToTxnResponse(error_code=code)
    return AddOffsetsToTxnResponse(error_code=0)
