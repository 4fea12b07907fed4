"""DeleteTopics, versions 1 to 6: delete topics with all records; since version 6 also by id."""

from kafkalite.aio.threads import CHORES
from kafkalite.errors import KafkaliteError
from kafkalite.formats.schemas.apis.delete_topics import (
    DELETE_TOPICS,
    DeletableTopicResult,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DeleteTopicState,
)
from kafkalite.formats.schemas.fields import NO_UUID
from kafkalite.server.call import Call
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.error_code import controller_code_of
from kafkalite.server.limits import MAX_ENTRIES, Limits


async def delete_topics(request: DeleteTopicsRequest, call: Call) -> DeleteTopicsResponse:
    """Delete the topics, with a result for each topic."""
    topics = request.topics or [DeleteTopicState(name=name, topic_id=NO_UUID) for name in request.topic_names]
    return DeleteTopicsResponse(responses=await call.run(lambda: [_delete(topic, call) for topic in topics]))


def _delete(wanted: DeleteTopicState, call: Call) -> DeletableTopicResult:
    try:
        topic = call.topic(wanted.name, wanted.topic_id)
        call.broker.store.delete_topic(topic.name)
    except KafkaliteError as error:
        return DeletableTopicResult(
            name=wanted.name, topic_id=wanted.topic_id, error_code=controller_code_of(error), error_message=str(error)
        )
    return DeletableTopicResult(name=topic.name, topic_id=topic.topic_id, error_code=0)


ENDPOINT = Endpoint(
    DELETE_TOPICS,
    delete_topics,
    versions=(1, 6),
    rights={"TOPIC": "DELETE"},
    limits=Limits(CHORES, max_items=MAX_ENTRIES),
)
