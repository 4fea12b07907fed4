"""Archive: the objects of a continuous backup.

    log/N            one sequence for all uploaders and generations: journal bytes, or the beginning of generation N
    snapshots/N/K    part K of the journal as it was when generation N began
    generations/N    written last: the snapshot of generation N is complete
    clock/N          the uploader's clock went back between the log's objects N - 1 and N
    restores/T       a restore has claimed the fencing token T; it is never deleted
    conditional      an uploader checks at its start that it cannot overwrite this

Only numbers order the objects. Their times serve to choose one for a restore, and to expire them.

Objects are written with put-if-absent, so two uploaders collide at the next number of the log. A periodic snapshot
leaves the log's chain intact, and the log keeps growing while it is uploaded. If the store does not continue the chain,
the beginning has no `start`, and no journal bytes follow it until its snapshot is complete.

An object is b"klbackup", the format version (2 bytes), the XXH3 of the rest (8), and the fields of `Entry` as a msgpack
array, compressed with zstd. Anyone who can write to the bucket can compute a checksum, so the fields are validated.
"""

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from struct import Struct
from typing import Any, Final, NamedTuple

import msgpack
import zstandard

from kafkalite.backup.bucket import BATCH, MAX_OBJECT_BYTES, Bucket, is_number, name_of
from kafkalite.errors import BackupError, CorruptRecordError, StoreVersionError
from kafkalite.formats.records.checksum import hash64
from kafkalite.storage.copy.shipping import Piece
from kafkalite.storage.journal.segment import JournalEnd

MAGIC: Final = b"klbackup"
FORMAT_VERSION: Final = 1
_HEAD: Final = Struct(">8sHQ")
LOG: Final = "log"
SNAPSHOTS: Final = "snapshots"
GENERATIONS: Final = "generations"
CLOCK: Final = "clock"
RESTORES: Final = "restores"
RESTORE_ERAS: Final = 1000
"""A store's fencing token is its era divided by this. So a store keeps its token, even after power failures."""
CLOCK_TOLERANCE_MS: Final = 2000
"""A clock that goes back by less, as between two leaders, counts as standing still."""
MAX_TIME_MS: Final = 2**47
MAX_ERA: Final = 2**31 - 2**24
"""Kafka's leader epoch has 31 bits, and a restore raises the era."""
MAX_FIELD_BYTES: Final = 1 << 16
MAX_PIECES: Final = 1 << 20
NO_POSITION: Final = JournalEnd(0, 0)


class Entry(NamedTuple):
    """The contents of an object."""

    name: str
    store_id: bytes
    uploader: bytes
    """Random for each uploader, so that it recognizes an object whose put seemed to fail."""
    time_ms: int
    """When the upload began. It increases strictly along the log, except where `clock` has an object."""
    era: int
    """In `restores`: the era of the log's last object at that time."""
    start: JournalEnd = NO_POSITION
    """In the log: the `end` of the previous object, or `NO_POSITION` if the chain restarts. In `restores`: the `end` of
    the log's last object at that time.
    """
    end: JournalEnd = NO_POSITION
    """The end of a commit, up to which the journal is restored: in the log, `generations` and `restores`."""
    total_bytes: int = 0
    """In the log: the journal bytes in it so far. In `generations`: that number at its beginning, minus the snapshot's
    bytes. The difference between the two is what a restore downloads.
    """
    parts: int = 0
    """In `generations`: the number of the snapshot's objects."""
    began_ms: int = 0
    """In `generations`: the time of its beginning in the log. In `clock`: the time of the previous object."""
    pieces: Sequence[Piece] = ()
    """Empty at the beginning of a generation."""

    @property
    def number(self) -> int:
        """The number in the object's name."""
        return int(self.name.rpartition("/")[2])


def snapshot_of(generation: int) -> str:
    """Return the directory of a generation's snapshot."""
    return name_of(SNAPSHOTS, generation)


_FIELDS: Final = (str, bytes, bytes, int, int, (int, int), (int, int), int, int, int)
"""The types of an entry's fields before `pieces`."""


