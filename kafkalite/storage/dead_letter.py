"""Dead letters: copies of records that a group could not process, with headers that say where they came from."""

from typing import Any

from kafkalite.formats.records.dead_letter import letter_headers
from kafkalite.formats.records.native import Columns
from kafkalite.storage.commit import Append
from kafkalite.storage.encoder import TopicEncoder


def dead_letter(
    target: TopicEncoder[Any, Any],
    source: tuple[str, int],
    columns: Columns,
    number: int,
    group_id: str,
    delivery_count: int,
    message: str | None = None,
) -> Append:
    """Return the append that copies a record of the partition `source` into a dead letter topic.

    Raises `RecordTooLargeError`.
    """
    headers = (
        *columns.headers[number],
        *letter_headers(source, columns.offsets[number], group_id, delivery_count, message),
    )
    partition, batch = target.one(
        columns.values[number], columns.keys[number], None, headers, columns.timestamps_ms[number], None
    )
    return Append(target.state.log_ids[partition], batch, target.state)
