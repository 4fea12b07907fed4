"""Hostile input to decoders and files raises a kafkalite error, in bounded memory and time.

The inputs are arbitrary bytes, mutated valid bytes, absurd lengths and counts, unbounded nesting, and compressed
payloads whose declared or actual size is huge. `tests/soak` tries more examples.
"""

import itertools
import tracemalloc
from contextlib import suppress
from pathlib import Path

import msgpack
import pytest
from hypothesis import HealthCheck, given, settings

import kafkalite
from kafkalite import KafkaliteError
from kafkalite.api.store import engine_of
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import batch, compression, envelope
from kafkalite.storage.index import index
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.journal.place import resolve
from tests.integration.faults.hostile_bytes_kit import (
    CLAIM,
    DECODERS,
    DEEP,
    MIB,
    SEEDS,
    bounded,
    hostile,
    with_payload,
    zstd,
)
from tests.kit import damage, small_store
from tests.kit.forked_child import ForkedChild, forked
from tests.kit.ledger import LEDGER
from tests.kit.small_store import LAYOUTS

FAULT_CLASS = "hostile input"
QUICK = settings(max_examples=120, database=None, suppress_health_check=list(HealthCheck))


@pytest.mark.parametrize("name", DECODERS)
def test_arbitrary_bytes(name: str) -> None:
    @QUICK
    @given(hostile())
    def check(data: bytes) -> None:
        bounded(name, data)

    check()


@pytest.mark.parametrize("name", DECODERS)
def test_unmodified_seeds(name: str) -> None:
    for data in SEEDS:
        bounded(name, data)


# Bombs and claims


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (CLAIM, "more content"),
        (CLAIM * 1000, "more content|cannot be decompressed"),
        (zstd(MIB)[:-1], "cannot be decompressed"),
        (zstd(100) + b"more", "cannot be decompressed"),
        (b"", "cannot be decompressed"),
    ],
    ids=lambda data: str(len(data)),
)
def test_payload_with_an_overstated_size(data: bytes, why: str) -> None:
    tracemalloc.start()
    try:
        with pytest.raises(CorruptRecordError, match=why):
            compression.decompress(4, data)
        assert tracemalloc.get_traced_memory()[1] < 3 * MIB
    finally:
        tracemalloc.stop()
    LEDGER.fault("decompress", len(data), why)


def test_decompression_bomb_is_bounded_by_its_declared_size() -> None:
    """64 MiB of zeros are 2 KiB of zstd: legal, no more than said is allocated, and as columns they are refused."""
    bomb = zstd(64 * MIB)
    assert len(bomb) < 10_000
    for magic in envelope.MAGICS:
        tracemalloc.start()
        try:
            with pytest.raises(CorruptRecordError):
                batch.decode(with_payload(bomb, magic=magic, codec=4, count=2))
            assert tracemalloc.get_traced_memory()[1] < 200 * MIB
        finally:
            tracemalloc.stop()
        LEDGER.fault("decompress", magic, "bomb")


@pytest.mark.parametrize("count", [-1, 2, 100, 2**31 - 1])
@pytest.mark.parametrize("magic", envelope.MAGICS)
def test_a_count_that_the_payload_does_not_hold(magic: int, count: int) -> None:
    payload = msgpack.packb([[b"a"], None, None, None, None]) if magic == envelope.MAGIC_NATIVE else bytes(7)
    data = with_payload(payload, magic=magic, count=count, delta=2**31 - 1)
    tracemalloc.start()
    try:
        with pytest.raises(CorruptRecordError):
            batch.decode(data)
        assert tracemalloc.get_traced_memory()[1] < MIB
    finally:
        tracemalloc.stop()
    LEDGER.fault("batch", count, f"count, magic {magic}")


@pytest.mark.parametrize("length", [1, 60, 61, 4096, 2**31, 2**32 - 1])
def test_a_frame_longer_than_its_segment(length: int) -> None:
    head = frame.HEAD.pack(frame.MAGIC, frame.BATCH, 1, 0, 16, length, 0, 0) + bytes(8)
    assert frame.decode(head + bytes(100), 0, 1 << 32) is None
    assert frame.batch_of(head + bytes(100), 1 << 32, 16) is None
    LEDGER.fault("frame", length, "length")


