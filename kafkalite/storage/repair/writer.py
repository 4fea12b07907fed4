"""Writes the store that will replace another one, as NAME.replacing: for a repair, a vacuum and a migration.

The new journal continues the old one's segment numbers. Its era is one higher. So no position and no leader epoch is
used twice. Its superblock is written last, and has a clean end.
"""

import contextlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from kafkalite.errors import (
    StoreFailedError,
)
from kafkalite.model import Progress
from kafkalite.runtime.noop import always
from kafkalite.storage import space
from kafkalite.storage.index import index
from kafkalite.storage.journal import frame, replacement, segment, superblock, upload_state
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import Place, place_at
from kafkalite.storage.journal.segment import Header
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.storage.opening.trusting import NO_BOOT_ID
from kafkalite.storage.repair.check import check_journal
from kafkalite.storage.repair.damaged_files import read_superblock
from kafkalite.storage.repair.lost_outcomes import SalvagedBatch
from kafkalite.storage.repair.salvage import NEW_EPOCH, Salvage
from kafkalite.system import disk, permissions

MAX_ERA: Final = 2**31 - 1
"""The largest leader epoch that a batch can hold."""
UNKNOWN_SIZE: Final = 2**63
"""An expected size of a new journal that never limits the size of its segments."""


class Origin(NamedTuple):
    """What a new store takes over from the one that it replaces."""

    place: Place
    store_id: bytes
    settings: Mapping[str, Any]
    """The store's settings, which limit the size of a segment."""
    last_era: int
    last_segment: int
    write_number: int
    tail: int
    """Where its journal ends; 0 if that is not known."""
    copy: int = 0
    """With `epoch`, the superblock's fields of a store that stays a replica."""
    epoch: int = 0


@contextlib.contextmanager
def new_store(place: Place) -> Iterator[Place]:
    """Provide the empty place in which a store's replacement is built. An error in the block removes it."""
    new_place = place_at(place.replacement, is_directory=place.is_directory)
    place.refuse_mount_point()
    disk.refuse_links(new_place.path)
    replacement.refuse_other_use(place)
    disk.remove_tree(new_place.path)  # An interrupted replacement may have left it.

    try:
        yield new_place
    except BaseException as error:
        disk.release_files(error)  # Windows cannot remove a directory with an open file.
        # With an intent file, the old store may have been renamed already, and the next process needs the new one.
        if not disk.exists(place.intent):
            remove(new_place)
        raise


def remove(new_place: Place) -> None:
    """Remove a new store that has not replaced the old one, if it exists."""
    if not new_place.is_directory:
        disk.unlink(new_place.path)
    elif disk.exists(new_place.path):
        for path in new_place.path.iterdir():
            disk.unlink(path)
        disk.remove_directory(new_place.path)


def verify_new_store(new_place: Place, progress: Progress | None = None) -> None:
    """Read a new store back, and raise `StoreFailedError` if it has a problem."""
    new_superblock, superblock_problem = read_superblock(new_place)
    if new_superblock is None:
        problems = [superblock_problem]
    else:
        report = check_journal(new_place, new_superblock, progress)
        problems = report.problems
    if problems:
        raise StoreFailedError(f"the new store does not read back: {problems[0]}; nothing was changed")


def build(
    new_place: Place,
    salvage: Salvage,
    is_kept: Callable[[SalvagedBatch], bool] = always,
    size: int = UNKNOWN_SIZE,
    tail: int = 0,
) -> None:
    """Write the salvaged batches as a new store at `new_place`, closed cleanly, without an index.

    Segments get smaller near the expected `size` of all frames, so that little of the last one stays empty. `tail` is
    where the old journal ended before the caller wrote to it, if it did.

    `is_kept` selects the batches to write: a vacuum omits the removed ones. This iterates `salvage`, which has its
    findings afterward.
    """
    eras = [region.header.era for region in salvage.segments.values() if region.header]
    write_number = 0
    if salvage.superblock:
        eras.append(salvage.superblock.era)
        write_number = salvage.superblock.write_number
        tail = tail or salvage.superblock.tail
    origin = Origin(
        salvage.place,
        salvage.store_id,
        salvage.settings,
        last_era=max(eras, default=0),
        last_segment=max(salvage.segments, default=0),
        write_number=write_number,
        tail=tail,
    )

    with contextlib.closing(Builder(new_place, origin, size)) as builder:
        for commit in salvage.commits():
            kept_batches = list(filter(is_kept, commit))
            if kept_batches:
                builder.add(kept_batches)
        for commit in salvage.final_commits():
            builder.add(commit)
        builder.write_clean_end()


