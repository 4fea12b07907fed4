"""DeleteTopics, versions 1 to 6: delete topics with all records; since version 6 also by id."""

import contextlib

from kafkalite.errors import InvalidRequestError, KafkaliteError
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.network.protocol.apis.delete_topics import (
    DELETE_TOPICS,
    DeletableTopicResult,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DeleteTopicState,
)
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import controller_code_of
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.network.server.logs.topics import duplicate_topic_error, duplicates
from kafkalite.system.loop.threads import MAINTENANCE


@Endpoint(DELETE_TOPICS, {"TOPIC": "DELETE"}, MAINTENANCE, max_items=MAX_ENTRIES)
def delete_topics(request: DeleteTopicsRequest, call: Call) -> DeleteTopicsResponse:
    """Delete the topics, with a result for each topic."""
    topics = request.topics or [DeleteTopicState(name=name, topic_id=NO_UUID) for name in request.topic_names]
    repeated = duplicates(topics)
    unique = dict.fromkeys(topics)

    # A topic that is requested both by its id and by its name is a duplicate too.
    results = []
    for by_id in [topic for topic in unique if topic.name is None]:
        with contextlib.suppress(KafkaliteError):
            name = call.topic(None, by_id.topic_id).name
            by_name = DeleteTopicState(name=name, topic_id=NO_UUID)
            if by_name in unique:
                del unique[by_id], unique[by_name]
                results.append(_refused(name, by_id.topic_id, duplicate_topic_error(name)))

    results += [_delete(topic, call, is_repeated=topic in repeated) for topic in unique]
    return DeleteTopicsResponse(responses=results)


def _delete(requested: DeleteTopicState, call: Call, *, is_repeated: bool) -> DeletableTopicResult:
    try:
        if (requested.name is None) == (requested.topic_id == NO_UUID):
            raise InvalidRequestError("a topic is deleted by its name or by its id: send exactly one of them")
        if is_repeated:
            raise duplicate_topic_error(requested.name or requested.topic_id.hex())
        topic = call.topic(requested.name, requested.topic_id)
        call.broker.store.delete_topic(topic.name)
    except KafkaliteError as error:
        return _refused(requested.name, requested.topic_id, error)
    return DeletableTopicResult(name=topic.name, topic_id=topic.topic_id, error_code=0)


def _refused(name: str | None, topic_id: bytes, error: KafkaliteError) -> DeletableTopicResult:
    code = controller_code_of(error)
    return DeletableTopicResult(name=name, topic_id=topic_id, error_code=code, error_message=str(error))
