"""Frames: their layout, and the detection of any change."""

from pathlib import Path
from struct import pack_into

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kafkalite.errors import StoreVersionError
from kafkalite.formats.records.checksum import hash64
from kafkalite.storage.journal import frame, segment
from tests.kit import golden
from tests.unit.storage.kit import batch, hexdump

AT = segment.position_of(3, 4096)
DURABLE = segment.position_of(3, 96)
BATCH = batch(b"value", b"", keys=[b"k", None])


def encoded(position: int = AT, previous: int = 77, flags: int = frame.COMMIT, log_id: int = 16) -> bytes:
    head, _ = frame.encode_batch(BATCH, log_id, 42, 2, flags, DURABLE, previous, position)
    return head + BATCH.payload + frame.PADDING[BATCH.size % frame.ALIGNMENT]


def test_version_1_layout() -> None:
    end, _ = frame.encode_end(DURABLE, 77, AT)
    text = f"a batch\n{hexdump(encoded())}the end of a segment\n{hexdump(end)}"
    golden.compare(Path(__file__).parent / "golden" / "frame.hex", text)


def test_round_trip() -> None:
    data = encoded()
    decoded = frame.decode(data, 0, AT)
    assert decoded is not None
    assert decoded[:7] == (AT, frame.BATCH, frame.COMMIT, 16, BATCH.size, DURABLE, 77)
    assert decoded.batch == BATCH.prefix(42, 2) + BATCH.fields + BATCH.payload
    assert decoded.end == AT + len(data)
    assert decoded.is_commit
    assert frame.decode(b"\0" * 8 + data, 8, AT) == decoded
    assert bytes(frame.batch_of(data[: frame.HEADER_SIZE + decoded.length], AT, 16) or b"") == decoded.batch


def test_end_frame_is_an_empty_commit() -> None:
    data, chain = frame.encode_end(DURABLE, 77, AT)
    decoded = frame.decode(data, 0, AT)
    assert decoded == (AT, frame.END, frame.COMMIT, 0, 0, DURABLE, 77, chain, b"")
    assert decoded is not None
    assert decoded.end == AT + frame.HEADER_SIZE == AT + len(data)
    assert frame.batch_of(data, AT, 0) is None


@pytest.mark.parametrize("kind", ["batch", "end"])
def test_every_flipped_bit_is_detected(kind: str) -> None:
    length = frame.HEADER_SIZE + (BATCH.size if kind == "batch" else 0)
    whole = encoded() if kind == "batch" else frame.encode_end(DURABLE, 77, AT)[0]
    data = bytearray(whole)
    for at in range(length):
        for bit in range(8):
            data[at] ^= 1 << bit
            assert frame.decode(bytes(data), 0, AT) is None, (at, bit)
            assert frame.batch_of(bytes(data[:length]), AT, 16) is None, (at, bit)
            data[at] ^= 1 << bit
    assert frame.decode(bytes(data), 0, AT) is not None


def test_truncated_frame_is_rejected() -> None:
    data = encoded()
    for size in range(frame.HEADER_SIZE + BATCH.size):
        assert frame.decode(data[:size], 0, AT) is None, size


@pytest.mark.parametrize("position", [AT + 8, AT - 8, segment.position_of(4, 4096), 0])
def test_frame_at_another_position_is_rejected(position: int) -> None:
    assert frame.decode(encoded(), 0, position) is None
    assert frame.batch_of(encoded()[: frame.HEADER_SIZE + BATCH.size], position, 16) is None


def test_frame_of_another_log_is_rejected() -> None:
    data = encoded()[: frame.HEADER_SIZE + BATCH.size]
    assert frame.batch_of(data, AT, 17) is None


def test_the_chain_depends_on_everything_before() -> None:
    first = frame.decode(encoded(), 0, AT)
    second = frame.decode(encoded(previous=78), 0, AT)
    assert first is not None
    assert second is not None
    assert first.chain != second.chain


@pytest.mark.parametrize("flags", [0, frame.COMMIT, frame.COMMIT | frame.MUST_UNDERSTAND])
def test_an_unknown_kind_is_refused_only_if_it_must_be_understood(flags: int) -> None:
    head = bytearray(frame.HEAD.pack(frame.MAGIC, 9, flags, 0, 0, 0, DURABLE, 77))
    chain = hash64(bytes(head) + frame.NO_PREFIX + frame.TRAILER.pack(0, AT))
    data = bytes(head) + frame.CHAIN.pack(chain)
    if flags & frame.MUST_UNDERSTAND:
        with pytest.raises(StoreVersionError, match="kind 9"):
            frame.decode(data, 0, AT)
    else:
        decoded = frame.decode(data, 0, AT)
        assert decoded is not None
        assert decoded.kind == 9


@pytest.mark.parametrize("length", [1, 60, 2**31, 2**32 - 1])
def test_impossible_length_is_rejected_without_reading(length: int) -> None:
    data = bytearray(encoded())
    pack_into(">I", data, 12, length)
    assert frame.decode(bytes(data), 0, AT) is None


@given(st.binary(max_size=200), st.integers(0, 2**63))
def test_arbitrary_bytes_are_rejected(data: bytes, position: int) -> None:
    assert frame.decode(frame.MAGIC + data, 0, position) is None


@given(st.integers(0, 1 << 20))
def test_frames_are_aligned(length: int) -> None:
    size = frame.padded_size(length)
    assert size % frame.ALIGNMENT == 0
    assert 0 <= size - frame.HEADER_SIZE - length < frame.ALIGNMENT
