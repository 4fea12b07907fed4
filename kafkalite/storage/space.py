"""Space: how large the store's files may grow, by `max_store_bytes` and by the disk's free space.

Three things grow, and each asks here first, under WRITE: the journal by a segment, the index by a part of its file, and
the checkpoint. Segments and checkpoints are written after WRITE is released, so they record a *claim* in the shared
page. Without a bound, the index grows without asking, until a write fails.

Freeing space takes space: a record in the journal, pages of the index, and copies of live batches. So ordinary appends
leave a *reserve*. A part of it is a file, which other programs cannot fill; it is truncated to release that space.
While the reserve is in use, `SharedPage.is_full` refuses operations of a lower `Priority`, so that they do not consume
what was released. The first of those that finds room again restores the reserve.

Scheduled records, offsets and retries must be written once more before their space is free: they are delivered,
rewritten or deleted. So twice the size of this *state* stays unused, except by the operations that do that.
"""

import contextlib
from collections.abc import Callable, Mapping
from enum import IntEnum
from typing import Any, Final

from kafkalite.config import INT64_MAX, KIB, MIB
from kafkalite.errors import StoreFullError
from kafkalite.storage.index import secondary
from kafkalite.storage.index.index import Index
from kafkalite.storage.index.index_map import LOCK_FILE_SIZE, MIN_SIZE
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.segment import UNIT, Segments
from kafkalite.system import disk
from kafkalite.system.shared_page import SharedPage

RESERVE_BYTES: Final = 2 * MIB
"""The size of the reserve's file. A store gets one when it outgrows its first segment, or its index's first map."""
LAST_BYTES: Final = MIB
"""The part of the reserve that only `Priority.FREEING` may use."""
SMALL_FILES_BYTES: Final = LOCK_FILE_SIZE + 192 * KIB
"""Room for the index's lock file and for `run/`."""
INDEX_STEP: Final = 256 * KIB
SEGMENTS_PER_BOUND: Final = 32
SEGMENTS_PER_FREE_SPACE: Final = 8
SEGMENT, CHECKPOINT = range(2)
"""The claims in the shared page."""


class Priority(IntEnum):
    """Which space an operation may use."""

    APPEND = 0
    """New records: none of the reserve."""
    BOOKKEEPING = 1
    """What consumers and compaction write about records that the store has already."""
    DRAINING = 2
    """What also removes state, such as the delivery of scheduled records."""
    FREEING = 3
    """Deletions, changes of the catalog, and what empties a segment."""


