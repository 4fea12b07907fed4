"""The envelope, which is Kafka's 61-byte record batch header, and the corruption that its checksum detects."""

from importlib.util import find_spec
from struct import pack_into
from types import ModuleType

import pytest

from kafkalite.errors import CorruptRecordError, InvalidRecordError
from kafkalite.formats.records import compression, native
from kafkalite.formats.records.envelope import (
    CONTROL,
    DELETE_HORIZON,
    HEADER_SIZE,
    LOG_APPEND_TIME,
    MAGIC_NATIVE,
    MAGIC_V2,
    NEXT_EPOCH,
    NO_TIMESTAMPS,
    TRANSACTIONAL,
    SealedBatch,
    from_client,
    parse,
    seal,
    verify,
)
from tests.kit import v2_batches

needs_crc32c = pytest.mark.skipif(find_spec("crc32c") is None, reason="CRC-32C needs the wire extra")
both = pytest.mark.parametrize("payload", [native, pytest.param(v2_batches, marks=needs_crc32c)])


def whole(sealed: SealedBatch, base_offset: int = 5, leader_epoch: int = 2) -> bytes:
    return sealed.prefix(base_offset, leader_epoch) + sealed.fields + sealed.payload


def test_field_layout_matches_kafka() -> None:
    sealed = seal(
        b"payload",
        count=3,
        base_timestamp=0x1111,
        max_timestamp=0x2222,
        attributes=TRANSACTIONAL,
        last_offset_delta=9,
        producer_id=0x3333,
        producer_epoch=0x44,
        base_sequence=0x55,
    )

    raw = whole(sealed, 0x66, 0x77)

    assert raw.hex(" ", -4)[: 3 * 8] == "00000000 00000066 000000"
    assert raw[8:12] == (49 + 7).to_bytes(4, "big")
    assert raw[12:16] == b"\0\0\0\x77"
    assert raw[16] == MAGIC_NATIVE
    assert raw[17:21] == sealed.checksum.to_bytes(4, "big")
    assert raw[21:23] == b"\0\x10"
    assert raw[23:27] == b"\0\0\0\x09"
    assert raw[27:43].hex() == "00000000000011110000000000002222"
    assert raw[43:61].hex() == "000000000000333300440000005500000003"
    assert raw[61:] == b"payload"
    assert len(raw) == sealed.size


def test_the_bits_of_the_attributes() -> None:
    sealed = seal(
        b"",
        count=1,
        base_timestamp=0,
        max_timestamp=0,
        attributes=compression.ZSTD | LOG_APPEND_TIME | TRANSACTIONAL | CONTROL,
    )
    envelope = parse(whole(sealed))
    assert envelope.codec == compression.ZSTD
    assert envelope.is_control is True
    assert envelope.is_transactional is True
    assert envelope.is_log_append_time is True
    plain = parse(whole(seal(b"", count=1, base_timestamp=0, max_timestamp=0)))
    assert plain.is_control is False
    assert plain.is_transactional is False
    assert plain.is_log_append_time is False
    assert plain.codec == compression.NONE


def test_the_last_offset_is_inclusive() -> None:
    assert parse(whole(native.encode([b"", b"", b""], base_timestamp=0), 10)).last_offset == 12


