"""Decides whether the store's files may grow, so that a full store can still be emptied.

Deleting records takes space before it frees any: the deletion is itself a commit, and the cleaner may have to copy live
batches out of a segment. If appends could take the last byte, a full store would stay full. So they are refused early.

2 MiB of the reserve are a preallocated file, so that other programs cannot take them. Releasing the reserve shortens
that file. `space_rules.room` computes the bytes that an operation of some priority may still take. A segment or
checkpoint is granted its space under WRITE, but written after that lock is released. So grants are in the shared page,
where they keep other processes from getting the same bytes.

For example, on a disk with 100 KiB left:

1. An append needs a new segment of 512 KiB. `grant_segment` finds no room for APPEND, so the append is refused.
2. The user deletes a topic, and that commit needs the segment too. There is room for FREEING, so 512 KiB of the reserve
   are released. `SharedPage.is_full` now refuses appends in every process, or they would fill the new segment.
3. The cleaner frees the topic's segments, and `refill` extends the reserve's file again.
4. The next append calls `admit`, which finds room, completes the reserve, and clears `is_full`.

Three things grow, and each asks here first, under WRITE: the journal (`grant_segment`), the checkpoint
(`grant_checkpoint`) and the index (`_grant_index_growth`). Without a bound, the index grows until a write fails, and
then gets a part of the reserve. So does a write to the journal on btrfs, where even overwriting takes space
(`system.disk`).

This module never frees anything: `storage.allocator` runs the cleaner before an append fails. It asks again
after each remedy, so a refusal measures the store only once, and `full_error` explains only the last one.
"""

import contextlib
from collections.abc import Callable, Mapping
from typing import Any

from kafkalite.backend.operation import Priority
from kafkalite.config import INT64_MAX, KIB, MIB
from kafkalite.errors import StoreFullError
from kafkalite.storage import space_rules
from kafkalite.storage.index import index, secondary
from kafkalite.storage.index.database import Index
from kafkalite.storage.index.index_map import MIN_SIZE
from kafkalite.storage.journal import index_directory, segment
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.segment import UNIT
from kafkalite.storage.space_rules import INDEX_INCREMENT, RESERVE_BYTES, RESERVED_FROM, SMALL_FILES_BYTES, Usage
from kafkalite.system import disk
from kafkalite.system.shared_page import SharedPage

SEGMENT, CHECKPOINT = range(2)
"""The indexes of the two grants in `SharedPage.grants`."""
OVERWRITE_BYTES = 64 * KIB
"""How much of the reserve is released at a time for overwriting. It is little, because another program may take it."""


