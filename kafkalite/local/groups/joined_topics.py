"""The topics that members of a group have joined with the right to read. `delete_finished` waits for the group there.

Kafka's records cannot express this: subscribing needs no READ permission, and they are replaced when a group changes
its type. So each group has one more record, which only its deletion removes. The key is the record's kind (2 bytes),
the length of the group id (2 bytes), and that id. The value is a version (2 bytes), and topic ids (16 bytes each).

`delete_finished` is the topic setting that removes records once all groups have finished them. Without this record, it
would not know of a consumer group before its first commit, and could remove records that the group has not read.
"""

from collections.abc import Iterable
from typing import Final

from kafkalite.backend.topic_state import TopicState
from kafkalite.formats.codec.fields import UUID_SIZE
from kafkalite.formats.codec.record import GroupKey
from kafkalite.storage.internal_logs import JOINED_TOPICS_KIND, OFFSETS_LOG, KeyedRecord
from kafkalite.storage.snapshot import Snapshot

_VERSION: Final = bytes(2)
_KIND_SIZE: Final = 2
_GROUP_ID_START: Final = 4


class JoinedTopics(GroupKey):
    """The key of the record that lists a group's joined topics."""

    KIND = JOINED_TOPICS_KIND


def add(snapshot: Snapshot, group_id: str, topics: Iterable[TopicState | None]) -> list[KeyedRecord]:
    """Return a list with the group's updated record, or an empty list if none of these topics is new to the group.

    None in `topics` is ignored. The record also drops the topics that were deleted.
    """
    key = JoinedTopics.key_of(group_id=group_id)
    value = snapshot.state(OFFSETS_LOG, key) or _VERSION
    old_ids = {value[start : start + UUID_SIZE] for start in range(len(_VERSION), len(value), UUID_SIZE)}
    new_ids = {topic.topic_id for topic in topics if topic is not None} - old_ids
    if not new_ids:
        return []

    remaining_ids = {topic_id for topic_id in old_ids if snapshot.topic_by_id(topic_id)}
    new_value = _VERSION + b"".join(sorted(new_ids | remaining_ids))
    return [(key, new_value)]


def groups_of(snapshot: Snapshot, topic: TopicState) -> list[str]:
    """Return the groups that have joined for a topic."""
    rows = snapshot.states(OFFSETS_LOG, JOINED_TOPICS_KIND.to_bytes(_KIND_SIZE))
    return [key[_GROUP_ID_START:].decode() for key, value in rows if topic.topic_id in value]
