"""The superblock: torn writes, bit flips and newer format versions."""

from collections.abc import Iterator
from pathlib import Path
from struct import pack_into

import pytest

from kafkalite.errors import CorruptRecordError, NotAStoreError, StoreVersionError
from kafkalite.formats.records.checksum import hash64
from kafkalite.storage.journal import superblock
from kafkalite.storage.journal.superblock import HALF_SIZE, SIZE, Superblock, SuperblockState
from kafkalite.system import disk
from kafkalite.system.platform import native
from tests.kit import golden
from tests.unit.storage.kit import hexdump

EXAMPLE = Superblock(
    SuperblockState.CLOSED_CLEANLY,
    7,
    bytes(range(16)),
    bytes(range(16, 32)),
    0x801,
    0xF0000001,
    1234,
    1235,
    1,
    2,
    3,
    3 << 32 | 4096,
    99,
    65536,
    77,
    4321,
)


@pytest.fixture
def fd(tmp_path: Path) -> Iterator[int]:
    descriptor = disk.open_file(tmp_path / "superblock", write=True, create=True)
    yield descriptor
    disk.close(descriptor)


def test_layout() -> None:
    golden.compare(Path(__file__).parent / "golden" / "superblock.hex", hexdump(superblock.encode(EXAMPLE)))


@pytest.mark.parametrize("state", SuperblockState)
def test_round_trip(fd: int, state: SuperblockState) -> None:
    superblock.write(fd, EXAMPLE._replace(state=state))
    assert superblock.read(fd, "it") == EXAMPLE._replace(state=state)


def test_extreme_numbers_fit() -> None:
    most = 2**64 - 1
    half = 2**32 - 1
    id_ = b"\xff" * 16
    greatest = Superblock(
        SuperblockState.OPEN, most, id_, id_, most, most, most, most, half, half, most, most, most, most, most, most
    )  # fmt: skip
    assert superblock.decode(superblock.encode(greatest)) == greatest


def test_every_flipped_bit_of_a_half_is_detected() -> None:
    half = bytearray(superblock.encode(EXAMPLE))
    for at in range(len(half)):
        for bit in range(8):
            half[at] ^= 1 << bit
            assert superblock.decode(bytes(half)) is None, (at, bit)
            half[at] ^= 1 << bit
    assert superblock.decode(bytes(half)) == EXAMPLE


def test_torn_write_leaves_the_previous_write_number(fd: int) -> None:
    old = EXAMPLE
    new = EXAMPLE._replace(write_number=8, tail=0)
    superblock.write(fd, old)
    superblock.write(fd, old._replace(write_number=6))
    before = disk.read(fd, HALF_SIZE, 0)
    half = superblock.encode(new)
    for cut in range(0, HALF_SIZE, 8):
        native.pwritev(fd, [half[:cut] + before[cut:]], 0)
        block = superblock.read(fd, "it")
        assert block in (old, new), cut
        native.pwritev(fd, [before], 0)


def test_halves_alternate_and_the_newer_one_wins(fd: int) -> None:
    for write_number in range(1, 6):
        superblock.write(fd, EXAMPLE._replace(write_number=write_number))
        block = superblock.read(fd, "it")
        assert block is not None
        assert block.write_number == write_number
    assert disk.file_size(fd) == SIZE


@pytest.mark.parametrize("size", [0, 1, HALF_SIZE, SIZE, 3 * SIZE])
def test_all_zeros_is_an_unfinished_creation(fd: int, size: int) -> None:
    native.pwritev(fd, [bytes(size)], 0)
    assert superblock.read(fd, "it") is None


@pytest.mark.parametrize("data", [b"x", b"kafka", b"\x7fELF" * 5000, bytes(8192)[:-1] + b"x"])
def test_other_bytes_are_not_a_store(fd: int, data: bytes) -> None:
    native.pwritev(fd, [data], 0)
    with pytest.raises(NotAStoreError, match="the name"):
        superblock.read(fd, "the name")


def test_two_damaged_halves_are_corruption_and_not_an_empty_store(fd: int) -> None:
    for write_number in (1, 2):
        superblock.write(fd, EXAMPLE._replace(write_number=write_number))
    for at in (100, HALF_SIZE + 100):
        native.pwritev(fd, [b"\xff"], at)
    with pytest.raises(CorruptRecordError, match="both superblocks"):
        superblock.read(fd, "it")


def test_one_damaged_half_does_not_matter(fd: int) -> None:
    for write_number in (1, 2):
        superblock.write(fd, EXAMPLE._replace(write_number=write_number))
    native.pwritev(fd, [bytes(HALF_SIZE)], 0)
    assert superblock.read(fd, "it") == EXAMPLE._replace(write_number=1)


def test_a_newer_format_is_refused_even_beside_an_old_half(fd: int) -> None:
    superblock.write(fd, EXAMPLE)
    half = bytearray(superblock.encode(EXAMPLE._replace(write_number=8)))
    pack_into(">H", half, 8, superblock.FORMAT_VERSION + 1)
    pack_into(">Q", half, HALF_SIZE - 8, hash64(bytes(half[:-8])))
    native.pwritev(fd, [bytes(half)], 0)
    with pytest.raises(StoreVersionError, match="upgrade"):
        superblock.read(fd, "it")
