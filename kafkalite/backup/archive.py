"""Archive: the objects of a continuous backup.

    log/N            one sequence for all uploaders and generations: journal bytes, or the beginning of generation N
    snapshots/N/K    part K of the journal as it was when generation N began
    generations/N    written last: the snapshot of generation N is complete

A generation is a snapshot and all log objects after its beginning. Objects are written with put-if-absent, so two
uploaders collide at the next number of the log. A periodic snapshot leaves the log's chain intact, and the log keeps
growing while it is uploaded. If the store does not continue the chain, the beginning has no `start`, and no journal
bytes follow it until its snapshot is complete.

An object is b"klbackup", the format version (2 bytes), the XXH3 of the rest (8), and the fields of `Entry` as a msgpack
array, compressed with zstd.
"""

from collections.abc import Iterator, Sequence
from struct import Struct
from typing import Final, NamedTuple

import msgpack
import zstandard

from kafkalite.backup.bucket import BATCH, Bucket, name_of
from kafkalite.errors import CorruptRecordError, StoreVersionError
from kafkalite.formats.records.checksum import hash64
from kafkalite.storage.maintenance.shipping import Piece
from kafkalite.storage.recovery import End

MAGIC: Final = b"klbackup"
FORMAT_VERSION: Final = 1
_HEAD: Final = Struct(">8sHQ")
LOG, SNAPSHOTS, GENERATIONS = "log", "snapshots", "generations"
RESTORE_ERAS: Final = 1000
"""A restored store begins at the next multiple of this. So the original stays behind it, even after power failures."""
NOWHERE: Final = End(0, 0)


class Entry(NamedTuple):
    """The contents of an object."""

    name: str
    store_id: bytes
    uploader: bytes
    """Random for each uploader, so that it recognizes an object whose put seemed to fail."""
    time_ms: int
    """When the upload began. It increases strictly along the log."""
    era: int
    start: End = NOWHERE
    """In the log: the `end` of the previous object, or `NOWHERE` if the chain restarts."""
    end: End = NOWHERE
    """In the log and in `generations`: the end of a commit, up to which the journal is restored."""
    total_bytes: int = 0
    """In the log: the journal bytes in it so far. In `generations`: that number at its beginning, minus the snapshot's
    bytes. The difference between the two is what a restore downloads.
    """
    parts: int = 0
    """In `generations`: the number of the snapshot's objects."""
    began_ms: int = 0
    """In `generations`: the time of its beginning in the log."""
    pieces: Sequence[Piece] = ()
    """Empty at the beginning of a generation."""

    @property
    def number(self) -> int:
        """The number in the object's name."""
        return int(self.name.rpartition("/")[2])


def snapshot_of(generation: int) -> str:
    """Return the directory of a generation's snapshot."""
    return name_of(SNAPSHOTS, generation)


def write(bucket: Bucket, entry: Entry) -> Entry:
    """Store an object unless its name is taken; return the object that has the name, without its pieces."""
    body = zstandard.ZstdCompressor(level=1).compress(msgpack.packb(entry))
    if not bucket.create(entry.name, _HEAD.pack(MAGIC, FORMAT_VERSION, hash64(body)) + body):
        entry = read(bucket, entry.name)
    return entry._replace(pieces=())


def read(bucket: Bucket, name: str) -> Entry:
    """Return an object; raises `CorruptRecordError` if it is missing or damaged, and `StoreVersionError`."""
    data = bucket.get(name)
    if data is None:
        raise CorruptRecordError(f"{bucket.url}/{name} is missing")
    body = memoryview(data)[_HEAD.size :]
    magic, version, checksum = _HEAD.unpack_from(data[: _HEAD.size].ljust(_HEAD.size))
    if magic != MAGIC or checksum != hash64(body):
        raise CorruptRecordError(f"{bucket.url}/{name} fails its checksum")
    if version != FORMAT_VERSION:
        raise StoreVersionError(
            f"{bucket.url}/{name} has format {version}, but this version supports {FORMAT_VERSION}: upgrade kafkalite"
        )
    entry = Entry(*msgpack.unpackb(zstandard.ZstdDecompressor().decompress(body)))
    if entry.name != name:
        raise CorruptRecordError(f"{bucket.url}/{name} has the contents of {entry.name}")
    return entry._replace(start=End(*entry.start), end=End(*entry.end))


def read_intact(bucket: Bucket, directory: str, number: int) -> Entry | None:
    """Return an object without its pieces; None if it is missing or damaged."""
    try:
        return read(bucket, name_of(directory, number))._replace(pieces=())
    except CorruptRecordError:
        return None


def has_snapshot(bucket: Bucket, generation: Entry) -> bool:
    """Return whether all objects of a generation's snapshot exist."""
    return bucket.sizes(snapshot_of(generation.number)).keys() >= set(range(generation.parts))


def delete_before(bucket: Bucket, generation: int) -> Iterator[bool]:
    """Delete everything that is older than a generation. Yields after each request, so that uploads can continue."""
    for directory in (GENERATIONS, SNAPSHOTS, LOG):
        for page in bucket.pages(directory):
            names = [name for name, _ in page if name < name_of(directory, generation) and _is_ours(name)]
            for first in range(0, len(names), BATCH):
                bucket.delete(names[first : first + BATCH])
                yield True
            if page[-1][0] >= name_of(directory, generation):
                break


def delete_unfinished(bucket: Bucket, after: int, end: int) -> None:
    """Delete the snapshots of the generations between two numbers, unless they are complete."""
    complete = {snapshot_of(number) for number in bucket.sizes(GENERATIONS)}
    for page in bucket.pages(SNAPSHOTS, snapshot_of(after + 1)):
        names = [name for name, _ in page if name < snapshot_of(end) and name.rpartition("/")[0] not in complete]
        if names := list(filter(_is_ours, names)):
            bucket.delete(names)


def _is_ours(name: str) -> bool:
    return all(part.isdecimal() and len(part) == 16 for part in name.split("/")[1:])
