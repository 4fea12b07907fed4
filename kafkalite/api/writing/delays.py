"""The arguments `delay=` and `deliver_at=`, schedule ids, and the listing of scheduled records."""

import math
import re
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any

from kafkalite.api.batches import decode_records
from kafkalite.api.positions import timestamp_of
from kafkalite.api.writing.delivery import NO_OFFSET
from kafkalite.backend import Fetched, Source, Writer
from kafkalite.common.encoder import TopicEncoder
from kafkalite.common.operation import Cancellation
from kafkalite.common.scheduled import MAX_DUE_MS, Row, Scheduled, due_of, id_of
from kafkalite.common.topic_state import TopicState
from kafkalite.errors import ConfigError
from kafkalite.formats.records.native import Columns
from kafkalite.model import ScheduledRecord
from kafkalite.scalars import plain
from kafkalite.system import clock


def due_time(delay: float | timedelta | None, deliver_at: datetime | None, writer: Writer) -> int | None:
    """Return when a record is due, in milliseconds since the Unix epoch; 0 if it is due now; None without a delay.

    Raises `ConfigError`, `UnsupportedError`.
    """
    if delay is None and deliver_at is None:
        return None
    now_ns = clock.wall_ns()
    if deliver_at is None:
        seconds = delay.total_seconds() if isinstance(delay, timedelta) else plain(delay)
        if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 <= seconds < math.inf:
            raise ConfigError(
                f"delay={delay!r} is not valid: pass seconds or a timedelta, 0 or more; deliver_at= may be in the past"
            )
        if not seconds:
            return 0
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
    return due_ms if due_ms * 1_000_000 > now_ns else 0


def cancellation(topic: TopicState, schedule_id: object, writer: Writer, *, missing_ok: bool = False) -> Cancellation:
    """Validate the arguments of `cancel`. Raises `ConfigError`, `UnsupportedError`."""
    if not isinstance(schedule_id, str) or not re.fullmatch("[0-9a-f]{32}", schedule_id):
        raise ConfigError(
            f"schedule_id={schedule_id!r:.80} is not valid: pass the schedule_id of a record that was sent with delay= "
            "or deliver_at="
        )
    writer.check_delay()
    return Cancellation(topic, bytes.fromhex(schedule_id), bool(missing_ok))


def scheduled_records(encoder: TopicEncoder[Any, Any], rows: Sequence[Row]) -> Iterator[ScheduledRecord[Any, Any]]:
    """Deserialize rows of scheduled records. Raises `DeserializationError`."""
    source = Source(encoder.state, encoder.key_serde, encoder.value_serde)
    for row_key, row_value in rows:
        found = Scheduled.decode(row_value)
        columns = Columns((NO_OFFSET,), (found.timestamp_ms,), (found.key,), (found.value,), (found.headers,))
        partition = found.partition_in(encoder.key_partitions())
        record = next(decode_records(Fetched(source, partition, columns, -1, is_log_append_time=False)))
        yield ScheduledRecord(record.topic, partition, due_of(row_key), *record[3:], id_of(row_key, row_value).hex())
