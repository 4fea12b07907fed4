"""The allocator: prepares the journal's next segment, and makes room for an operation that does not fit.

A segment is prepared ahead, under SPARE, and then recorded in the index (`announce`), so that a roll under WRITE only
writes. `storage.space` chooses its size. A commit that finds none appends nothing, releases WRITE, and calls
`make_room`.

That may run the cleaner, whose commits may need room too. The recursion ends there: a thread that holds CLEANER starts
no other cleaning from here, and gets `StoreFullError` instead.
"""

import contextlib
import threading
from collections.abc import Callable
from enum import IntEnum
from functools import partial
from typing import Any, Final, Protocol

import lmdb
import msgpack

from kafkalite.backend.operation import Priority
from kafkalite.config import KIB
from kafkalite.errors import ClosedError, KafkaliteError, StoreBusyError, StoreFullError
from kafkalite.runtime import interrupts
from kafkalite.runtime.log import rarely
from kafkalite.runtime.noop import do_nothing
from kafkalite.storage.commit import Committer
from kafkalite.storage.index import index, index_map, key_index, ledger
from kafkalite.storage.index.database import Index
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.space import SEGMENT, Space
from kafkalite.system import disk
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import Locks

TIMEOUT: Final = 60.0
SHORT_TIMEOUT: Final = 1.0
"""Seconds to wait for a lock where the caller can continue without it, for example by using the reserve."""
RETRY_SECONDS: Final = 1.0
"""After a failure, no segment is prepared in the background for this long."""
FIT_MARGIN: Final = 1024 * KIB
"""What `fit_spare` adds, because a batch that does not fit leaves the rest of a segment unused."""
MIN_UNUSED_INDEX_BYTES: Final = 512 * KIB
"""The index is compacted only if that frees at least this much."""
INDEX_CLEANINGS_PER_BOUND: Final = 8
"""Appends to a key index wait for retention when the index has grown by `max_store_bytes` divided by this."""
INDEX_CHECKS_PER_CLEANING: Final = 4
"""The index is measured at least this often while it grows by that much, which limits how late a cleaning starts."""


class Effort(IntEnum):
    """How far a cleaning goes."""

    REGULAR = 0
    THOROUGH = 1
    """Also removes the checkpoint, and compacts, merges and moves batches for a small gain."""
    EVICTING = 2
    """Also frees the segments that a backup, a check or a replica still has to read (`storage.copy.retained`)."""


class OpenStore(Protocol):
    """What the allocator needs of its `Engine`."""

    committer: Committer
    index: Index
    journal: Journal
    locks: Locks
    space: Space

    @property
    def is_following(self) -> bool: ...
    def check_open(self) -> None: ...
    def settings(self) -> dict[str, Any]: ...
    def compact_index(self) -> None: ...
    def check_checkpoint(self) -> None: ...
    def later(self, seconds: float, task: Callable[[Any], None]) -> None: ...


