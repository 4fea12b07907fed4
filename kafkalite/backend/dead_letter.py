"""Creates the append that writes a dead letter.

A group checks its dead letter topic once, when it is configured (`formats.records.dead_letter.check_target`). After
that, no setting refuses a letter: the store already holds the record, and the group could not pass it otherwise.
"""

from typing import Any

from kafkalite.backend.encoder import RawColumns, TopicEncoder
from kafkalite.backend.operation import Append
from kafkalite.formats.records.dead_letter import letter_headers
from kafkalite.formats.records.native import Columns


def dead_letter(
    target: TopicEncoder[Any, Any],
    source: tuple[str, int],
    columns: Columns,
    index: int,
    group_id: str,
    delivery_count: int,
    message: str | None,
) -> Append:
    """Return the append that copies the record at `index` of `columns` into a dead letter topic.

    `source` is the record's topic and partition. The letter has the current time, so that its retention starts now.
    """
    origin_headers = letter_headers(source, columns.offsets[index], group_id, delivery_count, message)
    headers = (*columns.headers[index], *origin_headers)
    key = columns.keys[index]
    value = columns.values[index]

    if key is None:
        partition = target.next_keyless_partition()
        keys = None
    else:
        partition = target.partition_of(key)
        keys = [key]

    # `seal` encodes the record as a batch, without checking it against the topic's limits.
    batch = target.seal(RawColumns([value], keys, [headers]))
    return Append(target.state.log_ids[partition], batch, target.state)
