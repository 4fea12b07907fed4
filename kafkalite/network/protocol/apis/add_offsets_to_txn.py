"""AddOffsetsToTxn: a transaction is about to commit offsets of this group."""

from kafkalite.formats.codec.fields import Int16, Int32, Int64, String, Struct
from kafkalite.network.protocol.api import Api


class AddOffsetsToTxnRequest(Struct):
    """The transaction and the group."""

    transactional_id: String
    producer_id: Int64
    producer_epoch: Int16
    group_id: String


class AddOffsetsToTxnResponse(Struct):
    """The outcome."""

    throttle_time_ms: Int32 = 0
    error_code: Int16


ADD_OFFSETS_TO_TXN = Api(25, AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, first=0, last=4, flexible=3)
