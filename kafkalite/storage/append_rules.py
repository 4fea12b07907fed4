"""The topic settings that restrict an append: limits on timestamps (KIP-937), required replicas, and forced flushes.

The default limit on future timestamps applies to Kafka's Produce API, and to the topics that `config.max_future_ms`
names. For those, a local commit leaves it to `backend.encoder`, where a refusal affects no other record.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from kafkalite.backend.encoder import too_far_ahead
from kafkalite.backend.operation import Append
from kafkalite.backend.scheduled import due_of_id
from kafkalite.backend.topic_state import TopicState
from kafkalite.config import INT64_MAX
from kafkalite.errors import InvalidTimestampError, TopicSettingsError
from kafkalite.formats.records.batch import opened
from kafkalite.formats.records.envelope import LOG_APPEND_TIME
from kafkalite.system import clock

NO_TIMESTAMP: Final = -1
AFTER: Final = "message_timestamp_after_max_ms"
BEFORE: Final = "message_timestamp_before_max_ms"


def check_native(topic: TopicState, append: Append, replicas: int | None) -> None:
    """Check a batch of one of kafkalite's own producers, in a store with this many replicas if that is known.

    The timestamps of scheduled records count from their due times. Raises `InvalidTimestampError`,
    `TopicSettingsError`.
    """
    if replicas is not None:
        required = topic.settings["min_insync_replicas"]
        if required > replicas:
            raise TopicSettingsError(
                f"topic {topic.name!r} has min_insync_replicas={required}, but the number of replicas is {replicas}: "
                f"lower it with topic.alter(min_insync_replicas={replicas})"
            )

    batch = append.batch
    low_attribute_bits = batch.fields[1]
    if low_attribute_bits & LOG_APPEND_TIME:
        # The limits apply only to timestamps that the application has chosen.
        return

    # Schedule ids sort by their due times. Without any, the due time is 0.
    # `overrides` has only the settings that were set explicitly, so the default limit is not applied here.
    if AFTER in topic.overrides:
        last_due_ms = due_of_id(max(append.schedule_ids, default=b""))
        check_latest(topic, batch.max_timestamp, last_due_ms)

    if topic.settings[BEFORE] < INT64_MAX:
        # A batch's header has no minimum timestamp. Decode the records, unless `storage.prepared` has done so.
        if append.prepared is not None:
            timestamps_ms = append.prepared.timestamps_ms
        else:
            _, columns = opened(batch, with_headers=False)
            timestamps_ms = columns.timestamps_ms
        first_due_ms = due_of_id(min(append.schedule_ids, default=b""))
        check_earliest(topic, timestamps_ms, first_due_ms)


def check_latest(topic: TopicState, timestamp_ms: int, due_ms: int = 0) -> None:
    """Raise `InvalidTimestampError` if a batch's maximum timestamp is too far after both now and `due_ms`."""
    reference_ms = max(due_ms, clock.now_ms())
    if timestamp_ms - reference_ms > topic.settings[AFTER]:
        raise too_far_ahead(topic, timestamp_ms)


def check_earliest(topic: TopicState, timestamps_ms: Iterable[int], due_ms: int = 0) -> None:
    """Raise `InvalidTimestampError` if a timestamp is too far before `due_ms`, or with 0 before now."""
    earliest = min(set(timestamps_ms) - {NO_TIMESTAMP}, default=INT64_MAX)
    reference_ms = due_ms or clock.now_ms()
    if reference_ms - earliest > topic.settings[BEFORE]:
        raise InvalidTimestampError(
            f"the timestamp {earliest} differs from the current time, {clock.now_ms()}, by more than "
            f"{BEFORE}={topic.settings[BEFORE]} of topic {topic.name!r}: check that it is in milliseconds, or raise "
            "the setting"
        )


def needs_flush(topic: TopicState, offset: int, count: int, store_settings: Mapping[str, Any]) -> bool:
    """Return whether a batch of `count` records at an offset must be flushed before it is acknowledged."""
    # The log is flushed whenever its end reaches a multiple of `flush_messages`.
    flush_messages: int = topic.settings["flush_messages"]
    if offset % flush_messages + count >= flush_messages:
        return True

    # If the store's periodic flush would be too late for `flush_ms`, every batch is flushed.
    flush_ms: int = topic.settings["flush_ms"]
    has_periodic_flush = store_settings["durability"] != "none"
    store_interval_ms: int = store_settings["flush_interval_ms"] if has_periodic_flush else INT64_MAX
    return flush_ms < store_interval_ms
