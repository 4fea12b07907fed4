"""EndTxn: commit or abort a transaction.

From version 5 on each transaction has its own epoch (KIP-890), which the response announces.
"""

from kafkalite.formats.codec.fields import Boolean, Int16, Int32, Int64, String, Struct, field
from kafkalite.network.protocol.api import Api


class EndTxnRequest(Struct):
    """The transaction, and whether to commit it."""

    transactional_id: String
    producer_id: Int64
    producer_epoch: Int16
    committed: Boolean


class EndTxnResponse(Struct):
    """The outcome, with the id and epoch for the next transaction."""

    throttle_time_ms: Int32 = 0
    error_code: Int16
    producer_id: Int64 = field("5+", default=-1)
    producer_epoch: Int16 = field("5+", default=-1)


END_TXN = Api(26, EndTxnRequest, EndTxnResponse, first=0, last=5, flexible=3)
