"""DeleteShareGroupOffsets: let a share group without members forget topics (KIP-932)."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, String, Struct, Uuid
from kafkalite.network.protocol.api import Api


class RequestTopic(Struct):
    """A topic to forget."""

    topic_name: String


class DeleteShareGroupOffsetsRequest(Struct):
    """The group, and its topics."""

    group_id: String
    topics: Sequence[RequestTopic]


class ResponseTopic(Struct):
    """Whether the group has forgotten a topic."""

    topic_name: String
    topic_id: Uuid
    error_code: Int16 = 0
    error_message: String | None = None


class DeleteShareGroupOffsetsResponse(Struct):
    """Each topic, or an error for all."""

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    responses: Sequence[ResponseTopic] = ()


DELETE_SHARE_GROUP_OFFSETS = Api(
    92, DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse, first=0, last=0, flexible=0
)