class Builder:
    """Appends commits to a new journal.

    Each segment is flushed before the next one begins. So a frame can state the start of its segment as the position
    up to which the journal is durable.
    """

    def __init__(self, new_place: Place, origin: Origin, size: int) -> None:
        self._place = new_place
        self._remaining_bytes = size
        """The expected size of the frames that are not in a finished segment. Negative if there were more."""
        self._origin = origin
        self._era = min(origin.last_era + 1, MAX_ERA)
        self._first_number = origin.last_segment + 1

        disk.make_directory(new_place.directory)
        if new_place.is_directory:
            permissions.apply_access(new_place.path, disk.access_of(origin.place.path))
            upload_state.hand_on(origin.place, new_place.path, origin.store_id)
        with disk.opened(new_place.file, write=True, create=origin.place.access()) as fd:
            disk.write(fd, [bytes(superblock.SIZE)], 0, superblock.SIZE)  # These zeros stay until `write_clean_end`.

        self._journal = Journal(new_place.segments(origin.store_id), origin.store_id)
        first_size = segment.initial_size() if size < segment.SMALL_SIZE else segment.FIRST_SIZE
        self._begin_segment(self._first_number, first_size, tail=0, chain=0)

    def _begin_segment(self, number: int, size: int, tail: int, chain: int) -> None:
        """Create the segment that follows the journal's end, and append to it from now on."""
        self._journal.segments.prepare(number, size, zeros=True)
        self._header: Header = self._journal.next_header(size, self._era, tail, chain, number=number)
        self._journal.begin_segment(self._header)
        self._tail = self._header.start
        self._chain = self._header.checksum

    def add(self, commit: list[SalvagedBatch]) -> None:
        """Append one commit, in a new segment if this one has no room."""
        # A segment always keeps room for its END frame.
        needed_bytes = sum(frame.padded_size(entry.batch.size) for entry in commit) + frame.HEADER_SIZE
        if segment.byte_of(self._tail) + needed_bytes > self._header.size:
            # A large commit is split, and so is one with the cleaner's copies, of which a salvage joins any number.
            # No reader sees a part of it, because the whole new store appears at once.
            is_large = needed_bytes > segment.FIRST_SIZE // 2
            if len(commit) > 1 and (is_large or any(entry.flags for entry in commit)):
                for entry in commit:
                    self.add([entry])
                return
            self._roll(needed_bytes)

        self._write_frames(commit)

    def _write_frames(self, commit: list[SalvagedBatch]) -> None:
        """Append the batches of one commit to the new journal, and advance its tail and its running checksum."""
        buffers: list[bytes | memoryview] = []
        start = self._tail
        durable = self._header.start
        for number, entry in enumerate(commit, 1):
            # `NEW_EPOCH` marks the batches of the repair's own last commit. All others keep their leader epoch.
            epoch = self._era if entry.leader_epoch == NEW_EPOCH else entry.leader_epoch
            flags = entry.flags
            if number == len(commit):
                flags |= frame.COMMIT

            head, self._chain = frame.encode_batch(
                entry.batch,
                entry.log_id,
                entry.base_offset,
                leader_epoch=epoch,
                flags=flags,
                durable=durable,
                previous=self._chain,
                position=self._tail,
            )
            buffers += (head, entry.batch.payload, frame.PADDING[entry.batch.size % frame.ALIGNMENT])
            self._tail += frame.padded_size(entry.batch.size)

        self._journal.write(start, buffers, self._tail - start)

    def _roll(self, needed_bytes: int) -> None:
        """End and flush the current segment, and begin one with room for `needed_bytes`."""
        end_frame, chain = frame.encode_end(self._header.start, self._chain, self._tail)
        self._journal.write(self._tail, [end_frame], len(end_frame))
        tail = self._tail + len(end_frame)
        self._journal.flush(self._header.start, tail)

        # If the expected size was too low, the absolute value lets the segments grow again.
        self._remaining_bytes -= tail - self._header.start
        margin_bytes = segment.FIRST_SIZE // 8
        size_limit = space.segment_limit(self._place, self._origin.settings)
        max_size = min(abs(self._remaining_bytes) + margin_bytes, size_limit)
        size = segment.next_size(self._header.size, needed_bytes, max_size)
        self._begin_segment(self._header.number + 1, size, tail, chain)

    def write_clean_end(self) -> None:
        """Make everything durable, then write the superblock, which makes the files a store."""
        self._journal.flush(self._header.start, self._tail)

        with disk.opened(self._place.file, write=True) as fd:
            device, inode = disk.identity(fd)
            closed_block = Superblock(
                state=SuperblockState.CLOSED_CLEANLY,
                write_number=self._origin.write_number + 1,
                store_id=self._journal.store_id,
                boot_id=NO_BOOT_ID,
                device=device,
                pid_namespace=0,
                journal_inode=inode,
                index_inode=0,
                index_schema=index.SCHEMA,
                era=self._era,
                era_segment=self._first_number,
                tail=self._tail,
                tail_chain=self._chain,
                index_size=0,
                copy=self._origin.copy,
                epoch=self._origin.epoch,
                replaced_tail=self._origin.tail,
            )
            for half in range(2):  # Both halves are written, in case one is damaged later.
                superblock.write(fd, closed_block._replace(write_number=closed_block.write_number + half))

        disk.flush_directory(self._place.directory)
        disk.flush_directory(self._place.directory.parent)

    def close(self) -> None:
        self._journal.close()
