"""Decides whether the store's files may grow, so that a full store can still be emptied.

Deleting records takes space before it frees any: the deletion is itself a commit, and the cleaner may have to copy live
batches out of a segment. If appends could take the last byte, a full store would stay full. So they are refused early.

    bound      `max_store_bytes`. Without one, only the disk's free space limits the store.
    reserve    The space that appends must leave. 2 MiB of it are a preallocated file, so that other programs cannot
               take them. To *release* the reserve is to shorten that file.
    priority   How much of the reserve an operation may use, from none (APPEND) to all (FREEING).
    room       The bytes that an operation of some priority may still take. `space_rules.room` has the formula.
    claim      The size of a segment or checkpoint that has been granted under the WRITE lock, but is written after that
               lock is released. It is in the shared page, so that no other process is granted the same bytes.

For example, on a disk with 100 KiB left:

1. An append needs a new segment of 512 KiB. `claim_segment` finds no room for APPEND, and raises `StoreFullError`.
2. The user deletes a topic, and that commit needs the segment too. There is room for FREEING, so 512 KiB of the reserve
   are released. `SharedPage.is_full` now refuses appends in every process, or they would fill the new segment.
3. The cleaner frees the topic's segments, and `refill` extends the reserve's file again.
4. The next append calls `admit`, which finds room, completes the reserve, and clears `is_full`.

Three things grow, and each asks here first, under WRITE: the journal (`claim_segment`), the checkpoint
(`claim_checkpoint`) and the index (`_grow_index`). Without a bound, the index grows until a write fails, and then gets
a part of the reserve. This module never frees anything: `storage.allocator` runs the cleaner before an append fails.
"""

import contextlib
from collections.abc import Callable, Mapping
from typing import Any

from kafkalite.common.operation import Priority
from kafkalite.config import INT64_MAX, MIB
from kafkalite.errors import StoreFullError
from kafkalite.storage import space_rules
from kafkalite.storage.index import secondary
from kafkalite.storage.index.index import Index
from kafkalite.storage.index.index_map import MIN_SIZE
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.segment import UNIT, Segments
from kafkalite.storage.space_rules import INDEX_STEP, RESERVE_BYTES, RESERVED_FROM, SMALL_FILES_BYTES, Usage
from kafkalite.system import disk
from kafkalite.system.shared_page import SharedPage

SEGMENT, CHECKPOINT = range(2)
"""The claims in the shared page."""


