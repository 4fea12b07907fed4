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
        listed = await call.run(_listed, request, call)
    except KafkaliteError as error:
        return ListTransactionsResponse(error_code=code_of(error), unknown_state_filters=(), transaction_states=())

    states = [
        TransactionState(
            transactional_id=stored.name, producer_id=stored.producer_id, transaction_state=stored.state.kafka_name
        )
        for stored in listed
    ]
    known = {state.kafka_name for state in TransactionalIdState} | TRANSIENT_STATES
    unknown = [name for name in request.state_filters if name not in known]
    return ListTransactionsResponse(error_code=0, unknown_state_filters=unknown, transaction_states=states)


def _listed(request: ListTransactionsRequest, call: Call) -> list[TransactionalId]:
    states = set(request.state_filters)
    candidates: list[TransactionalId] = []
    # Clients ask every broker and merge the results, so only the coordinator lists ids.
    if call.broker.is_coordinator:
        if states == {TransactionalIdState.ONGOING.kafka_name}:
            candidates = call.broker.engine.read(open_transactions)
        else:
            candidates = call.broker.engine.read(lambda snapshot: list(transactional_ids(snapshot)))

    producers = set(request.producer_id_filters)
    now_ms = clock.now_ms()
    by_name = {
        stored.name: stored
        for stored in candidates
        if (not states or stored.state.kafka_name in states)
        and (not producers or stored.producer_id in producers)
        and (request.duration_filter < 0 or stored.started_ms < now_ms - request.duration_filter)
        and call.allows("TRANSACTIONAL_ID", stored.name)
    }

    if not request.transactional_id_pattern:
        return list(by_name.values())
    return [by_name[name] for name in matching(request.transactional_id_pattern, by_name)]
