"""Checkpoints: copies of the index. Recovery starts from the last one, and reads only the end of the journal.

A checkpoint is an LMDB file, copied by LMDB as of one moment, followed by (big-endian):

    size  field
       8  magic    b"klcheckp"
       4  schema   version of the index's tables
       4  zero
       8  tail     position at which the journal ended at that moment
       8  digest   XXH3 of the LMDB file, one MiB at a time: each part's digest is the seed of the next one

It is written in `run/`, which is emptied by the next exclusive open. It is renamed once it is on disk, along with the
journal up to its tail. Recovery does not need it: if it is missing, damaged or belongs to another journal, recovery
reads the whole journal.

Recovery locates the checkpoint's last commit in the journal, by position and chain, and derives the rest from the
frames after it. The cleaner never updates a checkpoint, because those frames record what it did. A rebuild because the
index was deleted, or is not the sealed one, removes the checkpoint: that index may already have been wrong when it was
copied.

The copy does not hold `Index.reading`, which would block this process's flushes. Closing the index and resizing its map
must not happen during an open transaction, so they also acquire `Index.copying`, after `reading`.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from struct import Struct
from typing import Final, NamedTuple

import lmdb
import msgpack

from kafkalite import interrupts
from kafkalite.config import MIB
from kafkalite.formats.records.checksum import hash64
from kafkalite.storage.index import index, ledger
from kafkalite.storage.index.index import Index
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.place import Place
from kafkalite.system import disk
from kafkalite.system.locks import CHECKPOINT, TaskLock

MIN_GROWTH: Final = 64 * MIB
"""A checkpoint is taken when the segments since the last one have this many bytes, and at least as many as the index.
"""
MIN_BATCHES: Final = 32_768
BATCH_BYTES: Final = 4096
"""A checkpoint is also taken after `MIN_BATCHES` batches, unless the index has more than `BATCH_BYTES` for each of
them. Replaying a batch takes about as long as copying and restoring that many bytes.
"""
CHECK_BATCHES: Final = MIN_BATCHES // 4
"""Appended batches between two calls of `is_due`."""
REPLACED_PER_BATCH: Final = 8
"""Replaying a cleaner's copy that replaces this many batches costs as much as replaying one batch."""
COVERED: Final = ledger.MEMOS + b"checkpoint"
"""The key of the row with the value of `Positions.batches` from which recovery would have to replay."""
MAGIC: Final = b"klcheckp"
_TRAILER: Final = Struct(">8sI4xQQ")
_CHUNK_BYTES: Final = MIB


class _Trailer(NamedTuple):
    size: int
    """The size of the LMDB file that precedes the trailer."""
    tail: int
    digest: int


