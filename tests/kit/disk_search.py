"""A search for what a purge must erase, as an examiner of the disk would do it. It shares no code with kafkalite.

It uses neither the index nor the journal's path. It searches the raw bytes of every file, and the payload of everything
that has a frame's magic, decompressed. It also decompresses from every zstd magic on, in case a header is overwritten.
A *frame* is a record batch in the journal, as docs/format.md describes it.
"""

import contextlib
import gzip
import re
import struct
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import cramjam
import zstandard

XERIAL = b"\x82SNAPPY\0"
"""The magic of the Java client's framing for Snappy: a header, and then blocks that each start with their size."""
XERIAL_HEADER_SIZE = 16

BATCH_FRAME_MAGIC = b"klfr\x01"
FRAME_HEADER_SIZE = 40
BATCH_HEADER_SIZE = 61
CODEC_MASK = 7
MAX_ZSTD_BYTES = 2**22


def _snappy(data: bytes) -> bytes:
    if not data.startswith(XERIAL):
        return bytes(cramjam.snappy.decompress_raw(data))

    parts = []
    position = XERIAL_HEADER_SIZE
    while position < len(data):
        block_start = position + 4
        block_end = block_start + int.from_bytes(data[position:block_start])
        parts.append(_snappy(data[block_start:block_end]))
        position = block_end
    return b"".join(parts)


CODECS: dict[int, Callable[[bytes], bytes]] = {
    1: gzip.decompress,
    2: _snappy,
    3: lambda data: bytes(cramjam.lz4.decompress(data)),
}


def _contents(data: bytes) -> Iterator[bytes]:
    """Yield the bytes of a file, and then everything in them that can be decompressed."""
    yield data

    for match in re.finditer(BATCH_FRAME_MAGIC, data):
        # The match may be a torn frame, a value that imitates a frame, or a frame whose codec is not in `CODECS`.
        with contextlib.suppress(Exception):
            length, attributes = struct.unpack_from(">12xI45xH", data, match.start())
            decompress = CODECS[attributes & CODEC_MASK]
            batch_start = match.start() + FRAME_HEADER_SIZE
            yield decompress(data[batch_start + BATCH_HEADER_SIZE : batch_start + length])

    for match in re.finditer(re.escape(zstandard.FRAME_HEADER), data):
        compressed = data[match.start() : match.start() + MAX_ZSTD_BYTES]
        with contextlib.suppress(zstandard.ZstdError):
            yield zstandard.ZstdDecompressor().decompressobj().decompress(compressed)


def files_of(store: Path) -> list[Path]:
    """Return the files of a store in either layout, and those next to it that have its name."""
    name_pattern = re.escape(store.name) + r"([-.].*)?"
    paths = []
    for entry in store.parent.iterdir():
        if re.fullmatch(name_pattern, entry.name):
            paths += [entry, *entry.rglob("*")]
    return sorted(path for path in paths if path.is_file())


def search_store(store: Path, pattern: bytes) -> dict[bytes, set[str]]:
    """Return every match of a regular expression in a store, with the names of the files that have it."""
    return search_files(files_of(store), pattern)


def search_files(files: Iterable[Path], pattern: bytes) -> dict[bytes, set[str]]:
    """Return every match of a regular expression in these files, with the names of the files that have it."""
    files_by_match: dict[bytes, set[str]] = {}
    for file in files:
        if file.name.endswith("-lock"):
            # Closing LMDB's lock file would release this process's locks in its table of readers.
            continue

        with contextlib.suppress(FileNotFoundError):
            for content in _contents(file.read_bytes()):
                for match in re.findall(pattern, content):
                    files_by_match.setdefault(match, set()).add(file.name)
    return files_by_match