class Space:
    """The disk space of an open store."""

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
        """Return the size of a segment that no commit needs to be larger."""
        most = min(self._settings()["segment_bytes"], _free_bytes(self._locate()) // SEGMENTS_PER_FREE_SPACE)
        most = min(most, self._bound() // SEGMENTS_PER_BOUND or most)
        return max(segment.FIRST_SIZE, most - most % UNIT)

    def room(self, priority: Priority) -> int:
        """Return how many more bytes an operation may take; negative if the reserve is incomplete.

        A store can be larger than a bound that was set later. Then only the disk limits what frees space.
        """
        place, bound = self._locate(), self._bound()
        held = disk.path_size(place.reserve)
        free = _free_bytes(place) + held - sum(self._page.claims)
        left = bound - self.used_bytes() + held if bound else free
        if priority is Priority.FREEING:
            return min(free, left if left >= 0 else free)
        whole_segment = min(self._settings()["segment_bytes"], bound // SEGMENTS_PER_BOUND)  # for the cleaner to move
        kept = self._kept_for_state(priority)
        if priority:
            return min(free, left - whole_segment if left >= 0 else free) - LAST_BYTES - kept
        kept += min(kept, 2 * whole_segment)  # for the state in the segment that is granted now
        return min(free - SMALL_FILES_BYTES, left - whole_segment) - RESERVE_BYTES - kept

    def _kept_for_state(self, priority: Priority) -> int:
        """Return the room that an operation must leave for removing the state of the internal logs."""
        if priority >= Priority.DRAINING:
            return 0
        with self._index.reading, self._index.snapshot() as transaction:
            return 2 * secondary.total(transaction, secondary.STATE_BYTES)

    def is_over(self) -> bool:
        """Return whether the store is larger than its bound."""
        return 0 < self._bound() < self.used_bytes()

    # Taking space, under WRITE

    def claim_segment(self, least: int, most: int, priority: Priority) -> int:
        """Return the size of the next segment, which the caller prepares under SPARE. Then it calls `end_claim`.

        Raises `StoreFullError`.
        """
        self.end_claim(SEGMENT)  # of a process that was killed
        self._index.set_bound(self._bound())  # a follower makes no commit that would notice a change
        size = self._segments.fit(least, max(least, min(most, self.segment_limit())), self.room(Priority.APPEND))
        if size:
            self.admit(Priority.APPEND, size)
        elif priority and (size := self._segments.fit(least, least, self.room(priority))):
            self.release(size)
        else:
            raise self._full(least)
        self._page.claims[SEGMENT] = size
        return size

    def claim_checkpoint(self) -> bool:
        """Return whether there is ample room for another copy of the index. If so, the caller calls `end_claim`."""
        size = disk.path_size(self._locate().index)
        self.end_claim(CHECKPOINT)
        if self.room(Priority.APPEND) < 2 * size:
            return False
        self._page.claims[CHECKPOINT] = size
        return True

    def end_claim(self, claim: int) -> None:
        with contextlib.suppress(ValueError):  # the store is closed
            self._page.claims[claim] = 0

    def admit(self, priority: Priority, size: int = 0) -> None:
        """Admit operations of a priority again, and restore the reserve if possible; raises `StoreFullError`.

        `size` is that of a segment that is known to fit.
        """
        room, last = self.room(Priority.APPEND), self.room(Priority.FREEING)
        if size or room >= 0 or (last >= LAST_BYTES and self._has_free_range(room)):
            self._hold(min(RESERVE_BYTES, last))
            self._page.is_full[0] = Priority.APPEND
        elif priority is Priority.FREEING or (
            priority and self.room(Priority.FREEING) - self._kept_for_state(priority) >= segment.FIRST_SIZE + INDEX_STEP
        ):
            self._page.is_full[0] = priority
        else:
            raise self._full(0)

    def _has_free_range(self, room: int) -> bool:
        """Return whether a single file without holes has grown into the reserve, and has freed that much since."""
        return room < 0 < self._segments.fit(segment.FIRST_SIZE, segment.FIRST_SIZE, room)

    def refill(self) -> None:
        """While the reserve is in use, take back what a cleaning has freed, before another program does."""
        if self._page.is_full[0]:
            self._hold(min(RESERVE_BYTES - UNIT, self.room(Priority.FREEING) - SMALL_FILES_BYTES))

    def _hold(self, size: int) -> None:
        place = self._locate()
        if (held := disk.path_size(place.reserve)) < size:
            file = disk.OpenFile(disk.open_file(place.reserve, write=True, create=place.access()))
            with disk.translated(f"cannot write {place.reserve}"):
                disk.reserve(file.fd, held, size)

    def release(self, size: int) -> bool:
        """Use bytes of the reserve, and refuse lower priorities; return False if its file had none left."""
        with_room = (one for one in (Priority.BOOKKEEPING, Priority.DRAINING) if self.room(one) >= size)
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
        place, bound = self._locate(), self._bound()
        fix = "delete records or lower their retention"
        if (kept := self._kept_for_state(Priority.APPEND)) > self.used_bytes() // 8:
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
        if is_too_long or self._has_free_range(self.room(Priority.APPEND)):
            fix += ", run `kafkalite vacuum`"
        return StoreFullError(
            f"{place.path} is full: it uses {self.used_bytes()} bytes, and max_store_bytes={bound} leaves no room for "
            f"{size or 'any'} more beside its reserve: {fix}, or raise the limit, then try again"
        )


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
    return place.reserve.exists() and disk.path_size(place.reserve) < RESERVE_BYTES
