"""The headers of a dead letter."""

import re
from collections.abc import Iterable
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


def parse_headers(
    headers: Iterable[tuple[str, bytes | None]],
) -> tuple[str | None, int | None, int | None, str | None, int | None, str | None]:
    """Return the topic, partition, offset, group, delivery count and message, each None if missing or malformed.

    A letter that failed again in a group of the dead letter topic has two sets of headers. The last set counts.
    """
    found: dict[str, str | None] = {}
    for name, value in headers:
        if name.startswith(HEADER_PREFIX):
            field = name.removeprefix(HEADER_PREFIX)
            if field in found:
                found.clear()
            found[field] = _text(value)
    return (
        found.get("topic"), _number(found.get("partition")), _number(found.get("offset")),
        found.get("group"), _number(found.get("delivery.count")), found.get("message"),
    )  # fmt: skip


def _text(value: bytes | None) -> str | None:
    try:
        return value.decode() if value else None
    except UnicodeDecodeError:
        return None


def _number(text: str | None) -> int | None:
    return int(text) if text and re.fullmatch("[0-9]{1,19}", text) else None
