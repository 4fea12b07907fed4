"""Generates payloads of Kafka's batches, most of them damaged, and parses them as Kafka's documentation describes."""

import io
import random
from typing import NamedTuple

from kafkalite.formats.records import kafka_v2

ODD_BYTES = [b"\0", b"\1", b"\2", b"\x7f", b"\x80", b"\xff", b"\x80\0", b"\xed\xa0\x80"]
LONG_VARINTS = [
    start * size + end
    for start in (b"\x80", b"\xff")
    for size in (4, 5, 9, 10)
    for end in (b"\0", b"\1", b"\x0f", b"\x10")
]


def generated(chance: random.Random) -> tuple[bytes, int]:
    """Return a payload and its record count. Most are damaged, some in a way that keeps the record's length right."""

    def data() -> bytes | None:
        return chance.choice([None, b"", b"k", chance.randbytes(chance.choice([3, 63, 64, 200, 9000]))])

    def damaged(part: bytes) -> bytes:
        at = chance.randrange(min(len(part), chance.choice([8, 300])) + 1)
        at = chance.choice([at, len(part) - at])
        return (
            part[:at] + chance.choice([b"", *ODD_BYTES, *LONG_VARINTS]) + part[at + chance.choice([0, 1, 1, 2, 999]) :]
        )

    records = []
    count = chance.choice([1, 1, 2, 3, 70])
    for offset in range(count):
        headers = tuple((chance.choice(["", "h", "é€😀"]), data()) for _ in range(chance.choice([0, 0, 1, 3])))
        delta = chance.choice([0, 1, -1, 70, -9000, 2**40] + [2**61, 2**63 - 1, -(2**63)] * (count == 1))
        record = kafka_v2.pack([data()], [data()], [delta], [headers], [offset])
        if chance.random() < 0.5 / count:
            body = damaged(record[kafka_v2._varint(record, 0, kafka_v2.UINT32_MAX)[1] :])
            record = kafka_v2._varints[len(body)] + body
        records.append(record)
    payload = b"".join(records)
    return damaged(payload) if chance.random() < 0.3 else payload, count + chance.choice([0] * 20 + [-1, 1, 2**30])


def _take(stream: io.BytesIO, size: int) -> bytes:
    data = stream.read(max(size, 0))
    if len(data) != size:
        raise ValueError(f"there are no {size} bytes")
    return data


def _number(stream: io.BytesIO, bits: int = 32) -> int:
    """Read a varint, or with 64 bits a varlong."""
    zigzag = 0
    for shift in range(0, bits, 7):
        (byte,) = _take(stream, 1)
        zigzag |= (byte & 0x7F) << shift
        if byte < 0x80 and zigzag < 2**bits:
            return (zigzag >> 1) ^ -(zigzag & 1)
        if byte < 0x80:
            break
    raise ValueError(f"a number has more than {bits} bits")


def _nullable(stream: io.BytesIO) -> bytes | None:
    size = _number(stream)
    return None if size == -1 else _take(stream, size)


class Parsed(NamedTuple):
    timestamp_delta: int
    key: bytes | None
    header_count: int


def _parse_record(record: io.BytesIO, expected_offset_delta: int) -> Parsed:
    _attributes = _take(record, 1)
    timestamp_delta = _number(record, 64)
    offset_delta = _number(record)
    key = _nullable(record)
    _value = _nullable(record)

    header_count = _number(record)
    for _ in range(header_count):
        _name = _take(record, _number(record)).decode()
        _header_value = _nullable(record)

    if offset_delta != expected_offset_delta or header_count < 0 or record.read():
        raise ValueError("the record is invalid")
    return Parsed(timestamp_delta, key, header_count)


def parse(payload: bytes, count: int) -> list[Parsed] | None:
    """Return the records of a payload, or None if it is invalid."""
    stream = io.BytesIO(payload)
    try:
        records = [_parse_record(io.BytesIO(_take(stream, _number(stream))), offset) for offset in range(count)]
    except ValueError:
        return None
    if stream.read() or not records:
        return None
    return records
