"""The preconditions of a commit: that a log ends at an expected offset, or that a key's last record is there."""

from kafkalite.common.operation import NO_RECORD, Expectation
from kafkalite.common.topic_state import TopicState, require_key_index
from kafkalite.errors import OffsetConflictError
from kafkalite.storage.snapshot import Snapshot


def check_expectation(snapshot: Snapshot, expected: Expectation) -> None:
    """Check a precondition, under WRITE. Raises `OffsetConflictError`, `TopicSettingsError`, `UnknownTopicError`."""
    topic, log_id, key, offset, partition_count = expected
    snapshot.refresh(topic)
    if key is not None:
        require_key_index(topic)
    if not topic.has_log(log_id) or partition_count not in (0, topic.partition_count):
        what = "it" if key is None else f"key {key!r}"
        raise OffsetConflictError(
            f"the partitions of topic {topic.name!r} have changed since {what} was read: read it again, then try again",
            offset,
        )
    if key is None:
        if (end := snapshot.log_end_offset(log_id)) != offset:
            raise conflict(topic, log_id, offset, end)
        return
    actual = snapshot.key_offset(log_id, key)
    if actual == offset:
        return
    start, end = snapshot.log_start_offset(log_id), snapshot.log_end_offset(log_id)
    last = next(snapshot.key_history(log_id, key, start, end, backward=True), NO_RECORD)  # perhaps a tombstone
    if last != offset:
        partition = topic.log_ids.index(log_id)
        raise OffsetConflictError(
            f"key {key!r} of topic {topic.name!r}, partition {partition}, has "
            f"{_difference(offset, last)}: read the new records, then try again",
            offset,
            actual,
        )


def conflict(topic: TopicState | None, log_id: int, expected: int, actual: int) -> OffsetConflictError:
    """Return the error for a log that does not end where it was expected to."""
    name = f"topic {topic.name!r}, partition {topic.log_ids.index(log_id)}," if topic else f"log {log_id}"
    return OffsetConflictError(
        f"{name} ends at offset {actual}, not at {expected} as expected: read the new records from offset {expected}, "
        "then try again",
        expected,
        actual,
    )


def _difference(expected: int, actual: int) -> str:
    if actual == NO_RECORD:
        return f"no record, and one at offset {expected} was expected"
    if expected == NO_RECORD:
        return f"a record at offset {actual}, and none was expected"
    return f"its last record at offset {actual}, not at {expected} as expected"
