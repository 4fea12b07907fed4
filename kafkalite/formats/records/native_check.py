"""Validation of a native batch from the network. `native.decode` trusts the types in a payload; this does not."""

from collections.abc import Sequence
from itertools import chain, repeat
from types import NoneType
from typing import Any, Final, NamedTuple, NoReturn

import msgpack

from kafkalite.config import MAX_RECORD_BYTES
from kafkalite.errors import InvalidRecordError, RecordTooLargeError
from kafkalite.formats.records import compression, envelope, limits, native
from kafkalite.formats.records.budget import Budget
from kafkalite.formats.records.envelope import HEADER_SIZE, LOG_APPEND_TIME, MAGIC_NATIVE, MAX_BATCH_RECORDS, Envelope
from kafkalite.formats.records.kafka_v2 import LATEST_TIMESTAMP

MAX_TIMESTAMP: Final = 2**63 - 1
ITEMS_PER_ENTRY: Final = 4
"""A record has up to four columns, and counts as one entry of a `Budget`."""
_RAW: Final = {bytes, NoneType}


class CheckedBatch(NamedTuple):
    """A batch that every reader can decode, and what was derived from its records."""

    envelope: Envelope
    payload: memoryview
    keys: Sequence[bytes | None]
    max_timestamp: int
    oversized: int
    """The size of the largest record if that exceeds the limit, or else 0."""
    size: int
    """The size of the decompressed payload."""
    min_timestamp: int


def check(
    batch: bytes | memoryview,
    max_record_bytes: int,
    budget: Budget,
    max_compressed_bytes: int = MAX_RECORD_BYTES,
    max_headers: int = MAX_BATCH_RECORDS,
) -> CheckedBatch:
    """Validate a whole batch. `max_compressed_bytes` limits each record if the batch is compressed.

    Raises:
        CorruptRecordError: The bytes are damaged.
        InvalidRecordError: A client may not send this batch.
        RecordTooLargeError: The batch is too large, or the budget is used up. Other batches could hold its records.
    """
    header = envelope.verify(batch)
    payload = memoryview(batch)[HEADER_SIZE:]
    _check_header(header)
    if not limits.fits(header.count, len(payload), max_record_bytes):
        raise RecordTooLargeError(
            f"a batch of {len(batch)} bytes exceeds max_message_bytes={max_record_bytes}: split it"
        )

    max_bytes = limits.MAX_EXPANSION * max_record_bytes + limits.RECORD_FRAMING_BYTES * header.count
    data = _decompressed(header.codec, payload, max_bytes, budget)
    values, keys, deltas, headers = _columns(data, header.count, budget, max(max_headers, MAX_BATCH_RECORDS))
    pairs = _header_pairs(headers or ())
    limits.check_entries(header.count + len(pairs), max_record_bytes, is_compressed=bool(header.codec))
    if not {*map(type, values), *map(type, keys or ()), *(type(value) for _, value in pairs)} <= _RAW:
        _refuse("has keys, values or header values that are not bytes")
    min_timestamp, max_timestamp = _checked_timestamps(header.base_timestamp, deltas or (0,))

    largest = 0
    if len(data) > min(max_record_bytes, max_compressed_bytes):
        largest = max(map(limits.record_size, keys or repeat(None), values, headers or repeat(None), strict=False))
    if header.codec and max_compressed_bytes < largest <= max_record_bytes:
        raise RecordTooLargeError(
            f"a compressed record of {largest} bytes exceeds max_decompressed_message_bytes={max_compressed_bytes}: "
            "send it uncompressed"
        )

    oversized = largest if largest > max_record_bytes else 0
    return CheckedBatch(header, payload, keys or (None,), max_timestamp, oversized, len(data), min_timestamp)


def _check_header(header: Envelope) -> None:
    if header.magic != MAGIC_NATIVE or header.attributes & ~LOG_APPEND_TIME not in (compression.NONE, compression.ZSTD):
        _refuse(f"has magic {header.magic} and attributes {header.attributes:#x}")
    if header.count < 1 or header.count != header.last_offset_delta + 1:
        _refuse(f"has {header.count} records, numbered 0 to {header.last_offset_delta}")
    if header.count > MAX_BATCH_RECORDS:
        _refuse(f"has more than {MAX_BATCH_RECORDS} records")


def _checked_timestamps(base_timestamp: int, deltas: Sequence[int]) -> tuple[int, int]:
    """Return the earliest and the latest timestamp. Refuse the batch if a difference might not fit into 64 bits."""
    if not {*map(type, deltas)} <= {int}:
        _refuse("has timestamps that are not integers")

    earliest = base_timestamp + min(deltas)
    latest = base_timestamp + max(deltas)
    lowest = min(earliest, base_timestamp)  # a mirror copies the negative timestamps that Produce accepts
    highest_allowed = LATEST_TIMESTAMP if lowest < 0 else MAX_TIMESTAMP
    if lowest < -LATEST_TIMESTAMP or latest > highest_allowed:
        _refuse(f"has timestamps from {earliest} to {latest}")
    return earliest, latest


def _decompressed(codec: int, payload: memoryview, max_bytes: int, budget: Budget) -> bytes | memoryview:
    if not codec:
        return payload
    allowed = min(max_bytes, budget.decompressed_bytes)
    budget.decompressed_bytes -= allowed  # a failure may cost all of it
    data = compression.decompress(codec, payload, allowed)
    budget.decompressed_bytes += allowed - len(data)
    return data


def _columns(data: bytes | memoryview, count: int, budget: Budget, max_items: int) -> Sequence[Any]:
    """Return values, keys, timestamp deltas and headers. Each has `count` items; all but the values may be None."""

    def charge(array: tuple[Any, ...]) -> tuple[Any, ...]:
        budget.entries -= 1 + len(array) // ITEMS_PER_ENTRY
        if budget.entries < 0:
            raise RecordTooLargeError("a request holds too many records and headers for its size: commit fewer at once")
        return array

    try:
        columns = native.arrays_of(data, max_items, charge)
    except RecordTooLargeError:
        raise
    except (ValueError, msgpack.exceptions.UnpackException) as error:
        _refuse(
            f"is not valid MessagePack ({str(error) or type(error).__name__}), or has over {MAX_BATCH_RECORDS} headers"
        )

    match columns:
        case (tuple(), _, _, _, None) if all(
            column is None or (type(column) is tuple and len(column) == count) for column in columns
        ):
            return list(columns[:-1])
    return _refuse(f"does not have columns of {count} records with consecutive offsets")


def _header_pairs(headers: Sequence[Any]) -> list[tuple[str, Any]]:
    if {*map(type, headers)} <= {tuple, NoneType}:
        pairs = list(chain.from_iterable(filter(None, headers)))
        if all(type(pair) is tuple and len(pair) == 2 and type(pair[0]) is str for pair in pairs):
            return pairs
    return _refuse("has headers that are not pairs of a name and a value")


def _refuse(problem: str) -> NoReturn:
    raise InvalidRecordError(f"a client sent a native batch that {problem}")