class Space:
    """Measures the files of an open store, and grants or refuses their growth."""

    def __init__(
        self,
        locate: Callable[[], Place],
        settings: Callable[[], Mapping[str, Any]],
        segments: Segments,
        environment: Index,
        page: SharedPage,
    ) -> None:
        self._locate = locate
        self._settings = settings
        self._segments = segments
        self._index = environment
        self._page = page
        self.may_exceed_bound = False
        """Whether only the disk limits what frees space. A vacuum sets it, to move segments that are too large."""
        environment.on_map_full, environment.on_disk_full = self._grow_index, self._release_for_index
        environment.bound = self._bound()

    # Measuring

    def _bound(self) -> int:
        return max(0, int(self._settings()["max_store_bytes"]))

    def used_bytes(self) -> int:
        """Return the disk space of all files, and of the claims."""
        place = self._locate()
        files = sum(map(disk.path_size, (place.checkpoint, place.run / place.checkpoint.name, place.reserve)))
        files += max(MIN_SIZE, disk.path_size(place.index)) + SMALL_FILES_BYTES
        return self._segments.used_bytes() + files + sum(self._page.claims)

    def segment_limit(self) -> int:
        """Return the size of the largest segment that the cleaner could still move."""
        return segment_limit(self._locate(), self._settings())

    def room(self, priority: Priority) -> int:
        """Return how many more bytes an operation may take; negative if space that it must leave is in use."""
        usage = self._usage()
        is_unbounded = self.may_exceed_bound and priority is not Priority.APPEND
        return space_rules.room(usage._replace(bound=0) if is_unbounded else usage, priority)

    def _usage(self) -> Usage:
        place, bound = self._locate(), self._bound()
        held = disk.path_size(place.reserve)
        free = _free_bytes(place) + held - sum(self._page.claims)
        state = self._index.read(secondary.total, secondary.STATE_BYTES)
        return Usage(bound, self._settings()["segment_bytes"], self.used_bytes() - held if bound else 0, free, state)

    def is_over(self) -> bool:
        """Return whether the store is larger than its bound."""
        return 0 < self._bound() < self.used_bytes()

    # Taking space, under WRITE

    def claim_segment(self, min_size: int, max_size: int, priority: Priority) -> int:
        """Claim space for the next segment, and return its size. Raises `StoreFullError`.

        If it has to come from the reserve, it gets only `min_size`. The caller holds SPARE, creates the segment, and
        then calls `end_claim`.
        """
        self.end_claim(SEGMENT)  # of a process that was killed
        self._index.set_bound(self._bound())  # a follower makes no commit that would notice a change
        size = self._segments.fit(
            min_size, max(min_size, min(max_size, self.segment_limit())), self.room(Priority.APPEND)
        )
        if size:
            self.admit(Priority.APPEND, size)
        elif priority and (size := self._segments.fit(min_size, min_size, self.room(priority))):
            self.release(size)
        else:
            raise self._full(min_size)
        self._page.claims[SEGMENT] = size
        return size

    def claim_checkpoint(self) -> bool:
        """Claim space for a copy of the index, if two would fit. After True, the caller must call `end_claim`."""
        size = disk.path_size(self._locate().index)
        self.end_claim(CHECKPOINT)
        if self.room(Priority.APPEND) < 2 * size:
            return False
        self._page.claims[CHECKPOINT] = size
        return True

    def end_claim(self, claim: int) -> None:
        """Stop counting a claim, because its file now exists or never will."""
        with contextlib.suppress(ValueError):  # the store is closed
            self._page.claims[claim] = 0

    def admit(self, priority: Priority, size: int = 0) -> None:
        """Let a full store accept operations of this priority again, or raise `StoreFullError`.

        If there is room even for appends, the reserve is restored, and the store is no longer full. `size` is that of
        a segment for which the caller has already found such room.
        """
        room, last = self.room(Priority.APPEND), self.room(Priority.FREEING)
        if size or room >= 0 or (last >= RESERVED_FROM[Priority.DRAINING] and self._has_free_range(room)):
            self._hold(min(RESERVE_BYTES, last))
            self._page.is_full[0] = Priority.APPEND
        elif priority and space_rules.may_fill_segment(self._usage(), priority):
            self._page.is_full[0] = priority
        else:
            raise self._full(0)

    def _has_free_range(self, room: int) -> bool:
        """Return whether a segment fits in a freed range inside a single file, although the file may not grow.

        On a file system without holes, freeing a segment returns nothing to the disk, so `room` stays negative.
        """
        return room < 0 < self._segments.fit(segment.FIRST_SIZE, segment.FIRST_SIZE, room)

    def refill(self) -> None:
        """In a full store, extend the reserve's file over freed space, before another program takes it.

        The file stays a little short, so that the store is still known to be full when it is opened again.
        """
        if self._page.is_full[0]:
            self._hold(min(RESERVE_BYTES - UNIT, self.room(Priority.FREEING) - SMALL_FILES_BYTES))

    def _hold(self, size: int) -> None:
        """Extend the reserve's file to `size` bytes."""
        place = self._locate()
        if (held := disk.path_size(place.reserve)) < size:
            file = disk.OpenFile(disk.open_file(place.reserve, write=True, create=place.access()))
            with disk.translated(f"cannot write {place.reserve}"):
                disk.preallocate(file.fd, held, size)

    def release(self, size: int) -> bool:
        """Release bytes of the reserve, and refuse the priorities without room for them. False if none were left."""
        with_room = (one for one in Priority if one and self.room(one) >= size)
        self._page.is_full[0] = next(with_room, Priority.FREEING)
        return _shorten_reserve(self._locate(), size)

    def _release_for_index(self) -> bool:
        return self.release(INDEX_STEP)

    def _grow_index(self) -> int:
        """Return by how many bytes the index of a bounded store may grow; raises `StoreFullError`."""
        if not self._locate().reserve.exists():
            with contextlib.suppress(StoreFullError):
                self.admit(Priority.APPEND)
        if not self._index.bound:
            return 0
        room = self.room(Priority.APPEND)
        step = min(disk.path_size(self._locate().index) // 4, room // 2)
        if room < INDEX_STEP:
            if self.room(Priority.FREEING) < INDEX_STEP:
                raise self._full(INDEX_STEP)
            self.release(INDEX_STEP)
        return max(INDEX_STEP, step - step % INDEX_STEP)

    def _full(self, size: int) -> StoreFullError:
        """Return the error for `size` bytes that do not fit, with the limit that applies and what would help."""
        place, bound = self._locate(), self._bound()
        fix = "delete records or lower their retention"
        if (kept := 2 * self._usage().state) > self.used_bytes() // 8:
            fix = f"delete the groups or topics whose offsets, retries and scheduled records keep {kept} bytes reserved"
        if bound and self._segments.is_single_file and self.room(Priority.APPEND) >= size > segment.FIRST_SIZE:
            return StoreFullError(
                f"{place.path} has no free range of {size} bytes in one piece, and max_store_bytes={bound} keeps the "
                "file from growing: split the commit, run `kafkalite vacuum`, or raise the limit"
            )
        if not bound or _free_bytes(place) < bound - self.used_bytes():
            return StoreFullError(
                f"the disk of {place.path} is full: {_free_bytes(place)} bytes are free, but the store needs "
                f"{size + SMALL_FILES_BYTES} and its reserve of {RESERVE_BYTES + kept}: free space, or {fix}, then try "
                "again"
            )
        unused, length = self._index.unused_bytes(), self._index.map.length()
        if unused > max(MIB, length // 3) and length - unused < self.room(Priority.FREEING):
            fix += ", close the store in any other process so that its index can shrink"
        is_too_long = self._segments.is_single_file and disk.used_bytes(place.file) > bound
        largest = max(one.size for one in self._segments.extents())
        if is_too_long or largest > 2 * self.segment_limit() or self._has_free_range(self.room(Priority.APPEND)):
            fix += ", run `kafkalite vacuum`"
        return StoreFullError(
            f"{place.path} is full: it uses {self.used_bytes()} bytes, {length} of them for its index, and "
            f"max_store_bytes={bound} leaves no room for {size or 'any'} more beside its reserve: {fix}, or raise the "
            "limit, then try again"
        )


def segment_limit(place: Place, settings: Mapping[str, Any]) -> int:
    """Return the size of the largest segment that the cleaner could still move. The store need not be open."""
    return space_rules.segment_limit(settings["max_store_bytes"], settings["segment_bytes"], _free_bytes(place))


def _free_bytes(place: Place) -> int:
    """Return the disk's free space. Some file systems, such as ramfs, report no sizes."""
    return disk.free_bytes(place.path) or (0 if disk.total_bytes(place.path) else INT64_MAX)


def _shorten_reserve(place: Place, size: int) -> bool:
    """Shorten the reserve's file; return False if there is nothing to release."""
    held = disk.path_size(place.reserve)
    if held:
        file = disk.OpenFile(disk.open_file(place.reserve, write=True))
        disk.truncate(file.fd, max(0, held - size))
    return held > 0


def release_for_opening(place: Place, *, needs_rebuild: bool) -> None:
    """Make room for the files of an open store, and for the segment and the index of a rebuild."""
    if needs_rebuild or _free_bytes(place) < SMALL_FILES_BYTES:
        _shorten_reserve(place, RESERVE_BYTES if needs_rebuild else SMALL_FILES_BYTES)


def is_reserve_in_use(place: Place) -> bool:
    """Return whether a part of the reserve was released, and has not been restored."""
    return place.reserve.exists() and disk.path_size(place.reserve) < RESERVE_BYTES
