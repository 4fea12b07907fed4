"""The rules for a store's disk space, as pure functions. `storage.space` measures the files, and applies the rules.

Freeing space takes space: a record in the journal, pages of the index, and copies of live batches. So an operation
leaves room for those of a higher `Priority`. Whatever writes a journal, online or offline, uses `segment_limit`.
"""

from typing import Final, NamedTuple

from kafkalite.backend.operation import Priority
from kafkalite.config import KIB, MIB
from kafkalite.storage.index.reader_table import LOCK_FILE_SIZE
from kafkalite.storage.journal import segment

RESERVE_BYTES: Final = 2 * MIB
"""The size of the reserve's file. A store gets one when it outgrows `FIRST_SIZE`, or its index's first map."""
RESERVED_FROM: Final = {
    Priority.APPEND: RESERVE_BYTES,
    Priority.COPYING: 3 * MIB // 2,
    Priority.BOOKKEEPING: MIB,
    Priority.DRAINING: MIB,
    Priority.FREEING: 0,
}
"""The part of the reserve that each priority may not use."""
SMALL_FILES_BYTES: Final = LOCK_FILE_SIZE + 192 * KIB
"""Room for the index's lock file, its directory and `run/`."""
INDEX_INCREMENT: Final = 256 * KIB
"""The index of a bounded store grows by a multiple of this."""
SEGMENTS_PER_BOUND: Final = 32
"""Segments are kept so small that this many fit within the bound."""
SEGMENTS_PER_FREE_SPACE: Final = 8
"""Segments are kept so small that this many fit into the disk's free space."""


class Usage(NamedTuple):
    """A store's limits and sizes, in bytes. The reserve's file counts as free, and grants count as used."""

    bound: int
    """`max_store_bytes`, or 0 without one."""
    segment_bytes: int
    used: int
    free: int
    """The disk's free space."""
    state: int = 0
    """Scheduled records, offsets and retries. They must be written once more before their space is free."""
    index_bytes: int = 0
    """The pages of the index that hold rows."""


def segment_limit(bound: int, segment_bytes: int, free: int) -> int:
    """Return the size of the largest segment that the cleaner can still move. Only a larger commit gets more."""
    max_size = min(segment_bytes, free // SEGMENTS_PER_FREE_SPACE)
    share_of_bound = bound // SEGMENTS_PER_BOUND
    if share_of_bound > 0:
        max_size = min(max_size, share_of_bound)
    return max(segment.FIRST_SIZE, max_size - max_size % segment.UNIT)


def room(usage: Usage, priority: Priority) -> int:
    """Return how many more bytes an operation may take; negative if some of what it must leave is used.

    That is the smaller of the disk's free space and the rest of the bound, after each has been reduced by:

        priority      both                           the disk only   the bound only
        APPEND        2 MiB + 2 * state + growth     small files     segment + increment + max(letter, pages)
        COPYING       1.5 MiB + 2 * state            -               segment + increment
        BOOKKEEPING   1 MiB + 2 * state              -               segment
        DRAINING      1 MiB                          -               segment
        FREEING       -                              -               -

    `segment` is 1/32 of the bound, at most `segment_bytes`: the cleaner moves a whole one. `growth` is for the state
    in the segment that is granted now: twice the smaller of state and segment. `letter` lets a dead letter of the
    default maximum size fit: it grows from 0 to 1 MiB between bounds of 16 and 32 MiB.

    The other two are for the index. `increment` is 256 KiB: an operation is refused only after it has enlarged the
    index. `pages` is 1/16 of the bound, at most 1 MiB: tombstones copy the pages that have their keys. Neither exceeds
    what the index holds beyond its first 256 KiB, because a small index has free pages.

    A store can be larger than a bound that was set later. That bound then limits only APPEND.
    """
    bound, segment_bytes, used, disk_room, state, index_bytes = usage
    whole_segment = min(segment_bytes, bound // SEGMENTS_PER_BOUND)
    bound_room = bound - used
    reserved = RESERVED_FROM[priority]
    max_index_room = max(0, index_bytes - INDEX_INCREMENT)

    if priority < Priority.FREEING:
        bound_room -= whole_segment
    if priority < Priority.DRAINING:
        reserved += 2 * state
    if priority <= Priority.COPYING:
        bound_room -= min(INDEX_INCREMENT, max_index_room)
    if priority is Priority.APPEND:
        state_growth = 2 * min(state, whole_segment)
        dead_letter_room = min(MIB, max(0, bound // 16 - MIB))
        tombstone_pages = min(_tombstone_pages(bound), max_index_room)
        reserved += state_growth
        disk_room -= SMALL_FILES_BYTES
        bound_room -= max(dead_letter_room, tombstone_pages)

    is_bounded = bound != 0 and (used <= bound or priority is Priority.APPEND)
    if is_bounded:
        return min(disk_room, bound_room) - reserved
    return disk_room - reserved


def _tombstone_pages(bound: int) -> int:
    """Return the bytes of the index that are set aside for the pages that a commit of tombstones copies."""
    return min(MIB, bound // 16)


def may_grow_index_for_keys(usage: Usage, unused_index_bytes: int) -> bool:
    """Return whether a commit that deletes keys may enlarge the index of a full store, instead of being split.

    The index keeps its size even if the commit then fails, and a full store may have no room to shrink it. So it gets
    only the pages that were set aside, and never so many that smaller commits would be refused.
    """
    if usage.used > usage.bound:
        return True  # A bound that was set later limits only APPEND.
    if unused_index_bytes >= _tombstone_pages(usage.bound):
        return False
    return room(usage, Priority.COPYING) >= INDEX_INCREMENT


def may_add_keys(usage: Usage, unused_index_bytes: int) -> bool:
    """Return whether tombstones may add unknown keys to a key index.

    The pages that they split stay in use after the tombstones expire. So they must leave the pages and the segment
    that tombstones for existing keys need.
    """
    available = room(usage, Priority.COPYING) + unused_index_bytes
    return available >= _tombstone_pages(usage.bound) + segment.FIRST_SIZE


def may_fill_segment(usage: Usage, priority: Priority) -> bool:
    """Return whether an operation may use the rest of a segment that a higher priority took from the reserve.

    Consumers may, as long as a deletion has room: a cleaning frees what they write.
    """
    if priority <= Priority.COPYING:
        return room(usage, priority) >= 0
    if priority is Priority.FREEING:
        return True

    # A deletion may need a segment of the smallest size, and a larger index.
    deletion_room = room(usage, Priority.FREEING)
    if priority < Priority.DRAINING:
        deletion_room -= 2 * usage.state
    return deletion_room >= segment.FIRST_SIZE + INDEX_INCREMENT
