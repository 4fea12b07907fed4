"""Creates a store. Its superblock is written last, so an interrupted creation can start again."""

import contextlib
from collections.abc import Mapping
from typing import Any, Final

from kafkalite.errors import CorruptRecordError, NotAStoreError, StoreNotFoundError
from kafkalite.storage import catalog, recovery
from kafkalite.storage.journal import frame, own_files, segment, superblock
from kafkalite.storage.journal.journal import Journal, valid_frames
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.segment import Header, JournalEnd
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.storage.opening import marking, rebuilding, trusting
from kafkalite.system import clock, disk

STORE_ID_SIZE: Final = 16


def create_store(place: Place, fd: int, settings: Mapping[str, Any]) -> Superblock:
    """Create a store's journal and index, or restart an unfinished creation.

    Returns the superblock without writing it. `mark_open` does that, and only then does the store exist.
    """
    rebuilding.remove_index(place)
    disk.unlink(place.checkpoint)
    disk.unlink(place.reserve)

    store_id = disk.random_bytes(STORE_ID_SIZE)
    segments = place.segments(store_id)
    if place.is_directory:
        segments.remove([region.number for region in segments.regions()])
        # The superblock's file must be durable first: a segment without it would belong to no store.
        disk.flush_directory(place.directory)
    else:
        if disk.file_size(fd):
            disk.truncate(fd, 0)
            # Without this flush, the old segment's header could survive in a file that is too short for it.
            disk.flush(fd)
        disk.write(fd, [bytes(superblock.SIZE)], 0, superblock.SIZE)

    header = Header(
        store_id,
        number=1,
        size=segment.initial_size(),
        era=0,
        created_ms=clock.now_ms(),
        predecessor=0,
        predecessor_chain=0,
    )
    segments.prepare(header.number, header.size, zeros=settings.get("durability") != "none")
    with contextlib.closing(Journal(segments, store_id)) as journal:
        journal.begin_segment(header)
        end = _write_settings(journal, header, settings)
        journal.flush(header.start, end.position)
        # Create the index, by reading the journal that was just written.
        recovery.derive_first(journal, place.index, header, end)
    for directory in dict.fromkeys((place.index_directory, place.directory, place.directory.parent)):
        disk.flush_directory(directory)

    blank = _blank_superblock(store_id)
    return marking.next_superblock(
        place, fd, blank, state=SuperblockState.CLOSED_CLEANLY, tail=end.position, tail_chain=end.chain
    )


def _blank_superblock(store_id: bytes) -> Superblock:
    """Return a superblock with only a store's id and its first era, for `marking.next_superblock` to complete."""
    return Superblock(
        state=SuperblockState.CLOSED_CLEANLY,
        write_number=0,
        store_id=store_id,
        boot_id=trusting.NO_BOOT_ID,
        device=0,
        pid_namespace=0,
        journal_inode=0,
        index_inode=0,
        index_schema=0,
        era=0,
        era_segment=1,
        tail=0,
        tail_chain=0,
        index_size=0,
    )


def _write_settings(journal: Journal, header: Header, settings: Mapping[str, Any]) -> JournalEnd:
    """Write the new store's settings as the first record of the catalog, and return where the journal ends."""
    if not settings:
        return JournalEnd(header.start, header.checksum)

    batch = catalog.batch_of([(("store",), dict(settings))])
    base_offset = 0
    era = 0
    durable = header.start
    head, chain = frame.encode_batch(
        batch,
        catalog.CATALOG_LOG,
        base_offset,
        leader_epoch=era,
        flags=frame.COMMIT,
        durable=durable,
        previous=header.checksum,
        position=header.start,
    )

    size = frame.padded_size(batch.size)
    padding = bytes(size - len(head) - len(batch.payload))
    journal.write(header.start, [head, batch.payload, padding], size)
    return JournalEnd(header.start + size, chain)


def check_is_empty(place: Place, fd: int) -> None:
    """Refuse to create a store over one that has lost its superblock.

    An unfinished creation may be overwritten. It leaves one segment, with at most the settings in it. A single file
    has its full length before any byte of it differs from zero.
    """
    head = disk.read(fd, superblock.SIZE, 0)
    if not place.is_directory:
        if len(head) < superblock.SIZE and head.strip(b"\0"):
            raise CorruptRecordError(
                f"{place.file} is truncated within its superblock, at byte {len(head)}: restore a backup"
            )
        _check_is_unfinished_store(place, fd)

    segments = place.segments(None)
    settings_position = segment.position_of(1, segment.HEADER_SIZE)
    with contextlib.closing(segments.root):
        for number, _, size, header in segments.regions():
            # A segment's file is searched even without a header: whatever erased the superblock may have erased that.
            if not header and not place.is_directory:
                continue

            segment_fd, start, _file = segments.open(number, write=False)  # `_file` keeps the descriptor open.
            frames = valid_frames(disk.read(segment_fd, size, start), number)
            is_later_segment = header is not None and number > 1
            if is_later_segment or any(valid_frame.position > settings_position for valid_frame in frames):
                raise CorruptRecordError(
                    f"the superblock of {place.path} is empty, and segment {number} holds records: restore a "
                    "backup, or salvage them with `kafkalite repair`; nothing was changed"
                )

    # A creation makes a segment before the index. Without one, an empty file `superblock` may be a user's.
    if place.is_directory and not any(place.path.glob("*.segment")):
        for path in (*place.index_files, place.new_index, place.run):
            if not own_files.is_remnant(path):
                raise own_files.in_the_way_error(path, place)


def _check_is_unfinished_store(place: Place, fd: int) -> None:
    """Refuse a file that begins with zeros but is not an unfinished store, such as a disk image."""
    is_too_long = disk.file_size(fd) > superblock.SIZE + segment.FIRST_SIZE
    first_segment = disk.read(fd, segment.FIRST_SIZE, superblock.SIZE)
    is_blank = not first_segment.strip(b"\0")
    # In a single file, `VACANT` marks a range that is free, or only prepared for a segment.
    has_magic = first_segment.startswith((segment.MAGIC, segment.VACANT))
    if is_too_long or not (is_blank or has_magic):
        raise NotAStoreError(
            f"{place.file} begins with zeros, but is not a partially created store: {superblock.NOT_A_STORE_FIX}"
        )


def unfinished_error(place: Place) -> StoreNotFoundError:
    return StoreNotFoundError(
        f"the store at {place.path} was never finished (its file is empty, or its creation was interrupted): "
        "open it with create=True"
    )
