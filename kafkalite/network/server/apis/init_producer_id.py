"""InitProducerId, versions 0 to 5: an id for an idempotent or transactional producer.

The id of an idempotent producer is random and never used twice, so nothing has to be stored. If a producer asks for the
next epoch of its id, it gets a new id instead. A transactional producer claims its transactional id: that fences the
previous producer, and aborts its open transaction.
"""

from typing import Final

from kafkalite.backend.operation import new_producer_id
from kafkalite.errors import KafkaliteError
from kafkalite.network.protocol.apis.init_producer_id import (
    INIT_PRODUCER_ID,
    InitProducerIdRequest,
    InitProducerIdResponse,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError, fencing_code_of
from kafkalite.network.server.limits import MAX_FILTERS, MAX_JOIN_BYTES
from kafkalite.system.loop.threads import READS

FIRST_WITH_PRODUCER_FENCED: Final = 4


@Endpoint(
    INIT_PRODUCER_ID,
    {"TRANSACTIONAL_ID": "WRITE", "CLUSTER": "IDEMPOTENT_WRITE", "TOPIC": "WRITE"},
    READS,
    max_items=MAX_FILTERS,
    max_bytes=MAX_JOIN_BYTES,
)
async def init_producer_id(request: InitProducerIdRequest, call: Call) -> InitProducerIdResponse:
    """Return a producer id and its epoch."""
    name = request.transactional_id
    timeout_ms = request.transaction_timeout_ms
    code = await call.run(_refusal, name, call)
    if not code and (request.producer_id == -1) != (request.producer_epoch == -1):
        code = ErrorCode.INVALID_REQUEST
    if code:
        return InitProducerIdResponse(error_code=code, producer_epoch=-1)

    if name is None:
        return InitProducerIdResponse(error_code=0, producer_id=new_producer_id(), producer_epoch=0)
    if not 0 < timeout_ms <= call.broker.settings["transaction_max_timeout_ms"]:
        return InitProducerIdResponse(error_code=ErrorCode.INVALID_TRANSACTION_TIMEOUT, producer_epoch=-1)

    claimed = None
    if request.producer_id >= 0:
        claimed = (request.producer_id, request.producer_epoch)
    try:
        state = await call.write(call.broker.transactions.claim, name, timeout_ms, claimed)
    except KafkaliteError as error:
        code = fencing_code_of(error, has_producer_fenced=call.version >= FIRST_WITH_PRODUCER_FENCED)
        return InitProducerIdResponse(error_code=code, producer_epoch=-1)
    return InitProducerIdResponse(error_code=0, producer_id=state.producer_id, producer_epoch=state.epoch)


def _refusal(name: str | None, call: Call) -> int:
    """Return the error code for an unauthorized client, or 0.

    Without a transactional id, WRITE on any topic is enough (KIP-679).
    """
    try:
        if name is not None:
            call.check("TRANSACTIONAL_ID", name)
        elif call.allows("CLUSTER"):
            # The client is authorized, but `check` also raises the errors that a test has injected.
            call.check("CLUSTER")
        else:
            rules = call.broker.authorizer.rules()
            if not rules.allows_some(call.client, call.permissions["TOPIC"], "TOPIC"):
                call.check("CLUSTER")
    except RefusalError as error:
        return error.kafka_code
    return 0
