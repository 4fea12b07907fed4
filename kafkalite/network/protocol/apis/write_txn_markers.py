"""WriteTxnMarkers: end transactions in partitions."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int8, Int16, Int32, Int64, String, Struct, field
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.structs import TopicErrorCodes


class WritableTxnMarkerTopic(Struct):
    """The partitions of a topic."""

    name: String
    partition_indexes: Sequence[Int32]


class WritableTxnMarker(Struct):
    """A producer's marker. `transaction_result` is true for a commit."""

    producer_id: Int64
    producer_epoch: Int16
    transaction_result: Boolean
    topics: Sequence[WritableTxnMarkerTopic]
    coordinator_epoch: Int32
    transaction_version: Int8 = field("2+", default=0)


class WriteTxnMarkersRequest(Struct):
    """The markers to write."""

    markers: Sequence[WritableTxnMarker]


class WritableTxnMarkerResult(Struct):
    """The topics of a producer's marker."""

    producer_id: Int64
    topics: Sequence[TopicErrorCodes]


class WriteTxnMarkersResponse(Struct):
    """Each marker."""

    markers: Sequence[WritableTxnMarkerResult]


WRITE_TXN_MARKERS = Api(27, WriteTxnMarkersRequest, WriteTxnMarkersResponse, first=1, last=2, flexible=1)
