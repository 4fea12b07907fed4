"""Converts native batches into Kafka's v2 format, for Kafka clients.

A converted batch has the offsets, timestamps, attributes and producer of the native one. It is not compressed, because
every client can read that, and most clients run on the same machine. The exception is a compressed batch that would
exceed a client's default fetch size: it gets gzip, which every client supports. The last converted batches are cached,
so a batch that many consumers fetch is converted once.

A run of consecutive tiny batches becomes one batch. It is not cached: converting it costs about as much as reading it.

The attributes that only the store knows are removed, also from a batch that is in Kafka's format already.
"""

import zlib
from collections import OrderedDict
from collections.abc import Iterable
from itertools import chain, takewhile
from typing import Final

from kafkalite.errors import CorruptRecordError, KafkaliteError, RecordTooLargeError
from kafkalite.formats.records import control, kafka_v2, native, runs
from kafkalite.formats.records.batch import columns as columns_of
from kafkalite.formats.records.budget import Budget, current_budget
from kafkalite.formats.records.checksum import crc32c
from kafkalite.formats.records.compression import GZIP, GZIP_FORMAT, NONE, decompress
from kafkalite.formats.records.envelope import (
    CODEC_BITS,
    CONTROL,
    FIELDS,
    HEADER,
    HEADER_SIZE,
    LENGTH_OVERHEAD,
    MAGIC_NATIVE,
    MAGIC_V2,
    NO_PRODUCER,
    NO_TIMESTAMPS,
    OWN_ATTRIBUTES,
    PREFIX,
    PREFIX_SIZE,
    TRANSACTIONAL,
    Envelope,
    parse,
)
from kafkalite.runtime import mutex

KEPT_BYTES: Final = 32 << 20
MAX_UNCOMPRESSED_BYTES: Final = 1 << 20
MAX_EXPANDED_BYTES: Final = 32 << 20
"""A larger batch is always sent compressed, because clients limit the size of a response."""
MAX_TINY_RECORDS: Final = 10


def to_v2(batch: bytes | memoryview) -> bytes | memoryview:
    """Convert a whole batch to Kafka's v2 format. A v2 batch keeps its payload.

    Raises `CorruptRecordError`.
    """
    envelope = parse(batch)
    if envelope.magic != MAGIC_V2:
        return _packed(envelope, native.decode(envelope, memoryview(batch)[HEADER_SIZE:]))
    if envelope.attributes & OWN_ATTRIBUTES:
        return _joined(envelope, envelope.codec, memoryview(batch)[HEADER_SIZE:])
    return batch


def without_compression(batch: bytes | memoryview) -> bytes | memoryview:
    """Return a v2 batch with its payload decompressed. If that fails, return it as it is, for the client to try."""
    envelope = parse(batch)
    if envelope.codec == NONE:
        return batch

    budget = current_budget() or Budget()
    try:
        payload = decompress(envelope.codec, memoryview(batch)[HEADER_SIZE:], MAX_EXPANDED_BYTES)
    except KafkaliteError:
        budget.charge(MAX_EXPANDED_BYTES)
        return batch
    budget.charge(len(payload))
    return _joined(envelope, NONE, payload)


def is_tiny(batch: bytes | memoryview) -> bool:
    """Return whether a batch can be converted in a run: it is native, has few records, and has no producer."""
    _, _, _, magic, _, _, _, _, max_timestamp, producer_id, _, _, count = HEADER.unpack_from(batch)
    fits = max_timestamp <= kafka_v2.LATEST_TIMESTAMP  # otherwise a timestamp delta may need more than 64 bits
    return bool(magic == MAGIC_NATIVE and producer_id == NO_PRODUCER and 0 < count <= MAX_TINY_RECORDS and fits)


def run_to_v2(first: memoryview, later: Iterable[bytes | memoryview], max_bytes: int) -> tuple[bytes, int] | None:
    """Convert a tiny batch and the tiny ones after it into one batch. Also return the number of added batches.

    Returns None if none can be added. The batch may exceed `max_bytes`. Raises `CorruptRecordError` for the first.
    """
    envelope = parse(first)
    if not runs.can_begin(envelope):
        return None
    tiny = takewhile(is_tiny, later)
    second = next(tiny, None)
    if second is None:
        return None

    try:
        data = decompress(envelope.codec, first[HEADER_SIZE:], runs.MAX_BYTES)
    except RecordTooLargeError:
        return None
    columns = native.decode(envelope._replace(attributes=envelope.attributes & ~CODEC_BITS), data)
    envelope, columns, added = runs.extend(envelope, columns, chain((second,), tiny), max_bytes)
    if not added:
        return None

    try:
        return _packed(envelope._replace(max_timestamp=max(columns.timestamps_ms)), columns), added
    except CorruptRecordError:  # converted one by one, the batches before the malformed one stay readable
        return None