def is_due(environment: Index, place: Place) -> bool:
    """Return whether the journal has grown enough since the last checkpoint to take a new one."""
    checkpoint_tail = _last_tail(place)
    checkpoint_segment = segment.number_of(checkpoint_tail)
    segment_key = index.SEGMENT_KEY.pack(index.SEGMENT, checkpoint_segment)
    next_segment_key = index.SEGMENT_KEY.pack(index.SEGMENT, checkpoint_segment + 1)

    with environment.reading, environment.snapshot() as transaction:
        later_segments = index.rows(transaction, index.SEGMENTS, next_segment_key)
        growth = sum(index.segment_size(value) for _, value in later_segments)
        is_segment_freed = checkpoint_tail > 0 and index.get(transaction, segment_key) is None
        positions = index.read_positions(transaction)
        index_bytes = environment.map.used_bytes()
        batches_to_replay = positions.batches - _covered_batches(transaction)

    if batches_to_replay >= max(MIN_BATCHES, index_bytes // BATCH_BYTES):
        return True

    # If the cleaner has freed the segment in which the checkpoint ends, `MIN_GROWTH` does not apply. Freed segments
    # have no rows, so the bytes written since then are estimated from the segments' numbers.
    written_bytes = (segment.number_of(positions.tail) - checkpoint_segment) * positions.segment_size
    if is_segment_freed and written_bytes >= index_bytes:
        return True
    return growth >= max(MIN_GROWTH, index_bytes)


def next_check(batches: int) -> int:
    """Return the value of `Positions.batches` at which to call `is_due` again."""
    return (batches // CHECK_BATCHES + 1) * CHECK_BATCHES


def _covered_batches(transaction: lmdb.Transaction) -> int:
    return ledger.memo(transaction, COVERED) or 0


def set_covered(transaction: lmdb.Transaction, batches: int) -> None:
    """Record that recovery would replay the batches from this count on."""
    transaction.put(COVERED, msgpack.packb(batches))


def add_replaced(transaction: lmdb.Transaction, count: int) -> None:
    """Record that recovery would have to replace this many more batches by copies.

    That work counts as additional batches to replay, so the next checkpoint is due sooner.
    """
    set_covered(transaction, _covered_batches(transaction) - count // REPLACED_PER_BATCH)


def take(
    environment: Index,
    place: Place,
    flush: Callable[[int], object],
    room: Callable[[], AbstractContextManager[None]] = nullcontext,
) -> int:
    """Take a checkpoint, while others append. Return the argument for `set_covered`.

    `flush(position)` returns when the journal is on disk up to that position. `room` claims the disk space.
    Raises `StoreBusyError` if another process is taking one, and `FileNotFoundError` after a concurrent `remove`.
    """
    unfinished = place.run / place.checkpoint.name
    with TaskLock(place.file, CHECKPOINT, timeout=0):
        # The file is created before the space is claimed, so that `remove` can cancel any checkpoint that has a claim.
        fd = disk.open_file(unfinished, write=True, create=place.access())
        try:
            disk.truncate(fd, 0)
            with room():
                positions = environment.copy(fd, unfinished)
                flush(positions.tail)  # A checkpoint must not refer to frames that a power failure could lose.
                _append_trailer(fd, positions.tail)
                disk.flush(fd)
                disk.rename(unfinished, place.checkpoint)
            disk.flush_directory(place.directory)
        except BaseException:
            disk.unlink(unfinished)
            raise
        finally:
            disk.close(fd)
    return positions.batches


def _append_trailer(fd: int, tail: int) -> None:
    size = disk.file_size(fd)
    digest = 0
    for start in range(0, size, _CHUNK_BYTES):
        digest = hash64(disk.read(fd, _CHUNK_BYTES, start), digest)
    disk.write(fd, [_TRAILER.pack(MAGIC, index.SCHEMA, tail, digest)], size, _TRAILER.size)


def remove(place: Place) -> None:
    """Free the space of the checkpoint, and of an unfinished one. A `take` that is in progress then fails."""
    unfinished = place.run / place.checkpoint.name
    with interrupts.suppress(FileNotFoundError):
        file = disk.OpenFile(disk.open_file(unfinished, write=True))
        disk.unlink(unfinished)
        disk.truncate(file.fd, 0)  # Unlinking alone frees nothing while `take` has the file open.
    if place.checkpoint.exists():
        disk.unlink(place.checkpoint)


def restore(place: Place) -> bool:
    """Copy the checkpoint to the new index, which must not exist; return False if there is no valid checkpoint."""
    try:
        source = disk.open_file(place.checkpoint, write=False)
    except FileNotFoundError:
        interrupts.reraise()
        return False

    try:
        trailer = _read_trailer(source)
        if trailer is None:
            return False
        digest = _copy_to_new_index(source, place, trailer)
        return digest == trailer.digest
    finally:
        disk.close(source)


def _copy_to_new_index(source: int, place: Place, trailer: _Trailer) -> int:
    """Copy a checkpoint's LMDB file from the descriptor `source`; return the digest of the copied bytes."""
    digest = 0
    with disk.opened(place.new_index, write=True, create=True) as target:
        for start in range(0, trailer.size, _CHUNK_BYTES):
            data = disk.read(source, min(_CHUNK_BYTES, trailer.size - start), start)
            digest = hash64(data, digest)
            with disk.translated(f"cannot write {place.new_index}"):
                disk.write(target, [data], start, len(data))
    return digest


def _last_tail(place: Place) -> int:
    """Return the end of the journal at the last checkpoint; 0 if there is none."""
    try:
        with disk.opened(place.checkpoint, write=False) as fd:
            trailer = _read_trailer(fd)
    except FileNotFoundError:
        interrupts.reraise()
        return 0
    return trailer.tail if trailer else 0


def _read_trailer(fd: int) -> _Trailer | None:
    """Return the fields after the LMDB file; None if they are missing or of another schema."""
    size = disk.file_size(fd) - _TRAILER.size
    data = disk.read(fd, _TRAILER.size, max(size, 0))
    if size <= 0 or not data.startswith(MAGIC):
        return None

    _, schema, tail, digest = _TRAILER.unpack(data)
    if schema != index.SCHEMA:
        return None
    return _Trailer(size, tail, digest)