class Allocator:
    """Prepares the segments of an open store. Methods that need space raise `StoreFullError`."""

    def __init__(self, store: OpenStore) -> None:
        self._store = store
        self._tail_at_last_shrink = 0
        """Where the journal ended when the index was last compacted."""
        self._records_until_check = 0
        """How many more records may enter key indexes before `limit_index_growth` measures the index."""
        self.is_preparing = False
        """Whether a background task is about to prepare a segment."""
        self.on_new_segment: Callable[[], object] = do_nothing
        """Called when the next segment has been prepared, or there is no room for it."""
        self.on_full: Callable[[Effort, int, float], object] = do_nothing
        """Called with an effort, the bytes needed, and the seconds to wait for CLEANER. It cleans in this thread."""
        self.cleaning_thread = 0
        """The id of this process's thread that holds CLEANER, or 0."""

    # Making room

    def make_room(
        self,
        needed: int,
        priority: Priority,
        deadline: Deadline,
        patience: float = TIMEOUT,
        on_progress: Callable[[], object] = do_nothing,
    ) -> None:
        """Prepare a segment for `needed` bytes, or with 0 only admit operations of this priority again.

        Before an operation is refused or uses the reserve, all that can free space is tried, the cheapest first.
        `patience` limits the seconds that an append waits for a cleaning in progress.
        """
        max_wait = patience if priority == Priority.APPEND else SHORT_TIMEOUT

        def clean(effort: Effort) -> None:
            self.on_full(effort, needed, min(deadline.left(), max_wait))

        def attempt(as_priority: Priority) -> bool:
            if needed:
                return self._try_prepare(needed, deadline, as_priority)
            return self._admit(deadline, as_priority)

        remedies = self._remedies(priority, clean)
        number_before = self._next_segment_number()
        for remedy in remedies:
            try:
                # The lowest priority leaves the reserve untouched.
                if attempt(Priority.APPEND):
                    return
            except StoreFullError as error:
                # The traceback must not keep the files open whose space the remedy is about to free.
                disk.release_files(error)

            with contextlib.suppress(StoreFullError, StoreBusyError):
                remedy()
            on_progress()

            has_rolled = self._next_segment_number() != number_before
            if has_rolled and not deadline.passed():
                # The operation may fit into the new segment, so let the caller try again.
                return

        if not attempt(priority):
            raise self._store.space.full_error(_min_segment_size(needed) if needed else 0)

    def _remedies(self, priority: Priority, clean: Callable[[Effort], None]) -> list[Callable[[], None]]:
        """Return the ways in which this thread can free space for an operation, in the order to try them."""
        if priority is Priority.FREEING:
            # The reserve exists for these operations, so they use it at once.
            return []

        if self.cleaning_thread == threading.get_ident():
            # This thread holds CLEANER. The other remedies take that lock, or one that must be taken before it.
            return [self._drop_large_spare]

        return [
            partial(clean, Effort.REGULAR),
            self._drop_large_spare,
            self._shrink_index,
            partial(clean, Effort.THOROUGH),
            self._shrink_index,
            partial(clean, Effort.EVICTING),
        ]

    def limit_index_growth(self, record_count: int, timeout: float | None) -> None:
        """Clean a bounded store if its index has grown much. Call it after adding records to a key index.

        Other cleanings follow the journal's growth, and with compression a key index grows many times faster. Once the
        store is full it would be too late, because the index's file can shrink only if there is room for a copy.
        """
        self._records_until_check -= record_count
        if self._records_until_check > 0:
            return

        environment = self._store.index
        max_growth = environment.bound // INDEX_CLEANINGS_PER_BOUND
        growth_per_check = max_growth // INDEX_CHECKS_PER_CLEANING
        self._records_until_check = growth_per_check // key_index.MAX_BYTES_PER_RECORD

        # The caller's records are committed, so its call must not fail. The cleaner's own thread logs lasting errors.
        with interrupts.suppress(KafkaliteError, OSError):
            # The index's size after the last such cleaning is kept in the ledger, so that all processes share it.
            cleaned_bytes = environment.read(ledger.memo, ledger.CLEANED_INDEX_BYTES) or 0
            # If the index has shrunk instead, its growth must count from the smaller size.
            if abs(environment.read(index.live_bytes) - cleaned_bytes) < max_growth:
                return

            deadline = Deadline(timeout)
            self.on_full(Effort.REGULAR, 0, min(deadline.left(), TIMEOUT))
            memo = (ledger.CLEANED_INDEX_BYTES, msgpack.packb(environment.read(index.live_bytes)))
            self._store.locks.write.holding(deadline.timeout(), partial(environment.write, index.put_rows, [memo]))

    def clean_for_followers(self, effort: Effort | None, needed: int, deadline: Deadline) -> None:
        """Clean a leader whose followers are full. Raises `StoreFullError` if `effort` is None: all were tried.

        A follower's journal repeats the leader's, so only the leader can move the batches that keep its segments in
        use.
        """
        if effort is None or self.cleaning_thread == threading.get_ident():
            raise StoreFullError(
                "the followers are full, because their disks have no space or they have reached max_store_bytes: free "
                "space or delete records, then try again"
            )
        with contextlib.suppress(StoreBusyError):
            self.on_full(effort, needed, min(deadline.left(), TIMEOUT))

    def restore_reserve(self) -> None:
        """Restore the reserve when the store is opened, if possible.

        A rebuild of the index uses the reserve, and the new index may be larger than the old one.
        """
        with contextlib.suppress(StoreFullError, StoreBusyError):
            if self._store.space.room(Priority.APPEND) < 0:
                self._shrink_index()
            self._admit(Deadline(SHORT_TIMEOUT), Priority.APPEND)

    def _admit(self, deadline: Deadline, priority: Priority) -> bool:
        """Let a full store accept operations of this priority again. Returns False if there is no room for them."""
        store = self._store

        def admit() -> bool:
            store.check_open()
            # This thread holds SPARE, so any grant for a segment is that of a process that was killed.
            store.space.end_grant(SEGMENT)
            return store.locks.write.holding(deadline.timeout(), store.space.admit, priority)

        return store.locks.spare.holding(deadline.timeout(), admit)

    def _drop_large_spare(self) -> None:
        """Remove a prepared segment that was sized for more room than there is now."""
        store = self._store

        def drop() -> None:
            number = self._next_segment_number()
            if store.index.positions().spare_size > store.space.segment_limit():
                # The announcement is withdrawn first, so that no commit rolls into the segment.
                is_still_spare = self.announce(number, 0)
                if is_still_spare:
                    store.journal.remove([number])

        # A follower may have begun to write the segment that its index still shows as the spare.
        if not store.is_following:
            store.locks.spare.holding(TIMEOUT, drop)

    def _shrink_index(self) -> None:
        """Give back the space that the index needed in the past: LMDB never shrinks its file.

        That is done once until the journal changes: the commit that needs room may enlarge the index again.
        """
        store = self._store
        tail = store.index.positions().tail
        unused = store.index.unused_bytes()
        length = store.index.map.length()

        # A store that exceeds `max_store_bytes` accepts a smaller gain.
        gain = min(unused, length - index_map.MIN_SIZE)
        min_gain = length // 8 if store.space.is_over() else length // 3
        if gain < max(MIN_UNUSED_INDEX_BYTES, min_gain) or tail == self._tail_at_last_shrink:
            return

        # The compact copy has to fit beside the old index.
        if length - unused >= store.space.room(Priority.FREEING):
            return

        store.compact_index()
        if store.index.map.length() < length:
            self._tail_at_last_shrink = tail
        # Give the freed space to the reserve's file, before another program takes it.
        store.locks.write.holding(TIMEOUT, store.space.refill)

    # Preparing segments

    def prepare_later(self) -> None:
        """Have the background thread prepare the next segment."""
        if not self.is_preparing:
            self.is_preparing = True
            try:
                self._store.later(0, lambda store: store.allocator.prepare_ahead())
            except BaseException:
                # Ctrl-C may have come before the task was scheduled. Let the next commit schedule it.
                self.is_preparing = False
                raise

    def prepare_ahead(self) -> None:
        """Prepare the next segment in the background thread. If that fails, the commit that needs it retries."""
        try:
            self.prepare(0, Deadline(TIMEOUT))
            # The journal has grown, so a new checkpoint (a copy of the index that shortens recovery) may be due.
            self._store.check_checkpoint()
        except Exception as error:
            interrupts.reraise()
            # `is_preparing` stays set for a while, or every commit would schedule another attempt.
            self._store.later(RETRY_SECONDS, lambda store: setattr(store.allocator, "is_preparing", False))

            if isinstance(error, StoreFullError):
                self.on_new_segment()
            if not isinstance(error, (KafkaliteError, OSError)):
                raise
            if not isinstance(error, ClosedError):
                rarely.info("%s has no spare segment: %s", self._store.journal.segments.root.path, error)
        else:
            self.is_preparing = False

    def prepare(self, needed: int, deadline: Deadline, priority: Priority = Priority.APPEND) -> None:
        """Make sure that the next segment is prepared, with room for `needed` bytes."""
        if not self._try_prepare(needed, deadline, priority):
            raise self._store.space.full_error(_min_segment_size(needed))

    def _try_prepare(self, needed: int, deadline: Deadline, priority: Priority) -> bool:
        """Like `prepare`, but return False if the segment gets no grant."""
        if not self._store.locks.spare.holding(deadline.timeout(), self._prepare_next, needed, deadline, priority):
            return False
        # A commit sets this flag to request the next segment. While it is set, commits call `prepare_later`.
        self._store.committer.wants_segment = False
        return True

    def _prepare_next(self, needed: int, deadline: Deadline, priority: Priority) -> bool:
        """Create and announce the next segment, unless the spare is large enough. The caller holds SPARE.

        Returns False if the segment gets no grant.
        """
        store = self._store
        # The engine may have been closed while this thread waited for SPARE.
        store.check_open()

        # Read under WRITE: next to a fast writer, even a short snapshot makes the index grow by megabytes,
        # because LMDB cannot reuse the pages that are freed while a snapshot is open.
        positions = store.locks.write.holding(deadline.timeout(), store.index.positions)
        # Each segment keeps room for the END frame that a roll writes, which is only a frame header.
        if positions.spare_size >= segment.HEADER_SIZE + needed + frame.HEADER_SIZE:
            return True

        # Withdraw a spare that is too small, so that no commit rolls into it while it is overwritten.
        number = segment.number_of(positions.tail) + 1
        is_still_next = self.announce(number, 0, deadline.timeout())
        if not is_still_next:
            return True

        # Each segment may be twice as large as the last, except where the leader has chosen a follower's size.
        min_size = _min_segment_size(needed)
        is_sized_by_leader = store.is_following and needed != 0
        max_size = min_size if is_sized_by_leader else 2 * positions.segment_size
        try:
            size = self._try_create(number, min_size, max_size, priority)
        except StoreFullError as error:
            # A quota, or a limit on the size of files, may still allow a smaller segment.
            disk.release_files(error)
            size = self._try_create(number, min_size, min_size, priority)
        if not size:
            return False

        self.announce(number, size, deadline.timeout())
        if not segment.is_small(positions.segment_size):  # A small store has nothing that is worth a cleaning.
            self.on_new_segment()
        return True

    def prepare_for_leader(self, size: int, on_progress: Callable[[], object]) -> None:
        """Prepare a follower's next segment with at least the size that its leader has requested."""
        needed = size - segment.HEADER_SIZE - frame.HEADER_SIZE
        deadline = Deadline(TIMEOUT)
        try:
            self.make_room(needed, Priority.APPEND, deadline, patience=SHORT_TIMEOUT / 4, on_progress=on_progress)
        except StoreFullError:
            # Only the smallest size may come from the reserve. An election or a deletion asks for no more.
            if size > segment.FIRST_SIZE:
                raise
            self.prepare(needed, deadline, Priority.FREEING)

    def prepare_smallest(self) -> None:
        """Replace the prepared segment by one of the minimum size, for a roll that no lack of room has caused."""
        store = self._store
        # A small store stays small, unless it has followers, which prepare only regular segments.
        stays_small = segment.is_small(store.journal.segments.used_bytes()) and store.committer.leadership is None
        min_size = segment.initial_size() if stays_small else segment.FIRST_SIZE
        self._replace_spare(min_size, min_size, Priority.FREEING)

    def fit_spare(self, needed: int) -> None:
        """Size the prepared segment so that the journal has room for `needed` more bytes, and not much more.

        Segments double in size, so copies that are meant to free space could otherwise preallocate all of it again.
        """
        store = self._store
        positions = store.index.positions()
        missing_bytes = needed - (positions.segment_size - segment.byte_of(positions.tail))
        size = segment.FIRST_SIZE
        if missing_bytes > segment.FIRST_SIZE // 2:
            size = min(segment.min_size_for(missing_bytes + FIT_MARGIN), store.space.segment_limit())
        elif positions.segment_size <= segment.FIRST_SIZE and positions.spare_size <= segment.FIRST_SIZE:
            return  # Doubling so small a segment costs little.

        is_fitting = abs(positions.spare_size - size) < segment.FIRST_SIZE // 2
        has_room = store.space.room(Priority.APPEND) + positions.spare_size >= size
        if has_room and not is_fitting:
            with contextlib.suppress(StoreFullError):  # The commit that needs the segment prepares it then.
                self._replace_spare(segment.FIRST_SIZE, size, Priority.APPEND)

    def _replace_spare(self, min_size: int, max_size: int, priority: Priority) -> None:
        """Prepare the spare again with a size in this range. It is withdrawn first, so that no commit rolls into it."""

        def replace() -> None:
            number = self._next_segment_number()
            is_still_next = self.announce(number, 0)
            if is_still_next:
                size = self.create(number, min_size, max_size, priority)
                self.announce(number, size)

        self._store.locks.spare.holding(TIMEOUT, replace)

    def create(self, number: int, min_size: int, max_size: int, priority: Priority) -> int:
        """Create an empty segment, as large as there is room for, and return its size. The caller holds SPARE."""
        size = self._try_create(number, min_size, max_size, priority)
        if not size:
            raise self._store.space.full_error(min_size)
        return size

    def _try_create(self, number: int, min_size: int, max_size: int, priority: Priority) -> int:
        """Like `create`, but return 0 if the segment gets no grant."""
        store = self._store
        # A spare that was withdrawn may still exist. Its space is freed before the room is measured.
        store.journal.remove([number])

        size = store.locks.write.holding(TIMEOUT, store.space.grant_segment, min_size, max_size, priority)
        if not size:
            return 0

        try:
            # With `zeros`, the whole segment is written now. Otherwise its space is only allocated.
            zeros = store.is_following or store.settings()["durability"] != "none"
            is_bounded = store.settings()["max_store_bytes"] > 0
            store.journal.segments.prepare(number, size, zeros=zeros, is_bounded=is_bounded)
        finally:
            store.space.end_grant(SEGMENT)
        return size

    def announce(self, number: int, size: int, timeout: float | None = TIMEOUT) -> bool:
        """Record in the index that segment `number` is prepared, or with size 0 that it is not.

        Returns False, and changes nothing, if that segment is not the next one: a commit may have rolled into it.
        """

        def set_spare_size(transaction: lmdb.Transaction) -> bool:
            positions = index.read_positions(transaction)
            is_next = segment.number_of(positions.tail) + 1 == number
            if is_next and positions.spare_size != size:
                index.write_positions(transaction, positions._replace(spare_size=size))
            return is_next

        return self._store.locks.write.holding(timeout, partial(self._store.index.write, set_spare_size))

    def _next_segment_number(self) -> int:
        return segment.number_of(self._store.index.positions().tail) + 1


def _min_segment_size(needed: int) -> int:
    """Return the size of the smallest segment that holds `needed` bytes and its END frame."""
    return segment.min_size_for(needed + frame.HEADER_SIZE)
