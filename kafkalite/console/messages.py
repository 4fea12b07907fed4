"""Searches a topic from a place in it, forwards or backwards, a window of offsets at a time.

A search ends with enough matches, at the topic's end, or after `SEARCH_SECONDS`. It returns a cursor, from which the
next call goes on: so a page shows how far a long search is, and can stop it. Following a topic is the same search,
forwards, again and again.
"""

from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from heapq import merge
from itertools import islice
from time import monotonic
from typing import Any, Final, NamedTuple

import kafkalite
from kafkalite.console.shown import shown
from kafkalite.model import REPARTITION_GAP

SEARCH_SECONDS: Final = 1.0
FIRST_WINDOW: Final = 500
"""Offsets that are read at first, of all partitions together. Windows grow while reading them is quick."""
QUICK_SECONDS: Final = 0.1
MOST_SHOWN: Final = 300
"""Characters of a key or value in the list."""

Raw = kafkalite.Topic[bytes, bytes | None]
RawRecord = kafkalite.Record[bytes, bytes | None]
Row = dict[str, Any]
"""A record as the list shows it. Only this is kept of it, so that large values do not add up."""
Cursor = dict[int, int]
"""By partition, the next offset to read; backwards, the offset behind it."""


class Filter(NamedTuple):
    """Which records match: all that are given must hold."""

    key: str = ""
    """The whole key, as it is shown."""
    text: str = ""
    """Part of the key, the value or a header, in upper or lower case."""
    type: str = "auto"
    """How keys and values are decoded."""
    unpack: Callable[[bytes | None, str], bytes | None] = lambda data, _: data
    """What is shown of a value, for a type."""

    def matches(self, record: RawRecord) -> bool:
        """Whether a record is to be shown."""
        if self.key and (record.key is None or shown(record.key, "auto", len(self.key) + 1)["text"] != self.key):
            return False
        if not self.text:
            return True
        headers = (part for name, value in record.headers for part in (name.encode(), value))
        parts = [part for part in (record.key, record.value, *headers) if part]
        if self.text.isascii():  # which is quicker
            wanted = self.text.encode().lower()
            return any(wanted in part.lower() for part in parts)
        return any(self.text.lower() in part.decode(errors="replace").lower() for part in parts)


class Found(NamedTuple):
    """The matches of one search, in the order in which they are shown, and where the next one begins."""

    records: list[Row]
    cursor: Cursor
    searched: int
    is_finished: bool
    """Whether the search reached the end of the topic; backwards, its beginning."""


def start(topic: Raw, place: str, partition: int | None) -> Cursor:
    """The cursor at `newest`, `oldest`, an offset, or a time in ISO 8601."""
    firsts, ends = topic.beginning_offsets(), topic.end_offsets()
    partitions = ends if partition is None else [partition]
    if unknown := set(partitions) - set(ends):
        raise ValueError(f"topic {topic.name!r} has {len(ends)} partitions, and no partition {unknown.pop()}")
    if place in ("newest", "oldest"):
        return {number: (ends if place == "newest" else firsts)[number] for number in partitions}
    if place.isdecimal():
        return {number: min(max(int(place), firsts[number]), ends[number]) for number in partitions}
    moment = datetime.fromisoformat(place)
    moment = moment if moment.tzinfo else moment.replace(tzinfo=UTC)
    first = {number: next(iter(topic.read(number, start=moment)), None) for number in partitions}
    return {number: ends[number] if record is None else record.offset for number, record in first.items()}


def search(topic: Raw, cursor: Cursor, wanted: Filter, most: int, *, backwards: bool) -> Found:
    """Find up to `most` records from a cursor on."""
    deadline = monotonic() + SEARCH_SECONDS
    firsts, ends = topic.beginning_offsets(), topic.end_offsets()
    for number, at in cursor.items():
        if not (number in ends and firsts[number] - REPARTITION_GAP < at <= ends[number]):
            raise kafkalite.OffsetOutOfRangeError(
                f"topic {topic.name!r} has no offset {at} in partition {number}: it was repartitioned, created again "
                "or restored. Start the search again"
            )
    cursor = {number: max(at, firsts[number]) for number, at in cursor.items()}
    window = max(1, FIRST_WINDOW // max(1, len(cursor)))
    records: list[Row] = []
    searched = 0
    while True:
        edges = {
            number: max(at - window, firsts[number]) if backwards else min(at + window, ends[number])
            for number, at in cursor.items()
        }
        left = {number: edge for number, edge in edges.items() if edge != cursor[number]}
        if not left or len(records) >= most or monotonic() > deadline:
            return Found(records, cursor, searched, not left)
        began = monotonic()
        here = {number: cursor[number] for number in left}
        matches, count = _matches(topic, *((left, here) if backwards else (here, left)), wanted)
        taken = _in_order(matches, most - len(records), backwards=backwards)
        cursor = edges | _stopped(cursor, matches, taken, backwards=backwards)
        records += taken
        searched += count
        window *= 2 if monotonic() - began < QUICK_SECONDS else 1


def _matches(
    topic: Raw, starts: Mapping[int, int], ends: Mapping[int, int], wanted: Filter
) -> tuple[dict[int, list[Row]], int]:
    """The matches between these offsets, by partition, and how many records there are."""
    found: dict[int, list[Row]] = {number: [] for number in starts}
    count = 0
    for batch in topic.batches(start=starts, until=ends):
        count += len(batch)
        found[batch.partition] += (_row(record, wanted) for record in batch if wanted.matches(record))
    return found, count


def _in_order(matches: Mapping[int, list[Row]], most: int, *, backwards: bool) -> list[Row]:
    """The first matches by time; each partition keeps its order."""
    sign = -1 if backwards else 1
    runs = (records[::sign] for records in matches.values())
    return list(islice(merge(*runs, key=lambda record: sign * record["time"]), most))


def _stopped(cursor: Cursor, matches: Mapping[int, list[Row]], taken: Iterable[Row], *, backwards: bool) -> Cursor:
    """The places of partitions of which not all matches were taken."""
    at, counts = dict(cursor), dict.fromkeys(matches, 0)
    for record in taken:
        at[record["partition"]] = record["offset"] + (0 if backwards else 1)
        counts[record["partition"]] += 1
    return {number: at[number] for number, records in matches.items() if counts[number] < len(records)}


def _row(record: RawRecord, wanted: Filter) -> Row:
    return {
        "partition": record.partition,
        "offset": record.offset,
        "time": record.timestamp_ms,
        "key": shown(record.key, "auto", MOST_SHOWN),
        "value": shown(wanted.unpack(record.value, wanted.type), wanted.type, MOST_SHOWN),
        "size": len(record.value or b""),
    }
