"""Both payload formats: round trips, equivalence, and malformed input."""

import os
import tracemalloc
from importlib.util import find_spec
from types import ModuleType
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kafkalite.errors import CorruptRecordError, KafkaliteError
from kafkalite.formats.records import batch, compression, native
from kafkalite.formats.records.envelope import (
    HEADER_SIZE,
    LOG_APPEND_TIME,
    MAGIC_NATIVE,
    MAGIC_V2,
    Envelope,
    parse,
    verify,
)
from tests.kit import v2_batches
from tests.unit.formats.records.kit import columns, contents, header_tuples, lists, whole

HAS_CRC32C = find_spec("crc32c") is not None
needs_crc32c = pytest.mark.skipif(not HAS_CRC32C, reason="CRC-32C needs the wire extra")
both = pytest.mark.parametrize("payload", [native, pytest.param(v2_batches, marks=needs_crc32c)])
thorough = settings(max_examples=4 * settings().max_examples)
MIB = 1024 * 1024


def expected(given_columns: dict[str, Any], base_offset: int) -> list[list[Any]]:
    """The columns that must come out, by the plainest reading of the format."""
    values = given_columns["values"]
    base = given_columns["base_timestamp"]
    count = len(values)
    deltas = given_columns["timestamp_deltas"] or [0] * count
    times = [base + delta for delta in deltas]
    if given_columns["attributes"] & LOG_APPEND_TIME:
        times = [max(times)] * count if count else []
    return [
        [base_offset + delta for delta in given_columns["offset_deltas"] or range(count)],
        times,
        given_columns["keys"] or [None] * count,
        values,
        [headers or () for headers in given_columns["headers"] or [None] * count],
    ]


@both
@given(given_columns=columns(), base_offset=st.integers(0, 2**60))
def test_round_trip(payload: ModuleType, given_columns: dict[str, Any], base_offset: int) -> None:
    raw = whole(payload.encode(**given_columns), base_offset, 3)
    envelope, read = batch.decode(raw)
    assert lists(read) == expected(given_columns, base_offset)
    assert envelope == verify(raw)
    assert envelope.last_offset_delta == given_columns["last_offset_delta"]
    assert lists(batch.decode(memoryview(raw))[1]) == lists(read)


@needs_crc32c
@given(given_columns=columns())
def test_native_and_v2_give_the_same_view_of_the_same_records(given_columns: dict[str, Any]) -> None:
    in_native, in_v2 = (batch.decode(whole(form.encode(**given_columns))) for form in (native, v2_batches))
    assert lists(in_native[1]) == lists(in_v2[1])
    differing = {"magic": 0, "checksum": 0, "batch_length": 0}
    assert in_native[0]._replace(**differing) == in_v2[0]._replace(**differing)
    assert in_native[0].magic == MAGIC_NATIVE
    assert in_v2[0].magic == MAGIC_V2


@both
def test_a_batch_of_one_hundred_thousand_records(payload: ModuleType) -> None:
    values = [b"%d" % number for number in range(100_000)]
    deltas = list(range(100_000))
    sealed = payload.encode(values, keys=values, base_timestamp=0, timestamp_deltas=deltas)
    envelope, read = batch.decode(whole(sealed, 7))
    assert envelope.count == 100_000
    assert list(read.values) == list(read.keys) == values
    assert read.offsets == range(7, 100_007)
    assert list(read.timestamps_ms) == deltas


