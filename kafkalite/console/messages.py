"""Searches a topic forward or backward from a position, one window of offsets at a time.

A search ends when it has enough matches, at the end of the topic, or after `SEARCH_SECONDS`. It returns a cursor that
the next call resumes from, so the page can show the progress of a long search and stop it. Following a topic repeats
the forward search.
"""

import contextlib
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from heapq import merge
from itertools import islice
from time import monotonic
from typing import Any, Final, NamedTuple

import kafkalite
from kafkalite.console.display import render
from kafkalite.formats.tables.registered import Schemas, is_registered
from kafkalite.model import REPARTITION_GAP

SEARCH_SECONDS: Final = 1.0
FIRST_WINDOW: Final = 500
"""The size of the first window, in offsets of all partitions together. Windows grow while reads are fast."""
FAST_WINDOW_SECONDS: Final = 0.1
MAX_PREVIEW_CHARACTERS: Final = 300
"""The limit for a key or value in the list."""

Raw = kafkalite.Topic[bytes, bytes | None]
RawRecord = kafkalite.Record[bytes, bytes | None]
Row = dict[str, Any]
"""A record as the list shows it. Only this is kept, so that large values do not accumulate in memory."""
Cursor = dict[int, int]
"""The next offset to read, by partition. In a backward search, the exclusive end of the next window."""


class Filter(NamedTuple):
    """Selects records. All conditions that are set must hold."""

    key: str = ""
    """The entire key, as displayed."""
    text: str = ""
    """A case-insensitive substring of the key, the value or a header."""
    type: str = "auto"
    """How keys and values are decoded."""
    schemas: Schemas | None = None

    def decode(self, record: RawRecord) -> RawRecord:
        """Convert a key with a schema id to JSON, and likewise the value unless the user has chosen a type."""
        if not (is_registered(record.key) or is_registered(record.value)):
            return record
        value = self._to_json(record.value, None) if self.type == "auto" else record.value
        return record._replace(key=self._to_json(record.key, record.topic), value=value)

    def _to_json(self, data: bytes | None, key_of: str | None) -> bytes | None:
        with contextlib.suppress(Exception):  # the header is a coincidence, or the schema is missing
            return data if self.schemas is None else self.schemas.to_json(data, key_of)
        return data

    def matches(self, record: RawRecord) -> bool:
        """Return whether a record matches."""
        if self.key and (record.key is None or render(record.key, "auto", len(self.key) + 1)["text"] != self.key):
            return False
        if not self.text:
            return True
        headers = (part for name, value in record.headers for part in (name.encode(), value))
        parts = [part for part in (record.key, record.value, *headers) if part]
        if self.text.isascii():  # the fast path
            needle = self.text.encode().lower()
            return any(needle in part.lower() for part in parts)
        return any(self.text.lower() in part.decode(errors="replace").lower() for part in parts)


class SearchResult(NamedTuple):
    """The matches of one search in display order, and the cursor for the next one."""

    records: list[Row]
    cursor: Cursor
    searched: int
    is_finished: bool
    """Whether the search reached the end of the topic, or its start in a backward search."""


def start(topic: Raw, position: str, partition: int | None) -> Cursor:
    """Return the cursor for `newest`, `oldest`, an offset, or an ISO 8601 time."""
    log_starts, ends = topic.beginning_offsets(), topic.end_offsets()
    partitions = ends if partition is None else [partition]
    if unknown := set(partitions) - set(ends):
        raise ValueError(f"topic {topic.name!r} has {len(ends)} partitions, and no partition {unknown.pop()}")
    if position in ("newest", "oldest"):
        return {number: (ends if position == "newest" else log_starts)[number] for number in partitions}
    if position.isdecimal():
        return {number: min(max(int(position), log_starts[number]), ends[number]) for number in partitions}
    timestamp = datetime.fromisoformat(position)
    timestamp = timestamp if timestamp.tzinfo else timestamp.replace(tzinfo=UTC)
    first = {number: next(iter(topic.read(number, start=timestamp)), None) for number in partitions}
    return {number: ends[number] if record is None else record.offset for number, record in first.items()}


def search(topic: Raw, cursor: Cursor, record_filter: Filter, limit: int, *, backwards: bool) -> SearchResult:
    """Find up to `limit` records, starting at a cursor."""
    deadline = monotonic() + SEARCH_SECONDS
    log_starts, ends = topic.beginning_offsets(), topic.end_offsets()
    for number, offset in cursor.items():
        if not (number in ends and log_starts[number] - REPARTITION_GAP < offset <= ends[number]):
            raise kafkalite.OffsetOutOfRangeError(
                f"topic {topic.name!r} has no offset {offset} in partition {number}: it was repartitioned, "
                "created again or restored. Start the search again"
            )
    cursor = {number: max(offset, log_starts[number]) for number, offset in cursor.items()}
    window = max(1, FIRST_WINDOW // max(1, len(cursor)))
    records: list[Row] = []
    searched = 0
    while True:
        edges = {
            number: max(offset - window, log_starts[number]) if backwards else min(offset + window, ends[number])
            for number, offset in cursor.items()
        }
        left = {number: edge for number, edge in edges.items() if edge != cursor[number]}
        if not left or len(records) >= limit or monotonic() > deadline:
            return SearchResult(records, cursor, searched, not left)
        started = monotonic()
        here = {number: cursor[number] for number in left}
        matches, count = _matches(topic, *((left, here) if backwards else (here, left)), record_filter)
        taken = _in_order(matches, limit - len(records), backwards=backwards)
        cursor = edges | _resume_positions(cursor, matches, taken, backwards=backwards)
        records += taken
        searched += count
        window *= 2 if monotonic() - started < FAST_WINDOW_SECONDS else 1


def _matches(
    topic: Raw, starts: Mapping[int, int], ends: Mapping[int, int], record_filter: Filter
) -> tuple[dict[int, list[Row]], int]:
    """Return the matches between these offsets by partition, and the number of records searched."""
    matches: dict[int, list[Row]] = {number: [] for number in starts}
    count = 0
    if record_filter.schemas is not None:
        record_filter.schemas.expire()
    for batch in topic.batches(start=starts, until=ends):
        count += len(batch)
        for record in batch:
            if record_filter.matches(shown := record_filter.decode(record)):
                matches[batch.partition].append(_row(shown, record_filter.type, len(record.value or b"")))
    return matches, count


def _in_order(matches: Mapping[int, list[Row]], limit: int, *, backwards: bool) -> list[Row]:
    """Return the first matches by timestamp, keeping the order within each partition."""
    sign = -1 if backwards else 1
    runs = (records[::sign] for records in matches.values())
    return list(islice(merge(*runs, key=lambda record: sign * record["time"]), limit))


def _resume_positions(
    cursor: Cursor, matches: Mapping[int, list[Row]], taken: Iterable[Row], *, backwards: bool
) -> Cursor:
    """Return the cursor of the partitions that have matches left over."""
    positions, counts = dict(cursor), dict.fromkeys(matches, 0)
    for record in taken:
        positions[record["partition"]] = record["offset"] + (0 if backwards else 1)
        counts[record["partition"]] += 1
    return {number: positions[number] for number, records in matches.items() if counts[number] < len(records)}


def _row(record: RawRecord, kind: str, size: int) -> Row:
    return {
        "partition": record.partition,
        "offset": record.offset,
        "time": record.timestamp_ms,
        "key": render(record.key, "auto", MAX_PREVIEW_CHARACTERS),
        "value": render(record.value, kind, MAX_PREVIEW_CHARACTERS),
        "size": size,
    }
