"""The note with which order by key stores the finished records that the committed offset cannot pass yet.

It is the last part of that offset's metadata, after any crash mark and retry note:

    kafkalite finished: topic 5f0c...9e, partition 2, offset 10, steps 1x3,4;

Each number in the list is a delta: the distance to the next finished offset, and `1x3` is three deltas of 1. So 11, 12,
13 and 17 are finished. A note counts only for the topic id, partition and offset that it names, because tools may copy
metadata.

It has a terminator, because librdkafka may return metadata with arbitrary bytes after it.
"""

import re
from collections.abc import Iterable
from itertools import accumulate, groupby, pairwise
from typing import Final

MAX_LENGTH: Final = 3000
"""With a mark and a retry note, this fits Kafka's default `offset.metadata.max.bytes` of 4096."""
MAX_OFFSETS: Final = 100_000
_ITEM: Final = r"\d{1,19}(?:x\d{1,6})?"
_ITEMS: Final = re.compile(rf"({_ITEM}(?:,{_ITEM})*);")


def encode(topic_id: bytes, partition: int, position: int, finished: Iterable[int]) -> str:
    """Return the note to commit with `position`, or "" if no offset from there on is finished.

    If the offsets do not fit, the highest are left out. So a key that repeats a record also repeats its later ones.
    """
    offsets = sorted(offset for offset in finished if offset >= position)[:MAX_OFFSETS]
    if not offsets:
        return ""

    deltas = [offset - previous for previous, offset in pairwise([position, *offsets])]
    items = []
    for delta, equal_deltas in groupby(deltas):
        count = len(list(equal_deltas))
        items.append(str(delta) if count == 1 else f"{delta}x{count}")

    note = _heading(topic_id, partition, position) + ",".join(items)
    if len(note) >= MAX_LENGTH:
        note, _, _ = note[:MAX_LENGTH].rpartition(",")
    return note + ";"


def decode(topic_id: bytes, partition: int, position: int, metadata: str) -> set[int]:
    """Return the finished offsets. There are none unless the metadata has a valid note for this position."""
    _, _, after_heading = metadata.partition(_heading(topic_id, partition, position))
    match = _ITEMS.match(after_heading)
    if match is None:
        return set()

    deltas: list[int] = []
    for item in match[1].split(","):
        delta, _, count_text = item.partition("x")
        count = int(count_text) if count_text else 1
        if len(deltas) + count > MAX_OFFSETS:
            return set()
        deltas += [int(delta)] * count
    return {position + distance for distance in accumulate(deltas)}


def _heading(topic_id: bytes, partition: int, position: int) -> str:
    return f"kafkalite finished: topic {topic_id.hex()}, partition {partition}, offset {position}, steps "