@pytest.mark.parametrize(
    "data",
    [DEEP, b"\x81\xa1a" * 50_000 + b"\xc0", b"[" * 100_000, b'{"a":' * 100_000],
    ids=["msgpack lists", "msgpack maps", "JSON lists", "JSON maps"],
)
def test_unbounded_nesting(data: bytes) -> None:
    for name, decode in DECODERS.items():
        with suppress(KafkaliteError):
            decode(data)
        LEDGER.fault(name, len(data), f"nesting {data[:1]!r}")


# Whole files


@pytest.mark.parametrize("name", LAYOUTS)
def test_hostile_files(tmp_path: Path, name: str) -> None:
    """Each file of a store in turn is other bytes, its header and magic kept in half of the cases."""
    path = tmp_path / name
    truth = small_store.make(path)
    image = small_store.Image(path, tmp_path / "vault")

    def use() -> str:
        with kafkalite.connect(path) as store:
            actual = small_store.contents(store)
            return "right" if actual == truth.answer else f"wrong: {actual}"

    cases = itertools.product(small_store.files_of(path), enumerate([*SEEDS, bytes(5000), b"\xff" * 9000]))
    with ForkedChild(use) as apart:
        for file, (number, data) in cases:
            image.restore()
            at = 0 if number % 2 else (8192 + 96 if file == path else 96)
            room = file.stat().st_size - at
            damage.overwrite(file, at, (data * (room // max(1, len(data)) + 1))[:room])
            said = apart()
            LEDGER.dead(said.startswith("signal"))
            LEDGER.wrong(said.startswith("wrong"))
            assert said == "right" or said.split(": ")[1] in TABLE, (file.name, number, said)
            LEDGER.fault(f"connect {name}", f"{file.name} {number}", "hostile file")


TABLE = {error.__name__ for error in kafkalite.errors.ERRORS}


def test_a_size_in_a_segment_header_that_is_absurd(tmp_path: Path) -> None:
    """The checksum is right: only whoever writes stores by hand makes such a thing."""
    truth = small_store.make(tmp_path / "s")
    file = tmp_path / "s" / f"{1:020d}.segment"
    header = segment.decode_header(file.read_bytes())
    assert header is not None
    for size in (0, 1, 95, 4097, 2**31, 2**32 - 4096, 2**32 - 1):
        with damage.overwrite(file, 0, header._replace(size=size).encode()):
            resolve(truth.path).index.rename(tmp_path / "kept")
            said = forked(lambda: str(small_store.derive(truth.path)))
            (tmp_path / "kept").rename(resolve(truth.path).index)
            assert said.startswith("error: CorruptRecordError"), (size, said)
        LEDGER.fault("segment header", size, "absurd size")
    with kafkalite.connect(truth.path) as store:
        assert store.check().ok


def test_rows_of_the_index_that_are_absurd(tmp_path: Path) -> None:
    """Rows that name no frame: an error that names the place, never bytes of something else."""
    truth = small_store.make(tmp_path / "s")
    with kafkalite.connect(tmp_path / "s") as store:
        for position in (0, 1, 1 << 32, 1 << 32 | 0xFFFFFFFF, 2**63, 2**64 - 1, 3 << 32 | 96):
            for length in (0, 61, 2**32 - 1):
                key = index.BATCH_KEY.pack(index.BATCH, 16, 0)
                with engine_of(store).index.begin(write=True) as transaction:
                    kept = transaction.replace(key, index.BATCH_ROW.pack(position, length, 0))
                said = read_first(store)
                with engine_of(store).index.begin(write=True) as transaction:
                    transaction.put(key, kept)
                assert said in ("CorruptRecordError", "nothing"), (position, length, said)
                LEDGER.fault("index row", f"{position:x} {length}", "absurd")
        assert small_store.contents(store) == truth.answer
        assert store.check().ok


def read_first(store: kafkalite.Store) -> str:
    try:
        record = next(store.topic("plain", create=False).read(0), None)
    except KafkaliteError as error:
        return type(error).__name__
    return "nothing" if record is None else f"offset {record.offset}"


# Canaries


def test_canary_a_decoder_that_raises_an_undocumented_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def raw(data: bytes) -> object:
        return msgpack.unpackb(data)

    monkeypatch.setitem(DECODERS, "raw", raw)
    with LEDGER.isolated(), pytest.raises((ValueError, msgpack.exceptions.UnpackException)):
        bounded("raw", b"\xff\xfe")


def test_canary_a_decoder_that_trusts_a_length(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(DECODERS, "credulous", lambda data: bytearray(int.from_bytes(data[:4])))
    with LEDGER.isolated(), pytest.raises(AssertionError, match="bytes for"):
        bounded("credulous", b"\x10\0\0\0")
