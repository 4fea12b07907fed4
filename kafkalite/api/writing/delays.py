"""The arguments `delay=` and `deliver_at=`, and the listing of scheduled records."""

import math
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any

from kafkalite.api.batches import decode_records
from kafkalite.api.positions import timestamp_of
from kafkalite.api.writing.delivery import NO_OFFSET
from kafkalite.backend import Fetched, Source, Writer
from kafkalite.common.encoder import TopicEncoder
from kafkalite.common.scheduled import MAX_DUE_MS, Row, Scheduled, due_of
from kafkalite.errors import ConfigError
from kafkalite.formats.records.native import Columns
from kafkalite.model import ScheduledRecord
from kafkalite.system import clock


def due_time(delay: float | timedelta | None, deliver_at: datetime | None, writer: Writer) -> int | None:
    """Return when a record is due, in milliseconds since the Unix epoch; None if it is due now.

    Raises `ConfigError`, `UnsupportedError`.
    """
    now_ns = clock.wall_ns()
    if deliver_at is None:
        seconds = delay.total_seconds() if isinstance(delay, timedelta) else 0 if delay is None else delay
        if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 <= seconds < math.inf:
            raise ConfigError(
                f"delay={delay!r} is not valid: pass seconds or a timedelta, 0 or more; deliver_at= may be in the past"
            )
        if not seconds:
            return None
        due_ms = -(-(now_ns + round(min(seconds, MAX_DUE_MS) * 1e9)) // 1_000_000)
    elif delay is not None:
        raise ConfigError(f"delay={delay!r} and deliver_at={deliver_at!r} were both passed: remove one")
    elif isinstance(deliver_at, datetime):
        due_ms = timestamp_of(deliver_at, "deliver_at")
    else:
        raise ConfigError(f"deliver_at={deliver_at!r} is not valid: pass an aware datetime, such as datetime.now(UTC)")
    if due_ms > MAX_DUE_MS:
        raise ConfigError(f"{deliver_at or f'delay={delay!r}'} is after the year 9999: pass an earlier time")
    writer.check_delay()
    return due_ms if due_ms * 1_000_000 > now_ns else None


def scheduled_records(encoder: TopicEncoder[Any, Any], rows: Sequence[Row]) -> Iterator[ScheduledRecord[Any, Any]]:
    """Deserialize rows of scheduled records. Raises `DeserializationError`."""
    source = Source(encoder.state, encoder.key_serde, encoder.value_serde)
    for row_key, row_value in rows:
        found = Scheduled.decode(row_value)
        columns = Columns((NO_OFFSET,), (found.timestamp_ms,), (found.key,), (found.value,), (found.headers,))
        partition = found.partition_in(encoder.key_partitions())
        record = next(decode_records(Fetched(source, partition, columns, -1, is_log_append_time=False)))
        yield ScheduledRecord(record.topic, partition, due_of(row_key), *record[3:])