def with_end_marker(batch: bytes | memoryview, start: int) -> list[bytes | memoryview]:
    """Return the v2 batches that take a client at the offset `start` to the end of this one.

    librdkafka's position passes records and transaction markers, but not offsets whose records were removed.
    Applications wait for it to reach the high watermark. So if a log's last batch has lost its last record, a marker
    of no producer takes that offset. Raises `CorruptRecordError`.
    """
    envelope = parse(batch)
    if envelope.count > envelope.last_offset_delta:
        return [batch]
    payload = memoryview(batch)[HEADER_SIZE:]
    last_record = -1
    if envelope.count:
        last_record = columns_of(envelope, payload, with_headers=False).offsets[-1]
    if last_record == envelope.last_offset:
        return [batch]

    marker = _marker_at_end(envelope)
    if last_record < start:
        return [marker]
    shortened = envelope._replace(last_offset_delta=last_record - envelope.base_offset)
    return [_joined(shortened, envelope.codec, payload), marker]


def _marker_at_end(envelope: Envelope) -> bytes:
    """Return a control batch with a commit marker of no producer, at the last offset of this batch."""
    header = envelope._replace(
        base_offset=envelope.last_offset,
        attributes=CONTROL | TRANSACTIONAL,
        last_offset_delta=0,
        base_timestamp=envelope.max_timestamp,
        producer_id=NO_PRODUCER,
        producer_epoch=-1,
        base_sequence=-1,
        count=1,
    )
    key = control.KEY.pack(control.VERSION, control.COMMIT)
    value = control.VALUE.pack(control.VERSION, 0)
    return _packed(header, native.Columns([header.base_offset], [header.base_timestamp], [key], [value], [()]))


def _packed(envelope: Envelope, columns: native.Columns) -> bytes:
    """Return a whole v2 batch with this header and these records."""
    offsets, timestamps, keys, values, headers = columns
    base_offset = envelope.base_offset
    base_timestamp = envelope.base_timestamp
    try:
        timestamp_deltas = [timestamp - base_timestamp for timestamp in timestamps]
        offset_deltas = None
        if not isinstance(offsets, range):
            offset_deltas = [offset - base_offset for offset in offsets]
        payload = kafka_v2.pack(values, keys, timestamp_deltas, headers, offset_deltas)
    except (TypeError, ValueError, AttributeError, LookupError, OverflowError) as error:
        raise CorruptRecordError(f"the native batch at offset {base_offset} has malformed records: {error}") from error

    if envelope.codec and len(payload) > MAX_UNCOMPRESSED_BYTES:
        return _joined(envelope, GZIP, zlib.compress(payload, 1, GZIP_FORMAT))
    return _joined(envelope, NONE, payload)


def _joined(envelope: Envelope, codec: int, payload: bytes | memoryview) -> bytes:
    """Return a whole v2 batch with this header and payload, without the store's own attributes."""
    if envelope.attributes & NO_TIMESTAMPS:
        envelope = envelope._replace(max_timestamp=-1)
    attributes = envelope.attributes & ~(CODEC_BITS | OWN_ATTRIBUTES) | codec
    fields = FIELDS.pack(attributes, *envelope[6:])  # the fields after the attributes stay as they are
    length = LENGTH_OVERHEAD + len(payload)
    checksum = crc32c(fields, payload)
    return PREFIX.pack(envelope.base_offset, length, envelope.leader_epoch, MAGIC_V2, checksum) + fields + payload


class ConvertedBatches:
    """A cache of the last converted batches of one journal, by position. Threads may share it."""

    def __init__(self, max_bytes: int = KEPT_BYTES) -> None:
        self._max_bytes = max_bytes
        self._lock = mutex.Lock()
        self._kept: OrderedDict[int, bytes | memoryview] = OrderedDict()
        self._size = 0

    def get(self, position: int, batch: bytes | memoryview) -> bytes | memoryview:
        """Convert the batch at a position of the journal, or return it from the cache; raises `CorruptRecordError`."""
        # Byte 16 is the magic. The byte after the prefix is the high one of the attributes, with the store's own bits.
        if batch[16] == MAGIC_V2 and not batch[PREFIX_SIZE]:
            return batch

        with self._lock:
            kept = self._kept.get(position)
            if kept is not None:
                self._kept.move_to_end(position)
                return kept

        converted = to_v2(batch)
        with self._lock:
            if position not in self._kept:
                self._kept[position] = converted
                self._size += len(converted)
            while self._size > self._max_bytes:
                _, evicted = self._kept.popitem(last=False)
                self._size -= len(evicted)
        return converted
