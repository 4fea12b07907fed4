"""Searching, opening and appending records, and resending dead letters."""

import contextlib
from collections.abc import Sequence
from functools import cache
from itertools import islice
from typing import Annotated, Final, Literal

import msgspec

import kafkalite
from kafkalite.console import search
from kafkalite.console.display import MAX_PREVIEW_CHARACTERS, Kind, field_paths, field_texts, full_text, render
from kafkalite.console.listing import FIRST_PAGE, Listing, Row
from kafkalite.console.search import Cursor, Raw, RawRecord, RecordFilter, open_topic
from kafkalite.errors import InvalidTopicError, OffsetOutOfRangeError, StorePermissionError, UnknownTopicError
from kafkalite.formats.records.dead_letter import HEADER_PREFIX, is_late_copy
from kafkalite.formats.serde import recorded
from kafkalite.formats.tables.registered import Schemas

MAX_RECORDS: Final = 100
"""The maximum number of records in one response."""
MAX_CHARACTERS: Final = 50_000
"""The limit for a key or value in the detail view. It can be copied or downloaded in full."""
MAX_NON_ASCII_CHARACTERS: Final = 12_000
"""The limit for other scripts, in which a browser's layout can take quadratic time, and for all headers together."""
MAX_HEADERS: Final = 200
MAX_COLUMNS: Final = 50
MAX_FIELDS: Final = 200
SAMPLED_RECORDS: Final = 30
"""The number of matches whose fields are offered as columns."""
MAX_LETTERS: Final = 10_000
"""The number of dead letters that are listed, and that can be resent at once."""

Encoding = Literal["text", "json", "hex", "null"]
Columns = Annotated[tuple[str, ...], msgspec.Meta(max_length=MAX_COLUMNS)]
Limit = Annotated[int, msgspec.Meta(ge=1, le=MAX_RECORDS)]


class Selection(msgspec.Struct, frozen=True):
    """The filters of the records tab."""

    start: Literal["newest", "oldest", "offset", "time"] = "newest"
    at: str = ""
    """The offset or the time."""
    partition: int | None = None
    key: str = ""
    text: str = ""
    type: Kind = "auto"
    columns: Columns = ()


