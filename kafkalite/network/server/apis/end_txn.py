"""EndTxn, versions 0 to 5: commit or abort a transaction, in one atomic commit.

From version 5 on the producer gets a new epoch with the response (KIP-890). If it retries because the response was
lost, it gets the same one.
"""

from typing import Final

from kafkalite.errors import KafkaliteError
from kafkalite.network.protocol.apis.end_txn import END_TXN, EndTxnRequest, EndTxnResponse
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import fencing_code_of
from kafkalite.network.server.logs.transactions import TransactionalProducer
from kafkalite.system.loop.threads import COMMITS

FIRST_WITH_PRODUCER_FENCED: Final = 2
FIRST_WITH_EPOCH: Final = 5


@Endpoint(END_TXN, {"TRANSACTIONAL_ID": "WRITE"}, COMMITS)
def end_txn(request: EndTxnRequest, call: Call) -> EndTxnResponse:
    """End the transaction, and return the producer id and epoch for the next one."""
    producer = TransactionalProducer(request.transactional_id, request.producer_id, request.producer_epoch)
    gets_epoch = call.version >= FIRST_WITH_EPOCH

    try:
        call.check("TRANSACTIONAL_ID", request.transactional_id)
        state = call.broker.transactions.end(producer, is_commit=request.committed, gets_epoch=gets_epoch)
    except KafkaliteError as error:
        code = fencing_code_of(error, has_producer_fenced=call.version >= FIRST_WITH_PRODUCER_FENCED)
        return EndTxnResponse(error_code=code)
    return EndTxnResponse(error_code=0, producer_id=state.producer_id, producer_epoch=state.epoch)
