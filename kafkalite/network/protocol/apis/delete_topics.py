"""DeleteTopics: remove topics with all records.

Version 6 can address topics by id.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import NO_UUID, Int16, Int32, String, Struct, Uuid, field
from kafkalite.network.protocol.api import Api


class DeleteTopicState(Struct):
    """A topic, by name or, with a null name, by id."""

    name: String | None = None
    topic_id: Uuid


class DeleteTopicsRequest(Struct):
    """The topics to delete: names only before version 6."""

    topics: Sequence[DeleteTopicState] = field("6+", default=())
    topic_names: Sequence[String] = field("1-5", default=())
    timeout_ms: Int32


class DeletableTopicResult(Struct):
    """The outcome for a topic."""

    name: String | None = field(nullable="6+")
    topic_id: Uuid = field("6+", default=NO_UUID)
    error_code: Int16
    error_message: String | None = field("5+", default=None)


class DeleteTopicsResponse(Struct):
    """The outcome for each topic."""

    throttle_time_ms: Int32 = 0
    responses: Sequence[DeletableTopicResult]


DELETE_TOPICS = Api(20, DeleteTopicsRequest, DeleteTopicsResponse, first=1, last=6, flexible=4)
