"""Deliberate file corruption, as a disk, a copy or a stray program might cause it.

    flip(file, position, bit)                    one bit of a byte is inverted
    cut(file, size)                              the file ends after `size` bytes
    tear(file, position, size, sector)           only every other sector of a write reached the disk
    zero_block(file, position, size)             a block reads as zeros: its write was lost, or it was trimmed
    duplicate_block(file, source, target, size)  a block also appears in a second place
    misdirect_block(file, source, target, size)  a block was written to the wrong place, and its own place has zeros

Every function changes the file in place, so that it keeps its inode, and its memory maps show the damage at once. Each
returns a `Damage`, which restores the file in `undo()` or at the end of a `with` block. Sizes and positions are in
bytes. `SECTOR` and `PAGE` are the units in which disks and operating systems write.
"""

import os
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from kafkalite.system.platform import native

SECTOR: Final = 512
PAGE: Final = 4096


class Damage:
    """What is needed to undo damage: the replaced bytes with their positions, and the file's original size."""

    def __init__(self, file: Path, replaced: Sequence[tuple[int, bytes]], size: int) -> None:
        self.file = file
        self._replaced = replaced
        self._size = size

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.undo()

    def undo(self) -> None:
        """Restore the file."""
        fd = native.open_file(self.file, os.O_RDWR, 0, None)
        try:
            # The pieces may overlap, so the last change is undone first.
            for position, data in reversed(self._replaced):
                native.pwritev(fd, [data], position)
            os.ftruncate(fd, self._size)
        finally:
            os.close(fd)


def flip(file: Path, position: int, bit: int = 0) -> Damage:
    """Invert one bit, 0 to 7, of the byte at `position`."""
    fd = native.open_file(file, os.O_RDWR, 0, None)
    try:
        original = native.pread(fd, 1, position)
        assert original, f"{file} has no byte {position}"
        flipped = bytes([original[0] ^ (1 << bit)])
        native.pwritev(fd, [flipped], position)
        return Damage(file, [(position, original)], size=os.lseek(fd, 0, os.SEEK_END))
    finally:
        os.close(fd)


def cut(file: Path, size: int) -> Damage:
    """Truncate the file to `size` bytes, which must be fewer than it has."""
    original = file.read_bytes()
    assert size < len(original), f"{file} has {len(original)} bytes: {size} is no cut"
    os.truncate(file, size)
    return Damage(file, [(size, original[size:])], len(original))


def tear(file: Path, position: int, size: int, sector: int = SECTOR) -> Damage:
    """Zero every other sector of the `size` bytes at `position`, starting with the second."""
    end = position + size
    lost_sectors = range(position + sector, end, 2 * sector)
    return _overwrite_pieces(file, [(start, bytes(min(sector, end - start))) for start in lost_sectors])


def zero_block(file: Path, position: int, size: int = SECTOR) -> Damage:
    """Zero the `size` bytes at `position`."""
    return _overwrite_pieces(file, [(position, bytes(size))])


def duplicate_block(file: Path, source: int, target: int, size: int = SECTOR) -> Damage:
    """Copy the `size` bytes at `source` to `target`."""
    block = file.read_bytes()[source : source + size]
    return _overwrite_pieces(file, [(target, block)])


def misdirect_block(file: Path, source: int, target: int, size: int = SECTOR) -> Damage:
    """Move the `size` bytes at `source` to `target`, and leave zeros in their place."""
    block = file.read_bytes()[source : source + size]
    return _overwrite_pieces(file, [(source, bytes(len(block))), (target, block)])


def overwrite(file: Path, position: int, data: bytes) -> Damage:
    """Replace the bytes at `position` with `data`."""
    return _overwrite_pieces(file, [(position, data)])


def _overwrite_pieces(file: Path, pieces: Sequence[tuple[int, bytes]]) -> Damage:
    """Write each (position, data), which must lie within the file."""
    replaced = []
    fd = native.open_file(file, os.O_RDWR, 0, None)
    try:
        size = os.lseek(fd, 0, os.SEEK_END)
        for position, data in pieces:
            end = position + len(data)
            assert end <= size, f"{file} has {size} bytes, not {end}"
            replaced.append((position, native.pread(fd, len(data), position)))
            native.pwritev(fd, [data], position)
        return Damage(file, replaced, size)
    finally:
        os.close(fd)
