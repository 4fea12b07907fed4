"""InitProducerId: an id for an idempotent or transactional producer."""

from kafkalite.formats.codec.fields import Int16, Int32, Int64, String, Struct, field
from kafkalite.network.protocol.api import Api


class InitProducerIdRequest(Struct):
    """The producer; its id and epoch if it has them already and needs the next epoch."""

    transactional_id: String | None
    transaction_timeout_ms: Int32
    producer_id: Int64 = field("3+", default=-1)
    producer_epoch: Int16 = field("3+", default=-1)


class InitProducerIdResponse(Struct):
    """The id and epoch that the producer has to use."""

    throttle_time_ms: Int32 = 0
    error_code: Int16
    producer_id: Int64 = -1
    producer_epoch: Int16


INIT_PRODUCER_ID = Api(22, InitProducerIdRequest, InitProducerIdResponse, first=0, last=5, flexible=2)
