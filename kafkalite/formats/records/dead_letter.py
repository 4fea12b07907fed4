"""The headers of dead letters, and the topics that can hold them."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from kafkalite.errors import ConfigError, DeserializationError, text_of

HEADER_PREFIX: Final = "_dlq.errors."
"""The prefix of a dead letter's headers, after KIP-1191: topic, partition, offset, group, delivery.count, message."""
AUTOMATIC_SUFFIX: Final = ".dead-letters"
"""A job queue that names no dead letter topic gets an automatic one, whose name is the group id and this."""
LATE_SUFFIX: Final = ".late"
"""A persistent query or a processor copies its late records to the topic with its name and this."""
LATE_HEADER: Final = (HEADER_PREFIX + "late", b"true")
"""Sets such a copy apart from a dead letter."""
MAX_MESSAGE_LENGTH: Final = 4096
MAX_TRACEBACK_BYTES: Final = 8192
"""A longer traceback loses its middle."""
_SEPARATOR: Final = "\0traceback\0"
MAX_ADDED_BYTES: Final = 64 * 1024
"""More than `letter_headers` can add to a record."""


def is_automatic(topic_name: str) -> bool:
    """Return whether this names a topic of automatic dead letters or late records, which `delete_key` searches."""
    return topic_name.endswith((AUTOMATIC_SUFFIX, LATE_SUFFIX))


def is_late_copy(headers: Sequence[tuple[str, bytes | None]]) -> bool:
    """Return whether a record is the copy of a late one. The dead letter of such a copy has further headers."""
    return bool(headers) and headers[-1] == LATE_HEADER


def check_target(name: str, settings: Mapping[str, Any], sources: Mapping[str, Mapping[str, Any]]) -> None:
    """Raise `ConfigError` unless a topic with these settings can keep a letter for every record of the sources."""
    if "compact" in settings["cleanup_policy"]:
        raise ConfigError(
            f"the dead letter topic {name!r} is compacted, so a dead letter would replace earlier ones with the same "
            "key: use another topic, or set cleanup_policy='delete'"
        )
    for limit in ("retention_ms", "retention_bytes"):
        if settings[limit] == 0:
            raise ConfigError(
                f"the dead letter topic {name!r} has {limit}=0, so it would keep no dead letters: increase it, or use "
                "-1 for no limit"
            )
    for source, source_settings in sources.items():
        needed = source_settings["max_message_bytes"]
        if needed > settings["max_message_bytes"]:
            raise ConfigError(
                f"the dead letter topic {name!r} has max_message_bytes={settings['max_message_bytes']}, too little for "
                f"the records of {source!r}: set it to {needed} or more"
            )


def undecodable(error: DeserializationError) -> str:
    """Return the message for a record that cannot be deserialized, without the position that the headers have."""
    return f"cannot be decoded: {text_of(error.__cause__ or error)}"


def with_traceback(message: str, traceback: str) -> str:
    """Return one text for an acknowledgement, which `letter_headers` splits into the headers message and traceback."""
    return f"{message}{_SEPARATOR}{_shortened(traceback).replace(_SEPARATOR, ' ')}"


def _shortened(traceback: str) -> str:
    data = traceback.encode(errors="backslashreplace")
    if len(data) > MAX_TRACEBACK_BYTES:
        half = MAX_TRACEBACK_BYTES // 2 - 3  # leaves room for the ellipsis
        data = data[:half] + b"\n...\n" + data[-half:]
    return data.decode(errors="ignore")


def letter_headers(
    source: tuple[str, int], offset: int, group_id: str, delivery_count: int, message: str | None
) -> list[tuple[str, bytes]]:
    """Return the headers that say where a dead letter comes from, and why it failed."""
    topic, partition = source
    values = {
        "topic": topic,
        "partition": str(partition),
        "offset": str(offset),
        "group": group_id,
        "delivery.count": str(delivery_count),
    }
    if message is not None:
        message, *tracebacks = message.rsplit(_SEPARATOR, 1)
        values["message"] = text_of(message, MAX_MESSAGE_LENGTH)
        if any(tracebacks):
            values["traceback"] = _shortened(tracebacks[0])
    return [(HEADER_PREFIX + name, text.encode()) for name, text in values.items()]


def parse_headers(
    headers: Iterable[tuple[str, bytes | None]],
) -> tuple[str | None, int | None, int | None, str | None, int | None, str | None, str | None]:
    """Return the topic, partition, offset, group, delivery count, message and traceback; None if missing or bad.

    A letter that failed again in a group of the dead letter topic has two sets of headers. The last set counts.
    """
    fields: dict[str, str | None] = {}
    for name, value in headers:
        if name.startswith(HEADER_PREFIX):
            field = name.removeprefix(HEADER_PREFIX)
            if field in fields:
                fields.clear()
            fields[field] = _text(value)
    return (
        fields.get("topic"),
        _number(fields.get("partition")),
        _number(fields.get("offset")),
        fields.get("group"),
        _number(fields.get("delivery.count")),
        fields.get("message"),
        fields.get("traceback"),
    )


def source_topics(headers: Iterable[tuple[str, bytes | None]]) -> set[bytes]:
    """Return the encoded names of the topics that a letter has come from, one for each of its sets of headers."""
    return {value for name, value in headers if name == HEADER_PREFIX + "topic" and value}


def _text(value: bytes | None) -> str | None:
    try:
        return value.decode() if value else None
    except UnicodeDecodeError:
        return None


def _number(text: str | None) -> int | None:
    return int(text) if text and re.fullmatch("[0-9]{1,19}", text) else None