@both
def test_every_bit_flip_of_the_sealed_part_fails_verify(payload: ModuleType) -> None:
    raw = whole(payload.encode([b"value", None], keys=[b"k", None], base_timestamp=1_000))
    verify(raw)
    place = {*range(8), *range(12, 16)}  # base offset and leader epoch: assigned later, outside the seal
    for bit in range(len(raw) * 8):
        if bit // 8 in place:
            continue
        flipped = bytearray(raw)
        flipped[bit // 8] ^= 1 << bit % 8
        with pytest.raises(CorruptRecordError):
            verify(bytes(flipped))


@both
def test_base_offset_and_leader_epoch_do_not_affect_the_checksum(payload: ModuleType) -> None:
    sealed = payload.encode([b"value"], base_timestamp=1_000)
    for base_offset, leader_epoch in [(0, -1), (7, 0), (2**63 - 1, 2**31 - 1)]:
        envelope = verify(whole(sealed, base_offset, leader_epoch))
        assert envelope.base_offset == base_offset
        assert envelope.leader_epoch == leader_epoch


@needs_crc32c
def test_a_batch_of_a_client_is_taken_as_it_is() -> None:
    sealed = v2_batches.encode(
        [b"value", None],
        base_timestamp=1_000,
        timestamp_deltas=[0, 5],
        producer_id=3,
        producer_epoch=1,
        base_sequence=8,
        attributes=TRANSACTIONAL,
    )
    raw = bytearray(whole(sealed))
    taken = from_client(memoryview(raw))
    assert taken == sealed
    assert isinstance(taken.payload, memoryview)
    assert taken.payload.obj is raw, "it was copied"


@needs_crc32c
@pytest.mark.parametrize(
    ("changed", "complaint"),
    [
        ({"magic": MAGIC_NATIVE}, "of magic 107"),
        ({"count": 0, "last_offset_delta": 0}, "of 0 records"),
        ({"last_offset_delta": 4}, "of 2 records, numbered 0 to 4"),
        ({"attributes": 5}, "compressed with codec 5"),
        ({"count": 9}, "of 9 records in 20 bytes"),
        ({"attributes": CONTROL}, "of control records"),
        ({"producer_id": 7}, "of producer 7 with epoch -1 and sequence -1"),
    ],
)
def test_invalid_client_batch_is_rejected_with_the_reason(changed: dict[str, int], complaint: str) -> None:
    fields = {"magic": MAGIC_V2, "count": 2, "base_timestamp": 0, "max_timestamp": 0} | changed
    with pytest.raises(InvalidRecordError, match=complaint):
        from_client(whole(seal(bytes(20), **fields)))


@needs_crc32c
@pytest.mark.parametrize("attributes", [LOG_APPEND_TIME, DELETE_HORIZON, NO_TIMESTAMPS, NEXT_EPOCH])
def test_a_client_cannot_set_the_attributes_of_the_store(attributes: int) -> None:
    claimed, plain = (seal(bytes(20), 2, 0, 0, bits, magic=MAGIC_V2) for bits in (attributes, 0))
    assert from_client(whole(claimed)) == plain


@needs_crc32c
def test_batch_changed_in_transit_is_corrupt() -> None:
    raw = whole(v2_batches.encode([b"value"], base_timestamp=1_000))
    with pytest.raises(CorruptRecordError, match="checksum"):
        from_client(raw[:-4] + bytes(4))
    with pytest.raises(CorruptRecordError, match="says length"):
        from_client(raw + raw)


@pytest.mark.parametrize("size", [0, 1, 60])
def test_data_shorter_than_a_header_is_rejected(size: int) -> None:
    with pytest.raises(CorruptRecordError, match=rf"{size} bytes .*61-byte header"):
        parse(bytes(size))


@pytest.mark.parametrize(
    ("layout", "at", "value"),
    [
        (">q", 0, -1),  # base offset
        (">i", 8, 49),  # length: one less than there is
        (">i", 8, 51),
        (">i", 8, -1),
        ("b", 16, 0),  # magic: Kafka's v0 and v1 are never stored
        ("b", 16, 1),
        (">i", 23, -1),  # last offset delta
        (">i", 57, -1),  # count
        (">i", 57, 3),  # more records than offsets
        (">i", 57, 2**31 - 1),
    ],
)
def test_a_header_that_contradicts_itself_is_refused(layout: str, at: int, value: int) -> None:
    raw = bytearray(whole(seal(b"x", count=2, base_timestamp=0, max_timestamp=0)))
    assert len(raw) == HEADER_SIZE + 1
    pack_into(layout, raw, at, value)
    with pytest.raises(CorruptRecordError):
        parse(bytes(raw))


def test_a_compacted_batch_may_hold_fewer_records_than_offsets_and_none() -> None:
    for count in (0, 1, 5):
        sealed = seal(b"", count=count, base_timestamp=0, max_timestamp=0, last_offset_delta=4)
        assert parse(whole(sealed)).count == count
