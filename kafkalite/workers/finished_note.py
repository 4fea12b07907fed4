"""The note with which order by key stores the finished records that the committed offset cannot pass yet.

It is the last part of that offset's metadata, after any crash mark and retry note:

    kafkalite finished: topic 5f0c...9e, partition 2, offset 10, steps 1x3,4;

Each *step* is the distance to the next finished offset, and `1x3` is three steps of 1. So 11, 12, 13 and 17 are
finished. A note counts only for the topic id, partition and offset that it names, because tools may copy metadata.

It has a terminator, because librdkafka may return metadata with arbitrary bytes after it.
"""

import re
from collections.abc import Iterable
from itertools import accumulate, groupby, pairwise
from typing import Final

MAX_LENGTH: Final = 3000
"""With a mark and a retry note, this fits Kafka's default `offset.metadata.max.bytes` of 4096."""
MAX_OFFSETS: Final = 100_000
_RUN: Final = r"\d{1,19}(?:x\d{1,6})?"
_RUNS: Final = re.compile(rf"({_RUN}(?:,{_RUN})*);")


def encode(topic_id: bytes, partition: int, position: int, finished: Iterable[int]) -> str:
    """Return the note to commit with `position`, or "" if no offset from there on is finished.

    If the offsets do not fit, the highest are left out. So a key that repeats a record also repeats its later ones.
    """
    offsets = sorted(offset for offset in finished if offset >= position)[:MAX_OFFSETS]
    if not offsets:
        return ""

    steps = [offset - previous for previous, offset in pairwise([position, *offsets])]
    runs = []
    for step, equal_steps in groupby(steps):
        count = len(list(equal_steps))
        runs.append(str(step) if count == 1 else f"{step}x{count}")

    note = _heading(topic_id, partition, position) + ",".join(runs)
    if len(note) >= MAX_LENGTH:
        note, _, _ = note[:MAX_LENGTH].rpartition(",")
    return note + ";"


def decode(topic_id: bytes, partition: int, position: int, metadata: str) -> set[int]:
    """Return the finished offsets. There are none unless the metadata has a valid note for this position."""
    _, _, after_heading = metadata.partition(_heading(topic_id, partition, position))
    match = _RUNS.match(after_heading)
    if match is None:
        return set()

    steps: list[int] = []
    for run in match[1].split(","):
        step, _, count_text = run.partition("x")
        count = int(count_text) if count_text else 1
        if len(steps) + count > MAX_OFFSETS:
            return set()
        steps += [int(step)] * count
    return {position + distance for distance in accumulate(steps)}


def _heading(topic_id: bytes, partition: int, position: int) -> str:
    return f"kafkalite finished: topic {topic_id.hex()}, partition {partition}, offset {position}, steps "
