"""The preconditions of a commit: that a log ends at an expected offset, or that a key's last record is there."""

from kafkalite.backend.operation import NO_RECORD, Expectation
from kafkalite.backend.topic_state import TopicState, require_key_index
from kafkalite.errors import OffsetConflictError
from kafkalite.storage.snapshot import Snapshot


def check_expectation(snapshot: Snapshot, expected: Expectation) -> None:
    """Check a precondition. The caller holds the write lock, so it stays true until the commit.

    Raises `OffsetConflictError`, `TopicSettingsError`, `UnknownTopicError`.
    """
    topic, log_id, key, expected_offset, partition_count = expected
    # Update the topic's partitions and settings in place. This raises if the topic was deleted.
    snapshot.refresh(topic)
    if key is not None:
        require_key_index(topic)

    # A `partition_count` of 0 accepts any number of partitions.
    if not topic.has_log(log_id) or partition_count not in (0, topic.partition_count):
        subject = "it" if key is None else f"key {key!r}"
        raise OffsetConflictError(
            f"the partitions of topic {topic.name!r} have changed since {subject} was read: read it again, then try "
            "again",
            expected_offset,
        )

    if key is None:
        end = snapshot.log_end_offset(log_id)
        if end != expected_offset:
            raise conflict(topic, log_id, expected_offset, end)
        return

    actual_offset = snapshot.key_offset(log_id, key)
    if actual_offset == expected_offset:
        return

    # `key_offset` returns NO_RECORD for a tombstone, but the tombstone's own offset meets the precondition too.
    start = snapshot.log_start_offset(log_id)
    end = snapshot.log_end_offset(log_id)
    last_offset = next(snapshot.key_history(log_id, key, start, end, backward=True), NO_RECORD)
    if last_offset != expected_offset:
        partition = topic.log_ids.index(log_id)
        raise OffsetConflictError(
            f"key {key!r} of topic {topic.name!r}, partition {partition}, has "
            f"{_describe_difference(expected_offset, last_offset)}: read the new records, then try again",
            expected_offset,
            actual_offset,
        )


def conflict(topic: TopicState | None, log_id: int, expected: int, actual: int) -> OffsetConflictError:
    """Return the error for a log that does not end where it was expected to."""
    if topic is None:
        name = f"log {log_id}"
    else:
        partition = topic.log_ids.index(log_id)
        name = f"topic {topic.name!r}, partition {partition},"

    return OffsetConflictError(
        f"{name} ends at offset {actual}, not at {expected} as expected: read the new records from offset {expected}, "
        "then try again",
        expected,
        actual,
    )


def _describe_difference(expected: int, actual: int) -> str:
    """Complete the sentence "the key has …", given the expected and the actual offset of its last record."""
    if actual == NO_RECORD:
        return f"no record, and one at offset {expected} was expected"
    if expected == NO_RECORD:
        return f"a record at offset {actual}, and none was expected"
    return f"its last record at offset {actual}, not at {expected} as expected"