class RecordOperations:
    """The operations on records."""

    def __init__(self, store: kafkalite.Store) -> None:
        self._store = store

    def _filter(self, handle: Raw, selection: Selection) -> RecordFilter:
        return RecordFilter(selection.key, selection.text, selection.type, Schemas(self._store), handle.formats)

    def search(
        self,
        topic: str,
        selection: Selection,
        cursor: Cursor | None = None,
        topic_id: str | None = None,
        limit: Limit = MAX_RECORDS,
        *,
        follow: bool = False,
        skip: bool = False,
    ) -> Row:
        """Search from the start position, or from the cursor of the previous response. Following starts at the end.

        With `skip`, the search jumps to the last records of each partition.
        """
        handle = open_topic(self._store, topic, topic_id)
        record_filter = self._filter(handle, selection)
        if cursor is None:
            position = "newest" if follow else selection.start
            cursor = search.start(handle, position, selection.at, selection.partition)
        elif follow and selection.partition is None and len(cursor) < handle.partition_count:
            cursor = handle.beginning_offsets() | cursor  # Partitions were added since the last request.

        skipped = 0
        if skip and cursor:
            ends = handle.end_offsets()
            kept_per_partition = 1 + MAX_RECORDS // len(cursor)
            sum_before = sum(cursor.values())
            cursor = {
                number: max(offset, ends.get(number, 0) - kept_per_partition) for number, offset in cursor.items()
            }
            skipped = sum(cursor.values()) - sum_before

        fields: dict[str, None] = {}
        sampled_count = 0

        def describe(record: RawRecord) -> Row:
            nonlocal sampled_count
            key, value = record_filter.decode(topic, record.key, record.value)
            if sampled_count < SAMPLED_RECORDS:
                sampled_count += 1
                fields.update(dict.fromkeys(islice(field_paths(value), MAX_FIELDS)))
            cells = field_texts(value, selection.columns)
            return _row(record, key, value, record_filter) | {"fields": cells, "hit": record_filter.hit(record)}

        backward = selection.start == "newest" and not follow
        keys: set[bytes] = set()
        if selection.key and handle.settings.get("key_index"):
            keys = record_filter.raw_keys()
        result = search.search(handle, cursor, record_filter.matches, describe, limit, backward=backward, keys=keys)
        return result._asdict() | {"fields": list(fields)[:MAX_FIELDS], "skipped": skipped, "topic_id": handle.topic_id}

    def record(self, topic: str, partition: int, offset: int, selection: Selection) -> Row:
        """Return one record with its headers. Of a long key or value, return the part around the search hit."""
        handle = open_topic(self._store, topic)
        record = self._read(handle, partition, offset)
        record_filter = self._filter(handle, selection)
        key, value = record_filter.decode(topic, record.key, record.value)

        headers = []
        room = MAX_NON_ASCII_CHARACTERS
        for name, data in record.headers[:MAX_HEADERS]:
            shown = render(data, "auto", max(room, MAX_PREVIEW_CHARACTERS))
            headers.append((name[:MAX_PREVIEW_CHARACTERS], shown))
            room -= len(shown["text"] or "")

        schema_id = None
        if value != record.value:  # It was decoded with a schema, whose id follows the magic byte.
            schema_id = int.from_bytes((record.value or b"")[1:5])
        return {
            "time": record.timestamp_ms,
            "key": _excerpt(key, record_filter.key_type, record_filter),
            "value": _excerpt(value, record_filter.type, record_filter),
            "schema_id": schema_id,
            "hit": record_filter.hit(record),
            "headers": headers,
            "header_count": len(record.headers),
            "size": len(record.value or b""),
        }

    def content(
        self,
        topic: str,
        partition: int,
        offset: int,
        part: Literal["key", "value"],
        type: Kind | None = None,  # noqa: A002
    ) -> bytes:
        """Return an entire key or value: as text of this type, or else as it is stored."""
        handle = open_topic(self._store, topic)
        record = self._read(handle, partition, offset)
        if type is None:
            data = record.key if part == "key" else record.value
            return data or b""

        record_filter = self._filter(handle, Selection(type=type))
        key, value = record_filter.decode(topic, record.key, record.value)
        if part == "key":
            shown = full_text(key, record_filter.key_type if type == "auto" else type)
        else:
            shown = full_text(value, record_filter.type)
        return (shown["text"] or "").encode(errors="replace")

    def _read(self, handle: Raw, partition: int, offset: int) -> RawRecord:
        with contextlib.suppress(OffsetOutOfRangeError):
            for record in handle.read(partition, start=offset, until=offset + 1):
                return record
        raise ValueError(f"partition {partition} has no record at offset {offset}: it may have been deleted")

    def append(
        self,
        topic: str,
        key: tuple[Encoding, str],
        value: tuple[Encoding, str],
        headers: Sequence[tuple[str, str]],
        partition: int | None = None,
    ) -> Row:
        """Append a record. The key and the value each come with their encoding. Text gets the topic's format."""
        handle = open_topic(self._store, topic)
        key_format, value_format = handle.formats
        metadata = handle.append(
            _stored(topic, "value", value_format, *value),
            key=_stored(topic, "key", key_format, *key),
            partition=partition,
            headers=[(name, text.encode()) for name, text in headers],
        )
        return metadata._asdict()

    # Dead letters

    def dead_letters(self, topic: str, listing: Listing = FIRST_PAGE) -> Row:
        """List the dead letters that have not been resent. `matching` identifies those of all pages."""
        handle = open_topic(self._store, topic)
        schemas = Schemas(self._store)

        @cache
        def filter_of(source: str) -> RecordFilter:
            """A dead letter has the formats of its source, which may be gone."""
            formats = handle.formats
            with contextlib.suppress(UnknownTopicError, InvalidTopicError, StorePermissionError):
                formats = open_topic(self._store, source).formats
            return RecordFilter(text=listing.search, schemas=schemas, formats=formats)

        letters = kafkalite.dead_letters(self._store, topic)
        rows = []
        for letter in islice(letters, MAX_LETTERS):
            # Only the values of headers are searched. Their names would make every letter match "errors".
            values = tuple(("", data) for _, data in letter.record.headers)
            record = letter.record._replace(topic=letter.source_topic or topic, headers=values)
            record_filter = filter_of(record.topic)
            if record_filter.matches(record):
                row = _row(record, *record_filter.decode(record.topic, record.key, record.value), record_filter)
                texts = {"source": letter.source_topic, "group": letter.group_id, "error": letter.error}
                row |= {name: text and text[:MAX_PREVIEW_CHARACTERS] for name, text in texts.items()}
                rows.append(row | {"attempts": letter.delivery_count})

        has_more = next(letters, None) is not None
        return listing.page_of(rows) | {
            "matching": [(row["partition"], row["offset"], row["source"]) for row in rows],
            "limit": MAX_LETTERS if has_more else None,
            "topic_id": handle.topic_id,
        }

    def resend(self, topic: str, topic_id: str, letters: set[tuple[int, int]], to: str | None = None) -> Row:
        """Resend the dead letters at these partitions and offsets. Those that were already resent are ignored."""
        open_topic(self._store, topic, topic_id)
        report = kafkalite.resend(
            self._store, topic, where=lambda letter: (letter.record.partition, letter.record.offset) in letters, to=to
        )
        return {"sent": sum(report.sent.values())}


