"""Every decoder of stored bytes, and malformed input for it."""

import struct
import tracemalloc
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgpack
import zstandard
from hypothesis import strategies as st

from kafkalite import KafkaliteError
from kafkalite.formats import serde
from kafkalite.formats.records import batch, compression, control, conversion, envelope, native, partitioner
from kafkalite.formats.records.checksum import hash64
from kafkalite.storage import catalog
from kafkalite.storage.journal import frame, segment, superblock
from tests.kit.ledger import LEDGER

MIB = 1 << 20
DEEP = b"\x91" * 100_000 + b"\xc0"
"""Msgpack: a list in a list in a list …"""


@dataclass
class Order:
    """A type of a user's."""

    id: int
    lines: list[str]


def zstd(size: int) -> bytes:
    """A frame that is small and is `size` bytes."""
    return zstandard.ZstdCompressor(level=19).compress(bytes(size))


CLAIM = bytes.fromhex("28b52ffd") + b"\xe0" + struct.pack("<Q", 4 << 30) + b"\x01\x00\x00"
"""A zstd frame that says it holds 4 GiB, in one empty block."""
BATCHES = [
    native.encode([b"a", None], keys=[None, b"k"], base_timestamp=5, headers=[(("h", b"1"),), None]),
    native.encode([b"z" * 500] * 5, base_timestamp=5, codec=4, timestamp_deltas=[0, 1, 2, 3, 4]),
    native.encode([b"a", b"b"], base_timestamp=5, offset_deltas=[1, 4], last_offset_delta=9),
    control.encode(control.COMMIT, producer_id=7, producer_epoch=1, coordinator_epoch=0, timestamp_ms=1),
]


def whole(sealed: envelope.SealedBatch) -> bytes:
    return sealed.prefix(0, 0) + sealed.fields + sealed.payload


def with_payload(payload: bytes, *, magic: int, codec: int = 0, count: int = 1, delta: int | None = None) -> bytes:
    """A batch whose envelope is right and whose payload is not looked at."""
    fields = envelope.FIELDS.pack(codec, count - 1 if delta is None else delta, 0, 0, -1, -1, -1, count)
    prefix = envelope.PREFIX.pack(0, envelope.LENGTH_OVERHEAD + len(payload), 0, magic, 0)
    return prefix + fields + payload


def decode_batch(data: bytes) -> None:
    header, columns = batch.decode(data)
    assert len(columns.values) == header.count == len(columns.keys) == len(columns.offsets)
    if header.is_control:
        control.decode(header, memoryview(data)[envelope.HEADER_SIZE :])


def decode_payload(magic: int, codec: int) -> Callable[[bytes], None]:
    def decode(data: bytes) -> None:
        decode_batch(with_payload(data, magic=magic, codec=codec, count=2))

    return decode


def decode_frame(data: bytes) -> None:
    decoded = frame.decode(data, 0, 1 << 32 | 96)
    assert decoded is None or decoded.end > decoded.position
    if len(data) >= frame.HEADER_SIZE:
        frame.batch_of(data, 1 << 32 | 96, 16)


def decode_superblock(data: bytes) -> None:
    superblock.decode(data.ljust(superblock.HALF_SIZE, b"\0")[: superblock.HALF_SIZE])


def decode_checksummed_superblock(data: bytes) -> None:
    """Past the checksum: whoever can make one may write any field."""
    half = (b"kafkalit\0\x01" + data).ljust(superblock.HALF_SIZE - 8, b"\0")[: superblock.HALF_SIZE - 8]
    superblock.decode(half + struct.pack(">Q", hash64(half)))


def decode_catalog(data: bytes) -> None:
    for sealed in (
        native.encode([data], keys=[data], base_timestamp=0),
        native.encode([data], keys=[b"\xa0"], base_timestamp=0),
    ):
        raw = whole(sealed)
        catalog.rows(native.decode(envelope.parse(raw), raw[envelope.HEADER_SIZE :]))


SERDES: dict[str, Any] = {
    "str": serde.resolve(str),
    "int": serde.resolve(int),
    "JSON": serde.JSON,
    "MSGPACK": serde.MSGPACK,
    "dataclass": serde.resolve(Order),
    "list": serde.json(list[list[int]]),
    "optional": serde.optional(Order),
}


def read_with(name: str) -> Callable[[bytes], None]:
    return lambda data: SERDES[name].deserialize_many([data])  # type: ignore[no-any-return]


DECODERS: dict[str, Callable[[bytes], object]] = {
    "batch": decode_batch,
    "verify": envelope.verify,
    "from client": envelope.from_client,
    "converted": conversion.to_v2,
    "native": decode_payload(107, 0),
    "native zstd": decode_payload(107, 4),
    "v2": decode_payload(2, 0),
    "v2 zstd": decode_payload(2, 4),
    "v2 gzip": decode_payload(2, 1),
    "frame": decode_frame,
    "segment header": segment.decode_header,
    "superblock": decode_superblock,
    "checksummed superblock": decode_checksummed_superblock,
    "catalog": decode_catalog,
    **{name: partial(compression.decompress, codec) for name, codec in compression.CODECS.items() if codec},
    "murmur2": partitioner.murmur2,
    "partitions": lambda data: partitioner.KeyPartitions(7)[data],
    **{f"serde {name}": read_with(name) for name in SERDES},
}
SEEDS = [
    *map(whole, BATCHES),
    *(sealed.payload for sealed in BATCHES),
    segment.Header(bytes(16), 1, 4096, 0, 0, 0, 0).encode().ljust(segment.HEADER_SIZE, b"\0"),
    frame.encode_end(5, 6, 7)[0],
    zstd(1000), CLAIM, DEEP,
    b'{"id": 1, "lines": ["a"]}', b"[[1, 2]]", b"null", b"[" * 5000, b"1" * 5000, b"\xff\xfe",
    msgpack.packb([[b"a"], None, None, None, None]), msgpack.packb([{"a": 1}, [1.5], None, [[1, 2, 3]], [-1]]),
    msgpack.packb(["topic", "t"]), b"\xdd\xff\xff\xff\xff", b"\xc6\xff\xff\xff\xff", b"\xdf\x7f\xff\xff\xff",
]  # fmt: skip


@st.composite
def hostile(draw: st.DrawFn) -> bytes:
    """Bytes of any kind, or valid ones of which some were changed, cut out, put in or repeated."""
    if draw(st.booleans()):
        return draw(st.binary(max_size=300))
    data = bytearray(draw(st.sampled_from(SEEDS))[:2000])
    for _ in range(draw(st.integers(1, 4))):
        at = draw(st.integers(0, len(data)))
        data[at : at + draw(st.integers(0, 8))] = draw(st.binary(max_size=8))
    return bytes(data)


def bounded(name: str, data: bytes, most: int = 16 * MIB) -> None:
    """A decoder gives something or an error from the table, and takes no more memory than `most` bytes."""
    tracemalloc.start()
    try:
        with suppress(KafkaliteError):
            DECODERS[name](data)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < most + 40 * len(data), f"{name}: {peak} bytes for {len(data)}"
    LEDGER.fault(name, f"{hash64(data):x}"[:3], "hostile bytes")