def write(bucket: Bucket, entry: Entry) -> Entry | None:
    """Store an object unless its name is taken. Return the one that has the name, without pieces; None if damaged."""
    body = zstandard.ZstdCompressor(level=1).compress(msgpack.packb(entry))
    if bucket.create(entry.name, _HEAD.pack(MAGIC, FORMAT_VERSION, hash64(body)) + body):
        return entry._replace(pieces=())

    with contextlib.suppress(CorruptRecordError):
        data = bucket.get(entry.name)
        if data is None:
            raise BackupError(f"{bucket.url}/{entry.name} is still being written by an earlier request: try again")
        return decode(bucket, entry.name, data, with_pieces=False)
    return None


def read(bucket: Bucket, name: str) -> Entry:
    """Return an object without its pieces. Raises as `decode`."""
    return decode(bucket, name, bucket.get(name), with_pieces=False)


def decode(bucket: Bucket, name: str, data: bytes | None, *, with_pieces: bool) -> Entry:
    """Decode an object; raises `CorruptRecordError` if it is missing or damaged, and `StoreVersionError`."""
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

    try:
        entry = _unpack(zstandard.ZstdDecompressor().stream_reader(body), with_pieces=with_pieces)
    except ValueError, msgpack.UnpackException, zstandard.ZstdError:
        raise CorruptRecordError(f"{bucket.url}/{name} is malformed, or too large") from None
    if entry.name != name:
        raise CorruptRecordError(f"{bucket.url}/{name} has the contents of {entry.name[:100]!r}")
    return entry


def _unpack(stream: Any, *, with_pieces: bool) -> Entry:
    """Decompress no more than is needed, and stop at the first value that is wrong. Raises `ValueError`."""
    limit = MAX_OBJECT_BYTES if with_pieces else MAX_FIELD_BYTES
    unpacker = msgpack.Unpacker(stream, max_buffer_size=limit, max_array_len=0, max_map_len=0)

    def read_value(kind: Any) -> Any:
        if isinstance(kind, tuple):
            _require(unpacker.read_array_header() == len(kind))
            return tuple(map(read_value, kind))
        value = unpacker.unpack()
        _require(type(value) is kind and unpacker.tell() <= limit)
        return value

    _require(unpacker.read_array_header() == len(Entry._fields))
    entry = Entry(*map(read_value, _FIELDS))

    count = unpacker.read_array_header()
    _require(count <= MAX_PIECES)
    _require(max(entry.time_ms, entry.began_ms) < MAX_TIME_MS)
    _require(entry.era < MAX_ERA)
    _require(min(entry.time_ms, entry.began_ms, entry.era, *entry.start, *entry.end) >= 0)
    pieces = [read_value((int, bytes)) for _ in range(count)] if with_pieces else []
    return entry._replace(start=JournalEnd(*entry.start), end=JournalEnd(*entry.end), pieces=pieces)


def _require(is_valid: bool) -> None:
    if not is_valid:
        raise ValueError


def read_intact(bucket: Bucket, directory: str, number: int) -> Entry | None:
    """Return an object without its pieces; None if it is missing or damaged."""
    try:
        return read(bucket, name_of(directory, number))
    except CorruptRecordError:
        return None


def first_intact(bucket: Bucket, directory: str, numbers: Iterable[int]) -> Entry | None:
    """Return the first of these objects that is intact, without its pieces."""
    for number in numbers:
        entry = read_intact(bucket, directory, number)
        if entry is not None:
            return entry
    return None


def has_snapshot(bucket: Bucket, generation: Entry) -> bool:
    """Return whether all objects of a generation's snapshot exist."""
    sizes = bucket.sizes(snapshot_of(generation.number))
    return all(number in sizes for number in range(generation.parts))


def delete_before(bucket: Bucket, generation: int) -> Iterator[bool]:
    """Delete everything that is older than a generation. Yields after each request, so that uploads can continue."""
    for directory in (GENERATIONS, SNAPSHOTS, LOG, CLOCK):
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
        unfinished = [name for name, _ in page if name < snapshot_of(end) and name.rpartition("/")[0] not in complete]
        names = [name for name in unfinished if _is_ours(name)]
        if names:
            bucket.delete(names)


def _is_ours(name: str) -> bool:
    """Return whether an uploader may have written this name. Other objects in the bucket are never deleted."""
    return all(map(is_number, name.split("/")[1:]))
