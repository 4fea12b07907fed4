"""The arguments `delay=` and `deliver_at=`, schedule ids, and the listing of scheduled records."""

import math
import re
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple

from kafkalite.api.batches import decode_records
from kafkalite.api.positions import timestamp_of
from kafkalite.api.writing.pending_batch import NO_OFFSET
from kafkalite.backend.encoder import TopicEncoder
from kafkalite.backend.operation import Cancellation
from kafkalite.backend.protocols import Fetched, Source, Writer
from kafkalite.backend.scheduled import MAX_DUE_MS, Row, Scheduled, due_of, id_of
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import ConfigError
from kafkalite.formats.records.native import Columns
from kafkalite.model import ScheduledRecord
from kafkalite.runtime.scalars import plain
from kafkalite.system import clock

NS_PER_MS: Final = 1_000_000
NS_PER_SECOND: Final = 1e9


class FixedDueTime(NamedTuple):
    """A `delay` that repeats an earlier result of `due_time`, for the records of one `send_many`.

    With `deliver_at` instead, those sent after that time would bypass the schedule, and overtake the earlier ones.
    """

    due_ms: int


def due_time(delay: float | timedelta | FixedDueTime | None, deliver_at: datetime | None, writer: Writer) -> int | None:
    """Validate the arguments `delay` and `deliver_at`, and return when their record is due.

    Returns:
        A future time in milliseconds since the Unix epoch, 0 if the record is already due, or None if neither argument
        was passed.

    Raises:
        ConfigError: An argument is invalid, or both were passed.
        UnsupportedError: The writer cannot schedule records.
    """
    if delay is None and deliver_at is None:
        return None
    if isinstance(delay, FixedDueTime):
        return delay.due_ms

    now_ns = clock.wall_ns()
    if deliver_at is None:
        seconds = _delay_seconds(delay)
        if not seconds:
            return 0
        # The cap only keeps the product finite. A delay that reaches it is refused below.
        due_ns = now_ns + round(min(seconds, MAX_DUE_MS) * NS_PER_SECOND)
        due_ms = (due_ns + NS_PER_MS - 1) // NS_PER_MS  # Round up, so that no record is delivered early.
    elif delay is not None:
        raise ConfigError(f"delay={delay!r} and deliver_at={deliver_at!r} were both passed: remove one")
    elif isinstance(deliver_at, datetime):
        due_ms = timestamp_of(deliver_at, "deliver_at")
    else:
        raise ConfigError(f"deliver_at={deliver_at!r} is not valid: pass an aware datetime, such as datetime.now(UTC)")

    if due_ms > MAX_DUE_MS:
        argument = f"delay={delay!r}" if deliver_at is None else deliver_at
        raise ConfigError(f"{argument} is after the year 9999: pass an earlier time")
    writer.check_delay()

    if due_ms * NS_PER_MS <= now_ns:
        return 0
    return due_ms


def _delay_seconds(delay: object) -> float:
    """Return the argument `delay` in seconds. Raises `ConfigError` unless it is finite, and 0 or more."""
    seconds: Any = delay.total_seconds() if isinstance(delay, timedelta) else plain(delay)
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 <= seconds < math.inf:
        raise ConfigError(
            f"delay={delay!r} is not valid: pass seconds or a timedelta, 0 or more; deliver_at= may be in the past"
        )
    return seconds


def cancellation(topic: TopicState, schedule_id: object, writer: Writer, *, missing_ok: bool = False) -> Cancellation:
    """Validate the arguments of `cancel`. Raises `ConfigError`, `UnsupportedError`."""
    if not isinstance(schedule_id, str) or not re.fullmatch("[0-9a-f]{32}", schedule_id):
        raise ConfigError(
            f"schedule_id={schedule_id!r:.80} is not valid: pass the schedule_id of a record that was sent with delay= "
            "or deliver_at="
        )
    writer.check_delay()
    return Cancellation(topic, bytes.fromhex(schedule_id), bool(missing_ok))


def scheduled_record(encoder: TopicEncoder[Any, Any], row: Row) -> ScheduledRecord[Any, Any]:
    """Deserialize the row of a scheduled record. Raises `DeserializationError`."""
    # A row is the stored form of a scheduled record: a key that has its due time, and a value that has the record.
    source = Source(encoder.state, encoder.key_serde, encoder.value_serde)
    row_key, row_value = row
    raw = Scheduled.decode(row_value)
    # Unless the row names a partition, the record's key selects one of the topic's current partitions.
    partition = raw.partition_in(encoder.key_partitions())

    # Deserialize the record as a batch of one. It has neither an offset nor a leader epoch yet.
    columns = Columns((NO_OFFSET,), (raw.timestamp_ms,), (raw.key,), (raw.value,), (raw.headers,))
    fetched = Fetched(source, partition, columns, leader_epoch=-1, is_log_append_time=False)
    record = next(decode_records(fetched))

    return ScheduledRecord(
        topic=record.topic,
        partition=partition,
        deliver_at_ms=due_of(row_key),
        timestamp_ms=record.timestamp_ms,
        key=record.key,
        value=record.value,
        headers=record.headers,
        schedule_id=id_of(row_value).hex(),
    )