def _row(record: RawRecord, key: bytes | None, value: bytes | None, record_filter: RecordFilter) -> Row:
    """Return a record as a list shows it. `key` and `value` are the result of `record_filter.decode`."""
    has_source = any(name == HEADER_PREFIX + "topic" for name, _ in record.headers)
    return {
        "partition": record.partition,
        "offset": record.offset,
        "time": record.timestamp_ms,
        "key": render(key, record_filter.key_type, MAX_PREVIEW_CHARACTERS),
        "value": render(value, record_filter.type, MAX_PREVIEW_CHARACTERS),
        "is_dead_letter": has_source and not is_late_copy(record.headers),
    }


def _excerpt(data: bytes | None, kind: str, record_filter: RecordFilter) -> Row:
    """Render a key or value. If it is too long, keep only the part around the first search hit."""
    shown = full_text(data, kind, pretty=True)
    text = shown["text"]
    if text is None:
        return shown

    position = record_filter.position_in(text) or 0
    is_ascii = text[max(0, position - MAX_CHARACTERS) : position + MAX_CHARACTERS].isascii()
    limit = MAX_CHARACTERS if is_ascii else MAX_NON_ASCII_CHARACTERS
    if len(text) <= limit:
        return shown

    start = max(0, position - limit // 2)
    if start:
        line_end = text.find("\n", start, start + MAX_PREVIEW_CHARACTERS)
        if line_end >= 0:
            start = line_end + 1
    return shown | {"text": text[start : start + limit], "truncated": True, "start": start}


def _stored(topic: str, part: recorded.Part, format_name: str, encoding: Encoding, text: str) -> bytes | None:
    """Return the bytes to append: hexadecimal input as it is, and other input in the topic's format."""
    data = _encode(part, encoding, text)
    if data is None or encoding == "hex":
        return data
    return recorded.from_text(topic, part, format_name, data)


def _encode(part: str, encoding: Encoding, text: str) -> bytes | None:
    """Return the bytes for text that the user entered. JSON is only validated. `part` is for the error message."""
    if encoding == "null":
        return None
    try:
        if encoding == "json":
            msgspec.json.decode(text, type=msgspec.Raw)
        if encoding == "hex":
            return bytes.fromhex(text)
        return text.encode()
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        name = "JSON" if encoding == "json" else "hexadecimal"
        raise ValueError(f"the {part} is not valid {name} ({error}): correct it, or append it as text") from None
