"""Searches a topic forward or backward from a position, and merges the matches of its partitions by timestamp.

A search reads in rounds. Each round reads one range of offsets, twice as large as the last, from each partition that
may still have one of the next matches. A match is returned only when no partition can have an earlier one, so a busy
partition and a quiet one interleave correctly.

If the topic has a key index, a search for a key reads only that key's records in each range.

A search ends when it has enough matches, at the end of the topic, or after `SEARCH_SECONDS`. It returns a cursor that
the next call resumes from, so the page can show the progress of a long search and stop it. Following a topic repeats
the forward search.
"""

import contextlib
import json
import math
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from heapq import merge
from time import monotonic
from typing import Final, NamedTuple

import kafkalite
from kafkalite.console.display import FORMAT_KINDS, LONG_BYTES, full_text, render, searchable_text
from kafkalite.console.listing import Row
from kafkalite.errors import OffsetOutOfRangeError, UnknownTopicError
from kafkalite.formats.serde import recorded
from kafkalite.formats.tables.readers import offset_ranges
from kafkalite.formats.tables.registered import Schemas, is_registered

SEARCH_SECONDS: Final = 1.0
HIT_CONTEXT: Final = 16
"""The number of characters that are shown on each side of a search hit."""

Raw = kafkalite.Topic[bytes, bytes | None]
RawRecord = kafkalite.Record[bytes, bytes | None]
Cursor = dict[int, int]
"""The next offset to read, by partition. In a backward search, the exclusive end of the next range."""


def open_topic(store: kafkalite.Store, name: str, topic_id: str | None = None) -> Raw:
    """Open an existing topic. With an id, refuse a topic that has replaced the one that the user saw."""
    try:
        topic = store.topic(name, create=False)
    except UnknownTopicError:  # its advice is for programs
        raise UnknownTopicError(f"there is no topic {name!r}: the Topics page lists them") from None
    if topic_id not in (None, topic.topic_id):
        raise ValueError(f"topic {name!r} was deleted and created again since this page loaded it: reload the page")
    return topic


def parse_integer(text: str) -> int:
    """Parse an integer that the user typed."""
    if not re.fullmatch(r"[+-]?[0-9]{1,19}", text.strip()):
        raise ValueError(f"{text!r} is not valid: enter a whole number")
    return int(text)


def parse_time(text: str) -> datetime:
    """Parse an ISO 8601 time, which is in UTC unless it has a time zone."""
    try:
        time = datetime.fromisoformat(text)
    except ValueError:
        raise ValueError(f"{text!r} is not a time: enter one such as 2013-01-01T05:00") from None
    if time.tzinfo:
        return time
    return time.replace(tzinfo=UTC)


class RecordFilter:
    """Decodes and selects records. All conditions that are set must hold.

    `key` is the entire key, as displayed; the quotes of a JSON string are optional. `text` is a case-insensitive
    substring of the key, the value or a header; the space after the name of a JSON field is optional. `type` is the
    format of values that the user chose, and `formats` are those that the topic records.
    """

    def __init__(
        self,
        key: str = "",
        text: str = "",
        type: str = "auto",  # noqa: A002
        schemas: Schemas | None = None,
        formats: tuple[str, str] = (recorded.RAW, recorded.RAW),
    ) -> None:
        key_format, value_format = formats
        self.key_type = FORMAT_KINDS[key_format]
        self.type = FORMAT_KINDS[value_format] if type == "auto" else type
        # A large integer looks like a schema id.
        self._keys_may_have_schema = key_format not in recorded.BINARY_FORMATS
        self._values_may_have_schema = type == "auto" and value_format not in recorded.BINARY_FORMATS

        self._keys = (key, json.dumps(key, ensure_ascii=False)) if key else ()
        self._schemas = schemas
        self._is_hex = re.fullmatch(r"[0-9a-f]{2}( [0-9a-f]{2})+", text.lower()) is not None
        compact = text.lower().replace('": ', '":')
        self._needles = {text.lower(), compact, compact.replace('":', '": ')} - {""}
        self._pattern = re.compile("|".join(map(re.escape, sorted(self._needles, key=len))), re.IGNORECASE)

    def decode(self, topic: str, key: bytes | None, value: bytes | None) -> tuple[bytes | None, bytes | None]:
        """Convert a key with a schema id to JSON, and likewise the value unless the user has chosen a type."""
        if self._keys_may_have_schema:
            key = self._to_json(key, topic)
        if self._values_may_have_schema:
            value = self._to_json(value, None)
        return key, value

    def _to_json(self, data: bytes | None, key_of: str | None) -> bytes | None:
        if self._schemas is not None and is_registered(data):
            with contextlib.suppress(Exception):  # the header is a coincidence, or the schema is missing
                return self._schemas.to_json(data, key_of)
        return data

    def raw_keys(self) -> set[bytes]:
        """Return all keys that can match, or none if they cannot be listed: JSON has many spellings."""
        if self.key_type == "msgpack":  # it is displayed as JSON, which has fewer types
            return set()
        text = self._keys[0] if self._keys else ""
        if not text or text.lstrip().startswith(("{", "[")) or (self._schemas and self._schemas.may_have_keys()):
            return set()

        keys = {key.encode(errors="replace") for key in self._keys}
        with contextlib.suppress(ValueError, OverflowError):
            keys.add(int(text).to_bytes(LONG_BYTES, signed=True))
        with contextlib.suppress(ValueError):
            keys.add(bytes.fromhex(text))
        return keys

    def matches(self, record: RawRecord) -> bool:
        """Return whether a record matches."""
        key, value = self.decode(record.topic, record.key, record.value)
        if self._keys and render(key, self.key_type, len(self._keys[-1]) + 1)["text"] not in self._keys:
            return False
        if not self._needles:
            return True
        for _, text in self._parts(key, value, record):
            lowered = text.lower()
            for needle in self._needles:
                if needle in lowered:
                    return True
        return False

    def _parts(self, key: bytes | None, value: bytes | None, record: RawRecord) -> list[tuple[str, str]]:
        """Return the texts to search in a record, each after the name of the part that it comes from."""
        parts = [("value", searchable_text(value, self.type)), ("key", searchable_text(key, self.key_type))]
        if self._is_hex:
            # The user may have copied the search text from binary data, which the page shows as hexadecimal digits.
            shown = {"value": full_text(value, self.type), "key": full_text(key, self.key_type)}
            parts += [(name, rendered["text"]) for name, rendered in shown.items() if rendered["type"] == "hex"]

        parts += [("header", f"{name}: {searchable_text(data, 'auto')}") for name, data in record.headers]
        return parts

    def position_in(self, text: str) -> int | None:
        """Return the position of the first search hit."""
        if not self._needles:
            return None
        match = self._pattern.search(text)
        if match is None:
            return None
        return match.start()

    def hit(self, record: RawRecord) -> Row | None:
        """Return the first search hit with the text around it, and the part of the record that has it."""
        if not self._needles:
            return None

        key, value = self.decode(record.topic, record.key, record.value)
        for part, text in self._parts(key, value, record):
            if match := self._pattern.search(text):
                start = max(0, match.start() - HIT_CONTEXT)
                end = match.end() + HIT_CONTEXT
                prefix = "…" if start > 0 else ""
                suffix = "…" if end < len(text) else ""
                return {"part": part, "text": prefix + text[start:end] + suffix}
        return None


