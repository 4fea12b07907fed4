"""ListTransactions: transactional ids and their states."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, Int64, String, Struct, field
from kafkalite.network.protocol.api import Api


class ListTransactionsRequest(Struct):
    """Filters; an empty one passes all. `duration_filter` is the least age of a transaction in ms, -1 for none."""

    state_filters: Sequence[String] = ()
    producer_id_filters: Sequence[Int64] = ()
    duration_filter: Int64 = field("1+", default=-1)
    transactional_id_pattern: String | None = field("2+", default=None)


class TransactionState(Struct):
    """A transactional id."""

    transactional_id: String
    producer_id: Int64
    transaction_state: String


class ListTransactionsResponse(Struct):
    """The ids, and the names of states that the broker does not know."""

    throttle_time_ms: Int32 = 0
    error_code: Int16
    unknown_state_filters: Sequence[String]
    transaction_states: Sequence[TransactionState]


LIST_TRANSACTIONS = Api(66, ListTransactionsRequest, ListTransactionsResponse, first=0, last=2, flexible=0)
