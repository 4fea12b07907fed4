"""Topics as Kafka's clients see them."""

import pytest

import kafkalite
from kafkalite import UnknownTopicError, UnknownTopicIdError
from kafkalite.api.store import engine_of
from kafkalite.server.topics import ServedTopics
from kafkalite.storage.catalog import UNFINISHED


def test_clients_see_no_unfinished_copy(store: kafkalite.Store) -> None:
    """An ACL that forbids them a topic would not forbid them the copy that `repartition` makes of it."""
    store.topic("t")
    copy = engine_of(store).create_topic(f"{UNFINISHED}0.2", 3, {})
    topics = ServedTopics(store)
    assert [topic.name for topic in topics.all()] == ["t"]
    with pytest.raises(UnknownTopicError, match="unfinished copy"):
        topics.find(copy.name)
    with pytest.raises(UnknownTopicIdError):
        topics.find(None, copy.topic_id)
