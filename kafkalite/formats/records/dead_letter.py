"""The headers of a dead letter."""

from typing import Final

HEADER_PREFIX: Final = "_dlq.errors."
"""The prefix of a dead letter's headers, after KIP-1191: topic, partition, offset, group, delivery.count, message."""
MAX_MESSAGE_LENGTH: Final = 4096


def letter_headers(
    source: tuple[str, int], offset: int, group_id: str, delivery_count: int, message: str | None
) -> list[tuple[str, bytes]]:
    """Return the headers that say where a dead letter comes from, and why it failed."""
    values = {
        "topic": source[0], "partition": str(source[1]), "offset": str(offset),
        "group": group_id, "delivery.count": str(delivery_count),
    }  # fmt: skip
    if message is not None:
        values["message"] = message if len(message) <= MAX_MESSAGE_LENGTH else message[: MAX_MESSAGE_LENGTH - 1] + "…"
    return [(HEADER_PREFIX + name, text.encode()) for name, text in values.items()]