class Space:
    """Measures the files of an open store, and grants or refuses their growth."""

    def __init__(
        self,
        locate: Callable[[], Place],
        settings: Callable[[], Mapping[str, Any]],
        journal: Journal,
        environment: Index,
        page: SharedPage,
    ) -> None:
        self._locate = locate
        self._settings = settings
        self._segments = journal.segments
        self._index = environment
        self._page = page
        self.may_exceed_bound = False
        """Whether only the disk limits what frees space. A vacuum sets it, to move segments that are too large."""

        journal.on_disk_full = self._release_for_overwrite
        environment.ensure_reserve = self._ensure_reserve
        environment.grant_growth = self._grant_index_growth
        environment.on_disk_full = self._release_for_index
        environment.bound = self._bound()
        if environment.bound:
            # The map enforces the bound, but it may have grown while the store was being opened.
            environment.map.remove_headroom()

    # Measuring

    def _bound(self) -> int:
        """Return `max_store_bytes`, or 0 if the store has no bound."""
        return max(0, int(self._settings()["max_store_bytes"]))

    def used_bytes(self) -> int:
        """Return the disk space of all files, and of the grants."""
        return self._used_bytes(self._locate())

    def _used_bytes(self, place: Place) -> int:
        unfinished_checkpoint = place.run / place.checkpoint.name
        checkpoint_bytes = disk.path_size(place.checkpoint) + disk.path_size(unfinished_checkpoint)
        reserve_bytes = disk.path_size(place.reserve)
        index_bytes = max(MIN_SIZE, disk.path_size(place.index))
        journal_bytes = self._segments.used_bytes()
        granted_bytes = sum(self._page.grants)
        return journal_bytes + index_bytes + checkpoint_bytes + reserve_bytes + SMALL_FILES_BYTES + granted_bytes

    def segment_limit(self) -> int:
        """Return the size of the largest segment that the cleaner could still move."""
        return segment_limit(self._locate(), self._settings())

    def room(self, priority: Priority) -> int:
        """Return how many more bytes an operation may take; negative if space that it must leave is in use."""
        return self._room(self._usage(), priority)

    def _room(self, usage: Usage, priority: Priority) -> int:
        if self.may_exceed_bound and priority is not Priority.APPEND:
            usage = usage._replace(bound=0)
        return space_rules.room(usage, priority)

    def _usage(self) -> Usage:
        """Measure the store for `space_rules`. The reserve's file counts as free, and grants count as used."""
        place = self._locate()
        bound = self._bound()
        reserve_bytes = disk.path_size(place.reserve)
        free = _free_bytes(place) + reserve_bytes - sum(self._page.grants)
        # The state is the current records of the internal logs, such as committed offsets. They must be written once
        # more before their segments can be freed, so `space_rules` reserves twice their size.
        state = self._index.read(secondary.total, secondary.STATE_BYTES)
        segment_bytes = self._settings()["segment_bytes"]

        # The size of the files matters only with a bound.
        if not bound:
            return Usage(bound, segment_bytes, 0, free, state)
        used = self._used_bytes(place) - reserve_bytes
        return Usage(bound, segment_bytes, used, free, state, self._index.read(index.live_bytes))

    def may_add_keys(self) -> bool:
        """Return whether tombstones may use the reserve to add unknown keys to a key index."""
        return space_rules.may_add_keys(self._usage(), self._index.unused_bytes())

    def is_over(self) -> bool:
        """Return whether the store is larger than its bound."""
        return 0 < self._bound() < self.used_bytes()

    # Taking space, under WRITE

    def grant_segment(self, min_size: int, max_size: int, priority: Priority) -> int:
        """Grant space for the next segment, and return its size, or 0 if there is no room.

        If it has to come from the reserve, it gets only `min_size`. The caller holds SPARE, the lock for preparing
        segments, until it has created the segment and called `end_grant`.
        """
        # The caller holds SPARE, so any existing grant is that of a process that was killed.
        self.end_grant(SEGMENT)
        # A follower makes no commit that would notice a change of the bound.
        self._index.set_bound(self._bound())

        usage = self._usage()
        preferred_size = max(min_size, min(max_size, self.segment_limit()))
        # `fit` returns a size between the two limits that takes no more than the room, or 0 if there is none.
        size = self._segments.fit(min_size, preferred_size, self._room(usage, Priority.APPEND))
        if size:
            # The reserve would be several times the size of a store that only outgrows its small segments.
            stays_small = size <= segment.FIRST_SIZE and segment.is_small(self._segments.used_bytes())
            if self._page.is_full[0] or not stays_small:
                self.admit(Priority.APPEND, size)
                # The commit that needs this segment may be large. A small store gets no headroom, because it relies on
                # a full map to create its reserve (`_ensure_reserve`).
                self._index.prepare_for_growth()
        else:
            if priority > Priority.APPEND:
                size = self._segments.fit(min_size, min_size, self._room(usage, priority))
            if not size:
                return 0
            self.release(size)

        self._page.grants[SEGMENT] = size
        return size

    def grant_checkpoint(self) -> bool:
        """Grant space for a copy of the index, if two would fit. After True, the caller must call `end_grant`."""
        size = disk.path_size(self._locate().index)
        self.end_grant(CHECKPOINT)
        if self.room(Priority.APPEND) < 2 * size:
            return False
        self._page.grants[CHECKPOINT] = size
        return True

    def end_grant(self, grant: int) -> None:
        """Stop counting a grant, because its file now exists or never will."""
        # The shared page raises `ValueError` once the store is closed.
        with contextlib.suppress(ValueError):
            self._page.grants[grant] = 0

    def admit(self, priority: Priority, size: int = 0) -> bool:
        """Let a full store accept operations of this priority again. Returns False if there is no room for them.

        If there is room even for appends, the reserve is restored, and the store is no longer full. `size` is that of
        a segment for which the caller has already found such room.
        """
        usage = self._usage()
        append_room = self._room(usage, Priority.APPEND)
        total_room = self._room(usage, Priority.FREEING)
        can_append = size > 0 or append_room >= 0
        # A freed range counts only while the part of the reserve that is kept for FREEING alone is still available.
        if not can_append and total_room >= RESERVED_FROM[Priority.DRAINING]:
            can_append = self._has_free_range(append_room)

        # The word `is_full` is the lowest priority whose operations are accepted.
        if can_append:
            self._extend_reserve(min(RESERVE_BYTES, total_room))
            self._page.is_full[0] = Priority.APPEND
        elif priority > Priority.APPEND and space_rules.may_fill_segment(usage, priority):
            # Appends stay refused, but this priority may use the rest of a segment that came from the reserve.
            self._page.is_full[0] = priority
        else:
            return False
        return True

    def _has_free_range(self, room: int) -> bool:
        """Return whether a segment fits in a freed range inside a single file, although the file may not grow.

        On a file system without holes, freeing a segment returns nothing to the disk, so `room` stays negative.
        """
        return room < 0 and self._segments.fit(segment.FIRST_SIZE, segment.FIRST_SIZE, room) > 0

    def refill(self) -> None:
        """In a full store, extend the reserve's file over freed space, before another program takes it.

        The file stays a little short, so that the store is still known to be full when it is opened again.
        """
        if self._page.is_full[0]:
            available = self.room(Priority.FREEING) - SMALL_FILES_BYTES
            self._extend_reserve(min(RESERVE_BYTES - UNIT, available))

    def _extend_reserve(self, size: int) -> None:
        """Extend the reserve's file to `size` bytes."""
        place = self._locate()
        current_size = disk.path_size(place.reserve)
        if current_size < size:
            access = place.access()
            index_directory.create(place, access)
            file = disk.OpenFile(disk.open_file(place.reserve, write=True, create=access))
            with disk.translated(f"cannot write {place.reserve}"):
                disk.preallocate_blocks(file.fd, current_size, size)

    def release(self, size: int) -> bool:
        """Release bytes of the reserve, and refuse appends and the other priorities without room for them.

        Returns False if the reserve was already empty.
        """
        usage = self._usage()
        lowest_accepted = Priority.FREEING
        for priority in Priority:
            if priority > Priority.APPEND and self._room(usage, priority) >= size:
                lowest_accepted = priority
                break

        self._page.is_full[0] = lowest_accepted
        return _shorten_reserve(self._locate(), size)

    def release_for_era(self, size: int) -> None:
        """Release the reserve for the first segment of an era, if necessary. Not even a deletion can do without it."""
        if self.room(Priority.APPEND) < size and disk.exists(self._locate().reserve):
            self.release(size)

    def _release_for_index(self) -> bool:
        """Give a part of the reserve to an index that has found the disk full. Returns False if none is left."""
        return self.release(INDEX_INCREMENT)

    def _release_for_overwrite(self) -> bool:
        """Give a part of the reserve to a write that replaces bytes of a full btrfs. Returns False if none is left.

        The caller may be inside a transaction of the index, so no room is measured. `admit` does that later.
        """
        if not disk.is_btrfs(self._segments.root.file().fd) or not _shorten_reserve(self._locate(), OVERWRITE_BYTES):
            return False
        self._page.is_full[0] = Priority.FREEING
        return True

    def _ensure_reserve(self) -> None:
        """Create the reserve's file, if there is room for it. A small store has none yet."""
        if not disk.exists(self._locate().reserve):
            with contextlib.suppress(StoreFullError):
                self.admit(Priority.APPEND)

    def _grant_index_growth(self, can_split: bool) -> int:
        """Return by how many bytes the index of a bounded store may grow. Raises `StoreFullError`.

        `can_split` means that smaller commits could do the same work, so this one has less claim to the reserve.
        """
        # The index grows by a quarter, but takes at most half of the room that is left.
        room = self.room(Priority.APPEND)
        growth = min(disk.path_size(self._locate().index) // 4, room // 2)

        if room < INDEX_INCREMENT:
            if can_split and not space_rules.may_grow_index_for_keys(self._usage(), self._index.unused_bytes()):
                raise StoreFullError(
                    f"{self._locate().path} is full: max_store_bytes={self._bound()} leaves its index no room to "
                    "change this many keys in one commit: send fewer tombstones at a time, or raise the limit"
                )
            if self.room(Priority.FREEING) < INDEX_INCREMENT:
                raise self.full_error(INDEX_INCREMENT)
            self.release(INDEX_INCREMENT)
        return max(INDEX_INCREMENT, growth - growth % INDEX_INCREMENT)

    def full_error(self, size: int) -> StoreFullError:
        """Return the error for `size` bytes that do not fit, with the limit that applies and what would help."""
        place = self._locate()
        bound = self._bound()
        usage = self._usage()
        used_bytes = self._used_bytes(place)
        append_room = self._room(usage, Priority.APPEND)

        # The state of the internal logs is mentioned only if it reserves a noticeable share of the store.
        fix = "delete records or lower their retention"
        state_reserve = 2 * usage.state
        if state_reserve > used_bytes // 8:
            fix = (
                "delete the groups or topics whose offsets, retries and scheduled records keep "
                f"{state_reserve} bytes reserved"
            )

        is_bounded_file = bound > 0 and self._segments.is_single_file
        if is_bounded_file and append_room >= size > segment.FIRST_SIZE:
            return StoreFullError(
                f"{place.path} has no free range of {size} bytes in one piece, and max_store_bytes={bound} keeps the "
                "file from growing: split the commit, run `kafkalite vacuum`, or raise the limit"
            )

        is_limited_by_disk = not bound or _free_bytes(place) < bound - used_bytes
        if is_limited_by_disk:
            return StoreFullError(
                f"the disk of {place.path} is full: {_free_bytes(place)} bytes are free, but the store needs "
                f"{size + SMALL_FILES_BYTES} and its reserve of {RESERVE_BYTES + state_reserve}: free space, or {fix}, "
                "then try again"
            )

        # The bound is the limit. Suggest the ways to shrink the files that would help here.
        unused = self._index.unused_bytes()
        length = self._index.map.length()
        is_index_bloated = unused > max(MIB, length // 3)
        if is_index_bloated and length - unused < self._room(usage, Priority.FREEING):
            fix += ", close the store in any other process so that its index can shrink"

        is_too_long = self._segments.is_single_file and disk.used_bytes(place.file) > bound
        largest_size = max(region.size for region in self._segments.regions())
        has_oversized_file = is_index_bloated or is_too_long or largest_size > 2 * self.segment_limit()
        if has_oversized_file or self._has_free_range(append_room):
            fix += ", run `kafkalite vacuum`"

        return StoreFullError(
            f"{place.path} is full: it uses {used_bytes} bytes, {length} of them for its index, and "
            f"max_store_bytes={bound} leaves no room for {size or 'any'} more beside its reserve: {fix}, or raise the "
            "limit, then try again"
        )


def segment_limit(place: Place, settings: Mapping[str, Any]) -> int:
    """Return the size of the largest segment that the cleaner could still move. The store need not be open."""
    return space_rules.segment_limit(settings["max_store_bytes"], settings["segment_bytes"], _free_bytes(place))


def _free_bytes(place: Place) -> int:
    """Return the disk's free space. It is unlimited on a file system that reports no sizes, such as ramfs."""
    free = disk.free_bytes(place.path)
    if not free and not disk.total_bytes(place.path):
        return INT64_MAX
    return free


def _shorten_reserve(place: Place, size: int) -> bool:
    """Shorten the reserve's file by `size` bytes; return False if there is nothing to release."""
    current_size = disk.path_size(place.reserve)
    if not current_size:
        return False

    file = disk.OpenFile(disk.open_file(place.reserve, write=True))
    disk.truncate(file.fd, max(0, current_size - size))
    return True


def release_for_opening(place: Place, *, needs_rebuild: bool) -> None:
    """Make room for the files of an open store, and for the segment and the index of a rebuild."""
    if needs_rebuild:
        _shorten_reserve(place, RESERVE_BYTES)
    elif _free_bytes(place) < SMALL_FILES_BYTES:
        _shorten_reserve(place, SMALL_FILES_BYTES)


def is_reserve_in_use(place: Place) -> bool:
    """Return whether a part of the reserve was released, and has not been restored."""
    return disk.exists(place.reserve) and disk.path_size(place.reserve) < RESERVE_BYTES
