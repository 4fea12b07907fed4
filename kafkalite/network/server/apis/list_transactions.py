"""ListTransactions, versions 0 to 2: the transactional ids of the store, including those of embedded producers."""

from kafkalite.errors import KafkaliteError
from kafkalite.local.transactions.state_machine import TransactionalId, TransactionalIdState
from kafkalite.local.transactions.transaction_log import open_transactions, transactional_ids
from kafkalite.network.protocol.apis.list_transactions import (
    LIST_TRANSACTIONS,
    ListTransactionsRequest,
    ListTransactionsResponse,
    TransactionState,
)
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.groups.patterns import matching
from kafkalite.network.server.limits import MAX_FILTERS
from kafkalite.system import clock
from kafkalite.system.loop.threads import SCANS

TRANSIENT_STATES = {"PrepareCommit", "PrepareAbort", "PrepareEpochFence", "Dead"}
"""Kafka's further states. No transaction is ever in one of them here."""


@Endpoint(LIST_TRANSACTIONS, {"TRANSACTIONAL_ID": "DESCRIBE"}, SCANS, max_items=MAX_FILTERS)
async def list_transactions(request: ListTransactionsRequest, call: Call) -> ListTransactionsResponse:
    """List the ids that match all filters of the request."""
    try:
        found = await call.run(_listed, request, call)
    except KafkaliteError as error:
        return ListTransactionsResponse(error_code=code_of(error), unknown_state_filters=(), transaction_states=())
    states = [
        TransactionState(transactional_id=one.name, producer_id=one.producer_id, transaction_state=one.state.kafka_name)
        for one in found
    ]
    known = {state.kafka_name for state in TransactionalIdState} | TRANSIENT_STATES
    unknown = [name for name in request.state_filters if name not in known]
    return ListTransactionsResponse(error_code=0, unknown_state_filters=unknown, transaction_states=states)


def _listed(request: ListTransactionsRequest, call: Call) -> list[TransactionalId]:
    engine, found = call.broker.engine, []
    is_open = set(request.state_filters) == {TransactionalIdState.ONGOING.kafka_name}
    if call.broker.is_coordinator:  # clients ask every broker
        found = engine.read(open_transactions if is_open else lambda snapshot: list(transactional_ids(snapshot)))
    states, producers, now_ms = set(request.state_filters), set(request.producer_id_filters), clock.now_ms()
    by_name = {
        one.name: one
        for one in found
        if (not states or one.state.kafka_name in states)
        and (not producers or one.producer_id in producers)
        and (request.duration_filter < 0 or one.started_ms < now_ms - request.duration_filter)
        and call.allows("TRANSACTIONAL_ID", one.name)
    }
    pattern = request.transactional_id_pattern
    return [by_name[name] for name in (matching(pattern, by_name) if pattern else by_name)]
