"""Dead letters: copies of records that a group could not process, with headers that say where they came from."""

from typing import Any

from kafkalite.formats.records.dead_letter import letter_headers
from kafkalite.formats.records.native import Columns
from kafkalite.storage.commit import Append
from kafkalite.storage.encoder import TopicEncoder, header_size


def dead_letter(
    target: TopicEncoder[Any, Any],
    source: tuple[str, int],
    columns: Columns,
    number: int,
    group_id: str,
    delivery_count: int,
    message: str | None,
    *,
    is_limited: bool,
) -> Append:
    """Return the append that copies a record of the partition `source` into a dead letter topic.

    If `is_limited`, raises `RecordTooLargeError` when that exceeds the topic's `max_message_bytes`.
    """
    headers = (
        *columns.headers[number],
        *letter_headers(source, columns.offsets[number], group_id, delivery_count, message),
    )
    key, value = columns.keys[number], columns.values[number]
    if key is None:
        target.refuse_missing_key()
    if is_limited:
        target.check_size(len(key or b"") + len(value or b"") + header_size(headers))
    partition = target.next_turn() if key is None else target.partition_of(key)
    batch = target.seal([value], None if key is None else [key], columns.timestamps_ms[number], None, [headers])
    return Append(target.state.log_ids[partition], batch, target.state)