@both
@pytest.mark.parametrize("codec", [compression.NONE, compression.ZSTD])
@pytest.mark.parametrize("size", [0, 1, 62, 63, 64, 127, 128, 8191, 8192, 65_535, 65_536, MIB - 1, MIB])
def test_values_and_keys_from_nothing_to_one_mebibyte(payload: ModuleType, codec: int, size: int) -> None:
    content = os.urandom(size // 2) + bytes(size - size // 2)
    sealed = payload.encode([content, b"", content], keys=[content, None, b"k"], base_timestamp=0, codec=codec)
    read = batch.decode(whole(sealed))[1]
    assert list(read.values) == [content, b"", content]
    assert list(read.keys) == [content, None, b"k"]


@both
def test_columns_are_immutable_bytes_also_from_a_view(payload: ModuleType) -> None:
    raw = bytearray(whole(payload.encode([b"value"], keys=[b"key"], base_timestamp=0)))
    read = batch.decode(memoryview(raw))[1]
    raw[:] = bytes(len(raw))
    assert read.values[0] == b"value"
    assert read.keys[0] == b"key"


# Hostile bytes


def small(payload: ModuleType, codec: int = compression.NONE) -> bytes:
    sealed = payload.encode(
        [b"value", None, b"x" * 70],
        keys=[b"k", b"", None],
        base_timestamp=1_000_000,
        codec=codec,
        timestamp_deltas=[0, 3, -1],
        headers=[(("name", b"h"), ("null", None)), None, None],
        offset_deltas=[0, 2, 5],
    )
    return whole(sealed, 40, 1)


@both
@pytest.mark.parametrize("codec", [compression.NONE, compression.ZSTD])
def test_truncated_batch_is_rejected(payload: ModuleType, codec: int) -> None:
    raw = small(payload, codec)
    envelope = parse(raw)
    for size in range(len(raw)):
        with pytest.raises(CorruptRecordError):
            batch.decode(raw[:size])
    for size in range(HEADER_SIZE, len(raw)):
        with pytest.raises(CorruptRecordError):
            batch.columns(envelope, raw[HEADER_SIZE:size])


@both
@pytest.mark.parametrize("codec", [compression.NONE, compression.ZSTD])
def test_trailing_bytes_are_rejected(payload: ModuleType, codec: int) -> None:
    raw = small(payload, codec)
    with pytest.raises(CorruptRecordError):
        batch.columns(parse(raw), raw[HEADER_SIZE:] + b"\x00")


@both
@pytest.mark.parametrize("codec", [compression.NONE, compression.ZSTD])
def test_bit_flips_give_columns_or_a_kafkalite_error(payload: ModuleType, codec: int) -> None:
    raw = small(payload, codec)
    for bit in range(HEADER_SIZE * 8, len(raw) * 8):
        flipped = bytearray(raw)
        flipped[bit // 8] ^= 1 << bit % 8
        decode_harmlessly(parse(raw), bytes(flipped[HEADER_SIZE:]))


def decode_harmlessly(envelope: Envelope, payload: bytes) -> None:
    """Columns as long as the header says, or one of the table's errors."""
    try:
        read = batch.columns(envelope, payload)
    except KafkaliteError:
        return
    assert {len(column) for column in read} == {envelope.count}
    assert all(type(number) is int for column in read[:2] for number in column)


@both
@thorough
@given(
    edits=st.lists(st.tuples(st.integers(0, 200), st.integers(0, 2), st.binary(max_size=6)), min_size=1),
    count=st.integers(0, 5) | st.integers(0, 2**31 - 1),
)
def test_edited_payload_gives_columns_or_a_kafkalite_error(
    payload: ModuleType, edits: list[tuple[int, int, bytes]], count: int
) -> None:
    raw = small(payload)
    content = raw[HEADER_SIZE:]
    for at, removed, put in edits:
        at %= len(content) + 1  # noqa: PLW2901  (the edit's place in what is left)
        content = content[:at] + put + content[at + removed :]
    decode_harmlessly(parse(raw), content)
    decode_harmlessly(parse(raw)._replace(count=count), content)


@pytest.mark.parametrize("magic", [MAGIC_NATIVE, MAGIC_V2])
@thorough
@given(content=st.binary(max_size=200), count=st.integers(0, 8), attributes=st.integers(0, 0x7F))
def test_random_payloads_give_columns_or_a_kafkalite_error(
    magic: int, content: bytes, count: int, attributes: int
) -> None:
    envelope = Envelope(0, 49 + len(content), 0, magic, 0, attributes, 20, 0, 0, -1, -1, -1, count)
    decode_harmlessly(envelope, content)


@given(content=st.binary(max_size=200))
def test_random_bytes_are_rejected(content: bytes) -> None:
    with pytest.raises(CorruptRecordError):
        batch.decode(content)


@pytest.mark.parametrize(
    ("magic", "content"),
    [
        (MAGIC_V2, bytes(7)),
        (MAGIC_NATIVE, b"\x95\xdd\x7f\xff\xff\xff"),
        (MAGIC_NATIVE, b"\x95" + b"\xdd\x00\x01\x00\x00" * 900 + b"\xc0" * 66_000),
        (MAGIC_NATIVE, b"\x95\xc6\x7f\xff\xff\xff"),
    ],
    ids=["v2 of many records", "array of many", "arrays in arrays of many", "long bin"],
)
def test_a_count_or_length_beyond_the_payload_takes_little_memory(magic: int, content: bytes) -> None:
    envelope = Envelope(0, 49 + len(content), 0, magic, 0, 0, 2**31 - 1, 0, 0, -1, -1, -1, 2**31 - 1)
    tracemalloc.start()
    try:
        with pytest.raises(CorruptRecordError):
            batch.columns(envelope, content)
        # Arrays in arrays take half a gigabyte with a msgpack before 1.2.4, which made room for all of them.
        assert tracemalloc.get_traced_memory()[1] < 128 * MIB
    finally:
        tracemalloc.stop()


@given(
    value=contents,
    key=contents,
    headers=st.none() | header_tuples,
    timestamp=st.integers(0, 2**62),
    codec=st.sampled_from([compression.NONE, compression.ZSTD]),
    attributes=st.sampled_from([0, LOG_APPEND_TIME]),
)
def test_a_batch_of_one_has_the_same_bytes_either_way(
    value: Any, key: Any, headers: Any, timestamp: int, codec: int, attributes: int
) -> None:
    assert native.encode_one(value, key, timestamp, headers, attributes, codec) == native.encode(
        (value,),
        keys=None if key is None else (key,),
        base_timestamp=timestamp,
        headers=None if headers is None else (headers,),
        codec=codec,
        attributes=attributes,
    )
