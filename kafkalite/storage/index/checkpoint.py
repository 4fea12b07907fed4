"""Checkpoints: copies of the index. Recovery starts from the last one, and reads only the end of the journal.

A checkpoint is an LMDB file, copied by LMDB as of one moment, followed by (big-endian):

    size  field
       8  magic    b"klcheckp"
       4  schema   version of the index's tables
       4  era      the journal's era at that moment
       8  tail     position at which the journal ended then
       8  work     `Positions.work` then
       8  origin   XXH3 of the store's id and of its file's inode, as the superblock has them
       8  digest   XXH3 of the LMDB file, one MiB at a time: each part's digest is the seed of the next one

It is written in `run/`, which is emptied by the next exclusive open. It is renamed once it is on disk, along with the
journal up to its tail. Recovery does not need it: if it is missing, damaged or belongs to another journal, recovery
reads the whole journal.

Recovery locates the checkpoint's last commit in the journal, by position and chain, and derives the rest from the
frames after it. The cleaner need not update a checkpoint or retain segments, because those frames record what
it did. If it has freed the segment with that commit, origin and era prove instead that the checkpoint belongs to this
journal: a copy of a store has another inode, and a restored one begins another era.

A rebuild because the index was deleted, or is not the one that the store was closed with, removes the checkpoint: that
index may already have been wrong when it was copied.

Checkpoints are spaced by the recovery work that every commit adds to `Positions.work`. Its unit is the time to put one
record into a key index, 4 to 10 µs. The larger the index, the more work may accumulate, because otherwise the cost of
checkpoints per record would grow with the store.

The copy does not hold `Index.reading`, which would block this process's flushes. Closing the index and resizing its map
must not happen during an open transaction, so they also acquire `Index.copying`, after `reading`.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from struct import Struct
from typing import Final, NamedTuple

import lmdb

from kafkalite.config import MIB
from kafkalite.formats.records.checksum import hash64
from kafkalite.storage.index import index
from kafkalite.storage.index.database import Index
from kafkalite.storage.index.index import Positions
from kafkalite.storage.journal import segment, superblock
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.superblock import Superblock
from kafkalite.storage.rebuild_progress import Report
from kafkalite.system import disk
from kafkalite.system.locks import CHECKPOINT, TaskLock

MIN_GROWTH: Final = 64 * MIB
"""A checkpoint is taken when the segments since the last one have this many bytes, and at least as many as the index.
"""
BATCH_WORK: Final = 8
"""The work of replaying a batch or a copy, apart from its keys."""
DROPPED_RECORD_WORK: Final = 4
"""The work of removing a record from a key index."""
MIN_WORK: Final = 1 << 18
INDEX_BYTES_PER_WORK: Final = 200
"""A checkpoint is also taken after `MIN_WORK`, or after one unit for this many bytes of the index, if that is more."""
CHECK_WORK: Final = MIN_WORK // 4
"""The work between two calls of `is_due`."""
MAGIC: Final = b"klcheckp"
_TRAILER: Final = Struct(">8sIIQQQQ")
_CHUNK_BYTES: Final = MIB


class _Trailer(NamedTuple):
    size: int
    """The size of the LMDB file that precedes the trailer."""
    era: int
    tail: int
    work: int
    origin: int
    digest: int


_NO_TRAILER: Final = _Trailer(size=0, era=0, tail=0, work=0, origin=0, digest=0)
"""Stands for a missing or unusable checkpoint, without which recovery starts at the beginning of the journal."""


def is_due(environment: Index, place: Place) -> bool:
    """Return whether recovery from the last checkpoint would take long enough to justify a new one."""
    trailer = _last_trailer(place)
    next_segment_key = index.SEGMENT_KEY.pack(index.SEGMENT, segment.number_of(trailer.tail) + 1)
    with environment.reading, environment.snapshot() as transaction:
        later_segments = index.rows(transaction, index.SEGMENTS, next_segment_key)
        growth = sum(index.segment_size(value) for _, value in later_segments)
        positions = index.read_positions(transaction)
        index_bytes = index.live_bytes(transaction)

    if trailer.size and trailer.era != positions.era:
        return True  # This one becomes useless when the cleaner frees the segment in which it ends.
    if trailer.size > 2 * index_bytes + _CHUNK_BYTES:
        return True  # Most of its rows were deleted, so a new one frees disk space.
    if positions.work - trailer.work >= max(MIN_WORK, index_bytes // INDEX_BYTES_PER_WORK):
        return True
    return growth >= max(MIN_GROWTH, index_bytes)


def next_check(work: int) -> int:
    """Return the `Positions.work` at which a commit calls `is_due` next, when it is `work` now."""
    return (work // CHECK_WORK + 1) * CHECK_WORK


def work_of_copy(replaced_batches: int, dropped_records: int) -> int:
    """Return the work of replaying a copy, which replaces batches and drops records from a key index."""
    return BATCH_WORK + replaced_batches + DROPPED_RECORD_WORK * dropped_records


def add_work(transaction: lmdb.Transaction, work: int) -> None:
    """Record work that no commit has counted."""
    positions = index.read_positions(transaction)
    index.write_positions(transaction, positions._replace(work=positions.work + work))


def take(
    environment: Index,
    place: Place,
    flush: Callable[[int], object],
    room: Callable[[], AbstractContextManager[None]] = nullcontext,
) -> None:
    """Take a checkpoint, while others append.

    `flush(position)` returns when the journal is on disk up to that position. `room` grants the disk space.
    Raises `StoreBusyError` if another process is taking one, and `FileNotFoundError` after a concurrent `remove`.
    """
    unfinished = place.run / place.checkpoint.name
    with TaskLock(place.file, CHECKPOINT, timeout=0):
        # The file is created before the space is granted, so that `remove` can cancel any checkpoint that has a grant.
        fd = disk.open_file(unfinished, write=True, create=place.access())
        try:
            disk.truncate(fd, 0)
            with room():
                positions = environment.copy(fd, unfinished)
                flush(positions.tail)  # A checkpoint must not refer to frames that a power failure could lose.
                _append_trailer(fd, place, positions)
                disk.flush(fd)
                disk.rename(unfinished, place.checkpoint)
            disk.flush_directory(place.index_directory)
        except BaseException:
            disk.unlink(unfinished)
            raise
        finally:
            disk.close(fd)


def _append_trailer(fd: int, place: Place, positions: Positions) -> None:
    with disk.opened(place.file, write=False) as store_fd:
        origin = _origin(superblock.read_existing(store_fd, str(place.path)))

    size = disk.file_size(fd)
    digest = 0
    for start in range(0, size, _CHUNK_BYTES):
        digest = hash64(disk.read(fd, _CHUNK_BYTES, start), digest)
    trailer = _TRAILER.pack(MAGIC, index.SCHEMA, positions.era, positions.tail, positions.work, origin, digest)
    disk.write(fd, [trailer], size, _TRAILER.size)


def _origin(block: Superblock) -> int:
    return hash64(block.store_id + block.journal_inode.to_bytes(8))


def remove(place: Place) -> None:
    """Free the space of the checkpoint, and of an unfinished one. A `take` that is in progress then fails."""
    unfinished = place.run / place.checkpoint.name
    with suppress(FileNotFoundError):
        file = disk.OpenFile(disk.open_file(unfinished, write=True))
        disk.unlink(unfinished)
        disk.truncate(file.fd, 0)  # Unlinking alone frees nothing while `take` has the file open.
    if disk.exists(place.checkpoint):
        disk.unlink(place.checkpoint)


def restore(place: Place, block: Superblock, report: Report) -> bool:
    """Copy the checkpoint to the new index, which must not exist. Return False if this store has no valid one."""
    trailer = _last_trailer(place)
    if not trailer.size or trailer.origin != _origin(block):
        return False

    digest = 0
    with (
        disk.opened(place.checkpoint, write=False) as source,
        disk.opened(place.new_index, write=True, create=True) as target,
    ):
        disk.disable_copy_on_write(target)
        for start in range(0, trailer.size, _CHUNK_BYTES):
            report("restoring the checkpoint", start, trailer.size)
            data = disk.read(source, min(_CHUNK_BYTES, trailer.size - start), start)
            digest = hash64(data, digest)
            with disk.translated(f"cannot write {place.new_index}"):
                disk.write(target, [data], start, len(data))
    return digest == trailer.digest


def _last_trailer(place: Place) -> _Trailer:
    """Return the fields after the checkpoint's LMDB file, or `_NO_TRAILER` if they are missing or of another schema."""
    try:
        with disk.opened(place.checkpoint, write=False) as fd:
            size = disk.file_size(fd) - _TRAILER.size
            data = disk.read(fd, _TRAILER.size, max(size, 0))
    except FileNotFoundError:
        return _NO_TRAILER
    if size <= 0 or len(data) < _TRAILER.size:
        return _NO_TRAILER

    magic, schema, *fields = _TRAILER.unpack(data)
    if magic != MAGIC or schema != index.SCHEMA:
        return _NO_TRAILER
    return _Trailer(size, *fields)