class SearchResult(NamedTuple):
    """The matches of one search in display order, and the cursor for the next one."""

    records: list[Row]
    cursor: Cursor
    searched: int
    """The number of offsets that the cursor has advanced by."""
    remaining: int
    """The number of offsets from the cursor to the end of the topic, or to its start in a backward search."""


def start(topic: Raw, position: str, value: str = "", partition: int | None = None) -> Cursor:
    """Return the cursor for `newest`, `oldest`, or the `offset` or `time` in `value`."""
    ranges = offset_ranges(topic)
    if partition is not None:
        if partition not in ranges:
            raise ValueError(f"topic {topic.name!r} has no partition {partition}: use 0 to {len(ranges) - 1}")
        ranges = {partition: ranges[partition]}

    if position == "time":
        requested = topic.offsets_for_time(parse_time(value))
    elif position == "newest":
        requested = {number: offsets.stop for number, offsets in ranges.items()}
    elif position == "offset":
        requested = dict.fromkeys(ranges, parse_integer(value))
    else:
        requested = dict.fromkeys(ranges, 0)
    return {number: min(max(requested[number], offsets.start), offsets.stop) for number, offsets in ranges.items()}


class _Entry(NamedTuple):
    """A match, or the point up to which a partition has been read. Entries sort in display order."""

    order: float
    """The timestamp, negated in a backward search."""
    is_frontier: bool
    partition: int
    offset: int
    row: Row | None = None


@dataclass
class _Scan:
    """The progress in one partition."""

    partition: int
    unread: range
    """The offsets that remain, in the order of the search."""
    read_size: int
    matches: list[_Entry] = field(default_factory=list)
    """Only rows are kept, so that large values do not accumulate in memory."""
    frontier: float = -math.inf
    """The `order` of the last record that was read."""
    keys: Sequence[bytes] = ()
    """The keys to look up in the key index, instead of reading all records."""

    def entries(self) -> Iterator[_Entry]:
        yield from self.matches
        if self.unread:
            yield _Entry(self.frontier, is_frontier=True, partition=self.partition, offset=self.unread.start)


