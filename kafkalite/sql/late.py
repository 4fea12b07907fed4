"""The topic `NAME.late`, to which a persistent query or a processor copies the records that were late.

A copy has the headers of a dead letter, so that erasure finds it. `resend` refuses it, because it would be late again.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

from kafkalite import Store, Topic, Transaction
from kafkalite.errors import TopicSettingsError, UnknownTopicError
from kafkalite.formats.records.dead_letter import LATE_HEADER, LATE_SUFFIX, check_target, letter_headers
from kafkalite.formats.tables.chunk import Chunk

HEADER_BYTES: Final = 8192
"""The room for the headers that a dead letter or a late copy has in addition to the record."""


def open_late_topic(store: Store, name: str, sources: Iterable[Topic[Any, Any]]) -> Topic[bytes, Any]:
    """Open the topic for the late records of `name`, and create it if it is missing. Raises `ConfigError`."""
    late_name = name + LATE_SUFFIX
    try:
        topic = store.topic(late_name, create=False)
    except UnknownTopicError:
        max_message_bytes = max(source.settings["max_message_bytes"] for source in sources) + HEADER_BYTES
        with suppress(TopicSettingsError):  # another process created it first
            store.topic(late_name, partitions=1, retention_ms=-1, max_message_bytes=max_message_bytes)
        topic = store.topic(late_name, create=False)

    check_target(late_name, topic.settings, {})
    return topic


def send_late(
    transaction: Transaction, late_topic: Topic[bytes, Any], source: str, group_id: str, chunk: Chunk
) -> None:
    """Copy the records of a chunk of the topic `source`, with their timestamps."""
    offsets, timestamps_ms, keys, values, own_headers = chunk.columns
    headers = [
        [*pairs, *letter_headers((source, partition), offset, group_id, 1, "was late for its window"), LATE_HEADER]
        for partition, offset, pairs in zip(chunk.partitions, offsets, own_headers, strict=True)
    ]
    transaction.send_many(late_topic, values, keys=keys, timestamps_ms=timestamps_ms, headers=headers, validate=False)
