"""Dead letters: copies of records that a group could not process, with headers that say where they came from.

A group checks its dead letter topic once, when it is configured (`check_target`). After that, no setting refuses a
letter: the store already holds the record, and the group could not pass it otherwise.
"""

from typing import Any

from kafkalite.common.encoder import RawColumns, TopicEncoder
from kafkalite.common.operation import Append
from kafkalite.formats.records.dead_letter import letter_headers
from kafkalite.formats.records.native import Columns


def dead_letter(
    target: TopicEncoder[Any, Any],
    source: tuple[str, int],
    columns: Columns,
    number: int,
    group_id: str,
    delivery_count: int,
    message: str | None,
) -> Append:
    """Return the append that copies a record of the partition `source` into a dead letter topic.

    The letter has the current time, so that the topic's retention starts now.
    """
    added = letter_headers(source, columns.offsets[number], group_id, delivery_count, message)
    headers = (*columns.headers[number], *added)
    key, value = columns.keys[number], columns.values[number]
    partition = target.next_keyless_partition() if key is None else target.partition_of(key)
    batch = target.seal(RawColumns([value], None if key is None else [key], [headers]))
    return Append(target.state.log_ids[partition], batch, target.state)