def search(
    topic: Raw,
    cursor: Cursor,
    matches: Callable[[RawRecord], bool],
    describe: Callable[[RawRecord], Row],
    limit: int,
    *,
    backward: bool,
    keys: Collection[bytes] = (),
) -> SearchResult:
    """Find up to `limit` records, starting at a cursor, and return the row that `describe` makes of each.

    With `keys`, only their records are read. The topic must have a key index.
    """
    read_size = max(2, math.ceil(limit / max(1, len(cursor))))
    unread = _unread(topic, cursor, backward=backward)
    scans = {number: _Scan(number, offsets, read_size) for number, offsets in unread.items()}
    total = sum(len(scan.unread) for scan in scans.values())
    if keys:
        for scan in scans.values():
            _restrict_to_keys(topic, scan, keys)

    deadline = None
    taken: list[_Entry] = []
    pending = [scan for scan in scans.values() if scan.unread]
    while pending and (deadline is None or monotonic() < deadline):
        _read_ranges(topic, pending, matches, describe, backward=backward)
        if deadline is None:  # The first round alone may be slow, so it does not count.
            deadline = monotonic() + SEARCH_SECONDS
        for scan in pending:
            scan.read_size *= 2
        taken, pending = _next_matches(scans, limit)

    # The next search starts at the first match that is not returned, or else at the first unread offset.
    for entry in taken:
        scans[entry.partition].matches.pop(0)
    next_cursor = {}
    remaining = 0
    for number, scan in scans.items():
        rest = scan.unread
        if scan.matches:
            rest = range(scan.matches[0].offset, rest.stop, rest.step)
        remaining += len(rest)
        next_cursor[number] = rest.start + 1 if backward else rest.start
    return SearchResult([entry.row for entry in taken if entry.row], next_cursor, total - remaining, remaining)


def _restrict_to_keys(topic: Raw, scan: _Scan, keys: Collection[bytes]) -> None:
    """Have a scan read only those of the keys that its partition has. If it has none, the scan is finished."""
    ascending = scan.unread[:: scan.unread.step]
    scan.keys = [key for key in keys if ascending and any(_history(topic, scan.partition, key, ascending))]
    if not scan.keys:
        scan.unread = scan.unread[len(ascending) :]


def _unread(topic: Raw, cursor: Cursor, *, backward: bool) -> dict[int, range]:
    """Return the offsets that remain after a cursor. Records that were removed meanwhile are left out."""
    ranges = offset_ranges(topic)
    unread = {}
    for number, offset in cursor.items():
        offsets = ranges.get(number)
        if offsets is None or offset > offsets.stop:
            raise OffsetOutOfRangeError(
                f"topic {topic.name!r} has no offset {offset} in partition {number}: it was created again or "
                "restored. Start the search again"
            )
        first = max(offset, offsets.start)
        if backward:
            unread[number] = range(first - 1, offsets.start - 1, -1)
        else:
            unread[number] = range(first, offsets.stop)
    return unread


def _history(topic: Raw, partition: int, key: bytes, offsets: range) -> Iterator[RawRecord]:
    return topic.read(partition, key=key, start=offsets.start, until=offsets.stop)


def _read_keys(topic: Raw, scans: Sequence[_Scan], offset_ranges: dict[int, range]) -> Iterator[list[RawRecord]]:
    """Yield each record with one of the scans' keys as a batch of its own, in the order of each partition."""
    for scan in scans:
        histories = [_history(topic, scan.partition, key, offset_ranges[scan.partition]) for key in scan.keys]
        for record in merge(*histories):
            yield [record]


def _read_ranges(
    topic: Raw,
    scans: Sequence[_Scan],
    matches: Callable[[RawRecord], bool],
    describe: Callable[[RawRecord], Row],
    *,
    backward: bool,
) -> None:
    """Read the next range of these partitions, in one request."""
    sign = -1 if backward else 1
    offset_ranges = {scan.partition: scan.unread[: scan.read_size][::sign] for scan in scans}  # in ascending order
    batches: Iterable[Sequence[RawRecord]]
    if scans[0].keys:
        batches = _read_keys(topic, scans, offset_ranges)
    else:
        starts = {number: offsets.start for number, offsets in offset_ranges.items()}
        ends = {number: offsets.stop for number, offsets in offset_ranges.items()}
        batches = topic.batches(start=starts, until=ends)

    new_matches: dict[int, list[_Entry]] = {number: [] for number in offset_ranges}
    frontiers: dict[int, int] = {}
    for batch in filter(None, batches):
        # Batches arrive in ascending order, so the frontier of a backward search is a partition's first record.
        edge = batch[0] if backward else batch[-1]
        number = edge.partition
        if not (backward and number in frontiers):
            frontiers[number] = sign * edge.timestamp_ms
        new_matches[number] += [
            _Entry(
                sign * record.timestamp_ms,
                is_frontier=False,
                partition=number,
                offset=record.offset,
                row=describe(record),
            )
            for record in batch
            if matches(record)
        ]

    for scan in scans:
        scan.matches += new_matches[scan.partition][::sign]
        scan.unread = scan.unread[scan.read_size :]
        scan.frontier = frontiers.get(scan.partition, scan.frontier)


def _next_matches(scans: dict[int, _Scan], limit: int) -> tuple[list[_Entry], list[_Scan]]:
    """Return the matches that are certain to come next, and the partitions that may have others among `limit`."""
    certain: list[_Entry] = []
    pending: list[_Scan] = []
    count = 0
    for entry in merge(*(scan.entries() for scan in scans.values())):
        if count == limit:
            break
        if entry.is_frontier:
            pending.append(scans[entry.partition])
        else:
            count += 1
            if not pending:
                certain.append(entry)
    return certain, pending
