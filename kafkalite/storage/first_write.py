"""What precedes the first write to a store that was closed cleanly.

Its superblock has a clean end, and says that the index is complete on disk. That stays so while processes only read the
store, so that its bytes do not change. But recovery discards whatever follows a clean end, and trusts the index even
after a power failure. So the first process that wants to write marks the store as open, under WRITE:

1. If the index was rebuilt, as for a copy of the store, it creates the first segment of a new era. That segment does
   not count yet, because it follows the clean end.
2. It durably writes "open" to both halves of the superblock. With only one, damage to that half would revive the clean
   end.
3. It moves the index's tail into the new era, if there is one.
4. It clears `SharedPage.has_clean_end`.

After a kill or an error, the page still has that flag, so the next writer finishes these steps. If no process is left,
the next one to open the store overwrites the second half, and rebuilds an index that lacks step 3.

Every write transaction of the index is preceded by `Index.before_write`, which leads here. Code that changes the
journal without an earlier transaction calls `Engine.prepare_to_write`.
"""

from collections.abc import Callable
from functools import partial

import lmdb

from kafkalite.errors import StoreGoneError
from kafkalite.storage import recovery
from kafkalite.storage.commit_group import segment_row
from kafkalite.storage.index import index
from kafkalite.storage.journal import mounts, superblock
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.segment import Header, JournalEnd
from kafkalite.storage.journal.superblock import Superblock
from kafkalite.storage.opening import marking
from kafkalite.storage.opening.opened import Opened
from kafkalite.system import disk


def prepare_to_write(place: Place, opened: Opened, make_room: Callable[[int], object]) -> None:
    """Mark the store as open, unless a process has done that. The caller holds WRITE, and has no open transaction.

    `make_room` is called with the size of a segment that is about to be created.
    """
    page = opened.page
    if not page.has_clean_end[0]:
        return

    positions = opened.environment.positions()
    end = JournalEnd(positions.tail, positions.chain)
    with disk.translated(f"cannot write to {place.path}"):
        block = superblock.read(opened.fd, str(place.path))
        mounts.refuse_open_elsewhere(place, opened.fd, block)
        if (
            block is None
            or block.store_id != opened.journal.store_id
            or recovery.clean_end_of(block) not in (None, end)
        ):
            raise StoreGoneError(f"the store {place.path} was overwritten while it was open: open it again")

        # If the superblock is already open, an interrupted call has begun the era.
        if page.is_era_due[0] and block.has_clean_end:
            block = _begin_era(opened, block, end, make_room)

        # The index is not looked up by its path, because the store may have been moved since it was opened.
        at_open = opened.superblock
        mark_open = partial(
            marking.mark_open, place, opened.fd, block, index_inode=at_open.index_inode, index_size=at_open.index_size
        )
        opened.journal.overwrite(mark_open)

        if page.is_era_due[0]:
            opened.environment.transact(_enter_segment, opened.journal.header(block.era_segment))
    page.has_clean_end[0] = False


def _begin_era(opened: Opened, block: Superblock, end: JournalEnd, make_room: Callable[[int], object]) -> Superblock:
    """Create the next era's first segment, and return the superblock that names it, without writing that.

    This needs no SPARE, because no other thread prepares or removes a segment while the store is closed cleanly.
    """
    headers = recovery.whole_path(opened.journal, end.position).headers
    make_room(recovery.era_segment_size(headers[-1]))

    era = max(block.era, headers[-1].era) + 1
    header = recovery.add_era_segment(opened.journal, headers, end, era)
    return block._replace(era=era, era_segment=header.number)


def _enter_segment(transaction: lmdb.Transaction, header: Header) -> None:
    """Move the index's tail to the start of an empty segment that is durable."""
    positions = index.read_positions(transaction)._replace(
        tail=header.start,
        chain=header.checksum,
        durable=header.start,
        published=header.start,
        era=header.era,
        segment_size=header.size,
        spare_size=0,
    )
    transaction.put(*segment_row(header))
    index.write_positions(transaction, positions)
    disk.fault_point("index commit")
