"""Dead letters: copies of records that a group could not process, with headers that say where they came from."""

from typing import Any, Final

from kafkalite.formats.records.native import Columns
from kafkalite.storage.commit import Append
from kafkalite.storage.encoder import TopicEncoder

HEADER_PREFIX: Final = "_dlq.errors."
"""The prefix of a dead letter's headers, after KIP-1191: topic, partition, offset, group, delivery.count, message."""


def letter_headers(
    source: tuple[str, int], offset: int, group_id: str, delivery_count: int, message: str | None
) -> list[tuple[str, bytes]]:
    """The headers of a dead letter that say whence it comes, and why."""
    told = {
        "topic": source[0], "partition": str(source[1]), "offset": str(offset),
        "group": group_id, "delivery.count": str(delivery_count),
    }  # fmt: skip
    if message is not None:
        told["message"] = message
    return [(HEADER_PREFIX + name, text.encode()) for name, text in told.items()]


def dead_letter(
    target: TopicEncoder[Any, Any],
    source: tuple[str, int],
    columns: Columns,
    number: int,
    group_id: str,
    delivery_count: int,
    message: str | None = None,
) -> Append:
    """The append that copies a record of the partition `source` into a dead letter topic; headers say whence and why.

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
