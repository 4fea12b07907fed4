"""A search for what a purge must erase, as an examiner of the disk would do it. It shares no code with kafkalite.

It uses neither the index nor the journal's path. It searches the raw bytes of every file, and the payload of everything
that has a frame's magic, decompressed. It also decompresses from every zstd magic on, in case a header is overwritten.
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


def _snappy(data: bytes) -> bytes:
    if not data.startswith(XERIAL):
        return bytes(cramjam.snappy.decompress_raw(data))
    at, parts = 16, []
    while at < len(data):
        size = int.from_bytes(data[at : at + 4])
        parts.append(_snappy(data[at + 4 : at + 4 + size]))
        at += 4 + size
    return b"".join(parts)


CODECS: dict[int, Callable[[bytes], bytes]] = {
    1: gzip.decompress,
    2: _snappy,
    3: lambda data: bytes(cramjam.lz4.decompress(data)),
}


def _contents(data: bytes) -> Iterator[bytes]:
    yield data
    for found in re.finditer(b"klfr\x01", data):
        with contextlib.suppress(Exception):  # a torn frame, or a value that imitates one
            length, attributes = struct.unpack_from(">12xI45xH", data, found.start())
            yield CODECS[attributes & 7](data[found.start() + 101 : found.start() + 40 + length])
    for found in re.finditer(re.escape(zstandard.FRAME_HEADER), data):
        with contextlib.suppress(zstandard.ZstdError):
            yield zstandard.ZstdDecompressor().decompressobj().decompress(data[found.start() : found.start() + 2**22])


def files_of(store: Path) -> list[Path]:
    """The files of a store in either layout, and those next to it that have its name."""
    tops = [one for one in store.parent.iterdir() if re.fullmatch(re.escape(store.name) + r"([-.].*)?", one.name)]
    return sorted(one for top in tops for one in (top, *top.rglob("*")) if one.is_file())


def search_store(store: Path, pattern: bytes) -> dict[bytes, set[str]]:
    """Every match of a regular expression in a store, with the names of the files that have it."""
    return search_files(files_of(store), pattern)


def search_files(files: Iterable[Path], pattern: bytes) -> dict[bytes, set[str]]:
    found: dict[bytes, set[str]] = {}
    for file in files:
        if file.name.endswith("-lock"):  # closing it would release this process's locks in LMDB's table of readers
            continue
        with contextlib.suppress(FileNotFoundError):
            for content in _contents(file.read_bytes()):
                for match in re.findall(pattern, content):
                    found.setdefault(match, set()).add(file.name)
    return found
