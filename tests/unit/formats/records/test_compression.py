"""Compression codecs: round trips, and frames with a wrong declared size."""

import gzip
import sys
import threading
import tracemalloc
from collections.abc import Callable

import pytest
import zstandard

from kafkalite.errors import CorruptRecordError, RecordTooLargeError, UnsupportedError
from kafkalite.formats.records import compression
from kafkalite.formats.records.compression import GZIP, LZ4, NONE, SNAPPY, ZSTD, compress, decompress
from tests.unit.formats.records.kit import MIB

MAGIC = bytes.fromhex("28b52ffd")
RUN_OF_ONE = b"\x0b\x00\x00a"  # the last block: one byte, once


def claiming(size: int) -> bytes:
    """A frame of 17 bytes that says it holds `size`."""
    return MAGIC + b"\xe0" + size.to_bytes(8, "little") + RUN_OF_ONE


def refused(payload: bytes, codec: int = ZSTD) -> str:
    """The error's message; what was allocated on the way is little."""
    tracemalloc.start()
    try:
        with pytest.raises(CorruptRecordError) as caught:
            decompress(codec, payload)
        assert tracemalloc.get_traced_memory()[1] < 4 * MIB
    finally:
        tracemalloc.stop()
    return str(caught.value)


@pytest.mark.parametrize("codec", [NONE, ZSTD])
@pytest.mark.parametrize("size", [0, 1, 100, 128 * 1024, 3 * MIB])
def test_round_trip(codec: int, size: int) -> None:
    payload = bytes(size)
    packed = compress(codec, payload)
    assert bytes(decompress(codec, packed)) == payload
    assert bytes(decompress(codec, memoryview(packed))) == payload


def test_frame_with_a_correct_content_size_is_read() -> None:
    assert decompress(ZSTD, claiming(1)) == b"a"


@pytest.mark.parametrize("size", [2, 4 * MIB, compression.MAX_PAYLOAD_BYTES, 2**40, 2**64 - 3])
def test_overstated_content_size_is_rejected_without_allocating(size: int) -> None:
    refused(claiming(size))


def test_frames_without_content_size_are_read_up_to_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    stream = zstandard.ZstdCompressor(write_content_size=False)
    packed = stream.compress(bytes(3 * MIB)) + stream.compress(b"more")
    assert decompress(ZSTD, packed) == bytes(3 * MIB) + b"more"
    monkeypatch.setattr(compression, "MAX_PAYLOAD_BYTES", MIB)
    assert f"more content than {MIB} bytes" in refused(stream.compress(bytes(8 * MIB)))


def test_valid_frame_beyond_the_limit_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compression, "MAX_PAYLOAD_BYTES", MIB)
    assert f"more content than {MIB} bytes" in refused(compress(ZSTD, bytes(8 * MIB)))


@pytest.mark.parametrize("payload", [b"", b"(", MAGIC, MAGIC + b"\xe0", b"no frame at all"])
def test_invalid_frame_is_rejected(payload: bytes) -> None:
    refused(payload)


def test_trailing_bytes_are_rejected() -> None:
    refused(compress(ZSTD, b"value") + b"more")
    refused(compress(ZSTD, b"value") + compress(ZSTD, b"more"))


def xerial(payload: bytes, block_size: int = 32 * 1024) -> bytes:
    """Snappy as Java's library frames it."""
    blocks = [raw_snappy(payload[at : at + block_size]) for at in range(0, len(payload), block_size)]
    framed = [len(block).to_bytes(4) + block for block in blocks]
    return b"".join([b"\x82SNAPPY\0", (1).to_bytes(4) * 2, *framed])


def raw_snappy(payload: bytes) -> bytes:
    return bytes(pytest.importorskip("cramjam").snappy.compress_raw(payload))


def lz4(payload: bytes) -> bytes:
    packed: bytes = pytest.importorskip("lz4.frame").compress(payload, store_size=False)
    return packed


CLIENTS = {
    "gzip": (GZIP, gzip.compress),
    "snappy": (SNAPPY, raw_snappy),
    "xerial": (SNAPPY, xerial),
    "lz4": (LZ4, lz4),
}
of_clients = pytest.mark.parametrize(("codec", "pack"), CLIENTS.values(), ids=CLIENTS)


@of_clients
@pytest.mark.parametrize("payload", [b"", b"a", bytes(range(256)) * 300, bytes(3 * MIB)], ids=len)
def test_what_kafka_clients_compress_is_read(codec: int, pack: Callable[[bytes], bytes], payload: bytes) -> None:
    assert decompress(codec, pack(payload)) == payload
    assert decompress(codec, memoryview(pack(payload))) == payload


@of_clients
def test_client_codecs_limit_the_decompressed_size(
    codec: int, pack: Callable[[bytes], bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    packed = pack(bytes(8 * MIB))
    monkeypatch.setattr(compression, "MAX_PAYLOAD_BYTES", MIB)
    assert f"more content than {MIB} bytes" in refused(packed, codec)
    with pytest.raises(RecordTooLargeError, match=r"more than .*1000 bytes"):
        decompress(codec, packed, 1000)


@of_clients
def test_truncated_client_payload_is_rejected(codec: int, pack: Callable[[bytes], bytes]) -> None:
    packed = pack(bytes(range(256)) * 300)
    for size in (1, 7, len(packed) // 2, len(packed) - 1):
        refused(packed[:size], codec)


def test_snappy_with_a_wrong_size_is_rejected_without_allocating() -> None:
    pytest.importorskip("cramjam")
    assert "more content than 4096 bytes" in refused(b"\xff\xff\xff\xff\x0f" + b"a", SNAPPY)


@pytest.mark.parametrize("codec", [GZIP, SNAPPY, LZ4, 5, 7])
def test_in_process_producers_write_zstd_only(codec: int) -> None:
    with pytest.raises(UnsupportedError, match=compression.CODEC_NAMES.get(codec, str(codec))):
        compress(codec, b"value")


def test_codecs_that_kafka_does_not_have_are_named() -> None:
    with pytest.raises(UnsupportedError, match="codec 5"):
        decompress(5, b"value")


@pytest.mark.parametrize(("codec", "library"), [(SNAPPY, "cramjam"), (LZ4, "lz4")])
def test_a_missing_library_is_named(codec: int, library: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in (library, "lz4.frame"):
        monkeypatch.setitem(sys.modules, name, None)
    with pytest.raises(UnsupportedError, match=rf"{library}.*pip install '\.\[wire\]'"):
        decompress(codec, b"value")


def test_names_and_numbers_are_kafkas() -> None:
    assert compression.CODECS == {"none": 0, "gzip": 1, "snappy": 2, "lz4": 3, "zstd": 4}


def test_threads_compress_concurrently() -> None:
    payload = bytes(range(256)) * 2000
    wrong: list[int] = []

    def work(number: int) -> None:
        if any(decompress(ZSTD, compress(ZSTD, payload)) != payload for _ in range(20)):
            wrong.append(number)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert wrong == []
